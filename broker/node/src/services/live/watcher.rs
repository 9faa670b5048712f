//! A subscriber in this node's memory. It has no task, and gets what is published to its exchange
//! at any node while it exists.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use millrace_types::{Address, Refusal, SubjectFilter, SubjectSubscription};

use super::Live;
use super::backlog::Backlog;
use super::delivery::LiveDelivery;
use super::hub::ExchangeHub;
use crate::base::refusals::draining;

/// Upper bound of the subscriptions of one watcher. Home automation has a few thousand.
pub const WATCHER_SUBSCRIPTIONS_MAX: usize = 10_000;

/// Which deliveries a watcher takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Takes {
    /// Deliveries of every QoS.
    #[default]
    All,
    /// Deliveries with QoS 0, because the inbox of a lasting session has the others.
    AtMostOnceOnly,
}

/// The client that a watcher is for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// Subscriptions with `no_local` skip the messages of this sender.
    pub client_id: Option<String>,
    /// Which deliveries the watcher takes.
    pub takes: Takes,
}

/// The subscriptions of one client, and the messages that wait for it. Dropping it unsubscribes.
///
/// It ends with `OVERLOADED` if a message with QoS 1 or 2 does not fit, with `SHARD_UNAVAILABLE` if
/// it may have missed such a message, with `NO_SUCH_TOPIC` if the exchange is deleted, and with
/// `DRAINING` when the node stops. Messages that wait are lost then.
pub struct Watcher {
    hub: Arc<ExchangeHub>,
    backlog: Arc<Backlog>,
    slot: usize,
}

impl Watcher {
    pub(crate) fn new(live: &Arc<Live>, exchange: &Address, options: WatchOptions) -> Self {
        let (hub, backlog) = (ExchangeHub::of(live, exchange), Arc::<Backlog>::default());
        let slot = hub.watchers_mut().add(options, Arc::clone(&backlog));
        if live.stopped.is_cancelled() {
            backlog.end(draining());
        }
        Self { hub, backlog, slot }
    }

    /// Adds a subscription, or replaces the one with the same filter. When this returns, it holds
    /// for the publishes at all nodes. Only a node's first subscription to an exchange has to wait.
    /// If the call is dropped, the subscription stays.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`, `WRONG_KIND`, `LIMIT_REACHED`; a retryable refusal if the catalogue has no
    /// leader; the end of the watcher. The subscriptions are then as before.
    pub async fn subscribe(&self, subscription: SubjectSubscription) -> Result<(), Refusal> {
        self.backlog.check_open()?;
        let filter = subscription.filter.clone();
        let replaced = self.hub.watchers_mut().subscribe(self.slot, subscription)?;
        if self.hub.is_registered() {
            return Ok(());
        }
        let Err(refusal) = Box::pin(self.hub.register()).await else {
            return self.backlog.check_open();
        };
        let mut index = self.hub.watchers_mut();
        if let Some(replaced) = replaced {
            index.subscribe(self.slot, replaced)?;
        } else {
            index.unsubscribe(self.slot, &filter);
        }
        Err(refusal)
    }

    /// Removes a subscription, and returns false if there is none with this filter. Messages that
    /// wait already stay.
    pub fn unsubscribe(&self, filter: &SubjectFilter) -> bool {
        self.hub.watchers_mut().unsubscribe(self.slot, filter)
    }

    /// The subscriptions, in no particular order.
    #[must_use]
    pub fn subscriptions(&self) -> Vec<SubjectSubscription> {
        self.hub.watchers().subscriptions(self.slot).to_vec()
    }

    /// True if there is a subscription with this filter.
    #[must_use]
    pub fn has_subscription(&self, filter: &SubjectFilter) -> bool {
        self.hub
            .watchers()
            .subscription(self.slot, filter)
            .is_some()
    }

    pub(crate) fn subscription(&self, filter: &SubjectFilter) -> Option<SubjectSubscription> {
        self.hub.watchers().subscription(self.slot, filter).cloned()
    }

    pub(crate) fn has_any(&self, is_wanted: impl Fn(&SubjectSubscription) -> bool) -> bool {
        self.hub
            .watchers()
            .subscriptions(self.slot)
            .iter()
            .any(is_wanted)
    }

    /// Waits for the next message that has not expired. Cancel-safe.
    ///
    /// # Errors
    /// The end of the watcher, which each later call repeats.
    pub fn next(&self) -> impl Future<Output = Result<LiveDelivery, Refusal>> {
        std::future::poll_fn(|context| self.poll_next(context))
    }

    /// Like `next`; `None` if no message waits.
    ///
    /// # Errors
    /// As `next`.
    pub fn try_next(&self) -> Result<Option<LiveDelivery>, Refusal> {
        self.take(Takes::All, None)
    }

    /// Like `next`. Only the task that has called last is woken.
    pub fn poll_next(&self, context: &mut Context<'_>) -> Poll<Result<LiveDelivery, Refusal>> {
        let next = self.take(Takes::All, Some(context.waker())).transpose();
        next.map_or(Poll::Pending, Poll::Ready)
    }

    /// Waits for the end of the watcher, and takes no message.
    pub fn poll_end(&self, context: &mut Context<'_>) -> Poll<Refusal> {
        self.backlog.poll_end(context)
    }

    /// Number of messages with QoS 0 for which the backlog had no room.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.backlog.dropped()
    }

    /// Takes the next message of a kind. If there is none, `waker` is woken by the next of any.
    pub(crate) fn take(
        &self,
        takes: Takes,
        waker: Option<&Waker>,
    ) -> Result<Option<LiveDelivery>, Refusal> {
        while let Some(delivery) = self.backlog.take(takes, waker)? {
            let message = &delivery.message;
            if message.ttl_ms.is_none() || !message.is_expired(self.hub.live.system_time()) {
                return Ok(Some(delivery));
            }
        }
        Ok(None)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.hub.watchers_mut().remove(self.slot);
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher")
            .field("exchange", &self.hub.exchange)
            .finish_non_exhaustive()
    }
}
