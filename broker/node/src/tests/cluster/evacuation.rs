//! Tests that dead letters outlive a queue which is deleted while their target has no majority.

use millrace_engine::catalogue::{DeadRoute, DeletionPolicy, Removed};

use super::*;

const EXCHANGE: &str = "topic/test/amq.topic";
const TARGET: &str = "queue/test/target";
const TOPIC: &str = "topic/test/stored";
/// Several names, so that one of the queues lives in another shard than the target.
const SOURCES: [&str; 3] = ["queue/test/a", "queue/test/b", "queue/test/c"];
/// More than two steps.
const LETTERS: u32 = 600;

/// When the letters die, relative to the failure of their target's shard.
#[derive(Clone, Copy, Debug)]
enum Death {
    /// The target's leader still takes the first letters, and commits them when it is back.
    AtOnce,
    Later,
}

/// Lets the letters die and deletes their queue while the shard of `to` is silent.
async fn delete_source(cluster: &Cluster, to: &str, death: Death) {
    cluster.has_exchanges().await;
    let source = |name| {
        queue_with(name, |queue| {
            queue.deletion = DeletionPolicy::Delete;
            let route = |to| DeadRoute { to, subject: None };
            match to {
                TARGET => queue.dead_letter.queue = Some(address(TARGET)),
                _ => queue.dead_letter.route = Some(route(address(to))),
            }
        })
    };
    let mut objects = Vec::from(SOURCES.map(source));
    objects.push(bound(
        TARGET,
        if to == TOPIC { TOPIC } else { EXCHANGE },
        "#",
    ));
    objects.push(topic(TOPIC, 1));
    cluster.declare(objects).await;
    let view = cluster.broker(0).core.catalogue.view.borrow().clone();
    let away = match to {
        TOPIC => view.require(&address(TOPIC)).unwrap().partitions()[0].0,
        _ => cluster.shard(TARGET),
    };
    let source = SOURCES.into_iter().find(|it| cluster.shard(it) != away);
    let source = source.expect("the queues are spread over the shards");
    // Leaders move after the start.
    cluster.host.sleep(SOON).await;
    let broker = cluster.broker(cluster.leader(cluster.shard(source), &[0, 1, 2]).await);
    let messages = Vec::from_iter((0..LETTERS).map(|n| message(&n.to_string(), "k")));
    let stored = broker
        .publish(&address(source), vec![batch(&messages)])
        .await;
    stored[0].as_ref().unwrap();
    let taken = broker.receive(receive(source, 1_000, SOON)).await.unwrap();
    assert_eq!(taken.len(), messages.len());

    cluster.net.state().silent = Some(away);
    if let Death::Later = death {
        cluster.host.sleep(SOON).await;
    }
    let reject = |it| settle_tag(it, Settle::Reject { note: "no".into() });
    let rejects = taken.iter().map(reject).collect();
    assert!(broker.settle(None, rejects).await.iter().all(Result::is_ok));
    let delta = TopologyDelta {
        cluster_id: None,
        base_revision: view.topology().unwrap().resources_revision(),
        upserts: Vec::new(),
        removals: vec![Removed {
            address: address(source),
            uid: format!("uid-{source}"),
        }],
    };
    broker.apply_topology(delta).await.unwrap();
    cluster.host.sleep(SOON).await;
    cluster.net.state().silent = None;
    cluster.host.sleep(SOON).await;
}

/// The numbers of the letters in `TARGET`.
async fn arrived(cluster: &Cluster) -> Vec<u32> {
    let leader = cluster.leader(cluster.shard(TARGET), &[0, 1, 2]).await;
    let texts = cluster.take(leader, TARGET).await;
    texts.iter().map(|it| it.parse().unwrap()).collect()
}

#[test]
fn letters_for_a_queue_that_is_away_outlive_their_source_and_arrive_once() {
    for (seed, to) in [(1, TARGET), (2, TARGET), (3, EXCHANGE), (4, EXCHANGE)] {
        for death in [Death::AtOnce, Death::Later] {
            let story = move |cluster: Cluster| async move {
                delete_source(&cluster, to, death).await;
                let all = Vec::from_iter(0..LETTERS);
                assert_eq!(arrived(&cluster).await, all, "{seed} {to} {death:?}");
            };
            live(seed, |_| {}, story);
            live(seed, |options| options.feature_level_max = 5, story);
        }
    }
}

#[test]
fn letters_for_a_stored_topic_that_is_away_outlive_their_source() {
    let story = |cluster: Cluster| async move {
        delete_source(&cluster, TOPIC, Death::Later).await;
        assert_eq!(arrived(&cluster).await, Vec::from_iter(0..LETTERS));
    };
    live(5, |_| {}, story);
    live(5, |options| options.feature_level_max = 5, story);
}
