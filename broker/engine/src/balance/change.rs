//! The content of `Command::Balance`: what a shard cannot count by itself.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use millrace_types::{Address, LogId, NodeId, Offset, ShardId};
use serde::{Deserialize, Serialize};

use super::{BalanceObject, Fate, Intake};
use crate::command::Command;

/// The shard that takes the reports of all nodes. Every cluster has it, whatever its growth.
pub const REPORT_SHARD: ShardId = ShardId::new(1);

/// A change of a shard's balances. Each can be repeated. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalanceChange {
    /// Begins to count. What the shard holds enters as `Intake::Opening`. The messages of a lane
    /// count for its target, whose address is given here by log id.
    Open(BTreeMap<LogId, Address>),
    /// Counts what a node has seen.
    Report(BalanceReport),
    /// Counts messages that retention has removed before readers in this shard came to them.
    Missed(Vec<MissedRange>),
}

/// What a node has seen since its last report. It sends the next one when this one is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceReport {
    /// The node that reports.
    pub node: NodeId,
    /// Random, and new at each start of the node.
    pub start: u64,
    /// Grows with each report of this start.
    pub number: u64,
    /// By exchange, or by missing queue.
    pub unstored: Vec<UnstoredMessages>,
}

/// The messages for one address that no lasting queue or topic has taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnstoredMessages {
    /// The exchange, or a queue that does not exist.
    pub address: Address,
    /// The topology revision that created the exchange.
    pub born: u64,
    /// True if the exchange has lasting bindings.
    pub is_bound: bool,
    /// True if it is meant to have some, so that `Unroutable` counts even before the first one.
    pub is_addressed: bool,
    /// True if other messages have matched a lasting binding.
    pub has_matched: bool,
    /// The messages enter and leave at once. Unless the exchange is bound or has ever matched,
    /// `Unroutable` counts as `NoListener`, and `OnlyTemporary` not at all.
    pub counts: Vec<(Intake, Fate, u64)>,
}

/// Messages of one partition that a bound queue or a group has missed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedRange {
    /// The queue or group.
    pub reader: BalanceObject,
    /// Log id of the partition.
    pub partition: LogId,
    /// One past the offset of the last of them. No offset counts twice for a reader.
    pub end: Offset,
    /// Their number.
    pub messages: u64,
}

impl From<BalanceChange> for Command {
    fn from(change: BalanceChange) -> Self {
        let balance = Some(Box::new(change));
        Self::Balance { balance }
    }
}

impl Command {
    /// True for `BalanceChange::Open`.
    #[must_use]
    pub fn opens_balance(&self) -> bool {
        let opens = |it: &BalanceChange| matches!(it, BalanceChange::Open(_));
        matches!(self, Self::Balance { balance: Some(it) } if opens(it))
    }
}
