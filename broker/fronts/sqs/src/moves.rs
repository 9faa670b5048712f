//! Tasks that move dead letters back to where they died, or to another queue. Each message arrives
//! exactly once. Only the node that runs a task knows it. If that node stops, the task ends, and
//! can be started again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use millrace_cluster::{Caller, Cluster, Kind, Peek, PeekedState};
use millrace_proto::v1;
use millrace_types::{Address, Offset, Refusal};
use prost::Message as _;
use tokio::time::{Instant, sleep_until};

/// Finished tasks of one queue that are remembered, as in SQS.
const REMEMBERED_MAX: usize = 10;
/// Upper bound for the queues whose tasks are remembered.
const QUEUES_MAX: usize = 1000;
/// Number of messages that a task reads at a time.
const PAGE_MESSAGES: u32 = 100;
const PAGE_BYTES: u64 = 1 << 20;
/// A task divides the messages of each second into this many steps.
const STEPS_IN_SECOND: u32 = 10;
/// Upper bound for the speed of a task, as in SQS.
pub(crate) const PER_SECOND_MAX: u32 = 500;

/// What a task does.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    pub(crate) source: Address,
    /// `None` sends each message to the queue in which it died.
    pub(crate) destination: Option<Address>,
    /// Upper bound for the messages in a second.
    pub(crate) per_second: Option<u32>,
    /// Number of messages in the queue at the start. The task does not move later ones.
    pub(crate) messages: u64,
}

/// Progress of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Running,
    Cancelling,
    Cancelled,
    Completed,
    Failed(String),
}

/// One task.
#[derive(Clone, Debug)]
pub(crate) struct MoveTask {
    pub(crate) id: String,
    pub(crate) order: Order,
    pub(crate) started_at: SystemTime,
    pub(crate) moved: u64,
    pub(crate) status: Status,
}

/// The tasks of this node, newest first. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Moves(Arc<Mutex<BTreeMap<Address, Vec<MoveTask>>>>);

impl MoveTask {
    fn is_running(&self) -> bool {
        matches!(self.status, Status::Running | Status::Cancelling)
    }
}

impl Moves {
    fn tasks(&self) -> MutexGuard<'_, BTreeMap<Address, Vec<MoveTask>>> {
        // Every change is a single step, so a panic cannot leave half of one.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a task. Returns false if one is running for this queue, or there are too many.
    pub(crate) fn start(
        &self,
        (cluster, caller): (&Cluster, &Caller),
        id: String,
        order: Order,
    ) -> bool {
        let source = order.source.clone();
        let mut all = self.tasks();
        if !all.contains_key(&source) && all.len() >= QUEUES_MAX {
            all.retain(|_, tasks| tasks.iter().any(MoveTask::is_running));
        }
        if all.len() >= QUEUES_MAX {
            return false;
        }
        let tasks = all.entry(source).or_default();
        if tasks.iter().any(MoveTask::is_running) {
            return false;
        }
        let task = MoveTask {
            id: id.clone(),
            order: order.clone(),
            started_at: SystemTime::now(),
            moved: 0,
            status: Status::Running,
        };
        tasks.insert(0, task);
        tasks.truncate(REMEMBERED_MAX);
        drop(all);
        let run = Run {
            moves: self.clone(),
            cluster: cluster.clone(),
            caller: caller.clone(),
            id,
            order,
        };
        let running = async move {
            run.finish().await;
            Ok::<(), Refusal>(())
        };
        cluster
            .tasks()
            .spawn(Kind::Stream, "sqs move task", running);
        true
    }

    /// Tasks of a queue, newest first.
    pub(crate) fn of(&self, source: &Address) -> Vec<MoveTask> {
        self.tasks().get(source).cloned().unwrap_or_default()
    }

    /// The queue from which a task moves messages; `None` if there is no such task.
    pub(crate) fn source(&self, id: &str) -> Option<Address> {
        self.change(id, |task| task.order.source.clone())
    }

    /// Ends a running task, and returns how many messages it has moved; `None` if there is none.
    pub(crate) fn cancel(&self, id: &str) -> Option<u64> {
        self.change(id, |task| {
            task.is_running().then(|| {
                task.status = Status::Cancelling;
                task.moved
            })
        })?
    }

    fn change<T>(&self, id: &str, change: impl FnOnce(&mut MoveTask) -> T) -> Option<T> {
        let mut tasks = self.tasks();
        let task = tasks.values_mut().flatten().find(|task| task.id == id);
        task.map(change)
    }
}

/// A running task.
struct Run {
    moves: Moves,
    cluster: Cluster,
    /// The client that started the task. Its rights are checked for each step.
    caller: Caller,
    id: String,
    order: Order,
}

impl Run {
    async fn finish(self) {
        let stop = self.cluster.tasks().stop();
        let moved = tokio::select! {
            biased;
            () = stop.draining() => Ok(()),
            moved = self.move_all() => moved,
        };
        self.moves.change(&self.id, |task| {
            task.status = match (moved, &task.status) {
                (_, Status::Cancelling) => Status::Cancelled,
                (Ok(()), _) => Status::Completed,
                (Err(refusal), _) => Status::Failed(refusal.to_string()),
            };
        });
    }

    async fn move_all(&self) -> Result<(), Refusal> {
        let caller = &self.caller;
        let (mut from, mut unseen) = (Some(Offset::default()), self.order.messages);
        while let Some(first) = from.filter(|_| unseen > 0) {
            let peek = Peek {
                address: self.order.source.clone(),
                from: first,
                messages_max: PAGE_MESSAGES,
                bytes_max: PAGE_BYTES,
            };
            let page = self.cluster.peek(caller, peek).await?;
            let mut routes: BTreeMap<Address, Vec<Offset>> = BTreeMap::new();
            for letter in &page.messages {
                if unseen == 0 {
                    break;
                }
                unseen -= 1;
                let is_free = matches!(
                    letter.state,
                    PeekedState::Ready | PeekedState::Delayed | PeekedState::Blocked
                );
                let to = self.route(letter.message.clone()).filter(|_| is_free);
                if let Some(to) = to {
                    routes.entry(to).or_default().push(letter.offset);
                }
            }
            for (to, offsets) in routes {
                if !self.send(caller, &to, &offsets).await? {
                    return Ok(());
                }
            }
            from = page.next.filter(|next| *next > first);
        }
        Ok(())
    }

    /// The queue to which a message is moved; `None` if the message is not a dead letter, so that
    /// it stays.
    fn route(&self, message: bytes::Bytes) -> Option<Address> {
        if let Some(destination) = &self.order.destination {
            return Some(destination.clone());
        }
        let death = v1::Message::decode(message).ok()?.death?;
        death.queue.parse().ok()
    }

    /// Sends messages at the speed of the task. Returns false if it is cancelled.
    async fn send(&self, caller: &Caller, to: &Address, all: &[Offset]) -> Result<bool, Refusal> {
        let speed = self.order.per_second.unwrap_or(PER_SECOND_MAX);
        let step = (speed / STEPS_IN_SECOND).max(1);
        for some in all.chunks(step as usize) {
            let start = Instant::now();
            let source = &self.order.source;
            let sent = self
                .cluster
                .send_on(caller, source, to, some.to_vec())
                .await?;
            let goes_on = self.moves.change(&self.id, |task| {
                task.moved += sent;
                task.status == Status::Running
            });
            if goes_on != Some(true) {
                return Ok(false);
            }
            sleep_until(start + Duration::from_secs(1) * step / speed).await;
        }
        Ok(true)
    }
}
