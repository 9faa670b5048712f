//! Lets a shard whose only replica is lost begin again, empty, with a new replica.
//!
//! Its queues and partitions keep their ids and are configured again. Offsets continue at the time
//! of the confirmation, as after a restore. The lost replica is no member if it ever returns.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;

use millrace_types::{Address, ErrorCode, NodeId, Refusal, ShardId, Wall};
use serde::{Deserialize, Serialize};

use super::change::in_use;
use super::{Assigned, Hosting, Role, Roster, RosterCommand, WantedReplica};
use crate::catalogue::{Catalogue, Topology};
use crate::command::Command;

/// The last time that a shard began empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Emptied {
    at: Wall,
    /// The first topology revision that the lost replica has not had.
    revision: u64,
}

impl Catalogue {
    /// Applies `CatalogueCommand::BeginEmpty`.
    pub(in crate::catalogue) fn begin_empty(
        &mut self,
        shards: &BTreeSet<ShardId>,
        node: NodeId,
        at: Wall,
    ) -> Result<bool, Refusal> {
        let revision = self.revision().saturating_add(1);
        let mut roster = Roster::clone(&self.roster);
        for shard in shards {
            roster.check_lost(*shard)?;
            roster.replace_all(*shard, node)?;
            roster.emptied.insert(*shard, Emptied { at, revision });
        }
        self.roster = Arc::new(roster);
        self.configure_all(revision);
        Ok(true)
    }

    /// The command that has to reach a shard before any other change, if the shard has begun empty
    /// after revision `applied`, or is new in a restored cluster.
    #[must_use]
    pub fn empty_command(&self, shard: ShardId, applied: u64) -> Option<Command> {
        let emptied = self.roster.emptied.get(&shard);
        let emptied = emptied.filter(|it| applied < it.revision).map(|it| it.at);
        let is_new = applied.max(self.topology.done(shard)) == 0;
        let restored = self.topology.renumbered_at.filter(|_| is_new);
        let (at, expired) = (emptied.max(restored)?, crate::Expired::Remove);
        Some(Command::Renumber { at, expired })
    }
}

impl Topology {
    /// The queues and topics with messages on a shard. Examines all objects.
    pub fn hosted_by(&self, shard: ShardId) -> impl Iterator<Item = &Address> {
        let all = self.objects.iter();
        let hosted = all.filter(move |it| it.lanes().any(|lane| lane.shard == shard));
        hosted.map(|it| &*it.address)
    }
}

impl Roster {
    /// The shards that have begun empty, each with the last time that it has.
    pub fn emptied(&self) -> impl Iterator<Item = (ShardId, Wall)> {
        self.emptied.iter().map(|(shard, it)| (*shard, it.at))
    }

    /// The voter of a data shard that has exactly one.
    #[must_use]
    pub fn only_copy(&self, shard: ShardId) -> Option<Assigned> {
        let members = self.shard(shard)?.actual.members.iter();
        let mut voters = members.filter(|it| it.role == Role::Voter);
        let first = *voters.next()?;
        (shard != ShardId::METADATA && voters.next().is_none()).then_some(first)
    }

    /// True if a report is about the members that a shard had before it began empty.
    pub(super) fn is_from_lost_replica(&self, shard: ShardId, members: &[Assigned]) -> bool {
        let is_gone = |it: &Assigned| self.is_gone(shard, it.replica);
        self.emptied.contains_key(&shard) && members.iter().all(is_gone)
    }

    fn check_lost(&self, shard: ShardId) -> Result<(), Refusal> {
        let Some(Assigned { replica, node, .. }) = self.only_copy(shard) else {
            let text =
                format!("shard {shard} is no data shard with one replica; nothing was changed");
            return Err(Refusal::new(ErrorCode::NodeInUse, text));
        };
        let known = self.node(node);
        if known
            .is_some_and(|it| it.hosting == Hosting::Open && it.lost.get(&shard) != Some(&replica))
        {
            let text = format!(
                "node {node} has shard {shard} and may return: cordon it if it is lost for good; \
                 nothing was changed"
            );
            return Err(in_use(node, text));
        }
        Ok(())
    }

    /// Removes all replicas of a shard, and places it like a new one.
    fn replace_all(&mut self, shard: ShardId, node: NodeId) -> Result<(), Refusal> {
        let placed = self.shard_mut(shard)?;
        let before = [
            take(&mut placed.target.replicas),
            take(&mut placed.actual).members,
        ];
        placed.let_go(&before.concat());
        let revision = placed.target.revision;
        let (role, replica) = (Role::Voter, None);
        self.apply(&RosterCommand::Place {
            shard,
            revision,
            replicas: Vec::from([WantedReplica {
                node,
                role,
                replica,
            }]),
            leader: Some(node),
        })?;
        Ok(())
    }
}
