//! An unbounded channel for one receiver that takes no memory while it is empty. Each of tokio's
//! keeps room for 32 items, which would be most of an idle connection's memory.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tokio::task::coop;

/// An inbox that waits keeps its buffer only if it has room for no more than this many bytes.
const KEPT_BYTES_MAX: usize = 256;

/// Adds items to an inbox, which ends when the last of these is dropped.
#[derive(Debug)]
pub(crate) struct InboxSender<T>(Arc<Mutex<InboxState<T>>>);

#[derive(Debug)]
pub(crate) struct Inbox<T>(Arc<Mutex<InboxState<T>>>);

#[derive(Debug)]
struct InboxState<T> {
    items: VecDeque<T>,
    receiver: Option<Waker>,
    senders: usize,
    is_dropped: bool,
}

pub(crate) fn inbox<T>() -> (InboxSender<T>, Inbox<T>) {
    let state = Arc::new(Mutex::new(InboxState {
        items: VecDeque::new(),
        receiver: None,
        senders: 1,
        is_dropped: false,
    }));
    (InboxSender(Arc::clone(&state)), Inbox(state))
}

impl<T> InboxSender<T> {
    /// Returns false, and drops the item, if the inbox is gone.
    pub(crate) fn send(&self, item: T) -> bool {
        let mut state = self.0.lock();
        if state.is_dropped {
            return false;
        }
        state.items.push_back(item);
        let receiver = state.receiver.take();
        drop(state);
        receiver.into_iter().for_each(Waker::wake);
        true
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.lock().is_dropped
    }
}

impl<T> Inbox<T> {
    /// The next item; `None` at the end. Cancel-safe.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    pub(crate) fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.poll(context, VecDeque::pop_front)
    }

    /// Up to `max` items; none at the end. Cancel-safe.
    pub(crate) async fn recv_many(&mut self, max: usize) -> Vec<T> {
        let take = |items: &mut VecDeque<T>| items.drain(..max.min(items.len())).collect();
        poll_fn(|context| self.poll(context, take)).await
    }

    pub(crate) fn try_recv(&mut self) -> Option<T> {
        self.0.lock().items.pop_front()
    }

    /// Calls `take` once there are items, or none can come.
    fn poll<R>(&self, context: &mut Context<'_>, take: impl Fn(&mut VecDeque<T>) -> R) -> Poll<R> {
        let turn = ready!(coop::poll_proceed(context));
        let mut state = self.0.lock();
        if !state.items.is_empty() || state.senders == 0 {
            turn.made_progress();
            return Poll::Ready(take(&mut state.items));
        }
        if state.items.capacity() * size_of::<T>() > KEPT_BYTES_MAX {
            state.items = VecDeque::new();
        }
        state.receiver = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T> Clone for InboxSender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for InboxSender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.senders -= 1;
        let is_last = state.senders == 0;
        let receiver = state.receiver.take_if(|_| is_last);
        drop(state);
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T> Drop for Inbox<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_dropped = true;
        let items = std::mem::take(&mut state.items);
        drop((state, items));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn items_come_in_order_and_the_end_follows_the_last_sender() {
        let (sender, mut inbox) = inbox();
        let other = sender.clone();
        assert!((0..100_u64).all(|item| sender.send(item)));
        drop(sender);
        assert_eq!(inbox.recv_many(2).now_or_never(), Some(vec![0, 1]));
        assert_eq!(inbox.recv_many(1000).now_or_never().unwrap().len(), 98);
        assert_eq!(inbox.recv().now_or_never(), None);
        assert_eq!(inbox.0.lock().items.capacity(), 0);
        drop(other);
        assert_eq!(inbox.recv().now_or_never(), Some(None));
    }

    #[test]
    fn an_inbox_that_is_dropped_drops_its_items() {
        let ((sender, inbox), item) = (inbox(), Arc::new(()));
        assert!(sender.send(Arc::clone(&item)));
        drop(inbox);
        assert!(sender.is_closed() && !sender.send(Arc::clone(&item)));
        assert_eq!(Arc::strong_count(&item), 1);
    }
}
