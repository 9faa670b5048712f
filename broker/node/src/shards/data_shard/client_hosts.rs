//! Ends the connections of clients whose node has fallen silent.

use std::time::Instant;

use millrace_engine::client_sessions::{ClientCommand, HostView};
use millrace_engine::command::Command;

use super::DataShard;
use crate::shards::worker::input::Proposal;

impl DataShard {
    pub(super) fn has_client_hosts(&self) -> bool {
        self.shard().clients().hosts().next().is_some()
    }

    /// Called about once a second while this replica leads.
    pub(super) fn check_client_hosts(&mut self, now: Instant) {
        let clients = self.shard().clients();
        for silent in self.hooks.silent_hosts(self.id, clients, now) {
            let HostView {
                host,
                batch,
                connections,
            } = silent;
            tracing::warn!(shard = %self.id, node = %host.node, connections,
                "a node is silent; the connections of its clients count as lost");
            let gone = Command::clients(ClientCommand::HostGone { host, batch });
            self.propose(Proposal::silent(self.id, gone), now);
        }
    }
}
