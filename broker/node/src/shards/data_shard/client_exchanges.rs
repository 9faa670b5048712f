//! Removes the client sessions of exchanges that the catalogue does not have any more.

use std::time::Instant;

use millrace_engine::client_sessions::ClientCommand;
use millrace_engine::command::Command;
use millrace_engine::exchange::DeclaredExchange;
use millrace_types::Address;

use super::DataShard;
use crate::shards::worker::input::Proposal;

/// Upper bound of the exchanges that one housekeeping checks, in under a millisecond.
const CHECKED_MAX: usize = 1_000;

impl DataShard {
    /// Checks some exchanges, after those of the last call.
    pub(super) fn check_client_exchanges(&mut self, now: Instant) {
        if self.shard().clients().is_empty() {
            return;
        }
        let view = self.core.view();
        let Ok(topology) = view.topology() else {
            return;
        };
        let (after, revision) = (self.work.client_exchange.take(), view.revision());
        let exchanges = self.state.shard.clients().exchanges_after(after.as_ref());
        let mut removed: Vec<Address> = Vec::new();
        for (at, (exchange, seen)) in exchanges.take(CHECKED_MAX).enumerate() {
            // A view that is older than a connection says nothing about its exchange.
            if seen <= revision
                && topology.lookup(exchange).is_none()
                && DeclaredExchange::builtin(exchange).is_none()
            {
                removed.push(exchange.clone());
            }
            if at + 1 == CHECKED_MAX {
                self.work.client_exchange = Some(exchange.clone());
            }
        }
        for exchange in removed {
            tracing::info!(shard = %self.id, %exchange, "ending sessions of a removed exchange");
            let command = Command::clients(ClientCommand::RemoveExchange { exchange, revision });
            self.propose(Proposal::silent(self.id, command), now);
        }
    }
}
