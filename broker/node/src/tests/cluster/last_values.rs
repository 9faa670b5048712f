//! Tests of last values on three nodes: order, restarts, snapshots, lost leaders and disk space.

use futures::future::join_all;
use millrace_engine::exchange::{DeclaredExchange, ExchangeType};
use millrace_storage::Store;
use millrace_types::{ErrorCode, LiveSource, Qos, SubjectFilter};

use super::*;
use crate::services::last_values::keeper::LastValueConfirm;
use crate::services::live::message::LiveMessage;

const EXCHANGE: &str = "topic/test/plant";

pub(super) fn plant() -> Declared {
    let exchange = DeclaredExchange::plain(ExchangeType::Topic);
    declared(EXCHANGE, DeclaredSpec::Exchange(exchange))
}

fn data_shards() -> impl Iterator<Item = ShardId> {
    (1..=SHARDS).map(ShardId::new)
}

/// Runs a story on three nodes that have the exchange.
fn with_plant<F>(seed: u64, story: impl FnOnce(Cluster) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send + 'static,
{
    let story = |cluster: Cluster| async move {
        cluster.has_exchanges().await;
        cluster.declare(vec![plant()]).await;
        story(cluster).await;
    };
    live(seed, |_| {}, story);
}

impl Cluster {
    fn value(&self, node: usize, message: &Message) -> Arc<LiveMessage> {
        let (now, sender) = (self.broker(node).live_time(), Some("device".into()));
        let qos = Qos::AtLeastOnce;
        Arc::new(LiveMessage::new(message, qos, true, sender, now))
    }

    async fn begin_keeping(&self, node: usize, message: &Message) -> LastValueConfirm {
        let (broker, value) = (self.broker(node), self.value(node, message));
        broker.keep_last_value(&address(EXCHANGE), value).await
    }

    /// Stores each `SUBJECT=TEXT`, all at once.
    pub(super) async fn keep(
        &self,
        node: usize,
        values: impl IntoIterator<Item = impl AsRef<str>>,
    ) {
        let value = |it: &str| it.split_once('=').map(|(at, text)| message(text, at));
        let values = values.into_iter().map(|it| value(it.as_ref()).unwrap());
        let mut confirms = Vec::new();
        for value in Vec::from_iter(values) {
            confirms.push(self.begin_keeping(node, &value).await);
        }
        join_all(confirms)
            .await
            .into_iter()
            .for_each(Result::unwrap);
    }

    async fn read_values(&self, node: usize, pattern: &str) -> Result<Vec<String>, Refusal> {
        let filter = SubjectFilter::parse_pattern(pattern).unwrap();
        let mut values = self.broker(node).last_values(&address(EXCHANGE), filter);
        let mut all = Vec::new();
        while let Some(page) = values.next_page().await? {
            assert!(!page.is_empty());
            all.extend(page.iter().map(|value| {
                let payload = value.message().unwrap().payload;
                format!("{}={}", value.subject, String::from_utf8_lossy(&payload))
            }));
        }
        Ok(all)
    }

    pub(super) async fn values(&self, node: usize, pattern: &str) -> Vec<String> {
        self.read_values(node, pattern).await.unwrap()
    }

    fn store_of(&self, node: usize, shard: ShardId) -> Arc<Store> {
        let broker = self.broker(node);
        let slot = broker.core.slots.serving(shard).unwrap();
        slot.serving().unwrap().store
    }

    /// Waits until the checkpoints of a node have all of its bodies.
    async fn spills(&self, node: usize) {
        let since = self.host.elapsed();
        while data_shards().any(|shard| self.store_of(node, shard).memory_bytes() > 0) {
            self.broker(node).checkpoint();
            self.wait(since, "the bodies are on disk").await;
        }
    }

    async fn holds_bodies(&self, node: usize, count: usize) {
        let (broker, since) = (self.broker(node), self.host.elapsed());
        loop {
            let held = data_shards().map(|it| broker.core.ask(it, |shard| shard.held().len()));
            let held = join_all(Vec::from_iter(held)).await;
            if held.into_iter().flatten().sum::<usize>() == count {
                return;
            }
            self.wait(since, "the others are released").await;
        }
    }
}

#[test]
fn every_node_finds_the_newest_values_in_the_order_of_their_subjects() {
    with_plant(101, |cluster| async move {
        let old = (0..1_000).map(|n| format!("d.{n:03}.state=old"));
        let new = (0..1_000).map(|n| format!("d.{n:03}.state={n}"));
        cluster.keep(0, old.chain(new.clone())).await;
        cluster.keep(1, ["d=top", "$own.x=1", "d.007.state="]).await;

        let left = new.filter(|it| !it.starts_with("d.007"));
        let all: Vec<_> = ["d=top".to_owned()].into_iter().chain(left).collect();
        for node in 0..3 {
            assert_eq!(cluster.values(node, "#").await, all);
            assert_eq!(cluster.values(node, "d.*.state").await, all[1..]);
            assert_eq!(cluster.values(node, "$own.*").await, ["$own.x=1"]);
            assert_eq!(cluster.values(node, "d").await, ["d=top"]);
            assert!(cluster.values(node, "d.007.state").await.is_empty());
        }
        let filter = SubjectFilter::parse_pattern("d.#").unwrap();
        let values = cluster.broker(2).last_values(&address(EXCHANGE), filter);
        let page = values.after("d.998.state").next_page().await;
        assert_eq!(page.unwrap().unwrap()[0].subject, "d.999.state");
        let usage =
            join_all((0..3).map(async |it| cluster.broker(it).services().usage.usage().await))
                .await;
        let kept = usage.into_iter().flat_map(|it| it.kept);
        let bytes: u64 = kept.flat_map(|(_, it)| it).map(|(_, bytes)| bytes).sum();
        assert!(bytes > 20_000, "quotas count {bytes} bytes");
    });
}

#[test]
fn values_survive_in_the_journal_and_in_checkpoints_and_reach_a_replica_by_snapshot() {
    with_plant(102, |cluster| async move {
        cluster.kill(2);
        cluster.host.sleep(Duration::from_secs(70)).await;
        cluster.keep(0, ["a=1", "b=1", "c=1", "d=1", "e=1"]).await;
        for node in 0..2 {
            cluster.spills(node).await;
        }
        cluster.keep(1, ["a=2", "b=", "f=2"]).await;
        (0..2).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.start(node));
        cluster.has_exchanges().await;
        for node in 0..3 {
            cluster.broker(node).find(&address(EXCHANGE)).await.ok();
        }

        for node in 0..3 {
            let all = ["a=2", "c=1", "d=1", "e=1", "f=2"];
            assert_eq!(cluster.values(node, "#").await, all, "node {node}");
            cluster.holds_bodies(node, all.len()).await;
        }
        assert!(cluster.broker(2).core.figures.snapshots_received.get() > 0);
    });
}

#[test]
fn the_last_of_a_publishers_values_stays_whenever_its_leader_is_lost() {
    for millis in [0, 1, 2, 4, 8, 16] {
        with_plant(110 + millis, move |cluster| async move {
            for shard in data_shards() {
                cluster.lead(0, shard).await;
            }
            let mut confirms = Vec::new();
            for number in 0..40 {
                let value = message(&number.to_string(), &(number % 4).to_string());
                confirms.push(cluster.begin_keeping(1, &value).await);
                cluster.host.sleep(Duration::from_millis(1)).await;
                if number == 20 + millis {
                    cluster.isolate(0);
                }
            }
            join_all(confirms)
                .await
                .into_iter()
                .for_each(Result::unwrap);
            let newest = ["0=36", "1=37", "2=38", "3=39"];
            assert_eq!(cluster.values(2, "#").await, newest);
            assert!(cluster.read_values(0, "#").await.is_err(), "no old values");

            cluster.join(0);
            assert_eq!(cluster.values(0, "#").await, newest);
        });
    }
}

#[test]
fn a_node_that_was_cut_off_does_not_overwrite_what_its_client_has_stored_elsewhere() {
    with_plant(120, |cluster| async move {
        cluster.isolate(0);
        let stuck = cluster.begin_keeping(0, &message("old", "state")).await;
        cluster.host.sleep(Duration::from_secs(2)).await;
        cluster.keep(1, ["state=new"]).await;

        cluster.join(0);

        assert_eq!(stuck.await.unwrap_err().code, ErrorCode::RevisionConflict);
        assert_eq!(cluster.values(0, "#").await, ["state=new"]);
    });
}

#[test]
fn another_node_repeats_numbered_values_without_effect() {
    with_plant(121, |cluster| async move {
        let (source, exchange) = (LiveSource::Outbox(ShardId::new(1)), address(EXCHANGE));
        let will = |number, subject| (number, cluster.value(0, &message("offline", subject)));
        let [first, second] = [0, 1].map(|it| cluster.broker(it).services().last_values.clone());
        let kept = first.keep_numbered(source, &exchange, vec![will(5, "a")]);
        kept.await.unwrap();
        cluster.keep(2, ["a=online"]).await;

        let again = second.keep_numbered(source, &exchange, vec![will(5, "a"), will(8, "b")]);
        again.await.unwrap();

        assert_eq!(cluster.values(0, "#").await, ["a=online", "b=offline"]);
    });
}

#[test]
fn thousands_of_readers_share_the_confirmations_of_the_leader() {
    with_plant(122, |cluster| async move {
        cluster.keep(0, ["a=1"]).await;
        for shard in data_shards() {
            cluster.lead(0, shard).await;
        }
        let read = join_all((0..3_000).map(|_| cluster.values(1, "#"))).await;
        assert!(read.iter().all(|values| *values == ["a=1"]));
        let broker = cluster.broker(1);
        let rounds = &broker.services().last_values.barriers.rounds;
        let rounds = rounds.load(std::sync::atomic::Ordering::Relaxed);
        assert!(rounds < 20, "{rounds} confirmations");
    });
}

#[test]
fn a_node_without_a_replica_stores_and_finds_values() {
    with_plant(123, |cluster| async move {
        let new = cluster.add(0, None).await;
        cluster.settles(&[0, 1, 2, new]).await;
        let lacks = |node: &usize| data_shards().any(|it| !cluster.broker(*node).core.hosts(it));
        let node = (0..4).find(lacks).unwrap();
        let all: Vec<_> = (100..500).map(|n| format!("{n}={n}")).collect();
        cluster.keep(node, &all).await;
        assert_eq!(cluster.values(node, "*").await, all);
    });
}

#[test]
fn values_go_when_they_expire_and_with_their_exchange() {
    with_plant(124, |cluster| async move {
        let mut brief = message("1", "brief");
        brief.ttl = Duration::from_secs(3).try_into().ok();
        cluster.begin_keeping(0, &brief).await.await.unwrap();
        cluster.keep(0, ["a=1", "b=1"]).await;
        assert_eq!(cluster.values(1, "#").await, ["a=1", "b=1", "brief=1"]);
        cluster.holds_bodies(1, 2).await;
        assert_eq!(cluster.values(1, "#").await, ["a=1", "b=1"]);

        let leader = cluster.leader(ShardId::METADATA, &[0, 1, 2]).await;
        let (broker, address) = (cluster.broker(leader), address(EXCHANGE));
        let uid = plant().uid;
        let removal = (Vec::new(), vec![Removed { address, uid }]);
        for (upserts, removals) in [removal, (vec![plant()], Vec::new())] {
            let delta = TopologyDelta {
                cluster_id: None,
                base_revision: broker.metadata().await.unwrap().revision,
                upserts,
                removals,
            };
            broker.apply_topology(delta).await.unwrap();
        }
        cluster.keep(leader, ["c=2"]).await;

        assert_eq!(cluster.values(leader, "#").await, ["c=2"]);
        cluster.holds_bodies(0, 1).await;
    });
}

#[test]
fn large_values_free_their_space_while_many_small_ones_stay_between_them() {
    alone(125, |cluster| async move {
        cluster.has_exchanges().await;
        cluster.declare(vec![plant()]).await;
        let large = "x".repeat(200 << 10);
        for n in 0..80 {
            let small = (0..5).map(|k| format!("small.{n}.{k}=1"));
            let all = small.chain([format!("large.{n}={large}")]);
            cluster.keep(0, Vec::from_iter(all)).await;
        }
        cluster.spills(0).await;
        let on_disk = || data_shards().map(|it| cluster.store_of(0, it).disk_bytes());
        assert!(on_disk().all(|bytes| bytes > 5 << 20));

        let deletions = Vec::from_iter((0..80).map(|n| format!("large.{n}=")));
        cluster.keep(0, deletions).await;

        cluster.host.sleep(Duration::from_secs(60)).await;
        assert!(on_disk().sum::<u64>() <= 100 << 10);
        cluster.keep(0, ["small.0.0=2"]).await;
        cluster.kill(0);
        cluster.start(0);
        cluster.has_exchanges().await;
        let values = cluster.values(0, "#").await;
        assert_eq!((values.len(), &*values[0]), (400, "small.0.0=2"));
        for shard in data_shards() {
            let store = cluster.store_of(0, shard);
            assert!(store.disk_bytes() < 50 << 10);
        }
    });
}

#[test]
fn a_held_cluster_keeps_and_shows_values_that_have_expired() {
    with_plant(307, |cluster| async move {
        let mut value = Arc::into_inner(cluster.value(0, &message("old", "a"))).unwrap();
        value.ttl_ms = Some(2_000);
        let (broker, plant) = (cluster.broker(0), address(EXCHANGE));
        let kept = broker.keep_last_value(&plant, Arc::new(value)).await;
        kept.await.unwrap();
        drop(broker);
        cluster.restore_held().await;
        cluster.host.sleep(hold::LONG).await;
        assert_eq!(cluster.values(0, "#").await, ["a=old"]);

        cluster.broker(0).resume_all().await.unwrap();
        cluster.holds_bodies(0, 0).await;
    });
}
