//! Passes commands and the time to the sessions of clients. Nothing here is inlined, so that shards
//! without sessions do not pay for it.

use super::{Changes, Shard};
use crate::client_sessions::{ClientCommand, ClientTable, Work};
use crate::outcome::Outcome;

impl Shard {
    /// The sessions of clients that live in this shard.
    #[must_use]
    pub const fn clients(&self) -> &ClientTable {
        &self.clients
    }

    /// Applies `Command::Clients`.
    pub(super) fn change_clients(
        &mut self,
        command: Option<&ClientCommand>,
        changes: &mut Changes,
    ) -> Outcome {
        command.map_or(Outcome::Done, |command| {
            self.on_clients(changes, |clients, work| clients.apply(command, work))
        })
    }

    #[inline(never)]
    pub(super) fn on_clients<T>(
        &mut self,
        changes: &mut Changes,
        operation: impl FnOnce(&mut ClientTable, Work<'_>) -> T,
    ) -> T {
        let (held, outbox) = (&mut self.held, &mut self.outbox);
        let work = Work::new(held, outbox, changes, self.stamp, self.guard.skip);
        operation(&mut self.clients, work.with_hold(self.hold))
    }
}
