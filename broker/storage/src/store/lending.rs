//! Shares segments between a store and its successor, the state of a snapshot that keeps them.
//!
//! Until the successor is in force, the store owns them and does not remove them. That outlasts the
//! import, because the journal may have recorded the installation when the node stops. Afterwards
//! the successor owns them, and does not remove them while the replaced store can be read.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use millrace_types::LogId;

use super::Store;
use super::run::Run;
use crate::checkpoint::ListedSegment;

impl Store {
    /// Keeps these segments from being removed, instead of those of the last call.
    pub(crate) fn lend(&self, numbers: Vec<u64>) {
        let doomed = {
            let mut files = self.files.lock();
            files.pin(&numbers);
            let before = std::mem::replace(&mut files.lent, numbers);
            files.unpin(&before)
        };
        self.remove_doomed(doomed);
    }

    /// Lends every segment without known damage, and returns their runs and sizes.
    pub(crate) fn lend_all(&self) -> (Vec<(LogId, Run)>, BTreeMap<u64, ListedSegment>) {
        let numbers = self.files.lock().known.keys().copied().collect();
        self.lend(numbers);
        let mut runs = Vec::new();
        for log in self.all_logs() {
            runs.extend(log.lock().runs.iter().map(|run| (log.id, *run)));
        }
        // Read after the runs, because a checkpoint notes the sizes first. A segment that is known
        // now cannot have been removed before it was lent.
        let files = self.files.lock();
        let sound = files.lent.iter().filter(|it| !files.damaged.contains(it));
        let listed = sound.filter_map(|&number| {
            let known = files.known.get(&number)?;
            let segment = ListedSegment {
                number,
                bytes: known.bytes,
                owner: known.owner,
            };
            Some((number, segment))
        });
        let segments: BTreeMap<u64, ListedSegment> = listed.collect();
        runs.retain(|(_, run)| segments.contains_key(&run.file));
        (runs, segments)
    }

    /// Gives the lent segments to the successor, which has come into force.
    pub(crate) fn hand_over(&self, successor: &Arc<Self>) {
        if millrace_types::mutant!(KeptSegmentRemoved) {
            return self.lend(Vec::new());
        }
        let given: Vec<_> = {
            let mut files = self.files.lock();
            let lent = files.lent.clone().into_iter();
            lent.filter(|it| files.known.remove(it).is_some()).collect()
        };
        self.lend(Vec::new());
        // A copy must not replace a linked segment between the two steps of `note_listed`.
        let names = self.dir.links().lock_names();
        for number in &given {
            let known = successor.files.lock().known.get(number).copied();
            successor.note_listed(*number, known.map_or(0, |known| known.bytes));
        }
        drop(names);
        let pin = successor.pin_these(given);
        *self.given.lock().unwrap_or_else(PoisonError::into_inner) = Some(pin);
    }
}
