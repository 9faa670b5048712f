//! Tests of publishers that do not wait for a sync: they get their answer as soon as two of three
//! nodes have the message in memory.

use millrace_types::{ErrorCode, Offset};

use super::*;
use crate::model::requests::{Acknowledge, Peek, Taken};

const QUEUE: &str = "queue/test/orders";

impl Cluster {
    /// Publishes one message through a node, without waiting for a sync.
    async fn hurry(&self, node: usize, text: &str) -> Result<Acknowledged, Refusal> {
        let sent = vec![batch(&[message(text, "")])];
        let (to, when) = (address(QUEUE), Acknowledge::Replicated);
        self.broker(node)
            .publish_as(&to, sent, when)
            .await
            .remove(0)
    }

    /// Waits until all nodes have registered their feature levels and the leader knows them.
    async fn knows_all(&self, leader: usize) {
        let mut view = self.broker(leader).catalogue();
        let known = view.wait_for(|view| view.roster().feature_level() > 0);
        known.await.unwrap();
        // Publishers wait for disks while the shard switches to the rules of that level. The
        // switch is over when a later command has been applied.
        let nothing =
            millrace_engine::command::Change::Pause(millrace_engine::spec::Paused::default());
        let queue = address(QUEUE);
        self.broker(leader).manage(&queue, nothing).await.unwrap();
    }
}

#[test]
fn what_two_of_three_have_in_memory_survives_the_death_of_the_third() {
    for seed in 61..67 {
        live(
            seed,
            |_| {},
            |cluster| async move {
                cluster.declare(vec![queue(QUEUE)]).await;
                let shard = cluster.shard(QUEUE);
                let first = cluster.leader(shard, &[0, 1, 2]).await;
                cluster.knows_all(first).await;
                let mut expected = Vec::new();
                for number in 0..10 {
                    let text = format!("message {number}");
                    let answer = cluster.hurry(first, &text).await.unwrap();
                    assert_eq!((answer.taken, answer.replicas), (Taken::Replicated, 3));
                    expected.push(text);
                }

                // Kill the leader at once: the last message may not be on any disk yet.
                cluster.kill(first);

                let second = cluster.leader(shard, &cluster.alive()).await;
                assert_eq!(cluster.take(second, QUEUE).await, expected);
            },
        );
    }
}

#[test]
fn who_asks_after_an_acknowledgement_sees_the_message_though_no_disk_had_it() {
    live(
        71,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            let leader = cluster.leader(cluster.shard(QUEUE), &[0, 1, 2]).await;
            cluster.knows_all(leader).await;
            for count in 1..=5 {
                let answer = cluster.hurry(leader, "text").await.unwrap();
                assert_eq!(answer.taken, Taken::Replicated);
                for node in 0..3 {
                    let look = Peek {
                        address: address(QUEUE),
                        from: Offset::new(0),
                        messages_max: 100,
                        bytes_max: 1 << 20,
                    };
                    let seen = cluster.broker(node).peek(look).await.unwrap();
                    assert_eq!(seen.messages.len(), count, "node {node}");
                }
            }
        },
    );
}

#[test]
fn what_may_be_refused_in_its_turn_is_not_promised() {
    live(
        72,
        |_| {},
        |cluster| async move {
            let small = queue_with(QUEUE, |queue| queue.limits.messages_max = Some(3));
            cluster.declare(vec![small]).await;
            let leader = cluster.leader(cluster.shard(QUEUE), &[0, 1, 2]).await;
            cluster.knows_all(leader).await;
            // Publish all at once, so that the fourth message is ordered before any other is
            // stored.
            let sent = (0..4).map(|_| cluster.hurry(leader, "text"));
            let answers = futures::future::join_all(sent).await;
            let (taken, refused): (Vec<_>, Vec<_>) = answers.into_iter().partition(Result::is_ok);
            let taken = taken.into_iter().map(|answer| answer.unwrap().taken);
            assert_eq!(taken.collect::<Vec<_>>(), vec![Taken::Replicated; 3]);
            let [Err(refusal)] = &refused[..] else {
                panic!("{refused:?}");
            };
            assert_eq!(refusal.code, ErrorCode::QueueFull);
            assert_eq!(cluster.take(leader, QUEUE).await.len(), 3);
        },
    );
}

#[test]
fn while_a_node_of_an_unknown_version_may_come_everybody_waits_for_disks() {
    let host = TestHost::new(73);
    let cluster = Cluster::new(&host, 3, |_| {});
    cluster.start(0);
    cluster.start(1);
    let story = cluster.clone();
    host.run(async move {
        let cluster = story;
        cluster.declare(vec![queue(QUEUE)]).await;
        let shard = cluster.shard(QUEUE);
        let leader = cluster.leader(shard, &[0, 1]).await;
        let answer = cluster.hurry(leader, "before").await.unwrap();
        assert!(matches!(answer.taken, Taken::Stored(_)), "{answer:?}");

        cluster.start(2);
        cluster.knows_all(leader).await;
        let answer = cluster.hurry(leader, "after").await.unwrap();
        assert_eq!(answer.taken, Taken::Replicated);
    });
    (0..3).for_each(|node| cluster.kill(node));
    host.kill();
}

#[test]
fn who_is_alone_waits_for_its_disk() {
    alone(74, |cluster| async move {
        cluster.declare(vec![queue(QUEUE)]).await;
        cluster.leader(cluster.shard(QUEUE), &[0]).await;
        cluster.knows_all(0).await;
        let answer = cluster.hurry(0, "text").await.unwrap();
        assert!(matches!(answer.taken, Taken::Stored(_)), "{answer:?}");
    });
}
