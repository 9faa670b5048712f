//! Pumps move messages between logs: from topics into bound queues, from queues into their
//! dead-letter queues, and from the outbox of a shard to exchanges. Effects wake a pump. It runs
//! until it has caught up or cannot go on, and then ends. All state is in the engine (cursors,
//! numbers), so a pump can be lost at any point and started again.

mod commits;
mod dead;
pub(crate) mod deleted;
mod forget;
mod numbered;
mod outbox;
mod remove;
mod transactions;
pub(crate) mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use millrace_types::{LogId, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::delays::Delays;
use super::last_values::LastValueStore;
use super::live::Live;
use super::transactions::Transactions;
use crate::base::concurrency::PUMPS;
use crate::base::retry::RetryPolicy;
use crate::model::facts::Problem;
use crate::shards::core::Core;
use crate::shards::hooks::Job;

/// Number of tables among which the shards are divided, so that workers rarely want the same lock.
const TABLES: usize = 32;

/// Upper bound of the pumps that are woken at once when a queue has room: as many as can run at a
/// time, and a fraction of a millisecond of work. When these pumps have moved messages, they wake
/// further ones.
const ROOM_WAKES_MAX: usize = PUMPS.max;

/// How long the subscribers of one exchange may hold up other messages. It is above the second by
/// which a slow watcher delays a confirm.
const SUBSCRIBERS_WAIT: Duration = Duration::from_millis(1_500);

/// Reasons in the `Problem` of a blocked pump.
const TARGET_FULL: &str = "TargetFull";
const SHARD_AWAY: &str = "ShardAway";
const QUOTA_FULL: &str = "QuotaFull";

/// See `Broker::limit_copies`.
type CopyQuota = dyn Fn(&str, u64) -> Option<u64> + Send + Sync;

/// Why the bindings of a queue do not copy.
#[derive(Clone, Debug)]
pub enum BlockedBinding {
    /// The queue is full or paused.
    QueueFull,
    /// The queue's namespace has used up its quota.
    QuotaFull,
    /// Any other reason, with an explanation that may name a topic.
    Stalled(String),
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
    /// The namespace of the target queue has used up its quota. The pump is tried again later.
    QuotaFull,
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
pub(crate) struct Pumps {
    pub(super) core: Arc<Core>,
    delays: Arc<Delays>,
    last_values: Arc<LastValueStore>,
    live: Arc<Live>,
    transactions: Arc<Transactions>,
    permits: Arc<Semaphore>,
    tables: [Mutex<PumpTable>; TABLES],
    waiting: Mutex<WaitingPumps>,
    scans: transfer::Scans,
    full_at_start: transfer::FullAtStart,
    /// Notified after each step of an outbox's pump.
    outbox_moved: Notify,
    pub(crate) copy_quota: OnceLock<Box<CopyQuota>>,
    pub(crate) is_connected: OnceLock<Box<outbox::IsConnected>>,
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
    /// By shard: the end of its outbox when this node first used a producer id for each exchange.
    shared_producer_ends: BTreeMap<ShardId, u64>,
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
    /// For a lane: notified when a commit adds messages.
    grown: Arc<Notify>,
    stop: CancellationToken,
    permit: Option<OwnedSemaphorePermit>,
}

impl Pumps {
    pub(crate) fn new(
        core: &Arc<Core>,
        delays: &Arc<Delays>,
        last_values: &Arc<LastValueStore>,
        live: &Arc<Live>,
        transactions: &Arc<Transactions>,
    ) -> Self {
        Self {
            core: Arc::clone(core),
            delays: Arc::clone(delays),
            last_values: Arc::clone(last_values),
            live: Arc::clone(live),
            transactions: Arc::clone(transactions),
            permits: Arc::new(Semaphore::new(PUMPS.of(&core.options))),
            tables: std::array::from_fn(|_| Mutex::default()),
            waiting: Mutex::default(),
            scans: transfer::Scans::default(),
            full_at_start: transfer::FullAtStart::default(),
            outbox_moved: Notify::new(),
            copy_quota: OnceLock::new(),
            is_connected: OnceLock::new(),
        }
    }

    pub(crate) fn wake(self: &Arc<Self>, job: Job) {
        self.lock(job.shard()).blocked.remove(&job);
        self.again(job);
    }

    pub(crate) fn evacuate(self: &Arc<Self>, shard: ShardId, queue: LogId) {
        self.lock(shard).evacuating.insert(queue);
        self.again(Job::Dead { shard, queue });
    }

    /// Like `wake`, but the reason of a blocked pump stays visible until it makes progress.
    fn again(self: &Arc<Self>, job: Job) {
        self.launch(job, |running| running.again = true);
    }

    /// The reason of a blocked pump stays visible until it makes progress.
    pub(crate) fn ensure_running(self: &Arc<Self>, job: Job) {
        self.launch(job, |_| ());
    }

    /// Starts a pump of a shard that this node leads, or calls `if_running` with its state.
    fn launch(self: &Arc<Self>, job: Job, if_running: impl FnOnce(&mut RunningPump)) {
        if self.stop.is_cancelled() {
            return;
        }
        let mut state = self.lock(job.shard());
        if !state.led.contains(&job.shard()) {
            return;
        }
        if let Some(running) = state.running.get_mut(&job) {
            return if_running(running);
        }
        state.running.insert(job, RunningPump::default());
        drop(state);
        let run = self.tasks.track_future(run(Arc::clone(self), job));
        self.host.spawn(Box::pin(run));
    }

    /// Notes that a pump may find no room in a queue, so that `wake_waiting` wakes it. Must be
    /// called before the pump tries, or it could miss room that becomes free at that moment.
    fn expect_room(&self, queue: LogId, job: Job) {
        self.waiting().0.entry(queue).or_default().insert(job);
    }

    pub(crate) fn wake_waiting(self: &Arc<Self>, queue: LogId) {
        let woken = self.waiting().take(queue);
        for job in woken {
            self.wake(job);
        }
    }

    pub(crate) fn blocked(&self, job: Job) -> Option<Problem> {
        self.lock(job.shard()).blocked.get(&job).cloned()
    }

    /// The queues of a shard whose bindings cannot copy, with the reasons.
    pub(crate) fn blocked_bindings(&self, of: ShardId) -> BTreeMap<LogId, BlockedBinding> {
        let typed = |why: &Problem| match why.reason.as_str() {
            TARGET_FULL => BlockedBinding::QueueFull,
            QUOTA_FULL => BlockedBinding::QuotaFull,
            _ => BlockedBinding::Stalled(why.message.clone()),
        };
        let state = self.lock(of);
        let bindings = state.blocked.iter().filter_map(|(job, why)| match *job {
            Job::Transfer { shard, queue } if shard == of => Some((queue, typed(why))),
            _ => None,
        });
        bindings.collect()
    }

    /// All reasons why messages do not move into or out of a queue.
    pub(crate) fn problems(&self, shard: ShardId, queue: LogId) -> Vec<Problem> {
        let jobs = [Job::Transfer { shard, queue }, Job::Dead { shard, queue }];
        let state = self.lock(shard);
        jobs.iter()
            .filter_map(|job| state.blocked.get(job).cloned())
            .collect()
    }

    /// Allows the pumps of a shard to run, because this node leads it now.
    pub(crate) fn lead(&self, shard: ShardId) {
        self.scans.forget_shard(shard);
        self.lock(shard).led.insert(shard);
    }

    /// Ends the pumps of a shard at once, because this node does not lead it any more. The new
    /// leader finds in the shard's state what is left to do.
    pub(crate) fn follow(&self, shard: ShardId) {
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

    /// The table with the pumps of a shard.
    fn lock(&self, shard: ShardId) -> MutexGuard<'_, PumpTable> {
        let table = &self.tables[shard.get() as usize % TABLES];
        table.lock()
    }

    /// No table may be locked while this lock is held.
    fn waiting(&self) -> MutexGuard<'_, WaitingPumps> {
        self.waiting.lock()
    }

    /// Gives a running pump its permit, and returns the token that stops the pump.
    fn admit(&self, job: Job, permit: Option<OwnedSemaphorePermit>) -> CancellationToken {
        let mut state = self.lock(job.shard());
        let Some(running) = state.running.get_mut(&job) else {
            return CancellationToken::new();
        };
        running.permit = permit;
        running.stop.clone()
    }

    /// Records what a running pump waits for, and frees its permit for other pumps.
    fn note_waiting(&self, job: Job, message: String) {
        let mut state = self.lock(job.shard());
        if let Some(running) = state.running.get_mut(&job)
            && !running.stop.is_cancelled()
        {
            running.permit = None;
            let reason = SHARD_AWAY.into();
            state.blocked.insert(job, Problem { reason, message });
        }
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
                state.blocked.insert(job, problem(TARGET_FULL, message));
            }
            PumpEnd::StillFull => {
                let still = || problem(TARGET_FULL, "the queue it goes to is full or paused");
                state.blocked.entry(job).or_insert_with(still);
            }
            PumpEnd::QuotaFull => {
                let text = "copies from other namespaces wait, because the quota is used up";
                state.blocked.insert(job, problem(QUOTA_FULL, text));
            }
            PumpEnd::Away(message) => {
                state.blocked.insert(job, problem(SHARD_AWAY, message));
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

async fn run(pumps: Arc<Pumps>, job: Job) {
    loop {
        if let Job::Remove { shard, queue } = job {
            tokio::select! {
                biased;
                () = pumps.stop.cancelled() => return,
                () = remove::await_outbox(&pumps, shard, queue) => {}
            }
        }
        let permit = match job {
            // There is one for each shard, and wills must not wait for pumps whose target is away.
            Job::Outbox { lane: None, .. } => None,
            // Pumps keep their permits while they wait for disk space.
            Job::Finish(_) | Job::Overdue(_) | Job::Commits { .. } => None,
            // The semaphore is never closed.
            _ => Arc::clone(&pumps.permits).acquire_owned().await.ok(),
        };
        let stops = pumps.admit(job, permit);
        let ended = tokio::select! {
            biased;
            () = pumps.stop.cancelled() => return,
            () = stops.cancelled() => PumpEnd::Stopped,
            ended = step(&pumps, job) => ended,
        };
        let again = pumps.ended(job, &ended);
        if let Job::Outbox { .. } = job {
            pumps.outbox_moved.notify_waiters();
        }
        if !again {
            return;
        }
    }
}

async fn step(pumps: &Arc<Pumps>, job: Job) -> PumpEnd {
    match job {
        Job::Transfer { shard, queue } => transfer::run(pumps, shard, queue).await,
        Job::Shared { shard, partition } => transfer::run_shared(pumps, shard, partition).await,
        Job::Finish(ticket) => transactions::finish(pumps, ticket).await,
        Job::Overdue(shard) => transactions::check_overdue(pumps, shard).await,
        Job::Commits { shard } => match commits::run(pumps, shard).await {
            Ok(()) => PumpEnd::CaughtUp,
            Err(refusal) => PumpEnd::refused(&refusal),
        },
        Job::Dead { shard, queue } => dead::run(pumps, shard, queue).await,
        Job::Forget { shard, queue } => forget::run(pumps, shard, queue).await,
        Job::Remove { shard, queue } => remove::run(pumps, shard, queue).await,
        Job::Outbox { shard, lane } => outbox::run(pumps, shard, lane).await,
    }
}
