//! The roster of a cluster that is restored from a backup. It begins with one node, and remembers
//! that the replicas on the other nodes are still to come.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use millrace_types::{Refusal, ShardId};

use super::{Founded, Replicas, Role, Roster, RosterCommand};
use crate::catalogue::Refounding;
use crate::refusal::invalid;

impl Roster {
    /// The roster in which one new node has all shards of this one.
    pub(in crate::catalogue) fn refounded(&self, new: &Refounding) -> Result<Self, Refusal> {
        let shards = (0..).map(ShardId::new).take(self.shards.len());
        let is_missing = |shard: &ShardId| !self.shards.contains_key(shard);
        let stranger = new.replicas.keys().copied().chain(shards).find(is_missing);
        if let Some(shard) = stranger {
            return Err(invalid(format!("the catalogue has no shard {shard}")));
        }
        let mut roster = Self {
            revision: self.revision,
            feature_level: self.feature_level,
            raised_from: self.raised_from,
            directory: self.directory.refounded(new.at),
            ..Self::default()
        };
        // `Found` checks the settings, and makes the target and the report of each replica.
        let members = new.replicas.values().map(|id| Vec::from([(*id, new.node)]));
        roster.apply(&RosterCommand::Found(Founded {
            replication: new.replication,
            nodes: Vec::from([(new.node, new.peer_address.clone())]),
            shards: members.collect(),
        }))?;
        let founded = core::mem::take(&mut roster.shards).into_values();
        let mut founded: BTreeMap<&ShardId, Replicas> = new.replicas.keys().zip(founded).collect();
        for (shard, old) in &self.shards {
            let replicas = match founded.remove(shard) {
                Some(replicas) => replicas,
                // The shard was added just before the backup, and had no data yet.
                None if old.is_unborn() => Replicas::default(),
                None => return Err(invalid(format!("shard {shard} is missing"))),
            };
            let class = old.class;
            roster.shards.insert(*shard, Replicas { class, ..replicas });
        }
        roster.awaited_voters = new.nodes;
        roster.end_waiting();
        Ok(roster)
    }

    pub(in crate::catalogue) fn require_level(&mut self, level: u32) {
        self.feature_level = self.feature_level.max(level);
    }

    /// True from a restore until every data shard has had its voters. The cluster takes no messages
    /// meanwhile, because it would acknowledge them with fewer copies than it promises.
    #[must_use]
    pub const fn awaits_replicas(&self) -> bool {
        self.awaited_voters > 0
    }

    /// The shards for which a restored cluster still waits.
    pub fn awaited_shards(&self) -> impl Iterator<Item = ShardId> {
        let lacks = |(shard, replicas): &(ShardId, &Replicas)| {
            let wanted = replicas.class.replication.unwrap_or(self.replication);
            let members = replicas.actual.members.iter();
            let voters = members.filter(|it| it.role == Role::Voter).count();
            *shard != ShardId::METADATA
                && !replicas.is_unborn()
                && voters < wanted.min(self.awaited_voters) as usize
        };
        self.shards().filter(lacks).map(|(shard, _)| shard)
    }

    /// Ends the wait for good once no shard lacks a voter.
    pub(super) fn end_waiting(&mut self) {
        if self.awaits_replicas() && self.awaited_shards().next().is_none() {
            self.awaited_voters = 0;
        }
    }
}
