//! Publishes events on resources, as `kubectl describe` shows them. Callers publish only changes,
//! because repeated events hide the important ones.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ObjectReference;
use kube::core::Status;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Client, Resource};

/// Upper bound of an event's note; the API server refuses longer ones.
const NOTE_BYTES_MAX: usize = 1024;
/// An event that is repeated within this time increases the count of the first one.
const REPEATED_WITHIN: Duration = Duration::from_secs(360);

/// Publishes events in the operator's name.
#[derive(Clone)]
pub(crate) struct EventPublisher {
    client: Client,
    reporter: Reporter,
    recorders: Arc<Mutex<Recorders>>,
}

/// One recorder for each object and text, with the time of its last use. A single recorder would
/// merge events that differ only in their text, and keep the text of the first.
type Recorders = HashMap<(Option<String>, String), (Instant, Recorder)>;

/// An event to be published.
pub(crate) struct Note<'a> {
    /// One of the constants in `reasons`.
    pub(crate) reason: &'a str,
    /// What the operator did or found, such as `Reconcile` or `Restart`.
    pub(crate) action: &'static str,
    /// Explanation for users.
    pub(crate) message: String,
    /// Another object that the event concerns.
    pub(crate) related: Option<ObjectReference>,
}

impl EventPublisher {
    pub(crate) fn new(client: Client, identity: &str) -> Self {
        let reporter = Reporter {
            controller: crate::names::FIELD_MANAGER.to_owned(),
            instance: Some(identity.to_owned()),
        };
        Self {
            client,
            reporter,
            recorders: Arc::default(),
        }
    }

    /// The recorder for this text, which knows whether the event is a repetition.
    fn recorder(&self, uid: Option<String>, text: &str) -> Recorder {
        let now = Instant::now();
        let mut recorders = self
            .recorders
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        recorders.retain(|_, (used, _)| now.saturating_duration_since(*used) < REPEATED_WITHIN);
        let new = || {
            (
                now,
                Recorder::new(self.client.clone(), self.reporter.clone()),
            )
        };
        let (used, recorder) = recorders.entry((uid, text.to_owned())).or_insert_with(new);
        *used = now;
        recorder.clone()
    }

    /// Publishes an event of type `Normal`.
    pub(crate) async fn normal<K: Resource<DynamicType = ()>>(&self, object: &K, note: Note<'_>) {
        self.publish(EventType::Normal, object, note).await;
    }

    /// Publishes an event of type `Warning`.
    pub(crate) async fn warn<K: Resource<DynamicType = ()>>(&self, object: &K, note: Note<'_>) {
        self.publish(EventType::Warning, object, note).await;
    }

    /// Publishes an event. A failure is logged and does not fail the reconciliation.
    async fn publish<K: Resource<DynamicType = ()>>(
        &self,
        type_: EventType,
        object: &K,
        mut note: Note<'_>,
    ) {
        if note.message.len() > NOTE_BYTES_MAX {
            let end = note.message.floor_char_boundary(NOTE_BYTES_MAX);
            note.message.truncate(end);
        }
        let about = object.object_ref(&());
        let recorder = self.recorder(about.uid.clone(), &note.message);
        let event = Event {
            type_,
            reason: note.reason.to_owned(),
            note: Some(note.message),
            action: note.action.to_owned(),
            secondary: note.related,
        };
        match recorder.publish(&event, &about).await {
            // The namespace is being deleted, and nothing can be created in it.
            Err(kube::Error::Api(status)) if is_namespace_leaving(&status) => {}
            Err(error) => {
                let error = crate::report(&error);
                tracing::warn!(reason = event.reason, error, "event is not written");
            }
            Ok(()) => {}
        }
    }
}

fn is_namespace_leaving(status: &Status) -> bool {
    let causes = status
        .details
        .as_ref()
        .map(|details| details.causes.as_slice());
    let mut causes = causes.unwrap_or_default().iter();
    causes.any(|cause| cause.reason == "NamespaceTerminating")
}

#[cfg(test)]
mod tests {
    use axum::http::Method;
    use millrace_crds::BrokerCluster;

    use super::*;
    use crate::fakes::{Api, cluster};

    #[tokio::test]
    async fn events_are_counted_together_only_if_they_say_the_same() {
        let api = Api::default();
        let events = EventPublisher::new(api.client(), "test");
        let cluster: BrokerCluster = serde_json::from_value(cluster()).unwrap();
        for pod in ["main-0", "main-1", "main-1"] {
            let note = Note {
                reason: "RemovingBroker",
                action: "Remove",
                message: format!("Removing pod {pod}"),
                related: None,
            };
            events.normal(&cluster, note).await;
        }

        let said = |method: Method| -> Vec<String> {
            let asked = api.asked(&method).into_iter();
            let notes = asked.map(|asked| asked.body["note"].as_str().unwrap().to_owned());
            notes.collect()
        };
        let created = ["Removing pod main-0", "Removing pod main-1"];
        assert_eq!(said(Method::POST), created);
        assert_eq!(said(Method::PATCH), ["Removing pod main-1"]);
    }
}
