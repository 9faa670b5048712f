//! Sends single messages to queues in memory, without listing those in the catalogue. What waits
//! for another node goes there as one round, and the next round follows its results.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use millrace_node::CatalogueView;
use millrace_proto::v1;
use millrace_types::{Address, MESSAGE_BYTES_MAX, NodeId, Refusal};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::OwnedSemaphorePermit;

use super::{
    Allowance, Confirmation, PUBLISHER_BYTES_MAX, Payment, RepeatingPublisher, Sending,
    ShardCopies, StoredSender, random_id,
};
use crate::base::content::{self, Rules};
use crate::base::system::millis;
use crate::base::tasks::Kind;
use crate::catalogue::memory_queue::round::{
    MemoryLetter, MemoryRound, Placement, PublishToMemory,
};
use crate::publish::unanswered;

/// A larger message has its queue listed.
const LARGE_BYTES: usize = 1 << 20;
/// A message on its way to another node counts this much more than its encoding.
const OVERHEAD_BYTES: usize = 512;

/// A message for a queue that may be in the memory of a node.
pub(super) struct MemoryCopy {
    node: NodeId,
    address: Address,
    letter: MemoryLetter,
}

/// The messages of one publisher that are on their way to other nodes.
#[derive(Default)]
pub(super) struct MemoryLanes {
    id: [u8; 16],
    last_round: AtomicU64,
    memory: Allowance<PUBLISHER_BYTES_MAX>,
    /// A node has an entry, and a task that empties it, while messages are on their way to it.
    waiting: Mutex<HashMap<NodeId, Vec<Travelling>>>,
}

struct Travelling {
    copy: MemoryCopy,
    result: StoredSender,
    _memory: OwnedSemaphorePermit,
}

impl MemoryCopy {
    pub(super) fn checked(
        view: &CatalogueView,
        node: NodeId,
        address: &Address,
        message: &v1::Message,
    ) -> Result<Self, Refusal> {
        let rules = Rules {
            message_bytes_max: MESSAGE_BYTES_MAX,
            feature_level: view.roster().feature_level(),
        };
        content::message("message", message, rules)?;
        let ttl = message.ttl.and_then(|ttl| Duration::try_from(ttl).ok());
        let letter = MemoryLetter {
            address: address.to_string(),
            encoded: message.encode_to_vec().into(),
            ttl_ms: ttl.map(millis),
        };
        Ok(Self {
            node,
            address: address.clone(),
            letter,
        })
    }
}

impl RepeatingPublisher {
    /// Chooses between memory and catalogue, for a queue whose name contains a node.
    pub(super) async fn way_to_memory(
        &self,
        node: NodeId,
        address: &Address,
        message: &v1::Message,
    ) -> Sending<'static> {
        let is_plain = message.dedup_id.is_empty()
            && message.deliver_at.is_none()
            && message.encoded_len() <= LARGE_BYTES;
        if is_plain && !self.0.cluster.is_in_catalogue(address) {
            return Sending::Memory(node);
        }
        // The message must not overtake those that are on their way to memory.
        if let Some(lanes) = self.0.to_memory.get() {
            lanes.memory.emptied().await;
        }
        Sending::Keys(&[])
    }

    pub(super) async fn send_to_memory(&self, copy: MemoryCopy) -> Confirmation {
        let (cluster, mut confirmation) = (&self.0.cluster, Confirmation::default());
        let (node, result) = (copy.node, confirmation.expect_stored());
        if node == cluster.broker().node_id() {
            let placement = cluster.place(&copy.address, &copy.letter);
            self.placed(copy, Ok(placement), result).await;
            return confirmation;
        }
        let (lanes, bytes) = (self.lanes(), copy.letter.encoded.len() + OVERHEAD_BYTES);
        let travelling = Travelling {
            _memory: lanes.memory.reserve(bytes).await,
            copy,
            result,
        };
        let mut waiting = lanes.waiting.lock();
        let is_running = waiting.contains_key(&node);
        waiting.entry(node).or_default().push(travelling);
        drop(waiting);
        if !is_running {
            let (this, tasks) = (self.clone(), cluster.tasks());
            tasks.spawn(Kind::Stream, "publishes to memory", async move {
                let stop = this.0.cluster.tasks().stop();
                tokio::select! {
                    biased;
                    () = stop.ended() => drop(this.lanes().waiting.lock().remove(&node)),
                    () = Box::pin(this.carry(node)) => {}
                }
                Ok::<(), Infallible>(())
            });
        }
        confirmation
    }

    /// Sends rounds until nothing waits for the node.
    async fn carry(&self, node: NodeId) {
        while let Some(round) = self.next_round(node) {
            let request = MemoryRound {
                publisher: self.lanes().id.to_vec(),
                number: self.lanes().last_round.fetch_add(1, Ordering::Relaxed) + 1,
                letters: round.iter().map(|one| one.copy.letter.clone()).collect(),
            };
            let asked = self.0.cluster.ask_home::<PublishToMemory>(node, request);
            let reply = asked.await;
            for (at, one) in round.into_iter().enumerate() {
                let placement = match &reply {
                    Ok(Some(reply)) => reply.placement(at).ok_or_else(unanswered),
                    Ok(None) => Ok(Placement::NoQueue),
                    Err(refusal) => Err(refusal.clone().unknown()),
                };
                self.placed(one.copy, placement, one.result).await;
            }
        }
    }

    fn next_round(&self, node: NodeId) -> Option<Vec<Travelling>> {
        let mut waiting = self.lanes().waiting.lock();
        let round = std::mem::take(waiting.get_mut(&node)?);
        if round.is_empty() {
            waiting.remove(&node);
            return None;
        }
        Some(round)
    }

    async fn placed(
        &self,
        copy: MemoryCopy,
        placement: Result<Placement, Refusal>,
        result: StoredSender,
    ) {
        let stored = match placement {
            Ok(Placement::NoQueue) => Ok(0),
            Ok(Placement::Stored) => Ok(1),
            Ok(Placement::Elsewhere) => match Box::pin(self.for_catalogue(copy)).await {
                Ok(copies) => return self.enqueue(copies, result).await,
                Err(refusal) => Err(refusal),
            },
            Err(refusal) => Err(refusal),
        };
        // The client may not want a confirmation.
        result.send(stored.map_err(Into::into)).ok();
    }

    /// Prepares a message anew, for the queue of the same name in the catalogue.
    async fn for_catalogue(&self, copy: MemoryCopy) -> Result<ShardCopies, Refusal> {
        let message = &mut v1::Message::decode(copy.letter.encoded).map_err(|_| unanswered())?;
        let prepared = self.prepare(&copy.address, message, Sending::Keys(&[]), Payment::Paid);
        Ok(prepared.await?.into_parts().0.shards)
    }

    fn lanes(&self) -> &MemoryLanes {
        self.0.to_memory.get_or_init(|| {
            Box::new(MemoryLanes {
                id: random_id(),
                ..MemoryLanes::default()
            })
        })
    }
}
