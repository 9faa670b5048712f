//! Tests of a cluster whose number of shards is raised while it runs.

use millrace_engine::Catalogue;
use millrace_engine::client_sessions::SessionStart;
use millrace_engine::group::GroupName;
use millrace_types::{ErrorCode, GROWTH_LEVEL, Offset};

use super::last_values::plant;
use super::*;
use crate::services::client_sessions::api::ConnectClient;

const RAISED: u32 = 7;
const OLD: &str = "queue/test/old";
const EVENTS: &str = "topic/test/events";
/// Number of groups, sessions and last values: so many that another hash would move some.
const NAMES: u64 = 8;
const STEADY: fn(&mut NodeOptions) = |options| options.lead_at_least = Duration::from_secs(3_600);

fn group(number: u64) -> GroupName {
    GroupName::new("test", &format!("group-{number}")).unwrap()
}

fn values() -> Vec<String> {
    (0..NAMES).map(|it| format!("s.{it}={it}")).collect()
}

impl Cluster {
    async fn coordinator(&self, name: &GroupName) -> Broker {
        let shard = self.broker(0).group_shard(name).await.unwrap();
        self.broker(self.leader(shard, &self.alive()).await)
    }

    /// Stores groups, sessions and last values, which find their shards by a hash.
    async fn store_hashed(&self) {
        for number in 0..NAMES {
            let (name, topic) = (group(number), address(EVENTS));
            let (broker, offsets) = (self.coordinator(&name).await, [Offset::new(0)]);
            broker.start_cursors(&name, &topic, &offsets).await.unwrap();
            let connect = ConnectClient {
                exchange: plant().address,
                client_id: format!("client-{number}"),
                start: SessionStart::Resume,
                expiry: Duration::from_secs(3_600),
                will: None,
                receive_max: 20,
                limits: Default::default(),
            };
            self.broker(0).connect_client("", connect).await.unwrap();
        }
        self.keep(0, values()).await;
    }

    async fn assert_hashed(&self, node: usize) {
        let (broker, exchange) = (self.broker(node), plant().address);
        for number in 0..NAMES {
            let name = group(number);
            let facts = self.coordinator(&name).await.group(&name).await.unwrap();
            assert!(facts.group.cursors().contains_key(&address(EVENTS)));
            let client = format!("client-{number}");
            broker.describe_client(&exchange, &client).await.unwrap();
            let value = self.values(node, &format!("s.{number}")).await;
            assert_eq!(value, [format!("s.{number}={number}")]);
        }
    }

    /// Declares queues, and waits until their shards have them.
    async fn add_queues(&self, names: &[String]) {
        let broker = self.broker(self.leader(ShardId::METADATA, &self.alive()).await);
        let base_revision = broker.catalogue().borrow().resources_revision();
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision,
            upserts: names.iter().map(|name| queue(name)).collect(),
            removals: Vec::new(),
        };
        let revision = broker.apply_topology(delta).await.unwrap();
        for node in self.alive() {
            let mut view = self.broker(node).catalogue();
            let applied = view.wait_for(|view| view.applied_revision() >= revision);
            applied.await.unwrap();
        }
    }

    async fn leader_of_queue(&self, name: &str) -> usize {
        self.leader(self.shard(name), &self.alive()).await
    }
}

#[test]
fn shards_are_added_under_load_and_all_that_was_there_stays_also_after_a_restart() {
    live(901, STEADY, |cluster| async move {
        cluster.has_backups().await;
        let objects = vec![queue(OLD), topic(EVENTS, 2), plant()];
        cluster.declare(objects).await;
        cluster.store_hashed().await;
        let new = Vec::from_iter((SHARDS..RAISED).map(|it| format!("queue/test/new-{it}")));

        let (leader, mut sent) = (cluster.leader_of_queue(OLD).await, Vec::new());
        let raise = async {
            cluster.broker(1).set_shards(RAISED).await.unwrap();
            cluster.add_queues(&new).await;
        };
        let mut raise = std::pin::pin!(raise);
        while (&mut raise).now_or_never().is_none() {
            let text = sent.len().to_string();
            cluster.publish(leader, OLD, &text).await.unwrap();
            sent.push(text);
            cluster.host.sleep(10 * HOP).await;
        }

        let shards = new.iter().map(|name| cluster.shard(name).get());
        assert!(shards.eq(SHARDS + 1..=RAISED));
        for name in &new {
            let leader = cluster.leader_of_queue(name).await;
            let acknowledged = cluster.publish(leader, name, name).await.unwrap();
            assert_eq!(acknowledged.replicas, 3);
        }
        cluster.assert_hashed(2).await;
        let cut = cluster.cut(0, SOON).await.unwrap();
        let catalogue = Catalogue::restore(&cut.shards[0].state().await.unwrap()).unwrap();
        let founding = catalogue.roster().founding_shards();
        assert_eq!((founding, cut.shards.len()), (SHARDS, RAISED as usize + 1));
        drop(cut);

        (0..3).for_each(|node| cluster.kill(node));
        (0..3).for_each(|node| cluster.start(node));
        cluster.host.sleep(2 * ELECTION).await;

        cluster.assert_hashed(1).await;
        let leader = cluster.leader_of_queue(OLD).await;
        assert!(sent.len() > 1);
        assert_eq!(cluster.take(leader, OLD).await, sent);
        for name in &new {
            let leader = cluster.leader_of_queue(name).await;
            assert_eq!(cluster.take(leader, name).await, [name.as_str()]);
        }
    });
}

#[test]
fn nodes_that_were_down_or_join_later_get_the_added_shards_and_hash_as_the_others() {
    live(902, STEADY, |cluster| async move {
        cluster.has_backups().await;
        cluster.declare(vec![topic(EVENTS, 1), plant()]).await;
        cluster.store_hashed().await;
        cluster.kill(2);
        cluster.host.sleep(2 * ELECTION).await;

        cluster.broker(0).set_shards(RAISED).await.unwrap();
        cluster.add_queues(&[OLD.to_owned()]).await;
        cluster.start(2);
        let joined = cluster.add(0, None).await;

        let since = cluster.host.elapsed();
        for node in [2, joined] {
            let broker = cluster.broker(node);
            let mut added = (SHARDS + 1..=RAISED).map(ShardId::new);
            while !added.clone().any(|shard| broker.core.hosts(shard)) {
                cluster.wait(since, "it has an added shard").await;
            }
            assert!(added.all(|shard| broker.core.roster().shard(shard).is_some()));
        }
        cluster.host.sleep(2 * ELECTION).await;
        cluster.assert_hashed(2).await;
        cluster.assert_hashed(joined).await;
    });
}

#[test]
fn below_level_4_the_number_is_not_raised() {
    let held = |options: &mut NodeOptions| options.feature_level_max = GROWTH_LEVEL - 1;
    live(903, held, |cluster| async move {
        cluster.has_exchanges().await;

        let refusal = cluster.broker(0).set_shards(RAISED).await.unwrap_err();

        assert_eq!(refusal.code, ErrorCode::InvalidArgument);
        let text = "raising the number of shards needs feature level 4, and the cluster has 3";
        assert!(refusal.message.starts_with(text), "{refusal}");
        assert_eq!(cluster.broker(0).core.data_shards(), SHARDS);
    });
}
