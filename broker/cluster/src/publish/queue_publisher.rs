//! Publishes single messages to queues by their names, and reaches those in memory without listing
//! them. The promises are those of the repeating publisher: messages keep their order, and are
//! stored at most once.
//!
//! What waits for another node goes there as one round, and the next round follows its results.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Either};
use millrace_proto::v1;
use millrace_types::{Address, MESSAGE_BYTES_MAX, NodeId, Refusal};
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::base::content::{self, Rules};
use crate::base::tasks::{Kind, draining};
use crate::catalogue::memory_queue::round::{
    MemoryLetter, MemoryRound, Placement, PublishToMemory,
};
use crate::catalogue::memory_queue::state::millis;
use crate::catalogue::memory_queue::{home_of, lock, random};
use crate::publish::repeating::{Confirmation, Confirmed, RepeatingPublisher};
use crate::publish::{Amount, PublishLayer, unanswered};

/// A larger message has its queue listed.
const LARGE_BYTES: usize = 1 << 20;
/// Upper bound for the messages of one publisher that are on their way to other nodes.
const WAITING_BYTES_MAX: u32 = 4 << 20;
/// Each of these messages counts this much more than its encoding.
const OVERHEAD_BYTES: usize = 512;

/// Resolves to the result of one message. Dropping it does not stop the message.
pub type QueueConfirmation = Either<Confirmation, BoxFuture<'static, Result<Confirmed, Refusal>>>;

/// A repeating publisher that also knows queues in memory. Cheap to clone.
#[derive(Clone)]
pub struct QueuePublisher(Arc<QueueSender>);

struct QueueSender {
    cluster: PublishLayer,
    repeating: RepeatingPublisher,
    id: u128,
    last_round: AtomicU64,
    memory: Arc<Semaphore>,
    /// A node has an entry, and a task that empties it, while messages are on their way to it.
    waiting: Mutex<HashMap<NodeId, Vec<Travelling>>>,
}

struct Travelling {
    address: Address,
    letter: MemoryLetter,
    result: oneshot::Sender<Confirmation>,
    _memory: OwnedSemaphorePermit,
}

impl PublishLayer {
    /// Creates a publisher that checks rights with `repeating`, and sends it all other messages.
    ///
    /// # Errors
    /// `INTERNAL` if the system gives no random numbers.
    pub fn queue_publisher(
        &self,
        repeating: RepeatingPublisher,
    ) -> Result<QueuePublisher, Refusal> {
        Ok(QueuePublisher(Arc::new(QueueSender {
            cluster: self.clone(),
            repeating,
            id: random()?,
            last_round: AtomicU64::new(0),
            memory: Arc::new(Semaphore::new(WAITING_BYTES_MAX as usize)),
            waiting: Mutex::default(),
        })))
    }
}

impl QueuePublisher {
    /// As [`RepeatingPublisher::send`]. If a queue in memory is gone, `routed` is 0.
    #[crate::boxed]
    pub async fn send(&self, address: &Address, message: v1::Message) -> QueueConfirmation {
        let Some(node) = home_of(address) else {
            return Either::Left(self.0.repeating.send(address, message).await);
        };
        let sent = Box::pin(self.send_home(node, address, message)).await;
        sent.unwrap_or_else(|refusal| Either::Left(Confirmation::ready(Err(refusal))))
    }

    async fn send_home(
        &self,
        node: NodeId,
        address: &Address,
        message: v1::Message,
    ) -> Result<QueueConfirmation, Refusal> {
        let (cluster, repeating) = (&self.0.cluster, &self.0.repeating);
        let is_plain = message.dedup_id.is_empty()
            && message.deliver_at.is_none()
            && message.encoded_len() <= LARGE_BYTES;
        if !is_plain || cluster.is_in_catalogue(address) {
            // The message must not overtake those that are on their way to memory.
            drop(self.0.memory.acquire_many(WAITING_BYTES_MAX).await);
            return Ok(Either::Left(repeating.send(address, message).await));
        }
        let letter = self.admit(address, &message).await?;
        if node == cluster.broker().node_id() {
            let placement = cluster.place(address, &letter);
            return Ok(Either::Left(self.finish(address, letter, placement).await));
        }
        let cost = u32::try_from(letter.encoded.len() + OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let memory = Arc::clone(&self.0.memory).acquire_many_owned(cost).await;
        let (result, confirmation) = oneshot::channel();
        let travelling = Travelling {
            address: address.clone(),
            letter,
            result,
            _memory: memory.map_err(|_| draining())?,
        };
        self.enqueue(node, travelling);
        let confirmed = async { confirmation.await.map_err(|_| unanswered())?.await };
        Ok(Either::Right(confirmed.boxed()))
    }

    /// Checks the right, the message and the quota.
    async fn admit(
        &self,
        address: &Address,
        message: &v1::Message,
    ) -> Result<MemoryLetter, Refusal> {
        let cluster = &self.0.cluster;
        self.0.repeating.admit(address).await?;
        let rules = Rules {
            message_bytes_max: MESSAGE_BYTES_MAX,
            feature_level: cluster.broker().feature_level(),
        };
        content::message("message", message, rules)?;
        let encoded = Bytes::from(message.encode_to_vec());
        let (messages, bytes) = (1, encoded.len() as u64);
        let charged = cluster.charge_patiently(address, Amount { messages, bytes });
        charged.await?;
        let ttl = message.ttl.and_then(|ttl| Duration::try_from(ttl).ok());
        Ok(MemoryLetter {
            address: address.to_string(),
            encoded,
            ttl_ms: ttl.map(millis),
        })
    }

    fn enqueue(&self, node: NodeId, travelling: Travelling) {
        let mut waiting = lock(&self.0.waiting);
        if let Some(others) = waiting.get_mut(&node) {
            return others.push(travelling);
        }
        waiting.insert(node, vec![travelling]);
        drop(waiting);
        let (this, tasks) = (self.clone(), self.0.cluster.tasks());
        tasks.spawn(Kind::Stream, "publishes to memory", async move {
            let stop = this.0.cluster.tasks().stop();
            tokio::select! {
                biased;
                () = stop.ended() => drop(lock(&this.0.waiting).remove(&node)),
                () = Box::pin(this.carry(node)) => {}
            }
            Ok::<(), Infallible>(())
        });
    }

    /// Sends rounds until nothing waits for the node.
    async fn carry(&self, node: NodeId) {
        while let Some(round) = self.next_round(node) {
            let request = MemoryRound {
                publisher: self.0.id.to_le_bytes().to_vec(),
                number: self.0.last_round.fetch_add(1, Ordering::Relaxed) + 1,
                letters: round.iter().map(|one| one.letter.clone()).collect(),
            };
            let asked = self.0.cluster.ask_home::<PublishToMemory>(node, request);
            let reply = asked.await;
            for (at, one) in round.into_iter().enumerate() {
                let placement = match &reply {
                    Ok(Some(reply)) => reply.placement(at).ok_or_else(unanswered),
                    Ok(None) => Ok(Placement::NoQueue),
                    Err(refusal) => Err(refusal.clone().unknown()),
                };
                let confirmation = match placement {
                    Ok(placement) => self.finish(&one.address, one.letter, placement).await,
                    Err(refusal) => Confirmation::ready(Err(refusal)),
                };
                // The client may not want a confirmation.
                one.result.send(confirmation).ok();
            }
        }
    }

    fn next_round(&self, node: NodeId) -> Option<Vec<Travelling>> {
        let mut waiting = lock(&self.0.waiting);
        let round = std::mem::take(waiting.get_mut(&node)?);
        if round.is_empty() {
            waiting.remove(&node);
            return None;
        }
        Some(round)
    }

    async fn finish(&self, to: &Address, letter: MemoryLetter, placed: Placement) -> Confirmation {
        let routed = match (placed, letter.encoded) {
            (Placement::NoQueue, _) => 0,
            (Placement::Stored, _) => 1,
            (Placement::Elsewhere, encoded) => match v1::Message::decode(encoded) {
                Ok(message) => return Box::pin(self.0.repeating.send(to, message)).await,
                Err(_) => return Confirmation::ready(Err(unanswered())),
            },
        };
        Confirmation::ready(Ok(Confirmed { routed }))
    }
}

impl fmt::Debug for QueuePublisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueuePublisher").finish_non_exhaustive()
    }
}
