//! Decides how far a message gets that an exchange routes, for the balance. A queue that ends with
//! its client counts for nothing here, so one that is bound for debugging hides no loss. Pure.

use millrace_engine::balance::{Fate, Intake, UnstoredMessages};
use millrace_engine::catalogue::Topology;
use millrace_engine::exchange::ExchangeType;
use millrace_proto::TRANSIENT_EXCHANGE;
use millrace_proto::v1::TopologyObject;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::Address;
use prost::Message as _;

/// Upper bound of the bindings that are looked at to find a lasting one.
const BINDINGS_MAX: usize = 256;

/// The receivers that a message has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// A lasting queue, a stored topic or a delayed exchange, which counts it.
    Lasting,
    /// Only queues that end with their clients.
    TemporaryQueues,
    /// Such queues, for subscribers that are meant to come and go.
    SubscriberQueues,
    /// Only watchers.
    Watchers,
    /// No queue, but subscribers of MQTT.
    Subscribers,
    /// No binding has matched.
    Nobody,
    /// No receiver, which is no loss: the protocol expects subscribers to come and go.
    NoSubscriber,
    /// It has no route, and goes back to its publisher.
    Returned,
    /// It names a queue that does not exist.
    MissingQueue,
    /// It is a reply, and the queue has ended with its client.
    MissingReplyQueue,
    /// Its exchange, queue or topic was deleted while it was on its way there.
    DeletedTarget,
}

/// Numbers of messages, by the kind of their receivers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReachCounts([u64; Reach::DeletedTarget as usize + 1]);

/// What the balance counts for each reach.
const FATES: [(Reach, Fate); 10] = [
    (Reach::TemporaryQueues, Fate::OnlyTemporary),
    (Reach::Watchers, Fate::OnlyTemporary),
    (Reach::Watchers, Fate::Broadcast),
    (Reach::Subscribers, Fate::Broadcast),
    (Reach::Nobody, Fate::Unroutable),
    (Reach::NoSubscriber, Fate::NoListener),
    (Reach::Returned, Fate::Returned),
    (Reach::MissingQueue, Fate::NoSuchQueue),
    (Reach::MissingReplyQueue, Fate::Temporary),
    (Reach::DeletedTarget, Fate::Deleted),
];

impl Reach {
    /// The reach of the same message if its publisher expects subscribers to come and go.
    #[must_use]
    pub const fn among_subscribers(self) -> Self {
        match self {
            Self::TemporaryQueues => Self::SubscriberQueues,
            Self::Watchers => Self::Subscribers,
            reach => reach,
        }
    }
}

impl ReachCounts {
    /// The counts of a single message.
    #[must_use]
    pub fn one(reach: Reach) -> Self {
        let mut counts = Self::default();
        counts.count(reach);
        counts
    }

    /// Adds one message.
    pub const fn count(&mut self, reach: Reach) {
        self.0[reach as usize] += 1;
    }

    pub(crate) fn add(&mut self, more: &Self) {
        for (count, more) in self.0.iter_mut().zip(more.0) {
            *count += more;
        }
    }
}

/// What a report says about the messages for an address, which have entered in these ways.
pub(crate) fn unstored(
    topology: &Topology,
    address: Address,
    all: &[(Intake, ReachCounts)],
) -> UnstoredMessages {
    let is_bound = has_lasting_bindings(topology, &address);
    // In a fanout with bindings, only selectors leave messages out.
    let is_selective = |kind| is_bound && kind == ExchangeType::Fanout;
    let is_selective = (topology.exchange(&address))
        .is_some_and(|it| is_selective(it.kind) && it.alternate.is_none() && !it.is_delayed);
    let mut counts = Vec::new();
    for (intake, reached) in all {
        for (reach, fate) in FATES {
            match (fate, reached.0[reach as usize]) {
                (_, 0) => {}
                (Fate::OnlyTemporary, _) if is_selective => {}
                (Fate::Unroutable, messages) if is_selective => {
                    counts.push((*intake, Fate::NoListener, messages));
                }
                (fate, messages) => counts.push((*intake, fate, messages)),
            }
        }
    }
    UnstoredMessages {
        born: topology.born(&address).unwrap_or(0),
        is_addressed: !is_bound && is_durable_direct(topology, &address),
        address,
        is_bound,
        has_matched: all.iter().any(|it| it.1.0[Reach::Lasting as usize] > 0),
        counts,
    }
}

/// True for a durable exchange whose keys name queues. Its publishes are no broadcast, even if no
/// consumer has ever bound a queue.
fn is_durable_direct(topology: &Topology, address: &Address) -> bool {
    let is_direct = topology.exchange(address).is_some_and(|it| {
        matches!(it.kind, ExchangeType::Direct | ExchangeType::ConsistentHash) && !it.auto_delete
    });
    let object = topology.lookup(address).filter(|_| is_direct);
    let declared = object.and_then(|it| TopologyObject::decode(it.wire.clone()).ok());
    match declared.and_then(|it| it.spec) {
        Some(Spec::Topic(spec)) => {
            (spec.exchange).is_some_and(|it| it.client_data != TRANSIENT_EXCHANGE)
        }
        _ => false,
    }
}

/// True if the messages of an exchange are meant to be kept: its bindings or alternates lead to a
/// lasting queue, a stored topic, a delayed exchange or something that is missing.
#[must_use]
pub fn has_lasting_bindings(topology: &Topology, exchange: &Address) -> bool {
    if topology.exchange(exchange).is_none() {
        return false;
    }
    let (mut next, mut left) = (vec![exchange], BINDINGS_MAX);
    while let Some(address) = next.pop() {
        let Some(exchange) = topology.exchange(address) else {
            match is_lasting(topology, address) {
                true => return true,
                false => continue,
            }
        };
        if exchange.is_delayed {
            return true;
        }
        let bound = topology.exchange_bindings().of(address);
        let onward = exchange
            .alternate
            .iter()
            .chain(bound.map(|it| &it.destination));
        let before = next.len();
        next.extend(onward.take(left));
        left -= next.len() - before;
    }
    false
}

/// False for a queue that ends with its client, or that serves a shared subscription of MQTT.
pub(crate) fn is_lasting(topology: &Topology, target: &Address) -> bool {
    let rules = topology.rules(target);
    rules.is_none_or(|it| !it.is_temporary() && !it.is_of_group())
}
