//! Tests of compacted topics: what readers and bound queues get, and what replicas keep.

use millrace_engine::balance::Fate;
use millrace_engine::spec::{Compaction, Paused};
use millrace_types::Offset;

use super::*;
use crate::model::facts::PartitionFacts;
use crate::model::requests::{Position, Read};

const TOPIC: &str = "topic/test/prices";
const QUEUE: &str = "queue/test/changes";
const TOMBSTONES: Duration = Duration::from_secs(8);

fn compacted(lag_ms_max: Option<u64>) -> Declared {
    let settings = Compaction {
        tombstones_ms: TOMBSTONES.as_secs() * 1_000,
        lag_ms_max,
        ..Compaction::default()
    };
    topic_with(TOPIC, 1, |spec| spec.compaction = Some(settings))
}

/// A message for `KEY=VALUE`, or a tombstone for `KEY`.
pub(super) fn keyed(text: &str) -> Message {
    let (key, value) = text.split_once('=').unzip();
    Message {
        key: key.unwrap_or(text).into(),
        no_payload: value.is_none(),
        ..message(value.unwrap_or_default(), "")
    }
}

impl Cluster {
    async fn topic_leader(&self) -> (ShardId, usize) {
        let (broker, topic) = (self.broker(self.alive()[0]), address(TOPIC));
        let shard = broker.partition_shard(&topic, 0).await.unwrap();
        (shard, self.leader(shard, &self.alive()).await)
    }

    async fn put(&self, texts: impl IntoIterator<Item = impl AsRef<str>>) {
        let messages: Vec<Message> = texts.into_iter().map(|it| keyed(it.as_ref())).collect();
        let (broker, topic) = (self.broker(self.topic_leader().await.1), address(TOPIC));
        let sent = broker.publish(&topic, vec![batch(&messages)]);
        sent.await.remove(0).unwrap();
    }

    /// The offsets that a node has. No answer may tell of a loss.
    async fn offsets(&self, node: usize) -> Vec<u64> {
        let (mut from, mut start, mut offsets) = (Position::Earliest, None, Vec::new());
        loop {
            let read = Read {
                address: address(TOPIC),
                partition: 0,
                from,
                messages_max: 700,
                bytes_max: 1 << 20,
            };
            let answer = self.broker(node).read(read).await.unwrap();
            let held = answer.available;
            assert_eq!(*start.get_or_insert(held.start), held.start);
            offsets.extend(answer.records.iter().map(|record| record.offset.get()));
            if answer.next >= held.end {
                return offsets;
            }
            assert!(!answer.records.is_empty());
            from = Position::Offset(answer.next);
        }
    }

    async fn partition(&self) -> PartitionFacts {
        let broker = self.broker(self.topic_leader().await.1);
        let described = broker.describe(&address(TOPIC)).await;
        described.unwrap().partitions.remove(0)
    }

    async fn counts(&self, messages: u64) {
        let since = self.host.elapsed();
        while self.partition().await.messages() != messages {
            self.wait(since, "the partition has that many messages")
                .await;
            self.host.sleep(Duration::from_millis(200)).await;
        }
    }
}

#[test]
fn the_newest_message_of_each_key_stays_and_a_tombstone_goes_later() {
    alone(71, |cluster| async move {
        cluster.declare(vec![compacted(Some(2_000))]).await;
        cluster.put(["a=1", "b=1", "c=1", "a=22", "b", "d"]).await;
        cluster.counts(4).await;
        let since = cluster.host.elapsed();
        assert_eq!(cluster.offsets(0).await, [2, 3, 4, 5]);

        cluster.kill(0);
        cluster.start(0);
        cluster.counts(3).await;

        assert!(cluster.host.elapsed() + Duration::from_secs(1) > since + TOMBSTONES);
        assert_eq!(cluster.offsets(0).await, [2, 3, 5], "the newest stays");
        let bytes = batch(&["c=1", "a=22", "d"].map(keyed)).records.len() as u64;
        assert_eq!(cluster.partition().await.bytes, bytes);
        cluster.put(["e=1", "c=2", "e=2"]).await;
        cluster.counts(3).await;
        assert_eq!(cluster.offsets(0).await, [3, 7, 8]);

        let (broker, topic) = (cluster.broker(0), address(TOPIC));
        broker.trim(&topic, 0, Some(Offset::new(4))).await.unwrap();
        cluster.counts(2).await;
        let bytes = batch(&["c=2", "e=2"].map(keyed)).records.len() as u64;
        assert_eq!(cluster.partition().await.bytes, bytes);
    });
}

#[test]
fn a_bound_queue_gets_every_message_and_a_later_one_passes_the_gaps() {
    alone(72, |cluster| async move {
        let paused = queue_with(QUEUE, |queue| {
            queue.bindings.push(binding(TOPIC, "#"));
            queue.rules.paused = Paused::Publishing;
        });
        cluster.declare(vec![compacted(None), paused]).await;
        cluster.put(["a=1", "b=2", "a=3", "c=4", "a=5"]).await;
        cluster.host.sleep(Duration::from_secs(40)).await;
        assert_eq!(cluster.partition().await.messages(), 5);

        let broker = cluster.broker(0);
        let declare = async |queue| {
            let delta = TopologyDelta {
                cluster_id: None,
                base_revision: broker.metadata().await.unwrap().revision,
                upserts: vec![bound(queue, TOPIC, "#")],
                removals: Vec::new(),
            };
            broker.apply_topology(delta).await.unwrap();
        };
        declare(QUEUE).await;
        cluster.counts(3).await;
        assert_eq!(cluster.take(0, QUEUE).await, ["1", "2", "3", "4", "5"]);

        declare("queue/test/later").await;
        cluster.host.sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.take(0, "queue/test/later").await, ["2", "4", "5"]);
        assert_eq!(broker.stats(0).await.missed_messages, 0);
    });
}

#[test]
fn a_queue_misses_what_the_longest_lag_removes_before_its_copy() {
    alone(74, |cluster| async move {
        let paused = queue_with(QUEUE, |queue| {
            queue.bindings.push(binding(TOPIC, "#"));
            queue.rules.paused = Paused::Publishing;
        });
        let prompt = bound("queue/test/prompt", TOPIC, "#");
        let all = vec![compacted(Some(2_000)), paused, prompt];
        cluster.declare(all).await;
        // A new leader waits a minute for readers.
        cluster.host.sleep(Duration::from_secs(70)).await;

        cluster.put(["a=1", "b=2", "b=3", "b=4"]).await;
        cluster.counts(2).await;
        // This pass removes a lower offset than the first one.
        cluster.put(["a=5"]).await;
        cluster.counts(2).await;

        let broker = cluster.broker(0);
        assert_eq!(cluster.offsets(0).await, [3, 4]);
        assert_eq!(broker.stats(0).await.missed_messages, 3);
        let (shard, _) = broker.core.view().require_queue(&address(QUEUE)).unwrap();
        let balances = broker.core.ask(shard, millrace_engine::Shard::balance);
        let missed = balances.await.unwrap()["test"].left_by(Fate::MissedByBinding);
        assert_eq!(missed, 3);
    });
}

#[test]
fn a_new_leader_goes_on_and_a_replica_that_was_away_gets_the_same() {
    const KEYS: u64 = 4_000;
    // The table of a pass has room for a third of the keys.
    let small = |options: &mut NodeOptions| options.memory_bytes_max = 1 << 20;
    live(73, small, |cluster| async move {
        cluster.declare(vec![compacted(Some(2_000))]).await;
        let (shard, leader) = cluster.topic_leader().await;
        let away = (leader + 1) % 3;
        cluster.kill(away);
        cluster.host.sleep(Duration::from_secs(70)).await;
        cluster.put((0..KEYS).map(|key| format!("{key}=old"))).await;
        cluster
            .put((0..KEYS / 2).map(|key| format!("{}=new", key * 2)))
            .await;
        let since = cluster.host.elapsed();
        while cluster.partition().await.compacted == 0 {
            cluster.wait(since, "a pass removes something").await;
        }
        let leader = cluster.topic_leader().await.1;
        cluster.kill(leader);
        cluster.start(leader);
        cluster.counts(KEYS).await;
        cluster.host.sleep(Duration::from_secs(12)).await;
        cluster.start(away);

        let expected: Vec<u64> = (1..KEYS).step_by(2).chain(KEYS..KEYS * 3 / 2).collect();
        let leader = cluster.topic_leader().await.1;
        for node in 0..3 {
            cluster.catches_up(node, leader, shard).await;
            assert_eq!(cluster.offsets(node).await, expected, "node {node}");
            let broker = cluster.broker(node);
            let hosted = broker.core.slots.serving(shard).unwrap().serving().unwrap();
            assert_eq!(hosted.store.thinned_ranges(), 0, "node {node}");
            // Each gap would take four bytes.
            assert!(hosted.store.state_bytes() < KEYS / 4, "node {node}");
        }
        assert!(cluster.broker(away).core.figures.snapshots_received.get() > 0);
    });
}

#[test]
fn a_held_cluster_compacts_nothing() {
    alone(306, |cluster| async move {
        cluster.declare(vec![compacted(Some(2_000))]).await;
        cluster.put(["a=1", "a=2", "b=1"]).await;
        cluster.restore_held().await;
        cluster.declare_again(vec![compacted(Some(2_000))]).await;
        cluster.host.sleep(hold::LONG).await;
        assert_eq!(cluster.offsets(0).await, [0, 1, 2]);

        cluster.broker(0).resume_all().await.unwrap();
        cluster.counts(2).await;
    });
}

#[test]
fn a_full_quota_or_disk_starts_a_pass_however_little_is_new() {
    let reserve = |options: &mut NodeOptions| options.disk_reserve_bytes = 64 << 10;
    founded(72, (1, reserve), |cluster| async move {
        let left = Arc::new(Mutex::new(Some(1 << 30)));
        let quota = Arc::clone(&left);
        cluster
            .broker(0)
            .watch_quotas(move |_| *quota.lock().unwrap());
        cluster.declare(vec![compacted(None)]).await;
        cluster.put((0..20).map(|key| format!("{key}=1"))).await;
        let is_left_alone = async |text| {
            cluster.host.sleep(Duration::from_secs(40)).await;
            cluster.put([text]).await;
            cluster.host.sleep(Duration::from_secs(70)).await;
            assert_eq!(cluster.partition().await.messages(), 21);
        };

        is_left_alone("1=2").await;
        *left.lock().unwrap() = Some(1_000);
        cluster.counts(20).await;

        *left.lock().unwrap() = None;
        is_left_alone("2=2").await;
        cluster.disk(0).set_capacity(Some(0));
        cluster.counts(20).await;
    });
}
