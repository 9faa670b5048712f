//! Publishes events on Secrets that say whether the brokers accept their access keys. The events
//! are on the Secret and not on the cluster, which another team may own.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::runtime::reflector::Store;

use super::secret::{KeyVerdict, Unusable};
use crate::events::{EventPublisher, Note};
use crate::names::ClusterKey;
use crate::reasons;

/// A problem is published again after this time, because Kubernetes deletes events after an hour.
const REPEAT_AFTER: Duration = Duration::from_secs(30 * 60);
/// Upper bound for the events of one reconciliation, so that they do not delay the next keys.
const EVENTS_MAX: usize = 20;
/// Time in which an operator that has started reads the labels of all namespaces.
const START: Duration = Duration::from_secs(60);

/// The last event of each Secret.
pub(crate) struct Notices {
    started: Instant,
    /// By uid of the Secret.
    last: Mutex<HashMap<String, Notice>>,
}

/// An event that was published.
struct Notice {
    /// Resource version of the Secret: each change of it gets an event.
    version: Option<String>,
    message: String,
    at: Instant,
}

impl Default for Notices {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            last: Mutex::default(),
        }
    }
}

impl Notices {
    /// Whether the operator may not have read the labels of all namespaces yet.
    pub(crate) fn has_just_started(&self) -> bool {
        self.started.elapsed() < START
    }

    /// Publishes the verdicts that are new. Returns whether there was a problem among them, or more
    /// than could be published.
    pub(crate) async fn publish(
        &self,
        events: &EventPublisher,
        secrets: &Store<Secret>,
        cluster: &ClusterKey,
        verdicts: &[&KeyVerdict],
    ) -> bool {
        let due = self.due(secrets, cluster, verdicts);
        let mut is_unsettled = due.len() == EVENTS_MAX;
        for ((secret, key), message) in due {
            let note = |reason| Note {
                reason,
                action: "Reconcile",
                message,
                related: None,
            };
            if key.is_ok() {
                let note = note(reasons::ACCESS_KEY_ACCEPTED);
                events.normal(&**secret, note).await;
            } else {
                is_unsettled = true;
                let note = note(reasons::ACCESS_KEY_UNUSABLE);
                events.warn(&**secret, note).await;
            }
        }
        is_unsettled
    }

    /// The verdicts to publish now, with their messages. They count as published.
    fn due<'a>(
        &self,
        secrets: &Store<Secret>,
        cluster: &ClusterKey,
        verdicts: &[&'a KeyVerdict],
    ) -> Vec<(&'a KeyVerdict, String)> {
        let secrets = secrets.state();
        let existing: HashSet<String> = secrets.iter().filter_map(|it| it.uid()).collect();
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.retain(|uid, _| existing.contains(uid));
        let mut due = Vec::new();
        for verdict in verdicts {
            let (secret, key) = verdict;
            let notice = Notice {
                version: secret.resource_version(),
                message: message(cluster, verdict),
                at: Instant::now(),
            };
            let uid = secret.uid().unwrap_or_default();
            let is_known = last.get(&uid).is_some_and(|last| {
                (&last.version, &last.message) == (&notice.version, &notice.message)
                    && (key.is_ok() || last.at.elapsed() < REPEAT_AFTER)
            });
            if !is_known && due.len() < EVENTS_MAX {
                due.push((*verdict, notice.message.clone()));
                last.insert(uid, notice);
            }
        }
        due
    }
}

fn message(cluster: &ClusterKey, (_, key): &KeyVerdict) -> String {
    match key {
        Ok(key) => format!(
            "BrokerCluster {cluster} accepts the access key {} for ServiceAccount {}",
            key.id, key.service_account
        ),
        Err(Unusable::Unfilled(why)) => {
            format!("BrokerCluster {cluster} cannot fill this Secret: {why}")
        }
        Err(why) => format!("BrokerCluster {cluster} refuses this access key: {why}"),
    }
}
