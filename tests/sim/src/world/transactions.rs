//! Runs the clients of transactions beside the nodes, and checks at the end what they have left.

use std::task::{Context, Waker};

use futures::FutureExt as _;

use super::{EndOfRun, World};
use crate::client::Client;
use crate::plan::Role;
use crate::plan::transactions::has_backups;
use crate::transactions::Script;

/// Time without faults in which every client must have ended.
const END_MS_MAX: u64 = 300_000;

impl World<'_> {
    pub(super) fn start_script(&mut self, role: Role, seed: u64) {
        self.report.operations += 1;
        self.clients().for_each(Client::note_logs);
        let mut script = Script::new(&self.state, &self.time, seed);
        script.backs_up = has_backups(self.plan.seed);
        self.scripts.push(script.run(role).boxed_local());
        self.poll_scripts();
    }

    /// A script needs no waker: all that it waits for is a call in `ClientState::again`.
    pub(super) fn poll_scripts(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        self.scripts
            .retain_mut(|it| it.poll_unpin(&mut context).is_pending());
    }

    pub(super) fn finish_transactions(&mut self) -> Result<(), EndOfRun> {
        self.await_scripts()?;
        let script = Script::new(&self.state, &self.time, 0);
        self.scripts.push(script.audit().boxed_local());
        self.await_scripts()?;
        self.check_bucket()?;
        self.rest()?;
        self.stop_at_violation()
    }

    fn await_scripts(&mut self) -> Result<(), EndOfRun> {
        self.wait_until(END_MS_MAX, |world| world.scripts.is_empty())?;
        match self.scripts.is_empty() {
            true => self.stop_at_violation(),
            false => Err(self.violated("liveness", "a client of transactions does not end")),
        }
    }
}
