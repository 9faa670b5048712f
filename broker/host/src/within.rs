//! A time limit for a future, on a host's clock.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;

use crate::Host;

impl dyn Host {
    /// The output of `work`; `None` if it takes longer than `limit`, counted from this call.
    ///
    /// `work` is always polled before the timer, so a result that is ready is never lost, and a
    /// simulation takes the same way in every run.
    pub fn within<F: Future>(&self, limit: Duration, work: F) -> Within<F> {
        let timer = self.sleep(limit);
        Within { work, timer }
    }
}

pin_project_lite::pin_project! {
    /// A future with a time limit. An `async` block would take the size of that future twice.
    #[must_use = "futures do nothing unless they are awaited"]
    pub struct Within<F> {
        #[pin]
        work: F,
        timer: BoxFuture<'static, ()>,
    }
}

impl<F: Future> Future for Within<F> {
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        match this.work.poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => this.timer.as_mut().poll(context).map(|()| None),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::SystemHost;

    #[tokio::test]
    async fn work_that_does_not_end_is_given_up_at_the_limit() {
        let host: &dyn Host = &SystemHost::current();
        let (began, limit) = (host.now(), Duration::from_millis(5));
        assert_eq!(host.within(limit, pending::<()>()).await, None);
        assert!(host.now() >= began + limit);
    }

    #[tokio::test]
    async fn a_result_that_is_ready_wins_over_a_limit_that_has_passed() {
        let host: &dyn Host = &SystemHost::current();
        let limited = host.within(Duration::ZERO, ready(7));
        host.sleep(Duration::from_millis(2)).await;
        assert_eq!(limited.await, Some(7));
    }
}
