//! Keeps segments in place while they are sent to another node or to a backup.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::Store;

/// Keeps segments from being removed until it is dropped. Dropping it removes those that are no
/// longer needed, and blocks on the disk.
pub(crate) struct Pin {
    store: Arc<Store>,
    numbers: Vec<u64>,
}

impl Store {
    /// Pins every segment. Those of the checkpoint in force are among them, because a segment is
    /// removed only when a later checkpoint has replaced it.
    pub(crate) fn pin(self: &Arc<Self>) -> Pin {
        let mut files = self.files.lock();
        let numbers: Vec<u64> = files.known.keys().copied().collect();
        files.pin(&numbers);
        let store = Arc::clone(self);
        Pin { store, numbers }
    }

    /// Pins these segments. The caller has to keep them from being removed until then.
    pub(super) fn pin_these(self: &Arc<Self>, numbers: Vec<u64>) -> Pin {
        self.files.lock().pin(&numbers);
        let store = Arc::clone(self);
        Pin { store, numbers }
    }

    pub(crate) fn segment_path(&self, number: u64) -> PathBuf {
        self.files.path(number)
    }

    fn unpin(&self, numbers: &[u64]) {
        let doomed = self.files.lock().unpin(numbers);
        self.remove_doomed(doomed);
    }

    pub(super) fn remove_doomed(&self, doomed: Vec<u64>) {
        for number in doomed {
            if let Err(error) = self.remove_segment(number) {
                // The next checkpoint removes the segment, and reports a failure.
                tracing::warn!(%error, "cannot remove a segment after it was sent");
            }
        }
    }
}

impl Pin {
    /// Unpins all other segments. False if some of the wanted ones are not pinned.
    pub(crate) fn keep_only(&mut self, wanted: &BTreeSet<u64>) -> bool {
        let (kept, others) = std::mem::take(&mut self.numbers)
            .into_iter()
            .partition(|number| wanted.contains(number));
        self.numbers = kept;
        self.store.unpin(&others);
        self.numbers.len() == wanted.len()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.store.unpin(&self.numbers);
    }
}
