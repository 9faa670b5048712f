//! The log of one shard: its Raft replica, and the committed entries that are not applied yet. Does
//! no I/O: records leave through [`Outbound`], and the disk's answer comes back through `synced`.
//!
//! Guarantees: a committed command of this leader finds its caller by index and term, without being
//! decoded again. The caller learns if its command will never be committed. If that is uncertain,
//! the caller learns that the outcome is unknown when this replica loses the leadership. Commands
//! are accepted only while this replica leads and has applied all entries of earlier terms. This
//! module does not interpret commands: they wait in [`Proposed`], which the caller passes to each
//! method that needs them.

mod install;
mod keeping;
mod leader;
mod members;
mod proposed;
mod proposing;
mod received;
mod talk;
mod ticking;

use std::collections::VecDeque;

use bytes::Bytes;
use millrace_replica::{
    Entry, EntryKind, Mark, NotLeader, Point, Read, ReadToken, ReadyNumber, Replica, Role, Seat,
    Status, Write,
};
use millrace_storage::Wanted;
use millrace_types::{LogIndex, Refusal, Term};

use super::worker::outbound::{Outbound, SyncMark};
use crate::disk::records;
use install::{Install, WriteHold};
use keeping::Keeping;
use received::Received;
use talk::Strangers;

pub(crate) use keeping::Keeps;
pub(crate) use proposed::Proposed;

/// The part that this replica plays in its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Applies the entries of another leader, or waits for one.
    Follows,
    /// Has been elected in this term, but still applies entries of earlier terms.
    Elected(Term),
    /// Leads in this term and accepts commands.
    Leads(Term),
}

pub(crate) struct ShardLog {
    replica: Replica,
    standing: Standing,
    /// Committed and synced entries that `next` has not returned yet.
    committed: VecDeque<Entry>,
    /// Index of the last entry that `next` has returned.
    handed: LogIndex,
    strangers: Strangers,
    /// Answers to `read_index` that `take_reads` has not returned yet.
    reads: Vec<Read>,
    /// Whether the replica may have new output.
    news: bool,
    /// Whether a follower needs a checkpoint, to be sent as a snapshot.
    wanted: bool,
    /// The position of the running checkpoint.
    point: Option<Point>,
    install: Install,
    /// Whether the leader may have changed since `moved` was last called.
    moved: bool,
    keeping: Keeping,
    /// Whether members or leadership have changed since `regrouped` was last called.
    regrouped: bool,
    /// Whether this replica's ticks are aligned with those of the worker's other shards.
    in_step: bool,
    /// Whether this process has applied the whole log of a leader while that was in office.
    has_kept_up: bool,
    received: Received,
}

/// The next committed entry.
pub(crate) enum CommittedEntry<E> {
    /// A command that this replica has proposed. If it shares its entry, the caller takes the
    /// others with `Proposed::take_at` before it does anything else.
    Own {
        index: LogIndex,
        term: Term,
        /// The records of a publish.
        body: Bytes,
        /// Size of the entry's header and body.
        bytes: u64,
        /// The command with its caller.
        entry: E,
    },
    /// A command that another leader has proposed, or this node before a restart.
    Others {
        index: LogIndex,
        /// The encoded command.
        header: Bytes,
        /// The records of a publish.
        body: Bytes,
        /// Size of header and body.
        bytes: u64,
    },
    /// An entry without a command.
    Pass {
        /// Index of the entry in the log.
        index: LogIndex,
    },
    /// The entry that begins this replica's term as leader. It has no command. All earlier entries
    /// were returned, and commands are accepted from now on.
    Begin {
        /// Index of the entry in the log.
        index: LogIndex,
    },
    /// A command of this replica that will never be committed.
    Replaced(E),
}

/// Proposals whose outcome is unknown because this replica has lost the leadership.
pub(crate) struct Lost<E>(pub(crate) Vec<E>);

/// A command that was not accepted.
pub(crate) struct NotTaken<E> {
    pub(crate) refusal: Refusal,
    /// The command with its caller.
    pub(crate) entry: E,
}

impl ShardLog {
    /// The log of a replica that was just opened.
    pub(crate) fn new(replica: Replica) -> Self {
        Self {
            handed: replica.applied_to(),
            replica,
            strangers: Strangers::default(),
            standing: Standing::Follows,
            committed: VecDeque::new(),
            reads: Vec::new(),
            news: true,
            wanted: false,
            point: None,
            keeping: Keeping::default(),
            install: Install::None,
            moved: true,
            regrouped: true,
            in_step: true,
            has_kept_up: false,
            received: Received::default(),
        }
    }

    pub(crate) const fn standing(&self) -> Standing {
        self.standing
    }

    /// Whether this replica leads, so that it accepts commands.
    pub(crate) const fn leads(&self) -> bool {
        matches!(self.standing, Standing::Leads(_))
    }

    /// Asks for the index from which on the state includes everything acknowledged until now.
    /// `take_reads` returns the answer.
    ///
    /// # Errors
    /// If this replica does not lead, or too many reads wait.
    pub(crate) fn read_index(&mut self, token: ReadToken) -> Result<(), NotLeader> {
        self.news = true;
        self.replica.read_index(token)
    }

    /// Answers to `read_index`.
    pub(crate) fn take_reads(&mut self) -> Vec<Read> {
        std::mem::take(&mut self.reads)
    }

    /// Notes that all writes up to this number are synced. Returns whether the caller must now put
    /// the staged state of a snapshot in place and then call `installed`.
    pub(crate) fn synced(&mut self, number: ReadyNumber) -> bool {
        let held = self.hold_back(number);
        if held == WriteHold::No {
            self.replica.synced(number);
            self.news = true;
        }
        held == WriteHold::Promote
    }

    /// Passes the replica's records and messages to `out`. Returns the affected commands if the
    /// leadership was lost, even if it was won again since.
    pub(crate) fn gather<E>(
        &mut self,
        proposed: &mut Proposed<E>,
        out: &mut Outbound,
    ) -> Option<Lost<E>> {
        let mut lost: Option<Lost<E>> = None;
        if !std::mem::take(&mut self.news) {
            return lost;
        }
        while let Some(mut ready) = self.replica.ready() {
            self.note_received(&mut ready);
            self.send(ready.messages, out);
            self.committed.extend(ready.committed);
            if let Some(write) = ready.write {
                if let Some(point) = write.install.clone() {
                    self.begin_install(write.number, point);
                    let over = proposed.take_all();
                    if !over.is_empty() {
                        lost.get_or_insert(Lost(Vec::new())).0.extend(over);
                    }
                }
                self.write(write, out);
            }
            self.moved |= ready.status.is_some();
            if ready.status.is_some_and(|status| self.stand(status)) {
                // Committed commands are answered when they are applied. The outcome of the others
                // is unknown.
                let unknown = proposed.take_beyond(self.replica.committed());
                lost.get_or_insert(Lost(Vec::new())).0.extend(unknown);
            }
            let (shard, replica) = (self.replica.shard(), self.replica.id());
            out.load(ready.loads.into_iter().map(|load| Wanted {
                shard,
                replica,
                indexes: load.from..load.to,
                bytes_max: load.bytes_max,
            }));
            self.wanted |= ready.wants_snapshot;
        }
        // A command that the others have committed is applied here only after this disk's sync.
        // Its caller is better off with the new leader.
        if self.standing == Standing::Follows && self.replica.disk_hangs() && !proposed.is_empty() {
            let unknown = proposed.take_all();
            lost.get_or_insert(Lost(Vec::new())).0.extend(unknown);
        }
        lost
    }

    fn write(&self, write: Write, out: &mut Outbound) {
        let (shard, replica) = (self.replica.shard(), self.replica.id());
        let mark = SyncMark {
            shard,
            replica,
            number: write.number,
        };
        out.push(mark, records::of_write(shard, replica, write));
    }

    /// Notes the result of an election. Returns whether this replica has lost the leadership, even
    /// if it was won again since.
    fn stand(&mut self, status: Status) -> bool {
        let elected = (status.role == Role::Leader).then_some(status.term);
        let stands = match self.standing {
            Standing::Follows => None,
            Standing::Elected(term) | Standing::Leads(term) => Some(term),
        };
        if elected == stands {
            return false;
        }
        self.standing = elected.map_or(Standing::Follows, Standing::Elected);
        self.in_step = elected.is_none();
        self.received = Received::default();
        self.regrouped = true;
        stands.is_some()
    }

    /// Returns the next entry to apply.
    pub(crate) fn next<E>(&mut self, proposed: &mut Proposed<E>) -> Option<CommittedEntry<E>> {
        let (index, term) = self
            .committed
            .front()
            .map(|entry| (entry.index, entry.term))?;
        if let Some(entry) = proposed.take_before((index, term)) {
            return Some(CommittedEntry::Replaced(entry));
        }
        let entry = self.committed.pop_front()?;
        self.handed = index;
        match entry.kind {
            EntryKind::Lead if self.standing == Standing::Elected(term) => {
                self.standing = Standing::Leads(term);
                self.regrouped = true;
                return Some(CommittedEntry::Begin { index });
            }
            EntryKind::Lead | EntryKind::Members => {
                // The entry may have added a member, so the node of the leader may be known only
                // now.
                self.moved = true;
                self.regrouped = true;
                return Some(CommittedEntry::Pass { index });
            }
            EntryKind::Command => {}
        }
        let bytes = entry.bytes();
        let (header, body) = (entry.header, entry.body);
        let Some((entry, records)) = proposed.take_at((index, term)) else {
            return Some(CommittedEntry::Others {
                index,
                header,
                body,
                bytes,
            });
        };
        Some(CommittedEntry::Own {
            index,
            term,
            body: records.unwrap_or(body),
            bytes,
            entry,
        })
    }

    /// Notes that all entries from `next` are applied.
    pub(crate) fn applied(&mut self) {
        self.replica.applied(self.handed);
        self.news = true;
    }

    /// Whether `next` would return an entry.
    pub(crate) fn has_committed(&self) -> bool {
        !self.committed.is_empty()
    }

    /// Begins a checkpoint of all applied entries. Returns its position in the log.
    pub(crate) fn begin_checkpoint(&mut self) -> Option<Point> {
        self.wanted = false;
        self.replica.write_commit();
        self.news = true;
        self.point = self.replica.point();
        self.point.clone()
    }

    /// Notes that the checkpoint has succeeded. `let_go` tells which journal entries can be
    /// released.
    pub(crate) fn checkpoint_made(&mut self) {
        if let Some(point) = self.point.take() {
            self.keeping.covered(point.mark.index);
            self.replica.snapshot_made(point);
            self.news = true;
        }
    }

    /// Whether a follower waits for a checkpoint.
    pub(crate) const fn wants_checkpoint(&self) -> bool {
        self.wanted
    }

    /// Whether all committed entries are applied and neither an election nor a snapshot is being
    /// completed.
    pub(crate) fn is_idle(&self) -> bool {
        let elected = matches!(self.standing, Standing::Elected(_));
        self.committed.is_empty() && !elected && !self.is_installing()
    }

    pub(crate) fn role(&self) -> Role {
        self.replica.status().role
    }

    /// Number of voting replicas. A majority of them has synced each committed entry.
    pub(crate) fn voters(&self) -> u32 {
        let members = self.replica.members().iter();
        let voters = members.filter(|m| !matches!(m.seat, Seat::Learner)).count();
        u32::try_from(voters).unwrap_or(u32::MAX)
    }

    pub(crate) fn term(&self) -> Term {
        self.replica.status().term
    }

    /// The last entries that are committed, synced here, and in the log.
    pub(crate) fn reach(&self) -> LogReach {
        LogReach {
            committed: self.replica.committed(),
            synced: self.replica.synced_to(),
            last: self.replica.last(),
        }
    }

    /// Index and term of the last entry in the log.
    pub(crate) fn last_mark(&self) -> Mark {
        self.replica.last_mark()
    }

    /// The Raft replica, for tests that act as the other members.
    #[cfg(test)]
    pub(crate) fn replica(&mut self) -> &mut Replica {
        self.news = true;
        &mut self.replica
    }
}

/// How far a log reaches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogReach {
    /// The last entry known to be committed.
    pub(crate) committed: LogIndex,
    /// The last entry that is synced to this node's disk.
    pub(crate) synced: LogIndex,
    /// The last entry in the log.
    pub(crate) last: LogIndex,
}

#[cfg(test)]
mod tests {
    use millrace_replica::{Members, Recovered, ReplicaOptions};
    use millrace_types::{ErrorCode, NodeId, ReplicaId, ShardId};

    use super::*;

    /// A log with the commands that were proposed to it.
    struct Log {
        log: ShardLog,
        proposed: Proposed<&'static str>,
    }

    impl Log {
        fn next(&mut self) -> Option<CommittedEntry<&'static str>> {
            self.log.next(&mut self.proposed)
        }

        fn gather(&mut self, out: &mut Outbound) -> Option<Lost<&'static str>> {
            self.log.gather(&mut self.proposed, out)
        }

        fn is_idle(&self) -> bool {
            self.log.is_idle() && self.proposed.is_empty()
        }
    }

    /// A log whose replica has no other members.
    fn alone() -> Log {
        let id = ReplicaId::new(9);
        let recovered = Recovered {
            point: Point {
                members: Members::founders([(id, NodeId::new(3))]).unwrap(),
                ..Point::default()
            },
            ..Recovered::default()
        };
        let options = ReplicaOptions::new(ShardId::new(1), id);
        Log {
            log: ShardLog::new(Replica::open(options, recovered, 1).unwrap()),
            proposed: Proposed::default(),
        }
    }

    /// Syncs all pending records and returns their number.
    fn sync(log: &mut Log) -> usize {
        let mut out = Outbound::default();
        assert!(log.gather(&mut out).is_none());
        let (records, marks) = out.take();
        for mark in marks {
            log.log.synced(mark.number);
        }
        assert!(log.gather(&mut out).is_none());
        records.len()
    }

    fn leading() -> Log {
        let mut log = alone();
        sync(&mut log);
        assert!(matches!(log.next(), Some(CommittedEntry::Begin { .. })));
        log.log.applied();
        log
    }

    fn propose(log: &mut Log, name: &'static str) -> Result<(), Refusal> {
        let taken = log.log.propose(
            (Bytes::from(name), Bytes::from("body")),
            name,
            &mut log.proposed,
        );
        taken.map_err(|refused| refused.refusal)
    }

    #[test]
    fn commands_are_taken_when_everything_of_earlier_terms_is_applied() {
        let mut log = alone();
        assert_eq!(log.log.standing(), Standing::Follows);
        sync(&mut log);
        assert_eq!(log.log.standing(), Standing::Elected(Term::new(1)));
        assert!(!log.is_idle());
        let refusal = propose(&mut log, "early").unwrap_err();
        assert_eq!(refusal.code, ErrorCode::NotLeader);
        assert!(matches!(log.next(), Some(CommittedEntry::Begin { .. })));
        assert_eq!(log.log.standing(), Standing::Leads(Term::new(1)));
    }

    #[test]
    fn commands_of_a_turn_are_one_write_and_come_back_in_order_when_synced() {
        let mut log = leading();
        for name in ["a", "b", "c"] {
            propose(&mut log, name).unwrap();
        }
        assert_eq!((log.proposed.len(), log.proposed.bytes()), (3, 15));
        assert!(log.next().is_none());
        // The fourth record is the hard state with the new commit index.
        assert_eq!(sync(&mut log), 4);
        let mut names = Vec::new();
        while let Some(CommittedEntry::Own { body, entry, .. }) = log.next() {
            assert_eq!(body, "body");
            names.push(entry);
        }
        log.log.applied();
        assert_eq!(names, ["a", "b", "c"]);
        assert_eq!((log.proposed.len(), log.proposed.bytes()), (0, 0));
        assert!(log.is_idle());
        let LogReach {
            committed,
            synced,
            last,
        } = log.log.reach();
        assert_eq!((committed, synced, last), (last, last, LogIndex::new(4)));
    }

    #[test]
    fn a_checkpoint_writes_the_commit_index_that_later_commands_leave_out() {
        let mut log = leading();
        for records in [2, 1, 1] {
            propose(&mut log, "one").unwrap();
            assert_eq!(sync(&mut log), records);
        }
        log.log.begin_checkpoint();
        assert_eq!(sync(&mut log), 1);
    }

    #[test]
    fn a_command_in_whose_place_another_was_committed_will_never_be() {
        let mut log = leading();
        propose(&mut log, "lost").unwrap();
        let place = log.log.replica.last();
        log.log.committed.push_back(Entry {
            term: Term::new(8),
            index: place,
            kind: EntryKind::Command,
            header: Bytes::from("theirs"),
            body: Bytes::new(),
        });
        assert!(matches!(log.next(), Some(CommittedEntry::Replaced("lost"))));
        let theirs = log.next();
        assert!(
            matches!(theirs, Some(CommittedEntry::Others { header, .. }) if header == "theirs")
        );
    }

    #[test]
    fn joined_commands_are_one_entry_and_have_one_fate() {
        let mut log = leading();
        let join = |log: &mut Log| {
            let parts = ["a", "b"].map(|it| (it, Bytes::from(it))).into_iter();
            let joined = (Bytes::from("both"), Bytes::from("ab"));
            assert!((log.log.propose_joined(joined, parts, &mut log.proposed)).is_ok());
        };
        join(&mut log);
        assert_eq!((sync(&mut log), log.proposed.bytes()), (2, 6));
        join(&mut log);
        let Some(CommittedEntry::Own {
            index,
            term,
            body,
            entry,
            ..
        }) = log.next()
        else {
            panic!("the first entry is committed");
        };
        assert_eq!((entry, body), ("a", Bytes::from("a")));
        let second = Some(("b", Some(Bytes::from("b"))));
        assert_eq!(log.proposed.take_at((index, term)), second);
        assert_eq!(log.proposed.take_at((index, term)), None);
        assert_eq!(log.proposed.take_beyond(index), ["a", "b"]);
    }

    #[test]
    fn who_loses_the_lead_gives_back_what_it_does_not_know_the_fate_of() {
        let mut log = leading();
        propose(&mut log, "synced").unwrap();
        sync(&mut log);
        propose(&mut log, "unknown").unwrap();
        let unknown = log.proposed.take_beyond(log.log.replica.committed());
        assert_eq!(unknown, ["unknown"]);
        assert!(matches!(
            log.next(),
            Some(CommittedEntry::Own {
                entry: "synced",
                ..
            })
        ));
    }
}
