//! Expiry across changes of leader and outages, while no clock is proven yet.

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
