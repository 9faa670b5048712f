//! The result of a message for subscribers, which is known when all nodes and shards have answered.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_host::Host;
use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::arrears::InboxArrears;
use super::hub::LiveOutcome;
use crate::base::refusals::unanswered;

/// Resolves to true if a subscriber has got the message. Dropping it does not stop the message.
pub struct LiveConfirm(ConfirmState);

enum ConfirmState {
    Decided(bool),
    /// The mutex is never locked; it makes the confirm `Sync`.
    Open(Mutex<BoxFuture<'static, Result<bool, Refusal>>>),
}

impl LiveConfirm {
    /// A confirm whose result is known.
    #[must_use]
    pub fn ready(result: Result<bool, Refusal>) -> Self {
        match result {
            Ok(is_hit) => Self(ConfirmState::Decided(is_hit)),
            Err(_) => Self::after(std::future::ready(result)),
        }
    }

    /// A confirm with the result of a future, which must not be needed for the message to move.
    #[must_use]
    pub fn after(result: impl Future<Output = Result<bool, Refusal>> + Send + 'static) -> Self {
        Self(ConfirmState::Open(Mutex::new(result.boxed())))
    }

    /// The confirm of a message that has gone both ways. If one refuses it after the other has
    /// taken it, the outcome is unknown.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (self.0, other.0) {
            (ConfirmState::Decided(false), one) | (one, ConfirmState::Decided(false)) => Self(one),
            (ConfirmState::Decided(_), ConfirmState::Decided(_)) => Self::ready(Ok(true)),
            (first, second) => Self::after(async move {
                match (Self(first).await, Self(second).await) {
                    (Ok(first), Ok(second)) => Ok(first || second),
                    (Err(refusal), Ok(false)) | (Ok(false), Err(refusal)) => Err(refusal),
                    (Err(refusal), _) | (_, Err(refusal)) => Err(refusal.unknown()),
                }
            }),
        }
    }

    /// Takes the result if it is known already. The future must not be polled after that. After
    /// `None`, it wakes no task until it is polled again.
    pub fn now(&mut self) -> Option<Result<bool, Refusal>> {
        match self.0 {
            ConfirmState::Decided(is_hit) => Some(Ok(is_hit)),
            ConfirmState::Open(_) => self.now_or_never(),
        }
    }
}

impl Future for LiveConfirm {
    type Output = Result<bool, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            ConfirmState::Decided(is_hit) => Poll::Ready(Ok(*is_hit)),
            ConfirmState::Open(result) => {
                let result = result.get_mut();
                result.poll_unpin(context)
            }
        }
    }
}

impl fmt::Debug for LiveConfirm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LiveConfirm").finish_non_exhaustive()
    }
}

/// Collects the answers about a message. Each lane holds a reference, and dropping the last one
/// resolves the confirm.
pub(super) struct LiveReceipt {
    answers: Mutex<ReceiptAnswers>,
    sender: Option<oneshot::Sender<ReceiptAnswers>>,
    /// Keeps the message for shards that refuse it with `DISK_FULL`, which then is an answer.
    pub(super) arrears: Option<InboxArrears>,
}

#[derive(Default)]
struct ReceiptAnswers {
    missing: usize,
    is_hit: bool,
    /// The confirm is delayed until then.
    not_before: Option<Instant>,
    refusal: Option<Box<Refusal>>,
}

impl LiveReceipt {
    pub(super) fn new(host: &Arc<dyn Host>) -> (Arc<Self>, LiveConfirm) {
        Self::with_arrears(host, None)
    }

    pub(super) fn with_arrears(
        host: &Arc<dyn Host>,
        arrears: Option<InboxArrears>,
    ) -> (Arc<Self>, LiveConfirm) {
        let (sender, receiver) = oneshot::channel::<ReceiptAnswers>();
        let host = Arc::clone(host);
        let confirm = LiveConfirm::after(async move {
            let answers = receiver.await.map_err(|_| unanswered())?;
            if let Some(refusal) = answers.refusal {
                return Err(refusal.unknown());
            }
            if answers.missing > 0 {
                return Err(unanswered());
            }
            let pause = answers
                .not_before
                .and_then(|it| it.checked_duration_since(host.now()));
            if let Some(pause) = pause {
                host.sleep(pause).await;
            }
            Ok(answers.is_hit)
        });
        let receipt = Self {
            answers: Mutex::default(),
            sender: Some(sender),
            arrears,
        };
        (Arc::new(receipt), confirm)
    }

    /// A reference for one who has to call `answer` or `refuse`.
    pub(super) fn expect_answer(self: &Arc<Self>) -> Arc<Self> {
        self.answers.lock().missing += 1;
        Arc::clone(self)
    }

    pub(super) fn answer(&self, reach: LiveOutcome, now: Instant) {
        let mut answers = self.answers.lock();
        answers.missing -= 1;
        answers.is_hit |= reach.is_hit;
        if reach.pause_ms > 0 {
            let end = now + Duration::from_millis(reach.pause_ms.into());
            answers.not_before = answers.not_before.max(Some(end));
        }
    }

    pub(super) fn refuse(&self, refusal: &Refusal) {
        let mut answers = self.answers.lock();
        if refusal.code == ErrorCode::DiskFull && self.arrears.is_some() {
            answers.missing -= 1;
            return;
        }
        answers
            .refusal
            .get_or_insert_with(|| Box::new(refusal.clone()));
    }
}

impl Drop for LiveReceipt {
    fn drop(&mut self) {
        if let Some(sender) = self.sender.take() {
            // The publisher may not want a confirm.
            sender.send(std::mem::take(&mut *self.answers.lock())).ok();
        }
    }
}
