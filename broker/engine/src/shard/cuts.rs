//! Remembers the latest cuts in a shard's log. A shard that remembers a cut has every entry before
//! it, so its offsets stand for the same messages as in that cut's backup. A shard that was put
//! back to an earlier state does not remember it, and may have given these offsets again.

use super::Shard;
use crate::outcome::Outcome;

/// Upper bound of the cuts that a shard remembers: those of three days at one every five minutes.
/// A backup that builds on an older one sends the whole shard.
pub const CUTS_MAX: usize = 1_024;

impl Shard {
    /// The ids of the latest cuts, the newest at the end.
    #[must_use]
    pub fn cuts(&self) -> &[u64] {
        &self.cuts
    }

    /// Applies `Command::Cut`.
    pub(super) fn note_cut(&mut self, id: Option<u64>) -> Outcome {
        self.cuts.extend(id);
        let forgotten = self.cuts.len().saturating_sub(CUTS_MAX);
        self.cuts.drain(..forgotten);
        Outcome::Done
    }
}
