//! Computes the changes that bring a broker up to what is declared, in pages that it accepts. Pure.
//!
//! Promises: a missing resource only makes its object a candidate for removal; `removal` has to
//! confirm that the resource was deleted.

use std::collections::VecDeque;

use millrace_proto::v1::{ApplyTopologyRequest, Removal, TopologyObject};

use super::convert;
use super::declared::{Declared, resource_of};
use super::report::{BrokerTopology, ObjectOnBroker};
use crate::scope::Scope;

/// Upper bound of upserts and removals in one call; the broker refuses more.
pub const PAGE_OBJECTS_MAX: usize = 1000;
/// Upper bound of the objects in one call, in bytes. By default a gRPC server accepts 4 MiB, and
/// this leaves room for the rest of the message.
pub const PAGE_BYTES_MAX: usize = 2 << 20;

/// The difference between what is declared and what a broker has.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Delta {
    /// Objects to create or change. Topics come before queues, because queues can be bound to them.
    pub upserts: Vec<TopologyObject>,
    /// Objects of the broker for which the watch caches have no resource.
    pub candidates: Vec<Candidate>,
    /// Objects whose namespace the cluster no longer accepts. They are sent with the deletion
    /// policy `Orphan` before they are removed.
    pub barred: Vec<TopologyObject>,
}

/// An object on the brokers whose resource seems to be deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Candidate {
    /// Address of the object.
    pub address: String,
    /// Uid of the resource that the object was created from.
    pub uid: String,
}

impl Candidate {
    /// Makes an object a candidate, without its spec.
    #[must_use]
    pub fn of(object: TopologyObject) -> Self {
        Self {
            address: object.address,
            uid: object.uid,
        }
    }
}

/// Compares what is declared with what the broker has. A resource that was deleted and created
/// again under its name is an upsert and no removal, so that its messages are kept.
#[must_use]
pub fn delta(scope: &Scope, declared: &Declared, answer: &BrokerTopology) -> Delta {
    let mut upserts: Vec<TopologyObject> = declared
        .objects
        .values()
        .filter(|object| !is_held(object, answer.objects.get(&object.address)))
        .cloned()
        .collect();
    upserts.sort_by_key(|object| resource_of(&object.address).map(|it| it.kind));
    let is_seen = |address: &str| resource_of(address).is_some_and(|it| scope.has(it.namespace));
    let gone = answer
        .objects
        .iter()
        .filter(|(address, held)| !held.orphaned && is_seen(address) && !declared.has(address));
    let candidates = gone.map(|(address, held)| Candidate {
        address: address.clone(),
        uid: held.uid.clone(),
    });
    let serves = |address: &String| answer.objects.get(address).is_some_and(|it| !it.orphaned);
    let barred = declared
        .barred
        .iter()
        .filter(|(address, _)| serves(address));
    let barred = barred.map(|(_, object)| object);
    Delta {
        candidates: candidates.collect(),
        upserts,
        barred: barred.cloned().collect(),
    }
}

/// All declared objects. They are sent if the broker's digest differs although all generations
/// match: another version of the operator encoded them differently.
#[must_use]
pub fn everything(declared: &Declared) -> Vec<TopologyObject> {
    declared.objects.values().cloned().collect()
}

fn is_held(object: &TopologyObject, held: Option<&ObjectOnBroker>) -> bool {
    held.is_some_and(|held| {
        !held.orphaned && held.uid == object.uid && held.generation == object.generation
    })
}

/// The changes in one call.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// Objects to create or change.
    pub upserts: Vec<TopologyObject>,
    /// Objects to remove.
    pub removals: Vec<Candidate>,
}

impl Page {
    /// The call, which the broker refuses unless its topology has the revision `base_revision`.
    #[must_use]
    pub fn request(&self, cluster_id: &str, base_revision: u64) -> ApplyTopologyRequest {
        let removal = |candidate: &Candidate| Removal {
            address: candidate.address.clone(),
            uid: candidate.uid.clone(),
        };
        ApplyTopologyRequest {
            cluster_id: cluster_id.to_owned(),
            base_revision,
            upserts: self.upserts.clone(),
            removals: self.removals.iter().map(removal).collect(),
        }
    }

    /// Number of upserts and removals.
    #[must_use]
    pub fn len(&self) -> usize {
        self.upserts.len() + self.removals.len()
    }

    /// True without upserts and removals.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Splits the page, to find out which object made the broker refuse it.
    #[must_use]
    pub fn halves(mut self) -> [Self; 2] {
        let half = self.len() / 2;
        let upserts = self.upserts.split_off(half.min(self.upserts.len()));
        let removals = self.removals.split_off(
            half.saturating_sub(self.upserts.len())
                .min(self.removals.len()),
        );
        [self, Self { upserts, removals }]
    }
}

/// Divides changes into pages, with the upserts before the removals.
#[must_use]
pub fn pages(upserts: Vec<TopologyObject>, removals: Vec<Candidate>) -> VecDeque<Page> {
    let mut pages = VecDeque::new();
    let mut page = Page::default();
    let mut bytes = 0;
    for object in upserts {
        let object_bytes = convert::encoded_bytes(&object);
        if !page.is_empty()
            && (page.len() == PAGE_OBJECTS_MAX || bytes + object_bytes > PAGE_BYTES_MAX)
        {
            pages.push_back(std::mem::take(&mut page));
            bytes = 0;
        }
        bytes += object_bytes;
        page.upserts.push(object);
    }
    for candidate in removals {
        if page.len() == PAGE_OBJECTS_MAX {
            pages.push_back(std::mem::take(&mut page));
        }
        page.removals.push(candidate);
    }
    if !page.is_empty() {
        pages.push_back(page);
    }
    pages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(address: &str, uid: &str, generation: i64) -> TopologyObject {
        TopologyObject {
            address: address.to_owned(),
            uid: uid.to_owned(),
            generation,
            spec: None,
        }
    }

    fn declared(objects: &[(&str, &str, i64)]) -> Declared {
        let objects = objects
            .iter()
            .map(|(address, uid, generation)| {
                ((*address).to_owned(), object(address, uid, *generation))
            })
            .collect();
        Declared {
            objects,
            ..Declared::default()
        }
    }

    fn only_a() -> Scope {
        Scope::Only(["a".to_owned()].into())
    }

    fn held(uid: &str, generation: i64) -> ObjectOnBroker {
        ObjectOnBroker {
            uid: uid.to_owned(),
            generation,
            applied: true,
            orphaned: false,
            expires_at: None,
            problems: Vec::new(),
            adopted: false,
        }
    }

    fn answer(objects: &[(&str, ObjectOnBroker)]) -> BrokerTopology {
        let objects = objects
            .iter()
            .map(|(address, held)| ((*address).to_owned(), held.clone()));
        BrokerTopology {
            objects: objects.collect(),
            ..BrokerTopology::default()
        }
    }

    fn upserted(delta: &Delta) -> Vec<&str> {
        delta
            .upserts
            .iter()
            .map(|object| object.address.as_str())
            .collect()
    }

    #[test]
    fn nothing_is_sent_when_the_broker_has_what_is_declared() {
        let declared = declared(&[("queue/a/x", "u", 2)]);
        let answer = answer(&[("queue/a/x", held("u", 2))]);

        assert_eq!(delta(&only_a(), &declared, &answer), Delta::default());
    }

    #[test]
    fn what_is_new_changed_created_again_or_orphaned_is_upserted_topics_first() {
        let orphan = ObjectOnBroker {
            orphaned: true,
            expires_at: None,
            ..held("u", 1)
        };
        let declared = declared(&[
            ("queue/a/again", "new", 1),
            ("queue/a/changed", "u", 2),
            ("queue/a/new", "u", 1),
            ("queue/a/orphan", "u", 1),
            ("topic/a/new", "u", 1),
        ]);
        let answer = answer(&[
            ("queue/a/again", held("old", 1)),
            ("queue/a/changed", held("u", 1)),
            ("queue/a/orphan", orphan),
        ]);

        let delta = delta(&only_a(), &declared, &answer);

        let expected = [
            "topic/a/new",
            "queue/a/again",
            "queue/a/changed",
            "queue/a/new",
            "queue/a/orphan",
        ];
        assert_eq!(upserted(&delta), expected);
        assert_eq!(delta.candidates, []);
    }

    #[test]
    fn only_what_has_no_resource_of_any_shape_is_a_candidate_for_removal() {
        let mut declared = declared(&[("queue/a/there", "u", 1)]);
        declared.kept.insert("queue/a/broken".to_owned());
        let orphan = ObjectOnBroker {
            orphaned: true,
            expires_at: None,
            ..held("u", 1)
        };
        let answer = answer(&[
            ("queue/a/there", held("u", 1)),
            ("queue/a/broken", held("u", 1)),
            ("queue/a/gone", held("u9", 1)),
            ("queue/a/gone/dead", held("u9", 1)),
            ("queue/a/orphan", orphan),
            ("queue/other/gone", held("u", 1)),
        ]);

        let delta = delta(&only_a(), &declared, &answer);

        let gone = Candidate {
            address: "queue/a/gone".to_owned(),
            uid: "u9".to_owned(),
        };
        assert_eq!(delta.candidates, [gone]);
    }

    #[test]
    fn what_is_not_allowed_any_more_is_frozen_once_and_no_candidate() {
        let mut declared = declared(&[]);
        for address in ["queue/a/served", "queue/a/frozen", "queue/a/never"] {
            let object = object(address, "u", 1);
            declared.barred.insert(address.to_owned(), object);
        }
        let frozen = ObjectOnBroker {
            orphaned: true,
            ..held("u", 1)
        };
        let answer = answer(&[("queue/a/served", held("u", 1)), ("queue/a/frozen", frozen)]);

        let delta = delta(&only_a(), &declared, &answer);

        assert_eq!(delta.barred, [object("queue/a/served", "u", 1)]);
        assert_eq!((delta.upserts, delta.candidates), (Vec::new(), Vec::new()));
    }

    #[test]
    fn pages_stay_below_what_the_broker_takes() {
        let upserts: Vec<_> = (0..2500)
            .map(|n| object(&format!("queue/a/{n}"), "u", 1))
            .collect();
        let gone = Candidate {
            address: "queue/a/gone".to_owned(),
            uid: "u".to_owned(),
        };
        let large = object(&"x".repeat(PAGE_BYTES_MAX - 100), "u", 1);

        let many = pages(upserts, vec![gone; 600]);
        let heavy = pages(vec![large.clone(), large], Vec::new());

        let sizes: Vec<usize> = many.iter().map(Page::len).collect();
        assert_eq!(sizes, [1000, 1000, 1000, 100]);
        assert_eq!(many.back().map(|page| page.removals.len()), Some(100));
        assert_eq!(heavy.len(), 2);
    }

    #[test]
    fn halves_of_a_page_have_everything_once() {
        let gone = |n: u32| Candidate {
            address: n.to_string(),
            uid: String::new(),
        };
        for (upserts, removals) in [(2, 0), (3, 4), (1, 5), (0, 2), (4, 1)] {
            let page = Page {
                upserts: (0..upserts)
                    .map(|n| object(&n.to_string(), "u", 1))
                    .collect(),
                removals: (0..removals).map(gone).collect(),
            };
            let whole = page.clone();

            let [first, second] = page.halves();

            assert!(!first.is_empty() && !second.is_empty());
            assert_eq!([first.upserts, second.upserts].concat(), whole.upserts);
            assert_eq!([first.removals, second.removals].concat(), whole.removals);
        }
    }

    #[test]
    fn no_page_is_made_of_nothing() {
        assert!(pages(Vec::new(), Vec::new()).is_empty());
    }
}
