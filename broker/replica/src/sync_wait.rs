//! Measures how long a replica waits for its disk, so that a slow sync is not taken for a failed
//! node. All times are in ticks.

/// How long the running sync has taken, and how long a candidate's own vote took to be synced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SyncWait {
    /// Ticks without a completed sync after which the disk counts as hanging.
    ticks_max: usize,
    /// Ticks with unsynced writes since the last completed sync.
    ticks: usize,
    /// The term in which this replica was last a candidate.
    term: u64,
    /// Ticks that this election may take beyond its timeout.
    extension: usize,
}

impl SyncWait {
    pub(crate) const fn new(ticks_max: usize) -> Self {
        Self {
            ticks_max,
            ticks: 0,
            term: 0,
            extension: 0,
        }
    }

    /// Counts a tick in which writes were not synced.
    pub(crate) const fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
    }

    /// Notes that a sync has returned.
    pub(crate) const fn synced(&mut self) {
        self.ticks = 0;
    }

    /// True if the disk has synced nothing for so long that the replica is of no use to a leader.
    pub(crate) const fn hangs(&self) -> bool {
        self.ticks > self.ticks_max
    }

    /// Counts a tick in which a candidate's own vote was not synced, and extends its election by
    /// two: a voter with a similar disk has to finish its running sync, and then sync its vote.
    pub(crate) fn extend_election(&mut self, term: u64) {
        if std::mem::replace(&mut self.term, term) != term {
            self.extension = 0;
        }
        self.extension = (self.extension + 2).min(self.ticks_max.saturating_mul(2));
    }

    /// Uses up one tick of the extension of the election in `term`. False if none is left.
    pub(crate) const fn take_extension(&mut self, term: u64) -> bool {
        let is_left = self.term == term && self.extension > 0;
        if is_left {
            self.extension -= 1;
        }
        is_left
    }
}
