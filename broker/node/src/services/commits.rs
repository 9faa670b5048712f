//! Carries out commits from any node: checks their targets, pins the leases outside the home, has
//! the home decide, and waits for the messages to arrive.
//!
//! Promises: a refusal that says "not applied" holds for all attempts with that id. If the node
//! dies at any step, the leaders of the shards finish or abort the commit (`pumps::commits`).

pub(crate) mod calls;
pub(crate) mod copies;
pub(crate) mod run;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_engine::command::Settlement;
use millrace_engine::commit::{CommitId, QueueInput};
use millrace_engine::group::{Committer, GroupName};
use millrace_types::{Address, LogId, Offset, Refusal, ShardId};

use super::pumps::Pumps;
use crate::base::tag::{self, Tag};
use crate::model::requests::SettleTag;
use crate::shards::core::Core;
use copies::CommitCopies;

/// A commit whose rights and messages are checked, and whose messages are routed.
#[derive(Clone, Debug)]
pub struct PlannedCommit {
    /// The same key in all attempts.
    pub id: CommitId,
    /// From `Broker::commit_home`.
    pub home: ShardId,
    /// Leases of any shards.
    pub settlements: Vec<SettleTag>,
    /// The cursors of one group.
    pub cursors: Option<CommitCursors>,
    /// The messages.
    pub copies: CommitCopies,
    /// What a full or paused target means.
    pub when_full: WhenFull,
    /// For how long steps are repeated while their shard has no leader.
    pub patience: Duration,
    /// For how long the answer waits for the messages after the decision; at most five seconds.
    pub arrival_wait: Duration,
}

/// The cursors that a commit moves.
#[derive(Clone, Debug)]
pub struct CommitCursors {
    /// The group, which need not exist.
    pub group: GroupName,
    /// `None` for a client that is no member, which is refused while the group has members.
    pub by: Option<Committer>,
    /// The handled offsets, by topic and partition. The end of each is the new cursor.
    pub handled: BTreeMap<(Address, u32), std::ops::Range<Offset>>,
}

/// What a commit does about a target that is full or paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenFull {
    /// The whole commit is refused.
    #[default]
    Refuse,
    /// The copies wait in the outbox. Only a full lane there refuses the commit.
    Wait,
}

/// The result of a commit that has succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Committed {
    /// An earlier attempt had committed.
    pub is_duplicate: bool,
    /// False if some messages may still be on their way.
    pub has_arrived: bool,
    /// For each publish, the number of its destinations. The cluster API fills it in.
    pub routes: Vec<u32>,
}

/// Runs commits for the clients of this node, and answers their calls as the leader of a shard.
pub(crate) struct Commits {
    pub(super) core: Arc<Core>,
    pumps: Arc<Pumps>,
}

impl Commits {
    pub(crate) fn new(core: &Arc<Core>, pumps: &Arc<Pumps>) -> Self {
        Self {
            core: Arc::clone(core),
            pumps: Arc::clone(pumps),
        }
    }
}

type ShardInputs = BTreeMap<ShardId, Vec<QueueInput>>;

pub(crate) fn by_shard(settlements: &[SettleTag]) -> Result<ShardInputs, Refusal> {
    let mut queues: BTreeMap<(ShardId, LogId), QueueInput> = BTreeMap::new();
    for (position, wanted) in settlements.iter().enumerate() {
        let tag = decode_tag(wanted, position)?;
        let input = queues.entry((tag.shard, tag.queue)).or_insert(QueueInput {
            queue: tag.queue,
            settlements: Vec::new(),
            positions: Vec::new(),
        });
        input
            .positions
            .push(u16::try_from(position).unwrap_or(u16::MAX));
        input.settlements.push(Settlement {
            owner: tag.owner,
            held: tag.held,
            settle: wanted.settle.clone(),
            lease_ms: None,
        });
    }
    let mut shards = ShardInputs::new();
    for ((shard, _), input) in queues {
        shards.entry(shard).or_default().push(input);
    }
    Ok(shards)
}

pub(crate) fn decode_tag(wanted: &SettleTag, position: usize) -> Result<Tag, Refusal> {
    let tag = Tag::decode(&wanted.tag).filter(|tag| tag.shard != ShardId::METADATA);
    tag.ok_or_else(|| tag::invalid().with("part", format!("tags[{position}]")))
}
