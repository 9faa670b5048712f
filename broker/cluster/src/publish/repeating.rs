//! A publisher for protocols whose clients send single messages and cannot repeat them. It keeps
//! each message until it is decided, gathers what waits into numbered batches, and repeats those at
//! a new leader, which recognises the ones that are stored already. The publishers of a node share
//! their batches and commands.
//!
//! Promises: the messages for one queue or partition are stored in the order of the calls, and at
//! most once. A change of leader is a pause. An invalid message is refused alone, and a full queue
//! takes the messages that fit. Messages are stored even if the publisher is dropped meanwhile. An
//! idle publisher has no task, and no call to another node.

mod confirmation;
mod lane;
mod rights;
mod round;
mod routed;
mod sending;
mod targets;

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use millrace_node::Pipeline;
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, OPERATIONS_LEVEL, Refusal};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use crate::base::caller::Caller;
use crate::base::tasks::draining;
use crate::publish::{Amount, PublishLayer};
use confirmation::Receipt;
use lane::WaitingCopy;
use rights::Rights;
use sending::{NodeLanes, RoundSender};
use targets::Aimed;

pub use confirmation::{Confirmation, Confirmed};
pub(crate) use round::PublishRound;
pub use routed::RoutedConfirm;
pub(crate) use targets::Targets;

/// Upper bound of the undecided messages of one publisher, in bytes. A larger message goes alone.
const PUBLISHER_BYTES_MAX: u32 = 4 << 20;
/// The same for all publishers of a node, including those whose connection has ended.
const NODE_BYTES_MAX: u32 = 64 << 20;
/// A message counts as at least this many bytes, which bounds the number of messages.
const MESSAGE_BYTES_MIN: usize = 256;
/// Each copy of a message counts as this many bytes, because all copies share the body.
const COPY_BYTES: usize = 64;
/// Messages are refused when their shard has decided nothing for this long, so that a shard that
/// is lost for good does not hold the node's memory.
const PATIENCE: Duration = Duration::from_secs(300);
/// Pause before a step is repeated.
const PAUSE: Duration = Duration::from_millis(50);

/// Publishes single messages to any queues and topics, and repeats them until they are decided.
/// Cheap to clone.
#[derive(Clone)]
pub struct RepeatingPublisher(Arc<Repeating>);

struct Repeating {
    cluster: PublishLayer,
    sender: RoundSender,
    /// A random number that chooses the partition of messages without a key.
    spread: u32,
    rights: Mutex<Rights>,
    memory: Arc<Semaphore>,
}

/// The memory and the lanes that all repeating publishers of a node share.
#[derive(Debug)]
pub(crate) struct Gathering {
    memory: Arc<Semaphore>,
    lanes: NodeLanes,
}

impl Default for Gathering {
    fn default() -> Self {
        Self {
            memory: Arc::new(Semaphore::new(NODE_BYTES_MAX as usize)),
            lanes: NodeLanes::default(),
        }
    }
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
        self.new_repeating_publisher(caller)
    }

    /// Like `repeating_publisher`, without any check.
    pub(crate) fn new_repeating_publisher(
        &self,
        caller: &Caller,
    ) -> Result<RepeatingPublisher, Refusal> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| {
            let text = format!("the system gives no random numbers: {error}");
            Refusal::new(ErrorCode::Internal, text)
        })?;
        let producer = &self.gathering().lanes.producer;
        let producer = producer.get_or_init(|| Bytes::copy_from_slice(&random));
        let [a, b, c, d, ..] = random;
        Ok(RepeatingPublisher(Arc::new(Repeating {
            cluster: self.clone(),
            sender: RoundSender {
                cluster: self.clone(),
                producer: producer.clone(),
            },
            spread: u32::from_le_bytes([a, b, c, d]),
            rights: Mutex::new(Rights::of(caller)),
            memory: Arc::new(Semaphore::new(PUBLISHER_BYTES_MAX as usize)),
        })))
    }

    /// Repeats a step before the sending for as long as its refusal is temporary.
    pub(crate) async fn patiently<T, F>(&self, step: impl Fn() -> F) -> Result<T, Refusal>
    where
        F: Future<Output = Result<T, Refusal>>,
    {
        let mut since = None;
        loop {
            let refusal = match step().await {
                Ok(done) => return Ok(done),
                Err(refusal) => refusal,
            };
            let passes = Pipeline::is_broken_by(&refusal)
                || refusal.code == ErrorCode::AuthorizationUnavailable;
            let is_late = since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE;
            if !passes || is_late || self.tasks().stop().is_draining() {
                return Err(refusal);
            }
            sleep(PAUSE).await;
        }
    }
}

impl RepeatingPublisher {
    /// Takes a message for a queue or topic. Waits while too many messages are undecided, or the
    /// namespace publishes too fast. If this call is dropped, the message is not sent.
    ///
    /// The outcome of a refusal is unknown only if the shard has had no leader for half of the
    /// dedup window, or if this node stops.
    #[crate::boxed]
    pub async fn send(&self, address: &Address, message: v1::Message) -> Confirmation {
        match self.admit(address).await {
            Ok(()) => self.send_to(address, Targets::Named, message).await,
            Err(refusal) => Confirmation::ready(Err(refusal)),
        }
    }

    /// Waits until all messages that were sent before are decided. Cancel-safe.
    #[crate::boxed]
    pub async fn flushed(&self) {
        // The semaphore is never closed.
        drop(self.0.memory.acquire_many(PUBLISHER_BYTES_MAX).await);
    }

    /// Like `send`, without a check of rights. The message counts once against the quotas of
    /// `address`, and the bytes of each copy.
    pub(crate) async fn send_to(
        &self,
        address: &Address,
        targets: Targets,
        message: v1::Message,
    ) -> Confirmation {
        let taken = self.take(address, &targets, &message).await;
        taken.unwrap_or_else(|refusal| Confirmation::ready(Err(refusal)))
    }

    /// Like `send_to`, for routed copies that the caller has counted against the quotas.
    pub(crate) async fn send_paid(
        &self,
        exchange: &Address,
        targets: Vec<Address>,
        message: &v1::Message,
    ) -> Confirmation {
        let targets = Targets::Routed(targets);
        let taken = async {
            let aim = || self.aim(exchange, &targets, message);
            let aimed = self.0.cluster.patiently(aim).await?;
            let memory = self.reserve(aimed.memory_bytes()).await?;
            Ok(self.enqueue(aimed, &targets, message, memory))
        };
        let taken = taken.await;
        taken.unwrap_or_else(|refusal| Confirmation::ready(Err(refusal)))
    }

    async fn take(
        &self,
        address: &Address,
        targets: &Targets,
        message: &v1::Message,
    ) -> Result<Confirmation, Refusal> {
        let cluster = &self.0.cluster;
        let aim = || self.aim(address, targets, message);
        let aimed = self.0.cluster.patiently(aim).await?;
        let bytes = aimed.copies.first().map_or(0, |copy| copy.record.len());
        if !aimed.copies.is_empty() {
            let stores = match targets {
                Targets::Named => std::slice::from_ref(address),
                Targets::Routed(all) => all.as_slice(),
            };
            let copied = stores.iter().map(|it| cluster.copied_bytes(it, [message]));
            let copied: u64 = copied.sum();
            let amount = Amount {
                messages: 1,
                bytes: (bytes * aimed.copies.len()) as u64 + copied,
            };
            let charge = || cluster.charge_patiently(address, amount);
            self.0.cluster.patiently(charge).await?;
        }
        let memory = self.reserve(aimed.memory_bytes()).await?;
        Ok(self.enqueue(aimed, targets, message, memory))
    }

    #[inline]
    fn enqueue(
        &self,
        aimed: Aimed,
        targets: &Targets,
        message: &v1::Message,
        memory: [OwnedSemaphorePermit; 2],
    ) -> Confirmation {
        let (receipt, confirmation) = Receipt::new(aimed.copies.len(), aimed.refusal, memory);
        let dedup_id: Option<Arc<str>> = Some(&*message.dedup_id)
            .filter(|id| !id.is_empty())
            .map(Into::into);
        for copy in aimed.copies {
            let waiting = WaitingCopy {
                record: copy.record,
                dedup_id: dedup_id.clone(),
                is_routed: matches!(targets, Targets::Routed(_)),
                receipt: Arc::clone(&receipt),
            };
            self.0.sender.enqueue(copy.shard, copy.log, waiting);
        }
        confirmation
    }

    /// Waits for memory, of this publisher and of the node.
    async fn reserve(&self, bytes: usize) -> Result<[OwnedSemaphorePermit; 2], Refusal> {
        let bytes = u32::try_from(bytes.max(MESSAGE_BYTES_MIN)).unwrap_or(u32::MAX);
        let own = Arc::clone(&self.0.memory);
        let own = own.acquire_many_owned(bytes.min(PUBLISHER_BYTES_MAX)).await;
        let shared = Arc::clone(&self.0.cluster.gathering().memory);
        let shared = shared.acquire_many_owned(bytes.min(NODE_BYTES_MAX)).await;
        // Neither semaphore is ever closed.
        Ok([
            own.map_err(|_| draining())?,
            shared.map_err(|_| draining())?,
        ])
    }
}

impl fmt::Debug for RepeatingPublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RepeatingPublisher").finish_non_exhaustive()
    }
}
