//! One replica of a shard, and the inputs that it takes. The submodules have the rest: `ready` what
//! the replica hands out, `applying` what happens when entries are applied, `leading` what only a
//! leader does, and `receiving` how far a majority has the log in memory.

mod applying;
mod bereft;
mod leading;
mod ready;
mod receiving;

use std::collections::VecDeque;

use millrace_types::{LogIndex, ReplicaId, ShardId, Term};
use raft::{RaftState, RawNode, StateRole};

use super::convert::{to_raft, to_raft_entry, to_raft_hard_state};
use super::entry::{Entry, EntryKind, Mark};
use super::error::{LoadError, NotLeader, OpenError, StepError};
use super::guard::{self, Pace};
use super::log::Log;
use super::logging;
use super::lots::Lots;
use super::members::Members;
use super::message::Message;
use super::options::ReplicaOptions;
use super::output::{HardState, Role, Status};
use super::reads::Reads;
use super::receipts::Receipts;
use super::recovered::{Point, Recovered};
use super::sync_wait::SyncWait;

pub use bereft::TERMS_SKIPPED;

/// One replica of a shard. The crate's documentation says how to drive it.
pub struct Replica {
    node: RawNode<Log>,
    options: ReplicaOptions,
    lots: Lots,
    members: Members,
    /// The last hard state that was handed out to be written.
    written: HardState,
    /// Bytes of the entries that were handed out to be written since then.
    commit_lag_bytes: u64,
    /// The next `ready` writes the commit index, even without entries.
    must_write_commit: bool,
    /// Writes that were handed out and are not synced, oldest first.
    unsynced: VecDeque<Unsynced>,
    sync_wait: SyncWait,
    /// Messages that promise something, each with the number of the write that has to be synced
    /// first.
    held: VecDeque<(u64, Message)>,
    /// Messages from `held` whose write is synced. The next `ready` hands them out.
    released: Vec<Message>,
    /// Membership changes that were handed out to be applied, and are not applied yet.
    changes: VecDeque<Entry>,
    /// Index of the last entry that was handed out to be applied.
    handed: u64,
    reads: Reads,
    receipts: Receipts,
    /// The leader has asked for a receipt, and this replica has not sent it.
    owes_receipt: bool,
    /// Entries may have been added to the log since `send_unsent` last ran.
    unsent: bool,
    /// The highest commit index that was announced to followers.
    told_commit: u64,
    /// The voter that has all entries and is to take over as soon as they are committed.
    waiting_heir: Option<ReplicaId>,
    /// Index of the last entry when the last membership change was applied. A replica that accepts
    /// a later entry also writes to disk that the change is committed.
    confirms_after: u64,
    told: Status,
    #[cfg(feature = "mutants")]
    stale: Option<Point>,
}

/// A write that was handed out and is not synced.
#[derive(Clone, Copy, Debug)]
struct Unsynced {
    number: u64,
    /// Lowest index that the write changes; `None` if it has neither entries nor a snapshot.
    first: Option<u64>,
    /// Highest index that the write changes; 0 if it has neither entries nor a snapshot.
    last: u64,
    /// Index at which the snapshot ends, if the write installs one.
    install: Option<u64>,
    /// The write has a new term or a new vote.
    votes: bool,
}

impl Replica {
    /// Continues from the state on disk. `seed` determines the election timeouts. Each replica
    /// needs another seed, so that they do not all start elections at the same time.
    ///
    /// # Errors
    /// If no replica can have written that state, or an option is invalid.
    pub fn open(
        options: ReplicaOptions,
        recovered: Recovered,
        seed: u64,
    ) -> Result<Self, OpenError> {
        options.check()?;
        recovered.check()?;
        let hard_state = recovered.hard_state();
        let conf_state = recovered.point.members.conf_state();
        let initial = RaftState::new(to_raft_hard_state(hard_state), conf_state);
        let applied = recovered.applied;
        let is_applied = |entry: &&Entry| entry.index <= applied && is_change(entry);
        let in_memory = recovered.entries.iter().filter(is_applied);
        let mut changes = recovered.passed.changes.clone();
        changes.extend(in_memory.cloned());
        let members = recovered.point.members.clone();
        let mut log = Log::new(recovered.point, &recovered.passed, initial);
        log.append(recovered.entries.into_iter().map(to_raft_entry).collect());
        let logger = logging::logger(options.shard, options.id);
        let node = RawNode::new(&options.config(applied.get()), log, &logger)
            .map_err(|error| OpenError::Refused(error.to_string()))?;
        let term = hard_state.term;
        let mut replica = Self {
            node,
            sync_wait: SyncWait::new(options.sync_ticks_max),
            options,
            lots: Lots::new(seed),
            members,
            written: recovered.hard_state.unwrap_or_default(),
            commit_lag_bytes: 0,
            must_write_commit: false,
            unsynced: VecDeque::new(),
            held: VecDeque::new(),
            released: Vec::new(),
            changes: VecDeque::new(),
            handed: applied.get(),
            reads: Reads::default(),
            receipts: Receipts::default(),
            owes_receipt: false,
            unsent: false,
            told_commit: 0,
            waiting_heir: None,
            confirms_after: 0,
            told: Status {
                role: Role::Follower,
                term,
                leader: None,
            },
            #[cfg(feature = "mutants")]
            stale: None,
        };
        // The checkpoint may be older than the last applied entry. Its members lack the changes in
        // between.
        for change in &changes {
            replica.change(change);
        }
        replica.settle();
        Ok(replica)
    }

    /// Tells the replica that a tick has passed. This only increments a counter, except that a
    /// leader sends a heartbeat to each other member every few ticks.
    pub fn tick(&mut self) {
        if !self.unsynced.is_empty() {
            self.sync_wait.tick();
        }
        if self.election_waits_for_disks() {
            return;
        }
        let leads = self.leads();
        let is_alone = guard::is_alone(&self.node);
        if leads || (!is_alone && guard::may_campaign(&self.node)) {
            if self.node.tick() && !leads {
                self.lots.tried();
            }
        } else {
            // A lone voter is elected in `settle`. Learners and replicas that install a snapshot
            // start no election. But they must count how long no leader was heard, or they would
            // refuse their vote to the next candidate.
            let elapsed = &mut self.node.raft.election_elapsed;
            *elapsed = elapsed.saturating_add(1);
        }
        self.settle();
    }

    /// Takes a message from another replica.
    ///
    /// # Errors
    /// If the message is refused. Usually it is out of date; sometimes the sender is not what it
    /// claims to be, or this replica's disk has lost data. The message has changed nothing then.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        guard::check(&self.node, &message, self.pace())?;
        #[cfg(feature = "mutants")]
        self.remember_stale(&message);
        self.note_receipt(&message);
        let result = match to_raft(message) {
            Some(raw) => self.node.raft.step(raw),
            None => Ok(()),
        };
        self.settle();
        // After the guard, raft-rs refuses only answers from replicas that are not members.
        result.map_err(|_| StepError::Stale)
    }

    /// Starts an election if this replica is a voter and does not lead.
    pub fn campaign(&mut self) {
        if !guard::is_alone(&self.node) && guard::may_campaign(&self.node) {
            self.lots.tried();
            // raft-rs refuses this only while the replica leads.
            self.node.campaign().ok();
        }
        self.settle();
    }

    /// A follower could not be reached, so the messages to it are probably lost.
    pub fn unreachable(&mut self, replica: ReplicaId) {
        self.node.report_unreachable(replica.get());
        self.settle();
    }

    /// The connection to another replica was lost, perhaps because its node died. If that replica
    /// leads and is not heard from again, the next leader is elected within half an election
    /// timeout.
    pub fn disconnected(&mut self, replica: ReplicaId) {
        if !self.leads() && self.leader() == Some(replica) {
            let least = self.options.election_ticks;
            let raft = &mut self.node.raft;
            let waits = self.lots.ticks(raft.term, least);
            // Below `least`, the replica would refuse its vote to a candidate that is quicker.
            raft.election_elapsed = raft.election_elapsed.max(usize::midpoint(least, waits));
        }
        self.settle();
    }

    /// The follower has received the snapshot that was sent to it.
    pub fn snapshot_sent(&mut self, replica: ReplicaId) {
        let done = raft::SnapshotStatus::Finish;
        self.node.report_snapshot(replica.get(), done);
        self.settle();
    }

    /// The follower has not received the snapshot that was sent to it. The replica will send
    /// another.
    pub fn snapshot_failed(&mut self, replica: ReplicaId) {
        let failed = raft::SnapshotStatus::Failure;
        self.node.report_snapshot(replica.get(), failed);
        self.settle();
    }

    /// A new checkpoint can be sent as a snapshot. `point` is what [`Self::point`] returned when
    /// the checkpoint was begun.
    pub fn snapshot_made(&mut self, point: Point) {
        self.node.mut_store().snapshot_made(point);
    }

    /// The journal has dropped the entries up to and including `upto`. The replica forgets them
    /// too, except those that are not applied.
    pub fn compact(&mut self, upto: LogIndex) {
        let applied = self.node.raft.raft_log.applied;
        self.node.mut_store().compact(upto.get().min(applied));
    }

    /// Takes the entries that a [`Load`](crate::Load) asked for, beginning with its first. No
    /// entries mean that the journal does not have them any more; the follower then gets a
    /// snapshot.
    ///
    /// # Errors
    /// If the entries are not those that the log has at these indexes.
    pub fn entries_loaded(&mut self, from: LogIndex, entries: Vec<Entry>) -> Result<(), LoadError> {
        let mut index = from;
        let mut wrong = None;
        for entry in &entries {
            let term = self.node.store().term_of(index.get());
            if entry.index != index || term != Some(entry.term.get()) || !entry.is_well_formed() {
                wrong = Some(index);
                break;
            }
            index = index.next();
        }
        let raw = match wrong {
            Some(_) => Vec::new(),
            None => entries.into_iter().map(to_raft_entry).collect(),
        };
        let contexts = self.node.mut_store().stage(from.get(), raw);
        if wrong.is_none() {
            for context in contexts {
                self.node.on_entries_fetched(context);
            }
        }
        self.node.mut_store().unstage();
        self.settle();
        wrong.map_or(Ok(()), |index| Err(LoadError::Other { index }))
    }

    /// The replica's role and term, and the leader that it follows.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = &self.node.raft;
        Status {
            role: match raft.state {
                StateRole::Follower => Role::Follower,
                StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
                StateRole::Leader => Role::Leader,
            },
            term: Term::new(raft.term),
            leader: self.leader(),
        }
    }

    /// The replica's id within its shard.
    #[must_use]
    pub const fn id(&self) -> ReplicaId {
        self.options.id
    }

    /// The shard that the replica belongs to.
    #[must_use]
    pub const fn shard(&self) -> ShardId {
        self.options.shard
    }

    /// The members after the last applied membership change.
    #[must_use]
    pub const fn members(&self) -> &Members {
        &self.members
    }

    /// Position of the last applied entry and the members at that point, for a checkpoint that is
    /// begun now. `None` while a snapshot is being installed, because the log then begins after the
    /// last applied entry.
    #[must_use]
    pub fn point(&self) -> Option<Point> {
        let index = self.node.raft.raft_log.applied;
        let mark = Mark::new(index, self.node.store().term_of(index)?);
        Some(Point {
            mark,
            members: self.members.clone(),
        })
    }

    /// Index of the last entry in the log, synced or not.
    #[must_use]
    pub fn last(&self) -> LogIndex {
        LogIndex::new(self.node.raft.raft_log.last_index())
    }

    /// Index and term of the last entry in the log, synced or not.
    #[must_use]
    pub fn last_mark(&self) -> Mark {
        let last = self.last();
        let term = self.node.raft.raft_log.term(last.get());
        Mark::new(last.get(), term.unwrap_or_default())
    }

    /// Index of the last entry that the caller has reported as applied.
    #[must_use]
    pub fn applied_to(&self) -> LogIndex {
        LogIndex::new(self.node.raft.raft_log.applied)
    }

    /// Index of the last entry that is synced on this replica.
    #[must_use]
    pub fn synced_to(&self) -> LogIndex {
        LogIndex::new(self.node.raft.raft_log.persisted)
    }

    /// Whether writes have waited for more than `sync_ticks_max` without any sync.
    #[must_use]
    pub const fn disk_hangs(&self) -> bool {
        self.sync_wait.hangs()
    }

    /// Index of the last entry that this replica knows to be committed.
    #[must_use]
    pub fn committed(&self) -> LogIndex {
        LogIndex::new(self.node.raft.raft_log.committed)
    }

    /// Index of the last entry that was compacted away.
    #[must_use]
    pub fn compacted(&self) -> LogIndex {
        LogIndex::new(self.node.store().gone())
    }

    /// Size of all entries in the log that are not applied, committed or not.
    #[must_use]
    pub fn unapplied_bytes(&self) -> u64 {
        let log = &self.node.raft.raft_log;
        self.node.store().bytes_after(log.applied) + log.unstable.entries_size as u64
    }

    fn leader(&self) -> Option<ReplicaId> {
        let leader = self.node.raft.leader_id;
        (leader != 0).then(|| ReplicaId::new(leader))
    }

    fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    fn check_leads(&self) -> Result<(), NotLeader> {
        if self.leads() {
            return Ok(());
        }
        let leader = self.leader().filter(|leader| *leader != self.options.id);
        Err(NotLeader { leader })
    }

    /// True if a new term or vote is on its way to the disk.
    fn has_unsynced_vote(&self) -> bool {
        self.unsynced.iter().any(|write| write.votes)
    }

    /// True if this tick does not count towards the timeout of a running election. Requests and
    /// votes leave only when they are synced, so with slow disks every election would time out.
    fn election_waits_for_disks(&mut self) -> bool {
        let raft = &self.node.raft;
        let is_candidate = raft.state == StateRole::Candidate;
        if self.leader().is_none() && self.has_unsynced_vote() {
            if is_candidate {
                self.sync_wait.extend_election(raft.term);
            }
            return true;
        }
        is_candidate && self.sync_wait.take_extension(raft.term)
    }

    fn pace(&self) -> Pace {
        let log = &self.node.raft.raft_log;
        let unstable = &log.unstable;
        let store = self.node.store();
        // Uncommitted entries do not count. It may take more entries to commit them, and the leader
        // limits how many there are.
        let waiting = store.bytes_after(log.applied) - store.bytes_after(log.committed);
        let on_its_way = self.unsynced.iter().any(|write| write.first.is_some());
        Pace {
            is_synced: !on_its_way && unstable.entries.is_empty() && unstable.snapshot.is_none(),
            has_room: waiting < self.options.unapplied_bytes_max,
        }
    }

    /// Brings everything up to date that depends on the state of raft-rs. Runs after every input.
    fn settle(&mut self) {
        self.step_down();
        self.lead_if_alone();
        let raft = &mut self.node.raft;
        let ticks = self.lots.ticks(raft.term, self.options.election_ticks);
        raft.set_randomized_election_timeout(ticks);
        let lost = self.check_leads().err();
        self.reads.settle(self.node.raft.term, lost);
        self.count_receipts();
    }

    /// A leader that is no voter any more steps down. raft-rs would continue to lead, and fail.
    fn step_down(&mut self) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Leader && !raft.promotable() {
            let term = raft.term;
            raft.become_follower(term, 0);
        }
    }

    /// The only voter needs no election timeout to find out that no other replica leads. It wins
    /// its election at once, so its log has to be synced before, and all committed membership
    /// changes that it knows of have to be applied.
    fn lead_if_alone(&mut self) {
        if self.leads() || !guard::is_alone(&self.node) {
            return;
        }
        let log = &self.node.raft.raft_log;
        let pending = self.node.store().has_change(log.applied, log.committed);
        if guard::may_campaign(&self.node) && self.pace().is_synced && !pending {
            // raft-rs refuses this only while the replica leads.
            self.node.campaign().ok();
        }
    }

    #[cfg(feature = "mutants")]
    fn remember_stale(&mut self, message: &Message) {
        if let super::message::Payload::Snapshot { point } = &message.payload
            && millrace_types::mutant!(SnapshotOverNewerLog)
            && point.mark.index.get() <= self.node.raft.raft_log.committed
        {
            self.stale = Some(point.clone());
        }
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica")
            .field("shard", &self.options.shard)
            .field("id", &self.options.id)
            .field("status", &self.status())
            .field("last", &self.last())
            .field("committed", &self.committed())
            .finish_non_exhaustive()
    }
}

const fn is_change(entry: &Entry) -> bool {
    matches!(entry.kind, EntryKind::Members)
}
