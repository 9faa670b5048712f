//! A publisher for protocols whose clients send single messages and cannot repeat them. It keeps
//! each message until it is decided, gathers what waits into numbered batches, and repeats those at
//! a new leader, which recognises the ones that are stored already. The publishers of a node share
//! their batches and commands.
//!
//! Promises: the messages for one queue or partition are stored in the order of the calls, and at
//! most once. A change of leader is a pause. An invalid message is refused alone, and a full queue
//! takes the messages that fit. Messages are stored even if the publisher is dropped meanwhile. An
//! idle publisher has no task, and no call to another node.

mod committing;
mod confirmation;
mod held_back;
mod lane;
mod moved;
mod round;
mod sending;
mod shortfall;
mod single;
mod to_memory;
mod waiting;

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, OnceLock};

use millrace_node::{CatalogueView, LiveConfirm};
use millrace_proto::v1;
use millrace_types::{Address, OPERATIONS_LEVEL, Refusal};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::auth::quotas::Payment;
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::catalogue::memory_queue::home_of;
use crate::publish::PublishLayer;
use crate::publish::prepare::{Entrance, Prepared, PublishRights};
use crate::publish::routed_counts::IfUnroutable;
use confirmation::{Receipt, StoredSender};
use held_back::HeldBack;
use lane::WaitingCopy;
use sending::NodeLanes;
use single::{ShardCopies, SingleMessage};
use to_memory::MemoryLanes;

pub use committing::CommitMessage;
pub use confirmation::Confirmation;
pub(crate) use round::PublishRound;
pub use shortfall::{CopyCount, Shortfall};
pub(super) use single::{Destinations, LiveTarget, Sending};
pub use waiting::LiveProgress;
pub(super) use waiting::{FullQueues, PAUSE_MAX, PAUSE_MIN};

/// Upper bound of the messages in one buffer of a publisher, in bytes. A larger one goes alone.
const PUBLISHER_BYTES_MAX: u32 = 4 << 20;
/// The same for all publishers of a node, including those whose connection has ended.
const NODE_BYTES_MAX: u32 = 64 << 20;
/// A message counts as at least this many bytes, which bounds the number of messages.
const MESSAGE_BYTES_MIN: usize = 256;
/// Each copy of a message counts as this many bytes, because all copies share the body.
const COPY_BYTES: usize = 64;
/// Upper bound of the addresses whose rights a publisher remembers.
const ADDRESSES_MAX: usize = 1_024;

/// Publishes single messages to any queues and topics, and repeats them until they are decided.
/// Cheap to clone.
#[derive(Clone)]
pub struct RepeatingPublisher(Arc<Repeating>);

struct Repeating {
    cluster: PublishLayer,
    /// A random number that chooses the partition of messages without a key.
    spread: u32,
    rights: Mutex<Arc<PublishRights>>,
    /// The messages that wait for shards.
    memory: Allowance<PUBLISHER_BYTES_MAX>,
    /// Made for the first message that is held back.
    held_back: OnceLock<Box<HeldBack>>,
    /// Made for the first message to a queue in another node's memory.
    to_memory: OnceLock<Box<MemoryLanes>>,
}

/// The memory and the lanes that all repeating publishers of a node share.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    memory: Allowance<NODE_BYTES_MAX>,
    held_back: Allowance<NODE_BYTES_MAX>,
    lanes: NodeLanes,
}

impl PublishLayer {
    /// Creates a publisher that repeats. The right to publish is checked for each address.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`; `INVALID_ARGUMENT` below feature level 4.
    #[crate::boxed]
    pub async fn repeating_publisher(
        &self,
        caller: &Caller,
    ) -> Result<RepeatingPublisher, Refusal> {
        self.admit_known(caller).await?;
        self.require_level(OPERATIONS_LEVEL, "a publisher that repeats")
            .await?;
        Ok(RepeatingPublisher::new(self, caller.clone()))
    }
}

impl RepeatingPublisher {
    pub(super) fn new(cluster: &PublishLayer, client: Caller) -> Self {
        let [a, b, c, d, ..] = random_id();
        Self(Arc::new(Repeating {
            cluster: cluster.clone(),
            spread: u32::from_le_bytes([a, b, c, d]),
            rights: Mutex::new(Arc::new(PublishRights::new(client, ADDRESSES_MAX))),
            memory: Allowance::default(),
            held_back: OnceLock::new(),
            to_memory: OnceLock::new(),
        }))
    }

    /// Takes a message for a queue or topic. Waits while too many messages are undecided, or the
    /// namespace publishes too fast. If this call is dropped, no queue gets the message.
    ///
    /// The outcome of a refusal is unknown only if the shard has had no leader for half of the
    /// dedup window, or if this node stops. A queue in memory that is gone confirms with 0.
    #[crate::boxed]
    pub async fn send(&self, address: &Address, mut message: v1::Message) -> Confirmation {
        let sending = match home_of(address) {
            Some(node) => self.way_to_memory(node, address, &message).await,
            None => Sending::Keys(&[]),
        };
        let prepared = self.prepare(address, &mut message, sending, Payment::InParts);
        self.dispatch(prepared.await).await
    }

    /// Like `send`, for an exchange or a stored topic. An exchange routes by the subject and by
    /// `more_keys`. Also waits while this node may have missed a binding.
    ///
    /// The refusal is `NO_SUCH_TOPIC` if the exchange does not exist, and `NOT_ALLOWED` if it is
    /// internal. After the refusal of one target, others may have their copies.
    #[crate::boxed]
    pub async fn send_routed(
        &self,
        exchange: &Address,
        message: v1::Message,
        more_keys: &[String],
    ) -> Confirmation {
        let unroutable = IfUnroutable::Drop;
        (self.send_routed_or(exchange, message, more_keys, unroutable)).await
    }

    /// Like `send_routed`, for a front that says what becomes of a message without a route.
    #[crate::boxed]
    pub async fn send_routed_or(
        &self,
        exchange: &Address,
        mut message: v1::Message,
        more_keys: &[String],
        unroutable: IfUnroutable,
    ) -> Confirmation {
        if exchange.is_queue() {
            return Confirmation::refused(invalid("address", format!("{exchange} is no topic")));
        }
        let sending = Sending::Routed(more_keys, unroutable);
        let prepared = self.prepare(exchange, &mut message, sending, Payment::InParts);
        self.dispatch(prepared.await).await
    }

    /// Repeats `send_routed` for the targets in [`Shortfall::missing`], as far as the message still
    /// goes to them. Other targets and subscribers do not get it again.
    #[crate::boxed]
    pub async fn send_rest(
        &self,
        exchange: &Address,
        mut message: v1::Message,
        more_keys: &[String],
        missing: &[Address],
    ) -> Confirmation {
        let sending = Sending::Rest(more_keys, missing);
        let prepared = self.prepare(exchange, &mut message, sending, Payment::Paid);
        self.dispatch(prepared.await).await
    }

    /// Replaces the client's credentials. Messages that were taken before are not checked again.
    pub fn renew(&self, caller: &Caller) {
        *self.0.rights.lock() = Arc::new(PublishRights::new(caller.clone(), ADDRESSES_MAX));
    }

    /// Waits until shards have decided all messages that were sent to them before. Cancel-safe.
    #[crate::boxed]
    pub async fn flushed(&self) {
        if let Some(held_back) = self.0.held_back.get() {
            held_back.memory.emptied().await;
        }
        self.0.memory.emptied().await;
    }

    pub(super) async fn prepare(
        &self,
        address: &Address,
        message: &mut v1::Message,
        sending: Sending<'_>,
        payment: Payment,
    ) -> Result<Prepared<Destinations>, Refusal> {
        let (cluster, rights) = (&self.0.cluster, Arc::clone(&self.0.rights.lock()));
        let entrance = &mut match sending {
            Sending::Live(..) => Entrance::Live(&rights),
            _ => Entrance::Repeating(&rights),
        };
        let single = SingleMessage {
            address,
            message,
            sending,
            spread: self.0.spread,
        };
        cluster.prepare(entrance, address, single, payment).await
    }

    /// Sends a message to all its destinations. A last value is stored before the others get it.
    pub(super) async fn dispatch(
        &self,
        prepared: Result<Prepared<Destinations>, Refusal>,
    ) -> Confirmation {
        let (mut all, view) = match prepared {
            Ok(prepared) => prepared.into_parts(),
            Err(refusal) => return Confirmation::refused(refusal),
        };
        let is_behind = self
            .0
            .held_back
            .get()
            .is_some_and(|it| !it.memory.is_empty());
        if let Some(copy) = all.memory.take() {
            Box::pin(self.send_to_memory(*copy)).await
        } else if is_behind
            || all.live.as_ref().is_some_and(|it| it.message.retain)
            || self.0.cluster.may_have_moved(&view, &all.shards)
        {
            Box::pin(self.hold_back(all)).await
        } else {
            self.deliver(&view, all).await
        }
    }

    /// Sends a message to shards and subscribers. `view` says where the subscribers are.
    async fn deliver(&self, view: &CatalogueView, mut all: Destinations) -> Confirmation {
        let (broker, mut confirmation) = (self.0.cluster.broker(), Confirmation::default());
        if !all.shards.is_empty() {
            let result = all.shards.result.take();
            let result = result.unwrap_or_else(|| confirmation.expect_stored());
            self.enqueue(all.shards, result).await;
        }
        let mut taken = LiveConfirm::ready(Ok(false));
        if let Some(message) = all.message {
            let exchanges: Vec<&Address> = all.listened.iter().collect();
            taken = Box::pin(broker.pass_to_listeners(view, &exchanges, &message)).await;
        } else if let Some(live) = all.live.filter(|it| !it.is_delayed) {
            let (message, arrears) = (&live.message, live.arrears.as_ref());
            taken = live
                .exchange
                .publish(view, Arc::clone(message), arrears)
                .await;
            for address in &all.listened {
                let further = broker.live_exchange(address);
                taken = taken.and(further.publish(view, Arc::clone(message), arrears).await);
            }
        }
        confirmation.with_subscribers(taken)
    }

    /// Waits for memory, and puts the copies into the lanes of their shards.
    async fn enqueue(&self, all: ShardCopies, result: StoredSender) {
        let (cluster, bytes) = (&self.0.cluster, all.memory_bytes().max(MESSAGE_BYTES_MIN));
        let own = self.0.memory.reserve(bytes).await;
        let memory = [own, cluster.gathering().memory.reserve(bytes).await];
        let receipt = Receipt::new(all.copies.len(), all.refusal, result, memory);
        for copy in all.copies {
            let waiting = WaitingCopy {
                record: copy.record,
                dedup_id: all.dedup_id.clone(),
                is_routed: all.is_routed,
                receipt: Arc::clone(&receipt),
            };
            cluster.enqueue_copy(copy.shard, copy.log, waiting);
        }
    }
}

/// Bounds the messages that wait in a buffer to `BYTES`.
#[derive(Debug)]
struct Allowance<const BYTES: u32>(Arc<Semaphore>);

impl<const BYTES: u32> Default for Allowance<BYTES> {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BYTES as usize)))
    }
}

impl<const BYTES: u32> Allowance<BYTES> {
    async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let bytes = u32::try_from(bytes).map_or(BYTES, |bytes| bytes.min(BYTES));
        let reserved = Arc::clone(&self.0).acquire_many_owned(bytes).await;
        reserved.expect("the semaphore is never closed")
    }

    fn is_empty(&self) -> bool {
        self.0.available_permits() == BYTES as usize
    }

    /// Waits until all earlier reservations have ended. Cancel-safe.
    async fn emptied(&self) {
        drop(self.0.acquire_many(BYTES).await);
    }
}

/// An id that no other publisher or process has. The hasher has keys of 128 random bits from the
/// system, and different ones at each call.
fn random_id() -> [u8; 16] {
    let hasher = RandomState::new();
    (u128::from(hasher.hash_one(0)) << 64 | u128::from(hasher.hash_one(1))).to_le_bytes()
}

impl fmt::Debug for RepeatingPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RepeatingPublisher").finish_non_exhaustive()
    }
}
