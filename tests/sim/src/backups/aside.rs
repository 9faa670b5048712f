//! A process on a machine outside the world. It has a time of its own, so the world stands still
//! while it reads and restores backups.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use millrace_node::Host;

use crate::clock::{Clock, Drift, Time};
use crate::host::{HostOptions, SimHost, Turn};
use crate::random::Random;

/// Upper bound for the turns of one call. Beyond it, the call counts as stuck.
const TURNS_MAX: u32 = 400_000;
/// Least time that passes when nothing can run.
const IDLE_MIN: Duration = Duration::from_micros(20);

/// Dropping it ends the process.
pub(super) struct Aside {
    time: Arc<Time>,
    host: SimHost,
}

impl Aside {
    /// Starts a process at this time of the world.
    pub(super) fn new(now_ms: u64, random: &mut Random) -> Self {
        let time = Time::new();
        time.set(Duration::from_millis(now_ms));
        let host = SimHost::new(HostOptions {
            clock: Clock::new(&time, Drift::default()),
            schedule: random.fork(),
            chance: random.fork(),
            disk_operations: Arc::default(),
            lost_effects_percent: 0,
        });
        Self { time, host }
    }

    pub(super) fn host(&self) -> Arc<dyn Host> {
        Arc::new(self.host.clone())
    }

    /// Runs the process until a call has ended.
    ///
    /// # Errors
    /// The error of the call, or that it does not end.
    pub(super) fn run<T>(
        &self,
        call: impl Future<Output = Result<T, impl Display>>,
    ) -> Result<T, String> {
        let (mut call, mut context) = (pin!(call), Context::from_waker(Waker::noop()));
        for _ in 0..TURNS_MAX {
            if let Poll::Ready(result) = call.as_mut().poll(&mut context) {
                return result.map_err(|error| error.to_string());
            }
            if let Turn::Idle(next) = self.host.turn() {
                let least = self.time.now() + IDLE_MIN;
                self.time.set(next.unwrap_or(least).max(least));
                self.host.time_passed();
            }
        }
        Err(format!("a call has not ended after {TURNS_MAX} turns"))
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        self.host.kill();
    }
}
