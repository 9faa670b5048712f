//! Passes commands to the last values of a shard.

use super::{Changes, Shard};
use crate::last_values::{LastValueChange, LastValueTable, ValueContext};
use crate::outcome::Outcome;

impl Shard {
    /// The last values whose subjects hash to this shard.
    #[must_use]
    pub const fn last_values(&self) -> &LastValueTable {
        &self.last_values
    }

    /// Applies `Command::LastValues`.
    #[inline(never)]
    pub(super) fn change_values(
        &mut self,
        change: Option<&LastValueChange>,
        changes: &mut Changes,
    ) -> Outcome {
        let context = ValueContext {
            stamp: self.stamp,
            skip: self.guard.skip,
            held: &mut self.held,
            changes,
        };
        change.map_or(Outcome::Done, |it| self.last_values.apply(it, context))
    }
}
