//! Takes all messages out of a restored cluster, and has the timeline judge them.

use anyhow::{Context as _, Result, ensure};
use millrace_client::{
    Client, Position, PublisherOptions, ReadOptions, ReceiveOptions, Settle, Settlement,
    StoredMessage,
};
use millrace_proto::v1::summary::Stats;
use millrace_test_kit::broker::Node;
use millrace_test_kit::ledger::{Census, Id, Timeline};
use millrace_test_kit::numbered;
use millrace_test_kit::wait::until;

use super::place::{Place, Taken};
use super::traffic::{BOUND, EVENTS, FIRST, FLAKY, LIMIT, SECOND, TOPOLOGY};
use crate::given;

/// Partitions of the topic `events`.
const PARTITIONS: u32 = 4;
/// Payload of the messages that are published after the restore.
const MARKER: &str = "after the restore";

pub(super) async fn on_one_broker(
    place: &Place,
    backup: &Taken,
    timeline: &Timeline,
) -> Result<Census> {
    let mut node = Node::new(TOPOLOGY)?;
    place.restore_on(&mut node, &backup.name);
    let broker = node.start().await?;
    judge(&broker.client()?, backup, timeline).await
}

pub(super) async fn judge(client: &Client, backup: &Taken, timeline: &Timeline) -> Result<Census> {
    // The binding keeps the order of a partition, so its marker comes behind all that it owes.
    for partition in 0..PARTITIONS {
        let publisher = client.partition_publisher(EVENTS, partition, PublisherOptions::default());
        publisher.publish(given::message(MARKER)).await?;
    }
    let mut found = Found::default();
    let drained = until("the restored queues to be empty", LIMIT, async || {
        let mut is_done = found.markers >= PARTITIONS;
        // A message that moves stays in its queue until the next one has it. It may move both ways.
        for queue in [FIRST, SECOND, BOUND, FLAKY] {
            for address in [queue, &format!("{queue}/dead"), queue] {
                is_done &= is_empty(client, address).await;
                is_done &= found.take(client, queue, address).await? == 0;
            }
        }
        Ok(is_done.then_some(()))
    });
    drained.await?;
    for partition in 0..PARTITIONS {
        for stored in read_all(client, EVENTS, partition).await? {
            found.add(EVENTS, &stored.message.payload)?;
        }
    }
    ensure!(found.markers == 2 * PARTITIONS, "{} markers", found.markers);
    let census = timeline.judge(&found.messages, backup.moment);
    census.with_context(|| format!("the restore of {}", backup.name))
}

pub(super) async fn read_all(
    client: &Client,
    topic: &str,
    partition: u32,
) -> Result<Vec<StoredMessage>> {
    let (mut all, mut from) = (Vec::new(), Position::Earliest);
    loop {
        let options = ReadOptions {
            partition,
            from,
            messages_max: 1000,
            bytes_max: 1 << 20,
        };
        let answer = client.reader(topic).read(options).await?;
        all.extend(answer.messages);
        if answer.next >= answer.available.end {
            return Ok(all);
        }
        from = Position::Offset(answer.next);
    }
}

#[derive(Default)]
struct Found {
    messages: Vec<(String, Id)>,
    markers: u32,
    /// Address and offset of all that was received: a lease may end before its accept arrives.
    received: std::collections::BTreeSet<(String, u64)>,
}

impl Found {
    fn add(&mut self, place: &str, payload: &[u8]) -> Result<()> {
        if payload == MARKER.as_bytes() {
            self.markers += 1;
            return Ok(());
        }
        let id = numbered::number(payload).with_context(|| format!("damage in {place}"))?;
        self.messages.push((place.to_owned(), id));
        Ok(())
    }

    /// Receives and accepts one batch, and returns its size. A failed call counts as a message.
    async fn take(&mut self, client: &Client, queue: &str, address: &str) -> Result<usize> {
        let options = ReceiveOptions {
            messages_max: 1000,
            lease: Some(LIMIT / 4),
            ..ReceiveOptions::default()
        };
        let Ok(batch) = client.receive(address, options).await else {
            return Ok(1);
        };
        let mut settlements = Vec::new();
        for received in batch {
            if self.received.insert((address.to_owned(), received.offset)) {
                self.add(queue, &received.message.payload)?;
            }
            let (tag, settle) = (received.tag, Settle::Accept);
            settlements.push(Settlement { tag, settle });
        }
        if !settlements.is_empty() {
            client.settle(address, &settlements).await?;
        }
        Ok(settlements.len())
    }
}

async fn is_empty(client: &Client, queue: &str) -> bool {
    let described = client.admin().describe(queue).await.ok();
    let stats = described.and_then(|it| it.summary?.stats);
    matches!(stats, Some(Stats::Queue(it)) if it.ready + it.in_flight + it.delayed + it.dying == 0)
}
