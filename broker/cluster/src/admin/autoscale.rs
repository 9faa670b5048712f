//! Tells an autoscaler how much work a queue or consumer group has. Every node answers for every
//! object, from the leaders of their shards. If one does not answer, the call is refused: a guess
//! would start or stop workers.

mod activations;
mod measure;
mod polls;
mod trigger;

use futures::future::try_join_all;
use millrace_access::{Credential, Verb};
use millrace_engine::group::GroupName;
use millrace_node::{Position, Read};
use millrace_types::{Address, ErrorCode, OPERATIONS_LEVEL, Refusal, ShardId, Wall};

use crate::admin::AdminLayer;
use crate::auth::authorize::groups::protected;
use crate::auth::authorize::{Lapse, READING};
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use measure::{MeasuredWork, UnreadPartition};

pub use activations::Activations;
pub(crate) use measure::ProbeWork;
pub(crate) use polls::DemandPolls;
pub use trigger::{DemandMetric, DemandSource, GroupStart, ScaleTrigger};

/// The right that an autoscaler needs to a queue or group.
static BROWSING: [Verb; 1] = [Verb::Browse];
/// Number of partitions from which the oldest unread message is read at the same time.
const READ_AT_ONCE: usize = 8;

/// The queue or group of a trigger, after its caller was admitted.
#[derive(Debug)]
enum ScaledWork {
    Queue(Address),
    Group {
        name: GroupName,
        topics: Vec<Address>,
        start: GroupStart,
    },
}

/// The result of checking a trigger.
#[derive(Debug)]
struct AdmittedTrigger {
    work: ScaledWork,
    /// The shard of the queue or group.
    shard: ShardId,
    /// The caller with its identity, which passes every later check.
    caller: Caller,
}

impl AdminLayer {
    /// The value of a trigger's metric. Divided by the trigger's target, it is the number of
    /// workers, so it is capped where more workers would get no messages.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`; `NO_SUCH_GROUP` if the trigger names no topic and the
    /// group has no cursor; `INVALID_ARGUMENT` for another namespace without a token; `FORBIDDEN`;
    /// a retryable refusal if a shard does not answer, and below feature level 4.
    #[crate::boxed]
    pub async fn demand(&self, caller: &Caller, trigger: &ScaleTrigger) -> Result<u64, Refusal> {
        let admitted = self.admit_trigger(caller, trigger).await?;
        let measured = self.measure_one(&admitted).await?;
        let value = match trigger.metric {
            DemandMetric::Backlog => measured.messages,
            DemandMetric::Age => self.age_seconds(&admitted.caller, &measured).await?,
        };
        let workers_max = measured.consumers_max.min(measured.messages);
        Ok(value.min(workers_max.saturating_mul(trigger.target)))
    }

    /// True if a trigger asks for at least one worker.
    ///
    /// # Errors
    /// As `demand`.
    #[crate::boxed]
    pub async fn has_demand(
        &self,
        caller: &Caller,
        trigger: &ScaleTrigger,
    ) -> Result<bool, Refusal> {
        let admitted = self.admit_trigger(caller, trigger).await?;
        let measured = self.measure_one(&admitted).await?;
        self.is_activated(&admitted.caller, trigger, &measured)
            .await
    }

    async fn is_activated(
        &self,
        caller: &Caller,
        trigger: &ScaleTrigger,
        measured: &MeasuredWork,
    ) -> Result<bool, Refusal> {
        if measured.messages < trigger.messages_min() {
            return Ok(false);
        }
        match trigger.metric {
            DemandMetric::Age if trigger.activation > 0 => {
                Ok(self.age_seconds(caller, measured).await? > trigger.activation)
            }
            DemandMetric::Age | DemandMetric::Backlog => Ok(true),
        }
    }

    /// For how long the oldest message has waited; 0 if none does.
    async fn age_seconds(&self, caller: &Caller, measured: &MeasuredWork) -> Result<u64, Refusal> {
        let mut since = measured.waiting_since;
        for partitions in measured.unread.chunks(READ_AT_ONCE) {
            let mut reads = Vec::new();
            for unread in partitions {
                reads.push(self.first_unread_at(caller, unread));
            }
            let times = try_join_all(reads).await?;
            since = times.into_iter().flatten().chain(since).min();
        }
        let now = self.broker().wall();
        Ok(since.map_or(0, |since| now.millis_since(since) / 1_000))
    }

    /// Reads the message itself, since the index of a partition knows times only to ten minutes.
    async fn first_unread_at(
        &self,
        caller: &Caller,
        unread: &UnreadPartition,
    ) -> Result<Option<Wall>, Refusal> {
        let read = Read {
            address: unread.topic.clone(),
            partition: unread.partition,
            from: Position::Offset(unread.from),
            messages_max: 1,
            bytes_max: 1,
        };
        let records = self.read_on(caller, read).await?.records;
        Ok(records.first().map(|record| record.stored_at))
    }

    async fn admit_trigger(
        &self,
        caller: &Caller,
        trigger: &ScaleTrigger,
    ) -> Result<AdmittedTrigger, Refusal> {
        // One certificate may serve all teams, whereas a token comes from the team's own namespace.
        if !matches!(caller.credential(), Credential::Token(_))
            && let Some(field) = trigger.foreign_field()
        {
            let own = &trigger.namespace;
            let text = format!("is not in namespace {own}; another one needs a token or password");
            return Err(invalid(field, text));
        }
        match &trigger.source {
            DemandSource::Queue(address) => {
                let admitted = self.admit_by(caller, &BROWSING, address).await?;
                self.check_demand_level().await?;
                Ok(AdmittedTrigger {
                    work: ScaledWork::Queue(address.clone()),
                    shard: self.queue_shard(&admitted, address).await?,
                    caller: admitted.into_owned(),
                })
            }
            DemandSource::Group { name, topic, start } => {
                let group = protected(name);
                let admitted = self.admit_group(caller, &BROWSING, &group).await?;
                self.check_demand_level().await?;
                let topics = match topic {
                    Some(topic) => vec![topic.clone()],
                    None => self.topics_with_cursors(&admitted, name).await?,
                };
                for topic in &topics {
                    self.admit_by(caller, &READING, topic).await?;
                    self.broker().find_partition(topic, 0).await?;
                }
                Ok(AdmittedTrigger {
                    shard: self.group_shard(name).await?,
                    work: ScaledWork::Group {
                        name: name.clone(),
                        topics,
                        start: *start,
                    },
                    caller: admitted.into_owned(),
                })
            }
        }
    }

    async fn topics_with_cursors(
        &self,
        caller: &Caller,
        name: &GroupName,
    ) -> Result<Vec<Address>, Refusal> {
        let cursors = self.cursors_of(caller, name, None).await?;
        if cursors.is_empty() {
            let (namespace, name) = (name.namespace(), name.name());
            let text = format!(
                "group {name:?} of namespace {namespace} has no committed offsets: name its \
                 `topic`, so that it can start from zero"
            );
            return Err(Refusal::new(ErrorCode::NoSuchGroup, text));
        }
        Ok(cursors.into_keys().collect())
    }

    /// The refusal is retryable, because the level rises by itself at the end of an upgrade.
    async fn check_demand_level(&self) -> Result<(), Refusal> {
        if self.has_level(OPERATIONS_LEVEL).await {
            return Ok(());
        }
        let level = self.broker().feature_level();
        let text = format!(
            "the scaler needs feature level {OPERATIONS_LEVEL}, and the cluster has level {level}"
        );
        Err(Refusal::new(ErrorCode::ShardUnavailable, text))
    }

    /// Watches each right that a trigger needs.
    fn trigger_lapses(&self, admitted: &AdmittedTrigger) -> Vec<Lapse> {
        let caller = &admitted.caller;
        match &admitted.work {
            ScaledWork::Queue(address) => {
                vec![self.lapse(caller, Some((&BROWSING[..], address.clone())))]
            }
            ScaledWork::Group { name, topics, .. } => {
                let mut lapses = vec![self.group_lapse(caller, &BROWSING, protected(name))];
                for topic in topics {
                    lapses.push(self.lapse(caller, Some((&READING[..], topic.clone()))));
                }
                lapses
            }
        }
    }
}
