//! Polls a stream only if it may have an item. A session looks at its client's frames after every
//! event, and each look would pass all layers of the request and take the lock of the connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;
use futures::{Stream, StreamExt as _};

pub(super) struct WhenWoken<S> {
    stream: S,
    signal: Arc<Signal>,
    waker: Waker,
}

struct Signal {
    is_due: AtomicBool,
    task: AtomicWaker,
}

impl<S: Stream + Unpin> WhenWoken<S> {
    pub(super) fn new(stream: S) -> Self {
        let signal = Arc::new(Signal {
            is_due: AtomicBool::new(true),
            task: AtomicWaker::new(),
        });
        Self {
            stream,
            waker: Waker::from(Arc::clone(&signal)),
            signal,
        }
    }

    pub(super) fn poll_item(&mut self, context: &Context<'_>) -> Poll<Option<S::Item>> {
        self.signal.task.register(context.waker());
        if !self.signal.is_due.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let own = &mut Context::from_waker(&self.waker);
        let polled = self.stream.poll_next_unpin(own);
        if polled.is_ready() {
            self.signal.is_due.store(true, Ordering::Release);
        }
        polled
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_due.store(true, Ordering::Release);
        self.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::channel::mpsc;
    use futures::stream::poll_fn;

    use super::*;

    #[test]
    fn a_stream_that_waits_is_not_polled_until_it_has_items() {
        let (sender, mut receiver) = mpsc::unbounded::<u8>();
        let polls = Cell::new(0_u32);
        let mut stream = WhenWoken::new(poll_fn(|context| {
            polls.set(polls.get() + 1);
            receiver.poll_next_unpin(context)
        }));
        let mut next = || stream.poll_item(&Context::from_waker(Waker::noop()));
        assert_eq!([next(), next()], [Poll::Pending, Poll::Pending]);
        assert_eq!(polls.get(), 1);

        sender.unbounded_send(1).unwrap();
        sender.unbounded_send(2).unwrap();
        assert_eq!(next(), Poll::Ready(Some(1)));
        assert_eq!(next(), Poll::Ready(Some(2)));
        assert_eq!(next(), Poll::Pending);
        drop(sender);
        assert_eq!(next(), Poll::Ready(None));
    }
}
