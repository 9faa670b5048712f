//! Indexes that are computed from the stored sessions to find, count and wake them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;

use millrace_types::{Address, Elapsed, FilterIndex, Qos, SubjectSubscription};

use super::limits::{SESSION_MEMORY_BYTES, SHARD_NAMESPACES_FULL};
use super::stored::StoredExchange;
use super::{ClientHost, ClientLink, StoredSession};
use crate::shared_subscription::SharedTarget;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    /// The key of each exchange that is not removed.
    pub(super) addresses: BTreeMap<Address, u64>,
    pub(super) exchanges: BTreeMap<u64, ExchangeIndex>,
    /// The keys of the exchanges that are removed.
    pub(super) removed: BTreeSet<u64>,
    /// The number of each connection's session, by epoch.
    pub(super) epochs: BTreeMap<u64, u64>,
    /// The epochs of each host that has connections.
    pub(super) hosts: BTreeMap<ClientHost, BTreeSet<u64>>,
    /// The next deadline of each session that has one, and its number.
    pub(super) deadlines: BTreeSet<(Elapsed, u64)>,
    pub(super) namespaces: BTreeMap<String, ClientUsage>,
    pub(super) total: ClientUsage,
    /// Number of the stored shared subscriptions to each group, by the group's queue.
    pub(super) groups: BTreeMap<Address, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ExchangeIndex {
    address: Address,
    namespace: String,
    /// The number of each session, by client id.
    pub(super) clients: BTreeMap<Arc<str>, u64>,
    pub(super) filters: FilterIndex<Subscriber>,
    /// Messages that the inboxes of its present sessions have dropped: when full, and by expiry.
    pub(super) lost: [u64; 2],
    /// Number of the sessions that can store subscriptions.
    pub(super) lasting: usize,
}

/// A subscription without its filter, so that matching looks at no session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subscriber {
    pub(super) session: u64,
    pub(super) id: Option<u32>,
    pub(super) qos: Qos,
    pub(super) no_local: bool,
    pub(super) retain_as_published: bool,
}

/// What the sessions of a namespace or shard have at present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientUsage {
    /// All sessions.
    pub sessions: u64,
    /// The sessions whose client is connected.
    pub connected: u64,
    /// Stored subscriptions, shared ones included.
    pub subscriptions: u64,
    /// Messages in inboxes, each counted once for each inbox.
    pub inbox_messages: u64,
    /// Bytes of these messages.
    pub inbox_bytes: u64,
    /// Packet ids of QoS 2 that clients have not released.
    pub packet_ids: u64,
    /// Size of the wills that have not been sent.
    pub will_bytes: u64,
    /// Estimate of the memory of the subscriptions.
    pub subscription_bytes: u64,
}

/// What the index has of one session, besides its client id and filters. The default stands for no
/// session.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Footprint {
    link: Option<ClientLink>,
    deadline: Option<Elapsed>,
    usage: ClientUsage,
    is_lasting: bool,
    lost: [u64; 2],
}

impl Subscriber {
    pub(super) const fn new(session: u64, subscription: &SubjectSubscription) -> Self {
        Self {
            session,
            id: subscription.id,
            qos: subscription.qos,
            no_local: subscription.no_local,
            retain_as_published: subscription.retain_as_published,
        }
    }
}

impl ClientUsage {
    /// Estimate of the memory of the sessions and their subscriptions.
    #[must_use]
    pub const fn memory_bytes(&self) -> u64 {
        self.sessions * SESSION_MEMORY_BYTES + self.subscription_bytes
    }

    pub(super) const fn references(&self) -> u64 {
        self.inbox_messages + self.packet_ids
    }

    const fn replace(&mut self, old: &Self, new: &Self) {
        self.sessions = self.sessions + new.sessions - old.sessions;
        self.connected = self.connected + new.connected - old.connected;
        self.subscriptions = self.subscriptions + new.subscriptions - old.subscriptions;
        self.inbox_messages = self.inbox_messages + new.inbox_messages - old.inbox_messages;
        self.inbox_bytes = self.inbox_bytes + new.inbox_bytes - old.inbox_bytes;
        self.packet_ids = self.packet_ids + new.packet_ids - old.packet_ids;
        self.will_bytes = self.will_bytes + new.will_bytes - old.will_bytes;
        self.subscription_bytes =
            self.subscription_bytes + new.subscription_bytes - old.subscription_bytes;
    }
}

impl Footprint {
    pub(super) fn of(session: &StoredSession) -> Self {
        Self {
            link: session.link(),
            deadline: session.deadline(),
            is_lasting: session.is_lasting(),
            lost: [session.dropped(), session.expired()],
            usage: ClientUsage {
                sessions: 1,
                connected: session.link().is_some().into(),
                subscriptions: session.subscriptions_len() as u64,
                inbox_messages: session.inbox.len() as u64,
                inbox_bytes: session.inbox.bytes(),
                packet_ids: session.packet_ids.len() as u64,
                will_bytes: session.will.map_or(0, |will| will.bytes.into()),
                subscription_bytes: session.subscription_bytes,
            },
        }
    }
}

impl Index {
    pub(super) fn add_exchange(&mut self, key: u64, exchange: &StoredExchange) {
        if exchange.is_removed {
            self.removed.insert(key);
        } else {
            self.addresses.insert(exchange.address.clone(), key);
        }
        let index = ExchangeIndex {
            address: exchange.address.clone(),
            namespace: exchange.address.namespace().into(),
            clients: BTreeMap::new(),
            filters: FilterIndex::new(),
            lost: [0; 2],
            lasting: 0,
        };
        self.exchanges.insert(key, index);
    }

    pub(super) fn remove_exchange(&mut self, key: u64, exchange: &StoredExchange) {
        if !self.removed.remove(&key) {
            self.addresses.remove(&exchange.address);
        }
        self.exchanges.remove(&key);
    }

    pub(super) fn exchange(&self, address: &Address) -> Option<&ExchangeIndex> {
        self.exchanges.get(self.addresses.get(address)?)
    }

    /// Adds a session of an exchange that the index has.
    pub(super) fn add(&mut self, session: &StoredSession) {
        let Some(exchange) = self.exchanges.get_mut(&session.exchange) else {
            return;
        };
        let number = session.number;
        (exchange.clients).insert(Arc::clone(&session.client_id), number);
        for subscription in &session.subscriptions {
            let subscriber = Subscriber::new(number, subscription);
            exchange.filters.insert(&subscription.filter, subscriber);
        }
        if !self.namespaces.contains_key(&exchange.namespace) {
            let namespace = exchange.namespace.clone();
            self.namespaces.insert(namespace, ClientUsage::default());
        }
        self.update(session, &Footprint::default(), &Footprint::of(session));
        for text in session.shared.keys() {
            self.add_shared(session.exchange, text);
        }
    }

    /// Removes a session; true if it was the last of its exchange.
    pub(super) fn remove(&mut self, session: &StoredSession) -> bool {
        self.update(session, &Footprint::of(session), &Footprint::default());
        for text in session.shared.keys() {
            self.remove_shared(session.exchange, text);
        }
        let Some(exchange) = self.exchanges.get_mut(&session.exchange) else {
            return false;
        };
        exchange.clients.remove(&session.client_id);
        for subscription in &session.subscriptions {
            let subscriber = Subscriber::new(session.number, subscription);
            exchange.filters.remove(&subscription.filter, &subscriber);
        }
        let usage = self.namespaces.get(&exchange.namespace);
        if usage.is_some_and(|usage| usage.sessions == 0) {
            self.namespaces.remove(&exchange.namespace);
        }
        exchange.clients.is_empty()
    }

    pub(super) fn update(&mut self, session: &StoredSession, old: &Footprint, new: &Footprint) {
        let number = session.number;
        if old.deadline != new.deadline {
            if let Some(deadline) = old.deadline {
                self.deadlines.remove(&(deadline, number));
            }
            self.deadlines.extend(new.deadline.map(|at| (at, number)));
        }
        if old.link != new.link {
            if let Some(link) = old.link {
                self.unlink(link);
            }
            if let Some(link) = new.link {
                self.epochs.insert(link.epoch, number);
                self.hosts.entry(link.host).or_default().insert(link.epoch);
            }
        }
        if old.lost != new.lost
            && let Some(it) = self.exchanges.get_mut(&session.exchange)
        {
            it.lost = [0, 1].map(|at| {
                it.lost[at]
                    .wrapping_add(new.lost[at])
                    .wrapping_sub(old.lost[at])
            });
        }
        if old.is_lasting != new.is_lasting
            && let Some(it) = self.exchanges.get_mut(&session.exchange)
        {
            it.lasting = it.lasting + usize::from(new.is_lasting) - usize::from(old.is_lasting);
        }
        self.total.replace(&old.usage, &new.usage);
        let exchange = self.exchanges.get(&session.exchange);
        if let Some(usage) = exchange.and_then(|it| self.namespaces.get_mut(&it.namespace)) {
            usage.replace(&old.usage, &new.usage);
        }
    }

    /// True if a namespace has reached a limit, or all of the shard have reached theirs.
    pub(super) fn is_at(&self, namespace: &str, limit: u64, of: fn(&ClientUsage) -> u64) -> bool {
        self.namespaces.get(namespace).map_or(0, of) >= limit
            || of(&self.total) >= SHARD_NAMESPACES_FULL * limit
    }

    pub(super) fn add_shared(&mut self, exchange: u64, text: &str) {
        if let Some(queue) = self.group_queue(exchange, text) {
            *self.groups.entry(queue).or_default() += 1;
        }
    }

    pub(super) fn remove_shared(&mut self, exchange: u64, text: &str) {
        let Some(queue) = self.group_queue(exchange, text) else {
            return;
        };
        match self.groups.get_mut(&queue) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.groups.remove(&queue)),
        }
    }

    fn group_queue(&self, exchange: u64, text: &str) -> Option<Address> {
        let target = SharedTarget::parse(text)?.ok()?;
        let exchange = &self.exchanges.get(&exchange)?.address;
        matches!(target, SharedTarget::Group { .. }).then(|| target.queue(exchange))
    }

    fn unlink(&mut self, link: ClientLink) {
        self.epochs.remove(&link.epoch);
        if let Some(epochs) = self.hosts.get_mut(&link.host) {
            epochs.remove(&link.epoch);
            if epochs.is_empty() {
                self.hosts.remove(&link.host);
            }
        }
    }
}
