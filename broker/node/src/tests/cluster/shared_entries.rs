//! Tests of commands for many queues that share an entry of the log.

use futures::future::join_all;
use millrace_engine::JOINED_LEVEL;
use millrace_types::{ErrorCode, FEATURE_LEVEL};

use super::*;
use crate::model::requests::{Acknowledge, Taken};

const QUEUES: usize = 30;
const HOME: ShardId = ShardId::new(1);

/// The queues of one shard, at its leader.
struct Busy {
    cluster: Cluster,
    leader: usize,
    queues: Vec<String>,
}

impl Busy {
    /// Declares queues that hold two messages each, and waits until the shard is quiet.
    async fn new(cluster: Cluster, level: u32) -> Self {
        let names = (0..QUEUES).map(|it| format!("queue/test/q{it}"));
        let mut queues: Vec<String> = names.collect();
        let small = |name: &String| queue_with(name, |it| it.limits.messages_max = Some(2));
        cluster.declare(queues.iter().map(small).collect()).await;
        queues.retain(|name| cluster.shard(name) == HOME);
        assert!(queues.len() > 2, "{queues:?}");
        let leader = cluster.leader(HOME, &cluster.alive()).await;
        let broker = cluster.broker(leader);
        let mut view = broker.catalogue();
        let known = view.wait_for(|view| view.roster().feature_level() == level);
        known.await.unwrap();
        // The shard has switched to the rules of that level when a later command is applied.
        let nothing =
            millrace_engine::command::Change::Pause(millrace_engine::spec::Paused::default());
        broker.manage(&address(&queues[0]), nothing).await.unwrap();
        Self {
            cluster,
            leader,
            queues,
        }
    }

    /// Publishes each text to each queue, with its name, without waiting in between.
    async fn publish(&self, texts: &[&str], when: Acknowledge) -> Vec<Result<Taken, ErrorCode>> {
        let (broker, mut sent) = (self.cluster.broker(self.leader), Vec::new());
        for text in texts {
            for to in &self.queues {
                let one = vec![batch(&[message(&format!("{to} {text}"), "")])];
                sent.push(broker.publish_as(&address(to), one, when));
            }
        }
        let results = join_all(sent).await.into_iter().flatten();
        let short = |it: Result<Acknowledged, Refusal>| it.map(|it| it.taken).map_err(|it| it.code);
        results.map(short).collect()
    }

    async fn entries(&self) -> u64 {
        self.cluster.applied(self.leader, HOME).await.get()
    }

    /// Kills the leader, and starts it again if it was alone. Checks what each queue holds then.
    async fn assert_survive(&self, texts: &[&str]) {
        let cluster = &self.cluster;
        cluster.kill(self.leader);
        if cluster.alive().is_empty() {
            cluster.start(self.leader);
        }
        let next = cluster.leader(HOME, &cluster.alive()).await;
        for name in &self.queues {
            let expected = Vec::from_iter(texts.iter().map(|it| format!("{name} {it}")));
            assert_eq!(cluster.take(next, name).await, expected);
        }
    }
}

#[test]
fn publishes_of_a_turn_are_one_entry_with_their_own_order_and_refusals() {
    for nodes in [1, 3] {
        founded(301, (nodes, |_| {}), |cluster| async move {
            let busy = Busy::new(cluster, FEATURE_LEVEL).await;
            let before = busy.entries().await;

            let results = busy.publish(&["a", "b", "c"], Acknowledge::Synced).await;

            assert_eq!(busy.entries().await - before, 1);
            let (stored, refused) = results.split_at(2 * busy.queues.len());
            assert!(stored.iter().all(Result::is_ok), "{stored:?}");
            assert_eq!(refused, vec![Err(ErrorCode::QueueFull); busy.queues.len()]);
            busy.assert_survive(&["a", "b"]).await;
        });
    }
}

#[test]
fn settlements_and_publishes_share_an_entry() {
    for nodes in [1, 3] {
        founded(302, (nodes, |_| {}), |cluster| async move {
            let busy = Busy::new(cluster, FEATURE_LEVEL).await;
            busy.publish(&["a"], Acknowledge::Synced).await;
            let (broker, mut tags) = (busy.cluster.broker(busy.leader), Vec::new());
            for name in &busy.queues {
                let got = broker.receive(receive(name, 1, PATIENCE)).await.unwrap();
                tags.push(settle_tag(&got[0], Settle::Accept));
            }
            let before = busy.entries().await;

            // The second publish has room only after the settlement.
            let published = busy.publish(&["b", "c"], Acknowledge::Synced);
            let (settled, published) = futures::join!(broker.settle(None, tags), published);

            assert_eq!(busy.entries().await - before, 1);
            assert!(settled.iter().all(Result::is_ok), "{settled:?}");
            assert!(published.iter().all(Result::is_ok), "{published:?}");
            busy.assert_survive(&["b", "c"]).await;
        });
    }
}

#[test]
fn publishers_that_wait_for_memory_only_are_all_answered_before_the_sync() {
    founded(303, (3, |_| {}), |cluster| async move {
        let mut busy = Busy::new(cluster, FEATURE_LEVEL).await;
        // A promise counts the messages ahead of it in all queues against the limit of its own.
        busy.queues.truncate(2);

        let results = busy.publish(&["a"], Acknowledge::Replicated).await;

        assert_eq!(results, vec![Ok(Taken::Replicated); 2]);
        busy.assert_survive(&["a"]).await;
    });
}

#[test]
fn below_their_feature_level_commands_share_no_entry() {
    let older: fn(&mut NodeOptions) = |options| options.feature_level_max = JOINED_LEVEL - 1;
    founded(304, (3, older), |cluster| async move {
        let busy = Busy::new(cluster, JOINED_LEVEL - 1).await;
        let before = busy.entries().await;

        busy.publish(&["a"], Acknowledge::Synced).await;

        assert_eq!(busy.entries().await - before, busy.queues.len() as u64);
    });
}
