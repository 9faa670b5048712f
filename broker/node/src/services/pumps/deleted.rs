//! Lists the outboxes of deleted queues, and says what dead letters wait for.

use futures::future::try_join_all;
use millrace_engine::{DeletedQueue, Shard};
use millrace_types::{Address, ErrorCode, LogId, Refusal, ShardId, Wall};
use serde::{Deserialize, Serialize};

use super::Pumps;
use crate::shards::calls::{at_leader, rpc};
use crate::shards::hooks::Job;

/// Upper bound of the outboxes in one answer.
const PAGE_MAX: usize = 1_000;

/// The dead letters that a deleted queue still has to pass on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedOutbox {
    /// The shard of the queue.
    pub shard: ShardId,
    /// The log id of the queue. Several deleted queues may have had one address.
    pub log: LogId,
    /// The address that the queue had.
    pub address: Address,
    /// The dead-letter queue, exchange or topic.
    pub target: Address,
    /// Number of letters.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
    /// When the queue was deleted.
    pub deleted_at: Wall,
    /// When a letter last left, or else when the queue was deleted.
    pub moved_at: Wall,
    /// What holds the letters up.
    pub wait: LetterWait,
}

/// What dead letters wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LetterWait {
    /// Nothing that is known.
    Moving,
    /// The target is not declared, or is an orphan.
    TargetMissing,
    /// The target is full or paused.
    TargetFull,
    /// A disk is below its reserve.
    DiskFull,
    /// The target's shard has no leader, or does not answer.
    NoLeader,
    /// A letter cannot be moved, and the log says why.
    Stalled,
}

rpc! {
    /// A page of the outboxes of a shard's deleted queues, in order of log id.
    32: DeletedOutboxesRpc { shard: ShardId, after: Option<LogId> } -> Vec<DeletedOutbox>,
        needs Some(DeletedQueue::NEEDS)
        => |pumps: Pumps| pumps.deleted_page(shard, after).await;
}

impl Pumps {
    /// As `Broker::deleted_outboxes`.
    pub(crate) async fn deleted_outboxes(
        &self,
        shard: ShardId,
    ) -> Result<Vec<DeletedOutbox>, Refusal> {
        let mut all: Vec<DeletedOutbox> = Vec::new();
        while self.has_level(DeletedQueue::NEEDS.level) {
            let after = all.last().map(|it| it.log);
            let ask = || at_leader(DeletedOutboxesRpc { shard, after }, self, shard);
            let page = self.soon(shard, self.awaiting_leader(ask)).await?;
            let is_last = page.len() < PAGE_MAX;
            all.extend(page);
            if is_last {
                break;
            }
        }
        Ok(all)
    }

    /// The same for all shards.
    pub(crate) async fn all_deleted_outboxes(&self) -> Result<Vec<DeletedOutbox>, Refusal> {
        let shards = (1..=self.data_shards()).map(ShardId::new);
        let asked = Vec::from_iter(shards.map(|it| Box::pin(self.deleted_outboxes(it))));
        Ok(try_join_all(asked).await?.into_iter().flatten().collect())
    }

    /// What a pump of a shard that this node leads waits for, apart from a missing target.
    pub(crate) fn wait_of(&self, job: Job) -> LetterWait {
        let room = self.check_room_of(job.shard());
        if room.is_err_and(|it| it.code == ErrorCode::DiskFull) {
            return LetterWait::DiskFull;
        }
        match self.blocked(job).as_ref().map(|it| it.reason.as_str()) {
            None => LetterWait::Moving,
            Some(super::TARGET_FULL) => LetterWait::TargetFull,
            Some(super::SHARD_AWAY) => LetterWait::NoLeader,
            Some(_) => LetterWait::Stalled,
        }
    }

    async fn deleted_page(
        &self,
        shard: ShardId,
        after: Option<LogId>,
    ) -> Result<Vec<DeletedOutbox>, Refusal> {
        self.check_leads(shard)?;
        let view = self.view();
        let describe = move |(log, queue): (LogId, &DeletedQueue)| DeletedOutbox {
            shard,
            log,
            address: queue.address().clone(),
            target: queue.target().address.clone(),
            messages: queue.messages(),
            bytes: queue.bytes(),
            deleted_at: queue.deleted_at(),
            moved_at: queue.moved_at(),
            wait: match view.outbox_log(queue.target()) {
                Some(_) => LetterWait::Moving,
                None => LetterWait::TargetMissing,
            },
        };
        let list =
            move |it: &Shard| Vec::from_iter(it.deleted_queues(after).take(PAGE_MAX).map(describe));
        let mut page = self.ask_current(shard, list).await?;
        for one in page.iter_mut().filter(|it| it.wait == LetterWait::Moving) {
            let queue = one.log;
            one.wait = self.wait_of(Job::Dead { shard, queue });
        }
        Ok(page)
    }
}
