//! The result of one message, which is known when all its copies are decided.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use millrace_types::Refusal;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::publish::unanswered;

/// A message that no queue or topic has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmed {
    /// Number of queues and topics that have stored the message.
    pub routed: u32,
}

/// Resolves to the result of one message. Dropping it does not stop the message.
#[derive(Debug)]
pub struct Confirmation(oneshot::Receiver<Result<Confirmed, Refusal>>);

impl Confirmation {
    pub(crate) fn ready(result: Result<Confirmed, Refusal>) -> Self {
        let (sender, receiver) = oneshot::channel();
        // The receiver is alive.
        sender.send(result).ok();
        Self(receiver)
    }

    /// Takes the result if it is known already. The future must not be polled after that.
    pub fn now(&mut self) -> Option<Result<Confirmed, Refusal>> {
        match self.0.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Closed) => Some(Err(unanswered())),
        }
    }
}

impl Future for Confirmation {
    type Output = Result<Confirmed, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let received = Pin::new(&mut self.0).poll(context);
        received.map(|result| result.unwrap_or_else(|_| Err(unanswered())))
    }
}

/// Collects the results of a message's copies, each of which holds a reference to it. Dropping the
/// last one resolves the confirmation, and then frees the message's memory.
#[derive(Debug)]
pub(super) struct Receipt {
    tally: Mutex<CopyTally>,
    sender: Option<oneshot::Sender<Result<Confirmed, Refusal>>>,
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
        memory: impl Into<Option<[OwnedSemaphorePermit; 2]>>,
    ) -> (Arc<Self>, Confirmation) {
        let (sender, receiver) = oneshot::channel();
        let receipt = Self {
            tally: Mutex::new(CopyTally {
                undecided: copies,
                routed: 0,
                refusal,
            }),
            sender: Some(sender),
            _memory: memory.into(),
        };
        (Arc::new(receipt), Confirmation(receiver))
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
            None => Ok(Confirmed { routed }),
        };
        if let Some(sender) = self.sender.take() {
            // The client may not want a confirmation.
            sender.send(result).ok();
        }
    }
}
