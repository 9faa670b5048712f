//! What only a leader does: take commands and membership changes, hand over leadership, answer
//! reads.

use bytes::Bytes;
use millrace_types::{LogIndex, ReplicaId, Term};
use raft::ProgressState;
use raft::eraftpb::{Entry, EntryType};

use super::Replica;
use crate::change::{self, Change};
use crate::error::{ChangeError, NotLeader, ProposeError, TransferError};
use crate::log::Log;
use crate::members::Seat;
use crate::output::{Flow, Progress, ReadToken};

impl Replica {
    /// Adds a command to the log. The next `ready` sends it, together with everything else that was
    /// proposed in the same turn. The command can be lost if another replica becomes leader before
    /// it is committed. The caller sees that when an entry of another term is applied at the
    /// returned index.
    ///
    /// # Errors
    /// If this replica does not lead or is handing over leadership, if too many entries are not
    /// applied yet, or if the command is too large or has no header.
    pub fn propose(
        &mut self,
        header: Bytes,
        body: Bytes,
    ) -> Result<(Term, LogIndex), ProposeError> {
        self.check_leads()?;
        if let Some(to) = self.heir() {
            return Err(ProposeError::Transferring { to });
        }
        if header.is_empty() {
            return Err(ProposeError::NoHeader);
        }
        let (bytes, max) = (
            (header.len() + body.len()) as u64,
            self.options.entry_bytes_max,
        );
        if bytes > max {
            return Err(ProposeError::TooLarge { bytes, max });
        }
        let (waiting, max) = (self.unapplied_bytes(), self.options.unapplied_bytes_max);
        // With nothing waiting, a command of any allowed size is taken.
        if waiting > 0 && waiting + bytes > max {
            return Err(ProposeError::Full {
                bytes: waiting,
                max,
            });
        }
        Ok(self.add(Entry {
            context: header,
            data: body,
            ..Entry::default()
        }))
    }

    /// Adds a membership change to the log. Several steps together are made by joint consensus. The
    /// change is complete when an entry of kind `Members` is applied and `members` is not joint any
    /// more. A leader that is removed steps down, so hand over leadership first.
    ///
    /// # Errors
    /// If this replica does not lead, another change is in progress, or the members do not allow
    /// this one.
    pub fn change_members(&mut self, changes: &[Change]) -> Result<(Term, LogIndex), ChangeError> {
        self.check_leads()?;
        if let Some(to) = self.heir() {
            return Err(ChangeError::Transferring { to });
        }
        if self.node.raft.has_pending_conf() {
            return Err(ChangeError::Pending);
        }
        change::check(changes, &self.members)?;
        let mut entry = Entry::default();
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry.context = change::encode(changes);
        let (term, index) = self.add(entry);
        self.node.raft.pending_conf_index = index.get();
        Ok((term, index))
    }

    /// Whether the members would still be the same if all of them crashed now: a majority has on
    /// disk that the last change is committed. Until then an election may need the removed
    /// replicas, so they must be kept. If the answer is no, a leader adds an entry that will
    /// confirm the change. Ask again when more entries are applied.
    pub fn confirm_members(&mut self) -> bool {
        if !self.leads() || self.members.is_joint() {
            return false;
        }
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let is_confirmed =
            raft.commit_to_current_term() && raft.raft_log.committed > self.confirms_after;
        if is_confirmed || millrace_types::mutant!(MembersNotConfirmed) {
            return true;
        }
        if last <= self.confirms_after && self.heir().is_none() {
            self.add(Entry::default());
        }
        false
    }

    /// Asks a voter to take over leadership. Until it leads, or an election timeout has passed,
    /// this replica takes no commands.
    ///
    /// # Errors
    /// If this replica does not lead, or the other one is not a voter.
    pub fn transfer_to(&mut self, replica: ReplicaId) -> Result<(), TransferError> {
        self.check_leads()?;
        let member = self.members.find(replica);
        if !member.is_some_and(|member| matches!(member.seat, Seat::Voter | Seat::Joining)) {
            return Err(TransferError::NotVoter { replica });
        }
        // The other replica can win only if it has all entries that were proposed here.
        self.send_unsent();
        self.node.transfer_leader(replica.get());
        self.settle();
        Ok(())
    }

    /// Asks for the index from which on a state machine has everything that is acknowledged by now.
    /// A later `ready` has the answer, also if leadership is lost before.
    ///
    /// # Errors
    /// If this replica does not lead, or `reads_max` reads are waiting.
    pub fn read_index(&mut self, token: ReadToken) -> Result<(), NotLeader> {
        self.check_leads()?;
        if self.reads.len() >= self.options.reads_max {
            return Err(NotLeader { leader: None });
        }
        self.reads.add(token);
        Ok(())
    }

    /// How far each member is, sorted by replica id. Empty if this replica does not lead.
    #[must_use]
    pub fn progress(&self) -> Vec<Progress> {
        if !self.leads() {
            return Vec::new();
        }
        let of = |(id, follower): (&u64, &raft::Progress)| Progress {
            replica: ReplicaId::new(*id),
            matched: LogIndex::new(follower.matched),
            flow: match follower.state {
                ProgressState::Probe => Flow::Probing,
                ProgressState::Replicate => Flow::Replicating,
                ProgressState::Snapshot => Flow::Snapshot,
            },
            active: follower.recent_active || *id == self.options.id.get(),
            has: LogIndex::new(match follower.state {
                ProgressState::Snapshot => follower.pending_snapshot.max(follower.matched),
                ProgressState::Probe | ProgressState::Replicate => follower.matched,
            }),
        };
        let mut progress: Vec<Progress> = self.node.raft.prs().iter().map(of).collect();
        progress.sort_unstable_by_key(|progress| progress.replica);
        progress
    }

    /// The replica to which leadership is being handed over, if a transfer is in progress.
    #[must_use]
    pub fn heir(&self) -> Option<ReplicaId> {
        self.node.raft.lead_transferee.map(ReplicaId::new)
    }

    fn add(&mut self, entry: Entry) -> (Term, LogIndex) {
        let raft = &mut self.node.raft;
        let taken = raft.append_entry(&mut [entry]);
        assert!(taken, "raft-rs has no limit of its own");
        self.unsent = true;
        let (term, last) = (raft.term, raft.raft_log.last_index());
        (Term::new(term), LogIndex::new(last))
    }

    /// Sends the followers new entries, as many as each can take, and the commit index. The commit
    /// index travels with the entries, and in a message of its own only if there are none. raft-rs
    /// would announce each commit separately, which doubles the messages of a busy shard.
    pub(super) fn send_unsent(&mut self) {
        let adds = std::mem::take(&mut self.unsent);
        if !self.leads() {
            return;
        }
        let raft = &mut self.node.raft;
        let committed = raft.raft_log.committed;
        let commits = std::mem::replace(&mut self.told_commit, committed) < committed;
        if !adds && !commits {
            return;
        }
        let own = raft.id;
        let all = raft.prs().iter().map(|(id, _)| *id);
        let mut ids: Vec<u64> = all.filter(|id| *id != own).collect();
        ids.sort_unstable();
        for id in ids {
            let sent = adds && send_entries(raft, id);
            // If sending to the follower is paused, it learns of the commit with the next entries
            // or heartbeat.
            if commits && !sent {
                raft.send_append(id);
            }
        }
    }

    /// Tells the heir to start its election, once all entries are committed. raft-rs does so as
    /// soon as the heir has them, which leaves their outcome unknown to this leader's callers.
    pub(super) fn complete_transfer(&mut self) {
        let Some(heir) = self.waiting_heir else {
            return;
        };
        let log = &self.node.raft.raft_log;
        let progress = self.node.raft.prs().get(heir.get());
        let has_all = progress.is_some_and(|heir| heir.matched == log.last_index());
        if self.heir() != Some(heir) || !has_all {
            self.waiting_heir = None;
        } else if log.committed == log.last_index() {
            self.waiting_heir = None;
            self.node.raft.send_timeout_now(heir.get());
        }
    }

    /// Starts one read-index round for all waiting reads. A new leader first has to commit an entry
    /// of its own term: only then does it know what earlier leaders committed.
    pub(super) fn ask_for_reads(&mut self) {
        let raft = &self.node.raft;
        if self.reads.wants_round() && self.leads() && raft.commit_to_current_term() {
            let round = self.reads.begin(raft.term);
            if millrace_types::mutant!(StaleRead) {
                self.reads
                    .confirmed(round, LogIndex::new(raft.raft_log.committed));
                return;
            }
            self.node.read_index(crate::convert::context(round));
        }
    }
}

/// Sends a follower all new entries that it can take. Returns whether anything was sent.
fn send_entries(raft: &mut raft::Raft<Log>, id: u64) -> bool {
    let last = raft.raft_log.last_index();
    let next = |raft: &raft::Raft<_>| {
        let follower = raft.prs().get(id);
        follower.map_or((u64::MAX, true), |f| (f.next_idx, f.is_paused()))
    };
    let mut sent = false;
    loop {
        let (before, paused) = next(raft);
        if paused || before > last {
            return sent;
        }
        raft.send_append(id);
        sent = true;
        if next(raft).0 == before {
            return sent;
        }
    }
}
