//! Finds the cluster that a queue or topic belongs to. Pure.

use millrace_crds::ClusterRef;

use crate::names::ClusterKey;
use crate::reasons;
use crate::tenancy::Consent;

/// Value of `status.cluster` while no cluster is known; the same as the default in the schema.
pub(crate) const NO_CLUSTER: &str = "unknown";

/// A BrokerCluster to which a reference may lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// Name of the BrokerCluster.
    pub name: String,
    /// True while the cluster is being deleted.
    pub leaving: bool,
    /// Whether the cluster accepts resources from the namespace that contains the reference.
    pub consent: Consent,
}

/// Why a reference leads to no cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unresolved {
    /// One of the constants in `reasons`.
    pub reason: &'static str,
    /// Text for the conditions.
    pub message: String,
}

/// The namespace that a reference leads to, for a resource in the namespace `home`.
#[must_use]
pub fn target<'a>(named: Option<&'a ClusterRef>, home: &'a str) -> &'a str {
    let namespace = named.and_then(|named| named.namespace.as_deref());
    namespace.unwrap_or(home)
}

/// Finds the cluster with the name in the reference or, without a reference, the only one in the
/// namespace. `candidates` are the clusters in the target namespace.
///
/// # Errors
/// When there is no such cluster, several could be meant, or the cluster does not accept resources
/// from the namespace `home`.
pub fn resolve(
    named: Option<&ClusterRef>,
    home: &str,
    candidates: &[Choice],
) -> Result<ClusterKey, Unresolved> {
    let no = |reason, message| Err(Unresolved { reason, message });
    let namespace = target(named, home);
    let found = match named {
        Some(named) => candidates
            .iter()
            .find(|candidate| candidate.name == named.name),
        None => only(candidates)?,
    };
    let key = |cluster: &Choice| ClusterKey::new(namespace, &cluster.name);
    match (found, named) {
        (Some(cluster), _) if cluster.leaving => no(
            reasons::CLUSTER_LEAVING,
            format!("BrokerCluster {} is being deleted", cluster.name),
        ),
        (Some(cluster), _) => match cluster.consent {
            Consent::Given => Ok(key(cluster)),
            Consent::Refused => no(
                reasons::NAMESPACE_NOT_ALLOWED,
                format!(
                    "BrokerCluster {} does not accept queues and topics of namespace {home}: allow \
                     it in its spec.tenancy.allowedNamespaces",
                    key(cluster)
                ),
            ),
            Consent::Unknown => no(
                reasons::API_FAILED,
                format!("the labels of namespace {home} cannot be read"),
            ),
        },
        (None, Some(named)) => no(
            reasons::CLUSTER_NOT_FOUND,
            format!(
                "there is no BrokerCluster {} in namespace {namespace}",
                named.name
            ),
        ),
        (None, None) => no(
            reasons::CLUSTER_NOT_FOUND,
            "there is no BrokerCluster in this namespace; spec.clusterRef names a shared one"
                .to_owned(),
        ),
    }
}

/// Narrows the candidates for a resource without a reference to the cluster in its status, as long
/// as that one stays. So a second cluster in the namespace takes no queue from the first.
#[must_use]
pub fn preferring<'a>(
    named: Option<&ClusterRef>,
    found_before: Option<&str>,
    candidates: &'a [Choice],
) -> &'a [Choice] {
    let is_own = |it: &&Choice| Some(it.name.as_str()) == found_before && !it.leaving;
    match (named, candidates.iter().find(is_own)) {
        (None, Some(own)) => std::slice::from_ref(own),
        _ => candidates,
    }
}

/// The only cluster in the namespace. Clusters that are being deleted count only if there is no
/// other one.
fn only(candidates: &[Choice]) -> Result<Option<&Choice>, Unresolved> {
    let staying: Vec<&Choice> = candidates.iter().filter(|c| !c.leaving).collect();
    match staying.as_slice() {
        [] => Ok(candidates.first()),
        [cluster] => Ok(Some(cluster)),
        several => {
            let names: Vec<&str> = several.iter().map(|c| c.name.as_str()).collect();
            Err(Unresolved {
                reason: reasons::CLUSTER_AMBIGUOUS,
                message: format!(
                    "several BrokerClusters exist; name one in spec.clusterRef: {}; do not delete \
                     an object that has messages: it returns to its cluster when that is the only \
                     one, and then stays with it",
                    names.join(", ")
                ),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(names: &[&str]) -> Vec<Choice> {
        let candidate = |name: &&str| Choice {
            name: name.trim_start_matches(['-', '!', '?']).to_owned(),
            leaving: name.starts_with('-'),
            consent: match name.as_bytes()[0] {
                b'!' => Consent::Refused,
                b'?' => Consent::Unknown,
                _ => Consent::Given,
            },
        };
        names.iter().map(candidate).collect()
    }

    #[test]
    fn a_reference_finds_the_cluster_it_names_or_the_only_one() {
        for (named, clusters, expected) in [
            (Some("a"), there(&["a", "b"]), Ok("a")),
            (None, there(&["a"]), Ok("a")),
            (None, there(&["a", "-b"]), Ok("a")),
            (Some("c"), there(&["a"]), Err(reasons::CLUSTER_NOT_FOUND)),
            (None, there(&[]), Err(reasons::CLUSTER_NOT_FOUND)),
            (None, there(&["a", "b"]), Err(reasons::CLUSTER_AMBIGUOUS)),
            (Some("a"), there(&["-a"]), Err(reasons::CLUSTER_LEAVING)),
            (None, there(&["-a"]), Err(reasons::CLUSTER_LEAVING)),
            (
                Some("a"),
                there(&["!a"]),
                Err(reasons::NAMESPACE_NOT_ALLOWED),
            ),
            (Some("a"), there(&["?a"]), Err(reasons::API_FAILED)),
        ] {
            let reference = named.map(|name| ClusterRef {
                name: name.to_owned(),
                namespace: Some("infra".to_owned()),
            });

            let resolved = resolve(reference.as_ref(), "shop", &clusters);

            let namespace = if named.is_some() { "infra" } else { "shop" };
            let expected = expected.map(|name| ClusterKey::new(namespace, name));
            let resolved = resolved.map_err(|unresolved| unresolved.reason);
            assert_eq!(resolved, expected, "{named:?} among {clusters:?}");
        }
    }

    #[test]
    fn a_resource_without_a_reference_stays_with_its_cluster() {
        for (before, clusters, expected) in [
            ("a", there(&["a", "b"]), Ok("a")),
            ("b", there(&["a", "b"]), Ok("b")),
            ("a", there(&["-a", "b"]), Ok("b")),
            ("c", there(&["a", "b"]), Err(reasons::CLUSTER_AMBIGUOUS)),
        ] {
            let resolved = resolve(None, "shop", preferring(None, Some(before), &clusters));

            let expected = expected.map(|name| ClusterKey::new("shop", name));
            assert_eq!(resolved.map_err(|it| it.reason), expected, "{clusters:?}");
        }
    }
}
