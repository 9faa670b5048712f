//! Runs many futures in one task of the runtime: a connection and its streams. They wake each other
//! several times for each message. As tasks of their own, they would wake other threads for that,
//! and contend for the lock of the connection.
//!
//! Futures are polled in the order in which they were woken. So the connection reads for all
//! streams, they all run, and it then writes for all of them. Each future has its own waker, and
//! goes on while others wait or have ended.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::coop::has_budget_remaining;
use tokio::task::yield_now;

/// Upper bound of the polls before other tasks get their turn. The runtime's own budget counts only
/// the use of its sockets, timers and channels.
const POLLS_MAX: usize = 512;

/// Resolves when all of its futures have ended.
#[derive(Default)]
pub(super) struct TaskGroup {
    spawner: Spawner,
    members: Vec<Option<Member>>,
    /// Indices of the empty places in `members`.
    vacant: Vec<usize>,
}

/// Adds futures to a group. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Spawner(Arc<Mutex<RunQueue>>);

#[derive(Default)]
struct RunQueue {
    ready: VecDeque<Ready>,
    /// Set only while the task waits. If a running task were woken, the runtime would wake another
    /// thread for it.
    task: Option<Waker>,
    is_closed: bool,
}

enum Ready {
    New(BoxFuture<'static, ()>),
    Woken(usize),
}

struct Member {
    future: BoxFuture<'static, ()>,
    signal: Arc<Signal>,
    waker: Waker,
}

/// Wakes one member. If that has ended, its successor is polled in vain, which does no harm.
struct Signal {
    index: usize,
    is_queued: AtomicBool,
    group: Spawner,
}

impl TaskGroup {
    pub(super) const fn spawner(&self) -> &Spawner {
        &self.spawner
    }

    fn insert(&mut self, future: BoxFuture<'static, ()>) -> usize {
        let index = self.vacant.pop().unwrap_or_else(|| {
            self.members.push(None);
            self.members.len() - 1
        });
        let signal = Arc::new(Signal {
            index,
            is_queued: AtomicBool::new(false),
            group: self.spawner.clone(),
        });
        self.members[index] = Some(Member {
            future,
            waker: Waker::from(Arc::clone(&signal)),
            signal,
        });
        index
    }

    fn poll_member(&mut self, index: usize) {
        let Some(member) = &mut self.members[index] else {
            return;
        };
        // A swap, so that the future sees the changes of a waker that found it queued.
        member.signal.is_queued.swap(false, Ordering::AcqRel);
        let context = &mut Context::from_waker(&member.waker);
        if member.future.as_mut().poll(context).is_ready() {
            self.members[index] = None;
            self.vacant.push(index);
        }
    }
}

impl Future for TaskGroup {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        for _ in (0..POLLS_MAX).take_while(|_| has_budget_remaining()) {
            let index = match self.spawner.next(context) {
                Some(Ready::New(future)) => self.insert(future),
                Some(Ready::Woken(index)) => index,
                None if self.vacant.len() == self.members.len() => return Poll::Ready(()),
                None => return Poll::Pending,
            };
            self.poll_member(index);
        }
        // The first poll hands the waker to the scheduler, which wakes it after other tasks.
        if pin!(yield_now()).poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Drop for TaskGroup {
    fn drop(&mut self) {
        let mut queue = self.spawner.lock();
        queue.is_closed = true;
        // Dropped outside of the lock, because a future may wake others when it is dropped.
        let _left = (std::mem::take(&mut queue.ready), queue.task.take());
        drop(queue);
    }
}

impl Spawner {
    /// Runs a future in the group, or drops it if the group has ended.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.push(Ready::New(Box::pin(future)));
    }

    fn push(&self, ready: Ready) {
        let mut queue = self.lock();
        if queue.is_closed {
            return;
        }
        queue.ready.push_back(ready);
        let task = queue.task.take();
        drop(queue);
        if let Some(task) = task {
            task.wake();
        }
    }

    /// If no future is ready, the next one wakes the task.
    fn next(&self, context: &Context<'_>) -> Option<Ready> {
        let mut queue = self.lock();
        let next = queue.ready.pop_front();
        queue.task = next.is_none().then(|| context.waker().clone());
        next
    }

    fn lock(&self) -> MutexGuard<'_, RunQueue> {
        self.0.lock()
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.group.push(Ready::Woken(self.index));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    use futures::FutureExt as _;
    use futures::channel::oneshot;

    use super::*;

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_an_event_from_outside_wakes_the_task() {
        let wakes = Arc::new(WakeCount::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let context = &mut Context::from_waker(&waker);
        let mut group = TaskGroup::default();
        let [outside, inside] = [(); 2].map(|()| oneshot::channel::<()>());
        group.spawner().spawn(inside.1.map(Result::unwrap));
        group.spawner().spawn(async move {
            outside.1.await.unwrap();
            inside.0.send(()).unwrap();
        });
        assert!(group.poll_unpin(context).is_pending());

        outside.0.send(()).unwrap();

        assert!(group.poll_unpin(context).is_ready());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn a_future_that_is_always_ready_stops_neither_the_group_nor_other_tasks() {
        let group = TaskGroup::default();
        let (sender, receiver) = oneshot::channel();
        group.spawner().spawn(poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        group.spawner().spawn(async { sender.send(7).unwrap() });

        tokio::spawn(group);

        assert_eq!(receiver.await, Ok(7));
    }

    #[test]
    fn a_future_is_dropped_if_its_group_has_ended() {
        let group = TaskGroup::default();
        let spawner = group.spawner().clone();
        let (sender, mut receiver) = oneshot::channel();
        drop(group);

        spawner.spawn(async { sender.send(()).unwrap() });

        assert!(receiver.try_recv().is_err());
    }
}
