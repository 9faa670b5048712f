//! Declares the destination of each row, and finds out what has arrived there.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use millrace_cluster::{
    AnswerEvent, AnswerStream, Caller, Cluster, DeclareQueue, FailurePolicy, Peek, Position, Read,
    Receive, SubjectWatch,
};
use millrace_proto::v1;
use millrace_proto::v1::exchange::Type;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, MESSAGE_BYTES_MAX, Offset, Refusal, SubjectFilter};
use tokio::task::unconstrained;

use super::{Row, poll, rows};
use crate::delayed_exchanges::delayed;
use crate::exchanges::{binding, exchange};
use crate::support::*;

/// The largest message of a durable queue or a topic.
pub(super) const TARGET_BYTES_MAX: u32 = 2 << 10;
pub(super) const EXCHANGE_BYTES_MAX: u32 = 8 << 10;

/// A `queue`, a `topic`, a queue in `memory`, a reply `inbox`, an `exchange` with a bound queue, or
/// such an exchange that is also `watched` by a live subscriber, or `delayed`.
pub(super) struct Destination {
    pub(super) address: String,
    /// Messages that can be read only once, each with the letter of its place.
    pub(super) taken: Vec<(char, Bytes)>,
    row: Row,
    cluster: Cluster,
    caller: Caller,
    watch: Option<SubjectWatch>,
    inbox: Option<AnswerStream>,
}

impl Row {
    fn name(self) -> String {
        format!("{}-{}", self.entrance, self.to)
    }

    pub(super) fn address(self, kind: &str) -> Address {
        format!("{kind}/test/{}", self.name()).parse().unwrap()
    }
}

/// The durable objects of all rows.
pub(super) fn objects(messages_max: u64) -> Vec<v1::TopologyObject> {
    let mut objects = Vec::new();
    for row in rows() {
        let name = &row.name();
        let bind = |spec: &mut v1::QueueSpec| {
            spec.bindings
                .push(binding(&row.address("topic").to_string(), "#"));
        };
        objects.extend(match row.to {
            "queue" => vec![queue(name)],
            "topic" => vec![topic(name, 1)],
            "exchange" | "watched" => vec![exchange(name, Type::Topic), queue_with(name, bind)],
            "delayed" => vec![delayed(name), queue_with(name, bind)],
            _ => Vec::new(),
        });
    }
    for object in &mut objects {
        match object.spec.as_mut().unwrap() {
            Spec::Topic(spec) if spec.exchange.is_some() => {
                spec.max_message_bytes = EXCHANGE_BYTES_MAX.into()
            }
            Spec::Topic(spec) => spec.max_message_bytes = TARGET_BYTES_MAX.into(),
            Spec::Queue(spec) => {
                let limits = spec.limits.as_mut().unwrap();
                (limits.max_messages, limits.max_message_bytes) =
                    (messages_max, TARGET_BYTES_MAX.into());
            }
        }
    }
    objects
}

impl Destination {
    pub(super) async fn open(cluster: &Cluster, caller: &Caller, row: Row) -> Self {
        let (mut watch, mut inbox, topic) = (None, None, row.address("topic"));
        if row.to == "watched" {
            let open = async || {
                cluster
                    .watch_subjects(caller, &topic, vec![all()])
                    .await
                    .ok()
            };
            watch = Some(poll(open).await.unwrap());
        }
        let address = match row.to {
            "queue" => row.address("queue").to_string(),
            "memory" => declare_in_memory(cluster, caller).await,
            "inbox" => inbox
                .insert(cluster.answers(caller, &[]).await.unwrap())
                .address()
                .to_owned(),
            _ => topic.to_string(),
        };
        let (cluster, caller, taken) = (cluster.clone(), caller.clone(), Vec::new());
        Self {
            address,
            taken,
            row,
            cluster,
            caller,
            watch,
            inbox,
        }
    }

    /// Returns the messages that a restart would lose.
    pub(super) async fn close(mut self) -> Vec<(char, Bytes)> {
        self.take().await.unwrap();
        self.taken
    }

    pub(super) async fn has_everywhere(&mut self, payload: &str) -> bool {
        let copies = self.copies(payload).await.unwrap_or_default();
        copies.contains('s')
            && copies.contains('w') == self.watch.is_some()
            && copies.contains('v') == (self.row.entrance == "retained")
    }

    /// A letter for each copy of a message.
    pub(super) async fn copies(&mut self, payload: &str) -> Result<String, Refusal> {
        self.take().await?;
        let stored = self.stored().await?.into_iter().map(|it| ('s', it));
        let mut found: Vec<_> = stored.chain(self.taken.clone()).collect();
        if self.row.entrance == "retained" {
            let exchange = self.row.address("topic");
            let mut values = self
                .cluster
                .last_values(&self.caller, &exchange, all())
                .await?;
            while let Some(page) = values.next_page().await? {
                found.extend(page.iter().map(|it| ('v', it.record.clone())));
            }
        }
        found.retain(|(_, encoded)| String::from_utf8_lossy(encoded).contains(payload));
        Ok(found.into_iter().map(|(place, _)| place).collect())
    }

    async fn stored(&self) -> Result<Vec<Bytes>, Refusal> {
        let (messages_max, bytes_max) = (100, 1 << 20);
        match self.row.to {
            "memory" | "inbox" => Ok(Vec::new()),
            "topic" => {
                let (address, partition, from) = (self.row.address("topic"), 0, Position::Earliest);
                let read = Read {
                    address,
                    partition,
                    from,
                    messages_max,
                    bytes_max,
                };
                let page = self.cluster.read(&self.caller, read).await?;
                Ok(page.records.into_iter().map(|it| it.message).collect())
            }
            _ => {
                let (address, from) = (self.row.address("queue"), Offset::new(0));
                let peek = Peek {
                    address,
                    from,
                    messages_max,
                    bytes_max,
                };
                let page = self.cluster.peek(&self.caller, peek).await?;
                Ok(page.messages.into_iter().map(|it| it.message).collect())
            }
        }
    }

    async fn take(&mut self) -> Result<(), Refusal> {
        while let Some(watch) = &mut self.watch
            && let Some(delivery) = unconstrained(watch.next()).now_or_never()
        {
            self.taken
                .push(('w', delivery.unwrap().message.record.clone()));
        }
        while let Some(inbox) = &mut self.inbox
            && let Some(AnswerEvent::Answer(reply)) = unconstrained(inbox.next()).now_or_never()
        {
            self.taken.push(('s', reply));
        }
        if self.row.to == "memory" {
            let receive = Receive {
                address: self.address.parse().unwrap(),
                messages_max: 100,
                bytes_max: 4 << 20,
                wait: Duration::ZERO,
                lease: Some(100 * LIMIT),
                id: None,
                policy: FailurePolicy::default(),
            };
            let received = self.cluster.receive_own(&self.caller, receive).await?;
            self.taken
                .extend(received.messages.into_iter().map(|it| ('s', it.message)));
        }
        Ok(())
    }
}

fn all() -> SubjectFilter {
    SubjectFilter::parse_pattern("#").unwrap()
}

async fn declare_in_memory(cluster: &Cluster, caller: &Caller) -> String {
    let address = format!("queue/test/{}", cluster.memory_queue_name().unwrap());
    let mut defaults = v1::QueueSpec::default();
    defaults.limits.get_or_insert_default().max_message_bytes = MESSAGE_BYTES_MAX.into();
    defaults.rules.get_or_insert_default().priorities = Some(0);
    defaults.dead_letter.get_or_insert_default().drop = true;
    let queue = DeclareQueue {
        address: address.parse().unwrap(),
        asked: v1::QueueSpec::default(),
        defaults,
        exclusive: true,
    };
    cluster.declare_queue(caller, queue).await.unwrap();
    assert_eq!(cluster.memory_queue_count(), 1);
    address
}
