//! The publisher of one connection to one exchange. A message goes to the last values first, and
//! then to bound queues and topics, watchers and inboxes.
//!
//! Promises: each of these gets the messages in the order of the calls, and at most once. A change
//! of leader is a pause. An idle publisher has no task and no buffer.

use std::sync::Arc;

use millrace_node::{LiveConfirm, LiveMessage};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Qos, Refusal};
use prost::Message as _;

use super::LiveOptions;
use crate::auth::quotas::Payment;
use crate::base::caller::Caller;
use crate::publish::PublishLayer;
use crate::publish::prepare::Prepared;
use crate::publish::repeating::{
    Destinations, FullQueues, LiveProgress, LiveTarget, PAUSE_MAX, PAUSE_MIN, RepeatingPublisher,
    Sending,
};

/// A larger deletion of a last value needs room in the quota, since inboxes keep its headers.
const DELETION_BYTES_MAX: usize = 4 << 10;

/// Publishes single messages to the subscribers and bindings of an exchange.
#[derive(Debug)]
pub struct LivePublisher {
    publisher: RepeatingPublisher,
    target: LiveTarget,
    full: Arc<FullQueues>,
    /// Set if messages wait for quotas.
    on_quota_wait: Option<OnWait>,
}

struct OnWait(Box<dyn Fn() + Send + Sync>);

impl PublishLayer {
    /// Creates a publisher. Rights are checked for each message.
    #[crate::boxed]
    pub async fn live_publisher(&self, caller: &Caller, exchange: &Address) -> LivePublisher {
        LivePublisher {
            publisher: RepeatingPublisher::new(self, caller.clone().undecided()),
            target: LiveTarget {
                exchange: self.broker().live_exchange(exchange),
                epoch: None,
                barred: self.bar_last_values(caller, exchange).await.map(Box::new),
                is_found: false,
            },
            full: Arc::default(),
            on_quota_wait: None,
        }
    }
}

impl LivePublisher {
    /// Names the connection by the epoch of its client session. Its last values then do not replace
    /// those of the client's later connections, however late this node reads them.
    #[must_use]
    pub const fn with_epoch(mut self, epoch: u64) -> Self {
        self.target.epoch = Some(epoch);
        self
    }

    /// For a client that cannot be told of a refusal: from QoS 1 on, each call waits until the
    /// quotas admit its message, and routes it only then. `on_wait` is called once for each
    /// message that waits. A message that exceeds the whole quota of bytes is still refused.
    #[must_use]
    pub fn waiting_for_quotas(mut self, on_wait: impl Fn() + Send + Sync + 'static) -> Self {
        self.on_quota_wait = Some(OnWait(Box::new(on_wait)));
        self
    }

    /// Takes a message. Waits while too many are undecided, the namespace publishes too fast, or
    /// the catalogue has no leader. If this call is dropped, the message may have gone out in part.
    ///
    /// The confirm is true if a queue, topic or subscriber has taken the message. Its refusal is
    /// `FORBIDDEN`, `INVALID_ARGUMENT`, `MESSAGE_TOO_LARGE`, `QUOTA_EXCEEDED`, `NO_SUCH_TOPIC`, or
    /// that of the last values, after which nothing was routed. After the refusal of a queue,
    /// others may have the message.
    #[crate::boxed]
    pub async fn send(&mut self, mut message: v1::Message, options: LiveOptions) -> LiveConfirm {
        let prepared = self.prepared(&mut message, options).await;
        self.publisher.dispatch(prepared).await.into_live()
    }

    /// Like `send`, for a client that cannot be told of a refusal: the message waits for queues
    /// that are full, paused or frozen, and for inboxes that lack disk space. All other targets get
    /// it at once. This call itself waits if the last values are known to lack disk space.
    #[crate::boxed]
    pub async fn send_waiting(
        &mut self,
        mut message: v1::Message,
        options: LiveOptions,
    ) -> LiveProgress {
        let prepared = match self.prepared(&mut message, options).await {
            Ok(prepared) => prepared,
            Err(refusal) => return LiveProgress::Final(LiveConfirm::ready(Err(refusal))),
        };
        let (publisher, exchange) = (&self.publisher, self.target.exchange.address());
        let sent = publisher.dispatch_waiting(prepared, exchange, message, &self.full);
        sent.await
    }

    /// Checks a message and counts it against the quotas, for a client session that stores it first
    /// and routes it afterwards.
    ///
    /// # Errors
    /// As `send`. A message that is too large for a bound queue is refused for all targets.
    #[crate::boxed]
    pub async fn prepare(
        &mut self,
        mut message: v1::Message,
        options: LiveOptions,
    ) -> Result<LiveMessage, Refusal> {
        let (all, _) = self.prepared(&mut message, options).await?.into_parts();
        if let Some(refusal) = all.refusal() {
            return Err(refusal.clone());
        }
        let live = all.live.expect("a message for subscribers has their copy");
        Ok(Arc::unwrap_or_clone(live.message))
    }

    /// Waits until the messages that were sent before have arrived, so that a will does not
    /// overtake them. Cancel-safe.
    #[crate::boxed]
    pub async fn flushed(&self) {
        self.publisher.flushed().await;
        self.target.exchange.flushed().await;
    }

    async fn prepared(
        &mut self,
        message: &mut v1::Message,
        options: LiveOptions,
    ) -> Result<Prepared<Destinations>, Refusal> {
        let (publisher, exchange) = (&self.publisher, self.target.exchange.address());
        let is_deletion = options.retain && message.payload.is_empty();
        let payment = match is_deletion && message.encoded_len() <= DELETION_BYTES_MAX {
            true => Payment::Deletion,
            false => Payment::InParts,
        };
        let on_wait = (self.on_quota_wait.as_ref()).filter(|_| options.qos != Qos::AtMostOnce);
        let mut pause = PAUSE_MIN;
        // Each try checks and routes anew, since rights and bindings can change during a long wait.
        loop {
            let sending = Sending::Live(&self.target, options.clone());
            let tried = publisher.prepare(exchange, message, sending, payment).await;
            match tried {
                Ok(prepared) => {
                    self.target.is_found = true;
                    return Ok(prepared);
                }
                Err(refusal) => match on_wait.filter(|_| may_fit_later(&refusal)) {
                    None => return Err(refusal),
                    Some(on_wait) if pause == PAUSE_MIN => (on_wait.0)(),
                    Some(_) => {}
                },
            }
            message.published_to.clear();
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}

/// True if a quota has refused a message that it would admit in an idle and empty namespace.
fn may_fit_later(refusal: &Refusal) -> bool {
    let number = |key: &str| refusal.metadata.get(key)?.parse::<u64>().ok();
    let sizes = number("requested").zip(number("limit"));
    refusal.code == ErrorCode::QuotaExceeded && sizes.is_none_or(|(bytes, limit)| bytes <= limit)
}

impl std::fmt::Debug for OnWait {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OnWait").finish_non_exhaustive()
    }
}
