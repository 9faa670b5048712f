//! Takes the messages of delayed exchanges, and refuses any delayed message while the node has no
//! memory for more. Due times are part of the shards' state, which is in memory as a whole.

use std::sync::atomic::Ordering;
use std::time::Duration;

use millrace_engine::Way;
use millrace_engine::catalogue::{Object, Role};
use millrace_engine::outcome::Outcome;
use millrace_proto::v1;
use millrace_types::{Address, Refusal, ShardId};
use prost::Message as _;

use super::Broker;
use super::publish::PublishFuture;
use crate::base::marks;
use crate::base::partition::shard_of;
use crate::base::refusals::unanswered;
use crate::model::requests::{Acknowledged, Batch, Taken};

impl Broker {
    /// Approximate memory for the state of this node's replicas, as of their last checkpoints: due
    /// times, dedup ids and the like, without message bodies.
    #[must_use]
    pub fn state_memory_bytes(&self) -> u64 {
        self.core.state_memory_bytes()
    }

    /// Refuses publishes of delayed messages from now on, because the process is close to this
    /// limit of memory, in bytes. `None` accepts them again.
    pub fn refuse_delays(&self, limit: Option<u64>) {
        let refused_at = &self.services().delays.refused_at;
        refused_at.store(limit.unwrap_or(0), Ordering::Relaxed);
    }

    /// The shard that keeps what clients publish to a delayed exchange.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` while this node does not know its cluster.
    pub fn delay_shard(&self, exchange: &Address) -> Result<ShardId, Refusal> {
        let shards = self.core.ordinary_shards()?;
        Ok(shard_of(&exchange.to_string(), shards))
    }

    /// As `publish`, at the leader of `delay_shard`, for records that wait in a delayed exchange.
    pub fn publish_delayed(&self, exchange: &Address, batches: Vec<Batch>) -> PublishFuture {
        let (core, delays) = (&self.core, &self.services().delays);
        let send = |batch: Batch| {
            let shard = self.delay_shard(exchange)?;
            delays.check_delay_memory(exchange)?;
            let permit = core.admit(shard, batch.records.len() as u64)?;
            let pending =
                delays.delay(shard, exchange, batch.records, batch.dedup, Way::Publish)?;
            Ok((pending, permit))
        };
        let sent: Vec<Result<_, Refusal>> = batches.into_iter().map(send).collect();
        let view = core.view();
        let shard = self.delay_shard(exchange).ok();
        let shard = shard.and_then(|it| view.roster().shard(it));
        let members = shard.into_iter().flat_map(|it| it.actual().members());
        let votes = members.map(|it| u32::from(it.role == Role::Voter));
        let replicas = votes.sum::<u32>().max(1);
        let answers = sent.into_iter().map(|sent| {
            let core = core.clone();
            async move {
                let (pending, _permit) = sent?;
                let taken = match core.in_time(Duration::ZERO, pending.answer()).await? {
                    Outcome::Appended(offsets) => Taken::Stored(offsets),
                    Outcome::Repeated(offsets) => Taken::Repeated(offsets),
                    _ => return Err(unanswered()),
                };
                Ok(Acknowledged {
                    partition: 0,
                    taken,
                    replicas,
                    overflowed: Vec::new(),
                })
            }
        });
        PublishFuture(Box::pin(futures::future::join_all(answers)))
    }

    /// Checks that records delay nothing, or that there is memory for them. Those for an exchange
    /// wait in it.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub fn check_delays(
        &self,
        address: &Address,
        object: &Object<'_>,
        records: &bytes::Bytes,
    ) -> Result<(), Refusal> {
        let limit = self.services().delays.refused_at.load(Ordering::Relaxed);
        if limit == 0 || !(address.is_queue() || object.is_exchange()) {
            return Ok(());
        }
        if address.is_queue() && !delays_all(object) && !marks::has_due_time(records) {
            return Ok(());
        }
        self.services().delays.check_delay_memory(address)
    }
}

/// True for a queue with `delivery.delay`.
fn delays_all(object: &Object<'_>) -> bool {
    let declared = v1::TopologyObject::decode(object.wire.clone());
    match declared.ok().and_then(|it| it.spec) {
        Some(v1::topology_object::Spec::Queue(queue)) => {
            queue.rules.is_some_and(|it| it.delay.is_some())
        }
        _ => false,
    }
}
