//! The state on disk from which a replica starts.

use bytes::Bytes;
use millrace_types::LogIndex;
use serde::{Deserialize, Serialize};

use super::entry::{Entry, EntryKind, Mark};
use super::error::{MembersError, OpenError};
use super::members::Members;
use super::options::NUMBER_MAX;
use super::output::HardState;

/// Position and members of a state of the shard, to which later entries can be applied: a
/// checkpoint on disk, or a snapshot on its way to another replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The last entry that the state includes.
    pub mark: Mark,
    /// The members after that entry.
    pub members: Members,
}

impl Point {
    pub(crate) fn encode(&self) -> Bytes {
        Bytes::from(postcard::to_vec(self).expect("a point is plain data"))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, impl std::error::Error> {
        postcard::from_bytes(bytes)
    }
}

/// Recovered entries that are already applied and not kept in memory, reduced to what the replica
/// still needs: their terms and the membership changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Passed {
    /// First entry of each term, ascending.
    pub(crate) terms: Vec<Mark>,
    /// The membership changes among the entries.
    pub(crate) changes: Vec<Entry>,
    last: Mark,
    count: u64,
}

impl Passed {
    /// Adds the next entry. The caller adds them in the order of the log.
    pub fn add(&mut self, entry: &Entry) {
        let term = self.terms.last().map(|mark| mark.term);
        if term != Some(entry.term) {
            self.terms.push(entry.mark());
        }
        if entry.kind == EntryKind::Members {
            self.changes.push(entry.clone());
        }
        self.last = entry.mark();
        self.count += 1;
    }

    /// Position of the last entry; `None` if there are no entries.
    #[must_use]
    pub fn last(&self) -> Option<Mark> {
        (self.count > 0).then_some(self.last)
    }

    /// Checks that the entries follow `point` without a gap and that their terms do not decrease.
    fn check(&self, point: Mark) -> Result<(), OpenError> {
        let Some(first) = self.terms.first() else {
            return Ok(());
        };
        let (after, next) = (point.index, first.index);
        let dense = next.get() + (self.count - 1) == self.last.index.get();
        if next != after.next() || !dense {
            return Err(OpenError::Gap { after, next });
        }
        let mut term = point.term;
        for mark in &self.terms {
            if mark.term < term || mark.term.get() == 0 {
                return Err(OpenError::TermBack { at: mark.index });
            }
            term = mark.term;
        }
        Ok(())
    }
}

/// What a node has found on its disk for one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The last hard state that was written; `None` if none ever was.
    pub hard_state: Option<HardState>,
    /// The last checkpoint or installed snapshot, whichever is later.
    pub point: Point,
    /// Entries after `point` that are applied and not kept in memory.
    pub passed: Passed,
    /// Entries after `passed`, or after `point` if that is empty, without a gap.
    pub entries: Vec<Entry>,
    /// Index of the last entry that the state machine has applied. Not lower than the end of
    /// `point` and `passed`.
    pub applied: LogIndex,
}

impl Recovered {
    /// The state with which all founding members of a shard start. The log begins after an entry
    /// that no replica has. So a replica that joins later cannot start from entries alone, and gets
    /// a snapshot, which contains the members.
    ///
    /// # Errors
    /// If the members are invalid.
    pub fn founding(members: Members) -> Result<Self, MembersError> {
        members.check()?;
        let mark = Mark::new(1, 1);
        Ok(Self {
            point: Point { mark, members },
            applied: mark.index,
            ..Self::default()
        })
    }

    /// Position of the last entry, or of `point` if there are no entries.
    pub(crate) fn last(&self) -> Mark {
        let before = self.passed.last().unwrap_or(self.point.mark);
        self.entries.last().map_or(before, Entry::mark)
    }

    /// Checks that the parts fit together.
    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let mut last = self.point.mark;
        if last.index.get() > NUMBER_MAX || (last.index.get() == 0) != (last.term.get() == 0) {
            return Err(OpenError::Point { mark: last });
        }
        let empty = self.point.members.is_empty();
        let has_entries = self.passed.count > 0 || !self.entries.is_empty();
        if empty && (last != Mark::default() || has_entries) {
            return Err(OpenError::Members(MembersError::NoVoter));
        }
        if !empty {
            self.point.members.check()?;
        }
        self.passed.check(last)?;
        last = self.passed.last().unwrap_or(last);
        let first = last.index;
        for entry in &self.entries {
            let (after, next) = (last.index, entry.index);
            if next.get() > NUMBER_MAX || next != after.next() {
                return Err(OpenError::Gap { after, next });
            }
            if entry.term < last.term || entry.term.get() == 0 {
                return Err(OpenError::TermBack { at: next });
            }
            if !entry.is_well_formed() {
                return Err(OpenError::Shape { at: next });
            }
            last = entry.mark();
        }
        let applied = self.applied;
        if applied < first || applied > last.index {
            let last = last.index;
            return Err(OpenError::Applied {
                applied,
                first,
                last,
            });
        }
        if last.term.get() > NUMBER_MAX {
            return Err(OpenError::Point { mark: last });
        }
        let found = self.hard_state.unwrap_or_default();
        if found.term.get() > NUMBER_MAX {
            return Err(OpenError::Point { mark: last });
        }
        if found.commit > last.index {
            let (commit, last) = (found.commit, last.index);
            return Err(OpenError::Commit { commit, last });
        }
        Ok(())
    }

    /// The hard state from which the replica continues. It is written after the entries, so a crash
    /// may have kept new entries and lost the hard state with their term. The replica then takes
    /// the term of its last entry, without a vote: votes are sent only after they are synced, so it
    /// has given none in that term.
    pub(crate) fn hard_state(&self) -> HardState {
        let term = self.last().term;
        let found = self.hard_state.unwrap_or_default();
        let is_later = term > found.term;
        HardState {
            term: term.max(found.term),
            vote: found.vote.filter(|_| !is_later),
            commit: found.commit.max(self.applied),
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_types::{NodeId, ReplicaId, Term};

    use super::*;

    fn recovered(passed: &[(u64, u64)], kept: &[(u64, u64)]) -> Recovered {
        let entry = |(index, term): &(u64, u64)| Entry {
            term: Term::new(*term),
            index: LogIndex::new(*index),
            kind: EntryKind::Command,
            header: Bytes::from_static(b"command"),
            body: Bytes::new(),
        };
        let members = Members::founders([(ReplicaId::new(1), NodeId::new(1))]).unwrap();
        let mut recovered = Recovered {
            point: Point {
                mark: Mark::new(4, 2),
                members,
            },
            entries: kept.iter().map(entry).collect(),
            ..Recovered::default()
        };
        passed
            .iter()
            .map(entry)
            .for_each(|e| recovered.passed.add(&e));
        recovered.applied = recovered.passed.last().unwrap_or(Mark::new(4, 2)).index;
        recovered
    }

    #[test]
    fn what_was_let_go_stands_between_the_point_and_the_entries() {
        let fine = recovered(&[(5, 2), (6, 3), (7, 3)], &[(8, 3)]);
        assert_eq!(fine.check(), Ok(()));
        assert_eq!(fine.last(), Mark::new(8, 3));
        assert_eq!(fine.passed.terms, [Mark::new(5, 2), Mark::new(6, 3)]);
        let gaps = [
            recovered(&[(6, 2)], &[]),
            recovered(&[(5, 2), (7, 2)], &[]),
            recovered(&[(5, 2)], &[(7, 2)]),
        ];
        for gap in gaps {
            assert!(matches!(gap.check(), Err(OpenError::Gap { .. })), "{gap:?}");
        }
        let back = recovered(&[(5, 1)], &[]).check();
        assert!(matches!(back, Err(OpenError::TermBack { .. })));
        let mut early = recovered(&[(5, 2), (6, 2)], &[]);
        early.applied = LogIndex::new(5);
        assert!(matches!(early.check(), Err(OpenError::Applied { .. })));
    }
}
