//! Result of an exchange with a cluster's brokers, from which the status of cluster, queues and
//! topics is derived. Each exchange replaces the whole report.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;

use super::declared::{Duplicate, resource_of};

/// What the operator learned in its last exchange with a cluster's brokers.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// Answer of the broker that was asked.
    pub broker: BrokerContact,
    /// Revision of the topology after the last change that was sent. An answer with an older
    /// revision is outdated.
    pub sent: u64,
    /// Whether any broker pod is ready, so that the Service forwards clients to it.
    pub serves: bool,
    /// Objects that the broker refused, by address. It keeps the version that it had before.
    pub refused: BTreeMap<String, Refused>,
    /// Resources that were not sent because older ones have the same name for clients, by uid.
    pub duplicates: BTreeMap<String, Duplicate>,
    /// Number of changes that were not sent yet, because there were too many for one exchange.
    pub unsent: usize,
    /// The broker's digest when all objects were sent again. While it stays the same, sending them
    /// once more is useless: a broker of another version may ignore some fields.
    pub resent_at: Option<Vec<u8>>,
    /// Why the brokers keep objects although their resources are missing; `None` if they keep none.
    pub frozen: Option<HeldBack>,
}

/// The reason why the brokers keep objects whose resources are missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldBack {
    /// One of the constants in `reasons`.
    pub reason: &'static str,
    /// Text for the condition.
    pub message: String,
}

/// Whether a broker answered.
#[derive(Clone, Debug, PartialEq)]
pub enum BrokerContact {
    /// No broker could be asked.
    Unavailable {
        /// One of the constants in `reasons`.
        reason: &'static str,
        /// Text for the condition.
        message: String,
    },
    /// A broker answered.
    Answered(BrokerTopology),
}

/// A broker's version and topology.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BrokerTopology {
    /// Version of the broker.
    pub version: String,
    /// Id of the broker's node.
    pub node_id: String,
    /// Revision of the topology that the broker has.
    pub revision: u64,
    /// Revision that all shards have applied.
    pub applied_revision: u64,
    /// State of each object, by address. Includes orphans and dead-letter queues.
    pub objects: BTreeMap<String, ObjectOnBroker>,
    /// Opaque value that the operator sends with the next question, for the broker to omit objects
    /// that have not changed.
    pub fingerprint: Vec<u8>,
}

impl BrokerTopology {
    /// Number of queues and topics that the broker serves for resources; orphans do not count.
    #[must_use]
    pub fn served(&self) -> usize {
        let objects = self.objects.iter();
        let served =
            objects.filter(|(address, held)| !held.orphaned && resource_of(address).is_some());
        served.count()
    }

    /// Whether all shards have applied everything that the broker has.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.revision == self.applied_revision && self.objects.values().all(|held| held.applied)
    }
}

/// State of one object on the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectOnBroker {
    /// Uid of the resource that the object was created from.
    pub uid: String,
    /// Generation of the resource that the broker has.
    pub generation: i64,
    /// True if all shards have applied this generation.
    pub applied: bool,
    /// True if the object is frozen because its resource is gone.
    pub orphaned: bool,
    /// When the broker deletes an orphan; `None` if it is kept.
    pub expires_at: Option<Timestamp>,
    /// Why the object does not work as declared; empty if it does.
    pub problems: Vec<Problem>,
    /// True if a client had declared the object before the resource did.
    pub adopted: bool,
}

/// Why an object does not work as declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// A stable CamelCase word, which becomes the reason of the condition.
    pub reason: String,
    /// Explanation for users.
    pub message: String,
}

/// The broker's refusal of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Generation of the resource that was refused.
    pub generation: i64,
    /// The broker's explanation.
    pub message: String,
}

/// The objects whose status may change because of a new report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Touched {
    /// All objects of the cluster.
    All,
    /// The objects with these addresses.
    Some(BTreeSet<String>),
}

impl Report {
    /// The report when no broker could be asked.
    #[must_use]
    pub fn unavailable(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            broker: BrokerContact::Unavailable {
                reason,
                message: message.into(),
            },
            sent: 0,
            serves: false,
            refused: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            unsent: 0,
            resent_at: None,
            frozen: None,
        }
    }

    /// The broker's answer; `None` if no broker could be asked.
    #[must_use]
    pub fn answer(&self) -> Option<&BrokerTopology> {
        match &self.broker {
            BrokerContact::Answered(answer) => Some(answer),
            BrokerContact::Unavailable { .. } => None,
        }
    }

    /// Whether all changes were sent and all shards have applied them.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let settled = |answer: &BrokerTopology| answer.revision >= self.sent && answer.is_settled();
        self.unsent == 0 && self.answer().is_some_and(settled)
    }

    /// The highest revision that the cluster is known to have; 0 if no broker answered.
    #[must_use]
    pub fn known_revision(&self) -> u64 {
        self.answer()
            .map_or(0, |answer| answer.revision.max(self.sent))
    }

    /// The objects whose state differs from that in `before`. While no broker can be asked, a new
    /// text touches no object: only the cluster's status contains it, and the objects show the
    /// reason.
    #[must_use]
    pub fn touched_since(&self, before: Option<&Self>) -> Touched {
        let (old, new) = match (before.map(|before| &before.broker), &self.broker) {
            (
                Some(BrokerContact::Unavailable { reason: old, .. }),
                BrokerContact::Unavailable { reason: new, .. },
            ) if old == new => return Touched::Some(BTreeSet::new()),
            (Some(BrokerContact::Answered(old)), BrokerContact::Answered(new)) => (old, new),
            _ => return Touched::All,
        };
        let Some(before) = before.filter(|before| before.serves == self.serves) else {
            return Touched::All;
        };
        let held = old.objects.keys().chain(new.objects.keys());
        let held = held.filter(|address| old.objects.get(*address) != new.objects.get(*address));
        let refused = before.refused.keys().chain(self.refused.keys());
        let refused =
            refused.filter(|address| before.refused.get(*address) != self.refused.get(*address));
        let duplicates = before.duplicates.iter().chain(&self.duplicates);
        let duplicates = duplicates
            .filter(|(uid, _)| before.duplicates.get(*uid) != self.duplicates.get(*uid))
            .map(|(_, duplicate)| &duplicate.address);
        Touched::Some(held.chain(refused).chain(duplicates).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(objects: &[(&str, i64)]) -> Report {
        let held = |generation| ObjectOnBroker {
            uid: "u".to_owned(),
            generation,
            applied: true,
            orphaned: false,
            expires_at: None,
            problems: Vec::new(),
            adopted: false,
        };
        let objects = objects
            .iter()
            .map(|(address, generation)| ((*address).to_owned(), held(*generation)));
        Report {
            broker: BrokerContact::Answered(BrokerTopology {
                objects: objects.collect(),
                ..BrokerTopology::default()
            }),
            sent: 0,
            serves: true,
            refused: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            unsent: 0,
            resent_at: None,
            frozen: None,
        }
    }

    #[test]
    fn a_report_touches_only_what_it_says_something_new_about() {
        let before = report(&[
            ("queue/a/same", 1),
            ("queue/a/changed", 1),
            ("queue/a/gone", 1),
        ]);
        let mut after = report(&[
            ("queue/a/same", 1),
            ("queue/a/changed", 2),
            ("queue/a/new", 1),
        ]);
        let no = Refused {
            generation: 1,
            message: "no".to_owned(),
        };
        after.refused.insert("queue/a/refused".to_owned(), no);
        let duplicate = Duplicate {
            address: "queue/a/twice".to_owned(),
            older: "older".to_owned(),
        };
        after.duplicates.insert("u2".to_owned(), duplicate);

        let touched = after.touched_since(Some(&before));

        let expected = [
            "queue/a/changed",
            "queue/a/gone",
            "queue/a/new",
            "queue/a/refused",
            "queue/a/twice",
        ];
        assert_eq!(touched, Touched::Some(expected.map(str::to_owned).into()));
    }

    #[test]
    fn a_broker_that_comes_or_goes_touches_everything() {
        let answered = report(&[("queue/a/x", 1)]);
        let gone = Report::unavailable("BrokerUnavailable", "gone");

        let starting = Report {
            serves: false,
            ..answered.clone()
        };

        assert_eq!(answered.touched_since(None), Touched::All);
        assert_eq!(answered.touched_since(Some(&starting)), Touched::All);
        assert_eq!(gone.touched_since(Some(&answered)), Touched::All);
        assert_eq!(answered.touched_since(Some(&gone)), Touched::All);
        let other_words = Report::unavailable("BrokerUnavailable", "still gone");
        let nothing = Touched::Some(BTreeSet::new());
        assert_eq!(other_words.touched_since(Some(&gone)), nothing);
        let other_reason = Report::unavailable("WrongCluster", "gone");
        assert_eq!(other_reason.touched_since(Some(&gone)), Touched::All);
    }
}
