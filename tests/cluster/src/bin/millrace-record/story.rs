//! The calls from which the steps of a recording are made. Each waits until its effect is stored.
//! Queues and topics are named without their namespace, which is that of the feature level.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use millrace_client::{Client, Control};
use millrace_cluster_tests::recording::{ClientState, Held, HeldObject};
use millrace_proto::v1::consumer_client::ConsumerClient;
use millrace_proto::v1::publisher_client::PublisherClient;
use millrace_proto::v1::queue_spec::{Backoff, DeadLetter, Delivery as DeliverySpec};
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{
    ApplyTopologyRequest, DeletionPolicy, Delivery, DescribeResponse, Message, PublishRequest,
    QueueLimits, QueueSpec, QueueStats, ReceiveRequest, Removal, SettleRequest, Settlement,
    TopicSpec, TopologyObject, TopologyState, list_request, publish_result, summary,
};
use millrace_test_kit::broker::Broker;
use millrace_test_kit::wait::until;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};

use crate::session::Session;

/// Leases, delays and backoffs of this length outlast the recording. Tests wait for their end.
pub(crate) const LATER: Duration = Duration::from_secs(15 * 60);
/// Times to live of this length outlast the tests, too.
pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);
/// The shortest lease.
pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// Time limit for a step. The longest waits for the end of a session, which takes 30 s.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// A running broker, and what has to be remembered of it.
pub(crate) struct Story {
    pub(crate) level: u32,
    pub(crate) channel: Channel,
    pub(crate) client: Client,
    pub(crate) control: Control,
    /// The token of `request`.
    pub(crate) token: Option<&'static str>,
    /// Consumers that stay connected until the broker is killed.
    pub(crate) sessions: Vec<Session>,
    /// Addresses of queues whose consumers are gone, and whose sessions will end.
    pub(crate) deserted: Vec<String>,
    /// Orphans as they were before their removal, because they cannot be read afterwards.
    orphans: BTreeMap<String, HeldObject>,
    /// Number of messages so far, which makes each payload unique.
    messages: u32,
}

impl Story {
    /// Connects to a broker and waits until it has this feature level.
    pub(crate) async fn new(broker: &Broker, level: u32) -> Result<Self> {
        let control = broker.control("")?;
        until("the feature level", LIMIT, async || {
            let nodes = control.nodes().await.ok();
            Ok(nodes.filter(|nodes| nodes.feature_level == level))
        })
        .await?;
        Ok(Self {
            level,
            channel: Endpoint::from_shared(broker.url())?.connect().await?,
            client: broker.client()?,
            control,
            token: None,
            sessions: Vec::new(),
            deserted: Vec::new(),
            orphans: BTreeMap::new(),
            messages: 0,
        })
    }

    /// Goes on with the next process on the same disk. The consumers do not return.
    pub(crate) async fn after_restart(mut self, broker: &Broker, level: u32) -> Result<Self> {
        let queues = self.sessions.into_iter().map(|session| session.address);
        self.deserted.extend(queues);
        Ok(Self {
            deserted: self.deserted,
            orphans: self.orphans,
            messages: self.messages,
            ..Self::new(broker, level).await?
        })
    }

    /// The full address of `queue/NAME` or `topic/NAME`.
    pub(crate) fn address(&self, short: &str) -> String {
        short.replacen('/', &format!("/level-{}/", self.level), 1)
    }

    /// A request that logs in, if the story has a token.
    pub(crate) fn request<T>(&self, content: T) -> Result<Request<T>> {
        let mut request = Request::new(content);
        if let Some(token) = self.token {
            let bearer = format!("Bearer {token}").parse()?;
            request.metadata_mut().insert("authorization", bearer);
        }
        Ok(request)
    }

    /// Declares or changes a queue as the operator does.
    pub(crate) async fn queue(&self, short: &str, edit: impl FnOnce(&mut QueueSpec)) -> Result<()> {
        let mut spec = queue_spec();
        edit(&mut spec);
        self.upsert(short, Spec::Queue(spec)).await
    }

    /// Declares or changes a topic as the operator does.
    pub(crate) async fn topic(&self, short: &str, edit: impl FnOnce(&mut TopicSpec)) -> Result<()> {
        let mut spec = TopicSpec {
            partitions: 1,
            max_message_bytes: 1 << 20,
            deletion_policy: DeletionPolicy::Delete.into(),
            ..TopicSpec::default()
        };
        edit(&mut spec);
        self.upsert(short, Spec::Topic(spec)).await
    }

    async fn upsert(&self, short: &str, spec: Spec) -> Result<()> {
        let address = self.address(short);
        let objects = self.topology().await?.objects;
        let before = objects.iter().find(|object| object.address == address);
        let object = TopologyObject {
            uid: uid(&address),
            generation: before.map_or(1, |before| before.generation + 1),
            address,
            spec: Some(spec),
        };
        let applied = self.apply(vec![object], Vec::new()).await;
        applied.with_context(|| format!("declaring {short}"))
    }

    /// Removes the resource of a queue or topic.
    pub(crate) async fn remove(&mut self, short: &str) -> Result<()> {
        let address = self.address(short);
        let mut object = HeldObject::fetch(&self.channel, &address).await?;
        object.is_orphan = true;
        self.orphans.insert(address.clone(), object);
        let uid = uid(&address);
        self.apply(Vec::new(), vec![Removal { address, uid }]).await
    }

    async fn apply(&self, upserts: Vec<TopologyObject>, removals: Vec<Removal>) -> Result<()> {
        let metadata = self.control.metadata().await?;
        let delta = ApplyTopologyRequest {
            cluster_id: metadata.cluster_id,
            base_revision: metadata.topology.unwrap_or_default().revision,
            upserts,
            removals,
        };
        let revision = self.control.apply_topology(delta).await?.revision;
        until("the shards to apply a change", LIMIT, async || {
            Ok((self.topology().await?.applied_revision >= revision).then_some(()))
        })
        .await
    }

    pub(crate) async fn topology(&self) -> Result<TopologyState> {
        Ok(self.control.metadata().await?.topology.unwrap_or_default())
    }

    /// A message with a payload that no other has.
    pub(crate) fn message(&mut self) -> Message {
        self.messages += 1;
        Message {
            payload: format!("message {}", self.messages).into(),
            ..Message::default()
        }
    }

    /// Publishes plain messages in one call.
    pub(crate) async fn fill(&mut self, short: &str, count: usize) -> Result<()> {
        self.publish(short, 0..count, |_, _| ()).await
    }

    /// Publishes one message for each value, in one call.
    pub(crate) async fn publish<T>(
        &mut self,
        short: &str,
        values: impl IntoIterator<Item = T>,
        edit: impl Fn(&mut Message, T),
    ) -> Result<()> {
        let messages = values.into_iter().map(|value| {
            let mut message = self.message();
            edit(&mut message, value);
            message
        });
        let request = PublishRequest {
            messages: messages.collect(),
            address: self.address(short),
            ..PublishRequest::default()
        };
        self.send(request).await
    }

    /// Sends a request, all of whose messages have to be acknowledged.
    pub(crate) async fn send(&self, request: PublishRequest) -> Result<()> {
        let address = request.address.clone();
        let mut publisher = PublisherClient::new(self.channel.clone());
        let answer = publisher.publish(request).await.context(address.clone())?;
        for result in answer.into_inner().results {
            if let Some(publish_result::Outcome::Refused(error)) = result.outcome {
                bail!("{address} refuses a message: {error:?}");
            }
        }
        Ok(())
    }

    /// Receives `N` messages with the queue's own lease.
    pub(crate) async fn take<const N: usize>(&self, short: &str) -> Result<[Delivery; N]> {
        self.take_for(short, None).await
    }

    pub(crate) async fn take_for<const N: usize>(
        &self,
        short: &str,
        lease: Option<Duration>,
    ) -> Result<[Delivery; N]> {
        let mut taken = Vec::new();
        let mut consumer = ConsumerClient::new(self.channel.clone());
        until(&format!("messages of {short}"), LIMIT, async || {
            let request = ReceiveRequest {
                address: self.address(short),
                messages_max: u32::try_from(N - taken.len())?,
                bytes_max: 1 << 20,
                wait: span(10 * SECOND),
                lease: lease.and_then(span),
                ..ReceiveRequest::default()
            };
            taken.extend(consumer.receive(request).await?.into_inner().deliveries);
            Ok(taken.clone().try_into().ok())
        })
        .await
    }

    pub(crate) async fn settle(&self, short: &str, settlements: Vec<Settlement>) -> Result<()> {
        let request = SettleRequest {
            address: self.address(short),
            settlements,
        };
        let mut consumer = ConsumerClient::new(self.channel.clone());
        let refused = consumer.settle(request).await?.into_inner().refused;
        ensure!(refused.is_empty(), "{short} refuses {refused:?}");
        Ok(())
    }

    /// Receives `N` messages, and settles all of them in the same way.
    pub(crate) async fn handle<const N: usize>(&self, short: &str, outcome: Outcome) -> Result<()> {
        let taken = self.take::<N>(short).await?;
        let settlements = taken.iter().map(|one| settlement(one, outcome));
        self.settle(short, settlements.collect()).await
    }

    /// Waits until the description of a queue or topic, given by its full address, is as wanted.
    pub(crate) async fn described(
        &self,
        address: &str,
        wanted: impl Fn(&DescribeResponse) -> bool,
    ) -> Result<()> {
        let mut last = DescribeResponse::default();
        let waited = until(address, LIMIT, async || {
            last = self.client.admin().describe(address).await?;
            Ok(wanted(&last).then_some(()))
        });
        let waited = waited.await;
        waited.with_context(|| format!("{last:?}"))
    }

    /// Waits until the counts of a queue are as wanted.
    pub(crate) async fn counts(&self, short: &str, wanted: fn(QueueStats) -> bool) -> Result<()> {
        let has_counts = |described: &DescribeResponse| {
            let stats = described.summary.as_ref().and_then(|it| it.stats.as_ref());
            matches!(stats, Some(summary::Stats::Queue(stats)) if wanted(*stats))
        };
        self.described(&self.address(short), has_counts).await
    }

    /// Everything that the broker holds, at a time when no message moves. The logs go on growing
    /// while dead letters wait for a full queue, so their ends do not show that.
    pub(crate) async fn held(&self) -> Result<Held> {
        let is_same = |(a, b): (&HeldObject, &HeldObject)| {
            (&a.address, &a.queued, &a.stored) == (&b.address, &b.queued, &b.stored)
        };
        until("the broker to be idle", LIMIT, async || {
            let before = self.objects().await?;
            let clients = match self.level {
                4.. => ClientState::fetch(&self.channel).await?,
                _ => ClientState::default(),
            };
            let held = Held {
                clients: (clients != ClientState::default()).then_some(clients),
                objects: self.objects().await?,
                topology: self.topology().await?,
                at_ms: u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?,
            };
            let is_idle =
                before.len() == held.objects.len() && before.iter().zip(&held.objects).all(is_same);
            Ok(is_idle.then_some(held))
        })
        .await
    }

    async fn objects(&self) -> Result<Vec<HeldObject>> {
        let mut objects = Vec::new();
        let admin = self.client.admin();
        for listed in admin.list(list_request::Kind::Unspecified, "").await? {
            let address = &listed.address;
            objects.push(match listed.orphaned {
                true => self.orphans.get(address).context("an orphan")?.clone(),
                false => HeldObject::fetch(&self.channel, address).await?,
            });
            if matches!(listed.stats, Some(summary::Stats::Queue(it)) if it.dead_lettered > 0) {
                let dead = format!("{address}/dead");
                objects.push(HeldObject::fetch(&self.channel, &dead).await?);
            }
        }
        Ok(objects)
    }
}

/// A queue whose leases and backoffs outlast the recording.
pub(crate) fn queue_spec() -> QueueSpec {
    QueueSpec {
        delivery: Some(DeliverySpec {
            ack_deadline: span(LATER),
            max_in_flight: 1000,
            max_deliveries: 20,
            backoff: Some(Backoff {
                initial: span(LATER),
                max: span(LATER),
                factor_milli: 2000,
            }),
        }),
        limits: at_most(0),
        dead_letter: Some(DeadLetter {
            limits: at_most(0),
            ..DeadLetter::default()
        }),
        deletion_policy: DeletionPolicy::Delete.into(),
        ..QueueSpec::default()
    }
}

/// Limits with this number of messages; 0 for any number.
pub(crate) const fn at_most(max_messages: u64) -> Option<QueueLimits> {
    Some(QueueLimits {
        max_messages,
        max_bytes: 0,
        max_message_bytes: 1 << 20,
    })
}

/// Lets a queue deliver a failed message again at once, and `max_deliveries` times in all.
pub(crate) fn retry_at_once(spec: &mut QueueSpec, max_deliveries: u32) {
    let delivery = spec.delivery.get_or_insert_default();
    delivery.max_deliveries = max_deliveries;
    delivery.backoff = Some(Backoff {
        initial: span(Duration::from_millis(10)),
        max: span(Duration::from_millis(20)),
        factor_milli: 1500,
    });
}

/// A settlement of one message, with a note if it is a failure.
pub(crate) fn settlement(delivery: &Delivery, outcome: Outcome) -> Settlement {
    let note = match outcome {
        Outcome::Retry | Outcome::Reject => format!("failure of {}", delivery.offset),
        _ => String::new(),
    };
    Settlement {
        tags: vec![delivery.tag.clone()],
        outcome: outcome.into(),
        note,
        ..Settlement::default()
    }
}

pub(crate) fn span(duration: Duration) -> Option<prost_types::Duration> {
    duration.try_into().ok()
}

pub(crate) fn from_now(duration: Duration) -> Option<prost_types::Timestamp> {
    Some((SystemTime::now() + duration).into())
}

fn uid(address: &str) -> String {
    format!("{:08x}", crc32c::crc32c(address.as_bytes()))
}
