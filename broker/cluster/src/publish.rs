//! Publishes messages. All batches are sent at the same time, each to the leader of its partition.
//! A batch that was not applied because the leader changed is sent again. Each message or batch of
//! the request gets its own result.

mod dedup;
mod durability;
mod entries;
mod fanout;
pub(crate) mod last_values;
pub(crate) mod live;
mod packed;
mod partitioning;
mod plan;
pub(crate) mod publisher;
pub(crate) mod queue_publisher;
pub(crate) mod repeating;
pub(crate) mod replies;
mod routed;
pub(crate) mod routed_counts;
mod tally;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use millrace_access::Verb;
use millrace_node::{
    ANSWER_WAIT_MAX, Acknowledged, Batch, Broker, PUBLISH_WAIT_MAX, Pipeline, PublishOptions,
};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal, ShardId};

use crate::base::amount::{Amount, OutgoingBatch};
use crate::base::caller::Caller;
use crate::base::wire;
use crate::catalogue::CatalogueLayer;
use crate::forward::layer::layer;
use crate::forward::leader::{Attempts, Executor};
use crate::forward::remote::Remote;

pub use durability::Acknowledge;
pub use entries::Entries;
pub(crate) use fanout::Copies;
pub use partitioning::Partitioning;
pub(crate) use plan::Plan;
pub(crate) use routed::CopyResults;

layer! {
    /// The layer of the cluster that publishes messages.
    PublishLayer(PublishParts) on CatalogueLayer {
        pub(crate) exchange_counts: routed_counts::ExchangeCounts,
        gathering: repeating::Gathering,
        live_publishing: live::LivePublishing,
        mailboxes: replies::Mailboxes,
    }
}

/// Result of one entry of a publish: a single message, or a batch that the client encoded.
pub type Published = Result<Acknowledged, Refusal>;

/// A request to publish messages to a queue or topic.
#[derive(Clone, Debug)]
pub struct Publish {
    /// The queue or topic.
    pub address: Address,
    /// The messages.
    pub entries: Entries,
    /// Which partitions of a topic the messages go to.
    pub partitioning: Partitioning,
    /// When the publish is acknowledged.
    pub acknowledge: Acknowledge,
}

/// Destination of the batches, with the options of the publish.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) address: Address,
    pub(crate) options: PublishOptions,
    /// The requested acknowledgement in requests to other nodes, as a `v1::Acknowledge`.
    pub(crate) acknowledge: i32,
    /// Whether requests to other nodes have to say that keys do not choose the partition.
    pub(crate) ignore_keys: bool,
}

/// The batches of a publish, their destination, and the source of each entry's result.
pub(crate) type Planned = (Plan, Target, Vec<OutgoingBatch>);

/// A publish without batches for its own address.
pub(crate) enum Unplanned {
    /// The results of all entries.
    Decided(Vec<Published>),
    /// The address is that of an exchange.
    Exchange(Box<Publish>),
}

/// Indices of the batches, grouped by shard and partition.
pub(crate) type Groups = BTreeMap<(ShardId, u32), Vec<usize>>;

/// Results of the batches, in the order of the batches; `None` if there is none yet.
pub(crate) type Answers = Vec<Option<Published>>;

/// Time limits of a publish.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    patience: Duration,
    answer_within: Duration,
}

/// A call with a deadline is answered when one tenth of its time is left.
const ANSWER_PARTS: u32 = 10;

impl Pace {
    /// Limits for a caller without a deadline.
    pub(crate) const PATIENT: Self = Self {
        patience: PUBLISH_WAIT_MAX,
        answer_within: ANSWER_WAIT_MAX,
    };

    /// Limits for a caller. If the call has a deadline, they leave enough time to send the answer,
    /// so that the caller learns the outcome before it gives up.
    fn of(caller: &Caller) -> Self {
        caller.left().map_or(Self::PATIENT, |left| Self {
            patience: left / 2,
            answer_within: left / ANSWER_PARTS * (ANSWER_PARTS - 1),
        })
    }
}

impl PublishLayer {
    /// Publishes the entries and returns one result for each, in the same order. Each entry is
    /// stored or refused on its own, except for single messages that share a batch because they go
    /// to the same partition.
    #[crate::boxed]
    pub async fn publish(&self, caller: &Caller, publish: Publish) -> Vec<Published> {
        let caller = &match self.admit(caller, Verb::Publish, &publish.address).await {
            Ok(caller) => caller,
            Err(refusal) => return vec![Err(refusal); publish.entries.len()],
        };
        let count = publish.entries.len();
        if caller.leader_wait().is_some() {
            let find = || self.find(&publish.address, publish.partitioning.named());
            if let Err(refusal) = self.awaiting_catalogue(caller, find).await {
                return vec![Err(refusal); count];
            }
        }
        let planned = self.plan(publish, Pace::of(caller)).await;
        let (plan, target, batches) = match planned {
            Ok(planned) => planned,
            Err(Unplanned::Decided(results)) => return results,
            Err(Unplanned::Exchange(it)) => {
                return Box::pin(self.publish_routed(caller, *it)).await;
            }
        };
        if let Err(refusal) = self.charge(caller, &target.address, &batches).await {
            return vec![Err(refusal); count];
        }
        self.store(caller, plan, target, batches).await
    }

    /// Sends the batches of a plan to their leaders, and returns one result for each entry.
    async fn store(
        &self,
        caller: &Caller,
        plan: Plan,
        mut target: Target,
        mut batches: Vec<OutgoingBatch>,
    ) -> Vec<Published> {
        // The wait for a quota may have used a part of the caller's time.
        let pace = Pace::of(caller);
        target.options.patience = pace.patience;
        target.options.answer_within = pace.answer_within;
        let mut answers = vec![None; batches.len()];
        let groups = aim(self.broker(), &target, &mut batches, &mut answers);
        let target = &target;
        let published = groups.into_iter().map(|((shard, partition), places)| {
            let batches = places.iter().filter_map(|at| batches.get(*at).cloned());
            let group = Group {
                target,
                partition,
                batches: batches.collect(),
            };
            async move { (places, self.publish_group(caller, shard, group).await) }
        });
        for (places, found) in join_all(published).await {
            for (at, answer) in places.into_iter().zip(found) {
                answers[at] = answer;
            }
        }
        self.results(plan, answers)
    }

    /// Turns the entries into batches.
    pub(crate) async fn plan(&self, publish: Publish, pace: Pace) -> Result<Planned, Unplanned> {
        let Publish {
            address,
            mut entries,
            partitioning,
            acknowledge,
        } = publish;
        if let Err(refusal) = self.find(&address, partitioning.named()).await {
            return Err(Unplanned::Decided(vec![Err(refusal); entries.len()]));
        }
        if entries.needs_unpacking()
            && let Err(refusal) = Box::pin(self.check_packed(&mut entries)).await
        {
            return Err(Unplanned::Decided(vec![Err(refusal)]));
        }
        let view = self.broker().catalogue();
        let view = view.borrow().clone();
        let mut plan = Plan::new(&view, &address, &entries, partitioning);
        let batches = plan.take_batches();
        if batches.is_empty() {
            if view.require(&address).is_ok_and(|it| it.is_exchange()) {
                return Err(Unplanned::Exchange(Box::new(Publish {
                    address,
                    entries,
                    partitioning,
                    acknowledge,
                })));
            }
            return Err(Unplanned::Decided(plan.results(&Vec::new())));
        }
        let options = PublishOptions {
            patience: pace.patience,
            answer_within: pace.answer_within,
            acknowledge: acknowledge.here(&view, &address),
        };
        let target = Target {
            address,
            options,
            acknowledge: acknowledge.elsewhere(&view),
            ignore_keys: matches!(partitioning, Partitioning::All(_)),
        };
        Ok((plan, target, batches))
    }

    /// Makes sure that the queue or topic exists. If this node does not know it, the catalogue's
    /// leader is asked.
    async fn find(&self, address: &Address, partition: Option<u32>) -> Result<(), Refusal> {
        match (address, partition) {
            // A dead-letter queue is refused later, whether or not it exists.
            (Address::DeadLetter { .. }, _) => Ok(()),
            (Address::Topic { .. }, Some(partition)) => {
                self.broker().find_partition(address, partition).await
            }
            _ => self.broker().find(address).await,
        }
    }

    /// Converts the results of the batches to one result for each entry.
    pub(crate) fn results(&self, plan: Plan, answers: Answers) -> Vec<Published> {
        let hinted = |answer: Published| answer.map_err(|refusal| self.broker().hint(refusal));
        let answers = answers.into_iter().map(|answer| answer.map(hinted));
        plan.results(&answers.collect())
    }

    /// Publishes the batches of one partition at its leader.
    async fn publish_group(&self, caller: &Caller, shard: ShardId, group: Group<'_>) -> Answers {
        let mut attempts = Attempts::of_call(self, caller, shard);
        let mut answers: Answers = vec![None; group.batches.len()];
        let mut todo: Vec<usize> = (0..group.batches.len()).collect();
        loop {
            let found = match attempts.place().await {
                // A worker would refuse the batches too, but its answer can come too late, and it
                // would then be unknown whether they were stored.
                Ok(Executor::Here) if attempts.has_no_leader() => {
                    vec![Err(self.broker().not_leader(shard)); todo.len()]
                }
                Ok(Executor::Here) => group.publish_here(self.broker(), &todo).await,
                Ok(Executor::There(remote)) => group.publish_there(&remote, caller, &todo).await,
                Err(refusal) => vec![Err(refusal); todo.len()],
            };
            set(&mut answers, &todo, found);
            // If a batch was not applied, the later ones of the partition were not applied either,
            // so the order is kept.
            todo.retain(|at| refused(&answers, *at).is_some_and(|it| attempts.is_repeated(it)));
            let first = todo.first().and_then(|at| refused(&answers, *at));
            match first {
                Some(refusal) if attempts.again(refusal).await => {}
                _ => return answers,
            }
        }
    }
}

/// The refusal of a batch, if it has one.
fn refused(answers: &Answers, at: usize) -> Option<&Refusal> {
    answers.get(at)?.as_ref()?.as_ref().err()
}

/// Batches of one partition. Their order is kept.
struct Group<'a> {
    target: &'a Target,
    partition: u32,
    batches: Vec<OutgoingBatch>,
}

impl Group<'_> {
    fn some<'a>(&'a self, places: &'a [usize]) -> impl Iterator<Item = &'a OutgoingBatch> {
        places.iter().filter_map(|at| self.batches.get(*at))
    }

    async fn publish_here(&self, broker: &Broker, places: &[usize]) -> Vec<Published> {
        let pipeline = Pipeline::default();
        let batches = self.some(places).map(|entry| Batch {
            pipeline: Some(pipeline.clone()),
            ..entry.batch.clone()
        });
        let Target {
            address, options, ..
        } = self.target;
        let sent = broker.publish_paced(address, batches.collect(), *options);
        sent.await.await
    }

    async fn publish_there(
        &self,
        remote: &Remote,
        caller: &Caller,
        places: &[usize],
    ) -> Vec<Published> {
        let request = v1::PublishRequest {
            address: self.target.address.to_string(),
            batches: self.some(places).map(wire_batch).collect(),
            acknowledge: self.target.acknowledge,
            partition: Some(self.partition),
            ignore_keys: self.target.ignore_keys,
            ..v1::PublishRequest::default()
        };
        let mut publisher = remote.publisher();
        let call = publisher.publish(remote.request(caller, request));
        match remote.ask(call).await {
            Ok(answer) => answer.results.into_iter().map(wire::published).collect(),
            Err(refusal) => vec![Err(refusal); places.len()],
        }
    }
}

/// Stores results by the indices of their batches. A batch without a result gets an unknown
/// outcome.
pub(crate) fn set(answers: &mut Answers, places: &[usize], found: Vec<Published>) {
    let mut found = found.into_iter();
    for at in places {
        if let Some(answer) = answers.get_mut(*at) {
            *answer = Some(found.next().unwrap_or_else(|| Err(unanswered())));
        }
    }
}

pub(crate) fn unanswered() -> Refusal {
    Refusal::new(ErrorCode::Internal, "there was no answer to a batch").unknown()
}

/// Chooses shard and partition of each batch, and refuses batches that have none.
pub(crate) fn aim(
    broker: &Broker,
    target: &Target,
    entries: &mut [OutgoingBatch],
    answers: &mut Answers,
) -> Groups {
    let mut groups = Groups::new();
    for (at, (entry, answer)) in entries.iter_mut().zip(answers).enumerate() {
        match broker.aim(&target.address, &mut entry.batch) {
            Ok(place) => groups.entry(place).or_default().push(at),
            Err(refusal) => *answer = Some(Err(refusal)),
        }
    }
    groups
}

/// Encodes a batch for another node.
pub(crate) fn wire_batch(entry: &OutgoingBatch) -> v1::RecordBatch {
    if let Some(wire) = &entry.wire {
        return wire.clone();
    }
    let Batch { count, records, .. } = &entry.batch;
    v1::RecordBatch {
        count: *count,
        crc32c: crc32c::crc32c(records),
        records: records.clone(),
        ..v1::RecordBatch::default()
    }
}
