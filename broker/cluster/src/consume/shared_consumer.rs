//! A member of a shared subscription: a consumer of a queue with leases that last as long as it
//! does. Each message goes to one member, and those of a lost member go to the others.
//!
//! The members of a group need only the right to subscribe to its filter, and get only messages
//! that match it. The consumer of a declared queue needs the right to consume that queue.

mod joining;
mod member;

use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::Settle;
use millrace_engine::shared_subscription::SharedTarget;
use millrace_proto::v1;
use millrace_types::{Address, Refusal};
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};

use crate::base::caller::Caller;
use crate::base::memory::{Portion, Reservation, Unread};
use crate::base::tasks::{Kind, draining};
use crate::consume::ConsumeLayer;
use joining::Joining;
use member::{Member, ShareRequest};

/// Upper bound of the unacknowledged messages of one member.
pub const SHARED_WINDOW_MAX: u16 = 1_000;

/// Estimate of the memory of a member's task and session.
const MEMBER_BYTES: u64 = 16 << 10;

/// A message that waits for the handle, with its memory; or the end of the member.
type Prefetched = Result<(SharedDelivery, Option<Portion>), Refusal>;

/// Names one delivery to one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedTag(Bytes);

/// A message that a member holds until it accepts or rejects it, or is gone.
#[derive(Clone, Debug, PartialEq)]
pub struct SharedDelivery {
    /// For `accept` and `reject`.
    pub tag: SharedTag,
    /// The message as it was stored.
    pub message: v1::Message,
    /// Time until the message expires, when it left its queue; `None` if it never does.
    pub time_left: Option<Duration>,
    /// True if a member has had the message before.
    pub is_repeat: bool,
}

/// The handle of a member. Its task keeps the session alive and follows the leader of the queue,
/// whether or not the handle is polled. Dropping the handle is the loss of the member.
#[derive(Debug)]
pub struct SharedConsumer {
    queue: Address,
    /// The window of the session bounds both channels.
    orders: mpsc::UnboundedSender<ShareRequest>,
    deliveries: mpsc::UnboundedReceiver<Prefetched>,
    ended: Option<Refusal>,
    _memory: Option<Reservation>,
}

impl ConsumeLayer {
    /// Joins a shared subscription with room for `window` unacknowledged messages. The queue of a
    /// group is made if necessary, and gets everything that is published after this call.
    ///
    /// # Errors
    /// `FORBIDDEN`; `NO_SUCH_QUEUE`; `LIMIT_REACHED` if the namespace has too many groups; a
    /// retryable refusal if the catalogue or the queue has no leader.
    #[crate::boxed]
    pub async fn join_shared(
        &self,
        caller: &Caller,
        exchange: &Address,
        target: SharedTarget,
        window: u16,
    ) -> Result<SharedConsumer, Refusal> {
        let (mut member, handle) = self.new_member(caller, exchange, target, window)?;
        let (joined, result) = oneshot::channel();
        // The task joins, so that it closes its session also if the caller gives up.
        self.tasks().spawn(Kind::Stream, "member", async move {
            // Sending fails only if the caller has given up.
            match Box::pin(member.joining.join()).await {
                Ok(consumer) => {
                    joined.send(Ok(())).ok();
                    member.run(consumer).await;
                }
                Err(refusal) => drop(joined.send(Err(refusal))),
            }
            Ok::<(), Infallible>(())
        });
        result.await.unwrap_or_else(|_| Err(draining()))?;
        Ok(handle)
    }

    /// Like `join_shared`, after `NO_SUCH_QUEUE`: the member joins when the queue is back.
    ///
    /// # Errors
    /// If the caller has no memory left for a member.
    pub fn join_shared_later(
        &self,
        caller: &Caller,
        exchange: &Address,
        target: SharedTarget,
        window: u16,
    ) -> Result<SharedConsumer, Refusal> {
        let (mut member, handle) = self.new_member(caller, exchange, target, window)?;
        self.tasks().spawn(Kind::Stream, "member", async move {
            if let Some(consumer) = Box::pin(member.wait_for_queue()).await {
                member.run(consumer).await;
            }
            Ok::<(), Infallible>(())
        });
        Ok(handle)
    }

    fn new_member(
        &self,
        caller: &Caller,
        exchange: &Address,
        target: SharedTarget,
        window: u16,
    ) -> Result<(Member, SharedConsumer), Refusal> {
        let window = window.clamp(1, SHARED_WINDOW_MAX);
        let memory = caller.keep("a shared subscription", MEMBER_BYTES)?;
        let unread = caller.memory().map(Unread::new);
        let joining = Joining::new(self, caller, exchange, target, window);
        let queue = joining.queue.clone();
        let (orders, ordered) = mpsc::unbounded_channel();
        let (delivered, deliveries) = mpsc::unbounded_channel();
        let handle = SharedConsumer {
            queue,
            orders,
            deliveries,
            ended: None,
            _memory: memory,
        };
        Ok((Member::new(joining, ordered, delivered, unread), handle))
    }
}

impl SharedConsumer {
    /// The queue that the member consumes.
    #[must_use]
    pub const fn queue(&self) -> &Address {
        &self.queue
    }

    /// Waits for the next message. Cancel-safe.
    ///
    /// # Errors
    /// Why the member has ended, as for `Cluster::join_shared`. Later calls return the same.
    #[expect(clippy::should_implement_trait, reason = "it returns a future")]
    pub fn next(&mut self) -> impl Future<Output = Result<SharedDelivery, Refusal>> {
        std::future::poll_fn(|cx| self.poll_next(cx))
    }

    /// As `next`, for a caller that polls many sources.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<SharedDelivery, Refusal>> {
        if let Some(refusal) = &self.ended {
            return Poll::Ready(Err(refusal.clone()));
        }
        self.deliveries.poll_recv(cx).map(|next| self.note(next))
    }

    /// The next message, if one has arrived.
    ///
    /// # Errors
    /// As `next`.
    pub fn try_next(&mut self) -> Result<Option<SharedDelivery>, Refusal> {
        match self.deliveries.try_recv() {
            // The task may still hold the channel after it has said why the member ended.
            Err(TryRecvError::Empty) if self.ended.is_none() => Ok(None),
            next => self.note(next.ok()).map(Some),
        }
    }

    /// Removes a message from the queue.
    pub fn accept(&self, tag: SharedTag) {
        self.order(ShareRequest::Settle(tag, Settle::Accept));
    }

    /// Gives a message to no other member. A group drops it; in a declared queue it becomes a dead
    /// letter.
    pub fn reject(&self, tag: SharedTag) {
        let note = "refused by a member of a shared subscription".to_owned();
        self.order(ShareRequest::Settle(tag, Settle::Reject { note }));
    }

    /// Stops deliveries for good, and gives the messages that `next` has not returned to other
    /// members. The others can still be accepted or rejected.
    #[crate::boxed]
    pub async fn cancel(&mut self) {
        let (done, cancelled) = oneshot::channel();
        let unread = std::mem::replace(&mut self.deliveries, mpsc::unbounded_channel().1);
        self.order(ShareRequest::Cancel(unread, done));
        // The task drops the sender, also if it has ended.
        cancelled.await.ok();
    }

    /// Ends the member. Its other messages go to other members, and have not failed. The queue of a
    /// group is deleted unless a session still has the subscription.
    #[crate::boxed]
    pub async fn leave(self) {
        let (done, left) = oneshot::channel();
        self.order(ShareRequest::Leave(done));
        // The task drops the sender when it has ended, for whatever reason.
        left.await.ok();
    }

    fn order(&self, order: ShareRequest) {
        // A member that has ended holds no messages.
        self.orders.send(order).ok();
    }

    fn note(&mut self, next: Option<Prefetched>) -> Result<SharedDelivery, Refusal> {
        match next {
            Some(Ok((delivery, _))) => Ok(delivery),
            Some(Err(refusal)) => Err(self.ended.insert(refusal).clone()),
            None => Err(self.ended.get_or_insert_with(draining).clone()),
        }
    }
}
