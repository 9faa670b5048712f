//! The calls that settle, publish and advance cursors in one atomic commit.

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::command::Settle;
use millrace_engine::commit::{CursorInput, NEEDS};
use millrace_engine::group::{CursorKey, GroupChange, GroupCursor, GroupCursors};
use millrace_types::{LONG_TRANSACTIONS_LEVEL, Refusal, ShardId};

use super::Broker;
use crate::base::partition::shard_of;
use crate::model::requests::SettleTag;
use crate::services::commits::run::CommitRun;
use crate::services::commits::{CommitCursors, Committed, PlannedCommit, by_shard, decode_tag};
use crate::services::transactions::{TransactionCall, TransactionReply};

/// A shard whose own replication is below this decides no commit, because the results wait there.
/// The cluster's replication cannot be the bound: it may change between two attempts.
const HOME_REPLICATION_MIN: u32 = 3;

impl Broker {
    /// The shard that decides a commit: that of its group, else that of its first tag unless
    /// it has few replicas, else one chosen by the sender. So no cursor ever waits for a decision
    /// elsewhere.
    ///
    /// # Errors
    /// `INVALID_TAG`; `INVALID_ARGUMENT` below feature level 5.
    pub async fn commit_home(
        &self,
        cursors: Option<&CommitCursors>,
        settlements: &[SettleTag],
        sender: &str,
    ) -> Result<ShardId, Refusal> {
        self.core.await_level(Some(NEEDS)).await?;
        if let Some(cursors) = cursors {
            return self.group_shard(&cursors.group).await;
        }
        let founding = self.core.disk.data_dir.data_shards();
        if let Some(first) = settlements.first() {
            let shard = decode_tag(first, 0)?.shard;
            if shard.get() <= founding || !self.has_few_replicas(shard).await? {
                return Ok(shard);
            }
        }
        Ok(shard_of(sender, founding))
    }

    async fn has_few_replicas(&self, shard: ShardId) -> Result<bool, Refusal> {
        let mut view = self.core.view();
        if view.roster().shard(shard).is_none() {
            view = self.core.current_view().await?;
        }
        let replicas = view.roster().shard(shard);
        let own = replicas.and_then(|it| it.class().replication);
        Ok(own.is_some_and(|it| it < HOME_REPLICATION_MIN))
    }

    /// Applies all parts of a commit, or none.
    ///
    /// # Errors
    /// The refusal of the first part that has one, or an unknown outcome.
    pub async fn commit(&self, mut commit: PlannedCommit) -> Result<Committed, Refusal> {
        let body = Bytes::from(std::mem::take(&mut commit.copies.body).into_boxed_slice());
        let mut run = CommitRun::new(&self.services().commits, &commit);
        let decided = async {
            let cursors = match &commit.cursors {
                Some(cursors) => Some(self.cursor_input(cursors).await?),
                None => None,
            };
            run.decide(by_shard(&commit.settlements)?, cursors, body)
                .await
        };
        let decided = decided.await;
        run.conclude(decided).await
    }

    /// Ends an attempt that was refused before it was planned. An earlier one may have committed.
    ///
    /// # Errors
    /// The refusal; with an unknown outcome if an earlier attempt may still commit.
    pub async fn refuse_commit(
        &self,
        commit: &PlannedCommit,
        refusal: Refusal,
    ) -> Result<Committed, Refusal> {
        CommitRun::new(&self.services().commits, commit)
            .conclude(Err(refusal))
            .await
    }

    /// The bytes that these settlements free in a namespace. A shard that does not answer counts as
    /// none, and so do all below feature level 6.
    #[crate::boxed]
    pub async fn accepted_bytes(&self, namespace: &str, settlements: &[SettleTag]) -> u64 {
        if !self.core.has_level(LONG_TRANSACTIONS_LEVEL) {
            return 0;
        }
        let mut asked = Vec::new();
        for group in self.group_tags(settlements).await {
            let mut accepted = Vec::new();
            for at in group.positions {
                if settlements[at].settle == Settle::Accept {
                    accepted.extend(decode_tag(&settlements[at], at));
                }
            }
            let is_own = group.queue.is_ok_and(|it| it.namespace() == namespace);
            if let Some(first) = accepted.first().filter(|_| is_own) {
                let offsets = accepted.iter().map(|it| it.held.offset).collect();
                let call = TransactionCall::Leased(first.queue, offsets);
                asked.push(self.transaction_call(first.shard, call));
            }
        }
        let bytes = |reply| match reply {
            Ok(TransactionReply::Bytes(bytes)) => bytes,
            _ => 0,
        };
        join_all(asked).await.into_iter().map(bytes).sum()
    }

    /// Counts a transaction whose publishes and settlements a front applies one after the other.
    pub fn count_split_commit(&self) {
        self.core.figures.split_commits.add(1);
    }

    /// Stores the cursors of a native reader, except those that one of its commits has passed.
    ///
    /// # Errors
    /// As `commit_cursors`; `INVALID_ARGUMENT` below feature level 5.
    pub async fn advance_cursors(&self, cursors: &CommitCursors) -> Result<(), Refusal> {
        let input = self.cursor_input(cursors).await?;
        let change = GroupChange::Advance(input.by, input.cursors);
        self.change_group(&input.group, change).await
    }

    async fn cursor_input(&self, wanted: &CommitCursors) -> Result<CursorInput, Refusal> {
        let mut view = self.core.view();
        let mut partitions = wanted.handled.keys();
        if partitions.any(|(topic, at)| view.require_partition(topic, *at).is_err()) {
            view = self.core.current_view().await?;
        }
        let (mut cursors, mut handled) = (GroupCursors::new(), Vec::new());
        for ((topic, partition), offsets) in wanted.handled.clone() {
            let found = view.require_partition(&topic, partition);
            let (_, log) = found.map_err(|it| it.with("part", "cursors"))?;
            let cursor = GroupCursor {
                log,
                revision: view.revision(),
                offset: offsets.end,
                ..GroupCursor::default()
            };
            cursors
                .entry(topic.clone())
                .or_default()
                .insert(partition, cursor);
            handled.push((
                CursorKey {
                    topic,
                    partition,
                    log,
                },
                offsets.start,
            ));
        }
        Ok(CursorInput {
            group: wanted.group.clone(),
            by: wanted.by.clone(),
            cursors,
            handled,
        })
    }
}
