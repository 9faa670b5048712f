//! Transactions over several shards. One shard, the *coordinator*, records which shards take part
//! and decides with one entry. Its leader then has each of these *participants* finish.
//!
//! Promises: a participant commits only what the coordinator has committed, and never decides by
//! its own clock. Deciding and finishing are never refused for lack of capacity.

mod change;
mod coordinator;
mod fault;
mod idle;
mod participations;
mod record;
mod runs;
mod ticket;

use millrace_types::{LONG_TRANSACTIONS_LEVEL, TRANSACTIONS_LEVEL};

use crate::codec::fields::Needs;

pub use change::{
    Decision, Enlisting, Enlistment, EpochRule, Participant, TransactionChange, TransactionOutcome,
};
pub(crate) use coordinator::StoredTransactions;
pub use coordinator::TransactionTable;
pub use fault::TransactionFault;
pub use participations::Participations;
pub(crate) use participations::StoredParticipations;
pub use record::{ProducerEpoch, Transaction, TransactionStage};
pub(crate) use runs::{LaterRuns, RunBlocks};
pub use ticket::Ticket;

/// The feature level that every part of a transaction needs.
pub const NEEDS: Needs = Needs {
    level: TRANSACTIONS_LEVEL,
    field: "a transaction",
};
/// The feature level of `TransactionChange::Upgrade`.
pub const UPGRADE_NEEDS: Needs = Needs {
    level: LONG_TRANSACTIONS_LEVEL,
    field: "a long transaction",
};
/// Upper bound of a transaction's time limit before `TransactionChange::Upgrade`, and the default
/// of the brokers' own bound. Flink asks for this much by default.
pub const TIMEOUT_MS_MAX: u64 = 3_600_000;
/// Upper bound of the time limit after it: a week.
pub const LONG_TIMEOUT_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// How long a transactional id is kept without a transaction: a week, as in Kafka.
pub const IDLE_ID_MS: u64 = 7 * 24 * 3_600_000;
/// Highest epoch of a producer. Kafka's clients have 15 bits, and reserve the highest value.
pub const EPOCH_MAX: u16 = 32_766;
/// Upper bound of a coordinator's state for one namespace. New transactional ids get only half of
/// it, so that the known ones can go on.
pub const NAMESPACE_TRANSACTION_BYTES_MAX: usize = 16 << 20;
/// Upper bound of the runs of undecided messages that the partitions of one namespace know in a
/// shard. After `TransactionChange::Upgrade`, that is one for each transaction in each partition.
pub const NAMESPACE_OPEN_RANGES_MAX: usize = 100_000;
/// Upper bound of the packed later runs of one namespace in a shard. A run takes two to four bytes.
const NAMESPACE_RUN_BYTES_MAX: usize = 64 << 20;
/// One entry aborts about this many runs, so that it does not block its worker.
pub const ABORTED_RUNS_MAX: u64 = 8_192;
/// The limits of a whole shard are this many times those of a namespace.
const SHARD_FACTOR: usize = 4;
