//! What a replica hands out: data to write, messages to send, entries to apply, and news.
//!
//! A message that promises something (an acknowledgement of entries, a vote) is held back until
//! everything that was handed out to be written before it is synced. A leader sends its entries at
//! once, while its own disk is still writing them, but only after its new term is synced. This
//! matters for a lone voter: it becomes leader without asking any other replica, and after a crash
//! it would otherwise lead the same term again.
//!
//! The answer to a heartbeat promises no entries, so it waits for the term only. If it waited for
//! entries, a slow sync on the followers would make their leader step down.

use millrace_types::{LogIndex, ReplicaId, Term};
use raft::ReadState;
use raft::eraftpb;

use super::{Replica, Unsynced};
use crate::convert::{self, from_raft, from_raft_entry};
use crate::entry::{Entry, EntryKind};
use crate::log::ENTRY_BYTES;
use crate::message::{Message, Payload};
use crate::output::{HardState, Load, Ready, ReadyNumber, Status, Write};
use crate::recovered::Point;

impl Replica {
    /// What the caller has to do next; `None` if there is nothing. The caller repeats the call
    /// until it returns `None`.
    pub fn ready(&mut self) -> Option<Ready> {
        self.send_unsent();
        self.complete_transfer();
        self.ask_for_reads();
        if !self.has_news() {
            return None;
        }
        let mut ready = Ready {
            messages: std::mem::take(&mut self.released),
            ..Ready::default()
        };
        if self.node.has_ready() || self.must_write_commit {
            self.take_raw(&mut ready);
        }
        let store = self.node.mut_store();
        let load = |(from, to, bytes_max)| Load {
            from: LogIndex::new(from),
            to: LogIndex::new(to),
            bytes_max,
        };
        ready.loads = store.take_loads().into_iter().map(load).collect();
        ready.wants_snapshot = store.take_wants_snapshot();
        ready.reads = self.reads.take_answers();
        ready.received = self.news_of_receipts();
        ready.status = self.news_of_status();
        Some(ready)
    }

    /// The write with this number is durable, and so are all earlier ones. If it installs a
    /// snapshot, the state machine has that state, too.
    ///
    /// # Panics
    /// If no write with this number is waiting.
    pub fn synced(&mut self, number: ReadyNumber) {
        let number = number.0;
        let mut last = 0;
        let mut installed = None;
        let mut known = false;
        while let Some(write) = self.unsynced.pop_front_if(|write| write.number <= number) {
            known = write.number == number;
            if write.first.is_some() {
                last = write.last;
            }
            installed = write.install.or(installed);
        }
        assert!(known, "write {number} was not waited for");
        self.sync_wait.synced();
        // If a later write has replaced entries of this one, raft-rs takes their indexes for the
        // new entries. So it is told only when the later write is synced, whose number covers this
        // one.
        let replaced = |write: &Unsynced| write.first.is_some_and(|first| first <= last);
        if !self.unsynced.iter().any(replaced) {
            self.node.on_persist_ready(number);
        }
        if let Some(index) = installed {
            self.installed(index);
        }
        while let Some((_, message)) = self.held.pop_front_if(|(after, _)| *after <= number) {
            self.released.push(message);
        }
        self.settle();
    }

    /// Makes the next `ready` write the commit index, if that may lag behind. The caller does so
    /// when it begins a checkpoint: once the entries are dropped, only the commit index shows that
    /// a checkpoint is missing or too old.
    pub fn write_commit(&mut self) {
        self.must_write_commit =
            self.options.commit_lag_bytes_max > 0 && self.committed() > self.written.commit;
    }

    fn has_news(&self) -> bool {
        self.node.has_ready()
            || self.must_write_commit
            || !self.released.is_empty()
            || self.reads.has_answers()
            || self.receipts.has_news()
            || self.node.store().asks()
            || self.status() != self.told
    }

    fn news_of_status(&mut self) -> Option<Status> {
        let status = self.status();
        (std::mem::replace(&mut self.told, status) != status).then_some(status)
    }

    fn take_raw(&mut self, ready: &mut Ready) {
        let mut raw = self.node.ready();
        let number = raw.number();
        let install = (!raw.snapshot().is_empty()).then(|| convert::point(raw.snapshot()));
        if let Some(point) = &install {
            self.begin_install(point);
        }
        let entries = raw.take_entries();
        let written: Vec<Entry> = entries.iter().cloned().map(from_raft_entry).collect();
        let states = raw.take_read_states();
        let committed = raw.take_committed_entries();
        let mut messages = raw.take_messages();
        messages.append(&mut raw.take_persisted_messages());
        self.node.mut_store().append(entries);
        self.node.advance_append_async(raw);

        self.note_write(number, install, written, ready);
        self.pass(messages, ready);
        self.hand_out(committed, ready);
        for ReadState { index, request_ctx } in states {
            let round = convert::round(&request_ctx);
            self.reads.confirmed(round, LogIndex::new(index));
        }
        #[cfg(feature = "mutants")]
        self.misbehave(number, ready);
    }

    /// Puts what has to be written into `ready`, if there is anything, and remembers it as
    /// unsynced.
    fn note_write(
        &mut self,
        number: u64,
        install: Option<Point>,
        entries: Vec<Entry>,
        ready: &mut Ready,
    ) {
        let adds = install.is_some() || !entries.is_empty();
        let sizes = entries.iter().map(|entry| entry.bytes() + ENTRY_BYTES);
        self.commit_lag_bytes += sizes.sum::<u64>();
        let wants_commit =
            std::mem::take(&mut self.must_write_commit) || (adds && self.is_commit_due());
        let hard_state = self.hard_state_to_write(wants_commit);
        if !adds && hard_state.is_none() {
            if self.unsynced.is_empty() {
                self.node.on_persist_ready(number);
            }
            return;
        }
        let votes = hard_state.is_some_and(|state| {
            let old = self.written;
            (state.term, state.vote) != (old.term, old.vote)
        });
        if let Some(state) = hard_state {
            (self.written, self.commit_lag_bytes) = (state, 0);
        }
        let at = install.as_ref().map(|point| point.mark.index.get());
        let first = at.or_else(|| entries.first().map(|entry| entry.index.get()));
        let last = entries.last().map(|entry| entry.index.get()).or(at);
        self.unsynced.push_back(Unsynced {
            number,
            first,
            last: last.unwrap_or_default(),
            install: at,
            votes,
        });
        ready.write = Some(Write {
            number: ReadyNumber(number),
            hard_state,
            install,
            entries,
        });
    }

    /// Whether new entries have to take the commit index with them to the disk.
    ///
    /// A replica that accepts a membership change must know, also after a crash, that the previous
    /// change was committed. Otherwise it could elect a leader with a majority of outdated members.
    /// The first commit of each term is written too, which shows that the log was not empty.
    fn is_commit_due(&self) -> bool {
        let (old, new) = (self.written.commit.get(), self.committed().get());
        let log = self.node.store();
        self.commit_lag_bytes >= self.options.commit_lag_bytes_max
            || log.has_change(old, new)
            || log.term_of(old) != log.term_of(new)
    }

    /// The hard state, if it has to be written: always for a new term or vote, and for a new commit
    /// index only if that is wanted.
    fn hard_state_to_write(&self, wants_commit: bool) -> Option<HardState> {
        let raw = self.node.raft.hard_state();
        let state = HardState {
            term: Term::new(raw.term),
            vote: (raw.vote != 0).then(|| ReplicaId::new(raw.vote)),
            commit: LogIndex::new(raw.commit),
        };
        let old = self.written;
        let votes = (state.term, state.vote) != (old.term, old.vote);
        let commits = wants_commit
            && state.commit != old.commit
            && !millrace_types::mutant!(CommitNotWritten);
        (votes || commits).then_some(state)
    }

    /// Hands out the messages that may leave now, and holds back the others.
    fn pass(&mut self, messages: Vec<eraftpb::Message>, ready: &mut Ready) {
        let last = self.unsynced.back().map(|write| write.number);
        let unsure = self.has_unsynced_vote() && !millrace_types::mutant!(LeadBeforeSync);
        ready.messages.extend(self.receipt(&messages));
        for mut message in messages.into_iter().filter_map(from_raft) {
            if let Payload::Append {
                entries, receipt, ..
            } = &mut message.payload
                && let (Some(first), Some(last)) = (entries.first(), entries.last())
            {
                // raft-rs creates no such message, and a follower would refuse it.
                if last.term > message.term {
                    continue;
                }
                *receipt = self
                    .receipts
                    .is_awaited(first.index.get(), last.index.get());
            }
            if message.payload == Payload::TimeoutNow && self.committed() < self.last() {
                self.waiting_heir = Some(message.to);
                continue;
            }
            self.pass_one(message, last, unsure, ready);
        }
    }

    fn pass_one(&mut self, message: Message, last: Option<u64>, unsure: bool, ready: &mut Ready) {
        let hangs = last.is_some() && self.sync_wait.hangs();
        let waits = match message.payload {
            // A leader applies only what it has synced. It falls silent, so that it is replaced.
            Payload::Append { .. } | Payload::Heartbeat { .. } if hangs => return,
            Payload::HeartbeatAnswer { .. } if hangs => true,
            _ => promises(&message.payload, unsure),
        };
        match last {
            Some(number) if waits => {
                self.held.push_back((number, message));
            }
            _ => ready.messages.push(message),
        }
    }

    fn hand_out(&mut self, committed: Vec<eraftpb::Entry>, ready: &mut Ready) {
        for raw in committed {
            self.handed = raw.index;
            let entry = from_raft_entry(raw);
            if entry.kind == EntryKind::Members {
                self.changes.push_back(entry.clone());
            }
            ready.committed.push(entry);
        }
    }

    #[cfg(feature = "mutants")]
    fn misbehave(&mut self, number: u64, ready: &mut Ready) {
        if let Some(point) = self.stale.take()
            && ready
                .write
                .as_ref()
                .is_none_or(|write| write.install.is_none())
        {
            let write = ready.write.get_or_insert(Write {
                number: ReadyNumber(number),
                hard_state: None,
                install: None,
                entries: Vec::new(),
            });
            write.install = Some(point);
            if self
                .unsynced
                .back()
                .is_none_or(|write| write.number != number)
            {
                self.unsynced.push_back(Unsynced {
                    number,
                    first: None,
                    last: 0,
                    install: None,
                    votes: false,
                });
            }
        }
        if millrace_types::mutant!(AppliedBeforeSync) {
            self.node.on_persist_ready(number);
        }
        if millrace_types::mutant!(CommittedAlone) && self.leads() {
            let synced = self.node.raft.raft_log.persisted;
            self.node.raft.raft_log.commit_to(synced);
        }
        if millrace_types::mutant!(CommitOfOldTerm) && self.leads() {
            let (index, _) = self.node.raft.mut_prs().maximal_committed_index();
            let last = self.node.raft.raft_log.last_index();
            self.node.raft.raft_log.commit_to(index.min(last));
        }
    }
}

/// Whether a message promises something that must still hold after a crash. A leader's messages and
/// answers to heartbeats do so only while the term is not synced, which `unsure` says.
fn promises(payload: &Payload, unsure: bool) -> bool {
    match payload {
        Payload::Append { .. }
        | Payload::Heartbeat { .. }
        | Payload::HeartbeatAnswer { .. }
        | Payload::Snapshot { .. }
        | Payload::TimeoutNow => unsure,
        Payload::Accepted { .. } => !millrace_types::mutant!(AcceptedBeforeSync),
        Payload::Vote { .. } | Payload::VoteAnswer { .. } => {
            !millrace_types::mutant!(VotedBeforeSync)
        }
        Payload::Rejected { .. } => true,
        Payload::Received { .. } => false,
    }
}
