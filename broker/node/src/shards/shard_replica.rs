//! One replica of a metadata or data shard, on its worker's thread. Applies committed entries,
//! makes checkpoints and installs snapshots. Accepts commands while it leads; otherwise refuses
//! them and names the leader.
//!
//! [`ShardWork`] interprets the commands.

pub(crate) mod cutting;
mod installing;
mod reading;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_replica::ReadyNumber;
use millrace_storage::{CheckpointError, Pressure, Reached, Reclaim};
use millrace_types::{LogIndex, Refusal, ShardId};
use tokio::sync::watch;

use super::checkpoints;
use super::core::Core;
use super::hooks::ShardHooks;
use super::owned_shard::OwnedShard;
use super::peers::snapshots::{self, Prepared};
use super::placement::steering::Steering;
use super::reading::ReadIndexQueue;
use super::shard_log::{CommittedEntry, Lost, Proposed, ShardLog, Standing};
use super::shard_work::{Ordered, ShardWork};
use super::slot::Content;
use super::worker::outbound::Outbound;
use crate::base::clock::Clock;
use crate::base::turn::Turn;
use crate::disk::checkpoint_plan::{self, CheckpointPlan};
use crate::disk::recovery::{Apply, Opened};
use crate::disk::state::ShardState;
use crate::model::facts::ShardFacts;
use crate::view::leaders::Led;
use cutting::{CutStep, ExpectedCut, OTHER_LEADER, Pause};

/// A replica with its state and its waiting callers.
pub(crate) struct ShardReplica<W: ShardWork> {
    pub(super) id: ShardId,
    pub(super) core: Arc<Core>,
    pub(super) hooks: Arc<dyn ShardHooks>,
    pub(super) state: W::State,
    pub(super) log: ShardLog,
    /// Commands that this replica has proposed and not applied yet.
    pub(super) proposed: Proposed<(W::Entry, W::Caller)>,
    /// Proposals that arrived after the election, before this replica accepts commands, or during
    /// a pause. They are proposed when it accepts commands.
    held: Vec<W::Proposal>,
    pause: Option<Pause>,
    /// The last cut for which this replica is not to pause any more, and how long it did.
    resumed: Option<(u64, Duration)>,
    expected: Option<ExpectedCut>,
    /// Sends nothing. Keepers of cuts learn from its end that the replica is gone.
    alive: watch::Sender<()>,
    pub(super) clock: Clock,
    pub(super) plan: CheckpointPlan,
    /// The last applied entry at which the shard was seen with three voters or more.
    replicated_at: Option<LogIndex>,
    pub(super) steering: Steering,
    reading: ReadIndexQueue<W::Question>,
    /// The state of a snapshot that is being installed.
    prepared: Option<Box<Prepared>>,
    pub(super) work: W,
}

impl<W: ShardWork> ShardReplica<W> {
    /// Starts a replica with the state from the disk. `gather` tells later whether it leads.
    pub(crate) fn new(
        core: &Arc<Core>,
        hooks: &Arc<dyn ShardHooks>,
        id: ShardId,
        found: Opened<W::State>,
        now: Instant,
    ) -> Self {
        let (wall, elapsed) = found.state.time();
        let mut this = Self {
            id,
            core: Arc::clone(core),
            hooks: Arc::clone(hooks),
            state: found.state,
            log: ShardLog::new(found.log),
            proposed: Proposed::default(),
            held: Vec::new(),
            pause: None,
            resumed: None,
            expected: None,
            alive: watch::Sender::new(()),
            clock: Clock::new(wall, elapsed, now),
            plan: found.plan,
            replicated_at: None,
            steering: Steering::default(),
            reading: ReadIndexQueue::default(),
            prepared: None,
            work: W::default(),
        };
        this.note_voters();
        if this.state.store().has_import() {
            snapshots::expire_later(core, id);
        }
        W::opened(&mut this);
        this
    }

    /// Proposes a command, or refuses it if this replica does not lead.
    pub(crate) fn propose(&mut self, proposal: W::Proposal, now: Instant) {
        match self.log.standing() {
            Standing::Leads(_) if self.pause.is_some() => self.propose_later(proposal, now),
            Standing::Leads(_) => W::order(self, proposal, now),
            Standing::Elected(_) => self.held.push(proposal),
            Standing::Follows => W::refuse(W::caller(proposal), self.log.not_leader()),
        }
    }

    /// Whether commands are on their way into the log, or in it and not applied yet.
    pub(super) fn has_commands(&self) -> bool {
        !self.proposed.is_empty() || self.pause.is_some() || !self.work.is_flushed()
    }

    /// Applies the next committed entry. Returns whether there was one.
    ///
    /// # Errors
    /// If a command cannot be decoded. The shard must not continue.
    fn apply_next(&mut self, now: Instant) -> Result<bool, String> {
        let Some(next) = self.log.next(&mut self.proposed) else {
            return Ok(false);
        };
        match next {
            CommittedEntry::Own {
                index,
                term,
                body,
                bytes,
                entry: (entry, caller),
            } => {
                self.plan.applied(bytes);
                self.core.note_applied(bytes);
                self.apply_one(index, (entry, body), Some(caller), now);
                while let Some(((entry, caller), records)) = self.proposed.take_at((index, term)) {
                    self.plan.applied_joined();
                    let body = records.unwrap_or_default();
                    self.apply_one(index, (entry, body), Some(caller), now);
                }
            }
            CommittedEntry::Others {
                index,
                header,
                body,
                bytes,
            } => {
                let commands = W::decode(&header, body)
                    .map_err(|error| format!("entry {index} cannot be read: {error}"))?;
                self.plan.applied(bytes);
                self.core.note_applied(bytes);
                for (number, command) in commands.enumerate() {
                    if number > 0 {
                        self.plan.applied_joined();
                    }
                    self.apply_one(index, command, None, now);
                }
            }
            CommittedEntry::Pass { index } => self.state.pass(index),
            CommittedEntry::Begin { index } => {
                self.state.pass(index);
                self.begin(now);
            }
            CommittedEntry::Replaced((_, caller)) => W::refuse(caller, self.log.not_leader()),
        }
        Ok(true)
    }

    /// Applies one command of an entry.
    fn apply_one(
        &mut self,
        index: LogIndex,
        (entry, body): (W::Entry, Bytes),
        caller: Option<W::Caller>,
        now: Instant,
    ) {
        let expected = self.expected.as_ref();
        let is_cut = expected.is_some_and(|it| W::cut_of(&entry) == Some(it.cut));
        let next = Ordered {
            index,
            entry,
            body,
            caller,
        };
        W::apply(self, next, now);
        if is_cut {
            self.freeze_for_cut();
        }
    }

    /// Begins to lead, after all entries of earlier terms are applied.
    fn begin(&mut self, now: Instant) {
        let (wall, mut elapsed) = self.state.time();
        if millrace_types::mutant!(FailoverExpiresLeases) {
            elapsed = elapsed.plus_millis(60_000);
        }
        self.clock = Clock::new(wall, elapsed, now);
        tracing::info!(shard = %self.id, term = %self.log.term(), "this node leads the shard");
        W::begin(self, now);
        for proposal in std::mem::take(&mut self.held) {
            self.propose(proposal, now);
        }
    }

    /// Ends the leadership and answers all callers.
    fn step_down(&mut self, lost: Lost<(W::Entry, W::Caller)>) {
        let refusal = self.log.not_leader();
        let (shard, why) = (self.id, &refusal.message);
        tracing::info!(%shard, why, "this node does not lead the shard any more");
        let unknown = match millrace_types::mutant!(LostLeadNotApplied) {
            true => refusal.clone(),
            false => refusal.clone().unknown(),
        };
        for (_, caller) in lost.0 {
            W::refuse(caller, unknown.clone());
        }
        self.close(&refusal);
    }

    fn note_voters(&mut self) {
        if self.log.voters() > 2 {
            self.replicated_at = Some(self.state.applied());
        }
    }

    fn start_checkpoint(&mut self, pressure: Pressure, now: Instant) {
        let applied = self.state.applied();
        let Some(mut point) = self.log.begin_checkpoint() else {
            return;
        };
        let at = point.mark.index;
        assert_eq!(at, applied, "the log and the state are at the same entry");
        self.note_voters();
        self.plan.started(pressure, now);
        let frozen = self.state.freeze();
        if millrace_types::mutant!(CheckpointCoversMore) && !self.proposed.is_empty() {
            point.mark.index = applied.next();
        }
        let store = self.state.store();
        checkpoints::start(&self.core, store, (self.id, &point), pressure, frozen);
    }

    /// Takes the next step by which the members become those that the catalogue wants, if anything
    /// has changed.
    fn steer(&mut self, now: Instant) {
        if self.log.regrouped() {
            self.steering.mark_dirty();
        }
        // A change of members is an entry, and would make the cut void.
        if self.steering.is_dirty() && self.pause.is_none() {
            self.steering.steer(&self.core, &mut self.log, now);
        }
    }
}

impl<W: ShardWork> OwnedShard for ShardReplica<W> {
    fn log(&self) -> &ShardLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut ShardLog {
        // What the caller does to the log comes after the commands that are ordered.
        W::flush(self);
        &mut self.log
    }

    fn gather(&mut self, now: Instant, out: &mut Outbound) -> Result<(), String> {
        W::flush(self);
        self.steer(now);
        self.ask_for_reads();
        self.take_offered()?;
        if let Some(lost) = self.log.gather(&mut self.proposed, out) {
            self.step_down(lost);
        }
        self.return_unwanted();
        W::received(self);
        self.answer_reads();
        if let Some(led) = self.log.moved() {
            let term = self.log.term();
            if led == Led::Nobody || self.expected.as_ref().is_some_and(|it| it.term != term) {
                self.expect_nothing(OTHER_LEADER);
            }
            self.core.peers.leaders.elected(self.id, led, term);
            let voters = self.log.other_voters();
            self.core.peers.shortages.set_voters(self.id, voters);
        }
        if self.log.wants_checkpoint() {
            self.checkpoint(true, now);
        }
        Ok(())
    }

    fn synced(&mut self, number: ReadyNumber) {
        if self.log.synced(number) {
            self.promote();
        }
    }

    fn apply(&mut self, now: Instant) -> Result<(), String> {
        let core = Arc::clone(&self.core);
        let mut turn = W::turn(&*core.host);
        let mut applied = Ok(true);
        while applied == Ok(true) && turn.as_mut().is_none_or(Turn::goes_on) {
            applied = self.apply_next(now);
        }
        self.log.applied();
        W::applied(self, now);
        applied.map(|_| ())
    }

    fn close(&mut self, refusal: &Refusal) {
        self.end_reads(refusal);
        self.pause = None;
        for proposal in std::mem::take(&mut self.held) {
            W::refuse(W::caller(proposal), refusal.clone());
        }
        W::close(self, refusal);
    }

    fn checkpoint(&mut self, wanted: bool, now: Instant) {
        let applied = self.state.applied();
        let resident = self.state.store().memory_bytes();
        let wanted = wanted || self.core.is_over_share(resident);
        let start = self.plan.is_due(applied, resident, now)
            || (wanted && self.plan.is_possible(applied, now));
        if start {
            self.start_checkpoint(checkpoints::pressure(&self.core), now);
        }
    }

    fn checkpointed(&mut self, result: Result<LogIndex, CheckpointError>, now: Instant) {
        if result.is_ok() {
            self.log.checkpoint_made();
        }
        checkpoints::finish(&self.core, self.id, &mut self.plan, result, now);
    }

    fn is_checkpointing(&self) -> bool {
        self.plan.is_running()
    }

    fn is_covered(&self, now: Instant) -> bool {
        !self.plan.is_possible(self.state.applied(), now)
    }

    fn promoted(&mut self, prepared: Prepared, now: Instant) {
        let store = prepared.staged.store();
        let Some(new) = self.state.successor(prepared.state, Arc::clone(store)) else {
            return;
        };
        let Some(index) = self.log.installed() else {
            return;
        };
        let old = std::mem::replace(&mut self.state, new);
        // A snapshot lacks bodies that were discarded behind its own index.
        self.expect_nothing("its replica here has got a snapshot");
        let slot = self.core.slots.owned(self.id);
        slot.replace(Content::replica(Arc::clone(store)));
        self.plan.restarted(index);
        self.note_voters();
        self.core.disk.journal.release(self.id, index);
        let (wall, elapsed) = self.state.time();
        self.clock = Clock::new(wall, elapsed, now);
        W::installed(self, &old);
        snapshots::replaced(&self.core, self.id, old.into_parts());
    }

    fn abandon_install(&mut self) {
        if let Some(prepared) = self.prepared.take() {
            self.core.peers.snapshots.give_back(self.id, prepared);
        }
    }

    fn is_writing(&self) -> bool {
        !self.log.is_idle() || self.has_commands()
    }

    fn mark_dirty(&mut self) {
        self.steering.mark_dirty();
    }

    fn needs_housekeeping(&self) -> bool {
        W::needs_housekeeping(self)
            || checkpoint_plan::reclaim_of(self.state.store()) != Reclaim::Never
    }

    fn housekeeping(&mut self, now: Instant) {
        W::housekeeping(self, now);
        if self.replicated_at >= Some(self.plan.covered()) && self.log.voters() == 1 {
            // A start that misses journal files learns only from the checkpoint that no other node
            // has the shard any more.
            self.checkpoint(true, now);
        }
        let store = self.state.store();
        let (reclaim, state_bytes) = (checkpoint_plan::reclaim_of(store), store.state_bytes());
        if reclaim == Reclaim::Never || self.log.is_installing() {
            return;
        }
        let pressure = Pressure {
            is_quiet: true,
            ..checkpoints::pressure(&self.core)
        };
        if self
            .plan
            .is_reclaim_due(reclaim, pressure, state_bytes, now)
        {
            self.start_checkpoint(pressure, now);
        }
    }

    fn on_cut(&mut self, cut: u64, step: CutStep, now: Instant) {
        W::flush(self);
        self.take_cut_step(cut, step, now);
    }

    fn resume_at(&mut self, now: Instant) -> Option<Instant> {
        self.resume_if_due(now)
    }

    fn facts(&self) -> ShardFacts {
        let reach = self.log.reach();
        let (last, store) = (self.log.last_mark(), self.state.store());
        ShardFacts {
            reached: Reached {
                term: last.term,
                last: last.index,
                at: self.state.time().0,
            },
            unavailable: None,
            is_led: false, // is filled in where all leaders are known
            replica: Some(self.log.id()),
            role: Some(self.log.role()),
            term: self.log.term(),
            last: reach.last,
            synced: reach.synced,
            committed: reach.committed,
            applied: self.state.applied(),
            checkpoint: self.plan.covered(),
            in_flight_entries: self.proposed.len(),
            in_flight_bytes: self.proposed.bytes(),
            resident_bytes: store.pinned_bytes(),
            segment_bytes: store.disk_bytes(),
            sessions: self.work.sessions(),
            work: Duration::ZERO, // is filled in from the shard's slot, which outlasts a replica
        }
    }
}
