//! Records how the cluster was founded, and plans the placement of replicas whenever nodes or
//! replicas have changed.

use std::time::Instant;

use super::MetadataShard;
use crate::catalogue::placement::plan::plan;
use crate::catalogue::placement::registering;
use crate::worker::reply::Reply;
use millrace_engine::catalogue::RosterCommand;

impl MetadataShard {
    /// Begins the work of a new leader: records the founding of the cluster if the catalogue lacks
    /// it, and plans all replicas.
    pub(super) fn begin_placing(&mut self, now: Instant) {
        self.work.replan = true;
        if self.state.catalogue.roster().is_founded() {
            return;
        }
        match registering::founded(&self.node.disk.data_dir) {
            Some(founded) => {
                let command = RosterCommand::Found(founded);
                self.change(command.into(), Reply::none(), now);
            }
            None => tracing::error!("this node has no founding record"),
        }
    }

    /// Plans the placement of replicas if anything has changed. Waits while other changes are in
    /// flight.
    pub(super) fn place(&mut self, now: Instant) {
        if !self.work.replan || !self.log.leads() || self.has_commands() {
            return;
        }
        self.work.replan = false;
        for command in plan(self.state.catalogue.roster()) {
            tracing::debug!(?command, "replicas are placed");
            self.change(command.into(), Reply::none(), now);
        }
    }
}
