//! Tests that a shard gets its whole configuration, also if it refuses a part of it. A real shard
//! does that when its election or hand-over ends between two commands.

use super::*;

/// Declares queues through node 0 while `leader` leads the data shards, and uses each queue.
fn declare_with_a_refusal(leader: usize) {
    live(
        1,
        |_| (),
        |cluster| async move {
            cluster.lead(0, ShardId::METADATA).await;
            for shard in (1..=SHARDS).map(ShardId::new) {
                cluster.lead(leader, shard).await;
            }
            let names = ["a", "b", "c", "d"].map(|name| format!("queue/test/{name}"));
            let core = Arc::clone(&cluster.broker(leader).core);
            *core.refused_configurations.lock() = 1;

            cluster
                .declare(names.iter().map(|name| queue(name)).collect())
                .await;

            assert_eq!(*core.refused_configurations.lock(), 0);
            for name in &names {
                cluster.publish(leader, name, "one").await.unwrap();
                let configured = cluster.broker(leader).describe(&address(name)).await;
                configured.unwrap();
            }
        },
    );
}

#[test]
fn a_queue_that_a_shard_of_this_node_has_refused_is_configured_again() {
    declare_with_a_refusal(0);
}

#[test]
fn a_queue_that_a_shard_of_another_node_has_refused_is_configured_again() {
    declare_with_a_refusal(1);
}
