//! Queries of client sessions, which change nothing.

use core::ops::Bound;

use millrace_types::{Address, LiveSource, Offset, SessionLimits};

use super::{ClientCounts, ClientHost, ClientTable, ClientUsage, StoredSession};

/// A start of a node that has connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostView {
    /// The node and its start.
    pub host: ClientHost,
    /// Number of its last batch, for `ClientCommand::HostGone`.
    pub batch: u64,
    /// Number of its connections.
    pub connections: usize,
}

impl ClientTable {
    /// True if a session has stored the shared subscription whose group has this queue.
    #[must_use]
    pub fn needs_group(&self, queue: &Address) -> bool {
        self.index.groups.contains_key(queue)
    }

    /// True if the shard has no session.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.stored.sessions.is_empty()
    }

    /// True if an exchange has a session that can store subscriptions.
    #[must_use]
    pub fn has_lasting(&self, exchange: &Address) -> bool {
        (self.index.exchange(exchange)).is_some_and(|it| it.lasting > 0)
    }

    /// The number of the last message that the inboxes of an exchange have got from a source.
    #[must_use]
    pub fn passed(&self, exchange: &Address, source: LiveSource) -> Option<u64> {
        let stored = self
            .stored
            .exchanges
            .get(self.index.addresses.get(exchange)?)?;
        Some(stored.passed.get(&source)?.number)
    }

    /// The session of a connection; `None` if the connection is over.
    #[must_use]
    pub fn connection(&self, epoch: u64) -> Option<&StoredSession> {
        self.get(*self.index.epochs.get(&epoch)?)
    }

    /// The limits of the session with a number.
    #[must_use]
    pub fn limits_of(&self, number: u64) -> SessionLimits {
        *self.limits.get(&number).unwrap_or(&SessionLimits::FIXED)
    }

    /// The epoch of the latest connection, which may be over.
    #[must_use]
    pub const fn latest_epoch(&self) -> u64 {
        self.stored.epoch
    }

    /// The session with a client id.
    #[must_use]
    pub fn session(&self, exchange: &Address, client_id: &str) -> Option<&StoredSession> {
        self.get(self.find(exchange, client_id)?)
    }

    /// The sessions of an exchange in the order of their client ids, from a bound on.
    pub fn sessions_from<'a>(
        &'a self,
        exchange: &Address,
        from: Bound<&str>,
    ) -> impl Iterator<Item = &'a StoredSession> + use<'a> {
        let index = self.index.exchange(exchange);
        let numbers = index.map(|it| it.clients.range::<str, _>((from, Bound::Unbounded)));
        (numbers.into_iter().flatten()).filter_map(|(_, number)| self.get(*number))
    }

    /// The exchanges whose present sessions have lost messages: to a full inbox, and by expiry.
    pub fn losses(&self) -> impl Iterator<Item = (&Address, [u64; 2])> {
        let keys = self.index.addresses.iter();
        let all = keys.filter_map(|(it, key)| Some((it, self.index.exchanges.get(key)?.lost)));
        all.filter(|(_, lost)| *lost != [0; 2])
    }

    /// The exchanges that have sessions, in order and starting after one. Each has the latest
    /// revision of the topology at which a client has connected.
    pub fn exchanges_after<'a>(
        &'a self,
        after: Option<&Address>,
    ) -> impl Iterator<Item = (&'a Address, u64)> + use<'a> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let keys = (self.index.addresses).range::<Address, _>((from, Bound::Unbounded));
        keys.filter_map(|(address, key)| Some((address, self.stored.exchanges.get(key)?.revision)))
    }

    /// The starts of nodes that have connections.
    pub fn hosts(&self) -> impl Iterator<Item = HostView> {
        self.index.hosts.iter().map(|(host, epochs)| {
            let last = self.stored.hosts.get(host).and_then(|it| it.last.as_ref());
            HostView {
                host: *host,
                batch: last.map_or(0, |last| last.number),
                connections: epochs.len(),
            }
        })
    }

    /// The epochs of a host's connections in ascending order, from one on.
    pub fn epochs_from(&self, host: ClientHost, from: u64) -> impl Iterator<Item = u64> {
        let epochs = self.index.hosts.get(&host).map(|it| it.range(from..));
        epochs.into_iter().flatten().copied()
    }

    /// What all sessions have at present.
    #[must_use]
    pub const fn usage(&self) -> ClientUsage {
        self.index.total
    }

    /// The same for each namespace that has sessions.
    pub fn namespaces(&self) -> impl Iterator<Item = (&str, &ClientUsage)> {
        let namespaces = self.index.namespaces.iter();
        namespaces.map(|(name, usage)| (name.as_str(), usage))
    }

    /// The namespace of a session of this table.
    #[must_use]
    pub fn namespace_of(&self, session: &StoredSession) -> &str {
        let exchange = self.stored.exchanges.get(&session.exchange);
        exchange.map_or("", |it| it.address.namespace())
    }

    /// What has happened to sessions so far.
    #[must_use]
    pub const fn counts(&self) -> ClientCounts {
        self.stored.counts
    }

    /// The held body of each reference that sessions have.
    pub fn bodies(&self) -> impl Iterator<Item = Offset> {
        let sessions = self.stored.sessions.values();
        let held = sessions.flat_map(|it| it.bodies());
        held.chain(
            self.stored
                .unreleased
                .values()
                .flat_map(|it| it.iter().copied()),
        )
    }
}
