//! Tests of the replicas that keep shards for a cut: which are chosen, and when they let go.

use super::*;

const RESERVE: u64 = 1 << 20;

#[test]
fn a_shard_on_another_node_is_read_in_pieces_long_after_the_cut() {
    live(721, STEADY, |cluster| async move {
        cluster.declare(vec![single()]).await;
        cluster.has_backups().await;
        let owner = cluster.leader(cluster.shard(SINGLE), &[0, 1, 2]).await;
        let (patient, doomed) = ((owner + 1) % 3, (owner + 2) % 3);
        let large = "x".repeat(800_000);
        for _ in 0..4 {
            cluster.publish(owner, SINGLE, &large).await.unwrap();
        }
        let cut = cluster.cut(patient, SOON).await.unwrap();
        let abandoned = cluster.cut(doomed, SOON).await.unwrap();
        let part = cluster.shard_in(&cut, SINGLE).clone();
        assert_eq!(
            (part.keeper(), cluster.kept_shards(owner)),
            (cluster.id(owner), 2)
        );

        cluster.kill(doomed);
        drop((cut, abandoned));
        cluster.host.sleep(Duration::from_secs(61)).await;
        assert_eq!(
            (cluster.kept_shards(owner), cluster.kept_shards(patient)),
            (1, 0)
        );

        cluster.isolate(owner);
        let back = async {
            cluster.host.sleep(PAUSE_MAX).await;
            cluster.join(owner);
        };
        let (frames, ()) = futures::join!(frames(&part), back);
        assert!(frames.unwrap().len() > 4 * large.len());
        drop(part);
        cluster.host.sleep(5 * HOP).await;
        assert_eq!(cluster.kept_shards(owner), 0);
    });
}

#[test]
fn a_keeper_that_has_restarted_says_so() {
    live(722, STEADY, |cluster| async move {
        cluster.declare(vec![single()]).await;
        cluster.has_backups().await;
        let owner = cluster.leader(cluster.shard(SINGLE), &[0, 1, 2]).await;
        let cut = cluster.cut((owner + 1) % 3, SOON).await.unwrap();
        let part = cluster.shard_in(&cut, SINGLE);

        cluster.kill(owner);
        cluster.start(owner);

        let refusal = part.state().await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::ShardUnavailable);
        let text = format!(
            "node {}: shard {} is no longer kept",
            part.keeper(),
            part.shard()
        );
        assert!(refusal.message.starts_with(&text), "{refusal}");
    });
}

#[test]
fn a_keeper_lets_go_before_publishers_are_refused_and_the_next_cut_finds_another() {
    let reserve = |options: &mut NodeOptions| {
        STEADY(options);
        options.disk_reserve_bytes = RESERVE;
    };
    live(723, reserve, |cluster| async move {
        cluster.two_queues().await;
        cluster.publish(1, FIRST, "kept").await.unwrap();
        let cut = cluster.cut(1, SOON).await.unwrap();
        let disk = cluster.disk(1);
        disk.set_capacity(Some(1 << 40));
        let free = millrace_storage::Disk::free_bytes(&disk, Path::new("data")).unwrap();

        disk.set_capacity(Some((1 << 40) - free + RESERVE + RESERVE / 4));
        cluster.host.sleep(4 * PAUSE_MAX).await;

        let refusal = frames(cluster.shard_in(&cut, FIRST)).await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::DiskFull);
        cluster.publish(1, FIRST, "taken").await.unwrap();
        let next = cluster.cut(1, SOON).await.unwrap();
        assert!(next.shards.iter().all(|it| it.keeper() != cluster.id(1)));
        assert!(has(
            &frames(cluster.shard_in(&next, FIRST)).await.unwrap(),
            "taken"
        ));
    });
}

#[test]
fn disks_that_are_all_short_or_full_are_backed_up() {
    let reserve = |options: &mut NodeOptions| {
        STEADY(options);
        options.disk_reserve_bytes = RESERVE;
    };
    live(729, reserve, |cluster| async move {
        cluster.two_queues().await;
        cluster.publish(1, FIRST, "kept").await.unwrap();
        for left in [RESERVE + RESERVE / 3, RESERVE - RESERVE / 8] {
            for disk in [0, 1, 2].map(|node| cluster.disk(node)) {
                disk.set_capacity(Some(1 << 40));
                let free = millrace_storage::Disk::free_bytes(&disk, Path::new("data")).unwrap();
                disk.set_capacity(Some((1 << 40) - free + left));
            }
            cluster.host.sleep(4 * PAUSE_MAX).await;
            let cut = cluster.cut(1, SOON).await.unwrap();
            cluster.host.sleep(4 * PAUSE_MAX).await;
            assert!(has(
                &frames(cluster.shard_in(&cut, FIRST)).await.unwrap(),
                "kept"
            ));
        }
    });
}

#[test]
fn a_draining_node_coordinates_no_cut_and_ends_although_it_keeps_shards() {
    live(724, STEADY, |cluster| async move {
        cluster.two_queues().await;
        let cut = cluster.cut(1, SOON).await.unwrap();
        cluster.pause(1, cluster.shard(FIRST)).await.unwrap();

        cluster.broker(1).drain().await;

        assert_eq!(cluster.kept_shards(1), 0);
        assert!(cut.shards[0].state().await.is_err());
        let refusal = cluster.cut(1, SOON).await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::Draining);
        cluster.cut(0, SOON).await.unwrap();
    });
}

#[test]
fn a_keeper_lets_go_of_a_replica_before_its_successor_gets_the_names_of_its_files() {
    live(725, STEADY, |cluster| async move {
        cluster.two_queues().await;
        let cut = cluster.cut(2, SOON).await.unwrap();
        let broker = cluster.broker(2);
        let slot = broker.core.slots.owned(cluster.shard(FIRST));

        slot.quarantine("damaged".into());
        slot.inbox.send(Input::Roster);
        cluster.host.sleep(HOP).await;

        let refusal = cluster.shard_in(&cut, FIRST).state().await.unwrap_err();
        assert!(refusal.message.ends_with("is damaged"), "{refusal}");
        cluster.shard_in(&cut, SECOND).state().await.unwrap();
    });
}
