//! Bindings of queues to stored topics of other namespaces. Such a binding has an effect only while
//! the topic names the queue's namespace. A missing topic and an exchange allow nothing.
//!
//! A queue keeps the topics that bar it, and its bindings to those count as removed. So the history
//! of the queue dates the beginning and the end of a permission like those of any binding.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::Catalogue;
use super::check::wrong;
use super::declared::{BindingStart, DeclaredBinding, DeclaredSpec, DeclaredTopic};
use super::history::History;
use super::placed::{Placed, PlacedState};
use super::problem::{Problem, ProblemKind};
use super::starts::{Starts, times};
use super::topology::Topology;
use crate::semantics::Semantics;

/// Upper bound of the namespaces that one topic names.
pub const SUBSCRIBER_NAMESPACES_MAX: usize = 256;
/// Stands for every namespace among the subscribers of a topic.
pub const ALL_NAMESPACES: &str = "*";

/// Why a topic of another namespace gives a queue no copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Bar {
    /// The topic has not allowed the queue so far, or does not exist.
    NeverAllowed,
    /// The topic has taken its permission back.
    Withdrawn,
}

/// By topic: why the bindings of a queue to it have no effect.
pub(super) type Bars = BTreeMap<Address, Bar>;

/// The parts of a queue that follow from its bindings and from the permissions of their topics.
pub(super) struct Permitted {
    pub(super) barred: Bars,
    pub(super) starts: Starts,
    pub(super) history: History,
}

/// A binding of a queue to a stored topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicBinding<'a> {
    /// The queue that gets the copies.
    pub queue: &'a Address,
    /// The binding, with the start that counts for it.
    pub binding: DeclaredBinding,
    /// True if the topic does not allow the queue's namespace.
    pub is_barred: bool,
    /// True if the queue is frozen.
    pub is_orphan: bool,
}

impl Topology {
    /// The bindings of all queues to a stored topic, in order of the queues. Searches all objects.
    #[must_use]
    pub fn bindings_to(&self, topic: &Address) -> Vec<TopicBinding<'_>> {
        let mut found = Vec::new();
        for placed in self.objects.iter().filter(|it| it.address.is_queue()) {
            let declared = placed.spec.bindings();
            let is_own = |own: &&DeclaredBinding| !declared.iter().any(|it| it.is_like(own));
            let all = declared.iter().chain(placed.bindings.iter().filter(is_own));
            for binding in all.filter(|binding| binding.topic == *topic) {
                found.push(TopicBinding {
                    queue: &placed.address,
                    binding: placed.started(binding),
                    is_barred: placed.barred.contains_key(topic),
                    is_orphan: placed.state != PlacedState::Active,
                });
            }
        }
        found
    }

    /// True if a stored topic lets the queues of another namespace subscribe to it.
    #[must_use]
    pub fn is_shared_with(&self, topic: &Address, namespace: &str) -> bool {
        let named = self.objects.get(topic).map(|placed| subscribers(placed));
        let mut named = named.unwrap_or_default().iter();
        named.any(|it| it == namespace || it == ALL_NAMESPACES)
    }
}

impl Catalogue {
    /// Dates the bindings that the object at `address` has from `now` on. `old` is the object as it
    /// was.
    pub(super) fn permit<'a>(
        &self,
        address: &Address,
        old: Option<&Placed>,
        bindings: impl Iterator<Item = &'a DeclaredBinding>,
        now: Wall,
    ) -> Permitted {
        let (semantics, namespace) = (self.semantics(), address.namespace());
        let (mut barred, mut permitted) = (Bars::new(), Vec::new());
        for binding in bindings {
            let topic = &binding.topic;
            let before = old.and_then(|old| old.barred.get(topic).copied());
            let is_allowed = semantics == Semantics::Legacy
                || topic.namespace() == namespace
                || self.topology.is_shared_with(topic, namespace);
            if is_allowed {
                // An earlier start would copy messages a second time.
                let start = match before {
                    Some(Bar::Withdrawn) => BindingStart::Now,
                    Some(Bar::NeverAllowed) | None => binding.start,
                };
                permitted.push(DeclaredBinding {
                    start,
                    ..binding.clone()
                });
                continue;
            }
            let was_bound = old.is_some_and(|old| old.topics().any(|it| it == topic));
            let bar = match before {
                _ if self.topology.objects.get(topic).is_none() => Bar::NeverAllowed,
                Some(bar) => bar,
                None if was_bound => Bar::Withdrawn,
                None => Bar::NeverAllowed,
            };
            barred.insert(topic.clone(), bar);
        }
        let (starts, history) = times(semantics, old, permitted.iter(), now);
        Permitted {
            barred,
            starts,
            history,
        }
    }

    /// The queues of other namespaces whose permission has changed because the object at `topic`
    /// has replaced `old`, as they are from now on.
    pub(super) fn resubscribed(
        &self,
        topic: &Address,
        old: Option<&Placed>,
        now: Wall,
    ) -> Vec<Arc<Placed>> {
        let objects = &self.topology.objects;
        let is_same = |(old, new): (&Placed, &Arc<Placed>)| {
            subscribers(old) == subscribers(new) && old.partitions() == new.partitions()
        };
        if topic.is_queue() || old.zip(objects.get(topic)).is_some_and(is_same) {
            return Vec::new();
        }
        let queues = self.index.referrers(topic).chain(self.index.barred(topic));
        let foreign = queues.filter(|queue| queue.namespace() != topic.namespace());
        let changed = |queue: &Address| {
            let old: &Placed = objects.get(queue)?;
            let all = old.spec.bindings().iter().chain(&old.bindings);
            let permitted = self.permit(queue, Some(old), all, now);
            (permitted.barred != old.barred).then(|| Arc::new(permitted.of(old.clone())))
        };
        foreign.filter_map(changed).collect()
    }
}

impl Permitted {
    /// A queue with these parts in place of its own.
    pub(super) fn of(self, queue: Placed) -> Placed {
        Placed {
            barred: self.barred,
            starts: self.starts,
            history: self.history,
            ..queue
        }
    }
}

fn subscribers(placed: &Placed) -> &[String] {
    match &*placed.spec {
        DeclaredSpec::Topic(topic) => &topic.subscriber_namespaces,
        DeclaredSpec::Queue(_) | DeclaredSpec::Exchange(_) => &[],
    }
}

pub(super) fn check(address: &Address, topic: &DeclaredTopic) -> Result<(), Refusal> {
    let count = topic.subscriber_namespaces.len();
    if count > SUBSCRIBER_NAMESPACES_MAX {
        let text = format!("are {count}, more than {SUBSCRIBER_NAMESPACES_MAX}");
        return Err(wrong(address, "subscriber namespaces", text));
    }
    Ok(())
}

/// The problem of a barred binding. It does not tell whether the other namespace has such a topic.
pub(super) fn problem(queue: &Address, topic: &Address, bar: Bar) -> Problem {
    let namespace = queue.namespace();
    let message = match bar {
        Bar::NeverAllowed => format!(
            "{topic} is no stored topic with {namespace} in spec.subscriberNamespaces; nothing is \
             copied from it"
        ),
        Bar::Withdrawn => format!(
            "{topic} no longer has {namespace} in spec.subscriberNamespaces; its new messages are \
             not copied"
        ),
    };
    let kind = ProblemKind::SubscriptionNotAllowed;
    Problem { kind, message }
}
