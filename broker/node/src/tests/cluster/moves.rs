//! Tests of moving replicas and leaderships while messages are published.

use millrace_engine::catalogue::Leading;
use millrace_types::ErrorCode;

use super::*;
use crate::model::requests::{Position, Read};

const QUEUE: &str = "queue/test/orders";

/// Adds a fourth node and waits until all replicas are in place.
async fn four(cluster: &Cluster) -> usize {
    cluster.declare(vec![queue(QUEUE)]).await;
    cluster.settles(&[0, 1, 2]).await;
    let fourth = cluster.add(0, None).await;
    cluster.settles(&[0, 1, 2, fourth]).await;
    fourth
}

/// Nodes with a replica of a shard according to the catalogue, and nodes without one.
fn split(cluster: &Cluster, shard: ShardId) -> (Vec<usize>, Vec<usize>) {
    let voters = cluster.voters(cluster.alive()[0], shard);
    let has = |node: &usize| voters.contains(&cluster.id(*node));
    cluster.alive().into_iter().partition(has)
}

#[test]
fn a_node_without_the_replica_sends_readers_to_who_has_it() {
    live(
        107,
        |_| {},
        |cluster| async move {
            let address = address("topic/test/events");
            cluster.declare(vec![topic("topic/test/events", 1)]).await;
            cluster.settles(&[0, 1, 2]).await;
            let fourth = cluster.add(0, None).await;
            cluster.settles(&[0, 1, 2, fourth]).await;
            let shard = cluster.broker(0).partition_shard(&address, 0).await;
            let (_, free) = split(&cluster, shard.unwrap());
            let read = Read {
                address,
                partition: 0,
                from: Position::Earliest,
                messages_max: 1,
                bytes_max: 1,
            };

            let refusal = cluster.broker(free[0]).read(read).await.unwrap_err();

            assert_eq!(refusal.code, ErrorCode::NotLeader);
        },
    );
}

#[test]
fn a_replica_moves_to_another_node_while_messages_are_published() {
    for seed in [101, 103] {
        live(
            seed,
            |_| {},
            |cluster| async move {
                let fourth = four(&cluster).await;
                let shard = cluster.shard(QUEUE);
                let load = cluster.load(QUEUE);
                load.goes_on(20).await;
                // Move the leader's replica, which must hand over the leadership first.
                let (there, free) = split(&cluster, shard);
                let from = cluster.leader(shard, &there).await;
                let to = free[0];
                let (from, to_id) = (cluster.id(from), cluster.id(to));
                let through = cluster.broker(fourth);
                through.move_replica(shard, from, to_id).await.unwrap();

                let since = cluster.host.elapsed();
                while !cluster.voters(fourth, shard).contains(&cluster.id(to)) {
                    cluster.wait_long(since, "it has moved").await;
                }
                cluster.settles(&[0, 1, 2, fourth]).await;
                load.goes_on(20).await;
                let (_, without) = split(&cluster, shard);
                for node in without {
                    cluster.is_let_go(node, shard).await;
                }
                // All messages must be there after the move.
                load.check().await;
            },
        );
    }
}

#[test]
fn a_node_is_drained_and_comes_back_while_messages_are_published() {
    live(
        111,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            cluster.settles(&[0, 1, 2]).await;
            let shard = cluster.shard(QUEUE);
            let load = cluster.load(QUEUE);
            load.goes_on(20).await;
            let drained = cluster.leader(shard, &[0, 1, 2]).await;
            let (id, other) = (cluster.id(drained), (drained + 1) % 3);
            let since = cluster.host.elapsed();
            while cluster.broker(other).drain_node(id).await.is_err() {
                cluster.wait(since, "it is drained").await;
            }
            let blockers = async || cluster.broker(other).can_stop(id).await;
            while !blockers().await.is_ok_and(|blockers| blockers.is_empty()) {
                cluster.wait_long(since, "it can be stopped").await;
            }

            cluster.kill(drained);
            load.goes_on(30).await;
            cluster.start(drained);
            cluster.settles(&[0, 1, 2]).await;
            let led = || (0..=SHARDS).map(ShardId::new);
            let leaders = &cluster.broker(drained).core.peers.leaders;
            assert!(led().all(|shard| leaders.get(shard) != Led::Here));
            cluster.broker(drained).undrain_node(id).await.unwrap();
            let nodes = cluster.broker(drained).nodes().await.unwrap();
            assert!(nodes.iter().all(|node| node.leading == Leading::Allowed));
            load.goes_on(20).await;
            load.check().await;
        },
    );
}

#[test]
fn a_cordoned_node_loses_its_replicas_and_an_open_one_gets_some_again() {
    live(
        121,
        |_| {},
        |cluster| async move {
            let fourth = four(&cluster).await;
            let load = cluster.load(QUEUE);
            load.goes_on(20).await;
            let id = cluster.id(1);
            cluster.broker(fourth).cordon_node(id).await.unwrap();
            let data = || (1..=SHARDS).map(ShardId::new);
            let since = cluster.host.elapsed();
            while data().any(|shard| cluster.voters(fourth, shard).contains(&id)) {
                cluster.wait_long(since, "its replicas have moved").await;
            }
            for shard in data() {
                cluster.is_let_go(1, shard).await;
            }
            load.goes_on(20).await;

            // The node does not get its old replicas back: new ones begin empty and have other ids.
            cluster.broker(fourth).uncordon_node(id).await.unwrap();
            cluster.settles(&[0, 1, 2, fourth]).await;
            let shard = cluster.shard(QUEUE);
            let (there, free) = split(&cluster, shard);
            if free.contains(&1) {
                let from = there.into_iter().find(|node| *node != fourth).unwrap();
                let through = cluster.broker(fourth);
                let from = cluster.id(from);
                through.move_replica(shard, from, id).await.unwrap();
                let since = cluster.host.elapsed();
                while !cluster.voters(fourth, shard).contains(&id) {
                    cluster.wait_long(since, "it has one again").await;
                }
            }
            load.goes_on(20).await;
            load.check().await;
        },
    );
}

#[test]
fn a_node_learns_of_its_removal_also_if_its_last_leader_is_gone() {
    live(
        131,
        |_| {},
        |cluster| async move {
            let shard = ShardId::METADATA;
            four(&cluster).await;
            // A learner starts no election, so it never doubts its leader.
            let (voters, learners) = split(&cluster, shard);
            let (learner, id) = (learners[0], cluster.id(learners[0]));
            cluster.follows(learner, shard).await;
            let since = cluster.host.elapsed();
            cluster.isolate(learner);
            let Led::There(last) = cluster.broker(learner).core.led(shard) else {
                panic!("it follows a leader");
            };
            let (gone, others): (Vec<usize>, Vec<usize>) =
                voters.iter().partition(|node| cluster.id(**node) == last);
            let through = cluster.broker(others[0]);
            through.cordon_node(id).await.unwrap();
            let is_member = || {
                let roster = through.core.roster();
                roster.shard(shard).unwrap().nodes().any(|it| it == id)
            };
            while is_member() {
                cluster.wait_long(since, "it is removed").await;
            }

            cluster.kill(gone[0]);
            cluster.join(learner);

            cluster.is_let_go(learner, shard).await;
        },
    );
}
