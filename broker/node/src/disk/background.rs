//! Makes copies of replicas and reads of old messages give way to clients.
//!
//! While the journal is busy, such work runs freely in the first half of each period. In the second
//! half it goes on only until it has had its allowance, which is more than clients write, so that
//! it can catch up. The periods follow the time of day, so all brokers pause together.

use std::time::{Duration, UNIX_EPOCH};

use millrace_host::Host;
use millrace_storage::JournalHandle;
use parking_lot::Mutex;

/// Half of it is enough for the chunks in transit to reach their disk.
const PERIOD_MS: u64 = 200;
/// Interval at which the journal's load is measured.
const SAMPLE_MS: u64 = 1_000;
/// The journal is busy if it syncs for this part of the time,
const BUSY_SYNC_PARTS: u32 = 10;
/// or writes this many bytes in a second.
const BUSY_BYTES: u64 = 8 << 20;
/// The allowance of a second, beyond what the journal writes.
const ALLOWANCE_BYTES: u64 = 32 << 20;

/// The background work of a node.
pub(crate) struct Background {
    journal: JournalHandle,
    share: Mutex<BackgroundShare>,
}

/// What the journal has done since the start.
#[derive(Clone, Copy, Default)]
struct JournalLoad {
    bytes: u64,
    syncing: Duration,
}

#[derive(Default)]
struct BackgroundShare {
    load: JournalLoad,
    sampled_ms: u64,
    /// Bytes in each period; `None` unless the journal is busy.
    allowance: Option<u64>,
    period: u64,
    /// Bytes in that period so far.
    taken: u64,
}

impl Background {
    pub(crate) fn new(journal: JournalHandle) -> Self {
        let share = Mutex::default();
        Self { journal, share }
    }

    /// Waits if it is the clients' turn, for half a period at most.
    pub(crate) async fn give_way(&self, host: &dyn Host) {
        let pause = self.share.lock().pause(wall_ms(host), || {
            let stats = self.journal.stats();
            let (bytes, syncing) = (stats.bytes, stats.syncs.total);
            JournalLoad { bytes, syncing }
        });
        if !pause.is_zero() {
            host.sleep(pause).await;
        }
    }

    /// Counts bytes that were read after `give_way`.
    pub(crate) fn count(&self, bytes: u64) {
        self.share.lock().taken += bytes;
    }
}

impl BackgroundShare {
    fn pause(&mut self, now_ms: u64, load: impl FnOnce() -> JournalLoad) -> Duration {
        let passed_ms = now_ms.abs_diff(self.sampled_ms);
        if passed_ms >= SAMPLE_MS {
            let before = std::mem::replace(&mut self.load, load());
            let rate = (self.load.bytes - before.bytes) / passed_ms * 1_000;
            let syncing = self.load.syncing.saturating_sub(before.syncing);
            let is_busy =
                rate >= BUSY_BYTES || syncing >= Duration::from_millis(passed_ms) / BUSY_SYNC_PARTS;
            self.allowance = is_busy.then_some((rate + ALLOWANCE_BYTES) * PERIOD_MS / 1_000);
            self.sampled_ms = now_ms;
        }
        let (period, within_ms) = (now_ms / PERIOD_MS, now_ms % PERIOD_MS);
        if period != self.period {
            (self.period, self.taken) = (period, 0);
        }
        match within_ms >= PERIOD_MS / 2 && self.allowance.is_some_and(|it| self.taken >= it) {
            true => Duration::from_millis(PERIOD_MS - within_ms),
            false => Duration::ZERO,
        }
    }
}

/// The system's time of day, in milliseconds.
pub(super) fn wall_ms(host: &dyn Host) -> u64 {
    let since = host.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The percentage of ten seconds for which work runs that reads `kilobytes` in a millisecond,
    /// beside a journal that writes and syncs so much in a millisecond.
    fn percent_running(kilobytes: u64, written_kilobytes: u64, sync_micros: u64) -> u64 {
        let (mut share, mut running) = (BackgroundShare::default(), 0);
        for now_ms in 1_000..11_000 {
            let load = || JournalLoad {
                bytes: now_ms * written_kilobytes * 1_000,
                syncing: Duration::from_micros(now_ms * sync_micros),
            };
            if share.pause(now_ms, load).is_zero() {
                share.taken += kilobytes * 1_000;
                running += 1;
            }
        }
        running / 100
    }

    #[test]
    fn fast_work_leaves_half_the_time_to_busy_clients_and_can_still_catch_up() {
        assert_eq!(percent_running(500, 1, 20), 100, "light traffic");
        assert_eq!(percent_running(500, 50, 20), 50, "many bytes");
        assert_eq!(percent_running(500, 1, 600), 50, "many syncs");
        assert_eq!(percent_running(30, 1, 600), 100, "slow work");
        assert_eq!(percent_running(200, 100, 600), 67, "the writes and 32 MiB");
    }
}
