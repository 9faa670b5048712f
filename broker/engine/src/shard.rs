//! A data shard. Its state changes only when a committed command is applied. `apply` passes each
//! command to the queue or partition that it names, which decides what the command does.
//!
//! Every decoded command has an outcome, and none panics. Equal entries in equal order give equal
//! states, outcomes and effects.

mod advance;
mod balance;
mod clients;
mod clock;
mod commit;
mod compacting;
mod copies;
mod cuts;
mod deleted;
mod hold;
mod invariants;
mod last_values;
mod lives;
mod mirroring;
mod ordered;
mod outbox;
mod outstanding;
mod publishing;
mod restored;
mod schedule;
mod snapshot;
mod transactions;
mod upgrade;
mod views;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Elapsed, LogId, LogIndex, Offset, SessionId, ShardId, Stamp, Wall};

use crate::balance::{Balances, Book, Fate};
use crate::chunks::Chunks;
use crate::client_sessions::ClientTable;
use crate::command::{Command, Entry, SentLeases};
use crate::commit::CommitTable;
use crate::group::GroupTable;
use crate::guard::ClockGuard;
use crate::held::HeldBodies;
use crate::last_values::LastValueTable;
use crate::limits::{DETACHED_MAX, EXPIRIES_MAX};
use crate::mirror::{ShardCopies, ShardLinks};
use crate::outbox::{Delays, Outbox};
use crate::outcome::{Applied, BodyChange, Effect, Outcome};
use crate::partition::Partition;
use crate::pool::Pool;
use crate::producers::OrderedProducers;
use crate::queue::{AcquireLimits, Arrivals, DeletedQueue, Move, Queue, SessionOwner};
use crate::refusal;
use crate::restored::HoldStage;
use crate::routing::TopicIndex;
use crate::semantics::Semantics;
use crate::spec::QueueSpec;
use crate::transaction::{LaterRuns, Participations, TransactionTable};

use clock::OverdueQueues;
pub use cuts::CUTS_MAX;
pub(crate) use restored::NUMBERS_PER_MS;
use schedule::Schedule;
pub use snapshot::FrozenShard;

/// Queues or partitions by log id. Frozen copies of the state share them until they change.
pub(super) type Logs<T> = Chunks<LogId, Arc<T>>;

/// The state of a data shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Shard {
    id: ShardId,
    applied: LogIndex,
    /// The times of the last entry. Its wall time is the time of day, which may go back.
    stamp: Stamp,
    guard: ClockGuard,
    configured: u64,
    semantics: Semantics,
    hold: HoldStage,
    queues: Logs<Queue>,
    partitions: Logs<Partition>,
    producers: OrderedProducers,
    /// Number of leaders so far. A queue with a lower number has not changed under the present
    /// leader, and its sessions still have connections of a past one.
    leaders: u64,
    /// The first session that has not been checked for a connection of a past leader; `None` if all
    /// have been.
    detaching: Option<SessionId>,
    /// The dead letters that have arrived in removed dead-letter queues, until `ForgetDead`.
    departed: BTreeMap<LogId, Arrivals>,
    deleted: Chunks<LogId, DeletedQueue>,
    groups: GroupTable,
    transactions: TransactionTable,
    participations: Participations,
    later_runs: LaterRuns,
    clients: ClientTable,
    outbox: Outbox,
    delays: Delays,
    commits: CommitTable,
    held: HeldBodies,
    last_values: LastValueTable,
    /// The ids of the latest cuts.
    cuts: Vec<u64>,
    /// The first offset of new queues and partitions; 0 unless the shard has lost all its data.
    first_offset: Offset,
    links: Option<Arc<ShardLinks>>,
    copies: ShardCopies,
    balances: Balances,
    /// The queue of each session. Computed, not stored.
    sessions: BTreeMap<SessionId, LogId>,
    /// The next deadline of each queue that has one. Computed, not stored.
    deadlines: Schedule<Elapsed>,
    /// The next time of day at which a message of each queue becomes ready or expires. Computed,
    /// not stored.
    appointments: Schedule<Wall>,
    /// The queues with overdue messages. Computed, not stored.
    overdue: OverdueQueues,
    /// When each queue or partition next drops expired dedup ids. Computed, not stored.
    forgetting: Schedule<Elapsed>,
    /// Number of dedup ids in the whole shard. Computed, not stored.
    dedup_ids: usize,
    specs: Pool<QueueSpec>,
    /// The filters of all bound queues. Computed, not stored.
    topic_index: TopicIndex,
}

/// The body changes, effects and counts of a command so far.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) bodies: Vec<BodyChange>,
    pub(crate) effects: Vec<Effect>,
    /// The shard's book, if it keeps a balance, and the time at which messages count.
    book: Option<Arc<Book>>,
    now: Wall,
    /// In debug builds: the messages that were counted, less those that were found.
    unexplained: u64,
}

impl Shard {
    /// Creates an empty shard.
    #[must_use]
    pub fn new(id: ShardId) -> Self {
        Self {
            id,
            applied: LogIndex::new(0),
            stamp: Stamp {
                wall: Wall::from_millis(0),
                elapsed: Elapsed::from_millis(0),
            },
            guard: ClockGuard {
                ahead_ms: 0,
                skip: None,
            },
            configured: 0,
            semantics: Semantics::Legacy,
            hold: HoldStage::Never,
            queues: Chunks::new(),
            partitions: Chunks::new(),
            producers: OrderedProducers::new(),
            leaders: 0,
            detaching: None,
            departed: BTreeMap::new(),
            deleted: Chunks::new(),
            groups: GroupTable::new(),
            transactions: TransactionTable::default(),
            participations: Participations::default(),
            later_runs: LaterRuns::default(),
            clients: ClientTable::default(),
            outbox: Outbox::default(),
            delays: Delays::default(),
            commits: CommitTable::default(),
            held: HeldBodies::default(),
            last_values: LastValueTable::default(),
            cuts: Vec::new(),
            first_offset: Offset::new(0),
            links: None,
            copies: ShardCopies::default(),
            balances: Balances::default(),
            sessions: BTreeMap::new(),
            deadlines: Schedule::new(),
            appointments: Schedule::new(),
            overdue: OverdueQueues::new(),
            forgetting: Schedule::new(),
            dedup_ids: 0,
            specs: Pool::new(),
            topic_index: TopicIndex::default(),
        }
    }

    /// Applies one committed entry; the only function that changes the state. The entry's stamp is
    /// the only time that it sees. Everything that is due at that time happens before the command.
    /// If the stamp is earlier than the previous one, the shard's time stands still.
    pub fn apply(&mut self, index: LogIndex, entry: &Entry) -> Applied {
        let before = cfg!(debug_assertions).then(|| self.watermarks());
        self.applied = index;
        self.advance(entry);
        let mut changes = Changes {
            book: self.balances.book.take(),
            now: self.stamp.wall,
            ..Changes::default()
        };
        if let Command::NoteSent { sent } = &entry.command {
            self.note_sent(sent);
        }
        self.expire(&mut changes);
        self.forget();
        if self.clients.is_due(self.stamp.elapsed) {
            self.on_clients(&mut changes, ClientTable::expire);
        }
        if (self.delays.next_deadline(self.stamp)).is_some_and(|at| at <= self.stamp.elapsed) {
            self.release_delayed(&mut changes);
        }
        if self.transactions.is_due(self.stamp.elapsed) {
            self.transactions.expire(self.stamp, &mut changes);
        }
        let outcome = self.dispatch(&entry.command, &mut changes);
        self.detach_some(&mut changes);
        self.balances.book = changes.book.take();
        if let Some(before) = before {
            self.assert_step(before, &mut changes);
        }
        Applied {
            outcome,
            bodies: changes.bodies,
            effects: changes.effects,
        }
    }

    /// Records the index of a committed entry without a command, such as the entries that Raft adds
    /// itself.
    pub const fn pass(&mut self, index: LogIndex) {
        self.applied = index;
    }

    fn dispatch(&mut self, command: &Command, changes: &mut Changes) -> Outcome {
        let stamp = self.stamp;
        match command {
            // `apply` has recorded `NoteSent` already, before it ended what was due.
            Command::Tick | Command::NoteSent { .. } => Outcome::Done,
            Command::ConfigureQueue { .. }
            | Command::ConfigurePartition { .. }
            | Command::Freeze { .. }
            | Command::Remove { .. }
            | Command::Configured { .. } => self.change_life(command, changes),
            Command::Publish { log, batch, dedup } => {
                self.publish(*log, batch, dedup.as_ref(), changes)
            }
            Command::Group { .. } => self.change_group(command),
            Command::Mirror { .. } => self.mirror(command, changes),
            Command::Clients { client_command } => {
                self.change_clients(client_command.as_deref(), changes)
            }
            Command::Transfer { .. } => self.transfer(command, changes),
            Command::PublishMany { parts } => self.publish_many(parts, changes),
            Command::Advance { partition, scan } => self.pass_scanned(*partition, scan.as_deref()),
            Command::FinishPeriod { .. } => self.finish_period(command, changes),
            Command::AcceptDead { .. }
            | Command::ConfirmDead { .. }
            | Command::ConfirmRouted { .. }
            | Command::RecallDead { .. }
            | Command::RedirectDead { .. }
            | Command::ForgetDead { .. } => self.move_dead(command, changes),
            Command::OpenSession { session, .. }
            | Command::AttachSession { session, .. }
            | Command::DetachSession { session, .. }
            | Command::Pick { session, .. }
            | Command::Widen { session, .. }
            | Command::SetWindow { session, .. }
            | Command::CloseSession { session } => self.on_session(*session, command, changes),
            Command::Acquire { .. } => self.acquire(command, changes),
            Command::Manage { queue, change } => self.on_queue(*queue, changes, |q, _| {
                let change = change.as_ref();
                change.map_or(Outcome::Done, |change| q.manage(change, stamp))
            }),
            Command::NoteUse { queue, usage } => self.on_queue(*queue, changes, |q, _| {
                usage.map_or(Outcome::Done, |usage| q.note_use(usage, stamp.elapsed))
            }),
            Command::Settle { queue, settlements } => {
                self.on_queue(*queue, changes, |q, _| q.settle(settlements, stamp))
            }
            Command::BeginAnew { at } => self.begin_anew(*at, changes),
            Command::Renumber { at, expired } => self.renumber(*at, *expired, changes),
            Command::ExpireRestored => self.expire_restored(changes),
            Command::Purge { queue, also } => self.purge(*queue, also.as_ref(), changes),
            Command::Upgrade { semantics } => self.upgrade(*semantics, changes),
            Command::Trim { partition, first } => self.trim(*partition, *first, changes),
            Command::Compact { partition, step } => {
                self.compact(*partition, step.as_deref(), changes)
            }
            Command::Outbox { outbox_change } => {
                self.change_outbox(outbox_change.as_deref(), changes)
            }
            Command::LastValues { values } => self.change_values(values.as_deref(), changes),
            Command::Transaction { transaction } => self.transact(transaction.as_deref(), changes),
            Command::Balance { balance } => self.change_balance(balance.as_deref(), changes),
            Command::Cut { cut } => self.note_cut(*cut),
            Command::Hold { stage } => self.change_hold(*stage, changes),
            Command::Lead => {
                self.leaders = self.leaders.saturating_add(1);
                self.detaching = Some(SessionId::default());
                Outcome::Done
            }
        }
    }

    fn acquire(&mut self, command: &Command, changes: &mut Changes) -> Outcome {
        let Command::Acquire {
            queue,
            owner,
            messages_max,
            bytes_max,
            lease_ms,
            policy,
            waiting,
            call,
        } = *command
        else {
            return Outcome::Done;
        };
        let wish = AcquireLimits {
            owner,
            messages_max,
            bytes_max,
            lease_ms,
            policy,
            waiting,
            call,
        };
        let stamp = self.stamp;
        self.on_queue(queue, changes, |q, _| q.acquire(&wish, stamp))
    }

    /// Applies `Command::Transfer`, which moves messages of a topic into a bound queue.
    fn transfer(&mut self, command: &Command, changes: &mut Changes) -> Outcome {
        let stamp = self.stamp;
        let Command::Transfer {
            queue,
            revision,
            partition,
            from,
            to,
            batch,
        } = command
        else {
            return Outcome::Done;
        };
        let step = Move {
            revision: *revision,
            partition: *partition,
            from: *from,
            to: *to,
            batch: batch.as_ref(),
        };
        self.on_queue(*queue, changes, |q, changes| {
            q.transfer(&step, stamp, changes)
        })
    }

    fn trim(&mut self, partition: LogId, first: Offset, changes: &mut Changes) -> Outcome {
        let trim = |it: &mut Partition, changes: &mut Changes| it.trim(first, changes);
        let trimmed = self.on_partition(partition, Fate::Retention, changes, trim);
        trimmed.unwrap_or_else(|| Outcome::Refused(refusal::no_such_partition(partition)))
    }

    fn move_dead(&mut self, command: &Command, changes: &mut Changes) -> Outcome {
        match command {
            Command::AcceptDead {
                queue,
                source,
                number,
                batch,
            } => self.accept_numbered(*queue, *source, *number, batch, changes),
            Command::ConfirmDead { queue, number } => {
                self.confirm_dead(*queue, *number, &[], changes)
            }
            Command::ConfirmRouted {
                queue,
                number,
                dropped,
            } => self.confirm_dead(*queue, *number, dropped, changes),
            Command::RecallDead {
                queue,
                source,
                number,
            } => self.recall_dead(*queue, *source, *number),
            Command::RedirectDead { queue, .. } if self.deleted.contains_key(queue) => {
                Outcome::Done
            }
            Command::RedirectDead {
                queue,
                from,
                first,
                arrived,
            } => self.on_queue(*queue, changes, |q, _| {
                q.redirect_dead(*from, *first, *arrived)
            }),
            Command::ForgetDead { queue, sources } => self.forget_dead(*queue, sources),
            _ => Outcome::Done,
        }
    }

    fn recall_dead(&mut self, log: LogId, source: LogId, number: u64) -> Outcome {
        if let Some(queue) = own(&mut self.queues, log) {
            return queue.recall_dead(source, number);
        }
        // A removed queue accepts no more dead letters, so there is nothing to recall.
        match self.departed.get(&log) {
            Some(arrivals) => Outcome::Numbered(arrivals.arrived(source)),
            None => Outcome::Refused(refusal::no_such_queue(log)),
        }
    }

    fn forget_dead(&mut self, log: LogId, sources: &[LogId]) -> Outcome {
        if let Some(queue) = own(&mut self.queues, log) {
            return queue.forget_dead(sources);
        }
        if let Some(arrivals) = self.departed.get_mut(&log) {
            sources.iter().for_each(|source| arrivals.forget(*source));
            if arrivals.len() == 0 {
                self.departed.remove(&log);
            }
        }
        Outcome::Done
    }

    fn on_session(&mut self, id: SessionId, command: &Command, changes: &mut Changes) -> Outcome {
        let (stamp, now) = (self.stamp, self.stamp.elapsed);
        if let Command::OpenSession {
            queue,
            consumer,
            window,
            ttl_ms,
            lease_ms,
            policy,
            user,
            sharing,
            selector,
            prefetches,
            ..
        } = command
        {
            if self.sessions.contains_key(&id) {
                return Outcome::Refused(refusal::invalid("the session is open already"));
            }
            let outcome = self.on_queue(*queue, changes, |q, _| {
                let user = user.as_deref();
                let owner = SessionOwner {
                    consumer,
                    user,
                    sharing: *sharing,
                    selector: selector.as_ref(),
                    prefetches: *prefetches,
                };
                q.replace_lost(&owner, stamp);
                q.open_session(id, owner, *window, *ttl_ms, *lease_ms, *policy)
            });
            if matches!(outcome, Outcome::Session { .. }) {
                self.sessions.insert(id, *queue);
            }
            return outcome;
        }
        let Some(&queue) = self.sessions.get(&id) else {
            return Outcome::Refused(refusal::session_expired(id));
        };
        self.on_queue(queue, changes, |q, _| match command {
            Command::AttachSession { window, held, .. } => q.attach_session(id, *window, held, now),
            Command::DetachSession { epoch, gone, .. } => {
                q.detach_session(id, *epoch, *gone, stamp)
            }
            Command::Pick { offsets, .. } => q.pick(id, offsets, stamp),
            Command::Widen { messages, .. } => q.widen(id, *messages),
            Command::SetWindow { window, .. } => q.set_window(id, *window),
            _ => {
                q.close_session(id, now);
                Outcome::Done
            }
        })
    }

    fn note_sent(&mut self, sent: &[SentLeases]) {
        for sent in sent {
            let log = sent
                .queue
                .or_else(|| self.sessions.get(&sent.session).copied());
            let Some(queue) = log.and_then(|log| own(&mut self.queues, log)) else {
                continue;
            };
            match sent.queue {
                Some(_) => queue.judge(sent),
                None => queue.note_sent(sent),
            }
        }
    }

    /// Runs an operation on a queue, delivers the messages that are ready afterwards, and updates
    /// the fields that are computed from the queue.
    fn on_queue(
        &mut self,
        log: LogId,
        changes: &mut Changes,
        operation: impl FnOnce(&mut Queue, &mut Changes) -> Outcome,
    ) -> Outcome {
        let Some(queue) = own(&mut self.queues, log) else {
            return Outcome::Refused(refusal::no_such_queue(log));
        };
        let end = queue.end();
        let held = cfg!(debug_assertions).then(|| queue.messages());
        queue.doubt(self.guard.skip);
        queue.follow(self.leaders, self.stamp.elapsed);
        let outcome = operation(queue, changes);
        let before = changes.effects.len();
        queue.flush(self.stamp, changes);
        if let Some(held) = held {
            changes.explain(held, queue.messages());
        }
        // An unused queue that becomes a standby begins again at 0, for the offsets of its source.
        debug_assert!(
            queue.end() >= end || queue.end() == Offset::default(),
            "the end of a queue goes back"
        );
        for effect in &changes.effects[before..] {
            if let Effect::SessionClosed { session } = effect {
                self.sessions.remove(session);
            }
        }
        let (deadline, appointment) = (queue.next_deadline(), queue.next_wall());
        self.deadlines.set(log, deadline);
        self.appointments.set(log, appointment);
        self.overdue.set(log, queue.overdue_times());
        outcome
    }

    /// Ends the leases, delays, sessions and messages that are due, one queue after the other.
    fn expire(&mut self, changes: &mut Changes) {
        let (stamp, mut budget) = (self.stamp, EXPIRIES_MAX);
        while budget > 0 {
            let Some(log) = self.due() else {
                return;
            };
            // Each queue costs at least one, so that the loop ends even if nothing is due in it.
            budget -= 1;
            self.on_queue(log, changes, |queue, _| {
                queue.expire(stamp, &mut budget);
                Outcome::Done
            });
            if self.queue(log).is_some_and(Queue::is_unfinished) {
                // The queue continues with the next entry, which is due at once.
                return;
            }
        }
    }

    /// A queue with a lease, delay, session or message that is due; `None` if nothing is due.
    fn due(&self) -> Option<LogId> {
        let Stamp { wall, elapsed } = self.stamp;
        let deadline = self.deadlines.first().filter(|(at, _)| *at <= elapsed);
        let appointment = self.appointments.first().filter(|(at, _)| *at <= wall);
        let log = deadline.map(|(_, log)| log);
        let log = log.or(appointment.map(|(_, log)| log));
        log.or_else(|| self.overdue.due(wall, self.guard.skip))
    }

    /// Continues to detach the sessions that have connections of a past leader.
    fn detach_some(&mut self, changes: &mut Changes) {
        let (mut next, mut left) = (self.detaching.take(), DETACHED_MAX);
        while let Some(from) = next {
            let Some((&session, &log)) = self.sessions.range(from..).next() else {
                return;
            };
            if left == 0 {
                self.detaching = Some(session);
                return;
            }
            let behind = |queue: &&Queue| queue.leaders() < self.leaders;
            let detached = self.queue(log).filter(behind).map(Queue::sessions_len);
            if detached.is_some() {
                self.on_queue(log, changes, |_, _| Outcome::Done);
            }
            left = left.saturating_sub(detached.unwrap_or(1));
            next = session.get().checked_add(1).map(SessionId::new);
        }
    }
}

/// The queue or partition with a log id, for a change. Copies it first if a frozen state shares it.
pub(super) fn own<T: Clone>(logs: &mut Logs<T>, log: LogId) -> Option<&mut T> {
    // `get_mut` finds the entry before it copies anything, so an unknown log id costs nothing.
    logs.get_mut(&log).map(Arc::make_mut)
}
