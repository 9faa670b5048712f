//! Finds the reason why pods do not start if only events contain it: Kubernetes refuses to create
//! the pod, a volume cannot be mounted, or a disk cannot be provisioned.

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::ListParams;
use kube::{Api, Client};

use super::desired::Desired;
use super::facts::{Claim, Observed, PodTrouble};
use super::object::Kind;
use super::size::size;
use crate::reasons;

/// Upper bound of events that are read for one object. The API server keeps events for an hour.
const EVENTS_MAX: u32 = 100;
/// A warning is reported once it has occurred this often.
const REPEATS_MIN: i32 = 3;
/// A warning that occurred less often is reported at this age. Before that it may be harmless: an
/// object that a pod mounts can be created a moment after the pod.
const AGE_MIN: SignedDuration = SignedDuration::from_secs(30);
/// Reason of the scheduler's events. They are ignored, because the pod's condition says more and
/// disappears as soon as the pod is scheduled.
const UNSCHEDULED: &str = "FailedScheduling";

/// Adds the reasons found in events to pods that do not start, and to pods that are missing.
pub(super) async fn explain(client: &Client, desired: &Desired, observed: &mut Observed) {
    let events = EventReader {
        api: Api::namespaced(client.clone(), &desired.key.namespace),
        desired,
    };
    let now = observed.now;
    let missing: Vec<String> = (0..size(desired, observed))
        .map(|ordinal| desired.key.pod(ordinal))
        .filter(|name| observed.pods.iter().all(|pod| pod.name != *name))
        .collect();
    let set = (Kind::StatefulSet, desired.key.stateful_set());
    if !missing.is_empty() && observed.objects.contains_key(&set) {
        let set = About {
            kind: "StatefulSet",
            name: &desired.key.stateful_set(),
            uid: None,
        };
        let of_set = events.of(set).await;
        let refused = missing.into_iter().filter_map(|pod| {
            let trouble = refusal(&of_set, &pod)?;
            Some((pod, trouble))
        });
        observed.missing = refused.collect();
    }
    for pod in &mut observed.pods {
        if pod.ready || pod.leaving {
            continue;
        }
        match pod.trouble.as_ref().map(|trouble| trouble.reason) {
            None if pod.address.is_none() => {
                let about = About {
                    kind: "Pod",
                    name: &pod.name,
                    uid: Some(&pod.uid),
                };
                let of_pod = events.of(about).await;
                pod.trouble = warning(&of_pod, now).map(|said| PodTrouble {
                    reason: reasons::POD_CANNOT_START,
                    message: format!("pod {} cannot start: {said}", pod.name),
                });
            }
            Some(reason @ reasons::POD_UNSCHEDULABLE) => {
                let mut claims = observed.claims.iter();
                let ordinal = desired.key.ordinal(&pod.name);
                let claim = claims.find(|claim| Some(claim.ordinal) == ordinal);
                let Some(claim) = claim.filter(|claim| !claim.volume.is_there()) else {
                    continue;
                };
                let name = &claim.name;
                let about = About {
                    kind: "PersistentVolumeClaim",
                    name,
                    uid: Some(&claim.uid),
                };
                let of_claim = events.of(about).await;
                if let Some(said) = warning(&of_claim, now) {
                    let message = format!("pod {} has no disk: PVC {name}: {said}", pod.name);
                    let stalls = has_wanted_class(desired, claim) && lacks_class(&of_claim, now);
                    pod.trouble = Some(match stalls {
                        true => without_class(&message),
                        false => PodTrouble { reason, message },
                    });
                }
            }
            _ => {}
        }
    }
}

/// An object that events are about.
#[derive(Clone, Copy)]
struct About<'a> {
    kind: &'a str,
    name: &'a str,
    /// Uid of the object; `None` accepts events with any uid. Pods and claims are often created
    /// again under the same name, and the events of the earlier object stay for an hour.
    uid: Option<&'a str>,
}

impl About<'_> {
    fn is_in(self, event: &Event) -> bool {
        let about = &event.involved_object;
        about.kind.as_deref() == Some(self.kind)
            && about.name.as_deref() == Some(self.name)
            && (self.uid.is_none() || about.uid.as_deref() == self.uid)
    }
}

struct EventReader<'a> {
    api: Api<Event>,
    desired: &'a Desired,
}

impl EventReader<'_> {
    /// Lists the events of an object, the newest first. Returns none if they cannot be read.
    async fn of(&self, about: About<'_>) -> Vec<Event> {
        let About { kind, name, uid } = about;
        let mut selector = format!("involvedObject.kind={kind},involvedObject.name={name}");
        if let Some(uid) = uid {
            selector.push_str(",involvedObject.uid=");
            selector.push_str(uid);
        }
        let parameters = ListParams::default().fields(&selector).limit(EVENTS_MAX);
        let mut events = match self.api.list(&parameters).await {
            Ok(events) => events.items,
            Err(error) => {
                let (cluster, error) = (&self.desired.key, crate::report(&error));
                tracing::info!(%cluster, kind, name, error, "events cannot be read");
                return Vec::new();
            }
        };
        events.retain(|event| about.is_in(event));
        events.sort_by_key(|event| std::cmp::Reverse(last_seen(event)));
        events
    }
}

fn last_seen(event: &Event) -> Timestamp {
    let series = event.series.as_ref();
    let repeated = series.and_then(|series| series.last_observed_time.as_ref());
    let last = event.last_timestamp.as_ref().map(|time| time.0);
    let last = repeated.map(|time| time.0).or(last);
    last.unwrap_or_else(|| first_seen(event))
}

fn first_seen(event: &Event) -> Timestamp {
    let first = event.first_timestamp.as_ref().map(|time| time.0);
    let first = first.or(event.event_time.as_ref().map(|time| time.0));
    let created = event.metadata.creation_timestamp.as_ref();
    first.or(created.map(|time| time.0)).unwrap_or_default()
}

/// Why the StatefulSet controller could not create a pod; `None` if its last attempt succeeded.
fn refusal(of_set: &[Event], pod: &str) -> Option<PodTrouble> {
    /// Separates the StatefulSet controller's own text from the API server's message.
    const FAILED: &str = "failed error: ";
    let name = format!("Pod {pod} in StatefulSet");
    let is_about = |event: &&Event| {
        let message = event.message.as_deref().unwrap_or_default();
        message.contains(&name)
    };
    let last = of_set.iter().find(is_about).map(last_seen)?;
    // The event for the pod's claim also names the pod, and can have the same time as the refusal.
    let mut latest = of_set.iter().filter(|event| last_seen(event) == last);
    let failed =
        latest.find(|event| is_about(event) && event.reason.as_deref() == Some("FailedCreate"))?;
    let said = failed.message.as_deref().unwrap_or_default();
    let said = said.split_once(FAILED).map_or(said, |(_, said)| said);
    Some(PodTrouble {
        reason: reasons::POD_NOT_CREATED,
        message: format!("Kubernetes does not create pod {pod}: {said}"),
    })
}

/// The newest warning that is repeated or old enough to be reported.
fn warning(events: &[Event], now: Timestamp) -> Option<&str> {
    let is_warning = |event: &&Event| {
        event.type_.as_deref() == Some("Warning") && event.reason.as_deref() != Some(UNSCHEDULED)
    };
    let newest = events.iter().find(is_warning)?;
    let series = newest.series.as_ref().and_then(|series| series.count);
    let repeats = series.or(newest.count).unwrap_or(1);
    let is_old = now.duration_since(first_seen(newest)) >= AGE_MIN;
    let said = newest.message.as_deref().filter(|said| !said.is_empty())?;
    (repeats >= REPEATS_MIN || is_old).then_some(said)
}

/// The operator itself replaces a claim whose class was corrected in the spec.
fn has_wanted_class(desired: &Desired, claim: &Claim) -> bool {
    desired.disk.class.is_none() || claim.class == desired.disk.class
}

fn without_class(message: &str) -> PodTrouble {
    PodTrouble {
        reason: reasons::STORAGE_CLASS_MISSING,
        message: format!("{message}. Correct spec.storage.storageClassName, or create the class"),
    }
}

/// True if the newest event of a claim has long said that its StorageClass does not exist. The
/// operator has no right to read classes, and one may be created together with the cluster.
fn lacks_class(of_claim: &[Event], now: Timestamp) -> bool {
    of_claim.first().is_some_and(|event| {
        let said = event.message.as_deref().unwrap_or_default();
        said.starts_with("storageclass.storage.k8s.io ")
            && said.ends_with(" not found")
            && now.duration_since(first_seen(event)) >= AGE_MIN
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn event(reason: &str, second: i64, message: &str) -> Value {
        json!({
            "metadata": {}, "involvedObject": {}, "type": "Warning", "count": 3,
            "reason": reason, "message": message,
            "lastTimestamp": Timestamp::from_second(second).unwrap(),
        })
    }

    fn events<const N: usize>(events: [Value; N]) -> Vec<Event> {
        let events = events.into_iter().rev();
        let read = |event| serde_json::from_value(event).unwrap();
        events.map(read).collect()
    }

    #[test]
    fn a_missing_pod_is_explained_by_what_came_of_the_last_attempt() {
        let failed = event(
            "FailedCreate",
            5,
            "create Pod main-1 in StatefulSet main failed error: pods \"main-1\" is forbidden: no \
             PriorityClass with name vip was found",
        );
        let claim = event(
            "SuccessfulCreate",
            5,
            "create Claim data-main-1 Pod main-1 in StatefulSet main success",
        );
        let made = event(
            "SuccessfulCreate",
            6,
            "create Pod main-1 in StatefulSet main successful",
        );

        let refused = refusal(&events([failed.clone(), claim]), "main-1").unwrap();
        assert_eq!(refused.reason, reasons::POD_NOT_CREATED);
        assert_eq!(
            refused.message,
            "Kubernetes does not create pod main-1: pods \"main-1\" is forbidden: no PriorityClass \
             with name vip was found"
        );
        assert_eq!(refusal(&events([failed.clone(), made]), "main-1"), None);
        assert_eq!(refusal(&events([failed]), "main-10"), None);
    }

    #[test]
    fn a_pod_is_not_blamed_for_what_befell_the_one_before_it() {
        let mut event = event("Unhealthy", 5, "Readiness probe failed");
        event["involvedObject"] = json!({ "kind": "Pod", "name": "main-0", "uid": "old" });
        let of = |uid| About {
            kind: "Pod",
            name: "main-0",
            uid,
        };
        let event = &events([event])[0];

        assert!(of(None).is_in(event));
        assert!(of(Some("old")).is_in(event));
        assert!(!of(Some("new")).is_in(event));
    }

    #[test]
    fn a_class_is_missing_if_the_last_event_has_long_said_so() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let said = "storageclass.storage.k8s.io \"fsat\" not found";
        let mut missing = event("ProvisioningFailed", 20, said);
        missing["firstTimestamp"] = json!(at(5));
        let mut later = event("ProvisioningFailed", 25, "the pool is not found");
        later["firstTimestamp"] = json!(at(25));

        assert!(!lacks_class(&events([missing.clone()]), at(20)));
        assert!(lacks_class(&events([missing.clone()]), at(60)));
        assert!(!lacks_class(&events([missing, later]), at(60)));
    }

    #[test]
    fn a_warning_counts_when_it_is_repeated_or_lasts() {
        let now = Timestamp::from_second(100).unwrap();
        let mut once = event("FailedMount", 99, "secret \"tls\" not found");
        let unscheduled = event(UNSCHEDULED, 99, "no nodes");
        assert_eq!(
            warning(&events([once.clone(), unscheduled]), now),
            Some("secret \"tls\" not found")
        );

        once["count"] = json!(1);
        once["firstTimestamp"] = json!(Timestamp::from_second(99).unwrap());
        assert_eq!(warning(&events([once.clone()]), now), None);
        once["firstTimestamp"] = json!(Timestamp::from_second(60).unwrap());
        assert!(warning(&events([once]), now).is_some());
    }
}
