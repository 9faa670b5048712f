//! Names that Kubernetes accepts, for virtual hosts, queues, exchanges and users.

use std::collections::BTreeMap;

use millrace_types::NAME_BYTES_MAX;
pub(super) use millrace_types::rabbitmq::is_label;
use millrace_types::rabbitmq::{HOST_PREFIX, LABEL_BYTES_MAX, stem};

use super::definitions::Definitions;
use super::findings::Findings;
use crate::exit::Failure;

/// The part of a label that is left for the name beside its hash.
const STEM_BYTES_MAX: usize = 54;

/// The namespace of each virtual host of the file.
#[derive(Debug)]
pub(super) struct Namespaces(BTreeMap<String, String>);

impl Namespaces {
    /// `chosen` has the values of `--vhost`.
    pub(super) fn new(
        definitions: &Definitions,
        chosen: Vec<(String, String)>,
        findings: &mut Findings,
    ) -> Result<Self, Failure> {
        let hosts = definitions.hosts();
        let mut namespaces: BTreeMap<String, String> = chosen.into_iter().collect();
        if let Some(host) = namespaces.keys().find(|it| !hosts.contains(it.as_str())) {
            let text = format!("--vhost: the file has no vhost {host:?}, only {hosts:?}");
            return Err(Failure::usage(text));
        }
        let mut taken = BTreeMap::new();
        for host in hosts {
            let bare = host.strip_prefix('/').unwrap_or(host);
            let namespace = namespaces.entry(host.to_owned()).or_insert_with(|| {
                Some(stem(bare, LABEL_BYTES_MAX))
                    .filter(|it| !it.is_empty())
                    .unwrap_or_else(|| millrace_crds::DEFAULT_NAMESPACE.to_owned())
            });
            if let Some(other) = taken.insert(namespace.clone(), host) {
                return Err(Failure::usage(format!(
                    "the vhosts {other:?} and {host:?} would share the namespace {namespace}; \
                     give one another with --vhost VHOST=NAMESPACE"
                )));
            }
            if host != "/" && namespace != bare {
                let mut text = format!("is the namespace {namespace}");
                if !may_claim(host, namespace) {
                    text.push_str(": tell the brokers, by --amqp-virtual-hosts or virtualHosts");
                }
                findings.note(&format!("vhost {host:?}"), text);
            }
        }
        Ok(Self(namespaces))
    }

    /// The hosts that their namespaces have to claim.
    pub(super) fn claimed(&self) -> impl Iterator<Item = &str> {
        let claimed = self.0.iter().filter(|(host, to)| may_claim(host, to));
        claimed.map(|(host, _)| host.as_str())
    }

    pub(super) fn of(&self, host: &str) -> &str {
        self.0.get(host).expect("every vhost of the file has one")
    }
}

/// True if a Topic in the namespace can tell the brokers that the host belongs there.
fn may_claim(host: &str, namespace: &str) -> bool {
    let bare = host.strip_prefix('/').unwrap_or(host);
    bare != namespace
        && stem(bare, LABEL_BYTES_MAX) == namespace
        && HOST_PREFIX.len() + host.len() <= NAME_BYTES_MAX
}

/// The name itself if it is a DNS label. Others get their FNV-1a hash appended, so that `a.b` and
/// `a_b` differ, and keep their labels whatever else the next export has.
pub(super) fn label(name: &str) -> String {
    if is_label(name) {
        return name.to_owned();
    }
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let hash = name.bytes().fold(0x811c_9dc5, step);
    let label = format!("{}-{hash:08x}", stem(name, STEM_BYTES_MAX));
    label.trim_start_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_gets_a_label_of_its_own() {
        let long = "q".repeat(255);
        let names = ["a-b", "a.b", "a_b", "A-b", "-", "größe", "注文", &long];
        let labels: std::collections::BTreeSet<String> = names.map(label).into();
        assert_eq!(labels.len(), names.len());
        assert!(labels.iter().all(|it| is_label(it)), "{labels:?}");
        assert!(labels.contains("a-b"));
    }
}
