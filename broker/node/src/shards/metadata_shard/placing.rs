//! Records how the cluster was founded, and plans the placement of replicas whenever nodes or
//! replicas have changed. Tells the catalogue which nodes are absent before it places anything.

use std::collections::BTreeSet;
use std::time::Instant;

use millrace_engine::catalogue::RosterCommand;
use millrace_types::{GROWTH_LEVEL, NodeId};

use super::MetadataShard;
use crate::base::reply::Reply;
use crate::model::placement::plan::{plan, plan_keeping_leaders};
use crate::shards::placement::balancing::Balancing;
use crate::shards::placement::registering;

impl MetadataShard {
    /// Begins the work of a new leader: records the founding of the cluster if the catalogue lacks
    /// it, and plans all replicas.
    pub(super) fn begin_placing(&mut self, now: Instant) {
        self.work.replan = true;
        if self.state.catalogue.roster().is_founded() {
            return;
        }
        match registering::founded(&self.core.disk.data_dir) {
            Some(founded) => {
                let command = RosterCommand::Found(founded);
                self.change(command.into(), Reply::none(), now);
            }
            None => tracing::error!("this node has no founding record"),
        }
    }

    /// The command that brings the catalogue's absent nodes up to date; `None` if they are. Every
    /// node has a replica of this shard, so its leader hears from all that run.
    pub(super) fn note_of_absence(&mut self) -> Option<RosterCommand> {
        let roster = self.state.catalogue.roster();
        if roster.feature_level() < GROWTH_LEVEL {
            return None;
        }
        let nodes: BTreeSet<NodeId> = self.log.absent_nodes(roster.absent());
        // An earlier note may still be on its way.
        if nodes == *roster.absent() && nodes == self.work.absent {
            return None;
        }
        self.work.absent.clone_from(&nodes);
        Some(RosterCommand::NoteAbsent { nodes })
    }

    /// Plans the placement of replicas if anything has changed. Waits while other changes are in
    /// flight.
    pub(super) fn place(&mut self, now: Instant) {
        if !self.work.replan || !self.log.leads() || self.has_commands() {
            return;
        }
        self.work.replan = false;
        let roster = self.state.catalogue.roster();
        if self.work.balancing.is_none() {
            self.work.balancing = Balancing::start(&self.core, roster);
        }
        let commands = match self.work.balancing.as_ref().is_none_or(Balancing::is_idle) {
            true => plan(roster),
            false => plan_keeping_leaders(roster),
        };
        for command in commands {
            tracing::debug!(?command, "replicas are placed");
            self.change(command.into(), Reply::none(), now);
        }
    }
}
