//! The arguments of a queue or exchange together with its policies, under the policies' names. A
//! setting that is not taken from here is reported, so none is dropped in silence.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::definitions::{ExportedObject, named};
use super::findings::Findings;
use super::policies::{ObjectType, Policies};

/// Beginnings of the settings that tune RabbitMQ's storage and replication.
const TUNING: [&str; 13] = [
    "ha-",
    "queue-type",
    "queue-mode",
    "queue-version",
    "queue-leader-locator",
    "queue-master-locator",
    "max-in-memory-",
    "dead-letter-strategy",
    "target-group-size",
    "quorum-target-group-size",
    "initial-cluster-size",
    "stream-max-segment-size-bytes",
    "stream-filter-size-bytes",
];
/// The settings of a policy that concern exchanges. The others concern queues.
const OF_EXCHANGES: [&str; 1] = ["alternate-exchange"];

#[derive(Debug)]
pub(super) struct ObjectSettings<'a> {
    subject: String,
    values: BTreeMap<String, Value>,
    findings: &'a mut Findings,
}

impl<'a> ObjectSettings<'a> {
    /// Of two limits the lower one counts. Otherwise the argument does, except for the overflow of
    /// a quorum queue.
    pub(super) fn new(
        object: &ExportedObject,
        kind: ObjectType,
        policies: &Policies<'_>,
        findings: &'a mut Findings,
    ) -> Self {
        let is_exchange = kind == ObjectType::Exchange;
        let noun = if is_exchange { "exchange" } else { "queue" };
        let subject = named(noun, &object.name, &object.vhost);
        let bare = |name: &str| name.strip_prefix("x-").unwrap_or(name).to_owned();
        let arguments = object.arguments.iter();
        let mut values: BTreeMap<_, _> = arguments.map(|(k, v)| (bare(k), v.clone())).collect();
        for (key, value) in policies.of(object, kind).flatten() {
            if OF_EXCHANGES.contains(&&**key) != is_exchange && !key.starts_with("federation-") {
                continue;
            }
            // A negative limit stands for none.
            let limit = |it: &Value| it.as_i64().map(|it| u64::try_from(it).unwrap_or(u64::MAX));
            let wins = values
                .get(key)
                .is_none_or(|own| match (limit(value), limit(own)) {
                    (Some(new), Some(own)) => new < own,
                    _ => key == "overflow" && kind == ObjectType::Quorum,
                });
            if wins {
                values.insert(key.clone(), value.clone());
            }
        }
        Self {
            subject,
            values,
            findings,
        }
    }

    /// The part of a policy's definition that concerns queues.
    pub(super) fn of_policy(
        subject: String,
        definition: &Map<String, Value>,
        findings: &'a mut Findings,
    ) -> Self {
        let mut values: BTreeMap<_, _> = definition.clone().into_iter().collect();
        values.retain(|key, _| !OF_EXCHANGES.contains(&key.as_str()));
        Self {
            subject,
            values,
            findings,
        }
    }

    /// Removes a setting. One that `read` does not accept is reported.
    pub(super) fn take<T>(
        &mut self,
        key: &str,
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Option<T> {
        let value = self.values.remove(key)?;
        let taken = read(&value);
        if taken.is_none() {
            self.lose(&format!("{key} cannot be {value}"));
        }
        taken
    }

    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        self.take(key, |value| value.as_str().map(str::to_owned))
    }

    pub(super) fn positive(&mut self, key: &str) -> Option<i64> {
        self.take(key, |value| value.as_i64().filter(|number| *number > 0))
    }

    pub(super) fn lose(&mut self, why: &str) {
        self.findings.lose(&self.subject, why);
    }

    pub(super) fn note(&mut self, text: &str) {
        self.findings.note(&self.subject, text);
    }

    /// Reports the settings that were not taken.
    pub(super) fn finish(self) {
        for key in self.values.keys() {
            if !TUNING.iter().any(|tuning| key.starts_with(tuning)) {
                let why = format!("a resource has no setting like {key}");
                self.findings.lose(&self.subject, why);
            }
        }
    }
}
