//! Encodes and restores the state of a shard. A golden file fixes format version 2: the shape of
//! `Queue`, `Partition` and anything in them stays. What is added to them is a numbered field.

mod first;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{
    BACKUP_LEVEL, BALANCE_LEVEL, DELETED_OUTBOX_LEVEL, DedupKey, EMPTY_SHARD_LEVEL, GROUPS_LEVEL,
    LIVE_LEVEL, LONG_TRANSACTIONS_LEVEL, LogId, LogIndex, Offset, RETAINED_LEVEL, RULES_LEVEL,
    SESSION_LIMITS_LEVEL, STREAMS_LEVEL, SessionId, SessionLimits, ShardId, Stamp,
    TRANSACTIONS_LEVEL,
};
use serde::{Deserialize, Serialize};

use super::{Logs, Shard};
use crate::balance::Balances;
use crate::chunks::{ChunkSet, Chunks};
use crate::client_sessions::{ClientTable, RetainedBacklogs, SessionCopies, StoredClients};
use crate::codec::fields::numbered;
use crate::codec::{self, DecodeError};
use crate::commit::CommitTable;
use crate::group::{GroupMap, GroupTable};
use crate::guard::ClockGuard;
use crate::held::HeldBodies;
use crate::last_values::LastValueTable;
use crate::mirror::{COPIES_LEVEL, LINKS_LEVEL, ShardCopies, ShardLinks};
use crate::outbox::{Delays, OUTBOX_LEVEL, Outbox};
use crate::partition::Partition;
use crate::producers::OrderedProducers;
use crate::queue::{Arrivals, DeletedQueue, Queue};
use crate::restored::HoldStage;
use crate::semantics::Semantics;
use crate::transaction::{
    LaterRuns, Participations, RunBlocks, StoredParticipations, StoredTransactions,
    TransactionTable,
};

/// Format version of a shard's snapshot.
const VERSION: u8 = 2;

/// The state of a shard at one moment. It shares with the shard what has not changed since, so it
/// is cheap to make and another thread can encode it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FrozenShard {
    pub(super) id: ShardId,
    pub(super) applied: LogIndex,
    pub(super) stamp: Stamp,
    pub(super) configured: u64,
    pub(super) leaders: u64,
    pub(super) detaching: Option<SessionId>,
    pub(super) queues: Logs<Queue>,
    pub(super) partitions: Logs<Partition>,
    pub(super) departed: BTreeMap<LogId, Arrivals>,
    #[serde(skip)]
    pub(super) deleted: Chunks<LogId, DeletedQueue>,
    #[serde(skip)]
    pub(super) semantics: Semantics,
    #[serde(skip)]
    pub(super) guard: ClockGuard,
    #[serde(skip)]
    pub(super) groups: GroupMap,
    #[serde(skip)]
    pub(super) transactions: StoredTransactions,
    #[serde(skip)]
    pub(super) participations: StoredParticipations,
    #[serde(skip)]
    pub(super) has_long_transactions: bool,
    #[serde(skip)]
    pub(super) imported_transactions: ChunkSet<DedupKey>,
    #[serde(skip)]
    pub(super) later_runs: RunBlocks,
    #[serde(skip)]
    pub(super) producers: OrderedProducers,
    #[serde(skip)]
    pub(super) held: HeldBodies,
    #[serde(skip)]
    pub(super) last_values: LastValueTable,
    #[serde(skip)]
    pub(super) outbox: Outbox,
    #[serde(skip)]
    pub(super) delays: Delays,
    #[serde(skip)]
    pub(super) commits: CommitTable,
    #[serde(skip)]
    pub(super) clients: StoredClients,
    #[serde(skip)]
    pub(super) client_limits: Chunks<u64, SessionLimits>,
    #[serde(skip)]
    pub(super) cuts: Vec<u64>,
    #[serde(skip)]
    pub(super) hold: HoldStage,
    #[serde(skip)]
    pub(super) first_offset: Offset,
    #[serde(skip)]
    pub(super) links: Option<Arc<ShardLinks>>,
    #[serde(skip)]
    pub(super) balances: Balances,
    #[serde(skip)]
    pub(super) copies: ShardCopies,
    #[serde(skip)]
    pub(super) session_copies: SessionCopies,
    #[serde(skip)]
    pub(super) retained_backlogs: RetainedBacklogs,
}

numbered! { struct FrozenShard {
    1: queues,
    2: partitions,
    3: semantics since RULES_LEVEL,
    40: guard since RULES_LEVEL,
    85: groups since GROUPS_LEVEL,
    90: producers since STREAMS_LEVEL,
    230: held since LIVE_LEVEL,
    231: last_values since LIVE_LEVEL,
    235: clients since LIVE_LEVEL,
    236: client_limits since SESSION_LIMITS_LEVEL,
    240: outbox since LIVE_LEVEL,
    260: cuts since BACKUP_LEVEL,
    270: hold since BACKUP_LEVEL,
    340: first_offset since EMPTY_SHARD_LEVEL,
    400: delays since OUTBOX_LEVEL,
    420: commits since TRANSACTIONS_LEVEL,
    500: transactions since TRANSACTIONS_LEVEL,
    501: participations since TRANSACTIONS_LEVEL,
    502: has_long_transactions since LONG_TRANSACTIONS_LEVEL,
    503: later_runs since LONG_TRANSACTIONS_LEVEL,
    504: imported_transactions since COPIES_LEVEL,
    600: links since LINKS_LEVEL,
    700: balances since BALANCE_LEVEL,
    860: deleted since DELETED_OUTBOX_LEVEL,
    890: copies since COPIES_LEVEL,
    891: session_copies since COPIES_LEVEL,
    1000: retained_backlogs since RETAINED_LEVEL,
} }

impl FrozenShard {
    /// Index of the last applied entry.
    #[must_use]
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Encodes the state; equal states have equal bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_state(VERSION, self)
    }

    /// A checksum for comparing states.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        codec::checksum(VERSION, self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode_state(VERSION, bytes, first::frozen)
    }

    /// Restores the shard and computes the fields that are not stored.
    pub(super) fn thaw(self) -> Result<Shard, DecodeError> {
        let mut shard = Shard::new(self.id);
        shard.applied = self.applied;
        (shard.stamp, shard.guard) = (self.stamp, self.guard);
        shard.configured = self.configured;
        (shard.leaders, shard.detaching) = (self.leaders, self.detaching);
        shard.semantics = self.semantics;
        (shard.departed, shard.deleted) = (self.departed, self.deleted);
        shard.outbox = self.outbox;
        shard.delays = self.delays.thaw()?;
        shard.commits = self.commits.thaw();
        (shard.cuts, shard.links) = (self.cuts, self.links);
        (shard.first_offset, shard.balances) = (self.first_offset, self.balances);
        self.producers.check()?;
        shard.producers = self.producers;
        shard.schedule_producers();
        shard.groups = GroupTable::thaw(self.groups);
        shard.transactions = TransactionTable::thaw(&self.transactions, self.has_long_transactions);
        shard.transactions.imported = self.imported_transactions;
        shard.participations = Participations::thaw(self.participations);
        shard.later_runs = LaterRuns::thaw(self.later_runs);
        shard.restore_pending_cursors();
        shard.held = self.held.thaw()?;
        shard.last_values = self.last_values.thaw(&shard.held)?;
        shard.clients = ClientTable::thaw(self.clients, &shard.held)?;
        shard.clients.limits = self.client_limits;
        shard.clients.retained = self.retained_backlogs;
        (shard.copies, shard.clients.copies) = (self.copies, self.session_copies);
        shard.hold = self.hold;
        shard.clients.set_hold(self.hold);
        let mut partitions = self.partitions;
        for (log, partition) in partitions.iter_mut() {
            let partition = Arc::make_mut(partition);
            partition.restore()?;
            if partition.log() != *log || self.queues.contains_key(log) {
                return Err(DecodeError::Inconsistent("a partition has another log id"));
            }
        }
        shard.partitions = partitions;
        let mut queues = self.queues;
        for (log, queue) in queues.iter_mut() {
            if queue.log() != *log {
                return Err(DecodeError::Inconsistent("a queue has another log id"));
            }
            if queue.leaders() > shard.leaders {
                return Err(DecodeError::Inconsistent(
                    "a queue has counted more leaders than its shard",
                ));
            }
            let queue = Arc::make_mut(queue);
            queue.set_semantics(shard.semantics);
            queue.set_hold(shard.hold);
            queue.restore(&mut shard.specs)?;
            shard.topic_index.add(*log, queue.spec());
            for view in queue.sessions() {
                if shard.sessions.insert(view.session, *log).is_some() {
                    return Err(DecodeError::Inconsistent("a session belongs to two queues"));
                }
            }
            shard.deadlines.set(*log, queue.next_deadline());
            shard.appointments.set(*log, queue.next_wall());
            shard.overdue.set(*log, queue.overdue_times());
        }
        shard.queues = queues;
        let partitions = shard.partitions.keys();
        let logs: Vec<LogId> = partitions.chain(shard.queues.keys()).copied().collect();
        logs.into_iter().for_each(|log| shard.recount(log, 0));
        Ok(shard)
    }
}
