//! Runs futures together, and returns their results in order. A future that is alone is polled
//! directly: in a `FuturesOrdered` it would wake its own task once more, and so another thread.

use std::task::{Context, Poll, ready};

use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _};

pub(super) struct InOrder<F: Future> {
    /// Set only while `several` is empty.
    alone: Option<F>,
    several: FuturesOrdered<F>,
}

impl<F: Future + Unpin> InOrder<F> {
    pub(super) fn new() -> Self {
        Self {
            alone: None,
            several: FuturesOrdered::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        usize::from(self.alone.is_some()) + self.several.len()
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn push(&mut self, future: F) {
        if self.is_empty() {
            self.alone = Some(future);
        } else {
            self.several.extend(self.alone.take());
            self.several.push_back(future);
        }
    }

    /// The result of the oldest future; `None` if there is none.
    pub(super) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        let Some(alone) = &mut self.alone else {
            return self.several.poll_next_unpin(context);
        };
        let output = ready!(alone.poll_unpin(context));
        self.alone = None;
        Poll::Ready(Some(output))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn results_keep_their_order_whether_a_future_was_alone_or_not() {
        let mut all = InOrder::new();
        let next = |all: &mut InOrder<oneshot::Receiver<u8>>| {
            let polled = all.poll_next(&mut Context::from_waker(Waker::noop()));
            polled.map(|next| next.map(Result::unwrap))
        };
        let [first, second, third] = [(); 3].map(|()| oneshot::channel());

        all.push(first.1);
        assert_eq!(next(&mut all), Poll::Pending);
        all.push(second.1);
        second.0.send(2).unwrap();
        assert_eq!((next(&mut all), all.len()), (Poll::Pending, 2));
        first.0.send(1).unwrap();
        assert_eq!(next(&mut all), Poll::Ready(Some(1)));
        assert_eq!(next(&mut all), Poll::Ready(Some(2)));

        all.push(third.1);
        third.0.send(3).unwrap();
        assert_eq!(next(&mut all), Poll::Ready(Some(3)));
        assert_eq!(next(&mut all), Poll::Ready(None));
    }
}
