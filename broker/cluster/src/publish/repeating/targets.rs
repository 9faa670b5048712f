//! Checks a message against each of its targets, and finds the queue or partition of each copy.

use bytes::Bytes;
use millrace_engine::priority_in_order;
use millrace_engine::spec::Ordering;
use millrace_node::{Capacity, CatalogueView, ObjectKind};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal, ShardId};
use prost::Message as _;

use super::lane::TargetLog;
use super::{COPY_BYTES, RepeatingPublisher};
use crate::base::content::{self, Rules};
use crate::publish::{Entries, Partitioning, Plan, unanswered};

/// The queues and topics that get a message.
#[derive(Clone, Debug)]
pub(crate) enum Targets {
    /// The queue or topic that the client has named.
    Named,
    /// The targets that an exchange has chosen. One that does not exist is skipped, and a priority
    /// that its order forbids is ignored.
    Routed(Vec<Address>),
}

/// The copies of a message.
#[derive(Debug, Default)]
pub(super) struct Aimed {
    pub(super) copies: Vec<MessageCopy>,
    /// The first refusal of a target that gets no copy.
    pub(super) refusal: Option<Refusal>,
}

impl Aimed {
    /// The memory that the copies take until they are decided.
    pub(super) fn memory_bytes(&self) -> usize {
        let body = self.copies.first().map_or(0, |copy| copy.record.len());
        body + COPY_BYTES * self.copies.len()
    }
}

#[derive(Debug)]
pub(super) struct MessageCopy {
    pub(super) shard: ShardId,
    pub(super) log: TargetLog,
    /// The encoded message, with its length before it.
    pub(super) record: Bytes,
}

/// True if a refusal says that its queue or topic does not exist.
pub(super) const fn is_missing(refusal: &Refusal) -> bool {
    matches!(
        refusal.code,
        ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic
    )
}

impl RepeatingPublisher {
    /// # Errors
    /// The refusal of a named target; a temporary refusal if the catalogue cannot be read.
    pub(super) async fn aim(
        &self,
        address: &Address,
        targets: &Targets,
        message: &v1::Message,
    ) -> Result<Aimed, Refusal> {
        let broker = self.0.cluster.broker();
        if matches!(targets, Targets::Named) {
            broker.find(address).await?;
        }
        let view = broker.catalogue().borrow().clone();
        view.topology()?;
        let (record, mut aimed) = (encode(message), Aimed::default());
        let Targets::Routed(targets) = targets else {
            aimed
                .copies
                .push(self.copy(&view, address, message, record)?);
            return Ok(aimed);
        };
        for target in targets {
            let copy = match has_priority(message) && is_ordered(&view, target) {
                false => self.copy(&view, target, message, record.clone()),
                true => {
                    let mut plain = message.clone();
                    plain.priority = None;
                    self.copy(&view, target, &plain, encode(&plain))
                }
            };
            match copy {
                Ok(copy) => aimed.copies.push(copy),
                Err(refusal) if is_missing(&refusal) || aimed.refusal.is_some() => {}
                Err(refusal) => aimed.refusal = Some(refusal),
            }
        }
        Ok(aimed)
    }

    fn copy(
        &self,
        view: &CatalogueView,
        address: &Address,
        message: &v1::Message,
        record: Bytes,
    ) -> Result<MessageCopy, Refusal> {
        let object = view.require(address)?;
        let (partition, (shard, id), capacity) = match (address, object.kind) {
            (Address::Queue { .. }, ObjectKind::Queue { capacity, .. }) => {
                let rules = Rules {
                    message_bytes_max: object.message_bytes_max,
                    feature_level: view.roster().feature_level(),
                };
                content::message("message", message, rules)?;
                if has_priority(message) && is_ordered(view, address) {
                    return Err(priority_in_order(address));
                }
                (0, view.require_queue(address)?, capacity)
            }
            _ => {
                let count = object.partition_count().unwrap_or(1);
                let partition = self.partition(view, address, message, count)?;
                let place = view.require_partition(address, partition)?;
                (partition, place, Capacity::default())
            }
        };
        let log = TargetLog {
            id,
            address: address.clone(),
            partition,
            capacity,
        };
        Ok(MessageCopy { shard, log, record })
    }

    /// Checks a message for a topic with `count` partitions, and chooses one. All messages without
    /// a key go to the same, so that they keep their order.
    fn partition(
        &self,
        view: &CatalogueView,
        address: &Address,
        message: &v1::Message,
        count: u32,
    ) -> Result<u32, Refusal> {
        let own = self.0.spread % count.max(1);
        let entries = Entries::new(vec![message.clone()], Vec::new())?;
        let mut plan = Plan::new(view, address, &entries, Partitioning::Unkeyed(own));
        match plan.take_batches().pop() {
            Some(planned) => Ok(planned.batch.partition.unwrap_or(own)),
            None => {
                let refusal = plan.results(&Vec::new()).pop().and_then(Result::err);
                Err(refusal.unwrap_or_else(unanswered))
            }
        }
    }
}

fn encode(message: &v1::Message) -> Bytes {
    message.encode_length_delimited_to_vec().into()
}

fn has_priority(message: &v1::Message) -> bool {
    message.priority.is_some_and(|priority| priority > 0)
}

fn is_ordered(view: &CatalogueView, address: &Address) -> bool {
    let rules = view.topology().ok().and_then(|it| it.rules(address));
    rules.is_some_and(|rules| rules.ordering == Ordering::Key)
}
