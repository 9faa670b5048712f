//! Tests of calls that arrive while a leader hands over: they wait for the next leader.

use millrace_engine::command::Settle;
use millrace_types::{Applied, ErrorCode};

use super::*;

const QUEUE: &str = "queue/test/orders";
const OTHER: &str = "queue/test/other";

impl Cluster {
    /// Begins to hand a shard over to the node after its leader. Returns the old leader, which
    /// takes no more commands.
    async fn begin_handover(&self, shard: ShardId) -> usize {
        let leader = self.leader(shard, &self.alive()).await;
        let (broker, heir) = (self.broker(leader), self.id((leader + 1) % 3));
        broker.core.hand_over_here(shard, heir).await.unwrap();
        leader
    }

    /// Publishes and receives a message, and returns the settlement that accepts it.
    async fn lease(&self, shard: ShardId) -> Vec<SettleTag> {
        let leader = self.leader(shard, &self.alive()).await;
        self.publish(leader, QUEUE, "one").await.unwrap();
        let delivered = self.collect(QUEUE, 1).await;
        vec![settle_tag(&delivered[0], Settle::Accept)]
    }
}

#[test]
fn any_node_settles_a_lease_during_a_handover() {
    for distance in 0..3 {
        live(
            61,
            |_| {},
            |cluster| async move {
                cluster.declare(vec![queue(QUEUE)]).await;
                let shard = cluster.shard(QUEUE);
                let tags = cluster.lease(shard).await;

                let old = cluster.begin_handover(shard).await;
                let asked = cluster.broker((old + distance) % 3);

                assert_eq!(asked.settle(None, tags).await, [Ok(())]);
            },
        );
    }
}

#[test]
fn any_node_changes_the_catalogue_during_a_handover() {
    for distance in 0..3 {
        live(
            62,
            |_| {},
            |cluster| async move {
                cluster.declare(vec![queue(QUEUE)]).await;
                let base_revision = cluster.broker(0).metadata().await.unwrap().revision;
                let delta = TopologyDelta {
                    cluster_id: None,
                    base_revision,
                    upserts: vec![queue(OTHER)],
                    removals: Vec::new(),
                };

                let old = cluster.begin_handover(ShardId::METADATA).await;
                let asked = cluster.broker((old + distance) % 3);
                asked.apply_topology(delta).await.unwrap();

                cluster.begin_handover(ShardId::METADATA).await;
                asked.drain_node(cluster.id(old)).await.unwrap();
            },
        );
    }
}

#[test]
fn without_a_majority_a_settlement_is_soon_refused_as_not_applied() {
    live(
        63,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            let shard = cluster.shard(QUEUE);
            let tags = cluster.lease(shard).await;
            let follower = (cluster.leader(shard, &[0, 1, 2]).await + 1) % 3;
            cluster.isolate(follower);
            let began = cluster.host.elapsed();

            let mut results = cluster.broker(follower).settle(None, tags).await;

            let refusal = results.remove(0).unwrap_err();
            assert_eq!(
                (refusal.code, refusal.applied),
                (ErrorCode::NotLeader, Applied::No)
            );
            assert!(cluster.host.elapsed() - began < Duration::from_secs(2));
        },
    );
}
