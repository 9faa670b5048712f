//! Metrics of the process, under the names that all client libraries of Prometheus use, and of its
//! certificate for clients. What cannot be read has no series.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tokio::runtime::Handle;

use super::tables::{Metric, count, counter, gauge};
use super::{Labels, family, seconds_until};

/// The unit of times in `/proc`, which is the same on all machines that Linux runs us on.
const TICKS_PER_SECOND: f64 = 100.0;

/// These names have no common prefix.
const PROCESS: [Metric<ProcessFigures>; 11] = [
    counter(
        "process_cpu_seconds",
        "Processor time of the process, in user mode and in the kernel",
        |p| p.cpu_seconds,
    ),
    gauge(
        "process_resident_memory_bytes",
        "Resident memory of the process",
        |p| p.resident_bytes,
    ),
    gauge(
        "process_virtual_memory_bytes",
        "Virtual memory of the process",
        |p| p.virtual_bytes,
    ),
    gauge("process_threads", "Threads of the process", |p| p.threads),
    gauge("process_open_fds", "Open files and sockets", |p| {
        p.open_files
    }),
    gauge(
        "process_max_fds",
        "Upper bound for open files and sockets",
        |p| p.open_files_max,
    ),
    gauge(
        "process_start_time_seconds",
        "Unix time at which the process started",
        |p| p.started_at,
    ),
    gauge(
        "millrace_runtime_tasks",
        "Asynchronous tasks that have not ended",
        |p| p.tasks,
    ),
    gauge(
        "millrace_memory_used_bytes",
        "Resident memory that the kernel cannot take back: without the pages of files",
        |p| p.anonymous_bytes,
    ),
    gauge(
        "millrace_memory_limit_bytes",
        "Memory at which the process is killed: the limit of its container, or all of the machine",
        |p| p.available_bytes,
    ),
    gauge(
        "millrace_listener_certificate_expires_seconds",
        "Time until the first certificate that was given for a port of clients expires",
        |p| p.certificate_seconds,
    ),
];

/// The process at the time of a scrape.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ProcessFigures {
    cpu_seconds: Option<f64>,
    resident_bytes: Option<f64>,
    anonymous_bytes: Option<f64>,
    virtual_bytes: Option<f64>,
    available_bytes: Option<f64>,
    threads: Option<f64>,
    tasks: Option<f64>,
    open_files: Option<f64>,
    open_files_max: Option<f64>,
    started_at: Option<f64>,
    certificate_seconds: Option<f64>,
}

impl ProcessFigures {
    /// Blocks for a time that grows with the number of connections.
    pub(super) fn read(certificates: &[PathBuf]) -> Self {
        let ends = certificates.iter().filter_map(|path| {
            millrace_peers::expires_at(crate::tls::certificates(path).ok()?.first()?).ok()
        });
        let runtime = Handle::try_current().ok();
        Self {
            tasks: runtime.and_then(|it| count(it.metrics().num_alive_tasks() as u64)),
            available_bytes: crate::memory::available().and_then(count),
            certificate_seconds: ends.min().map(seconds_until),
            ..Self::in_proc(Path::new("/proc"))
        }
    }

    fn in_proc(proc: &Path) -> Self {
        let read = |name| fs::read_to_string(proc.join(name)).unwrap_or_default();
        let (stat, status) = (read("self/stat"), read("self/status"));
        // The name of the program is in brackets, and can contain spaces. The third field follows.
        let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
        let seconds = |field: usize| {
            let ticks: f64 = fields.split_whitespace().nth(field - 3)?.parse().ok()?;
            Some(ticks / TICKS_PER_SECOND)
        };
        let sum = |a: Option<f64>, b: Option<f64>| Some(a? + b?);
        let bytes = |name| number_after(&status, name).map(|kib| kib * 1024.0);
        let open_files = fs::read_dir(proc.join("self/fd")).ok();
        Self {
            cpu_seconds: sum(seconds(14), seconds(15)),
            resident_bytes: bytes("VmRSS:"),
            anonymous_bytes: bytes("RssAnon:").or_else(|| bytes("VmRSS:")),
            virtual_bytes: bytes("VmSize:"),
            threads: number_after(&status, "Threads:"),
            open_files: open_files.and_then(|files| count(files.count() as u64)),
            open_files_max: number_after(&read("self/limits"), "Max open files"),
            started_at: sum(number_after(&read("stat"), "btime"), seconds(22)),
            ..Self::default()
        }
    }
}

impl Collector for ProcessFigures {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        family(&mut encoder, &PROCESS, &[(Labels::new(), self)])
    }
}

/// The first number of the line that begins with `name`.
fn number_after(text: &str, name: &str) -> Option<f64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_read_from_proc_and_missing_ones_are_unknown() {
        let proc = tempfile::tempdir().unwrap();
        assert_eq!(
            ProcessFigures::in_proc(proc.path()),
            ProcessFigures::default()
        );
        fs::create_dir_all(proc.path().join("self/fd/0")).unwrap();
        for (name, text) in [
            (
                "self/stat",
                "7 (a) b) S 1 7 7 0 -1 0 9 9 9 9 150 50 9 9 20 0 3 0 2500 9",
            ),
            (
                "self/status",
                "VmSize:\t 8 kB\nVmRSS:\t 3 kB\nRssAnon:\t 2 kB\nThreads:\t5\n",
            ),
            ("self/limits", "Max open files  1024  4096  files\n"),
            ("stat", "cpu 1 2\nbtime 1000\n"),
        ] {
            fs::write(proc.path().join(name), text).unwrap();
        }
        let expected = ProcessFigures {
            cpu_seconds: Some(2.0),
            resident_bytes: Some(3072.0),
            anonymous_bytes: Some(2048.0),
            virtual_bytes: Some(8192.0),
            threads: Some(5.0),
            open_files: Some(1.0),
            open_files_max: Some(1024.0),
            started_at: Some(1025.0),
            ..ProcessFigures::default()
        };
        assert_eq!(ProcessFigures::in_proc(proc.path()), expected);
    }

    #[tokio::test]
    async fn tasks_count_until_they_end() {
        let task = tokio::spawn(async {});
        assert_eq!(ProcessFigures::read(&[]).tasks, Some(1.0));
        task.await.unwrap();
        assert_eq!(ProcessFigures::read(&[]).tasks, Some(0.0));
    }

    #[test]
    fn the_certificate_for_clients_tells_its_end() {
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, params.self_signed(&key).unwrap().pem()).unwrap();
        let left = ProcessFigures::read(&[file.path().to_owned()]).certificate_seconds;
        assert!(left.unwrap() < -7e8, "{left:?}");
        assert_eq!(ProcessFigures::read(&[]).certificate_seconds, None);
    }
}
