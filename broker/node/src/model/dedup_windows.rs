//! Warns of queues and partitions that get more dedup ids than they can remember for their whole
//! window. At the limit, they refuse messages with new ids, perhaps for as long as the window. The
//! warning comes earlier, in the log and as a problem of the object.

use std::collections::BTreeMap;

use millrace_engine::{DEDUP_IDS_MAX, DedupReach};
use millrace_types::{Address, LogId};
use parking_lot::{Mutex, MutexGuard};

use super::facts::Problem;

/// A warning begins at this number of ids, and ends below `OVER_BELOW`.
pub(crate) const TOLD_FROM: usize = DEDUP_IDS_MAX / 5 * 4;
const OVER_BELOW: usize = DEDUP_IDS_MAX / 5 * 3;

/// Warnings by queue or partition, for the shards that this node leads.
#[derive(Debug, Default)]
pub(crate) struct DedupWindows(Mutex<BTreeMap<LogId, Problem>>);

impl DedupWindows {
    /// Checks the dedup ids of a queue or partition. Returns whether to check again later.
    pub(crate) fn look(&self, address: &Address, log: LogId, reach: DedupReach) -> bool {
        let mut problems = self.lock();
        if reach.ids < OVER_BELOW {
            problems.remove(&log);
            return false;
        }
        let Some(fits_ms) = reach.window_ms_max() else {
            problems.remove(&log);
            return true;
        };
        // Keep the first text, so that watchers of the object see no meaningless changes.
        if reach.ids < TOLD_FROM || problems.contains_key(&log) {
            return true;
        }
        let [covered, window, fits] =
            [reach.covered_ms, reach.window_ms, fits_ms].map(|ms| ms / 1_000);
        let message = format!(
            "{} of at most {DEDUP_IDS_MAX} dedup ids are in use for the last {covered} s; with so \
             many, they cover {fits} s of its dedup.window of {window} s, and then messages with \
             new ids are refused",
            reach.ids
        );
        tracing::warn!(%address, %log, ids = reach.ids, ids_max = DEDUP_IDS_MAX,
            covered_seconds = fits, window_seconds = window,
            "dedup ids come too fast for dedup.window; at their limit, messages with new ids are \
             refused");
        let reason = "DedupWindowNotCovered".to_owned();
        problems.insert(log, Problem { reason, message });
        true
    }

    /// Removes the warning: another node leads the log now, or it is gone.
    pub(crate) fn forget(&self, log: LogId) {
        self.lock().remove(&log);
    }

    /// The first warning for any of these logs.
    pub(crate) fn problem(&self, logs: impl IntoIterator<Item = LogId>) -> Option<Problem> {
        let problems = self.lock();
        logs.into_iter().find_map(|log| problems.get(&log).cloned())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<LogId, Problem>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_window_that_cannot_be_covered_is_a_problem_until_there_are_fewer_ids() {
        let (windows, log) = (DedupWindows::default(), LogId::new(1));
        let look = |ids, covered_ms, window_ms| {
            let reach = DedupReach {
                ids,
                covered_ms,
                window_ms,
            };
            let again = windows.look(&"queue/test/a".parse().unwrap(), log, reach);
            (again, windows.problem([log]))
        };
        // There are many ids, but they still reach back over the whole window, so there is no
        // warning.
        assert_eq!(look(450_000, HOUR_MS, HOUR_MS), (true, None));

        let (again, problem) = look(400_000, 4 * HOUR_MS, 168 * HOUR_MS);
        let problem = problem.expect("a problem");
        assert!(
            again && problem.message.contains("cover 18000 s"),
            "{problem:?}"
        );

        assert_eq!(look(200_000, HOUR_MS, 168 * HOUR_MS), (false, None));
    }
}
