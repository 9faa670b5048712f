//! The redrives that one node runs, and the last ones that have ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use millrace_proto::v1;
use millrace_proto::v1::redrive::State;
use millrace_types::{Address, ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::base::caller::Caller;

/// Upper bound for the tasks of one queue, running or ended. SQS remembers as many.
pub(super) const PER_QUEUE_MAX: usize = 10;
/// Upper bound for the queues with tasks. Those whose tasks have all ended make room for others.
const QUEUES_MAX: usize = 1000;

/// The tasks of this node by queue, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Redrives(Mutex<BTreeMap<Address, Vec<Arc<Task>>>>);

/// The state that a running task shares with the calls about it.
#[derive(Debug)]
pub(super) struct Task {
    id: String,
    report: Mutex<v1::Redrive>,
    /// The client that has started the task; without its credential once the task has ended.
    owner: Mutex<Caller>,
    pub(super) cancelled: CancellationToken,
}

pub(super) fn is_running(report: &v1::Redrive) -> bool {
    matches!(report.state(), State::Running | State::Cancelling)
}

/// The refusal of a task for a queue that has as many as it may have.
pub(super) fn occupied(source: &Address, limit: usize) -> Refusal {
    let text = format!("{source} has {limit} or more running redrives; none was started");
    Refusal::new(ErrorCode::LimitReached, text)
        .with("address", source.to_string())
        .with("limit", limit.to_string())
}

impl Redrives {
    /// Adds a task, and forgets the oldest one that has ended if necessary.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub(super) fn add(
        &self,
        source: &Address,
        report: v1::Redrive,
        owner: Caller,
    ) -> Result<Arc<Task>, Refusal> {
        let mut all = self.0.lock();
        if !all.contains_key(source) && all.len() >= QUEUES_MAX {
            all.retain(|_, tasks| tasks.iter().any(|task| task.is_running()));
            if all.len() >= QUEUES_MAX {
                let text = format!("this node redrives {QUEUES_MAX} queues; none was started");
                let refusal = Refusal::new(ErrorCode::LimitReached, text);
                return Err(refusal.with("limit", QUEUES_MAX.to_string()));
            }
        }
        let tasks = all.entry(source.clone()).or_default();
        let is_exclusive = report.request.as_ref().is_some_and(|it| it.exclusive);
        if is_exclusive && tasks.iter().any(|task| task.is_running()) {
            return Err(occupied(source, 1));
        }
        if tasks.len() >= PER_QUEUE_MAX {
            let ended = tasks.iter().position(|task| !task.is_running());
            tasks.remove(ended.ok_or_else(|| occupied(source, PER_QUEUE_MAX))?);
        }
        let task = Arc::new(Task {
            id: report.id.clone(),
            report: Mutex::new(report),
            owner: Mutex::new(owner),
            cancelled: CancellationToken::new(),
        });
        tasks.push(Arc::clone(&task));
        Ok(task)
    }

    /// The tasks of a queue, or the one with an id, or the one with both. None without either.
    pub(super) fn find(&self, source: Option<&Address>, id: &str) -> Vec<Arc<Task>> {
        let all = self.0.lock();
        let Some(source) = source else {
            let tasks = all.values().flatten();
            return tasks.filter(|task| task.id == id).cloned().collect();
        };
        let tasks = all.get(source).into_iter().flatten();
        let wanted = tasks.filter(|task| id.is_empty() || task.id == id);
        wanted.cloned().collect()
    }
}

impl Task {
    pub(super) fn report(&self) -> v1::Redrive {
        self.report.lock().clone()
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut v1::Redrive) -> T) -> T {
        change(&mut self.report.lock())
    }

    fn is_running(&self) -> bool {
        is_running(&self.report.lock())
    }

    /// The owner without earlier decisions, so that credential and rights are checked again.
    pub(super) fn owner(&self) -> Caller {
        self.owner.lock().clone().undecided()
    }

    /// Goes on with the credential of a caller, if that is the owner and its own client.
    pub(super) fn renew(&self, caller: &Caller) {
        let mut owner = self.owner.lock();
        let users = owner.principal().zip(caller.principal());
        let is_owner = users.is_some_and(|(owner, caller)| owner.subject == caller.subject);
        if is_owner && !caller.is_vouched_for() {
            *owner = caller.clone();
        }
    }

    /// Tells the task to stop; `None` if it has ended.
    pub(super) fn cancel(&self) -> Option<v1::Redrive> {
        let mut report = self.report.lock();
        is_running(&report).then(|| {
            report.set_state(State::Cancelling);
            self.cancelled.cancel();
            report.clone()
        })
    }

    /// Records the end of the task, and drops the credential of its owner.
    pub(super) fn end(&self, error: Option<v1::Error>) {
        *self.owner.lock() = Caller::anyone();
        let mut report = self.report.lock();
        let has_skipped = report.targets.iter().any(|it| it.error.is_some());
        let state = match report.state() {
            State::Cancelling => State::Cancelled,
            _ if has_skipped || error.is_some() => State::Failed,
            _ => State::Completed,
        };
        report.set_state(state);
        report.error = error;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(redrives: &Redrives, queue: usize, id: usize) -> Result<Arc<Task>, Refusal> {
        let report = v1::Redrive {
            id: id.to_string(),
            state: State::Running.into(),
            ..v1::Redrive::default()
        };
        let source = format!("queue/a/{queue}").parse().unwrap();
        redrives.add(&source, report, Caller::anyone())
    }

    #[test]
    fn only_tasks_that_have_ended_make_room_for_others() {
        let redrives = Redrives::default();
        let of_queue: Vec<_> = (0..PER_QUEUE_MAX).map(|id| add(&redrives, 0, id)).collect();
        let refusal = add(&redrives, 0, 10).unwrap_err();
        assert_eq!(refusal.metadata["limit"], "10");
        of_queue[3].as_ref().unwrap().end(None);
        add(&redrives, 0, 10).unwrap();
        assert!(redrives.find(None, "3").is_empty());
        assert_eq!(redrives.find(None, "0").len(), 1);

        let others: Vec<_> = (1..QUEUES_MAX).map(|it| add(&redrives, it, 11)).collect();
        let refusal = add(&redrives, QUEUES_MAX, 12).unwrap_err();
        assert_eq!(refusal.metadata["limit"], "1000");
        others[0].as_ref().unwrap().end(None);
        add(&redrives, QUEUES_MAX, 12).unwrap();
    }
}
