//! Calculates the default memory limit: a share of the memory of the cgroup or the machine. Reads
//! `/proc` and `/sys/fs/cgroup`, and treats unreadable files as missing.

use std::fs;
use std::path::Path;

/// Share of the memory that the limit takes. The rest is for the state of the shards, writes to
/// disk, sockets, and the page cache, without which segments are read slowly.
const SHARE_PERCENT: u64 = 50;
/// Limit if the memory is unknown, and in a pod without a limit, which shares its machine with
/// other pods. It fits any machine that runs containers.
const UNKNOWN_BYTES: u64 = 512 << 20;
/// Kubernetes sets this variable in every container.
const POD_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";
/// A cgroup limit above this value means that there is none. Version 1 writes a number near 2^63.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// The default for `--memory-limit`, in bytes.
#[must_use]
pub fn limit_default() -> u64 {
    let place = match std::env::var_os(POD_VARIABLE) {
        Some(_) => Environment::Pod,
        None => Environment::Machine,
    };
    planned(of_cgroup(), of_machine(), place)
}

/// The memory above which the process is killed, in bytes.
pub(crate) fn available() -> Option<u64> {
    of_cgroup().into_iter().chain(of_machine()).min()
}

fn of_cgroup() -> Option<u64> {
    cgroup_limit(Path::new("/sys/fs/cgroup"), Path::new("/proc/self/cgroup"))
}

fn of_machine() -> Option<u64> {
    total_of(&fs::read_to_string("/proc/meminfo").ok()?)
}

/// The environment of the broker.
#[derive(Clone, Copy)]
enum Environment {
    /// A machine that the broker does not share.
    Machine,
    /// A Kubernetes pod.
    Pod,
}

fn planned(cgroup: Option<u64>, machine: Option<u64>, place: Environment) -> u64 {
    let share = |bytes: u64| bytes / 100 * SHARE_PERCENT;
    match (cgroup, machine, place) {
        (Some(limit), machine, _) => share(machine.map_or(limit, |total| total.min(limit))),
        (None, Some(total), Environment::Machine) => share(total),
        (None, Some(total), Environment::Pod) => share(total).min(UNKNOWN_BYTES),
        (None, None, _) => UNKNOWN_BYTES,
    }
}

/// Smallest limit of the broker's cgroup and its parents. Tries version 2 first, then version 1.
fn cgroup_limit(mount: &Path, membership: &Path) -> Option<u64> {
    let membership = fs::read_to_string(membership).unwrap_or_default();
    let own = |prefix: &str| {
        let mut lines = membership.lines();
        lines.find_map(|line| line.strip_prefix(prefix).map(str::to_owned))
    };
    let v2 = smallest(mount, &own("0::").unwrap_or_default(), "memory.max");
    v2.or_else(|| {
        let line = membership.lines().find(|line| line.contains(":memory:"));
        let path = line.and_then(|line| line.rsplit(':').next()).unwrap_or("/");
        smallest(&mount.join("memory"), path, "memory.limit_in_bytes")
    })
}

fn smallest(mount: &Path, group: &str, file: &str) -> Option<u64> {
    let group = mount.join(group.trim_start_matches('/'));
    group
        .ancestors()
        .take_while(|path| path.starts_with(mount))
        .filter_map(|path| fs::read_to_string(path.join(file)).ok())
        .filter_map(|text| text.trim().parse().ok())
        .filter(|bytes| *bytes < UNLIMITED_BYTES)
        .min()
}

fn total_of(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find(|line| line.starts_with("MemTotal:"))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_limit_between_our_cgroup_and_the_root_counts() {
        let dir = tempfile::tempdir().unwrap();
        let pod = dir.path().join("kubepods/pod1/container");
        fs::create_dir_all(&pod).unwrap();
        fs::write(pod.join("memory.max"), "max\n").unwrap();
        let parent = dir.path().join("kubepods/pod1/memory.max");
        fs::write(parent, "1073741824\n").unwrap();
        fs::write(dir.path().join("kubepods/memory.max"), "4294967296\n").unwrap();
        let membership = dir.path().join("membership");
        fs::write(&membership, "0::/kubepods/pod1/container\n").unwrap();
        assert_eq!(cgroup_limit(dir.path(), &membership), Some(1 << 30));
    }

    #[test]
    fn version_1_without_a_limit_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let group = dir.path().join("memory/app");
        fs::create_dir_all(&group).unwrap();
        let file = group.join("memory.limit_in_bytes");
        fs::write(&file, "9223372036854771712\n").unwrap();
        let membership = dir.path().join("membership");
        fs::write(&membership, "5:memory:/app\n").unwrap();
        assert_eq!(cgroup_limit(dir.path(), &membership), None);
        fs::write(&file, "2097152\n").unwrap();
        assert_eq!(cgroup_limit(dir.path(), &membership), Some(2 << 20));
    }

    #[test]
    fn a_pod_without_a_limit_does_not_plan_with_the_memory_of_its_node() {
        let (gib, node) = (1 << 30, Some(64 << 30));
        let half = |bytes: u64| bytes / 100 * 50;
        assert_eq!(planned(None, node, Environment::Pod), 512 << 20);
        assert_eq!(planned(Some(gib), node, Environment::Pod), half(gib));
        assert_eq!(planned(None, node, Environment::Machine), half(64 << 30));
    }

    #[test]
    fn the_machine_total_is_read_from_meminfo() {
        let text = "MemTotal:       24566 kB\nMemFree: 1 kB\n";
        assert_eq!(total_of(text), Some(24566 * 1024));
        assert_eq!(total_of("nothing"), None);
    }
}
