//! Lets the caller of an append write its records itself, which saves waking the journal's thread
//! and being woken by it. This pays only for few bytes and a fast disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::handle::SharedJournal;

/// Upper bound of the queued bytes that count as a small write.
pub(super) const SMALL_BYTES_MAX: u64 = 32 << 10;
/// Upper bound of the usual duration of a sync for which a caller may block.
const FAST_SYNC_MAX: Duration = Duration::from_micros(600);

/// Records that are queued, and of which the journal's routine may not know yet. Dropping this
/// wakes the routine, unless they are written.
pub struct Appended {
    journal: Arc<SharedJournal>,
    queued_bytes: u64,
    wakes_routine: bool,
}

impl Appended {
    pub(super) const fn new(journal: Arc<SharedJournal>, queued_bytes: u64) -> Self {
        Self {
            journal,
            queued_bytes,
            wakes_routine: true,
        }
    }

    /// Whether only few bytes wait to be written, these included.
    #[must_use]
    pub const fn is_small(&self) -> bool {
        self.queued_bytes <= SMALL_BYTES_MAX
    }

    /// Whether recent syncs were fast enough for `write`.
    #[must_use]
    pub fn is_disk_fast(&self) -> bool {
        self.journal.usual_sync() <= FAST_SYNC_MAX
    }

    /// Writes, syncs and acknowledges what is queued on this thread, if the routine is idle and the
    /// current file has room. Blocks for one sync.
    pub fn write(mut self) {
        if let Some(committer) = self.journal.committer()
            && let Ok(mut committer) = committer.try_lock()
        {
            self.wakes_routine = !committer.write_here(Instant::now);
        }
    }
}

impl Drop for Appended {
    fn drop(&mut self) {
        if self.wakes_routine {
            self.journal.signal.ring();
        }
    }
}
