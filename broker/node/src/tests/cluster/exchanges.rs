//! Tests of exchanges on three nodes: the lease on the view, and routed dead letters.

use millrace_engine::catalogue::{DeadRoute, ExchangeCommand};
use millrace_engine::exchange::{
    DeclaredExchange, ExchangeBinding, ExchangeType, Matching, Selector,
};
use millrace_proto::v1;

use super::*;
use crate::model::facts::SummaryKind;

const EXCHANGE: &str = "topic/test/amq.topic";
const WORK: &str = "queue/test/work";
const EVEN: &str = "queue/test/even";
const SMALL: &str = "queue/test/small";
const DELAYED: &str = "topic/test/delayed";
const ALL: &str = "queue/test/all";

impl Cluster {
    pub(super) async fn has_exchanges(&self) {
        for node in self.alive() {
            let mut view = self.broker(node).catalogue();
            let known = view.wait_for(|view| view.roster().feature_level() > 0);
            known.await.unwrap();
        }
    }

    /// Publishes messages with these delays for `ALL`, and returns the node that leads them.
    async fn delay(&self, delays_ms: &[i64]) -> usize {
        self.has_exchanges().await;
        let mut spec = DeclaredExchange::plain(ExchangeType::Fanout);
        spec.is_delayed = true;
        let exchange = declared(DELAYED, DeclaredSpec::Exchange(spec));
        self.declare(vec![exchange, bound(ALL, DELAYED, "#")]).await;
        let shard = self.broker(0).delay_shard(&address(DELAYED)).unwrap();
        let leader = self.leader(shard, &[0, 1, 2]).await;
        let sent = vec![batch(&Vec::from_iter(delays_ms.iter().copied().map(after)))];
        let stored = self.broker(leader).publish_delayed(&address(DELAYED), sent);
        stored.await.remove(0).unwrap();
        leader
    }

    async fn bind_to_exchange(&self, node: usize, queue: &str) {
        let made = vec![Arc::new(ExchangeBinding {
            destination: address(queue),
            source: address(EXCHANGE),
            selector: Selector::new("#".into(), Vec::new(), Matching::All),
        })];
        let (broker, removed) = (self.broker(node), Vec::new());
        let bound = broker.change_exchanges(ExchangeCommand::Bind { made, removed });
        bound.await.unwrap();
    }

    /// The number of queues to which a node would send a message now.
    async fn routed(&self, node: usize) -> Result<usize, Refusal> {
        let view = self.broker(node).routing_view().await?;
        Ok(view
            .route(&address(EXCHANGE), &["k"], &Default::default())?
            .len())
    }
}

#[test]
fn a_node_that_is_cut_off_while_a_binding_is_made_routes_nothing_until_it_has_it() {
    for (seed, is_leader_cut) in [(61, false), (62, true)] {
        let story = |cluster: Cluster| async move {
            cluster.has_exchanges().await;
            cluster.declare(vec![queue(WORK), queue(ALL)]).await;
            let leader = cluster.leader(ShardId::METADATA, &[0, 1, 2]).await;
            cluster.bind_to_exchange(leader, WORK).await;
            let cut = (leader + usize::from(!is_leader_cut)) % 3;
            assert_eq!(cluster.routed(cut).await, Ok(1));

            cluster.isolate(cut);
            assert_eq!(cluster.routed(cut).await, Ok(1), "the lease lasts");
            let others = [(cut + 1) % 3, (cut + 2) % 3];
            let leader = cluster.leader(ShardId::METADATA, &others).await;
            cluster.bind_to_exchange(leader, ALL).await;
            let refusal = cluster.routed(cut).await.unwrap_err();
            assert!(refusal.retry_after_ms.is_some(), "{refusal:?}");
            for node in others {
                assert_eq!(cluster.routed(node).await, Ok(2));
            }

            cluster.join(cut);
            let since = cluster.host.elapsed();
            while cluster.routed(cut).await.is_err() {
                cluster.wait(since, "it routes again").await;
            }
            assert_eq!(cluster.routed(cut).await, Ok(2));
        };
        live(seed, |_| {}, story);
    }
}

/// Rejects 40 messages, kills the leader of their queue after `pause`, and checks the targets.
async fn lose_the_leader_of_dying_messages(cluster: Cluster, pause: Duration) {
    cluster.has_exchanges().await;
    let work = queue_with(WORK, |queue| {
        let (to, subject) = (address(EXCHANGE), None);
        queue.dead_letter.route = Some(DeadRoute { to, subject });
    });
    let (even, all) = (bound(EVEN, EXCHANGE, "0"), bound(ALL, EXCHANGE, "#"));
    let small = queue_with(SMALL, |queue| {
        queue.bindings.push(binding(EXCHANGE, "#"));
        queue.limits.messages_max = Some(7);
    });
    cluster.declare(vec![work, even, all, small]).await;
    let leader = cluster.leader(cluster.shard(WORK), &[0, 1, 2]).await;
    let broker = cluster.broker(leader);
    let numbered = |n: u32| message(&n.to_string(), &(n % 2).to_string());
    let sent = vec![batch(&(0..40).map(numbered).collect::<Vec<_>>())];
    let stored = broker.publish(&address(WORK), sent).await;
    stored[0].as_ref().unwrap();
    let taken = broker.receive(receive(WORK, 40, SOON)).await.unwrap();
    let reject = |it| settle_tag(it, Settle::Reject { note: "no".into() });
    let settled = broker
        .settle(None, taken.iter().map(reject).collect())
        .await;
    assert!(settled.iter().all(Result::is_ok), "{settled:?}");
    drop(broker);
    cluster.host.sleep(pause).await;
    cluster.kill(leader);

    let (alive, since) = (cluster.alive(), cluster.host.elapsed());
    let broker = cluster.broker(cluster.leader(cluster.shard(WORK), &alive).await);
    let is_empty = |kind| matches!(kind, Some(SummaryKind::Queue(it)) if it.stats.bytes == 0);
    while !(broker.describe(&address(WORK)).await).is_ok_and(|it| is_empty(it.summary.kind)) {
        cluster.wait(since, "all letters have left").await;
    }
    for (queue, step) in [(ALL, 1), (EVEN, 2)] {
        let node = cluster.leader(cluster.shard(queue), &alive).await;
        let expected: Vec<_> = (0..40).step_by(step).map(|n| n.to_string()).collect();
        assert_eq!(cluster.take(node, queue).await, expected, "{pause:?}");
    }
    // Leaders are still being moved, so a call may fail, and an offset may be delivered again.
    let (mut by_offset, since) = (BTreeMap::new(), cluster.host.elapsed());
    while by_offset.len() < 40 {
        cluster.wait(since, "the full queue gets its letters").await;
        let broker = cluster.broker(cluster.leader(cluster.shard(SMALL), &alive).await);
        let taken = broker
            .receive(receive(SMALL, 7, Duration::ZERO))
            .await
            .unwrap_or_default();
        by_offset.extend(taken.iter().map(|it| it.offset).zip(texts(&taken)));
        let accepts = taken.iter().map(|it| settle_tag(it, Settle::Accept));
        broker.settle(None, accepts.collect()).await;
    }
    let got = Vec::from_iter(by_offset.into_values());
    assert_eq!(
        got,
        Vec::from_iter((0..40).map(|n| n.to_string())),
        "{pause:?}"
    );
}

#[test]
fn routed_dead_letters_arrive_once_and_in_order_whenever_their_leader_is_lost() {
    for millis in [0, 5, 10, 20, 40, 70] {
        let pause = Duration::from_millis(millis);
        let story = |cluster| lose_the_leader_of_dying_messages(cluster, pause);
        live(70 + millis, |_| {}, story);
    }
}

#[test]
fn delayed_messages_arrive_once_whenever_their_leader_is_lost() {
    for millis in [0, 1_000, 1_010] {
        let story = move |cluster: Cluster| async move {
            let leader = cluster.delay(&[1_000, 1_001]).await;
            cluster.host.sleep(Duration::from_millis(millis)).await;
            cluster.kill(leader);
            cluster.host.sleep(Duration::from_secs(20)).await;

            let node = cluster.leader(cluster.shard(ALL), &cluster.alive()).await;
            assert_eq!(cluster.take(node, ALL).await, ["1000", "1001"]);
        };
        live(millis, |_| {}, story);
    }
}

#[test]
fn delayed_messages_of_a_missing_exchange_are_dropped_after_a_minute() {
    let story = |cluster: Cluster| async move {
        let leader = cluster.delay(&[600_000]).await;
        let broker = cluster.broker(leader);
        let (core, delays) = (&broker.core, &broker.services().delays);
        let (gone, records) = (address("topic/test/gone"), batch(&[after(600_000)]).records);
        let shard = broker.delay_shard(&address(DELAYED)).unwrap();
        delays
            .delay(shard, &gone, records, None, millrace_engine::Way::Copy)
            .unwrap()
            .answer()
            .await
            .unwrap();

        for bodies in [2, 1] {
            cluster.host.sleep(Duration::from_secs(50)).await;
            assert_eq!(core.ask(shard, |it| it.held().len()).await, Ok(bodies));
        }
    };
    live(90, |_| {}, story);
}

pub(super) fn after(millis: i64) -> v1::Message {
    let (name, value) = ("x-delay".into(), Some(v1::header::Value::Integer(millis)));
    v1::Message {
        headers: vec![v1::Header { name, value }],
        ..message(&millis.to_string(), "")
    }
}
