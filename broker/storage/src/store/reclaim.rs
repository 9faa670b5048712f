//! Decides which segments a checkpoint gives up: their live data is copied, and the files are
//! removed. Also says whether another checkpoint would free more.
//!
//! | a segment goes | if less than this is alive |
//! |---|---|
//! | at any checkpoint | 1/3 |
//! | on a quiet shard that takes more than twice its live bytes | 1/2 |
//! | on a short disk | 7/8; 63/64 if the shard is quiet |
//!
//! A segment with bodies that compaction has removed goes however much of it is alive. A copy takes
//! space from the disk's reserve only if the same checkpoint gives it back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

use super::Store;
use super::log::Log;
use super::segment::SEGMENT_BYTES_MAX;
use super::usage::{LiveBytes, Usage};
use crate::links::LINKED_PERCENT_MIN;

/// A segment with at most this many dead bytes stays: they are not worth another file.
const SPARED_BYTES_MAX: u64 = 32 << 10;
/// Upper bound of the bytes that a checkpoint of a busy shard copies, unless the first segment has
/// more, and of those that it reads to measure runs. This is about what it writes anyway.
const BUSY_BYTES_MAX: u64 = 16 << 20;
/// The same for a checkpoint that is made to free space.
const EAGER_BYTES_MAX: u64 = SEGMENT_BYTES_MAX;
/// The same for segments with thinned bodies, in addition: two whole segments.
const THINNED_BYTES_MAX: u64 = 2 * SEGMENT_BYTES_MAX;
/// A segment stops growing at the size of the disk's reserve, so that its copy fits there, but not
/// below this size.
const CLOSED_BYTES_MIN: u64 = 4 << 20;

/// How urgently a checkpoint has to free space.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pressure {
    /// Dead bytes have waited for a while, and traffic has not removed them.
    pub is_quiet: bool,
    /// Publishes are refused for lack of disk space.
    pub is_short: bool,
    /// The free space below which they are.
    pub reserve_bytes: u64,
}

/// When another checkpoint is worth making for the sake of disk space, even without new entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reclaim {
    /// It would free nothing.
    #[default]
    Never,
    /// There are dead bytes that only a short disk gives up.
    IfShort,
    /// Messages were discarded, or a copy was put off.
    Later,
    /// The last checkpoint has left work for the next one.
    Now,
}

/// What the last checkpoint has left.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Leftover {
    reclaim: Reclaim,
    /// The free space that was lacking for the smallest copy, if none fitted.
    lacking_bytes: Option<u64>,
}

/// Segments that are given up.
pub(super) struct Victims {
    pub(super) numbers: BTreeSet<u64>,
    /// Upper bound of the bytes of short runs that may be joined besides.
    pub(super) join_bytes_max: u64,
}

/// A segment with live data and without known damage.
struct Candidate {
    bytes: u64,
    /// With the most that a retained journal file can add.
    footprint: u64,
    /// Its space is free as soon as it is not listed: it is neither linked nor pinned.
    frees_at_once: bool,
    is_thinned: bool,
}

type Candidates = BTreeMap<u64, Candidate>;

/// The share of a segment that has to be alive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Threshold {
    Third,
    Half,
    Most,
    NearlyAll,
}

impl Store {
    /// When the next checkpoint is worth making. Meaningless while one is running.
    #[must_use]
    pub fn reclaim(&self) -> Reclaim {
        let left = self.leftover().reclaim;
        match self.has_discarded.load(Ordering::Relaxed) {
            true => left.max(Reclaim::Later),
            false => left,
        }
    }

    /// The free space that the last checkpoint lacked to give up any segment.
    pub(crate) fn lacking_bytes(&self) -> Option<u64> {
        self.leftover().lacking_bytes
    }

    /// Notes that the segments that were chosen have not all been copied.
    pub(super) fn put_off_reclaim(&self) {
        self.leftover().reclaim = Reclaim::Later;
    }

    /// Finds out whether a store that was just opened has space to free.
    pub(super) fn resume_reclaim(&self) {
        let logs = self.all_logs();
        let usage = Usage::of(self, &logs);
        self.leftover().reclaim = outlook(&candidates(self, &logs, &usage), &usage);
    }

    fn leftover(&self) -> MutexGuard<'_, Leftover> {
        self.leftover.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Chooses the segments to give up, and closes them, so that nothing is appended to them.
pub(super) fn choose(store: &Store, logs: &[Arc<Log>], pressure: Pressure) -> Victims {
    let is_eager = pressure.is_quiet || pressure.is_short;
    let mut budget = match is_eager {
        true => EAGER_BYTES_MAX,
        false => BUSY_BYTES_MAX,
    };
    let mut usage = Usage::of(store, logs);
    let mut all = candidates(store, logs, &usage);
    // If the free space cannot be told, a copy that does not fit fails by itself.
    let free = store.dir.free_bytes().unwrap_or(u64::MAX);
    let free = free.saturating_sub(store.memory_bytes() + store.state_bytes());
    let spare = free.saturating_sub(pressure.reserve_bytes);
    let threshold = Threshold::of(pressure, &all, &usage);
    let matters = |number: u64, live: LiveBytes| match all.get(&number) {
        Some(it) if it.is_thinned => live.max > spare,
        found => found.is_some_and(|it| it.is_below(threshold, live.min)),
    };
    let mut has_more = !usage.measure(store, budget, matters);
    let due = due(&all, &usage, Threshold::of(pressure, &all, &usage));
    close(store, &usage, &due, pressure);

    let (mut numbers, mut copied, mut lacking) = (BTreeSet::new(), 0, None);
    let mut thinned_budget = THINNED_BYTES_MAX;
    for &(live, number) in &due {
        let it = &all[&number];
        // The journal and other shards need some of the reserve meanwhile.
        let borrowed = match it.frees_at_once && (is_eager || it.is_thinned) {
            true if numbers.is_empty() => free - free / 8,
            true => free / 2,
            false => 0,
        };
        let left = match it.is_thinned {
            true => &mut thinned_budget,
            false => &mut budget,
        };
        if copied + live <= spare.max(borrowed) && (live <= *left || numbers.is_empty()) {
            (*left, copied) = (left.saturating_sub(live), copied + live);
            numbers.insert(number);
        } else if !numbers.is_empty() {
            has_more = true;
        } else if it.frees_at_once && pressure.is_short {
            lacking.get_or_insert((live + live / 7).saturating_sub(free));
        }
    }
    all.retain(|number, _| !numbers.contains(number));
    *store.leftover() = Leftover {
        reclaim: match has_more {
            true if is_eager => Reclaim::Now,
            false if numbers.len() == due.len() => outlook(&all, &usage),
            _ => Reclaim::Later,
        },
        lacking_bytes: lacking,
    };
    Victims {
        numbers,
        join_bytes_max: budget.min(BUSY_BYTES_MAX).min(spare.saturating_sub(copied)),
    }
}

fn candidates(store: &Store, logs: &[Arc<Log>], usage: &Usage) -> Candidates {
    let (mut thinned, damaged) = (BTreeSet::new(), store.files.lock().damaged.clone());
    for log in logs {
        let mut state = log.lock();
        state.keep_thinned(|run| damaged.contains(&run.file));
        let runs = state.runs.iter().filter(|run| state.is_thinned(run));
        thinned.extend(runs.map(|run| run.file));
    }
    let files = store.files.lock();
    let sound = files.known.iter().filter(|(it, _)| !damaged.contains(it));
    let used = sound.filter(|(number, _)| usage.is_used(**number));
    let described = used.map(|(&number, known)| {
        let is_linked = store.files.source(number).is_some();
        let candidate = Candidate {
            bytes: known.bytes,
            footprint: known.bytes * 100 / if is_linked { LINKED_PERCENT_MIN } else { 100 },
            frees_at_once: !is_linked && !files.is_pinned(number),
            is_thinned: thinned.contains(&number),
        };
        (number, candidate)
    });
    described.collect()
}

/// Live bytes and number of the segments that should go, the cheapest first.
fn due(all: &Candidates, usage: &Usage, threshold: Threshold) -> Vec<(u64, u64)> {
    let mut due = Vec::new();
    for (number, it) in all {
        let live = usage.segments[number].max;
        due.extend((it.is_thinned || it.is_below(threshold, live)).then_some((live, *number)));
    }
    due.sort_unstable();
    due
}

fn close(store: &Store, usage: &Usage, due: &[(u64, u64)], pressure: Pressure) {
    let due: BTreeSet<u64> = due.iter().map(|(_, number)| *number).collect();
    let bytes_max = match pressure.reserve_bytes {
        0 => SEGMENT_BYTES_MAX,
        reserve => reserve.max(CLOSED_BYTES_MIN),
    };
    for (number, known) in &mut store.files.lock().known {
        // A segment without live data is removed anyway, provided that nothing is appended to it.
        known.closed |= due.contains(number) || !usage.is_used(*number) || known.bytes >= bytes_max;
    }
}

/// What checkpoints under more pressure may free of these segments.
fn outlook(all: &Candidates, usage: &Usage) -> Reclaim {
    let has_any = |threshold| {
        let mut all = all.iter();
        all.any(|(number, it)| it.is_below(threshold, usage.segments[number].min))
    };
    if has_any(Threshold::when_quiet(all, usage)) {
        Reclaim::Later
    } else if has_any(Threshold::NearlyAll) {
        Reclaim::IfShort
    } else {
        Reclaim::Never
    }
}

impl Threshold {
    fn of(pressure: Pressure, all: &Candidates, usage: &Usage) -> Self {
        match (pressure.is_short, pressure.is_quiet) {
            (true, true) => Self::NearlyAll,
            (true, false) => Self::Most,
            (false, true) => Self::when_quiet(all, usage),
            (false, false) => Self::Third,
        }
    }

    /// The sums decide, so that a long topic does not copy the segment that retention is removing.
    fn when_quiet(all: &Candidates, usage: &Usage) -> Self {
        let footprint: u64 = all.values().map(|it| it.footprint).sum();
        let live: u64 = all.keys().map(|number| usage.segments[number].min).sum();
        match footprint > 2 * live {
            true => Self::Half,
            false => Self::Third,
        }
    }
}

impl Candidate {
    const fn is_below(&self, threshold: Threshold, live: u64) -> bool {
        let live_min = match threshold {
            Threshold::Third => self.bytes / 3,
            Threshold::Half => self.footprint / 2,
            Threshold::Most => self.bytes / 8 * 7,
            Threshold::NearlyAll => self.bytes / 64 * 63,
        };
        live < live_min && live + SPARED_BYTES_MAX < self.bytes
    }
}
