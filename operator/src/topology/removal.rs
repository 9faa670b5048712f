//! Verifies that a resource was deleted before the brokers remove its queue or topic. Only reads.
//!
//! Promises: a deletion is confirmed only by a complete list from the API server, while the
//! CustomResourceDefinition exists and is not being deleted, and while the cluster exists and is
//! not being deleted. In every other case the brokers keep what they have.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{ListParams, PartialObjectMeta};
use kube::{Api, Client, CustomResourceExt, Resource};
use millrace_crds::{BrokerCluster, Queue, Topic};
use serde::de::DeserializeOwned;

use super::declared::{ResourceKind, resource_of};
use super::delta::Candidate;
use super::departures::Many;
use super::report::HeldBack;
use crate::names::{ClusterKey, NODES_MAX};
use crate::{labels, reasons};

/// Objects in one page of a list. Only metadata is read, about a kilobyte each.
const PAGE_OBJECTS: u32 = 500;

/// How long resources have to return after their CustomResourceDefinition was created again. GitOps
/// tools apply them within minutes; a user who restores a backup needs longer.
pub(crate) const RETURN_LIMIT: SignedDuration = SignedDuration::from_mins(10);

/// State of the CustomResourceDefinitions of the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Definitions {
    /// All definitions exist, and none is being deleted.
    Established {
        /// Creation time of the newest definition.
        youngest: Timestamp,
    },
    /// The definition with this name is missing or being deleted, and all its resources with it.
    Leaving(String),
    /// The operator has no permission to read the definitions.
    Unreadable,
}

/// Why the brokers keep queues and topics although their resources are missing.
#[derive(Debug, thiserror::Error)]
pub enum Frozen {
    /// A CustomResourceDefinition is missing or being deleted.
    #[error("the definition {0} is being removed, and with it every resource")]
    Definitions(String),
    /// A definition was deleted and created again, and its resources may still return.
    #[error("definitions are younger than the data; resources may still be coming back")]
    Returning,
    /// The cluster is missing or being deleted.
    #[error("the cluster itself is being deleted")]
    Cluster,
    /// The API server did not return a complete list.
    #[error("the list of resources cannot be read completely")]
    Api(#[from] kube::Error),
    /// So many resources were deleted at once that a user has to confirm it.
    #[error(
        "{} of {} queues and topics were deleted at once, and the brokers keep them until you \
         confirm it: kubectl annotate brokercluster -n {} {} --overwrite {}={}",
        .many.gone, .many.of, .cluster.namespace, .cluster.name, labels::CONFIRM_REMOVAL, .many.word
    )]
    Many {
        /// The cluster that the resources belong to.
        cluster: ClusterKey,
        /// Number of deletions, and the value that confirms them.
        many: Many,
    },
}

impl Frozen {
    /// Reason and text for the condition.
    pub(crate) fn told(&self) -> HeldBack {
        let reason = match self {
            Self::Many { .. } => reasons::REMOVAL_UNCONFIRMED,
            _ => reasons::REMOVAL_FROZEN,
        };
        HeldBack {
            reason,
            message: crate::report(self),
        }
    }
}

/// Reads the state of the operator's CustomResourceDefinitions.
///
/// # Errors
/// When the API server fails. A missing permission is no error, but [`Definitions::Unreadable`].
pub async fn definitions(client: &Client) -> kube::Result<Definitions> {
    let api: Api<PartialObjectMeta<CustomResourceDefinition>> = Api::all(client.clone());
    let mut youngest = Timestamp::UNIX_EPOCH;
    for name in [
        BrokerCluster::crd_name(),
        Queue::crd_name(),
        Topic::crd_name(),
    ] {
        match api.get_opt(name).await {
            Ok(Some(found)) if found.metadata.deletion_timestamp.is_none() => {
                let created = found.metadata.creation_timestamp.map(|time| time.0);
                youngest = youngest.max(created.unwrap_or_default());
            }
            Ok(_) => return Ok(Definitions::Leaving(name.to_owned())),
            Err(kube::Error::Api(status)) if status.is_forbidden() => {
                return Ok(Definitions::Unreadable);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Definitions::Established { youngest })
}

/// Whether resources may still return after their definition was deleted. This is so if the
/// definition was created recently and after the data: then an earlier definition was deleted,
/// together with its resources. Pure.
#[must_use]
pub fn is_returning(youngest: Timestamp, data_since: Option<Timestamp>, now: Timestamp) -> bool {
    let replaced = data_since.is_some_and(|since| youngest > since);
    replaced && now.duration_since(youngest) < RETURN_LIMIT
}

/// Creation time of the cluster's oldest claim; younger claims may be replacements.
///
/// # Errors
/// When the API server refuses the call or does not answer.
pub async fn data_since(client: &Client, key: &ClusterKey) -> kube::Result<Option<Timestamp>> {
    let api: Api<PartialObjectMeta<PersistentVolumeClaim>> =
        Api::namespaced(client.clone(), &key.namespace);
    let mut oldest: Option<Timestamp> = None;
    for ordinal in 0..NODES_MAX {
        let claim = api.get_opt(&key.claim(ordinal)).await?;
        let created = claim.and_then(|claim| claim.metadata.creation_timestamp);
        if let Some(created) = created {
            oldest = Some(oldest.map_or(created.0, |oldest| oldest.min(created.0)));
        }
    }
    Ok(oldest)
}

/// Result of verifying candidates.
#[derive(Debug, Default)]
pub struct Confirmed {
    /// Candidates whose resources were certainly deleted.
    pub gone: Vec<Candidate>,
    /// Why the other candidates stay: their namespace cannot be listed, or they are many.
    pub frozen: Option<Frozen>,
}

/// Verifies which candidates were deleted. If a namespace cannot be listed, only its own candidates
/// stay: when a namespace is deleted, the operator loses its permissions there, and that must not
/// delay removals in others.
///
/// # Errors
/// When nothing may be removed at all.
pub async fn confirm(
    client: &Client,
    key: &ClusterKey,
    cluster_uid: &str,
    candidates: Vec<Candidate>,
) -> Result<Confirmed, Frozen> {
    let clusters: Api<PartialObjectMeta<BrokerCluster>> =
        Api::namespaced(client.clone(), &key.namespace);
    let cluster = clusters.get_opt(&key.name).await?;
    let stays = cluster.is_some_and(|cluster| {
        let meta = &cluster.metadata;
        meta.uid.as_deref() == Some(cluster_uid) && meta.deletion_timestamp.is_none()
    });
    if !stays {
        return Err(Frozen::Cluster);
    }
    let mut places: BTreeMap<(ResourceKind, String), Vec<Candidate>> = BTreeMap::new();
    for candidate in candidates {
        if let Some(resource) = resource_of(&candidate.address) {
            let place = (resource.kind, resource.namespace.to_owned());
            places.entry(place).or_default().push(candidate);
        }
    }
    let mut confirmed = Confirmed::default();
    for ((kind, namespace), candidates) in places {
        let there = match kind {
            ResourceKind::Queue => uids::<Queue>(client, &namespace).await,
            ResourceKind::Topic => uids::<Topic>(client, &namespace).await,
        };
        match there {
            Ok(there) => confirmed.gone.extend(gone(candidates, &there)),
            Err(error) => confirmed.frozen = Some(error.into()),
        }
    }
    Ok(confirmed)
}

/// The candidates whose resource does not exist. A resource with another uid was created later, and
/// is not the one that the broker knows. Pure.
fn gone(candidates: Vec<Candidate>, there: &BTreeSet<String>) -> Vec<Candidate> {
    candidates
        .into_iter()
        .filter(|candidate| !there.contains(&candidate.uid))
        .collect()
}

/// Lists the uids of all resources of a kind in a namespace. Fails if any page fails.
async fn uids<K>(client: &Client, namespace: &str) -> kube::Result<BTreeSet<String>>
where
    K: Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned,
{
    let api: Api<PartialObjectMeta<K>> = Api::namespaced(client.clone(), namespace);
    let mut parameters = ListParams::default().limit(PAGE_OBJECTS);
    let mut there = BTreeSet::new();
    loop {
        let page = api.list(&parameters).await?;
        let uids = page.items.into_iter();
        there.extend(uids.filter_map(|object| object.metadata.uid));
        match page.metadata.continue_ {
            Some(token) if !token.is_empty() => parameters = parameters.continue_token(&token),
            _ => return Ok(there),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_may_come_back_for_a_while_after_their_definition_was_made_again() {
        let at = |minute: i64| Timestamp::from_second(minute * 60).unwrap();
        for (definition, data, now, returning) in [
            (at(0), Some(at(5)), at(6), false),
            (at(5), Some(at(0)), at(6), true),
            (at(5), Some(at(0)), at(14), true),
            (at(5), Some(at(0)), at(15), false),
            (at(5), None, at(6), false),
        ] {
            assert_eq!(is_returning(definition, data, now), returning);
        }
    }

    #[test]
    fn only_what_no_list_has_under_its_uid_is_gone() {
        let candidate = |address: &str, uid: &str| Candidate {
            address: address.to_owned(),
            uid: uid.to_owned(),
        };
        let there = ["u1".to_owned(), "new".to_owned()];
        let candidates = vec![
            candidate("queue/a/there", "u1"),
            candidate("queue/a/again", "old"),
            candidate("queue/a/gone", "u3"),
        ];

        let gone = gone(candidates, &there.into());

        let expected = [
            candidate("queue/a/again", "old"),
            candidate("queue/a/gone", "u3"),
        ];
        assert_eq!(gone, expected);
    }
}
