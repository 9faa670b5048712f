//! Plans a single message: checks it against each of its targets, and finds all its destinations.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use millrace_node::{
    CatalogueView, InboxArrears, LiveExchange, LiveMessage, Reach, delayed_record, partition_of_id,
};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, NodeId, Refusal, ShardId};
use prost::Message as _;

use super::COPY_BYTES;
use super::confirmation::StoredSender;
use super::lane::TargetLog;
use super::shortfall::Shortfall;
use super::to_memory::MemoryCopy;
use crate::base::argument::invalid;
use crate::base::reply_subject::ReplySubject;
use crate::publish::live::LiveOptions;
use crate::publish::plan::AddressRules;
use crate::publish::prepare::{Lookup, Publishable, Router};
use crate::publish::routed_counts::IfUnroutable;
use crate::publish::{Amount, Partitioning, PublishLayer, dedup};

/// Name of the message in refusals.
const FIELD: &str = "message";

/// A message before its checks.
pub(super) struct SingleMessage<'a> {
    pub(super) address: &'a Address,
    pub(super) message: &'a mut v1::Message,
    pub(super) sending: Sending<'a>,
    /// Chooses the partition if neither a key nor a dedup id does, so that a publisher's
    /// messages keep their order.
    pub(super) spread: u32,
}

/// What a protocol says about a message beyond its address.
pub(crate) enum Sending<'a> {
    /// An exchange routes it by these keys as well as by its subject.
    Keys(&'a [String]),
    /// As `Keys`, but with what becomes of the message if it has no route.
    Routed(&'a [String], IfUnroutable),
    /// As `Keys`, but it counts in the balance only when its commit is decided.
    Committed(&'a [String]),
    /// As `Keys`, but only these targets still lack it.
    Rest(&'a [String], &'a [Address]),
    /// Its queue may be in the memory of this node.
    Memory(NodeId),
    /// It is for the subscribers of an exchange.
    Live(&'a LiveTarget, LiveOptions),
}

/// The exchange of a connection that publishes to subscribers.
#[derive(Debug)]
pub(crate) struct LiveTarget {
    pub(crate) exchange: LiveExchange,
    /// `None` if the connection has no client session.
    pub(crate) epoch: Option<u64>,
    /// The reason why this client can store no last value here.
    pub(crate) barred: Option<Box<Refusal>>,
    /// False until the exchange was found to be one for subscribers.
    pub(crate) is_found: bool,
}

/// All that gets a message.
#[derive(Default)]
pub(crate) struct Destinations {
    pub(super) shards: ShardCopies,
    pub(super) memory: Option<Box<MemoryCopy>>,
    /// The exchanges on the way that have subscribers, except for that of `live`.
    pub(super) listened: Vec<Address>,
    /// The message for `listened`, unless `live` has it.
    pub(super) message: Option<Box<v1::Message>>,
    pub(crate) live: Option<LiveCopy>,
    /// Set for the message of a commit that an exchange has routed.
    pub(super) reach: Option<Reach>,
}

/// The message for the subscribers and the last values of the exchange that it was published to.
pub(crate) struct LiveCopy {
    pub(super) exchange: LiveExchange,
    pub(crate) message: Arc<LiveMessage>,
    /// A message that is due later reaches no subscriber.
    pub(super) is_delayed: bool,
    /// Set if the message waits for inboxes and last values that lack disk space.
    pub(super) arrears: Option<InboxArrears>,
}

/// The copies of a message for queues and partitions.
#[derive(Default)]
pub(super) struct ShardCopies {
    pub(super) copies: Vec<MessageCopy>,
    pub(super) dedup_id: Option<Arc<str>>,
    /// True if an exchange has chosen the targets, so that it is no error if one is gone.
    pub(super) is_routed: bool,
    /// The targets that get no copy.
    pub(super) refusal: Option<Box<Shortfall>>,
    /// Gets the result of the copies instead of the message's confirmation.
    pub(super) result: Option<StoredSender>,
}

pub(super) struct MessageCopy {
    pub(super) shard: ShardId,
    pub(super) log: TargetLog,
    /// The encoded message, with its length before it.
    pub(super) record: Bytes,
}

impl Publishable for SingleMessage<'_> {
    type Plan = Destinations;

    fn reply_subjects(&self) -> Vec<ReplySubject> {
        Vec::from_iter(ReplySubject::parse(&self.message.reply_to))
    }

    fn lookup(&self) -> Lookup {
        match self.sending {
            Sending::Memory(_) => Lookup::Memory,
            Sending::Live(target, _) if target.is_found => Lookup::Exchange,
            Sending::Live(..) => Lookup::Watchable,
            _ => Lookup::Catalogue(None),
        }
    }

    fn is_temporary(all: &Destinations, view: &CatalogueView) -> bool {
        let is_temporary = |copy: &MessageCopy| {
            let rules = view
                .topology()
                .ok()
                .and_then(|it| it.rules(&copy.log.address));
            matches!(rules, Some(it) if it.is_temporary())
        };
        all.live.is_none() && all.listened.is_empty() && all.shards.copies.iter().all(is_temporary)
    }

    fn plan(
        self,
        cluster: &PublishLayer,
        view: &CatalogueView,
    ) -> Result<(Destinations, Amount), Refusal> {
        let mut all = Destinations::default();
        let bytes = if let Sending::Memory(node) = self.sending {
            let copy = MemoryCopy::checked(view, node, self.address, self.message)?;
            all.memory = Some(Box::new(copy));
            self.message.encoded_len() as u64
        } else {
            if !self.address.is_queue() {
                self.message.published_to = self.address.to_string();
            }
            self.add_copy(view, self.address, encode(self.message), &mut all.shards)?;
            all.shards.bytes(cluster, self.message)
        };
        Ok((all, Amount { messages: 1, bytes }))
    }

    fn route(
        self,
        cluster: &PublishLayer,
        router: &mut Router<'_>,
    ) -> Result<(Destinations, Amount), Refusal> {
        let (more_keys, name) = match self.sending {
            Sending::Keys(keys)
            | Sending::Routed(keys, _)
            | Sending::Committed(keys)
            | Sending::Rest(keys, _) => (keys, None),
            Sending::Memory(_) => (&[][..], None),
            Sending::Live(target, _) => (&[][..], Some(target.exchange.address_text())),
        };
        router.admit_message(FIELD, self.message, more_keys, name)?;
        let mut routes = router.routes(self.message, more_keys)?;
        if let Sending::Rest(_, missing) = self.sending {
            let missing = BTreeSet::from_iter(missing);
            routes.targets.retain(|it| missing.contains(it));
            let shards = self.copies(cluster, router.view, &routes.targets, more_keys);
            return Ok((
                Destinations {
                    shards,
                    ..Destinations::default()
                },
                Amount::default(),
            ));
        }
        let (mut all, mut is_taken) = (Destinations::default(), !routes.listened.is_empty());
        match (&self.sending, router.view.reach(&routes)) {
            (Sending::Committed(_), reach) => all.reach = Some(reach),
            (sending, reach) => router.counts.reached.count(sending.reach(reach)),
        }
        all.shards = self.copies(cluster, router.view, &routes.targets, more_keys);
        let bytes = all.shards.bytes(cluster, self.message);
        if let Sending::Live(target, options) = self.sending {
            let mut live = target.copy(cluster, self.message, options)?;
            live.is_delayed |= routes.targets.contains(&self.address);
            if live.is_delayed && live.message.retain {
                return Err(invalid(
                    FIELD,
                    "has a delay, but a retained message holds from its publish on",
                ));
            }
            routes.listened.retain(|it| *it != self.address);
            is_taken = (is_taken && !live.is_delayed) || live.message.retain;
            all.live = Some(live);
        } else if is_taken {
            cluster.broker().check_inboxes(&routes.listened)?;
            all.message = Some(Box::new(std::mem::take(self.message)));
        }
        all.listened = routes.listened.into_iter().cloned().collect();
        router.counts.messages += 1;
        router.counts.unroutable += u64::from(!is_taken && routes.targets.is_empty());
        // A message that goes back to its publisher for want of a route is free.
        let messages = u32::from(is_taken || all.live.is_some() || !all.shards.copies.is_empty());
        Ok((all, Amount { messages, bytes }))
    }
}

impl Sending<'_> {
    /// What the reach of a message means for a publisher that sends in this way.
    const fn reach(&self, reach: Reach) -> Reach {
        match (self, reach) {
            (Self::Routed(_, unroutable), reach) => unroutable.reach(reach),
            (Self::Live(_, options), Reach::Nobody) if options.retain => Reach::Subscribers,
            (Self::Live(..), reach) => reach.among_subscribers(),
            (_, reach) => reach,
        }
    }
}

impl Destinations {
    /// The refusal of a target whose limits the message exceeds.
    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        self.shards.refusal.as_ref().map(|it| &it.refusal)
    }
}

impl SingleMessage<'_> {
    /// The copies for the targets that an exchange has chosen.
    fn copies(
        &self,
        cluster: &PublishLayer,
        view: &CatalogueView,
        targets: &[&Address],
        more_keys: &[String],
    ) -> ShardCopies {
        let (mut all, mut record, mut result) = (ShardCopies::default(), None, Ok(0));
        all.is_routed = true;
        let mut delayed = None;
        for target in targets {
            let added = if view.is_exchange(target) {
                let record = delayed.get_or_insert_with(|| delayed_record(self.message, more_keys));
                let (log, record) = (TargetLog::of_delayed(target), record.clone());
                let shard = cluster.broker().delay_shard(target);
                shard.map(|shard| all.push(MessageCopy { shard, log, record }, self.message))
            } else {
                let record = record.get_or_insert_with(|| encode(self.message)).clone();
                self.add_copy(view, target, record, &mut all)
            };
            if let Err(refusal) = added {
                result = Shortfall::sum(result, Err(Shortfall::of(target, refusal)));
            }
        }
        all.refusal = result.err();
        all
    }

    /// Checks the message for one target. A routed copy loses a priority that the target forbids.
    fn add_copy(
        &self,
        view: &CatalogueView,
        address: &Address,
        mut record: Bytes,
        all: &mut ShardCopies,
    ) -> Result<(), Refusal> {
        let rules = AddressRules::of(view, address, Partitioning::ByKey)?;
        let mut message = &*self.message;
        let plain;
        if all.is_routed && rules.refuses_priority(message) {
            plain = v1::Message {
                priority: None,
                ..message.clone()
            };
            (message, record) = (&plain, encode(&plain));
        }
        rules.check_message(FIELD, address, message)?;
        // For these protocols, a message that exceeds the length of a queue is an overflow.
        let bytes = match rules.capacity.counts_bodies {
            true => message.payload.len() as u64,
            false => record.len() as u64,
        };
        if let Some(limit) = rules.capacity.bytes.filter(|limit| bytes > *limit)
            && !rules.capacity.takes_oversized
        {
            let text = format!("{address} holds at most {limit} bytes, this message has {bytes}");
            return Err(
                Refusal::new(ErrorCode::QueueFull, text).with("address", address.to_string())
            );
        }
        let (partition, (shard, id)) = match rules.partitions {
            None => (0, view.require_queue(address)?),
            Some(count) => {
                // A retry may come over another connection, which has another `spread`.
                let keyed = rules.partition_of(message.key_bytes()).or_else(|| {
                    let id = dedup::of_message(&message.dedup_id)?.id;
                    let is_new = view.topology().ok()?.has_level_6_defaults(address);
                    is_new.then(|| partition_of_id(&id, count))
                });
                let partition = keyed.unwrap_or(self.spread % count.max(1));
                (partition, view.require_partition(address, partition)?)
            }
        };
        let log = TargetLog {
            id,
            address: address.clone(),
            partition,
            capacity: rules.capacity,
        };
        all.push(MessageCopy { shard, log, record }, message);
        Ok(())
    }
}

impl LiveTarget {
    fn copy(
        &self,
        cluster: &PublishLayer,
        message: &v1::Message,
        options: LiveOptions,
    ) -> Result<LiveCopy, Refusal> {
        if let Some(refusal) = &self.barred
            && options.retain
            && !message.payload.is_empty()
        {
            return Err(Refusal::clone(refusal));
        }
        let mut live = options.encode(message, cluster.live_time())?;
        live.epoch = self.epoch.filter(|_| live.retain);
        Ok(LiveCopy {
            exchange: self.exchange.clone(),
            is_delayed: LiveMessage::is_delayed(message, live.published_at),
            message: Arc::new(live),
            arrears: None,
        })
    }
}

impl ShardCopies {
    fn push(&mut self, copy: MessageCopy, message: &v1::Message) {
        self.copies.push(copy);
        if self.dedup_id.is_none() && !message.dedup_id.is_empty() {
            self.dedup_id = Some(message.dedup_id.as_str().into());
        }
    }

    /// True if no queue or topic gets the message, and none refuses it.
    pub(super) fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.refusal.is_none()
    }

    /// The memory that the copies take until they are decided.
    pub(super) fn memory_bytes(&self) -> usize {
        let body = self.copies.first().map_or(0, |copy| copy.record.len());
        body + COPY_BYTES * self.copies.len()
    }

    /// What the copies count as in quotas, with those that bound queues will make of them.
    fn bytes(&self, cluster: &PublishLayer, message: &v1::Message) -> u64 {
        let bytes = |it: &MessageCopy| {
            it.record.len() as u64 + cluster.copied_bytes(&it.log.address, [message])
        };
        self.copies.iter().map(bytes).sum()
    }
}

fn encode(message: &v1::Message) -> Bytes {
    message.encode_length_delimited_to_vec().into()
}
