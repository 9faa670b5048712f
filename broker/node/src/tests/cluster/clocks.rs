//! Expiry and timers across changes of leader and outages, while no clock is proven yet.

use millrace_engine::command::{Dedup, DedupId};

use super::*;

const QUEUE: &str = "queue/test/retries";
const TTL: Duration = Duration::from_secs(30);

impl Cluster {
    /// Lets time pass, in which the nodes tell each other their clocks, as their mesh does.
    async fn compare_clocks_for(&self, time: Duration) {
        for _ in 0..time.as_secs() {
            for from in self.alive() {
                let wall = self.broker(from).wall();
                let others = self.alive().into_iter().filter(|to| *to != from);
                others.for_each(|to| self.broker(to).heard_clock(self.id(from), wall));
            }
            self.host.sleep(Duration::from_secs(1)).await;
        }
    }

    /// Publishes a message that expires, and returns its shard.
    async fn publish_expiring(&self) -> ShardId {
        while self.broker(0).feature_level() < millrace_types::RULES_LEVEL {
            self.host.sleep(Duration::from_millis(10)).await;
        }
        let ttl_ms = u64::try_from(TTL.as_millis()).ok();
        let queue = queue_with(QUEUE, |queue| queue.rules.ttl_ms = ttl_ms);
        self.declare(vec![queue]).await;
        let shard = self.shard(QUEUE);
        let leader = self.leader(shard, &self.alive()).await;
        self.publish(leader, QUEUE, "again later").await.unwrap();
        shard
    }

    /// Publishes with a dedup id that is always the same.
    async fn publish_job(&self, text: &str) {
        let id = DedupId::of_message("job");
        let sent = Batch {
            dedup: Some(Dedup { id, age_ms: 0 }),
            ..batch(&[message(text, "")])
        };
        let leader = self.leader(self.shard(QUEUE), &self.alive()).await;
        let replies = self.broker(leader).publish(&address(QUEUE), vec![sent]);
        replies.await.remove(0).unwrap();
    }

    /// The numbers of ready and of overdue messages.
    async fn ready_and_overdue(&self, shard: ShardId) -> (u64, u64) {
        let leader = self.leader(shard, &self.alive()).await;
        let stats = self.broker(leader).stats(10).await.queues[&address(QUEUE)];
        (stats.ready, stats.overdue)
    }
}

#[test]
fn a_change_of_leader_holds_no_expired_message_back() {
    live(
        71,
        |_| {},
        |cluster| async move {
            let shard = cluster.publish_expiring().await;
            cluster.compare_clocks_for(TTL / 2).await;
            cluster.kill(cluster.leader(shard, &cluster.alive()).await);
            cluster.compare_clocks_for(TTL / 2 + TTL / 10).await;
            assert_eq!(cluster.ready_and_overdue(shard).await, (0, 0));
        },
    );
}

#[test]
fn an_outage_of_all_nodes_is_skipped_time_although_their_clocks_agree() {
    live(
        72,
        |_| {},
        |cluster| async move {
            let shard = cluster.publish_expiring().await;
            cluster.compare_clocks_for(TTL / 10).await;
            (0..3).for_each(|node| cluster.kill(node));
            cluster.host.sleep(TTL * 2).await;
            (0..3).for_each(|node| cluster.start(node));
            cluster.compare_clocks_for(TTL / 3).await;
            assert_eq!(cluster.ready_and_overdue(shard).await, (0, 1));
        },
    );
}

#[test]
fn the_dedup_window_of_an_idle_shard_goes_on_after_a_restart() {
    alone(73, |cluster| async move {
        let queue = queue_with(QUEUE, |queue| queue.dedup_ms = 60_000);
        cluster.declare(vec![queue]).await;
        cluster.publish_job("first").await;
        cluster.host.sleep(Duration::from_secs(50)).await;

        cluster.kill(0);
        cluster.host.sleep(Duration::from_secs(100)).await;
        cluster.start(0);
        cluster.host.sleep(ELECTION).await;
        cluster.publish_job("retry after the outage").await;
        cluster.host.sleep(Duration::from_secs(20)).await;
        cluster.publish_job("second").await;

        assert_eq!(cluster.take(0, QUEUE).await, ["first", "second"]);
    });
}

#[test]
fn the_lease_of_an_idle_shard_goes_on_after_a_change_of_leader() {
    live(
        74,
        |_| {},
        |cluster| async move {
            let queue = queue_with(QUEUE, |queue| queue.lease_ms = 60_000);
            cluster.declare(vec![queue]).await;
            let shard = cluster.shard(QUEUE);
            let leader = cluster.leader(shard, &cluster.alive()).await;
            cluster.publish(leader, QUEUE, "job").await.unwrap();
            assert_eq!(cluster.take(leader, QUEUE).await, ["job"]);
            cluster.host.sleep(Duration::from_secs(50)).await;

            cluster.kill(cluster.leader(shard, &cluster.alive()).await);
            assert_eq!(cluster.ready_and_overdue(shard).await, (0, 0));
            cluster.host.sleep(Duration::from_secs(20)).await;

            assert_eq!(cluster.ready_and_overdue(shard).await, (1, 0));
        },
    );
}

#[test]
fn an_idle_shard_writes_few_entries_for_a_long_timer_and_none_without_one() {
    alone(75, |cluster| async move {
        let queue = queue_with(QUEUE, |queue| queue.dedup_ms = 3_600_000);
        cluster.declare(vec![queue]).await;
        let shard = cluster.shard(QUEUE);
        cluster.host.sleep(SOON).await;
        for expected in [0, 2] {
            let before = cluster.applied(0, shard).await.get();
            cluster.host.sleep(Duration::from_secs(100)).await;
            assert_eq!(cluster.applied(0, shard).await.get() - before, expected);
            cluster.publish_job("job").await;
        }
    });
}
