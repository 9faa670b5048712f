//! Commands that this replica has proposed and not applied yet, with their callers.

use std::collections::VecDeque;

use bytes::Bytes;
use millrace_types::{LogIndex, Term};

/// Commands in the order in which they were proposed. `E` is returned to the proposer when the
/// command is applied.
#[derive(Debug)]
pub(crate) struct Proposed<E> {
    /// Sorted by index.
    waiting: VecDeque<PendingProposal<E>>,
    /// Size of all commands.
    bytes: u64,
}

#[derive(Debug)]
struct PendingProposal<E> {
    index: LogIndex,
    term: Term,
    /// Size of the entry for its first command; 0 for the others.
    bytes: u64,
    entry: E,
    /// The command's own records, if it shares its entry with others.
    records: Option<Bytes>,
}

impl<E> Default for Proposed<E> {
    fn default() -> Self {
        Self {
            waiting: VecDeque::new(),
            bytes: 0,
        }
    }
}

impl<E> Proposed<E> {
    pub(crate) fn len(&self) -> u64 {
        self.waiting.len() as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Size of all headers and bodies.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a command that the log has accepted at this index and term.
    pub(super) fn push(
        &mut self,
        (index, term): (LogIndex, Term),
        bytes: u64,
        entry: E,
        records: Option<Bytes>,
    ) {
        self.bytes += bytes;
        self.waiting.push_back(PendingProposal {
            index,
            term,
            bytes,
            entry,
            records,
        });
    }

    /// Takes the first command if its index and term are before `place`. Another entry was
    /// committed in its place.
    pub(super) fn take_before(&mut self, place: (LogIndex, Term)) -> Option<E> {
        Some(self.take_if(|waiting| waiting < place)?.entry)
    }

    /// Takes the first command if it has this index and term, with its records if it shares its
    /// entry.
    pub(crate) fn take_at(&mut self, place: (LogIndex, Term)) -> Option<(E, Option<Bytes>)> {
        let first = self.take_if(|waiting| waiting == place)?;
        Some((first.entry, first.records))
    }

    fn take_if(
        &mut self,
        is_it: impl FnOnce((LogIndex, Term)) -> bool,
    ) -> Option<PendingProposal<E>> {
        let first = self.waiting.pop_front_if(|w| is_it((w.index, w.term)))?;
        self.bytes -= first.bytes;
        Some(first)
    }

    /// Takes all commands after this index.
    pub(super) fn take_beyond(&mut self, index: LogIndex) -> Vec<E> {
        let known = self.waiting.partition_point(|w| w.index <= index);
        let beyond = self.waiting.split_off(known);
        self.bytes = self.waiting.iter().map(|waiting| waiting.bytes).sum();
        beyond.into_iter().map(|waiting| waiting.entry).collect()
    }

    pub(super) fn take_all(&mut self) -> Vec<E> {
        self.bytes = 0;
        self.waiting.drain(..).map(|w| w.entry).collect()
    }

    /// The commands of a term after `after`, up to and including `upto`.
    pub(super) fn between(
        &mut self,
        after: LogIndex,
        upto: LogIndex,
        term: Term,
    ) -> impl Iterator<Item = &mut E> {
        let from = self.waiting.partition_point(|w| w.index <= after);
        let to = self.waiting.partition_point(|w| w.index <= upto);
        self.waiting
            .range_mut(from..to)
            .filter(move |waiting| waiting.term == term)
            .map(|waiting| &mut waiting.entry)
    }
}
