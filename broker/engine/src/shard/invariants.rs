//! What holds for a shard after every entry. Debug builds check each step in constant time; the
//! check of the whole state is for tests and the simulator.

use alloc::collections::BTreeMap;

use millrace_types::{Elapsed, Offset, Wall};

use super::{Changes, Shard};
use crate::codec::DecodeError;

/// Values before an entry. All but the last only grow.
#[derive(Clone, Copy)]
pub(super) struct Watermarks {
    wall: Wall,
    elapsed: Elapsed,
    held_end: Offset,
    outbox_numbers: (u64, u64),
    loose_messages: u64,
}

impl Shard {
    /// Checks the whole state: it passes the checks of a restore, each index and counter is what a
    /// restore computes, and the stored sums and references agree with what they count.
    ///
    /// # Errors
    /// The first contradiction.
    pub fn check_invariants(&self) -> Result<(), DecodeError> {
        let wrong = |what| Err(DecodeError::Inconsistent(what));
        if Self::restore(&self.snapshot())? != *self {
            return wrong("a computed field differs from what a restore computes");
        }
        if !self.outbox.adds_up() {
            return wrong("the sums of the outbox do not add up");
        }
        if !self.delays.adds_up() {
            return wrong("the bytes of delayed messages do not add up");
        }
        if self.balance().values().any(|it| it.unaccounted() != 0) {
            return wrong("the balance of a namespace does not add up");
        }
        let bodies = self.last_values.bodies().chain(self.clients.bodies());
        let mut references = BTreeMap::new();
        for body in bodies
            .chain(self.outbox.bodies())
            .chain(self.delays.bodies())
            .chain(self.copies.lanes.bodies())
        {
            *references.entry(body).or_insert(0) += 1;
        }
        if !self.held.references().eq(references) {
            return wrong("the references of held bodies differ from their users");
        }
        Ok(())
    }

    pub(super) fn watermarks(&self) -> Watermarks {
        Watermarks {
            wall: self.wall(),
            elapsed: self.stamp.elapsed,
            held_end: self.held.end(),
            outbox_numbers: self.outbox.next_numbers(),
            loose_messages: self.loose_messages(),
        }
    }

    pub(super) fn assert_step(&self, before: Watermarks, changes: &mut Changes) {
        let after = self.watermarks();
        debug_assert!(after.wall >= before.wall, "wall time goes back");
        debug_assert!(after.elapsed >= before.elapsed, "shard time goes back");
        debug_assert!(after.held_end >= before.held_end, "held offsets go back");
        let (old, new) = (before.outbox_numbers, after.outbox_numbers);
        debug_assert!(new.0 >= old.0 && new.1 >= old.1, "outbox numbers go back");
        debug_assert!(self.held.is_settled(), "bodies without a reference stay");
        changes.explain(before.loose_messages, after.loose_messages);
        debug_assert!(
            changes.unexplained == 0 || !self.balances.is_open(),
            "{} messages have vanished without a cause",
            changes.unexplained.cast_signed()
        );
    }
}

#[cfg(test)]
mod tests {
    use millrace_types::ShardId;

    use super::*;

    #[test]
    fn a_counter_that_has_drifted_is_found() {
        let mut shard = Shard::new(ShardId::new(1));
        assert_eq!(shard.check_invariants(), Ok(()));
        shard.dedup_ids += 1;
        let found = shard.check_invariants().unwrap_err();
        assert!(matches!(found, DecodeError::Inconsistent(it) if it.contains("computed")));
    }

    #[test]
    fn a_body_that_nothing_uses_is_found() {
        let (mut shard, mut changes) = (Shard::new(ShardId::new(1)), Changes::default());
        let body = shard.held.append([7], &mut changes);
        shard.held.hold(body);
        shard.held.drop_unheld(body..body.plus(1), &mut changes);
        let found = shard.check_invariants().unwrap_err();
        assert!(matches!(found, DecodeError::Inconsistent(it) if it.contains("references")));
    }
}
