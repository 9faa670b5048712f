//! Names that Kubernetes accepts, for virtual hosts, queues, exchanges and users.

use std::collections::BTreeMap;

use super::definitions::Definitions;
use super::findings::Findings;
use crate::exit::Failure;

const LABEL_BYTES_MAX: usize = 63;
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
                let text = format!("is the namespace {namespace}, which clients have to name");
                findings.note(&format!("vhost {host:?}"), text);
            }
        }
        Ok(Self(namespaces))
    }

    pub(super) fn of(&self, host: &str) -> &str {
        self.0.get(host).expect("every vhost of the file has one")
    }
}

/// Parses a value of `--vhost`.
pub(super) fn mapping(text: &str) -> Result<(String, String), String> {
    match text.rsplit_once('=') {
        Some((host, namespace)) if is_label(namespace) => Ok((host.into(), namespace.into())),
        Some(_) => Err("a namespace has up to 63 characters [a-z0-9-]".to_owned()),
        None => Err("expected VHOST=NAMESPACE, such as /=shop".to_owned()),
    }
}

/// True for a DNS label.
pub(super) fn is_label(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=LABEL_BYTES_MAX).contains(&name.len())
        && name.bytes().all(is_allowed)
        && name.trim_matches('-') == name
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

fn stem(name: &str, bytes_max: usize) -> String {
    let plain = |letter: char| match letter.is_ascii_alphanumeric() {
        true => letter.to_ascii_lowercase(),
        false => '-',
    };
    let stem: String = name.chars().take(bytes_max).map(plain).collect();
    stem.trim_matches('-').to_owned()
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
