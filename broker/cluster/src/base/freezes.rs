//! Notices that this process has stood still. Other brokers go on meanwhile: they end its leases,
//! and give the messages to other consumers. A slow commit or disk is no freeze.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::BaseLayer;
use super::tasks::Kind;

/// The shortest lease, and so the shortest freeze that can outlast one.
const FREEZE_MIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Freezes {
    /// When the process was last seen to run.
    running: Instant,
    /// End and length of the latest freeze.
    latest: Option<(Instant, Duration)>,
}

impl Freezes {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            running: now,
            latest: None,
        }
    }

    fn note_running(&mut self, now: Instant) -> Option<(Instant, Duration)> {
        let gap = now.saturating_duration_since(self.running);
        self.running = now;
        if gap > FREEZE_MIN {
            self.latest = Some((now, gap));
        }
        self.latest
    }
}

impl BaseLayer {
    pub(super) fn watch_freezes(&self) {
        let base = self.clone();
        self.tasks().spawn(Kind::Vital, "freezes", async move {
            let stop = base.tasks().stop();
            while timeout(FREEZE_MIN / 2, stop.ended()).await.is_err() {
                base.0.freezes.lock().note_running(Instant::now());
            }
            Ok::<(), Infallible>(())
        });
    }

    /// Length of the latest freeze, if it ended after `since`. Always `None` on a single broker,
    /// where no other consumer can get a message during a freeze.
    pub(crate) fn freeze_since(&self, since: Instant) -> Option<Duration> {
        // After a freeze, the caller may run before the task does.
        let (ended, length) = self.0.freezes.lock().note_running(Instant::now())?;
        let has_peers = || self.broker().catalogue().borrow().roster().nodes().count() > 1;
        (ended > since && has_peers()).then_some(length)
    }
}
