//! How far links of other clusters have read the logs that this node leads. A source stores nothing
//! about its links, and knows them only by their reads.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_types::{LogId, Offset};
use parking_lot::Mutex;

/// Each link reads at least once a second, so the lowest cursor of this time is the slowest link's.
const LOWEST_OF: Duration = Duration::from_secs(2);
/// A link that has been silent for this long may have been removed.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// By log: the next offset that the slowest link wants, and when it said so.
#[derive(Debug, Default)]
pub(crate) struct LinkCursors(Mutex<BTreeMap<LogId, (Offset, Instant)>>);

impl LinkCursors {
    pub(crate) fn note(&self, cursors: impl Iterator<Item = (LogId, Offset)>, now: Instant) {
        let mut all = self.0.lock();
        for (log, cursor) in cursors {
            let known = all.entry(log).or_insert((cursor, now));
            if cursor <= known.0 || now >= known.1 + LOWEST_OF {
                *known = (cursor, now);
            }
        }
    }

    pub(crate) fn get(&self, log: LogId, now: Instant) -> Option<Offset> {
        let (cursor, at) = *self.0.lock().get(&log)?;
        (now < at + FORGOTTEN_AFTER).then_some(cursor)
    }

    pub(crate) fn remove(&self, log: LogId) {
        self.0.lock().remove(&log);
    }
}
