//! Transactions over several shards. One shard, the *coordinator*, records which shards take part
//! and decides with one entry. Its leader then has each of these *participants* finish.
//!
//! Promises: a participant commits only what the coordinator has committed, and never decides by
//! its own clock. Deciding and finishing are never refused for lack of capacity.

mod change;
mod coordinator;
mod fault;
mod participations;
mod record;
mod ticket;

use millrace_types::TRANSACTIONS_LEVEL;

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
pub use ticket::Ticket;

/// The feature level that every part of a transaction needs.
pub const NEEDS: Needs = Needs {
    level: TRANSACTIONS_LEVEL,
    field: "a transaction",
};
/// Upper bound of a transaction's time limit. Flink asks for this much by default.
pub const TIMEOUT_MS_MAX: u64 = 3_600_000;
/// How long a transactional id is kept without a transaction: a week, as in Kafka.
pub const IDLE_ID_MS: u64 = 7 * 24 * 3_600_000;
/// Highest epoch of a producer. Kafka's clients have 15 bits, and reserve the highest value.
pub const EPOCH_MAX: u16 = 32_766;
/// Upper bound of a coordinator's state for one namespace. New transactional ids get only half of
/// it, so that the known ones can go on.
pub const NAMESPACE_TRANSACTION_BYTES_MAX: usize = 16 << 20;
/// Upper bound of the runs of undecided messages that one namespace has in a shard.
pub const NAMESPACE_OPEN_RANGES_MAX: usize = 100_000;
/// The limits of a whole shard are this many times those of a namespace.
const SHARD_FACTOR: usize = 4;
