//! Tests of shards whose only replica is lost, and which begin empty.

use millrace_types::{EMPTY_SHARD_LEVEL, ErrorCode, Offset};

use super::*;
use crate::model::placement::standing::BlockerReason;
use crate::shards::worker::bereft::Recovery;

const QUEUE: &str = "queue/test/scratch";
const TOPIC: &str = "topic/test/scratch";
const BOUND: &str = "queue/test/bound";
const STEP: Duration = Duration::from_millis(100);

impl Cluster {
    /// Declares a queue with one replica and a message. Returns its shard and its node.
    async fn with_scratch_queue(&self) -> (ShardId, usize) {
        let scratch = queue_with(QUEUE, |queue| queue.class.replication = Some(1));
        self.declare(vec![scratch]).await;
        self.settles(&[0, 1, 2]).await;
        let shard = self.shard(QUEUE);
        self.store(shard, QUEUE, "lost").await;
        (shard, self.leader(shard, &[0, 1, 2]).await)
    }

    async fn store(&self, shard: ShardId, to: &str, text: &str) {
        let since = self.host.elapsed();
        loop {
            let leader = self.leader(shard, &self.alive()).await;
            if self.publish(leader, to, text).await.is_ok() {
                return;
            }
            self.wait(since, "the message is stored").await;
        }
    }

    /// Takes the only message of a queue, and returns its offset.
    async fn only_message(&self, queue: &str, text: &str) -> Offset {
        let broker = self.broker(self.leader(self.shard(queue), &self.alive()).await);
        let taken = broker.receive(receive(queue, 10, SOON / 2)).await.unwrap();
        assert_eq!(texts(&taken), [text]);
        broker
            .settle(None, vec![settle_tag(&taken[0], Settle::Accept)])
            .await;
        taken[0].offset
    }

    async fn cordon_through(&self, through: usize, node: usize) {
        let since = self.host.elapsed();
        while self
            .broker(through)
            .cordon_node(self.id(node))
            .await
            .is_err()
        {
            self.wait(since, "the node is cordoned").await;
        }
        self.host.sleep(ELECTION).await;
    }

    async fn confirms_nothing(&self, node: usize) {
        for _ in 0..30 {
            self.publish(node, QUEUE, "doomed").await.unwrap_err();
            self.host.sleep(STEP).await;
        }
    }

    async fn refuses_to_empty(&self, through: usize, shards: &[ShardId], why: &str) {
        let refusal = self.broker(through).begin_empty(shards).await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::NodeInUse, "{refusal}");
        assert!(refusal.message.contains(why), "{refusal}");
    }
}

#[test]
fn a_queue_on_a_replaced_disk_is_named_and_begins_empty_with_new_offsets() {
    let story = |cluster: Cluster| async move {
        let (shard, lost) = cluster.with_scratch_queue().await;
        let (other, id) = ((lost + 1) % 3, cluster.id(lost));
        let before = cluster.only_message(QUEUE, "lost").await;
        cluster
            .refuses_to_empty(other, &[shard], "is not lost")
            .await;
        cluster.kill(lost);
        cluster.host.sleep(ELECTION).await;
        cluster
            .refuses_to_empty(other, &[shard], "may return")
            .await;

        let address = cluster.members()[lost].address.clone();
        let next = cluster.add(other, Some(address)).await;
        cluster.settles(&[next]).await;
        let blocker = cluster.broker(other).can_stop(id).await.unwrap().remove(0);
        assert_eq!(
            (blocker.shard, blocker.reason),
            (shard, BlockerReason::OnlyCopy)
        );
        assert!(blocker.message.contains(QUEUE), "{blocker:?}");
        cluster
            .refuses_to_empty(next, &[shard, ShardId::new(99)], "shard 99")
            .await;

        let emptied = cluster.broker(next).begin_empty(&[shard]).await.unwrap();

        assert_eq!(emptied[0].lost, [id]);
        let (since, view) = (cluster.host.elapsed(), cluster.broker(other).catalogue());
        while view.borrow().roster().node(id).is_some() {
            cluster
                .wait_long(since, "the former node is forgotten")
                .await;
        }
        cluster.store(shard, QUEUE, "new").await;
        cluster
            .refuses_to_empty(other, &[shard], "is not lost")
            .await;
        for node in cluster.alive() {
            let leader = cluster.broker(node).map().leaders[&shard].node;
            assert_ne!(leader, id, "clients are sent to the lost node");
            cluster.broker(node).checkpoint();
        }
        cluster.host.sleep(ELECTION).await;
        for node in cluster.alive() {
            cluster.kill(node);
            cluster.start(node);
        }
        assert!(cluster.only_message(QUEUE, "new").await > before);
    };
    for seed in 0..4 {
        live(seed, |_| {}, story);
    }
}

#[test]
fn a_lost_replica_that_returns_is_given_up() {
    let story = |cluster: Cluster| async move {
        let (shard, lost) = cluster.with_scratch_queue().await;
        let other = (lost + 1) % 3;
        cluster.isolate(lost);
        cluster.cordon_through(other, lost).await;
        for node in [other, (lost + 2) % 3] {
            let planned = cluster.broker(node).replicas().await.remove(&shard);
            assert!(planned.is_none_or(|it| it.reached.last.get() == 0));
        }

        cluster.broker(other).begin_empty(&[shard]).await.unwrap();
        cluster.join(lost);

        cluster.is_let_go(lost, shard).await;
        cluster.kill(lost);
        cluster.store(shard, QUEUE, "new").await;
        assert!(cluster.only_message(QUEUE, "new").await.get() > 0);
    };
    for seed in 0..4 {
        live(seed, |_| {}, story);
    }
}

#[test]
fn a_lost_replica_confirms_nothing_whether_it_was_cut_off_or_restarts() {
    let story = |cluster: Cluster| async move {
        let (shard, lost) = cluster.with_scratch_queue().await;
        let other = (lost + 1) % 3;
        cluster.isolate(lost);
        cluster.cordon_through(other, lost).await;

        cluster.broker(other).begin_empty(&[shard]).await.unwrap();

        cluster.confirms_nothing(lost).await;
        cluster.kill(lost);
        cluster.start(lost);
        cluster.confirms_nothing(lost).await;
        cluster.join(lost);
        cluster.confirms_nothing(lost).await;
    };
    live(1, |_| {}, story);
}

#[test]
fn a_sole_voter_confirms_while_the_other_nodes_restart_in_turn() {
    let story = |cluster: Cluster| async move {
        let (_, holder) = cluster.with_scratch_queue().await;
        for other in [(holder + 1) % 3, (holder + 2) % 3] {
            cluster.kill(other);
            for _ in 0..100 {
                cluster.publish(holder, QUEUE, "kept").await.unwrap();
                cluster.host.sleep(STEP).await;
            }
            cluster.start(other);
            cluster.settles(&[0, 1, 2]).await;
        }
    };
    for seed in 0..3 {
        live(seed, |_| {}, story);
    }
}

#[test]
fn a_majority_that_returns_after_a_recovery_confirms_only_what_stays() {
    let story = |cluster: Cluster, restarts: bool| async move {
        cluster.declare(vec![queue(QUEUE)]).await;
        cluster.settles(&[0, 1, 2]).await;
        cluster.isolate(1);
        cluster.isolate(2);
        cluster.host.sleep(STEP * 100).await;
        let recovery = Recovery {
            at: cluster.broker(0).wall(),
            ..Default::default()
        };
        cluster.broker(0).recover(recovery).await.unwrap();
        cluster.host.sleep(ELECTION).await;

        for node in [1, 2] {
            if restarts {
                cluster.kill(node);
                cluster.start(node);
            }
            cluster.join(node);
        }
        let mut confirmed = 0;
        for node in (0..3).cycle().take(150) {
            confirmed += u64::from(cluster.publish(node, QUEUE, "new").await.is_ok());
            cluster.host.sleep(STEP).await;
        }
        cluster.settles(&[0, 1, 2]).await;
        let stored = cluster.broker(0).messages_in(&address(QUEUE)).await;
        assert_eq!(stored, Ok(confirmed));
    };
    for seed in 0..4 {
        live(seed, |_| {}, move |cluster| story(cluster, seed % 2 == 0));
    }
}

#[test]
fn a_queue_that_is_bound_to_a_lost_topic_misses_no_new_message() {
    let story = |cluster: Cluster| async move {
        let mut scratch = topic(TOPIC, 1);
        if let DeclaredSpec::Topic(topic) = &mut scratch.spec {
            topic.class.replication = Some(1);
        }
        cluster
            .declare(vec![scratch, bound(BOUND, TOPIC, "#")])
            .await;
        cluster.settles(&[0, 1, 2]).await;
        let shard = ShardId::new(SHARDS + 1);
        cluster.store(shard, TOPIC, "old").await;
        cluster.only_message(BOUND, "old").await;
        let lost = cluster.leader(shard, &[0, 1, 2]).await;
        let other = (lost + 1) % 3;
        cluster.kill(lost);
        cluster.cordon_through(other, lost).await;

        cluster.broker(other).begin_empty(&[shard]).await.unwrap();

        cluster.store(shard, TOPIC, "new").await;
        cluster.only_message(BOUND, "new").await;
    };
    for seed in 0..4 {
        live(seed, |_| {}, story);
    }
}

#[test]
fn no_shard_begins_empty_below_its_feature_level() {
    let story = |cluster: Cluster| async move {
        let (shard, _) = cluster.with_scratch_queue().await;
        let refusal = cluster.broker(0).begin_empty(&[shard]).await.unwrap_err();
        assert!(refusal.message.contains("level 5"), "{refusal}");
    };
    live(1, |it| it.feature_level_max = EMPTY_SHARD_LEVEL - 1, story);
}

/// Whether a node would start on a copy of its disk that lacks the journal.
fn starts_without_journal(cluster: &Cluster, node: usize) -> bool {
    use millrace_storage::Disk as _;
    let (disk, journal) = (cluster.disk(node).duplicate(), Path::new("data/journal"));
    for name in disk.list(journal).unwrap() {
        disk.remove(&journal.join(name)).unwrap();
    }
    let life = cluster.host.life();
    let (on, runs) = (Arc::new(disk), Arc::new(life.clone()));
    let started = Broker::start_on(on, runs, Arc::new(Alone), options_at("data"));
    life.kill();
    started.is_ok()
}

#[test]
fn a_node_without_its_journal_does_not_give_up_a_sole_replica_that_has_just_moved_to_it() {
    let story = |cluster: Cluster| async move {
        let (shard, from) = cluster.with_scratch_queue().await;
        let to = (from + 1) % 3;
        assert!(starts_without_journal(&cluster, to));

        let (broker, since) = (cluster.broker(to), cluster.host.elapsed());
        broker
            .move_replica(shard, cluster.id(from), cluster.id(to))
            .await
            .unwrap();
        while cluster.voters(to, shard).contains(&cluster.id(from)) {
            cluster.wait_long(since, "it has moved").await;
        }

        assert!(!starts_without_journal(&cluster, to));
    };
    live(164, |_| {}, story);
}

#[test]
fn a_node_without_its_journal_does_not_give_up_the_last_of_three_replicas() {
    let story = |cluster: Cluster| async move {
        cluster.settles(&[0, 1, 2]).await;
        let (shard, since) = (ShardId::new(1), cluster.host.elapsed());
        cluster.broker(0).set_replication(1).await.unwrap();
        while cluster.voters(0, shard).len() > 1 {
            cluster.wait_long(since, "one replica is left").await;
        }
        cluster.host.sleep(ELECTION).await;

        let last = cluster.leader(shard, &[0, 1, 2]).await;
        assert!(!starts_without_journal(&cluster, last));
    };
    live(165, |_| {}, story);
}
