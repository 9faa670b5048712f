//! The arguments of a queue or exchange, or the definition of a policy, under the policies' names.
//! A setting that is not taken from here is reported, so none is dropped in silence.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::findings::Findings;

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

#[derive(Debug)]
pub(super) struct ObjectSettings<'a> {
    subject: String,
    values: BTreeMap<String, Value>,
    findings: &'a mut Findings,
}

impl<'a> ObjectSettings<'a> {
    pub(super) fn new(
        subject: String,
        given: &Map<String, Value>,
        findings: &'a mut Findings,
    ) -> Self {
        let bare = |name: &str| name.strip_prefix("x-").unwrap_or(name).to_owned();
        Self {
            subject,
            values: given.iter().map(|(k, v)| (bare(k), v.clone())).collect(),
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
