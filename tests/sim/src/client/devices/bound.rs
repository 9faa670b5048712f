//! The queues and the topic that are bound to all subjects of the devices. Nothing consumes them.

use std::sync::Arc;

use millrace_engine::catalogue::{Declared, DeclaredSpec, ExchangeCommand};
use millrace_engine::exchange::{ExchangeBinding, Matching, Selector};
use millrace_node::{Peek, Position, Read, TopologyDelta};
use millrace_types::{Address, Offset, Refusal};

use super::{exchange, number_in};
use crate::client::{Client, PEEK_MESSAGES_MAX, READ_BYTES_MAX, READ_MESSAGES_MAX};
use crate::declared;
use crate::event::{BoundLog, DeviceEvent};
use crate::plan::{QUEUES_BY_CLIENTS, Shape, TopicShape};

const PARTITIONS: u32 = 2;
/// An index that no topic of a plan has.
const TOPIC: usize = 99;

fn queue(place: usize, messages_max: Option<u64>) -> Declared {
    let mut queue = declared::declared_by_client(QUEUES_BY_CLIENTS + place);
    if let DeclaredSpec::Queue(spec) = &mut queue.spec {
        spec.limits.messages_max = messages_max;
    }
    Declared {
        uid: format!("bound-{place}"),
        generation: 1 + i64::from(messages_max.is_none()),
        wire: format!("bound-{place} {messages_max:?}").into(),
        ..queue
    }
}

fn topic() -> Declared {
    let shape = Shape::Topic(TopicShape {
        partitions: PARTITIONS,
        messages_max: None,
        age_ms_max: None,
        deletes: false,
        compaction: None,
    });
    declared::declared(TOPIC, &shape, &[], 1)
}

impl Client {
    /// Declares and binds the logs, with this limit for the small queue.
    pub(crate) async fn bind_logs(&self, messages_max: Option<u64>) -> Result<(), Refusal> {
        let upserts = vec![queue(0, None), queue(1, messages_max), topic()];
        let binding = |object: &Declared| ExchangeBinding {
            destination: object.address.clone(),
            source: exchange(),
            selector: Selector::new("#".to_owned(), Vec::new(), Matching::All),
        };
        let command = ExchangeCommand::Bind {
            made: upserts.iter().map(binding).map(Arc::new).collect(),
            removed: Vec::new(),
        };
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision: self.broker.metadata().await?.revision,
            upserts,
            removals: Vec::new(),
        };
        self.broker.apply_topology(delta).await?;
        self.broker.change_exchanges(command).await.map(drop)
    }

    /// Reports the content of those logs that this node leads.
    pub(crate) fn read_bound(&self) {
        let client = self.clone();
        self.run(async move {
            for (place, log) in [BoundLog::Queue, BoundLog::SmallQueue]
                .into_iter()
                .enumerate()
            {
                client.tell_held(log, client.peek_bound(queue(place, None).address).await);
            }
            for partition in 0..PARTITIONS {
                let log = BoundLog::Partition(partition);
                client.tell_held(log, client.read_partition(partition).await);
            }
        });
    }

    fn tell_held(&self, log: BoundLog, messages: Result<Vec<u64>, Refusal>) {
        if let Ok(messages) = messages {
            (self.state).tell_of_device(DeviceEvent::Held { log, messages });
        }
    }

    async fn peek_bound(&self, address: Address) -> Result<Vec<u64>, Refusal> {
        let peek = Peek {
            address,
            from: Offset::default(),
            messages_max: PEEK_MESSAGES_MAX,
            bytes_max: 1 << 20,
        };
        let held = self.broker.peek(peek).await?.messages;
        Ok(held.iter().map(|it| number_in(&it.message)).collect())
    }

    async fn read_partition(&self, partition: u32) -> Result<Vec<u64>, Refusal> {
        let read = Read {
            address: topic().address,
            partition,
            from: Position::Earliest,
            messages_max: READ_MESSAGES_MAX,
            bytes_max: READ_BYTES_MAX,
        };
        let held = self.broker.read(read).await?.records;
        Ok(held.iter().map(|it| number_in(&it.message)).collect())
    }
}
