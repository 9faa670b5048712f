//! Recovery of a shard that has lost a majority of its members for good. By order of an
//! administrator, it continues with this replica as its only member.

use bytes::Bytes;
use millrace_types::{LogIndex, Term};

use super::Replica;
use crate::change::{self, Change};
use crate::entry::{Entry, EntryKind};
use crate::error::StepError;
use crate::members::{Member, Seat};
use crate::message::{Message, Payload};

/// Number of terms that a recovery skips, because lost members may have used them.
pub const TERMS_SKIPPED: u64 = 1_000;

impl Replica {
    /// Removes all other members and commits everything that this replica has. The others have not
    /// agreed to that: if a majority of them still exists, they go on with another history. Returns
    /// the members that are removed; none if this replica votes alone already. The header of a
    /// command can be given, which is committed with the change and before any later command.
    ///
    /// For the replica it looks as if another member had been elected, had committed this replica's
    /// log, and had then removed all members but this one.
    ///
    /// # Errors
    /// If the replica has too many entries to apply, or is not a member. Nothing has changed then.
    pub fn go_on_alone(&mut self, command: Option<Bytes>) -> Result<Vec<Member>, StepError> {
        let own = self.id();
        let others: Vec<Member> = self.members.iter().filter(|it| it.replica != own).collect();
        let Some(from) = others.first().map(|member| member.replica) else {
            return Ok(others);
        };
        let term = Term::new(self.status().term.get() + TERMS_SKIPPED);
        let prev = self.last_mark();
        let entries = self.removals_of_others(&others, command, prev.index, term);
        let commit = entries.last().map_or(prev.index, |entry| entry.index);
        self.step(Message {
            from,
            to: own,
            term,
            payload: Payload::Append {
                prev,
                commit,
                entries,
                receipt: false,
            },
        })?;
        Ok(others)
    }

    /// The entries that leave this replica alone. Members change one by one, because a change of
    /// several voters at once needs the agreement of those that leave.
    fn removals_of_others(
        &self,
        others: &[Member],
        command: Option<Bytes>,
        after: LogIndex,
        term: Term,
    ) -> Vec<Entry> {
        let own = self.id();
        let mut headers = vec![(EntryKind::Lead, Bytes::new())];
        // The command comes before the change of members, because a crash may keep only the first
        // entries.
        headers.extend(command.map(|header| (EntryKind::Command, header)));
        if self.members.is_joint() {
            // Completes the change that is in progress.
            headers.push((EntryKind::Members, Bytes::new()));
        }
        let mut changes = Vec::new();
        let seat = self.members.find(own).map(|member| member.seat);
        if matches!(seat, Some(Seat::Learner | Seat::Demoting)) {
            changes.push(Change::Promote { replica: own });
        }
        let remove = |member: &Member| Change::Remove {
            replica: member.replica,
        };
        let leaves = |member: &&Member| member.seat != Seat::Leaving;
        changes.extend(others.iter().filter(leaves).map(remove));
        let encoded = changes.iter().map(|one| change::encode(&[*one]));
        headers.extend(encoded.map(|header| (EntryKind::Members, header)));
        let mut index = after;
        let entry = |(kind, header)| {
            index = index.next();
            Entry {
                term,
                index,
                kind,
                header,
                body: Bytes::new(),
            }
        };
        headers.into_iter().map(entry).collect()
    }
}
