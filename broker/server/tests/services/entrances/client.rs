//! Publishes through one entrance, as the fronts do.

use millrace_cluster::{
    Acknowledge, Caller, ClientSession, Cluster, ConnectClient, Entries, LiveOptions,
    LivePublisher, Partitioning, Publish, Publisher, QueueOwner, RepeatingPublisher, RetryPolicy,
    SessionStart, Want, argument,
};
use millrace_proto::v1;
use millrace_records::KafkaBatch;
use millrace_types::{Applied, ErrorCode, Qos, Refusal};
use tokio::time::Instant;

use super::destination::Destination;
use super::{Row, poll};
use crate::exchanges::header;
use crate::kafka::wire;
use crate::support::*;

/// Keeps its publishers through the trouble, unless the broker ends them.
pub(super) struct Client {
    pub(super) row: Row,
    pub(super) destination: Destination,
    /// Added to the message that is sent during the trouble.
    pub(super) padding_bytes: u32,
    cluster: Cluster,
    caller: Caller,
    stream: Option<Publisher>,
    repeating: RepeatingPublisher,
    live: LivePublisher,
    session: Option<ClientSession>,
    /// Number of the last message, and its packet id.
    sent: u16,
    _owner: QueueOwner,
}

impl Client {
    pub(super) async fn open(cluster: &Cluster, caller: Caller, row: Row) -> Self {
        let owner = cluster.queue_owner();
        let mut caller = caller.with_owner(&owner);
        if row.entrance == "patient" {
            caller = caller.awaiting_leader(RetryPolicy::UNTIL_DEADLINE);
        }
        let repeating = cluster.repeating_publisher(&caller).await.unwrap();
        Self {
            row,
            destination: Destination::open(cluster, &caller, row).await,
            padding_bytes: 0,
            cluster: cluster.clone(),
            stream: cluster.publisher(&caller).await.ok(),
            repeating,
            live: cluster.live_publisher(&caller, &row.address("topic")).await,
            session: None,
            sent: 0,
            caller,
            _owner: owner,
        }
    }

    /// Publishes as soon as there is a leader, and waits until the message has arrived everywhere.
    pub(super) async fn deliver(&mut self, payload: &str) {
        let sent =
            poll(async || Some(self.send(payload).await).filter(|it| !it.starts_with("leader")));
        assert_eq!(
            sent.await.as_deref(),
            Some("ok"),
            "{payload} {:?}",
            self.row
        );
        let arrived = poll(async || self.destination.has_everywhere(payload).await.then_some(()));
        assert!(arrived.await.is_some(), "{payload} is lost: {:?}", self.row);
    }

    /// Publishes one message, and returns the result as the table writes it.
    pub(super) async fn send(&mut self, payload: &str) -> String {
        self.sent += 1;
        // With a subject of its own, no message replaces the last value of another.
        let one = v1::Message {
            subject: format!("s{}", self.sent),
            headers: vec![header("x-delay", v1::header::Value::Integer(1))],
            ..message(payload)
        };
        let to = &self.destination.address.clone();
        let address = || to.parse().unwrap();
        let result = match self.row.entrance {
            "call" | "patient" => self.call(publish_of(to, vec![one], Vec::new())).await,
            "batch" => {
                self.call(publish_of(to, Vec::new(), vec![batch(&[one])]))
                    .await
            }
            "stream" => self.frame(publish_of(to, vec![one], Vec::new())).await,
            "packed" | "unchecked" => self.frame(self.kafka_batch(payload)).await,
            "repeating" => self.repeating.send(&address(), one).await.await.map(drop),
            "routed" => self
                .repeating
                .send_routed(&address(), one, &[])
                .await
                .await
                .map(drop),
            "live" | "retained" => {
                let options = self.options(Qos::AtLeastOnce);
                self.live.send(one, options).await.await.map(drop)
            }
            "once" => self.publish_once(one).await,
            "reply" => {
                let Ok(argument::Destination::Requester(inbox)) = argument::destination(to) else {
                    panic!("{to} is no reply inbox")
                };
                let entries = Entries::new(vec![one], Vec::new()).unwrap();
                let decision = self.stream.as_ref().unwrap().answer(inbox, entries).await;
                decision.await.results.remove(0).map(drop)
            }
            other => panic!("there is no entrance {other}"),
        };
        let mut result = result.map_or_else(|it| refusal(&it), |()| "ok".to_owned());
        if self.stream.is_none() {
            self.stream = self.cluster.publisher(&self.caller).await.ok();
            result.push('!');
        }
        result
    }

    async fn call(&self, publish: Publish) -> Result<(), Refusal> {
        let mut results = self.cluster.publish(&self.caller, publish).await;
        results.remove(0).map(drop)
    }

    async fn frame(&mut self, publish: Publish) -> Result<(), Refusal> {
        let stream = self.stream.take().unwrap();
        let decision = match self.row.entrance {
            "packed" => {
                stream
                    .send_until(publish, Some(Instant::now() + LIMIT))
                    .await
            }
            _ => stream.send(publish).await,
        };
        let mut decided = decision.await;
        self.stream = decided.broken.is_none().then_some(stream);
        decided.results.remove(0).map(drop)
    }

    /// A batch as the Kafka front passes it on, or `unchecked` as a client of gRPC sends it.
    fn kafka_batch(&self, payload: &str) -> Publish {
        let parsed = KafkaBatch::parse(wire::batch(&[payload])).unwrap();
        let packed = Entries::packed(parsed.check(1 << 20).unwrap().unwrap(), None).unwrap();
        let mut publish = publish_of(
            &self.destination.address,
            Vec::new(),
            packed.batches().to_vec(),
        );
        publish.partitioning = Partitioning::All(0);
        if self.row.entrance == "packed" {
            publish.entries = packed;
        }
        publish
    }

    /// QoS 2. A session that is cut off from its leader is resumed, and sends the packet again.
    async fn publish_once(&mut self, message: v1::Message) -> Result<(), Refusal> {
        loop {
            let options = self.options(Qos::ExactlyOnce);
            let prepared = self.live.prepare(message.clone(), options).await?;
            let mut session = match self.session.take() {
                Some(session) => session,
                None => self.resume().await?,
            };
            let result = session.publish_once(self.sent, prepared).await.await;
            if session.try_next_event(Want::OnlyEnd).is_none() {
                self.session = Some(session);
                return result.map(drop);
            }
        }
    }

    async fn resume(&self) -> Result<ClientSession, Refusal> {
        let connect = ConnectClient {
            exchange: self.row.address("topic"),
            client_id: "device".to_owned(),
            start: SessionStart::Resume,
            expiry: 100 * LIMIT,
            will: None,
            receive_max: 10,
            limits: Default::default(),
        };
        self.cluster.connect_client(&self.caller, connect).await
    }

    fn options(&self, qos: Qos) -> LiveOptions {
        let (retain, sender) = (self.row.entrance == "retained", None);
        LiveOptions {
            qos,
            retain,
            sender,
        }
    }
}

pub(super) fn publish_of(
    to: &str,
    messages: Vec<v1::Message>,
    batches: Vec<v1::RecordBatch>,
) -> Publish {
    Publish {
        address: to.parse().unwrap(),
        entries: Entries::new(messages, batches).unwrap(),
        partitioning: Partitioning::ByKey,
        acknowledge: Acknowledge::AsDeclared,
    }
}

fn refusal(refusal: &Refusal) -> String {
    let code = match refusal.code {
        ErrorCode::Forbidden => "denied",
        ErrorCode::QuotaExceeded if refusal.retry_after_ms.is_some() => "rate",
        ErrorCode::QuotaExceeded => "quota",
        ErrorCode::QueueFull => "full",
        ErrorCode::DiskFull => "disk",
        ErrorCode::MessageTooLarge => "large",
        // Which of them it is depends on how long the shard has had no leader.
        ErrorCode::NotLeader | ErrorCode::ShardUnavailable => "leader",
        _ => return format!("{refusal:?}"),
    };
    match refusal.applied {
        Applied::No => code.to_owned(),
        Applied::Unknown => format!("{code}?"),
        Applied::Yes => format!("{refusal:?}"),
    }
}
