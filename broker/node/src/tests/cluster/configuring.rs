//! Tests that a shard gets its whole configuration, also if it refuses a part of it. A real shard
//! does that when its election or hand-over ends between two commands.

use std::cell::Cell;

use millrace_engine::command::Command;

use super::*;

thread_local! {
    /// Number of commands that configure a queue and are still to be refused. All nodes of a test
    /// run on one thread.
    static REFUSALS: Cell<u32> = const { Cell::new(0) };
}

/// Whether the running test wants this command to be refused.
pub(crate) fn is_refused(command: &Command) -> bool {
    matches!(command, Command::ConfigureQueue { .. })
        && REFUSALS.replace(REFUSALS.get().saturating_sub(1)) > 0
}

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
            REFUSALS.set(1);

            cluster
                .declare(names.iter().map(|name| queue(name)).collect())
                .await;

            assert_eq!(REFUSALS.get(), 0);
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
