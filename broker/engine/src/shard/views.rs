//! Queries of a shard, which change nothing.

use alloc::vec::Vec;

use millrace_types::{Address, Elapsed, LogId, LogIndex, SessionId, ShardId, Stamp, Wall};

use super::{FrozenShard, Shard};
use crate::codec::DecodeError;
use crate::group::GroupTable;
use crate::held::HeldBodies;
use crate::outbox::Outbox;
use crate::outcome::DueLease;
use crate::partition::Partition;
use crate::queue::{Queue, QueueWork};

impl Shard {
    /// Id of the shard.
    #[must_use]
    pub const fn id(&self) -> ShardId {
        self.id
    }

    /// Index of the last applied entry; 0 if there is none.
    #[must_use]
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Shard time of the last applied entry.
    #[must_use]
    pub const fn elapsed(&self) -> Elapsed {
        self.stamp.elapsed
    }

    /// The shard has applied all changes of the topology up to this revision.
    #[must_use]
    pub const fn configured_revision(&self) -> u64 {
        self.configured
    }

    /// The queue with a log id, unless it was removed.
    #[must_use]
    pub fn queue(&self, log: LogId) -> Option<&Queue> {
        self.queues.get(&log).map(|queue| &**queue)
    }

    /// The work that a queue has for consumers at this time of day.
    #[must_use]
    pub fn queue_work(&self, log: LogId, wall: Wall) -> Option<QueueWork> {
        // The time of an idle shard is that of its last entry.
        let idle_ms = wall.millis_since(self.stamp.wall);
        let elapsed = self.stamp.elapsed.plus_millis(idle_ms);
        Some(self.queue(log)?.work(Stamp { wall, elapsed }))
    }

    /// The partition with a log id, unless it was removed.
    #[must_use]
    pub fn partition(&self, log: LogId) -> Option<&Partition> {
        self.partitions.get(&log).map(|partition| &**partition)
    }

    /// Removed dead-letter queues for which the shard still records which dead letters have
    /// arrived, in order of log id.
    pub fn departed(&self) -> impl Iterator<Item = LogId> {
        self.departed.keys().copied()
    }

    /// Examines the `max` queues after `after`, and returns those that have received dead letters
    /// of other queues.
    #[must_use]
    pub fn targets(&self, after: Option<LogId>, max: usize) -> Vec<LogId> {
        let queues = self.queues.after(after).take(max);
        queues
            .filter(|(_, queue)| queue.has_sources())
            .map(|(log, _)| *log)
            .collect()
    }

    /// The next `max` queues after `after`, and as many partitions: log id, address of the queue or
    /// topic, and the topology revision that configured it last.
    pub fn owners(
        &self,
        after: Option<LogId>,
        max: usize,
    ) -> impl Iterator<Item = (LogId, &Address, u64)> {
        let queues = self.queues.after(after).take(max);
        let queues = queues.map(|(log, queue)| (*log, queue.address(), queue.revision()));
        let partitions = self.partitions.after(after).take(max);
        let partitions = partitions.map(|(log, it)| (*log, it.topic(), it.revision()));
        queues.chain(partitions)
    }

    /// Whether a queue was removed, but the shard still records which dead letters have arrived in
    /// it.
    #[must_use]
    pub fn is_departed(&self, log: LogId) -> bool {
        self.departed.contains_key(&log)
    }

    /// Up to `max` queues that have sent dead letters to the queue `log`, which may have been
    /// removed. In order of log id, starting after one.
    #[must_use]
    pub fn sources(&self, log: LogId, after: Option<LogId>, max: usize) -> Vec<LogId> {
        if let Some(queue) = self.queues.get(&log) {
            return queue.sources(after, max);
        }
        let departed = self.departed.get(&log);
        departed.map_or_else(Vec::new, |arrivals| arrivals.sources(after, max))
    }

    /// The consumer groups that live in this shard.
    #[must_use]
    pub const fn groups(&self) -> &GroupTable {
        &self.groups
    }

    /// The bodies of last values, inboxes, wills and the outbox.
    #[must_use]
    pub const fn held(&self) -> &HeldBodies {
        &self.held
    }

    /// The wills and messages of sessions that the shard still has to pass on.
    #[must_use]
    pub const fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// All queues, in order of log id.
    pub fn queues(&self) -> impl Iterator<Item = &Queue> {
        self.queues.values().map(|queue| &**queue)
    }

    /// Queues in order of log id, starting after one.
    pub fn queues_after(&self, after: Option<LogId>) -> impl Iterator<Item = &Queue> {
        self.queues.after(after).map(|(_, queue)| &**queue)
    }

    /// All partitions, in order of log id.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.values().map(|partition| &**partition)
    }

    /// Partitions in order of log id, starting after one.
    pub fn partitions_after(&self, after: Option<LogId>) -> impl Iterator<Item = &Partition> {
        self.partitions
            .after(after)
            .map(|(_, partition)| &**partition)
    }

    /// Up to `max` leases that end after `after` and not later than `upto`. `Command::NoteSent` can
    /// still say which of them were sent, and what their end means.
    #[must_use]
    pub fn due_leases(&self, after: Elapsed, upto: Elapsed, max: usize) -> Vec<DueLease> {
        let queues = self.deadlines.due(upto);
        queues
            .filter_map(|log| self.queue(log))
            .flat_map(|queue| queue.due(after, upto))
            .take(max)
            .collect()
    }

    /// The queue that a session consumes; `None` if the session has ended.
    #[must_use]
    pub fn session(&self, session: SessionId) -> Option<LogId> {
        self.sessions.get(&session).copied()
    }

    /// A copy of the present state, to be encoded on another thread. It is cheap at any size,
    /// because it shares its content with the shard.
    #[must_use]
    pub fn freeze(&self) -> FrozenShard {
        FrozenShard {
            id: self.id,
            applied: self.applied,
            stamp: self.stamp,
            guard: self.guard,
            configured: self.configured,
            leaders: self.leaders,
            detaching: self.detaching,
            queues: self.queues.clone(),
            partitions: self.partitions.clone(),
            producers: self.producers.clone(),
            departed: self.departed.clone(),
            deleted: self.deleted.clone(),
            groups: self.groups.freeze(),
            transactions: self.transactions.freeze(),
            participations: self.participations.freeze(),
            has_long_transactions: self.transactions.is_upgraded(),
            imported_transactions: self.transactions.imported.clone(),
            later_runs: self.later_runs.freeze(),
            clients: self.clients.freeze(),
            client_limits: self.clients.limits.clone(),
            retained_backlogs: self.clients.retained.clone(),
            outbox: self.outbox.clone(),
            commits: self.commits.clone(),
            delays: self.delays.clone(),
            semantics: self.semantics,
            hold: self.hold,
            held: self.held.clone(),
            last_values: self.last_values.clone(),
            cuts: self.cuts.clone(),
            first_offset: self.first_offset,
            links: self.links.clone(),
            balances: self.balances.clone(),
            copies: self.copies.clone(),
            session_copies: self.clients.copies.clone(),
        }
    }

    /// Encodes the whole state; equal states have equal bytes.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        self.freeze().encode()
    }

    /// Restores the state from a snapshot.
    ///
    /// # Errors
    /// If the bytes are not a snapshot of a known version, or contradict themselves.
    pub fn restore(bytes: &[u8]) -> Result<Self, DecodeError> {
        FrozenShard::decode(bytes)?.thaw()
    }

    /// A checksum for comparing replicas: equal on all of them at the same log index.
    ///
    /// # Panics
    /// In a debug build, if [`Self::check_invariants`] fails. So tests and the simulator check each
    /// state that they compare.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        debug_assert_eq!(self.check_invariants(), Ok(()));
        self.freeze().checksum()
    }
}
