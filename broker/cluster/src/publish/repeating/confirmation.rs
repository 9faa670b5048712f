//! The result of one message, which is known when all its copies are decided.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use millrace_node::LiveConfirm;
use millrace_types::{Applied, ErrorCode, Refusal};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::shortfall::{CopyCount, Shortfall};
use crate::publish::unanswered;

/// Takes the number of queues and topics that have stored a message.
pub(super) type StoredSender = oneshot::Sender<CopyCount>;

/// Resolves to the number of queues and topics that have stored a message, plus one if subscribers
/// have taken it; 0 if it has no route. Dropping it does not stop the message.
#[derive(Debug, Default)]
pub struct Confirmation {
    stored: Option<oneshot::Receiver<CopyCount>>,
    subscribers: Option<LiveConfirm>,
    reports_overflow: bool,
}

impl Confirmation {
    pub(super) fn refused(refusal: Refusal) -> Self {
        Self::default().with_subscribers(LiveConfirm::ready(Err(refusal)))
    }

    /// Makes the result depend on what is sent to the returned channel.
    pub(super) fn expect_stored(&mut self) -> StoredSender {
        let (sender, receiver) = oneshot::channel();
        self.stored = Some(receiver);
        sender
    }

    pub(super) fn with_subscribers(mut self, taken: LiveConfirm) -> Self {
        self.subscribers = Some(taken);
        self
    }

    /// Makes it a refusal, `QUEUE_FULL`, if a full queue has turned the message into a dead letter.
    /// The message must then not be sent again.
    #[must_use]
    pub fn reporting_overflow(mut self) -> Self {
        self.reports_overflow = true;
        self
    }

    /// Resolves to true if anything has taken the message.
    pub(crate) fn into_live(mut self) -> LiveConfirm {
        let taken = self
            .subscribers
            .take()
            .unwrap_or(LiveConfirm::ready(Ok(false)));
        match self.stored {
            Some(_) => LiveConfirm::after(async { Ok(self.await? > 0) }).and(taken),
            None => taken,
        }
    }

    /// Like the future itself, with the targets that have refused the message.
    pub fn by_target(mut self) -> impl Future<Output = CopyCount> + Send {
        std::future::poll_fn(move |context| self.poll_copies(context))
    }

    fn poll_copies(&mut self, context: &mut Context<'_>) -> Poll<CopyCount> {
        let taken = match &mut self.subscribers {
            Some(subscribers) => ready!(subscribers.poll_unpin(context)),
            None => Ok(false),
        };
        let stored = match self.stored.as_mut().map(|it| it.poll_unpin(context)) {
            Some(Poll::Ready(stored)) => stored.unwrap_or_else(|_| Err(unanswered().into())),
            Some(Poll::Pending) => {
                self.subscribers = Some(LiveConfirm::ready(taken));
                return Poll::Pending;
            }
            None => Ok(0),
        };
        let stored = match stored {
            Err(it) if !self.reports_overflow && is_overflow(&it.refusal) => Ok(it.taken),
            stored => stored,
        };
        let taken = taken.map(u32::from).map_err(|it| match self.stored {
            // Subscribers are no target that a repetition could name.
            Some(_) => it.unknown().into(),
            None => it.into(),
        });
        Poll::Ready(Shortfall::sum(taken, stored))
    }
}

impl Future for Confirmation {
    type Output = Result<u32, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_copies(context).map_err(|it| it.into_refusal())
    }
}

fn is_overflow(refusal: &Refusal) -> bool {
    refusal.code == ErrorCode::QueueFull && refusal.applied == Applied::Yes
}

#[cold]
fn overflow() -> Refusal {
    let text = "a queue is full, and has made the message a dead letter";
    let mut refusal = Refusal::new(ErrorCode::QueueFull, text);
    refusal.applied = Applied::Yes;
    refusal
}

/// Collects the results of a message's copies, each of which holds a reference to it. Dropping the
/// last one resolves the confirmation, and then frees the message's memory.
#[derive(Debug)]
pub(super) struct Receipt {
    tally: Mutex<CopyTally>,
    sender: Option<StoredSender>,
    _memory: Option<[OwnedSemaphorePermit; 2]>,
}

#[derive(Debug)]
struct CopyTally {
    undecided: usize,
    result: CopyCount,
    has_overflowed: bool,
}

impl Receipt {
    /// `refusal` is that of the targets which get no copy.
    pub(super) fn new(
        copies: usize,
        refusal: Option<Box<Shortfall>>,
        sender: StoredSender,
        memory: impl Into<Option<[OwnedSemaphorePermit; 2]>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            tally: Mutex::new(CopyTally {
                undecided: copies,
                result: refusal.map_or(Ok(0), Err),
                has_overflowed: false,
            }),
            sender: Some(sender),
            _memory: memory.into(),
        })
    }

    /// Records that a full queue has stored its copy as a dead letter.
    pub(super) fn note_overflow(&self) {
        self.tally.lock().has_overflowed = true;
    }

    /// Records the result of one copy: how many targets have stored it, which is 0 or 1.
    pub(super) fn decide(&self, result: CopyCount) {
        let mut tally = self.tally.lock();
        debug_assert!(tally.undecided > 0, "a copy is decided twice");
        tally.undecided = tally.undecided.saturating_sub(1);
        tally.result = Shortfall::sum(std::mem::replace(&mut tally.result, Ok(0)), result);
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let tally = self.tally.get_mut();
        let mut result = match tally.undecided {
            0 => std::mem::replace(&mut tally.result, Ok(0)),
            _ => Err(unanswered().into()),
        };
        if tally.has_overflowed && result.is_ok() {
            result = Shortfall::sum(result, Err(overflow().into()));
        }
        if let Some(sender) = self.sender.take() {
            // The client may not want a confirmation.
            sender.send(result).ok();
        }
    }
}
