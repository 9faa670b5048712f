//! Answers to the callers of commands. Each caller gets exactly one answer. If a reply is dropped,
//! because the thread ended or the journal failed, the answer is that the outcome is unknown.

use millrace_types::{ErrorCode, Refusal};
use tokio::sync::oneshot;

type Answer<T> = Box<dyn FnOnce(Result<T, Refusal>) + Send>;

/// Answers one caller.
pub(crate) struct Reply<T: 'static>(Option<Answer<T>>);

impl<T: Send + 'static> Reply<T> {
    /// A reply that calls `answer` on the worker's thread, where it must not block.
    pub(crate) fn to(answer: impl FnOnce(Result<T, Refusal>) + Send + 'static) -> Self {
        Self(Some(Box::new(answer)))
    }

    /// A reply without a caller.
    pub(crate) const fn none() -> Self {
        Self(None)
    }

    /// A reply and the future that resolves to its answer.
    pub(crate) fn channel() -> (Self, Pending<T>) {
        Self::heard_by(|_| ())
    }

    /// Like `channel`, but passes the answer to `first` before the future resolves. `first` runs on
    /// the worker's thread.
    pub(crate) fn heard_by(
        first: impl FnOnce(&Result<T, Refusal>) + Send + 'static,
    ) -> (Self, Pending<T>) {
        let (sender, receiver) = oneshot::channel();
        let reply = Self::to(move |answer| {
            first(&answer);
            // The caller may have gone away.
            sender.send(answer).ok();
        });
        (reply, Pending(receiver))
    }

    /// Sends the answer.
    pub(crate) fn answer(mut self, answer: Result<T, Refusal>) {
        if let Some(give) = self.0.take() {
            give(answer);
        }
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        if let Some(give) = self.0.take() {
            give(Err(stopped()));
        }
    }
}

/// Resolves to the answer of a [`Reply`].
pub(crate) struct Pending<T>(oneshot::Receiver<Result<T, Refusal>>);

impl<T> Pending<T> {
    pub(crate) async fn answer(self) -> Result<T, Refusal> {
        self.0.await.unwrap_or_else(|_| Err(stopped()))
    }
}

pub(crate) fn stopped() -> Refusal {
    let text = "the node stopped before it could answer";
    Refusal::new(ErrorCode::ShardUnavailable, text).unknown()
}

#[cfg(test)]
mod tests {
    use millrace_types::Applied;

    use super::*;

    #[tokio::test]
    async fn a_reply_that_is_dropped_says_that_the_outcome_is_unknown() {
        let (reply, pending) = Reply::<()>::channel();
        drop(reply);
        let refusal = pending.answer().await.unwrap_err();
        assert_eq!(refusal.applied, Applied::Unknown);
        assert_eq!(refusal.code, ErrorCode::ShardUnavailable);
    }

    #[tokio::test]
    async fn a_reply_is_given_once() {
        let (reply, pending) = Reply::channel();
        reply.answer(Ok(7));
        assert_eq!(pending.answer().await, Ok(7));
    }
}
