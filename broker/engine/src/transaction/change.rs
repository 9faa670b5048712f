//! The steps of a transaction, each of which is one command. A new kind goes to the end.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use millrace_types::{Address, ShardId};
use serde::{Deserialize, Serialize};

use super::{ProducerEpoch, Ticket, UPGRADE_NEEDS};
use crate::codec::fields::Needs;
use crate::command::{Command, Dedup, DedupId};
use crate::group::{Committer, GroupCursors, GroupName};

/// What `Command::Transaction` does. `Stage` and `Finish` go to a participant, all others to the
/// coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionChange {
    /// Fences the earlier producers of a transactional id, and aborts its open transaction.
    Init {
        /// The transactional id.
        id: GroupName,
        /// Time limit of each transaction.
        timeout_ms: u64,
        /// Set by a producer that goes on after an error. It is refused if it was fenced.
        known: Option<ProducerEpoch>,
    },
    /// Adds participants to a producer's transaction, which begins if none is open.
    Enlist(Enlistment),
    /// Decides a producer's transaction. Can be repeated until the next one begins.
    End {
        /// The transactional id.
        id: GroupName,
        /// As it was during the transaction.
        producer: ProducerEpoch,
        /// What the producer asks for.
        decision: Decision,
        /// The epoch of the next transaction.
        epoch: EpochRule,
    },
    /// Aborts an open transaction as its time limit would.
    Abort(Ticket),
    /// Records that all participants have finished.
    Complete(Ticket),
    /// Makes cursors of a group pending.
    Stage {
        /// The transaction whose commit sets them.
        ticket: Ticket,
        /// The group, which is created if necessary.
        group: GroupName,
        /// `None` passes even if the group has members, since old clients name no member.
        by: Option<Committer>,
        /// The new cursors.
        cursors: GroupCursors,
    },
    /// Carries out the coordinator's decision. Can be repeated, and is never refused. The outcome
    /// `Numbered` means that an abort has removed only so many runs, and has to be repeated.
    Finish(Ticket, Decision),
    /// Switches a shard to the rules of `LONG_TRANSACTIONS_LEVEL`, in both of its roles.
    Upgrade,
}

/// The partitions and groups that a producer is about to write to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enlistment {
    /// The transactional id.
    pub id: GroupName,
    /// Must be the latest one of the id.
    pub producer: ProducerEpoch,
    /// The partitions and groups.
    pub participants: BTreeSet<Participant>,
    /// Their shards.
    pub shards: BTreeSet<ShardId>,
    /// What happens to those that do not take part yet.
    pub how: Enlisting,
}

/// Something that a transaction writes to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Participant {
    /// A topic, and the number of a partition.
    Partition(Address, u32),
    /// The cursors of a group.
    Group(GroupName),
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// All writes take effect.
    Commit,
    /// None does.
    Abort,
}

/// What happens to a participant that is not in the transaction yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Enlisting {
    /// It is added.
    Add,
    /// It is refused.
    Verify,
}

/// What the end of a transaction does to its producer's epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EpochRule {
    /// It stays, so a delayed request can hit the next transaction.
    Keep,
    /// Each transaction has its own epoch (KIP-890).
    Raise,
}

/// The coordinator's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionOutcome {
    /// The id's latest transaction.
    pub ticket: Ticket,
    /// What the producer uses from now on.
    pub producer: ProducerEpoch,
    /// True while participants of that transaction have to finish.
    pub is_finishing: bool,
    /// True if the command has to be repeated when they have.
    pub must_repeat: bool,
}

impl From<TransactionChange> for Command {
    fn from(change: TransactionChange) -> Self {
        let transaction = Some(Box::new(change));
        Self::Transaction { transaction }
    }
}

impl Command {
    /// True for a step of a transaction, and for a publish with a batch of one.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        let has_ticket = |it: Dedup| matches!(it.id, DedupId::Transactional(..));
        match self {
            Self::Transaction { .. } => true,
            Self::Publish { dedup, .. } => dedup.is_some_and(has_ticket),
            Self::PublishMany { parts } => parts.iter().any(|it| it.dedup.is_some_and(has_ticket)),
            _ => false,
        }
    }

    pub(crate) fn transaction_needs(&self) -> Option<Needs> {
        let Self::Transaction { transaction } = self else {
            return None;
        };
        matches!(transaction.as_deref(), Some(TransactionChange::Upgrade)).then_some(UPGRADE_NEEDS)
    }
}
