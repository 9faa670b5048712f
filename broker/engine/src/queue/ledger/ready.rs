//! Walks the ready messages of a queue without order by key.

use millrace_types::Offset;

use super::Ledger;
use crate::queue::aside::{LAST, Rank};

impl Ledger {
    /// The first ready message at or after a place in the order of delivery, suspects included.
    pub(in crate::queue) fn next_ready(&self, from: (Rank, Offset)) -> Option<(Rank, Offset)> {
        let aside = self.aside.as_deref();
        let (rank, first) = from.max((LAST, self.next));
        let skipped = aside.and_then(|it| it.skipped.run_of((), first));
        let plain = skipped.map_or(first, |(start, count)| start.plus(count));
        let all = [
            self.index.returned.from(from).next().map(|it| *it.0),
            self.index.suspects_ranked.from(from).next().map(|it| *it.0),
            aside.and_then(|it| it.waiting.first_from(from)),
            (rank == LAST && plain < self.end).then_some((LAST, plain)),
        ];
        all.into_iter().flatten().min()
    }
}
