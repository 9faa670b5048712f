//! Tests of watchers and lanes while nodes die, are cut off, or stop.

use super::*;

/// About the lease on the view, with the time for a change of the catalogue.
const SKIPPED_WITHIN: Duration = Duration::from_millis(2_600);

impl Cluster {
    /// The leader of the catalogue, and the two other nodes.
    async fn leader_and_others(&self) -> [usize; 3] {
        self.has_live_level().await;
        let leader = self.leader(ShardId::METADATA, &[0, 1, 2]).await;
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }
}

#[test]
fn a_dead_node_delays_confirms_once_and_other_watchers_not_at_all() {
    let story = |cluster: Cluster| async move {
        let [leader, publisher, dying] = cluster.leader_and_others().await;
        let healthy = cluster.watch(leader, "a", Qos::AtLeastOnce).await;
        drop(cluster.watch(dying, "a", Qos::AtLeastOnce).await);
        cluster.kill(dying);

        let since = cluster.host.elapsed();
        let confirm = cluster.send_text(publisher, "1", Qos::AtLeastOnce).await;
        assert_eq!(text(&healthy.next().await.unwrap()), "1");
        assert!(cluster.host.elapsed() - since < HOP * 50);
        assert_eq!(confirm.await, Ok(true));
        assert!(cluster.host.elapsed() - since < SKIPPED_WITHIN);

        let since = cluster.host.elapsed();
        assert_eq!(
            cluster
                .send_text(publisher, "2", Qos::AtLeastOnce)
                .await
                .await,
            Ok(true)
        );
        assert!(cluster.host.elapsed() - since < HOP * 50);
        assert_eq!(cluster.listeners(publisher).len(), 1);
    };
    live(421, |_| {}, story);
}

#[test]
fn a_node_that_was_skipped_ends_its_watchers_with_qos_1_and_keeps_the_others() {
    let story = |cluster: Cluster| async move {
        let [leader, _, cut] = cluster.leader_and_others().await;
        let assured = cluster.watch(cut, "a", Qos::AtLeastOnce).await;
        let casual = cluster.watch(cut, "a", Qos::AtMostOnce).await;
        cluster.isolate(cut);
        assert_eq!(
            cluster
                .send_text(leader, "missed", Qos::AtLeastOnce)
                .await
                .await,
            Ok(false)
        );

        cluster.join(cut);
        let since = cluster.host.elapsed();
        while !cluster
            .send_text(leader, "later", Qos::AtLeastOnce)
            .await
            .await
            .unwrap()
        {
            cluster.wait(since, "the node listens again").await;
        }
        assert_eq!(waiting(&casual), ["later"]);
        assert_eq!(
            assured.try_next().unwrap_err().code,
            ErrorCode::ShardUnavailable
        );
    };
    live(422, |_| {}, story);
}

#[test]
fn a_batch_whose_answer_is_lost_arrives_once_and_a_short_cut_ends_nobody() {
    let story = |cluster: Cluster| async move {
        let [leader, _, cut] = cluster.leader_and_others().await;
        let watcher = cluster.watch(cut, "a", Qos::AtLeastOnce).await;
        let first = cluster.send_text(leader, "1", Qos::AtLeastOnce).await;
        assert_eq!(text(&watcher.next().await.unwrap()), "1");
        cluster.isolate(cut);
        let second = cluster.send_text(leader, "2", Qos::AtLeastOnce).await;
        cluster.host.sleep(Duration::from_millis(300)).await;
        cluster.join(cut);
        assert_eq!((first.await, second.await), (Ok(true), Ok(true)));
        assert_eq!(waiting(&watcher), ["2"]);
    };
    live(423, |_| {}, story);
}

#[test]
fn a_publisher_that_is_cut_off_confirms_nothing_and_removes_nobody() {
    let story = |cluster: Cluster| async move {
        let [leader, _, cut] = cluster.leader_and_others().await;
        let watcher = cluster.watch(leader, "a", Qos::AtLeastOnce).await;
        cluster
            .send_text(cut, "1", Qos::AtLeastOnce)
            .await
            .await
            .unwrap();
        cluster.isolate(cut);
        let mut confirm = cluster.send_text(cut, "2", Qos::AtLeastOnce).await;
        cluster.host.sleep(Duration::from_secs(8)).await;
        assert_eq!(confirm.now(), None);

        cluster.join(cut);
        assert_eq!(confirm.await, Ok(true));
        cluster.host.sleep(ELECTION).await;
        assert_eq!(waiting(&watcher), ["1", "2"]);
    };
    live(424, |_| {}, story);
}

#[test]
fn a_silent_node_does_not_hold_up_qos_0_for_the_others() {
    let story = |cluster: Cluster| async move {
        let [leader, other, cut] = cluster.leader_and_others().await;
        let healthy = cluster.watch(other, "a", Qos::AtMostOnce).await;
        let _silent = cluster.watch(cut, "a", Qos::AtMostOnce).await;
        cluster.isolate(cut);
        let since = cluster.host.elapsed();
        for _ in 0..50 {
            assert_eq!(
                cluster.send_large(leader, Qos::AtMostOnce).await.now(),
                Some(Ok(true))
            );
            healthy.next().await.unwrap();
        }
        assert!(cluster.host.elapsed() - since < Duration::from_millis(600));
        assert_eq!(cluster.broker(leader).live_figures().dropped, 18);
        while cluster.listeners(leader).len() > 1 {
            cluster.wait(since, "the silent node is removed").await;
        }
    };
    live(425, |_| {}, story);
}

#[test]
fn watchers_miss_nothing_when_the_leader_of_the_catalogue_dies() {
    let story = |cluster: Cluster| async move {
        let [leader, publisher, other] = cluster.leader_and_others().await;
        let watcher = cluster.watch(other, "a", Qos::AtLeastOnce).await;
        drop(cluster.watch(leader, "a", Qos::AtLeastOnce).await);
        for number in 0..20 {
            if number == 10 {
                cluster.kill(leader);
            }
            let text = number.to_string();
            let confirm = cluster.send_text(publisher, &text, Qos::AtLeastOnce);
            assert_eq!(confirm.await.await, Ok(true));
        }
        assert_eq!(waiting(&watcher), numbers(0..20));
    };
    live(426, |_| {}, story);
}

#[test]
fn a_node_that_starts_again_is_heard_and_gives_up_its_old_entry() {
    let story = |cluster: Cluster| async move {
        let [leader, _, restarting] = cluster.leader_and_others().await;
        let watcher = cluster.watch(leader, "a", Qos::AtLeastOnce).await;
        drop(cluster.watch(restarting, "a", Qos::AtLeastOnce).await);
        cluster
            .send_text(restarting, "before", Qos::AtLeastOnce)
            .await
            .await
            .unwrap();
        cluster.kill(restarting);
        cluster.start(restarting);
        cluster.has_live_level().await;

        cluster
            .send_text(restarting, "after", Qos::AtLeastOnce)
            .await
            .await
            .unwrap();
        assert_eq!(waiting(&watcher), ["before", "after"]);
        let since = cluster.host.elapsed();
        while cluster.listeners(leader).len() > 1 {
            cluster
                .send_text(leader, "m", Qos::AtLeastOnce)
                .await
                .await
                .unwrap();
            cluster.wait(since, "the old entry is removed").await;
        }
    };
    live(427, |_| {}, story);
}

#[test]
fn a_node_that_stops_gracefully_is_not_waited_for() {
    let story = |cluster: Cluster| async move {
        let [leader, _, leaving] = cluster.leader_and_others().await;
        let watcher = cluster.watch(leaving, "a", Qos::AtLeastOnce).await;
        cluster.broker(leaving).drain().await;
        assert_eq!(watcher.try_next().unwrap_err().code, ErrorCode::Draining);
        let mut confirm = cluster.send_text(leader, "m", Qos::AtLeastOnce).await;
        assert_eq!(confirm.now(), Some(Ok(false)));
    };
    live(428, |_| {}, story);
}

#[test]
fn a_flush_waits_for_qos_0_to_arrive_but_not_for_a_silent_node() {
    let story = |cluster: Cluster| async move {
        let [leader, other, cut] = cluster.leader_and_others().await;
        let healthy = cluster.watch(other, "a", Qos::AtMostOnce).await;
        let _silent = cluster.watch(cut, "a", Qos::AtMostOnce).await;
        cluster.isolate(cut);
        drop(cluster.send_text(leader, "last", Qos::AtMostOnce).await);
        let since = cluster.host.elapsed();
        let exchange = cluster.broker(leader).live_exchange(&address(EXCHANGE));
        exchange.flushed().await;
        assert_eq!(waiting(&healthy), ["last"]);
        assert!(cluster.host.elapsed() - since < Duration::from_millis(600));
    };
    live(429, |_| {}, story);
}
