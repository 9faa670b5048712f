//! The beginning and the end of a run with devices.

use std::sync::{Arc, OnceLock};

use super::{EndOfRun, World};
use crate::client::Client;
use crate::event::{DeviceEvent, Event};
use crate::invariants;

/// Limit of the small queue until the end of the run.
const SMALL_MESSAGES_MAX: u64 = 3;
/// Time between two checks.
const LOOK_MS: u64 = 1_000;
/// Number of checks after which everything must have happened: several times as long as a shard
/// waits for a silent node.
const LOOKS_MAX: u32 = 60;
/// Number of consecutive checks that must find nothing left, so that repetitions can show.
const LOOKS_CALM: u32 = 3;
/// Time for which a node that stops gracefully waits for its connections.
const DRAIN_MS_MAX: u64 = 5_000;
/// Time between two checks for these.
const DRAIN_LOOK_MS: u64 = 10;

impl World<'_> {
    pub(super) const fn has_devices(&self) -> bool {
        !self.plan.fleet.devices.is_empty()
    }

    /// Binds queues and a topic to the subjects of the devices.
    pub(super) fn prepare_devices(&mut self) -> Result<(), EndOfRun> {
        self.bind_logs(Some(SMALL_MESSAGES_MAX))
    }

    /// Ends the connections of a node that is about to stop gracefully.
    pub(super) fn drain_devices(&mut self, node: usize) -> Result<(), EndOfRun> {
        let until = self.time.millis() + DRAIN_MS_MAX;
        while self.time.millis() < until && self.state.drain_devices(node) {
            self.wait(DRAIN_LOOK_MS)?;
        }
        Ok(())
    }

    /// Waits until devices and bound logs have everything: first beside the full queue, then with
    /// room in it.
    pub(super) fn finish_devices(&mut self) -> Result<(), EndOfRun> {
        self.settle_devices(DeviceEvent::Widened)?;
        self.bind_logs(None)?;
        self.settle_devices(DeviceEvent::Settled)?;
        self.rest()?;
        self.stop_at_violation()
    }

    fn settle_devices(&mut self, then: DeviceEvent) -> Result<(), EndOfRun> {
        let mut calm = 0;
        for _ in 0..LOOKS_MAX {
            self.clients().for_each(Client::read_bound);
            self.wait(LOOK_MS)?;
            self.stop_at_violation()?;
            let watch = &self.state.watch;
            let is_fulfilled = watch.with(|state| invariants::is_fulfilled(&state.facts.devices));
            calm = match is_fulfilled && self.state.busy_device().is_none() {
                true => calm + 1,
                false => 0,
            };
            if calm == LOOKS_CALM {
                break;
            }
        }
        self.stop_at_loss()?;
        if let Some(busy) = self.state.busy_device() {
            return Err(self.violated("liveness", busy));
        }
        self.state.watch.tell(&Event::Device(then));
        self.stop_at_violation()
    }

    /// Ends the run if a shard may have lost sessions or messages for good.
    pub(super) fn stop_at_loss(&mut self) -> Result<(), EndOfRun> {
        if self.is_alone() {
            // Damage that was found in passing is reported on request.
            self.clients().for_each(Client::look);
            self.wait(1)?;
        }
        match self.is_excused() || (self.is_alone() && self.has_any_said()) {
            true => Err(EndOfRun),
            false => Ok(()),
        }
    }

    fn bind_logs(&mut self, messages_max: Option<u64>) -> Result<(), EndOfRun> {
        let mut last = None;
        for _ in 0..LOOKS_MAX {
            let node = self.leader_of(0);
            let client = self.client(node).cloned().ok_or(EndOfRun)?;
            let (answer, asking) = (Arc::new(OnceLock::new()), client.clone());
            let told = Arc::clone(&answer);
            client.run(async move {
                let bound = asking.bind_logs(messages_max).await;
                told.get_or_init(|| bound);
            });
            self.wait(LOOK_MS)?;
            last = answer.get().cloned();
            if last == Some(Ok(())) {
                return Ok(());
            }
        }
        self.stop_at_loss()?;
        Err(self.violated("liveness", format!("the logs are not bound: {last:?}")))
    }
}
