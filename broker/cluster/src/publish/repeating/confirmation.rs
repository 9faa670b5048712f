//! The result of one message, which is known when all its copies are decided.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use millrace_node::LiveConfirm;
use millrace_types::Refusal;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::publish::unanswered;

/// Takes the number of queues and topics that have stored a message.
pub(super) type StoredSender = oneshot::Sender<Result<u32, Refusal>>;

/// Resolves to the number of queues and topics that have stored a message, plus one if subscribers
/// have taken it; 0 if it has no route. Dropping it does not stop the message.
#[derive(Debug, Default)]
pub struct Confirmation {
    stored: Option<oneshot::Receiver<Result<u32, Refusal>>>,
    subscribers: Option<LiveConfirm>,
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
}

impl Future for Confirmation {
    type Output = Result<u32, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let taken = match &mut self.subscribers {
            Some(subscribers) => ready!(subscribers.poll_unpin(context)),
            None => Ok(false),
        };
        let stored = match self.stored.as_mut().map(|it| it.poll_unpin(context)) {
            Some(Poll::Ready(stored)) => stored.unwrap_or_else(|_| Err(unanswered())),
            Some(Poll::Pending) => {
                self.subscribers = Some(LiveConfirm::ready(taken));
                return Poll::Pending;
            }
            None => Ok(0),
        };
        Poll::Ready(match taken? {
            true => stored.map(|copies| copies + 1).map_err(Refusal::unknown),
            false => stored,
        })
    }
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
    routed: u32,
    refusal: Option<Refusal>,
}

impl Receipt {
    /// `refusal` is that of a target which gets no copy.
    pub(super) fn new(
        copies: usize,
        refusal: Option<Refusal>,
        sender: StoredSender,
        memory: impl Into<Option<[OwnedSemaphorePermit; 2]>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            tally: Mutex::new(CopyTally {
                undecided: copies,
                routed: 0,
                refusal,
            }),
            sender: Some(sender),
            _memory: memory.into(),
        })
    }

    /// Records the result of one copy: how many targets have stored it, which is 0 or 1.
    pub(super) fn decide(&self, result: Result<u32, &Refusal>) {
        // No code panics while it holds this lock.
        let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        tally.undecided = tally.undecided.saturating_sub(1);
        match result {
            Ok(stored) => tally.routed += stored,
            Err(refusal) if tally.refusal.is_none() => tally.refusal = Some(refusal.clone()),
            Err(_) => {}
        }
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        let tally = self.tally.get_mut().unwrap_or_else(PoisonError::into_inner);
        let routed = tally.routed;
        let result = match tally.refusal.take() {
            Some(refusal) => Err(refusal),
            None if tally.undecided > 0 => Err(unanswered()),
            None => Ok(routed),
        };
        if let Some(sender) = self.sender.take() {
            // The client may not want a confirmation.
            sender.send(result).ok();
        }
    }
}
