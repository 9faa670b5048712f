//! Decides when a shard makes a checkpoint. [`CheckpointPlan`] does no I/O: it only counts what was
//! applied since the last checkpoint.

use std::time::{Duration, Instant};

use millrace_storage::{Pressure, Reclaim, Store};
use millrace_types::LogIndex;

/// Delay after a failed checkpoint, for example on a full disk. Disk space is freed slowly, and
/// each attempt writes.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Time after a discard until a shard that reaches no threshold makes a checkpoint to free the
/// space. It is this much longer for each `FREE_STATE_BYTES` of state, which has to be written.
const FREE_AFTER: Duration = Duration::from_secs(30);
/// The same while the disk is short.
const SHORT_FREE_AFTER: Duration = Duration::from_secs(5);
const FREE_STATE_BYTES: u64 = 16 << 20;
/// A shard with fewer bytes in segments makes no such checkpoint.
const FREE_DISK_BYTES_MIN: u64 = 256 << 10;
/// A link's copies cause a checkpoint at this size, and at no less than so many times the state.
const COPIES_BYTES: u64 = 8 << 20;
const COPIES_PER_STATE: u64 = 8;

/// Thresholds for a checkpoint. Reaching any of them is enough.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thresholds {
    /// Size of the journal records since the last checkpoint.
    pub(crate) journal_bytes: u64,
    /// Number of entries since the last checkpoint. Commands that share one count each.
    pub(crate) entries: u64,
    /// Size of the message bodies in memory.
    pub(crate) resident_bytes: u64,
}

/// The schedule of one shard's checkpoints.
#[derive(Debug)]
pub(crate) struct CheckpointPlan {
    thresholds: Thresholds,
    covered: LogIndex,
    journal_bytes: u64,
    /// Commands since the start of the last checkpoint that were not the first of their entry.
    joined: u64,
    /// Start of the running checkpoint, and `journal_bytes` at that time.
    running: Option<(Instant, u64)>,
    not_before: Option<Instant>,
    /// Since when dead bytes in segments have waited for a checkpoint.
    discarded_at: Option<Instant>,
}

impl CheckpointPlan {
    /// A plan whose last checkpoint covers all entries up to `covered`. After it, the journal has
    /// `journal_bytes` of entries.
    pub(crate) const fn new(thresholds: Thresholds, covered: LogIndex, journal_bytes: u64) -> Self {
        Self {
            thresholds,
            covered,
            journal_bytes,
            joined: 0,
            running: None,
            not_before: None,
            discarded_at: None,
        }
    }

    /// Counts an applied entry.
    pub(crate) const fn applied(&mut self, bytes: u64) {
        self.journal_bytes += bytes;
    }

    /// Lets the messages that a link has copied in that entry count several times. No consumer
    /// takes them, so keeping them in memory saves no write.
    pub(crate) fn copied(&mut self, bytes: u64, state_bytes: u64) {
        let due = COPIES_BYTES.max(state_bytes.saturating_mul(COPIES_PER_STATE));
        let weight = (self.thresholds.journal_bytes / due).clamp(1, 8);
        self.journal_bytes += bytes * (weight - 1);
    }

    /// Counts a further command of that entry.
    pub(crate) const fn applied_joined(&mut self) {
        self.joined += 1;
    }

    /// Whether to make a checkpoint now.
    pub(crate) fn is_due(&self, applied: LogIndex, resident_bytes: u64, now: Instant) -> bool {
        let since = applied.get() - self.covered.get();
        let Thresholds {
            journal_bytes,
            entries,
            resident_bytes: resident,
        } = self.thresholds;
        let enough = since + self.joined >= entries
            || self.journal_bytes >= journal_bytes
            || (since > 0 && resident_bytes >= resident);
        enough && self.is_possible(applied, now)
    }

    /// Whether a checkpoint can be made now: none is running, there are new entries, and no recent
    /// attempt failed.
    pub(crate) fn is_possible(&self, applied: LogIndex, now: Instant) -> bool {
        applied > self.covered && self.may_start(now)
    }

    fn may_start(&self, now: Instant) -> bool {
        self.running.is_none() && self.not_before.is_none_or(|not_before| not_before <= now)
    }

    /// Whether to make a checkpoint only to free space. It needs no new entries.
    pub(crate) fn is_reclaim_due(
        &mut self,
        reclaim: Reclaim,
        pressure: Pressure,
        state_bytes: u64,
        now: Instant,
    ) -> bool {
        if !self.may_start(now) {
            return false;
        }
        let periods = u32::try_from(1 + state_bytes / FREE_STATE_BYTES).unwrap_or(u32::MAX);
        let wait = match (reclaim, pressure.is_short) {
            (Reclaim::Never, _) | (Reclaim::IfShort, false) => {
                self.discarded_at = None;
                return false;
            }
            (Reclaim::Now, _) => Duration::from_secs(state_bytes / FREE_STATE_BYTES),
            (Reclaim::Later | Reclaim::IfShort, true) => SHORT_FREE_AFTER * periods,
            (Reclaim::Later, false) => FREE_AFTER * periods,
        };
        now.saturating_duration_since(*self.discarded_at.get_or_insert(now)) >= wait
    }

    /// Notes that a checkpoint has begun.
    pub(crate) const fn started(&mut self, pressure: Pressure, now: Instant) {
        self.running = Some((now, self.journal_bytes));
        self.joined = 0;
        // On a short disk any entry causes a checkpoint, which is no sign of traffic.
        if pressure.is_quiet || !pressure.is_short {
            self.discarded_at = None;
        }
    }

    /// Notes that a checkpoint has succeeded. Returns when it began.
    pub(crate) fn finished(&mut self, covered: LogIndex) -> Option<Instant> {
        self.covered = covered;
        let (since, bytes) = self.running.take()?;
        self.journal_bytes -= bytes;
        Some(since)
    }

    /// Notes that a checkpoint has failed.
    pub(crate) fn failed(&mut self, now: Instant) {
        self.running = None;
        self.not_before = Some(now + RETRY_AFTER);
    }

    /// Starts over after a snapshot has replaced the state. The snapshot counts as a checkpoint.
    pub(crate) const fn restarted(&mut self, covered: LogIndex) {
        self.covered = covered;
        self.journal_bytes = 0;
        self.joined = 0;
        self.running = None;
        self.not_before = None;
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The last entry that a checkpoint covers.
    pub(crate) const fn covered(&self) -> LogIndex {
        self.covered
    }
}

/// What a shard has to do about the dead bytes of its store.
pub(crate) fn reclaim_of(store: &Store) -> Reclaim {
    match store.disk_bytes() >= FREE_DISK_BYTES_MIN {
        true => store.reclaim(),
        false => Reclaim::Never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLDS: Thresholds = Thresholds {
        journal_bytes: 100,
        entries: 10,
        resident_bytes: 1_000,
    };

    fn plan() -> CheckpointPlan {
        CheckpointPlan::new(THRESHOLDS, LogIndex::new(5), 0)
    }

    #[test]
    fn bytes_entries_or_memory_make_a_checkpoint_due() {
        let now = Instant::now();
        let (few, many) = (LogIndex::new(6), LogIndex::new(15));
        assert!(!plan().is_due(few, 0, now));
        assert!(plan().is_due(many, 0, now));
        assert!(plan().is_due(few, 1_000, now));
        let mut plan = plan();
        plan.applied(100);
        assert!(plan.is_due(few, 0, now));
    }

    #[test]
    fn copies_make_a_checkpoint_due_early_unless_the_state_is_large() {
        let (next, now) = (LogIndex::new(6), Instant::now());
        for (bytes, state_bytes, is_due) in [(7, 0, false), (8, 0, true), (8, 4, false)] {
            let mut plan = plan();
            plan.thresholds.journal_bytes = 64 << 20;
            plan.applied(bytes << 20);
            plan.copied(bytes << 20, state_bytes << 20);
            assert_eq!(plan.is_due(next, 0, now), is_due, "{bytes} {state_bytes}");
        }
    }

    #[test]
    fn nothing_new_needs_no_checkpoint() {
        let now = Instant::now();
        assert!(!plan().is_due(LogIndex::new(5), 5_000, now));
        assert!(!plan().is_possible(LogIndex::new(5), now));
    }

    #[test]
    fn what_came_while_one_was_made_counts_for_the_next() {
        let now = Instant::now();
        let mut plan = plan();
        plan.applied(150);
        plan.started(Pressure::default(), now);
        plan.applied(70);
        assert!(!plan.is_due(LogIndex::new(99), 0, now));
        plan.finished(LogIndex::new(20));
        assert!(!plan.is_due(LogIndex::new(21), 0, now));
        plan.applied(30);
        assert!(plan.is_due(LogIndex::new(22), 0, now));
    }

    #[test]
    fn dead_bytes_wait_longer_with_a_large_state_and_less_on_a_short_disk() {
        let now = Instant::now();
        for (reclaim, is_short, state_bytes, expected) in [
            (Reclaim::Later, false, 0, Some(30)),
            (Reclaim::Later, false, FREE_STATE_BYTES, Some(60)),
            (Reclaim::Now, false, 0, Some(0)),
            (Reclaim::IfShort, false, 0, None),
            (Reclaim::IfShort, true, 0, Some(5)),
            (Reclaim::Never, true, 0, None),
        ] {
            let (mut plan, mut pressure) = (plan(), Pressure::default());
            pressure.is_short = is_short;
            let due = (0..100).find(|seconds| {
                let now = now + Duration::from_secs(*seconds);
                plan.is_reclaim_due(reclaim, pressure, state_bytes, now)
            });
            assert_eq!(due, expected, "{reclaim:?}, {pressure:?}");
        }
    }

    #[test]
    fn a_full_disk_is_tried_again_later() {
        let now = Instant::now();
        let mut plan = plan();
        plan.applied(500);
        plan.started(Pressure::default(), now);
        plan.failed(now);
        assert!(!plan.is_due(LogIndex::new(9), 0, now));
        assert!(plan.is_due(LogIndex::new(9), 0, now + RETRY_AFTER));
    }
}
