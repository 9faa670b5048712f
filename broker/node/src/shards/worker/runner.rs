//! Runs the turns of a worker: on its own thread, and while it has little to do, in a task.
//!
//! Waking a thread costs more than the turn of a single message. The task runs on the thread that
//! has just read the message, or that is about to write the answer, which saves two wake-ups for
//! each sync. It takes only inputs that never block. Timers and heavy load stay with the
//! thread, so a busy runtime delays no heartbeat. No turn waits for the journal.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_host::{Host, Join};
use millrace_storage::{Next, Routine};
use parking_lot::Mutex;

use super::Worker;
use super::input::Input;
use crate::base::inbox::{AfterTurn, Inbox};

/// If the task needs longer from being called to the end of its turn, either the runtime or the
/// worker is busy, and two threads do better than one.
const TASK_TIME_MAX: Duration = Duration::from_millis(1);
/// Time for which the thread takes all turns after that.
const THREAD_ONLY_FOR: Duration = Duration::from_millis(20);

/// The routine of a worker's thread.
pub(crate) struct Runner {
    shared: Arc<SharedWorker>,
    /// Whether the task may take the next inputs.
    may_share: bool,
}

struct SharedWorker {
    inbox: Arc<Inbox<Input>>,
    host: Arc<dyn Host>,
    state: Mutex<RunnerState>,
}

struct RunnerState {
    /// `None` when the worker has ended. It is taken out for a turn, so that a panic drops it.
    worker: Option<Box<Worker>>,
    /// When the thread wakes up by itself.
    wakes_at: Option<Instant>,
    thread_only_until: Option<Instant>,
}

impl Runner {
    /// Starts the thread of a worker, and its task if the host has several threads for tasks.
    ///
    /// # Errors
    /// If the system cannot start a thread.
    pub(crate) fn start(name: &str, worker: Worker) -> io::Result<Box<dyn Join>> {
        let host = Arc::clone(&worker.core.host);
        let shared = Arc::new(SharedWorker {
            inbox: Arc::clone(&worker.inbox),
            host: Arc::clone(&host),
            state: Mutex::new(RunnerState {
                worker: Some(Box::new(worker)),
                wakes_at: None,
                thread_only_until: None,
            }),
        });
        if host.shares_turns() {
            host.spawn(Box::pin(Arc::clone(&shared).run_task()));
        }
        let may_share = false;
        host.routine(name, Box::new(Self { shared, may_share }))
    }
}

impl Routine for Runner {
    fn step(&mut self, now: Instant) -> Next {
        let mut state = self.shared.state.lock();
        let Some(mut worker) = state.worker.take() else {
            return Next::Ended;
        };
        let next = worker.turn(now);
        worker.count_turn(now);
        if let Next::Wait(deadline) = next {
            state.wakes_at = deadline;
            state.thread_only_until.take_if(|until| *until <= now);
            self.may_share = worker.is_calm() && state.thread_only_until.is_none();
        }
        state.worker = (next != Next::Ended).then_some(worker);
        next
    }

    fn wait(&mut self, deadline: Option<Instant>) {
        if self.may_share {
            self.shared.inbox.leave_to_task();
        }
        self.shared.inbox.wait(deadline);
    }
}

impl Drop for Runner {
    /// The task may live on for a moment, and must not keep the shards and their files.
    fn drop(&mut self) {
        let worker = self.shared.state.lock().worker.take();
        drop(worker);
    }
}

impl SharedWorker {
    async fn run_task(self: Arc<Self>) {
        let host = Arc::clone(&self.host);
        let now = move || host.now();
        let task = self.inbox.register_task(Input::is_light, now);
        while task.called().await {
            while self.take_turn() {}
        }
    }

    /// Runs a turn in the task, unless the thread has taken over. Returns whether the task has to
    /// run another one.
    fn take_turn(&self) -> bool {
        // Only the thread can have the lock, and it takes all inputs before it lets go.
        let Some(mut state) = self.state.try_lock() else {
            return false;
        };
        let Some((inputs, called_at)) = self.inbox.take_for_task() else {
            return false;
        };
        let Some(mut worker) = state.worker.take() else {
            return false;
        };
        let now = self.host.now();
        let next = worker.light_turn(inputs, now);
        let end = worker.count_turn(now);
        if end.saturating_duration_since(called_at) > TASK_TIME_MAX {
            state.thread_only_until = Some(end + THREAD_ONLY_FOR);
        }
        let wakes_in_time = |due| state.wakes_at.is_some_and(|wakes_at| wakes_at <= due);
        let is_done = matches!(next, Next::Wait(due) if due.is_none_or(wakes_in_time));
        let after = match is_done && worker.is_calm() && state.thread_only_until.is_none() {
            true => AfterTurn::TaskGoesOn,
            false => AfterTurn::ThreadTakesOver,
        };
        state.worker = (next != Next::Ended).then_some(worker);
        self.inbox.end_task_turn(after)
    }
}
