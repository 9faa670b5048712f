//! The queue of a worker's inputs. The worker takes all waiting inputs under one lock; senders
//! never block.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use millrace_storage::Signal;

#[derive(Debug)]
pub(crate) struct Inbox<T> {
    state: Mutex<InboxState<T>>,
    filled: Signal,
}

#[derive(Debug)]
struct InboxState<T> {
    waiting: VecDeque<T>,
    closed: bool,
}

impl<T> Inbox<T> {
    pub(crate) fn new() -> Self {
        Self {
            state: Mutex::new(InboxState {
                waiting: VecDeque::new(),
                closed: false,
            }),
            filled: Signal::default(),
        }
    }

    /// Adds an input. After `close`, the input is dropped, which answers its caller.
    pub(crate) fn send(&self, input: T) {
        let mut state = self.lock();
        if state.closed {
            drop(state);
            drop(input);
            return;
        }
        state.waiting.push_back(input);
        let first = state.waiting.len() == 1;
        drop(state);
        // The first input has rung already, and one wake-up takes them all.
        if first {
            self.filled.ring();
        }
    }

    /// Takes all waiting inputs.
    pub(crate) fn take(&self) -> VecDeque<T> {
        std::mem::take(&mut self.lock().waiting)
    }

    /// Waits for the first input since the last wait, or for the deadline. May return early.
    pub(crate) fn wait(&self, deadline: Option<Instant>) {
        self.filled.wait(deadline);
    }

    /// Drops all waiting and later inputs.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        let dropped = std::mem::take(&mut state.waiting);
        // Drop outside the lock: this answers callers, which may send to another inbox.
        drop(state);
        drop(dropped);
    }

    fn lock(&self) -> MutexGuard<'_, InboxState<T>> {
        // No code panics while holding the lock, so the state is consistent even if it is poisoned.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn everything_that_waits_is_taken_at_once_and_in_order() {
        let inbox = Inbox::new();
        for n in 0..5 {
            inbox.send(n);
        }
        inbox.wait(None);
        assert_eq!(inbox.take(), [0, 1, 2, 3, 4]);
        inbox.wait(Some(Instant::now()));
        assert!(inbox.take().is_empty());
    }

    #[test]
    fn a_waiting_worker_is_woken() {
        let inbox = Arc::new(Inbox::new());
        let sender = {
            let inbox = Arc::clone(&inbox);
            std::thread::spawn(move || inbox.send(1))
        };
        inbox.wait(Some(Instant::now() + Duration::from_secs(30)));
        assert_eq!(inbox.take(), [1]);
        sender.join().unwrap();
    }

    #[test]
    fn a_closed_inbox_drops_what_is_sent() {
        let inbox = Inbox::new();
        let (kept, sent) = (Arc::new(()), Arc::new(()));
        inbox.send(Arc::clone(&kept));
        inbox.close();
        inbox.send(Arc::clone(&sent));
        assert_eq!((Arc::strong_count(&kept), Arc::strong_count(&sent)), (1, 1));
    }
}
