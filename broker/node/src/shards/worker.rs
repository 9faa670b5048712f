//! The worker owns some of the node's shards. In each turn, it takes its input, lets the shards
//! order commands, hands all new records to the journal in one append, and applies committed
//! entries. Nothing else touches these shards. `worker/runner.rs` runs the turns, one at a time.
//!
//! While the journal has no room, the worker takes no new commands but still applies committed
//! ones. A turn is bounded; the rest of the work waits for the next turn.

pub(crate) mod bereft;
mod cutting;
mod deferral;
mod deferring;
mod draining;
mod hosting;
mod inlet;
pub(crate) mod input;
mod loading;
pub(crate) mod outbound;
mod peers;
pub(crate) mod runner;
mod shards;
mod snapshots;
pub(crate) mod workers;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_storage::{CheckpointError, Next};
use millrace_types::{ErrorCode, LogIndex, Refusal, SessionId, ShardId};

use super::consumer::connection::Connection;
use super::core::Core;
use super::data_shard::DataShard;
use super::hooks::ShardHooks;
use crate::base::inbox::Inbox;
use crate::base::refusals::quarantined;
use crate::base::turn::Turn;
use crate::model::facts::ShardFacts;
use crate::view::leaders::Led;
use crate::view::shortages::TOLD_EVERY;
use deferral::Deferral;
use draining::{Draining, Leaving};
use hosting::Former;
use input::{Input, Proposal};
use outbound::{Outbound, SyncMarks};
use shards::Shards;

/// Interval of housekeeping: connections, retention and old journal files.
const HOUSEKEEPING_EVERY: Duration = Duration::from_secs(1);
/// Length of a Raft tick, in which elections and heartbeats are counted.
const TICK_EVERY: Duration = Duration::from_millis(100);
/// What the time between two turns has beyond this counts as a freeze.
const TURN_WITHIN: Duration = Duration::from_millis(500);
/// If the journal's files exceed the checkpoint threshold by this factor, the shards that keep the
/// oldest files make a checkpoint, even if they have few new entries.
const PINNED_FACTOR: u64 = 4;

/// The owner of some shards.
pub(crate) struct Worker {
    core: Arc<Core>,
    hooks: Arc<dyn ShardHooks>,
    inbox: Arc<Inbox<Input>>,
    pub(crate) shards: Shards,
    /// Inputs that wait until the journal has room.
    waiting: VecDeque<Input>,
    deferral: Deferral<Proposal>,
    out: Outbound,
    /// Whether the journal has been asked to report free room.
    awaits_room: bool,
    housekeeping_at: Option<Instant>,
    /// When the next Raft tick is due; `None` if no shard has other members.
    tick_at: Option<Instant>,
    /// When the last turn began.
    looked_at: Instant,
    /// Number of ticks so far.
    ticks: u64,
    /// When the other nodes are next told that this node's disk is short of room.
    short_at: Option<Instant>,
    /// When the first pause for a cut ends by itself.
    resume_at: Option<Instant>,
    leaving: Option<Leaving>,
    draining: Option<Draining>,
    /// Shards that this worker has dropped while one of their checkpoints was running.
    ghosts: BTreeSet<ShardId>,
    /// Whether the replicas on this node may differ from those in the catalogue.
    rehost: bool,
    /// Like `rehost`, for work that failed on the disk. The next housekeeping tries it again.
    rehost_later: bool,
    former: Former,
}

/// Whether the worker continues.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    On,
    Stop,
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Dropping the shards answers all waiting callers with an unknown outcome.
        self.inbox.close();
        // A panic loses the state of the shards, so the node cannot continue.
        if std::thread::panicking() {
            self.core.fail("a worker panicked".into());
        }
    }
}

impl Worker {
    pub(crate) fn new(
        core: &Arc<Core>,
        hooks: &Arc<dyn ShardHooks>,
        inbox: &Arc<Inbox<Input>>,
    ) -> Self {
        Self {
            core: Arc::clone(core),
            hooks: Arc::clone(hooks),
            inbox: Arc::clone(inbox),
            shards: Shards::default(),
            waiting: VecDeque::new(),
            deferral: Deferral::new(),
            out: Outbound::default(),
            awaits_room: false,
            housekeeping_at: None,
            tick_at: None,
            looked_at: core.host.now(),
            ticks: 0,
            short_at: None,
            resume_at: None,
            leaving: None,
            draining: None,
            ghosts: BTreeSet::new(),
            rehost: false,
            rehost_later: false,
            former: Former::default(),
        }
    }

    /// One turn. Ends the worker if it was told to stop or the journal has stopped.
    fn turn(&mut self, now: Instant) -> Next {
        if self.look(self.inbox.take(), now) == Flow::Stop {
            return Next::Ended;
        }
        self.gather(now);
        if self.work(now) == Flow::Stop {
            return Next::Ended;
        }
        if self.rehost {
            self.rehost(now);
        }
        // Do these even if the journal has no room: on a full disk, only a checkpoint frees some.
        self.on_time(now);
        self.go_on_leaving(now);
        self.go_on_draining(now);
        self.end_turn(now)
    }

    /// A turn of a calm worker with light inputs. It leaves out all that may block or take long.
    fn light_turn(&mut self, inputs: VecDeque<Input>, now: Instant) -> Next {
        if self.look(inputs, now) == Flow::Stop {
            return Next::Ended;
        }
        self.gather(now);
        // A change of the catalogue is applied as a whole, however large it is.
        let metadata = self.shards.get(ShardId::METADATA);
        if metadata.is_some_and(|shard| shard.log().has_committed()) {
            return Next::Now;
        }
        if self.work(now) == Flow::Stop {
            return Next::Ended;
        }
        self.shards.on_time(now);
        if self.tick_at.is_none() && self.shards.needs_ticks() {
            return Next::Now;
        }
        self.plan_housekeeping(now);
        self.end_turn(now)
    }

    /// Whether light turns are enough until the next deadline.
    fn is_calm(&self) -> bool {
        self.waiting.is_empty() && !self.rehost && !self.is_ending()
    }

    /// Whether the worker hands over its leaderships or drains.
    const fn is_ending(&self) -> bool {
        self.leaving.is_some() || self.draining.is_some()
    }

    /// Applies committed entries, and takes new commands if the journal has room.
    fn work(&mut self, now: Instant) -> Flow {
        self.apply(now);
        let flow = self.submit(now);
        if flow == Flow::On && self.out.is_empty() {
            self.take_waiting(now);
        }
        flow
    }

    fn end_turn(&mut self, now: Instant) -> Next {
        self.release_if_due(now);
        if self.submit(now) == Flow::Stop {
            return Next::Ended;
        }
        let may_take = self.out.is_empty() && !self.waiting.is_empty();
        if self.shards.end_turn() || may_take {
            return Next::Now;
        }
        Next::Wait(self.next_deadline())
    }

    /// Counts a turn that began at `start`, and returns the time of its end.
    fn count_turn(&self, start: Instant) -> Instant {
        let end = self.core.host.now();
        let took = end.saturating_duration_since(start);
        self.core.figures.worker_turns.add(took);
        end
    }

    /// Collects the records and messages of the shards.
    fn gather(&mut self, now: Instant) {
        let mut broken = Vec::new();
        self.shards.for_active(|id, shard| {
            if let Err(why) = shard.gather(now, &mut self.out) {
                broken.push((id, why));
            }
        });
        self.quarantine(broken);
    }

    fn synced(&mut self, marks: SyncMarks) {
        for mark in marks {
            if let Some(shard) = self.shards.get_mut(mark.shard)
                && shard.log().id() == mark.replica
            {
                shard.synced(mark.number);
            }
        }
    }

    /// Handles inputs. Those that may add records to the journal are only queued in `waiting`.
    fn look(&mut self, mut inputs: VecDeque<Input>, now: Instant) -> Flow {
        self.leave_out_freeze(now);
        while let Some(input) = inputs.pop_front() {
            match input {
                Input::Stop => return Flow::Stop,
                Input::Room => self.awaits_room = false,
                Input::Synced(marks) => {
                    self.synced(marks);
                    if let Some(draining) = &mut self.draining {
                        draining.moved_at = now;
                    }
                }
                Input::Peer(arrived) => self.arrived(arrived),
                Input::Unreachable(node, lane) => self.unreachable(node, lane),
                Input::Disconnected(node) => self.disconnected(node),
                Input::Loaded(shard, from, entries) => self.loaded(shard, from, entries),
                Input::SnapshotEnded(shard, to, fate) => self.snapshot_ended(shard, to, fate),
                Input::Promoted(shard, prepared) => self.promoted(shard, *prepared, now),
                Input::Checkpointed(shard, result) => self.checkpointed(shard, result, now),
                Input::Roster => self.roster_changed(),
                Input::Checkpoint => self.checkpoint(|_| true, now),
                Input::Leave(reply) => self.leaving = Some(Leaving::new(reply, now)),
                Input::Drain(reply) => self.draining = Some(Draining::new(reply, now)),
                // Heartbeats must not wait for the journal, or a slow disk would end sessions.
                Input::Group(id, input) => match self.shards.data_mut(id) {
                    Some(shard) => shard.on_group(*input, now),
                    None => input.refuse(not_here(id)),
                },
                // Other shards are paused meanwhile, so this must not wait either.
                Input::Cut(id, cut, step) => self.take_cut_step(id, cut, step, now),
                Input::Tallies(id, to) => {
                    if let Some(shard) = self.shards.data_mut(id) {
                        shard.send_tallies(to);
                    }
                }
                input => self.waiting.push_back(input),
            }
        }
        self.inbox.give_back(inputs);
        Flow::On
    }

    /// Without ticks, the time between turns says nothing, and no answer is held back either.
    fn leave_out_freeze(&mut self, now: Instant) {
        let freeze = now.saturating_duration_since(self.looked_at + TURN_WITHIN);
        self.looked_at = now;
        if self.tick_at.is_some() && !freeze.is_zero() {
            (self.shards.all_data_mut()).for_each(|it| it.clock.leave_out(freeze, now));
        }
    }

    /// Makes all shards compare their members with the catalogue.
    fn roster_changed(&mut self) {
        self.rehost = true;
        for (_, shard) in self.shards.all_mut() {
            shard.mark_dirty();
        }
    }

    fn checkpointed(
        &mut self,
        id: ShardId,
        result: Result<LogIndex, CheckpointError>,
        now: Instant,
    ) {
        if self.ghosts.remove(&id) {
            return;
        }
        if let Some(shard) = self.shards.get_mut(id) {
            shard.checkpointed(result, now);
            // What has arrived meanwhile may fill the memory, so that no publish starts the next.
            shard.checkpoint(false, now);
        }
        self.let_go();
    }

    /// Hands the collected records to the journal, if it has room.
    fn submit(&mut self, now: Instant) -> Flow {
        self.gather(now);
        if self.out.submit(&self.core, &self.inbox).is_err() {
            // The journal's own failure handler stops the node and logs the reason.
            return Flow::Stop;
        }
        if !self.out.is_empty() && !self.awaits_room {
            self.awaits_room = true;
            let inbox = Arc::clone(&self.inbox);
            let wake = Box::new(move || inbox.send(Input::Room));
            self.core.disk.journal.when_room(wake);
        }
        Flow::On
    }

    fn take_waiting(&mut self, now: Instant) {
        let core = Arc::clone(&self.core);
        let mut turn = Turn::new(&*core.host);
        while !self.waiting.is_empty() && turn.goes_on() {
            if let Some(input) = self.waiting.pop_front() {
                self.release_before(&input, now);
                self.take(input, now);
            }
        }
    }

    fn take(&mut self, input: Input, now: Instant) {
        match input {
            Input::Propose(proposal) => self.propose_or_defer(proposal, now),
            Input::ProposeCatalogue(command, reply) => match self.shards.metadata_mut() {
                Some(metadata) => metadata.change(command, reply, now),
                None => reply.answer(Err(not_here(ShardId::METADATA))),
            },
            Input::Ask(id, question) => {
                let shard = self.shards.data(id).map(DataShard::shard);
                question(shard.ok_or_else(|| not_here(id)));
            }
            // This is queued behind other input, so that the shard has noticed by now if it was
            // elected.
            Input::AskCurrent(id, question) => match self.shards.data_mut(id) {
                Some(shard) => shard.ask_current(question),
                None => question(Err(not_here(id))),
            },
            Input::AskRevision(reply) => match self.shards.metadata_mut() {
                Some(metadata) => metadata.ask_current(reply),
                None => reply.answer(Err(not_here(ShardId::METADATA))),
            },
            Input::AskApplied(id, index, question) => match self.shards.data_mut(id) {
                Some(shard) => shard.ask_applied(index, question),
                None => question(Err(not_here(id))),
            },
            Input::Detach(connection) => {
                if let Some(shard) = self.shards.data_mut(connection.shard) {
                    shard.detach(&connection, now);
                }
            }
            Input::Doubt(shard, call) => self.doubt(shard, call),
            Input::Resume(connection) => self.resume(&connection, now),
            Input::Widen(connection) => self.widen(&connection, now),
            Input::Configured(shard, round, result) => {
                if let Some(metadata) = self.shards.metadata_mut() {
                    metadata.configured(shard, (round, result), now);
                }
            }
            #[cfg(test)]
            Input::Drive(shard, drive) => self.drive(shard, drive),
            Input::Peer(arrived) => self.step(arrived.from, arrived.messages),
            Input::Facts(reply) => reply.answer(Ok(self.facts())),
            Input::Standing(reply) => reply.answer(Ok(self.standing())),
            Input::HandOver(shard, to, reply) => reply.answer(self.hand_over(shard, to)),
            Input::Disown(reply) => reply.answer(self.disown()),
            Input::GoOnAlone(recovery, reply) => reply.answer(Ok(self.go_on_alone(&recovery))),
            Input::BeginDrain => self.begin_drain(),
            // `look` handles these inputs at once, so they never get here.
            Input::Synced(_)
            | Input::Unreachable(..)
            | Input::Disconnected(_)
            | Input::Loaded(..)
            | Input::Roster
            | Input::SnapshotEnded(..)
            | Input::Promoted(..)
            | Input::Checkpointed(..)
            | Input::Checkpoint
            | Input::Group(..)
            | Input::Cut(..)
            | Input::Tallies(..)
            | Input::Room
            | Input::Leave(_)
            | Input::Drain(_)
            | Input::Stop => {}
        }
    }

    fn resume(&mut self, connection: &Arc<Connection>, now: Instant) {
        if let Some(shard) = self.shards.data_mut(connection.shard) {
            shard.resume(connection, now);
        }
    }

    fn widen(&mut self, connection: &Connection, now: Instant) {
        if let Some(shard) = self.shards.data_mut(connection.shard) {
            shard.widen(connection, now);
        }
    }

    /// Notes that the answer of a `Receive` call may have come too late.
    fn doubt(&mut self, shard: ShardId, call: SessionId) {
        if let Some(shard) = self.shards.data_mut(shard) {
            shard.doubt(call);
        }
    }

    /// Tells all consumers that the node is shutting down, and ends calls that wait.
    fn begin_drain(&mut self) {
        for shard in self.shards.all_data_mut() {
            shard.tell_drain();
            shard.stop_waiting();
        }
    }

    /// Applies committed entries.
    fn apply(&mut self, now: Instant) {
        let mut broken = Vec::new();
        self.shards.for_active(|id, shard| {
            if !shard.log().has_committed() {
                return;
            }
            match shard.apply(now) {
                Ok(()) => shard.checkpoint(false, now),
                Err(why) => broken.push((id, why)),
            }
        });
        self.quarantine(broken);
    }

    /// Drops damaged shards. The other shards continue.
    fn quarantine(&mut self, broken: Vec<(ShardId, String)>) {
        for (id, why) in broken {
            super::slot::quarantine(id, &why);
            let refusal = quarantined(id, &why);
            // Keeps the first reason if there is one already.
            self.core.slots.owned(id).quarantine(why);
            self.core.peers.snapshots.forget(id);
            self.core.peers.leaders.set(id, Led::Nobody);
            self.drop_shard(id, &refusal);
            self.rehost = true;
        }
    }

    /// Advances Raft time for all shards with other members.
    fn tick(&mut self, now: Instant) {
        let mut ticked = false;
        self.ticks += 1;
        for (_, shard) in self.shards.all_mut() {
            if shard.log().needs_ticks() {
                shard.log_mut().tick(self.ticks);
                ticked = true;
            }
        }
        self.tick_at = ticked.then(|| now + TICK_EVERY);
        // Only the worker that owns the metadata shard reports for the node.
        let is_due = self.short_at.is_none_or(|at| at <= now);
        if ticked && is_due && self.shards.get(ShardId::METADATA).is_some() {
            self.short_at = Some(now + TOLD_EVERY);
            if self.core.is_disk_short() {
                self.core.tell_short();
            }
        }
    }

    #[cfg(test)]
    fn drive(
        &mut self,
        id: ShardId,
        drive: Box<dyn FnOnce(&mut millrace_replica::Replica) + Send>,
    ) {
        drive(self.shards.get_mut(id).unwrap().log_mut().replica());
    }

    fn next_deadline(&self) -> Option<Instant> {
        let shards = self.shards.next_deadline().into_iter();
        let shards = shards.chain(self.deferral.next_deadline());
        let draining = self.draining.as_ref().map(|draining| draining.look_at);
        let looks = self.housekeeping_at.into_iter().chain(self.tick_at);
        let leaving = self.leaving.as_ref().map(|leaving| leaving.look_at);
        let first = shards.chain(looks).chain(leaving).chain(draining).min();
        first.into_iter().chain(self.resume_at).min()
    }

    fn on_time(&mut self, now: Instant) {
        if self.resume_at.is_some_and(|at| at <= now) {
            self.resume_overdue(now);
        }
        self.shards.on_time(now);
        if self
            .tick_at
            .map_or_else(|| self.shards.needs_ticks(), |at| at <= now)
        {
            self.tick(now);
        }
        if self.housekeeping_at.is_some_and(|at| at <= now) {
            self.housekeeping_at = None;
            self.housekeeping(now);
        }
        self.plan_housekeeping(now);
    }

    fn plan_housekeeping(&mut self, now: Instant) {
        if self.housekeeping_at.is_none() && (self.needs_housekeeping() || self.keeps_some()) {
            self.housekeeping_at = Some(now + HOUSEKEEPING_EVERY);
        }
    }

    fn needs_housekeeping(&self) -> bool {
        let mut shards = self.shards.all();
        shards.any(|(_, shard)| shard.needs_housekeeping()) || self.rehost || self.rehost_later
    }

    fn housekeeping(&mut self, now: Instant) {
        // A read or the scrubber may have found damage, so check all replicas.
        self.rehost = true;
        self.rehost_later = false;
        let journal = self.core.disk.journal.stats();
        let options = &self.core.options;
        let limit = options
            .checkpoint_journal_bytes
            .saturating_mul(PINNED_FACTOR);
        let crowded = journal.file_bytes > limit;
        // Only a checkpoint frees the room of settled messages. If the disk is short of room,
        // publishes are refused, so that the usual thresholds would never be reached.
        let short = self.core.needs_disk_space();
        let wanted = |id: &ShardId| short || (crowded && journal.pinned_by.contains(id));
        for (_, shard) in self.shards.all_mut() {
            shard.housekeeping(now);
        }
        if self.keeps_some() {
            self.let_go();
        }
        self.checkpoint(wanted, now);
    }

    /// Begins a checkpoint of each shard for which one is due, or for which one is possible and
    /// `wanted`.
    fn checkpoint(&mut self, wanted: impl Fn(&ShardId) -> bool, now: Instant) {
        for (id, shard) in self.shards.all_mut() {
            shard.checkpoint(wanted(&id), now);
        }
    }

    fn facts(&self) -> Facts {
        let shards = self.shards.all();
        Facts {
            shards: shards.map(|(id, shard)| (id, shard.facts())).collect(),
            waiting_receives: self.shards.all_data().map(DataShard::waiting).sum(),
        }
    }
}

/// Figures of a worker's shards.
#[derive(Debug)]
pub(crate) struct Facts {
    /// Figures by shard.
    pub(crate) shards: Vec<(ShardId, ShardFacts)>,
    /// Number of `Receive` calls that wait for messages.
    pub(crate) waiting_receives: u64,
}

fn not_here(shard: ShardId) -> Refusal {
    Refusal::new(
        ErrorCode::ShardUnavailable,
        format!("shard {shard} does not serve"),
    )
}
