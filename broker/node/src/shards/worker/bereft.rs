//! Recovery of shards that have lost a majority of their replicas for good. When a person orders
//! it, these shards continue with the replicas of this node alone.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_engine::catalogue::{CatalogueCommand, CatalogueEntry, Role, Roster};
use millrace_engine::command::{Command, Entry};
use millrace_engine::{Expired, RENUMBER_LEVEL};
use millrace_replica::Seat;
use millrace_types::{
    ErrorCode, LogIndex, NodeId, RESTORE_LEVEL, Refusal, ReplicaId, ShardId, Stamp, Wall,
};

use super::Worker;
use crate::shards::shard_log::ShardLog;
use crate::view::leaders::Led;

/// Which shards to recover from this node's replicas alone, and what is known about their other
/// replicas.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    /// Other nodes that still answer, each with the shards of which its replica is outdated.
    pub answering: BTreeMap<NodeId, Vec<ShardId>>,
    /// The shards; `None` for all that have no leader.
    pub shards: Option<Vec<ShardId>>,
    /// When the order was given.
    pub at: Wall,
}

/// A shard that continues with this node's replica alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredShard {
    /// Number of the shard.
    pub shard: ShardId,
    /// The last entry that the replica had. Later ones are lost.
    pub last: LogIndex,
    /// Nodes whose replicas were removed from the shard.
    pub lost: Vec<NodeId>,
}

/// Result of a recovery for the shards of one or several workers.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecoveryOutcome {
    pub(crate) recovered: Vec<RecoveredShard>,
    /// Reasons for shards without a leader that were not recovered.
    pub(crate) refused: Vec<Refusal>,
}

impl Worker {
    /// Recovers shards without a leader: removes all other members, so that this node's replica can
    /// lead alone.
    pub(super) fn go_on_alone(&mut self, recovery: &Recovery) -> RecoveryOutcome {
        let mut outcome = RecoveryOutcome::default();
        let (leaders, roster) = (&self.core.peers.leaders, self.core.roster());
        // The level is unknown (0) if the catalogue is lost, too. Then all nodes are assumed to
        // know `BeginAnew`, since this one was told to recover.
        let level = match roster.feature_level() {
            0 if self.core.disk.data_dir.has_run_at(RENUMBER_LEVEL) => RENUMBER_LEVEL,
            0 => RESTORE_LEVEL,
            level => level,
        };
        let numbers = (level >= RESTORE_LEVEL).then_some(recovery.at);
        // A stored order is for a disk that was restored from a copy.
        let expired = match self.core.disk.data_dir.recovery_order() {
            Some(_) => Expired::Keep,
            None => Expired::Remove,
        };
        for (shard, replica) in self.shards.all_mut() {
            let named = recovery.shards.as_ref();
            let is_meant = named.is_none_or(|named| named.contains(&shard));
            if is_meant && leaders.get(shard) == Led::Nobody {
                let command = numbers.map(|at| begin_anew(shard, at, expired, level));
                outcome.add(recover(replica.log_mut(), &roster, recovery, command));
            }
        }
        outcome
    }
}

impl RecoveryOutcome {
    fn add(&mut self, one: Result<RecoveredShard, Refusal>) {
        match one {
            Ok(recovered) => self.recovered.push(recovered),
            Err(refusal) => self.refused.push(refusal),
        }
    }
}

/// The first command of a recovered shard. Its stamp is 0, so the shard's time does not advance.
fn begin_anew(shard: ShardId, at: Wall, expired: Expired, level: u32) -> Bytes {
    let stamp = Stamp::default();
    if shard == ShardId::METADATA {
        let command = CatalogueCommand::BeginAnew { at };
        return CatalogueEntry { stamp, command }.encode();
    }
    Entry::new(stamp, renumbering(at, expired, level)).encode()
}

/// The command that skips as many kinds of numbers as a feature level allows.
pub(crate) const fn renumbering(at: Wall, expired: Expired, level: u32) -> Command {
    match level {
        0..RENUMBER_LEVEL => Command::BeginAnew { at },
        _ => Command::Renumber { at, expired },
    }
}

/// The voters of a shard by its log, or by the roster if the log has missed the removal of one.
fn voters(log: &ShardLog, roster: &Roster) -> Vec<(ReplicaId, NodeId)> {
    let logged = log.members().iter().filter(|it| it.seat != Seat::Learner);
    let logged: Vec<_> = logged.map(|it| (it.replica, it.node)).collect();
    let is_gone = |(replica, _): &(ReplicaId, NodeId)| roster.is_gone(log.shard(), *replica);
    match roster.shard(log.shard()) {
        Some(replicas) if logged.iter().any(is_gone) => {
            let reported = replicas.actual().members().iter();
            let voters = reported.filter(|it| it.role == Role::Voter);
            voters.map(|it| (it.replica, it.node)).collect()
        }
        _ => logged,
    }
}

fn recover(
    log: &mut ShardLog,
    roster: &Roster,
    recovery: &Recovery,
    command: Option<Bytes>,
) -> Result<RecoveredShard, Refusal> {
    let (shard, own) = (log.shard(), log.id());
    let voters = voters(log, roster);
    if voters.is_empty() {
        let text = format!("this node's replica of shard {shard} is new, and has no data yet");
        return Err(Refusal::new(ErrorCode::NodeInUse, text));
    }
    let answers = |(replica, node): &&(ReplicaId, NodeId)| {
        let outdated = recovery.answering.get(node);
        *replica == own || outdated.is_some_and(|outdated| !outdated.contains(&shard))
    };
    let sound = voters.iter().filter(answers).count();
    if sound > voters.len() / 2 {
        let text = format!(
            "shard {shard} has lost no majority: {sound} of its {} voters answer",
            voters.len()
        );
        return Err(Refusal::new(ErrorCode::NodeInUse, text));
    }
    let last = log.reach().last;
    let removed = log.go_on_alone(command).map_err(|error| {
        let text = format!("shard {shard} cannot be recovered yet: {error}");
        Refusal::new(ErrorCode::ShardUnavailable, text)
    })?;
    let lost: Vec<NodeId> = removed.iter().map(|member| member.node).collect();
    let names: Vec<String> = lost.iter().map(ToString::to_string).collect();
    let names = names.join(", ");
    tracing::warn!(%shard, %last, lost = names, "the shard continues without its other replicas");
    Ok(RecoveredShard { shard, last, lost })
}
