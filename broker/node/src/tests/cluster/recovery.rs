//! Tests of a data shard that is recovered while the catalogue keeps its majority.

use super::*;
use crate::shards::worker::bereft::Recovery;

const QUEUE: &str = "queue/test/orders";

#[test]
fn a_shard_that_is_recovered_from_before_its_last_move_gets_its_voters_again() {
    let story = |cluster: Cluster| async move {
        cluster.declare(vec![queue(QUEUE)]).await;
        let all = [
            0,
            1,
            2,
            cluster.add(0, None).await,
            cluster.add(0, None).await,
        ];
        let since = cluster.host.elapsed();
        while cluster.voters(0, ShardId::METADATA).len() < all.len() {
            cluster.wait_long(since, "all vote for the catalogue").await;
        }
        cluster.settles(&all).await;
        let shard = cluster.shard(QUEUE);
        let votes = |through, node| cluster.voters(through, shard).contains(&cluster.id(node));
        let (there, free): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| votes(0, *it));
        let (&[survivor, lost, from], &[to, other]) = (&there[..], &free[..]) else {
            panic!("the shard is on {there:?}");
        };
        cluster.isolate(survivor);
        let leader = cluster.leader(shard, &[lost, from]).await;
        cluster
            .leader(ShardId::METADATA, &[lost, from, to, other])
            .await;
        for _ in 0..100 {
            cluster.publish(leader, QUEUE, "lost").await.unwrap();
        }
        let through = cluster.broker(other);
        let moved = through.move_replica(shard, cluster.id(from), cluster.id(to));
        moved.await.unwrap();
        let since = cluster.host.elapsed();
        while !votes(other, to) {
            cluster.wait_long(since, "it has moved").await;
        }
        cluster.kill(lost);
        cluster.kill(to);
        cluster.join(survivor);
        cluster.leader(ShardId::METADATA, &cluster.alive()).await;
        cluster.host.sleep(ELECTION).await;

        // The survivor takes `from` for a voter, but that has deleted its replica.
        let answering = [from, other].map(|node| (cluster.id(node), Vec::new()));
        let recovery = Recovery {
            answering: answering.into(),
            shards: Some(vec![shard]),
            at: through.wall(),
        };
        let mut too_early = recovery.clone();
        too_early.answering.insert(cluster.id(to), Vec::new());
        let refused = cluster.broker(survivor).recover(too_early).await;
        assert!(refused.unwrap_err().message.contains("lost no majority"));
        cluster.broker(survivor).recover(recovery).await.unwrap();
        for node in [lost, to] {
            through.cordon_node(cluster.id(node)).await.unwrap();
        }

        let since = cluster.host.elapsed();
        while !cluster.alive().into_iter().all(|node| votes(other, node)) {
            cluster.wait_long(since, "the three others vote").await;
        }
    };
    live(7, |_| {}, story);
}
