//! Pumps move messages between logs: from topics into bound queues, from queues into their
//! dead-letter queues, and from the outbox of a shard to exchanges. Effects wake a pump. It runs
//! until it has caught up or cannot go on, and then ends. All state is in the engine (cursors,
//! numbers), so a pump can be lost at any point and started again.

mod commits;
pub(crate) mod compact;
mod dead;
mod death_counts;
pub(crate) mod delayed;
mod forget;
mod message;
mod numbered;
mod outbox;
mod remove;
mod transactions;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use millrace_engine::transaction::Ticket;
use millrace_types::{LogId, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::broker::facts::Problem;
use crate::catalogue::logs::BoundShard;
use crate::node::Node;
use crate::node::concurrency::PUMPS;
use crate::node::options::NodeOptions;
use crate::retry::RetryPolicy;

pub use message::has_header;
pub(super) use transfer::SKIPPED_MIN;

/// Number of tables among which the shards are divided, so that workers rarely want the same lock.
const TABLES: usize = 32;
/// Upper bound of the bytes in one step: small beside a journal batch, so that commands of clients
/// are not delayed.
pub(super) const STEP_BYTES_MAX: u64 = 1 << 20;
/// Upper bound of the messages in one step.
pub(super) const STEP_MESSAGES_MAX: usize = 1_000;

/// Upper bound of the pumps that are woken at once when a queue has room: as many as can run at a
/// time, and a fraction of a millisecond of work. When these pumps have moved messages, they wake
/// further ones.
const ROOM_WAKES_MAX: usize = PUMPS.max;

/// Interval at which a pump that waits for room on the disk looks again.
const ROOM_LOOK: Duration = Duration::from_millis(500);

/// The job of a pump.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    /// Move messages into this queue, from the topics that it is bound to.
    Transfer {
        /// The shard of the queue.
        shard: ShardId,
        queue: LogId,
    },
    /// Read this partition once for all queues of a shard that are bound to it.
    Shared {
        /// The shard of the queues.
        shard: ShardId,
        partition: LogId,
    },
    /// Move the dead letters of this queue to its dead-letter queue.
    Dead {
        /// The shard of the queue.
        shard: ShardId,
        queue: LogId,
    },
    /// Let this dead-letter queue, which may have been removed, forget queues that send it no more
    /// dead letters.
    Forget {
        /// The shard of the queue.
        shard: ShardId,
        queue: LogId,
    },
    /// Have the catalogue remove this queue, which is abandoned.
    Remove {
        /// The shard of the queue.
        shard: ShardId,
        queue: LogId,
    },
    /// Have the participants of this decided transaction finish it.
    Finish(Ticket),
    /// Ask the coordinators about the transactions that stay open in this shard.
    Overdue(ShardId),
    /// End the commits with inputs in several shards that are left over in this one.
    Commits { shard: ShardId },
    /// Pass on the wills and messages in the outbox of this shard.
    Outbox {
        shard: ShardId,
        /// The target whose lane the pump empties; `None` for the pump that routes the messages.
        lane: Option<LogId>,
    },
}

/// Why a pump ended.
#[derive(Debug, PartialEq, Eq)]
enum PumpEnd {
    /// All messages have been moved.
    CaughtUp,
    /// The target queue has no room, or is paused. The pump is started again when that changes. The
    /// text is for people.
    Full(String),
    /// The target queue still has no room. It will report when there is some.
    StillFull,
    /// The pump needs a leader that is unknown or on another node, or that leader's answer was
    /// lost. The pump is tried again later. The text is for people.
    Away(String),
    /// The pump cannot go on until a person changes something. The text is for people.
    Stuck(String),
    /// This node does not lead the pump's shard any more.
    Stopped,
}

impl PumpEnd {
    /// Decides what an unexpected refusal means for a pump. If the outcome of a command is unknown,
    /// the pump proposes it again and finds out.
    fn refused(refusal: &Refusal) -> Self {
        if RetryPolicy::PUMP.covers(refusal) {
            return Self::Away(refusal.to_string());
        }
        Self::Stuck(refusal.to_string())
    }
}

/// All pumps of a node.
pub(super) struct Pumps {
    tracker: TaskTracker,
    stop: CancellationToken,
    permits: Arc<Semaphore>,
    /// Limits the passes of compaction that run at a time.
    passes: Semaphore,
    tables: [Mutex<PumpTable>; TABLES],
    waiting: Mutex<WaitingPumps>,
    scans: transfer::Scans,
    pub(crate) finishes: transactions::FinishWaiters,
    full_at_start: transfer::FullAtStart,
    /// Notified after each step of an outbox's pump.
    outbox_moved: Notify,
}

/// The pumps of some shards.
#[derive(Default)]
struct PumpTable {
    /// The shards that this node leads. Pumps run only for these.
    led: BTreeSet<ShardId>,
    running: BTreeMap<Job, RunningPump>,
    /// The queues whose next pump hands over the dead letters that have to wait.
    evacuating: BTreeSet<LogId>,
    /// Why pumps cannot continue.
    blocked: BTreeMap<Job, Problem>,
    /// By shard: the first number in its outbox when a connect last began to wait for it in vain.
    stalled_outboxes: BTreeMap<ShardId, u64>,
}

/// By queue: pumps with dead letters that wait for room in it.
#[derive(Default)]
struct WaitingPumps(BTreeMap<LogId, BTreeSet<Job>>);

impl WaitingPumps {
    /// Removes some of the pumps that wait for room in a queue.
    fn take(&mut self, queue: LogId) -> BTreeSet<Job> {
        let Some(mut waiting) = self.0.remove(&queue) else {
            return BTreeSet::new();
        };
        if let Some(beyond) = waiting.iter().nth(ROOM_WAKES_MAX).copied() {
            let rest = waiting.split_off(&beyond);
            self.0.insert(queue, rest);
        }
        waiting
    }
}

/// The state of a pump that is running.
#[derive(Default)]
struct RunningPump {
    /// Whether new work may have arrived since the pump started, so that it has to run again.
    again: bool,
    /// For a lane: its target has all messages below this number.
    arrived: u64,
    stop: CancellationToken,
}

impl Job {
    /// The shard whose leader runs the pump.
    const fn shard(self) -> ShardId {
        match self {
            Self::Finish(ticket) => ticket.coordinator,
            Self::Transfer { shard, .. }
            | Self::Overdue(shard)
            | Self::Shared { shard, .. }
            | Self::Dead { shard, .. }
            | Self::Commits { shard }
            | Self::Remove { shard, .. }
            | Self::Outbox { shard, .. }
            | Self::Forget { shard, .. } => shard,
        }
    }
}

/// The pump that reads new messages for the bound queues of a shard.
impl From<BoundShard> for Job {
    fn from(bound: BoundShard) -> Self {
        let (shard, partition) = (bound.shard, bound.partition);
        match bound.only {
            Some(queue) => Self::Transfer { shard, queue },
            None => Self::Shared { shard, partition },
        }
    }
}

impl Pumps {
    /// Starts without any pumps.
    pub(super) fn new(options: &NodeOptions) -> Self {
        Self {
            tracker: TaskTracker::new(),
            stop: CancellationToken::new(),
            permits: Arc::new(Semaphore::new(PUMPS.of(options))),
            passes: Semaphore::new(compact::PASSES_MAX),
            tables: std::array::from_fn(|_| Mutex::default()),
            waiting: Mutex::default(),
            scans: transfer::Scans::default(),
            finishes: transactions::FinishWaiters::default(),
            full_at_start: transfer::FullAtStart::default(),
            outbox_moved: Notify::new(),
        }
    }

    /// Starts a pump, because there may be messages to move. If the pump is running, it runs once
    /// more afterwards.
    pub(super) fn wake(node: &Arc<Node>, job: Job) {
        node.pumps.lock(job.shard()).blocked.remove(&job);
        Self::again(node, job);
    }

    /// Starts the pump for the dead letters of a queue that is about to be deleted.
    pub(super) fn evacuate(node: &Arc<Node>, shard: ShardId, queue: LogId) {
        node.pumps.lock(shard).evacuating.insert(queue);
        Self::again(node, Job::Dead { shard, queue });
    }

    /// Like `wake`, but the reason of a blocked pump stays visible until it makes progress.
    fn again(node: &Arc<Node>, job: Job) {
        let pumps = &node.pumps;
        if pumps.stop.is_cancelled() {
            return;
        }
        {
            let mut state = pumps.lock(job.shard());
            if !state.led.contains(&job.shard()) {
                return;
            }
            if let Some(running) = state.running.get_mut(&job) {
                running.again = true;
                return;
            }
            state.running.insert(job, RunningPump::default());
        }
        Self::start(node, job);
    }

    /// Runs a background task of this node, which is stopped together with the pumps.
    pub(super) fn errand(node: &Arc<Node>, errand: impl Future<Output = ()> + Send + 'static) {
        let stop = node.pumps.stop.clone();
        let run = node.pumps.tracker.track_future(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = errand => {}
            }
        });
        node.host.spawn(Box::pin(run));
    }

    /// Starts a pump whose effect was lost or whose last attempt failed. Does nothing if the pump
    /// is running. If the pump is blocked, the reason stays visible until it makes progress.
    pub(super) fn retry(node: &Arc<Node>, job: Job) {
        let pumps = &node.pumps;
        if pumps.stop.is_cancelled() {
            return;
        }
        {
            let mut state = pumps.lock(job.shard());
            if state.running.contains_key(&job) || !state.led.contains(&job.shard()) {
                return;
            }
            state.running.insert(job, RunningPump::default());
        }
        Self::start(node, job);
    }

    fn start(node: &Arc<Node>, job: Job) {
        let run = run(Arc::clone(node), job);
        let run = node.pumps.tracker.track_future(run);
        node.host.spawn(Box::pin(run));
    }

    /// Notes that a pump may find no room in a queue, so that `room` wakes it. Must be called
    /// before the pump tries, or it could miss room that becomes free at that moment.
    fn expect_room(&self, queue: LogId, job: Job) {
        self.waiting().0.entry(queue).or_default().insert(job);
    }

    /// Wakes pumps with dead letters for a queue, because the queue may have room again.
    pub(super) fn room(node: &Arc<Node>, queue: LogId) {
        let woken = node.pumps.waiting().take(queue);
        for job in woken {
            Self::wake(node, job);
        }
    }

    /// Why a pump cannot continue; `None` if nothing stops it.
    pub(super) fn blocked(&self, job: Job) -> Option<Problem> {
        self.lock(job.shard()).blocked.get(&job).cloned()
    }

    /// The queues of a shard whose bindings cannot copy, with the reasons.
    pub(super) fn blocked_bindings(&self, of: ShardId) -> BTreeMap<LogId, Problem> {
        let state = self.lock(of);
        let bindings = state.blocked.iter().filter_map(|(job, why)| match *job {
            Job::Transfer { shard, queue } if shard == of => Some((queue, why.clone())),
            _ => None,
        });
        bindings.collect()
    }

    /// All reasons why messages do not move into or out of a queue.
    pub(super) fn problems(&self, shard: ShardId, queue: LogId) -> Vec<Problem> {
        let jobs = [Job::Transfer { shard, queue }, Job::Dead { shard, queue }];
        let state = self.lock(shard);
        jobs.iter()
            .filter_map(|job| state.blocked.get(job).cloned())
            .collect()
    }

    /// Waits while there is no room for more messages of a shard in memory or on a disk.
    async fn wait_for_room(node: &Node, shard: ShardId) {
        while node.check_room_of(shard).is_err() {
            // No notification comes when a disk has room again.
            node.host.sleep(ROOM_LOOK).await;
        }
    }

    /// Allows the pumps of a shard to run, because this node leads it now.
    pub(super) fn lead(&self, shard: ShardId) {
        self.scans.forget_shard(shard);
        self.lock(shard).led.insert(shard);
    }

    /// Ends the pumps of a shard at once, because this node does not lead it any more. The new
    /// leader finds in the shard's state what is left to do.
    pub(super) fn follow(&self, shard: ShardId) {
        self.scans.forget_shard(shard);
        let mut state = self.lock(shard);
        state.led.remove(&shard);
        state.blocked.retain(|job, _| job.shard() != shard);
        self.waiting().0.retain(|_, waiting| {
            waiting.retain(|job| job.shard() != shard);
            !waiting.is_empty()
        });
        for (job, running) in &mut state.running {
            if job.shard() == shard {
                running.again = false;
                running.stop.cancel();
            }
        }
    }

    /// Stops all pumps, and waits until they have ended.
    pub(super) async fn stop(&self) {
        self.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Tells all pumps to stop.
    pub(super) fn cancel(&self) {
        self.stop.cancel();
    }

    /// The table with the pumps of a shard.
    fn lock(&self, shard: ShardId) -> MutexGuard<'_, PumpTable> {
        let table = &self.tables[shard.get() as usize % TABLES];
        table.lock()
    }

    /// No table may be locked while this lock is held.
    fn waiting(&self) -> MutexGuard<'_, WaitingPumps> {
        self.waiting.lock()
    }

    /// The token that stops a running pump.
    fn stops(&self, job: Job) -> CancellationToken {
        let state = self.lock(job.shard());
        let running = state.running.get(&job);
        running.map_or_else(CancellationToken::new, |running| running.stop.clone())
    }

    /// Records how a pump ended. Returns whether it has to run again.
    fn ended(&self, job: Job, ended: &PumpEnd) -> bool {
        let mut state = self.lock(job.shard());
        let again = state.running.remove(&job).is_some_and(|r| r.again);
        if !state.led.contains(&job.shard()) {
            return false;
        }
        let problem = |reason: &str, message: &str| Problem {
            reason: reason.into(),
            message: message.into(),
        };
        match ended {
            PumpEnd::Stopped => {}
            PumpEnd::CaughtUp => {
                state.blocked.remove(&job);
            }
            PumpEnd::Full(message) => {
                state.blocked.insert(job, problem("TargetFull", message));
            }
            PumpEnd::StillFull => {
                let still = || problem("TargetFull", "the queue it goes to is full or paused");
                state.blocked.entry(job).or_insert_with(still);
            }
            PumpEnd::Away(message) => {
                state.blocked.insert(job, problem("ShardAway", message));
            }
            PumpEnd::Stuck(message) => {
                let stalled = problem("Stalled", message);
                if state.blocked.get(&job) != Some(&stalled) {
                    // Logged only once for as long as the reason lasts, however often the pump is
                    // tried.
                    tracing::error!(?job, why = %message, "messages cannot be moved");
                    state.blocked.insert(job, stalled);
                }
            }
        }
        if again {
            state.running.insert(job, RunningPump::default());
        }
        again
    }
}

async fn run(node: Arc<Node>, job: Job) {
    loop {
        if let Job::Remove { shard, queue } = job {
            tokio::select! {
                biased;
                () = node.pumps.stop.cancelled() => return,
                () = remove::await_outbox(&node, shard, queue) => {}
            }
        }
        let _permit = match job {
            // There is one for each shard, and wills must not wait for pumps whose target is away.
            Job::Outbox { lane: None, .. } => None,
            // Pumps keep their permits while they wait for disk space.
            Job::Finish(_) | Job::Overdue(_) | Job::Commits { .. } => None,
            // The semaphore is never closed.
            _ => node.pumps.permits.acquire().await.ok(),
        };
        let stops = node.pumps.stops(job);
        let ended = tokio::select! {
            biased;
            () = node.pumps.stop.cancelled() => return,
            () = stops.cancelled() => PumpEnd::Stopped,
            ended = step(&node, job) => ended,
        };
        let again = node.pumps.ended(job, &ended);
        if let Job::Outbox { .. } = job {
            node.pumps.outbox_moved.notify_waiters();
        }
        if !again {
            return;
        }
    }
}

async fn step(node: &Arc<Node>, job: Job) -> PumpEnd {
    match job {
        Job::Transfer { shard, queue } => transfer::run(node, shard, queue).await,
        Job::Shared { shard, partition } => transfer::run_shared(node, shard, partition).await,
        Job::Finish(ticket) => transactions::finish(node, ticket).await,
        Job::Overdue(shard) => transactions::check_overdue(node, shard).await,
        Job::Commits { shard } => match commits::run(node, shard).await {
            Ok(()) => PumpEnd::CaughtUp,
            Err(refusal) => PumpEnd::refused(&refusal),
        },
        Job::Dead { shard, queue } => dead::run(node, shard, queue).await,
        Job::Forget { shard, queue } => forget::run(node, shard, queue).await,
        Job::Remove { shard, queue } => remove::run(node, shard, queue).await,
        Job::Outbox { shard, lane } => outbox::run(node, shard, lane).await,
    }
}
