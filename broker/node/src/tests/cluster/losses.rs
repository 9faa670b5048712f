//! Tests of a replica that has lost data, while messages are published: it must not vote, and is
//! replaced by one with another id.

use std::path::PathBuf;

use millrace_types::ReplicaId;

use super::*;

const QUEUE: &str = "queue/test/orders";

/// The kind of file in which a test flips a bit.
#[derive(Clone, Copy)]
enum Rots {
    Journal,
    Checkpoint,
    Segment,
}

impl Cluster {
    /// Files in a directory of a node's disk whose names begin with `prefix`; the last one comes
    /// first.
    fn files_named(&self, node: usize, directory: &str, prefix: &str) -> Vec<PathBuf> {
        use millrace_storage::Disk as _;
        let directory = Path::new("data").join(directory);
        let mut names = self.disk(node).list(&directory).unwrap_or_default();
        names.retain(|name| name.starts_with(prefix) && !name.ends_with(".idx"));
        names.sort_by(|a, b| b.cmp(a));
        names.into_iter().map(|name| directory.join(name)).collect()
    }

    /// Flips a bit in one of a shard's files, on the disk of a stopped node.
    fn rot(&self, node: usize, shard: ShardId, what: Rots) {
        let disk = self.disk(node);
        let (path, at) = match what {
            Rots::Journal => self.frame_of_journal(node),
            Rots::Checkpoint => self.end_of(node, &format!("shards/{shard}"), "checkpoint-"),
            Rots::Segment => self.end_of(node, &format!("shards/{shard}/segments"), ""),
        };
        disk.corrupt(&path, at, 0x10).unwrap();
    }

    /// A position near the end of the newest file whose name begins with `prefix`.
    fn end_of(&self, node: usize, directory: &str, prefix: &str) -> (PathBuf, usize) {
        let files = self.files_named(node, directory, prefix);
        let path = files.first().expect("there is such a file").clone();
        let content = self.disk(node).content(&path).unwrap();
        let written = content.iter().rposition(|byte| *byte != 0).unwrap();
        (path, written - 10)
    }

    /// A position in the oldest journal file, in a frame of a batch that others follow.
    fn frame_of_journal(&self, node: usize) -> (PathBuf, usize) {
        let mut files = self.files_named(node, "journal", "");
        files.retain(|path| path.extension().is_some_and(|it| it == "journal"));
        let path = files.pop().expect("there is a journal");
        let content = self.disk(node).content(&path).unwrap();
        let batches = (4096..content.len()).step_by(512);
        let is_batch = |at: &usize| content[*at..].starts_with(b"MRBT");
        let batches: Vec<usize> = batches.filter(is_batch).collect();
        let batch = batches[batches.len() / 2];
        // Skip the header: 48 bytes and a list of shards.
        let shards = usize::from(content[batch + 44]);
        (path, batch + 48 + 4 * shards + 50)
    }

    /// Makes a node take a checkpoint of all applied entries of a shard.
    async fn covers(&self, node: usize, shard: ShardId) {
        let (since, applied) = (self.host.elapsed(), self.applied(node, shard).await);
        while self.broker(node).stats(0).await.shards[&shard].checkpoint < applied {
            self.broker(node).checkpoint();
            self.wait(since, "there is a checkpoint").await;
        }
    }

    /// Waits until a node has a new voting replica of a shard.
    async fn is_replaced(&self, node: usize, shard: ShardId, former: ReplicaId) {
        let since = self.host.elapsed();
        let other = (node + 1) % 3;
        loop {
            let now = self.broker(node).core.disk.data_dir.replica(shard);
            let votes = self.voters(other, shard).contains(&self.id(node));
            if votes && now.is_some_and(|now| now != former) {
                return;
            }
            self.wait_long(since, "it is replaced").await;
        }
    }

    fn replica(&self, node: usize, shard: ShardId) -> ReplicaId {
        let dir = &self.broker(node).core.disk.data_dir;
        dir.replica(shard).unwrap()
    }
}

/// Damages a shard on a follower's disk, waits for the replica's replacement, and then kills the
/// leader.
fn a_follower_loses(seed: u64, shard: Option<ShardId>, what: Rots) {
    let quick = |options: &mut NodeOptions| options.scrub_bytes_per_second = 1 << 20;
    live(seed, quick, move |cluster| async move {
        cluster.declare(vec![queue(QUEUE)]).await;
        cluster.settles(&[0, 1, 2]).await;
        let load = cluster.load(QUEUE);
        load.goes_on(20).await;
        let shard = shard.unwrap_or_else(|| cluster.shard(QUEUE));
        let leader = cluster.leader(shard, &[0, 1, 2]).await;
        let follower = (leader + 1) % 3;
        cluster.catches_up(follower, leader, shard).await;
        let former = cluster.replica(follower, shard);
        if !matches!(what, Rots::Journal) {
            cluster.covers(follower, shard).await;
        }
        cluster.kill(follower);
        load.goes_on(20).await;
        cluster.rot(follower, shard, what);
        cluster.start(follower);

        cluster.is_replaced(follower, shard, former).await;
        cluster.settles(&[0, 1, 2]).await;
        load.goes_on(20).await;
        // The new replica must count as a voter.
        cluster.kill(leader);
        load.goes_on(20).await;
        load.check().await;
    });
}

/// A node starts with an earlier copy of its disk, so its replicas lose their votes before it is
/// connected. After they were replaced, another node stops, and the shards still need to have a
/// majority.
fn a_disk_is_rolled_back(seed: u64, led: bool) {
    live(
        seed,
        |_| {},
        move |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            cluster.settles(&[0, 1, 2]).await;
            let load = cluster.load(QUEUE);
            load.goes_on(20).await;
            let shard = cluster.shard(QUEUE);
            let leader = cluster.leader(shard, &[0, 1, 2]).await;
            let node = if led { leader } else { (leader + 1) % 3 };
            let copy = cluster.disk(node).duplicate();
            let former = [ShardId::METADATA, shard].map(|shard| cluster.replica(node, shard));
            load.goes_on(20).await;
            cluster.kill(node);
            load.goes_on(20).await;
            cluster.members()[node].disk = copy;
            cluster.isolate(node);
            cluster.start(node);
            cluster.broker(node).disown().await.unwrap();
            let damage = cluster.broker(node).core.slots.owned(shard).damage();
            assert!(damage.unwrap().contains("older"), "it does not vote");
            cluster.join(node);

            for (shard, former) in [ShardId::METADATA, shard].into_iter().zip(former) {
                cluster.is_replaced(node, shard, former).await;
            }
            cluster.settles(&[0, 1, 2]).await;
            load.goes_on(20).await;
            // The new replica must count as a voter.
            cluster.kill((node + 1) % 3);
            load.goes_on(20).await;
            load.check().await;
        },
    );
}

#[test]
fn a_follower_whose_disk_was_rolled_back_is_replaced() {
    a_disk_is_rolled_back(135, false);
}

#[test]
fn a_former_leader_whose_disk_was_rolled_back_is_replaced() {
    a_disk_is_rolled_back(136, true);
}

#[test]
fn what_a_majority_with_old_disks_has_is_kept_for_a_repair() {
    live(
        137,
        |_| {},
        |cluster| async move {
            cluster.declare(vec![queue(QUEUE)]).await;
            cluster.settles(&[0, 1, 2]).await;
            let shard = cluster.shard(QUEUE);
            for node in [0, 1] {
                let former = cluster.replica(node, shard);
                cluster.kill(node);
                cluster.isolate(node);
                cluster.start(node);
                cluster.broker(node).disown().await.unwrap();
                // The replica must not vote after a further restart, either.
                cluster.kill(node);
                cluster.start(node);
                cluster.join(node);
                assert_eq!(cluster.replica(node, shard), former);
            }
            let since = cluster.host.elapsed();
            while cluster.host.elapsed() < since + SOON {
                cluster.host.sleep(ELECTION).await;
                for node in [0, 1] {
                    let broker = cluster.broker(node);
                    assert!(broker.core.disk.data_dir.is_outdated(shard));
                    assert_ne!(broker.core.peers.leaders.get(shard), Led::Here);
                }
                assert!(cluster.leading(shard).is_none(), "one of three leads");
            }
        },
    );
}

#[test]
fn a_follower_with_a_damaged_checkpoint_is_replaced() {
    a_follower_loses(131, None, Rots::Checkpoint);
}

#[test]
fn a_follower_with_a_damaged_segment_is_replaced() {
    a_follower_loses(132, None, Rots::Segment);
}

#[test]
fn a_follower_with_a_damaged_journal_is_replaced() {
    a_follower_loses(133, None, Rots::Journal);
}

#[test]
fn a_node_whose_catalogue_is_damaged_learns_from_others_that_it_is_replaced() {
    a_follower_loses(134, Some(ShardId::METADATA), Rots::Checkpoint);
}

#[test]
fn the_only_founder_finds_the_others_without_its_catalogue() {
    alone(138, |cluster| async move {
        for _ in 0..2 {
            cluster.add(0, None).await;
        }
        cluster.settles(&[0, 1, 2]).await;
        let former = cluster.replica(0, ShardId::METADATA);
        cluster.isolate(0);
        cluster.broker(0).disown().await.unwrap();
        cluster.kill(0);
        cluster.start(0);
        cluster.join(0);
        let wall = cluster.broker(1).wall();
        cluster.broker(0).heard_clock(cluster.id(1), wall);

        cluster.is_replaced(0, ShardId::METADATA, former).await;
    });
}
