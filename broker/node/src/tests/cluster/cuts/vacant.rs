//! Tests of cuts while an added shard has lost its only replica.

use millrace_engine::catalogue::{DeletionPolicy, Removed};

use super::*;

/// A queue with a single replica that is deleted together with its resource.
fn scratch() -> Declared {
    queue_with(SINGLE, |queue| {
        queue.class.replication = Some(1);
        queue.deletion = DeletionPolicy::Delete;
    })
}

impl Cluster {
    /// Kills the node of `SINGLE`. Returns the shard, and the node that then leads the catalogue.
    async fn lose_single(&self) -> (ShardId, usize) {
        self.declare(vec![queue(FIRST), scratch()]).await;
        self.has_backups().await;
        let shard = self.shard(SINGLE);
        self.kill(self.leader(shard, &[0, 1, 2]).await);
        // The node does not count as absent yet when this returns.
        for founded in (0..=SHARDS).map(ShardId::new) {
            let leader = self.leader(founded, &self.alive()).await;
            for follower in self.alive().into_iter().filter(|it| *it != leader) {
                self.follows(follower, founded).await;
            }
        }
        self.host.sleep(20 * HOP).await;
        (shard, self.leader(ShardId::METADATA, &self.alive()).await)
    }

    /// Changes the catalogue, and does not wait for the data shards.
    async fn change_catalogue(&self, node: usize, upserts: Vec<Declared>, removals: Vec<Removed>) {
        let broker = self.broker(node);
        let base_revision = broker.catalogue().borrow().resources_revision();
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision,
            upserts,
            removals,
        };
        broker.apply_topology(delta).await.unwrap();
    }

    async fn delete_single(&self, node: usize) {
        let Declared { address, uid, .. } = scratch();
        let removals = vec![Removed { address, uid }];
        self.change_catalogue(node, Vec::new(), removals).await;
        self.host.sleep(20 * HOP).await;
    }
}

#[test]
fn a_lost_shard_is_awaited_and_then_left_out_with_the_name_of_its_queue() {
    live(731, STEADY, |cluster| async move {
        let (shard, node) = cluster.lose_single().await;
        let leader = cluster.leader(cluster.shard(FIRST), &cluster.alive()).await;
        cluster.publish(leader, FIRST, "kept").await.unwrap();

        let began = cluster.host.now();
        let absent = cluster.cut(node, SOON).await.unwrap().absent;
        assert_eq!(absent, [(shard, Some(format!("{SINGLE:?}")))].into());
        assert!(cluster.host.now() >= began + SOON / 3);

        cluster.delete_single(node).await;
        let cut = cluster.cut(node, SOON).await.unwrap();

        assert_eq!(cut.absent, [(shard, None)].into());
        let ids = cut.shards.iter().map(|it| it.shard().get());
        assert!(ids.eq(0..=shard.get()), "{cut:?}");
        let kept = frames(cluster.shard_in(&cut, FIRST)).await.unwrap();
        assert!(has(&kept, "kept"));
        let part = &cut.shards[shard.get() as usize];
        let state = Shard::restore(&part.state().await.unwrap()).unwrap();
        assert_eq!((state.id(), state.applied()), (shard, part.outline().index));
        assert!(part.outline().logs.is_empty() && !part.continues(cut.id));
    });
}

#[test]
fn a_lost_shard_is_named_if_it_gets_a_queue_during_the_cut() {
    live(732, STEADY, |cluster| async move {
        let (shard, node) = cluster.lose_single().await;
        cluster.delete_single(node).await;
        let other = cluster.alive().into_iter().find(|it| *it != node).unwrap();
        // The coordinator has looked at its view when the queue is declared, and shard 0 has not
        // paused yet.
        cluster.delay_calls(node, 50 * HOP);
        let declared = async {
            while cluster.kept_shards(other) == 0 {
                cluster.host.sleep(HOP).await;
            }
            let upserts = vec![scratch()];
            cluster.change_catalogue(node, upserts, Vec::new()).await;
        };

        let (cut, ()) = futures::join!(cluster.cut(other, SOON), declared);

        assert_eq!(cluster.shard(SINGLE), shard);
        assert_eq!(cut.unwrap().absent[&shard], Some(format!("{SINGLE:?}")));
    });
}

#[test]
fn a_new_queue_avoids_a_lost_shard_and_its_node_so_that_cuts_go_on() {
    for seed in 733..736 {
        live(seed, STEADY, |cluster| async move {
            let (lost, node) = cluster.lose_single().await;
            cluster.delete_single(node).await;
            cluster.host.sleep(2 * ELECTION).await;

            // More shards than nodes, so that one would be on each node.
            let names = [SINGLE, "queue/test/b", "queue/test/c"];
            let alone = |name| queue_with(name, |queue| queue.class.replication = Some(1));
            let upserts = names.map(alone).into();
            cluster.change_catalogue(node, upserts, Vec::new()).await;
            cluster.host.sleep(ELECTION).await;

            for name in names {
                assert_ne!(cluster.shard(name), lost);
                let leader = cluster.leader(cluster.shard(name), &cluster.alive()).await;
                cluster.publish(leader, name, "kept").await.unwrap();
            }
            let cut = cluster.cut(node, SOON).await.unwrap();
            let kept = frames(cluster.shard_in(&cut, SINGLE)).await.unwrap();
            assert!(has(&kept, "kept"));
        });
    }
}
