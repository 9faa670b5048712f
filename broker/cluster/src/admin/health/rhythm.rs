//! Learns how long the clients of one object usually stay silent, so that a poller, a slow
//! committer or a long job is not taken for a fault. Pure.

use millrace_types::Wall;

use super::observation::SampleTime;
use super::timing::Timing;

/// Number of the pauses that are remembered.
const PAUSES_MAX: usize = 8;
/// A wait is remembered for so many times its length, so that two outages make no habit.
const WAIT_MEMORY: u64 = 4;

/// The last long waits that have ended by themselves: the length and the end of each.
#[derive(Clone, Debug, Default)]
pub(super) struct EndedWaits(Vec<(u64, Wall)>);

impl EndedWaits {
    pub(super) fn add(&mut self, since: Wall, time: &SampleTime) {
        let length = time.now.millis_since(since);
        if length > time.timing.quiet {
            self.0.push((length, time.now));
            self.0.drain(..self.0.len().saturating_sub(PAUSES_MAX));
        }
    }

    /// Twice the longest wait that has occurred twice of late, or 0.
    pub(super) fn allowance_ms(&self, now: Wall) -> u64 {
        let is_recent = |it: &&(u64, Wall)| now.millis_since(it.1) < WAIT_MEMORY * it.0;
        let mut lengths = Vec::from_iter(self.0.iter().filter(is_recent).map(|it| it.0));
        lengths.sort_unstable();
        2 * lengths.into_iter().nth_back(1).unwrap_or(0)
    }
}

/// The pauses between signs of one kind, such as settlements.
#[derive(Clone, Debug, Default)]
pub(super) struct Rhythm {
    /// Since when a sign is expected, and has not come.
    silent_since: Option<Wall>,
    /// The last pauses that were longer than [`Timing::quiet`], the oldest first.
    pauses_ms: Vec<u64>,
    /// The time of the samples with a sign since the last of these pauses.
    steady_ms: u64,
}

impl Rhythm {
    pub(super) fn add_sign(&mut self, time: &SampleTime) {
        let pause = self
            .silent_since
            .take()
            .map_or(0, |it| time.now.millis_since(it));
        if pause > time.timing.quiet {
            if self.pauses_ms.len() == PAUSES_MAX {
                self.pauses_ms.remove(0);
            }
            self.pauses_ms.push(pause);
            self.steady_ms = 0;
            return;
        }
        self.steady_ms += time.step_ms;
        // A pause that does not recur was an outage.
        let steady = self.steady_ms;
        self.pauses_ms
            .retain(|it| steady < time.timing.growth.max(*it));
    }

    pub(super) fn add_silence(&mut self, time: &SampleTime) {
        self.silent_since
            .get_or_insert(super::earlier(time.now, time.step_ms));
    }

    /// Time in which there is nothing to do is no pause.
    pub(super) const fn add_rest(&mut self) {
        self.silent_since = None;
    }

    /// The longest pause that was seen twice.
    pub(super) fn usual_ms(&self) -> Option<u64> {
        let mut pauses = self.pauses_ms.clone();
        pauses.sort_unstable();
        pauses.into_iter().nth_back(1)
    }

    pub(super) const fn is_steady(&self, timing: Timing) -> bool {
        self.pauses_ms.is_empty() && self.steady_ms >= timing.quiet + timing.hold
    }

    /// The time for which silence is no cause.
    pub(super) fn patience_ms(&self, timing: Timing) -> u64 {
        match self.is_steady(timing) {
            true => timing.quiet,
            false => timing.patience.max(2 * self.usual_ms().unwrap_or(0)),
        }
    }

    /// True during a silence that is no cause yet.
    pub(super) fn is_pausing(&self, time: &SampleTime) -> bool {
        let timing = time.timing;
        timing.is_within(self.patience_ms(timing), self.silent_since, time.now)
    }
}
