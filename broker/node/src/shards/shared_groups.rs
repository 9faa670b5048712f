//! Removes the queue of a shared subscription when no session has the subscription.
//!
//! A connected member is a consumer of the queue, and an absent one is stored in its session's
//! shard. The leader of the queue first notes since when the queue has had no consumer, then asks
//! all shards, and then abandons the queue unless it has had a consumer since. A member stores its
//! subscription while it consumes, so one of the two checks sees it.

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::Shard;
use millrace_engine::command::{Command, Usage};
use millrace_engine::outcome::Outcome;
use millrace_types::{Address, Elapsed, LogId, Refusal, ShardId};

use super::calls::rpc;
use super::core::Core;

/// How long the messages of a promoted copy wait for the first member: one day.
const MEMBERS_MOVE_MS: u64 = 24 * 3_600_000;
/// Upper bound of the time in which a promotion reaches a shard, also through an election.
const ROLE_ARRIVES_MS: u64 = 10_000;

/// The queue of a group that has no consumer.
#[derive(Clone, Debug)]
pub(crate) struct UnusedGroup {
    log: LogId,
    address: Address,
    /// Shard time from which the queue has had no consumer.
    pub(crate) since: Elapsed,
}

impl UnusedGroup {
    pub(crate) fn of(shard: &Shard, log: LogId) -> Option<Self> {
        let queue = shard.queue(log)?;
        let since = queue.unused_group_since()?;
        if queue.messages() > 0 && awaits_members(shard, log, since) {
            return None;
        }
        let address = queue.address().clone();
        Some(Self {
            log,
            address,
            since,
        })
    }
}

/// True for a copy that has had no consumer since its promotion, a short time ago. Members without
/// a persistent session are on their way from the other cluster, and no session speaks for them.
fn awaits_members(shard: &Shard, log: LogId, unused_since: Elapsed) -> bool {
    let facts = shard.mirror_facts(log, shard.wall());
    facts.and_then(|it| it.role.source).is_some_and(|source| {
        let promoted_ms = shard.wall().millis_since(source.since);
        let unused_ms = shard.elapsed().millis_since(unused_since);
        promoted_ms < MEMBERS_MOVE_MS && promoted_ms < unused_ms.saturating_add(ROLE_ARRIVES_MS)
    })
}

rpc! {
    /// For each queue of a shared subscription, whether a session of the shard needs it now. From
    /// `LIVE_LEVEL` on, like the next call.
    25: NeededGroupsRpc { shard: ShardId, queues: Vec<Address> } -> Vec<bool>
        => |core: Core| core.needed_groups_here(shard, queues).await;
    /// Abandons the queue of a shared subscription if nobody needs it, and tells whether it did.
    26: AbandonGroupRpc { shard: ShardId, queue: LogId } -> bool
        => |core: Core| core.abandon_group(shard, queue).await;
}

impl Core {
    /// Answers `AbandonGroupRpc`.
    async fn abandon_group(&self, shard: ShardId, log: LogId) -> Result<bool, Refusal> {
        self.check_leads(shard)?;
        let unused = self.ask(shard, move |shard| UnusedGroup::of(shard, log));
        let unused = Vec::from_iter(unused.await?);
        Ok(self.abandon_groups(shard, unused).await? > 0)
    }

    /// Abandons those of these queues that no session needs, and returns their number.
    pub(crate) async fn abandon_groups(
        &self,
        shard: ShardId,
        mut unused: Vec<UnusedGroup>,
    ) -> Result<u64, Refusal> {
        for home in self.home_shards() {
            if unused.is_empty() {
                break;
            }
            let queues = unused.iter().map(|it| it.address.clone()).collect();
            let mut needed = self.needed_groups(home, queues).await?.into_iter();
            unused.retain(|_| needed.next() == Some(false));
        }
        let abandon = |group: UnusedGroup| {
            let (queue, usage) = (group.log, Some(Usage::Unneeded { since: group.since }));
            let command = Command::NoteUse { queue, usage };
            self.start(shard, command, Bytes::new()).answer()
        };
        let mut count = 0;
        for outcome in join_all(unused.into_iter().map(abandon).collect::<Vec<_>>()).await {
            count += u64::from(outcome? == Outcome::Numbered(1));
        }
        Ok(count)
    }

    async fn needed_groups(
        &self,
        shard: ShardId,
        queues: Vec<Address>,
    ) -> Result<Vec<bool>, Refusal> {
        if self.hosts(shard) {
            return self.needed_groups_here(shard, queues).await;
        }
        let call = NeededGroupsRpc { shard, queues };
        let asked = self.call(self.leader_of(shard)?, shard, &call, &[]);
        self.soon(shard, asked).await
    }

    /// Answers `NeededGroupsRpc`.
    async fn needed_groups_here(
        &self,
        shard: ShardId,
        queues: Vec<Address>,
    ) -> Result<Vec<bool>, Refusal> {
        let needed = move |shard: &Shard| {
            let needs = |queue| shard.clients().needs_group(queue);
            queues.iter().map(needs).collect()
        };
        self.ask_current(shard, needed).await
    }
}
