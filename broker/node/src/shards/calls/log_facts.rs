//! Figures of queues and partitions by log id. They come from the replica on this node if there is
//! one, and else from the leader of the shard. Every wait has an end.

use millrace_engine::outcome::QueueStats;
use millrace_engine::{ExitCounts, Milestones, Shard};
use millrace_types::{ErrorCode, LogId, Refusal, ShardId};
use serde::{Deserialize, Serialize};

use super::current::unsure;
use super::rpc;
use crate::base::options::READ_WAIT_MAX;
use crate::model::facts::PartitionFacts;
use crate::shards::core::Core;

/// Upper bound of logs in one question to a shard, which then takes a fraction of a millisecond of
/// its thread.
pub(crate) const LOGS_SLICE: usize = 1_000;
/// Upper bound of nodes that are asked in turn: the leader that this node knows, and the one that
/// its refusal names.
const ASKED_MAX: usize = 2;

/// Figures of one queue or partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogFacts {
    Queue(QueueStats),
    Partition(PartitionFacts),
    /// A partition that was restored, with the number of offsets that have no message.
    RestoredPartition(PartitionFacts, u64),
    /// A queue with parked messages, and their number.
    ParkingQueue(QueueStats, u64),
    /// A queue at feature level 4, with the number of its parked messages and of those that have
    /// left it.
    CountingQueue(QueueStats, u64, ExitCounts),
    /// A partition in which compaction has left gaps.
    CompactedPartition {
        facts: PartitionFacts,
        skipped: u64,
        compacted: u64,
        milestones: Milestones,
    },
    /// A partition with an open transaction.
    UnstablePartition {
        facts: PartitionFacts,
        skipped: u64,
        compacted: u64,
        milestones: Milestones,
        unstable: u64,
    },
}

impl LogFacts {
    /// The figures of a queue; `None` for a partition.
    pub(crate) const fn queue(&self) -> Option<QueueStats> {
        match self {
            Self::Queue(stats) => Some(*stats),
            Self::ParkingQueue(stats, parked) => Some(QueueStats {
                parked: *parked,
                ..*stats
            }),
            Self::CountingQueue(stats, parked, removed) => Some(QueueStats {
                parked: *parked,
                removed: *removed,
                ..*stats
            }),
            Self::Partition(_)
            | Self::RestoredPartition(..)
            | Self::CompactedPartition { .. }
            | Self::UnstablePartition { .. } => None,
        }
    }

    /// The figures of a partition; `None` for a queue.
    pub(crate) fn partition(&self) -> Option<PartitionFacts> {
        match self {
            Self::Queue(_) | Self::ParkingQueue(..) | Self::CountingQueue(..) => None,
            Self::Partition(facts) => Some(facts.clone()),
            Self::RestoredPartition(facts, skipped) => Some(PartitionFacts {
                skipped: *skipped,
                ..facts.clone()
            }),
            Self::CompactedPartition {
                facts,
                skipped,
                compacted,
                milestones,
            } => Some(PartitionFacts {
                skipped: *skipped,
                compacted: *compacted,
                milestones: milestones.clone(),
                ..facts.clone()
            }),
            Self::UnstablePartition {
                facts,
                skipped,
                compacted,
                milestones,
                unstable,
            } => Some(PartitionFacts {
                skipped: *skipped,
                compacted: *compacted,
                milestones: milestones.clone(),
                unstable: *unstable,
                ..facts.clone()
            }),
        }
    }
}

/// Figures by log id.
pub(crate) type LogFactsOf = Vec<(LogId, LogFacts)>;

/// Figures of the given logs; logs that the shard does not have are left out.
pub(crate) fn of(shard: &Shard, logs: &[LogId]) -> LogFactsOf {
    let facts = |log: &LogId| Some((*log, of_log(shard, *log)?));
    logs.iter().filter_map(facts).collect()
}

fn of_log(shard: &Shard, log: LogId) -> Option<LogFacts> {
    if let Some(queue) = shard.queue(log) {
        let stats = queue.stats();
        return Some(match stats.parked {
            parked if stats.removed != ExitCounts::default() => {
                LogFacts::CountingQueue(stats, parked, stats.removed)
            }
            // As nodes of an earlier version know it.
            0 => LogFacts::Queue(stats),
            parked => LogFacts::ParkingQueue(stats, parked),
        });
    }
    let partition = shard.partition(log)?;
    let offsets = partition.first()..partition.stable_end();
    let unstable = offsets.end.until(partition.end());
    let width = offsets.start.until(offsets.end);
    let compacted = partition.removed_within(&offsets);
    let skipped = (width - partition.count(offsets.clone())).saturating_sub(compacted);
    let facts = PartitionFacts {
        partition: partition.partition(),
        shard: shard.id(),
        offsets,
        bytes: partition.bytes(),
        oldest: partition.oldest(),
        skipped,
        compacted,
        milestones: Milestones::default(),
        unstable,
    };
    Some(match skipped {
        _ if unstable > 0 => LogFacts::UnstablePartition {
            facts,
            skipped,
            compacted,
            milestones: partition.milestones(),
            unstable,
        },
        _ if compacted > 0 => LogFacts::CompactedPartition {
            facts,
            skipped,
            compacted,
            milestones: partition.milestones(),
        },
        // Nodes of earlier versions know only this variant.
        0 => LogFacts::Partition(facts),
        _ => LogFacts::RestoredPartition(facts, skipped),
    })
}

rpc! {
    /// Figures of a bounded number of logs, with everything that was acknowledged before.
    14: FiguresRpc { shard: ShardId, logs: Vec<LogId> } -> LogFactsOf
        => |core: Core| core.log_facts_for(shard, logs).await;
}

impl Core {
    /// Figures of at most `LOGS_SLICE` logs, including everything acknowledged before the call.
    /// Empty if the shard is damaged on this node and no other node leads it.
    ///
    /// # Errors
    /// When no answer comes in about the time of an election.
    pub(crate) async fn log_facts(
        &self,
        shard: ShardId,
        logs: Vec<LogId>,
    ) -> Result<LogFactsOf, Refusal> {
        if self.hosts(shard) {
            return self.ask_current(shard, move |shard| of(shard, &logs)).await;
        }
        let facts = self.log_facts_there(shard, logs);
        let facts = self.host.within(READ_WAIT_MAX, facts).await;
        let facts = facts.unwrap_or_else(|| Err(unsure(shard, READ_WAIT_MAX)));
        let is_damaged = || self.slots.owned(shard).damage().is_some();
        match facts {
            Err(refusal) if refusal.code == ErrorCode::NotLeader && is_damaged() => Ok(Vec::new()),
            facts => facts,
        }
    }

    async fn log_facts_there(
        &self,
        shard: ShardId,
        logs: Vec<LogId>,
    ) -> Result<LogFactsOf, Refusal> {
        let call = FiguresRpc { shard, logs };
        let mut asked = 0;
        loop {
            let node = self.leader_of(shard)?;
            asked += 1;
            match self.call(node, shard, &call, &[]).await {
                Err(refusal) if refusal.code == ErrorCode::NotLeader && asked < ASKED_MAX => {}
                answer => return answer,
            }
        }
    }

    /// Answers `log_facts` for another node.
    ///
    /// # Errors
    /// When this node does not lead the shard, or cannot make sure that it does.
    async fn log_facts_for(&self, shard: ShardId, logs: Vec<LogId>) -> Result<LogFactsOf, Refusal> {
        self.check_leads(shard)?;
        if logs.len() > LOGS_SLICE {
            let text = format!("at most {LOGS_SLICE} logs are looked at at a time");
            return Err(Refusal::new(ErrorCode::InvalidArgument, text));
        }
        self.ask_current(shard, move |shard| of(shard, &logs)).await
    }
}
