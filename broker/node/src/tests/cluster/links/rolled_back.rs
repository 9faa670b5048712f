//! A source returns to old disks without a restore, and outgrows its copies while the line is cut.

use super::exchanges::{DELAYED, DUE};
use super::state::PLANT;
use super::*;
use crate::tests::cluster::last_values::plant;

impl Site {
    fn disks(&self) -> [MemoryDisk; 3] {
        [0, 1, 2].map(|node| self.0.disk(node).duplicate())
    }

    /// Leaves the line cut.
    async fn returns_to(&self, disks: [MemoryDisk; 3], other: &Self) {
        other.synced().await;
        self.set(Fault::Cut);
        self.restarts_on(disks, other).await;
    }

    async fn restarts_on(&self, disks: [MemoryDisk; 3], other: &Self) {
        other.pass_seconds(3).await;
        (0..3).for_each(|node| self.0.kill(node));
        for (node, disk) in disks.into_iter().enumerate() {
            self.0.members()[node].disk = disk;
            self.0.start(node);
            self.0.broker(node).run_links(Arc::new(other.clone()));
        }
        other.pass_seconds(10).await;
    }

    async fn publish_each(&self, texts: &[&str]) {
        for text in texts {
            for to in [TOPIC, JOBS] {
                self.publish(to, text).await.unwrap();
            }
        }
    }

    async fn shows_replaced(&self) {
        let all = [TOPIC, JOBS, BOUND];
        self.shows(|it| (all.iter()).all(|of| shown(it, of).state() == State::SourceReplaced))
            .await;
    }
}

#[test]
fn a_source_that_has_outgrown_its_copies_is_not_followed_until_they_are_discarded() {
    sites(91, |east, west| async move {
        west.follows().await;
        let disks = east.disks();
        east.publish_each(&["lost"]).await;
        let copied = east.records().await;
        east.returns_to(disks, &west).await;
        east.publish_each(&["3", "4"]).await;
        east.pass_seconds(5).await;
        east.set(Fault::None);

        west.shows_replaced().await;
        assert_eq!(west.records().await, copied);
        west.discards(&[TOPIC, JOBS, BOUND]).await;

        west.shows(|it| it.trouble().is_none()).await;
        west.takes_over().await;
        assert_eq!(west.records().await, east.records().await);
        assert_eq!(west.take(JOBS).await, ["1", "2", "3", "4"]);
        assert_eq!(west.take(BOUND).await, ["1", "2", "3", "4"]);
    });
}

#[test]
fn a_source_with_equal_ends_is_found_also_if_the_copy_has_no_message_left() {
    sites(92, |east, west| async move {
        west.follows().await;
        let disks = east.disks();
        east.publish_each(&["lost"]).await;
        for _ in 0..3 {
            east.accept_one(JOBS).await;
        }
        east.returns_to(disks, &west).await;
        east.publish_each(&["3"]).await;
        east.pass_seconds(5).await;
        east.set(Fault::None);

        west.shows_replaced().await;

        east.publish_each(&["4", "5"]).await;
        east.take(JOBS).await;
        west.pass_seconds(30).await;
        west.shows_replaced().await;
        assert!(west.promote(Mode::Planned).await.is_err());
    });
}

#[test]
fn delayed_messages_at_offsets_that_were_given_before_stop_the_link_until_the_restore() {
    sites(93, |east, west| async move {
        east.declare_delayed().await;
        west.follows().await;
        let disks = east.disks();
        east.delay(&[300_000]).await.unwrap();
        east.returns_to(disks, &west).await;
        east.delay(&[200_000, 210_000]).await.unwrap();
        east.set(Fault::None);

        west.shows(|it| it.problem.contains("run `millrace restore` there"))
            .await;
        east.renumbers().await;
        west.shows(|it| shown(it, DELAYED).state() == State::SourceReplaced)
            .await;
        let saved = west.discards(&[DELAYED, DUE, TOPIC, JOBS, BOUND]).await;

        assert_eq!(saved, ["300000 delayed"]);
        west.shows(|it| it.trouble().is_none()).await;
        west.takes_over().await;
        west.pass_seconds(300).await;
        assert_eq!(west.take(DUE).await, ["200000", "210000"]);
    });
}

#[test]
fn a_source_that_only_restarts_and_goes_on_is_followed() {
    sites(94, |east, west| async move {
        east.declare_delayed().await;
        east.delay(&[200_000]).await.unwrap();
        west.follows().await;
        east.returns_to(east.disks(), &west).await;
        east.accept_one(JOBS).await;
        east.publish_each(&["3"]).await;
        east.set(Fault::None);

        west.synced().await;
        west.takes_over().await;

        assert_eq!(west.take(JOBS).await, ["2", "3"]);
    });
}

#[test]
fn acks_trims_and_missing_groups_of_a_shorter_source_take_nothing_from_the_copies() {
    sites(95, |east, west| async move {
        west.follows().await;
        let (disks, group) = (east.disks(), GroupName::new("shop", "readers").unwrap());
        east.publish_each(&["lost", "lost", "lost"]).await;
        east.commit_first(&group).await;
        let copied = east.records().await;
        east.returns_to(disks, &west).await;
        east.publish_each(&["3", "4"]).await;
        for _ in 0..3 {
            east.accept_one(JOBS).await;
        }
        let (topic, before) = (address(TOPIC), Some(Offset::new(3)));
        east.broker().trim(&topic, 0, before).await.unwrap();
        east.set(Fault::None);

        west.shows_replaced().await;
        west.pass_seconds(10).await;
        west.promote(Mode::Forced).await.unwrap();

        assert_eq!(west.records().await, copied);
        assert_eq!(west.take(JOBS).await, ["1", "2", "lost", "lost", "lost"]);
        assert_eq!(west.find_group(&group).await, Ok(()));
    });
}

/// The source has taken the records 3 and 4 at the offsets 2 and 3, which the standby never got.
async fn fails_back_after_a_forced_promotion(east: Site, west: Site, is_restored: bool) {
    west.follows().await;
    let disks = east.disks();
    east.publish_each(&["lost"]).await;
    east.returns_to(disks, &west).await;
    east.publish_each(&["3", "4"]).await;
    east.pass_seconds(5).await;
    east.set(Fault::None);
    west.shows_replaced().await;
    if is_restored {
        east.renumbers().await;
    }
    west.promote(Mode::Forced).await.unwrap();

    east.follows().await;

    let status = east.synced().await;
    let topic = shown(&status, TOPIC);
    let is_named = (topic.only_here.iter()).any(|it| it.start <= 2 && it.end >= 4);
    assert_eq!(topic.state(), State::Diverged);
    assert!(is_named, "{topic:?}");
}

#[test]
fn the_way_back_names_what_the_source_has_taken_since_it_went_back() {
    sites(105, |east, west| {
        fails_back_after_a_forced_promotion(east, west, false)
    });
}

#[test]
fn the_way_back_names_what_the_source_has_taken_before_a_late_restore() {
    sites(106, |east, west| {
        fails_back_after_a_forced_promotion(east, west, true)
    });
}

#[test]
fn a_queue_outside_the_link_repeats_nothing_on_the_way_back_to_old_disks() {
    sites(109, |east, west| async move {
        west.follows_only("shop/*").await;
        let disks = east.disks();
        east.publish(TOPIC, "3").await.unwrap();
        east.returns_to(disks, &west).await;
        west.promote(Mode::Forced).await.unwrap();
        east.follows_only("shop/*").await;

        east.discards(&[TOPIC]).await;

        east.pass_seconds(60).await;
        assert_eq!(east.take(BOUND).await, ["1", "2", "3"]);
    });
}

#[test]
fn acks_at_offsets_that_were_given_before_wait_for_the_comparison() {
    for seed in 96..100 {
        sites(seed, |east, west| async move {
            west.follows().await;
            let disks = east.disks();
            east.publish(JOBS, "lost").await.unwrap();
            east.publish(JOBS, "lost").await.unwrap();
            east.returns_to(disks, &west).await;
            for text in ["3", "4"] {
                east.publish(JOBS, text).await.unwrap();
                east.accept_one(JOBS).await;
            }
            east.accept_one(JOBS).await;
            east.set(Fault::None);

            west.shows(|it| shown(it, JOBS).state() == State::SourceReplaced)
                .await;
            west.synced().await;
            west.promote(Mode::Forced).await.unwrap();

            assert_eq!(west.take(JOBS).await, ["1", "2", "lost", "lost"]);
        });
    }
}

#[test]
fn last_values_are_kept_until_they_are_saved() {
    sites(100, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        east.0.keep(0, ["kept=old"]).await;
        west.follows_all_topics().await;
        let disks = east.disks();
        east.0.keep(0, ["kept=new", "only=1"]).await;
        east.publish(JOBS, "lost").await.unwrap();
        west.caught_up().await;
        east.returns_to(disks, &west).await;
        east.set(Fault::None);

        west.shows(|it| shown(it, JOBS).state() == State::SourceReplaced)
            .await;
        west.pass_seconds(10).await;
        let only_jobs = v1::DiscardLinkRequest {
            name: "dr".into(),
            addresses: vec![JOBS.into()],
            copy_anew: true,
        };
        let refusal = west.broker().discard_link(only_jobs).await.unwrap_err();
        let saved = west.discards(&[JOBS, PLANT]).await;

        assert!(refusal.message.contains(PLANT), "{refusal:?}");
        assert_eq!(saved, ["1 retained", "new retained"]);
        west.shows(|it| it.trouble().is_none()).await;
        west.takes_over().await;
        assert_eq!(west.0.values(0, "#").await, ["kept=old"]);
    });
}

/// The standby has a queue outside the link, and sees the source before it is restored.
async fn discards_beside_own_queue(east: Site, west: Site, early: &[&str], trims: bool) {
    west.follows_only("shop/*").await;
    west.0.declare(vec![bound(BOUND, TOPIC, "#")]).await;
    east.publish(TOPIC, "3").await.unwrap();
    let disks = east.disks();
    for _ in 0..3 {
        east.publish(TOPIC, "lost").await.unwrap();
    }
    if trims {
        west.synced().await;
        let (topic, before) = (address(TOPIC), Some(Offset::new(4)));
        east.broker().trim(&topic, 0, before).await.unwrap();
        west.pass_seconds(5).await;
    }
    east.returns_to(disks, &west).await;
    let mut expected = west.take(BOUND).await;
    let first = west.records().await[0].0;
    assert_eq!(first, if trims { 4 } else { 0 });
    east.set(Fault::None);
    west.shows(|it| shown(it, TOPIC).state() == State::SourceReplaced)
        .await;
    for text in early {
        east.publish(TOPIC, text).await.unwrap();
    }
    east.renumbers().await;
    east.publish(TOPIC, "new").await.unwrap();

    west.discards(&[TOPIC]).await;

    west.pass_seconds(60).await;
    assert!(expected.ends_with(&["3", "lost", "lost", "lost"].map(String::from)));
    expected.extend(early.iter().chain(&["new"]).map(ToString::to_string));
    assert_eq!(west.take(BOUND).await, expected);
}

#[test]
fn a_queue_outside_the_link_repeats_nothing_after_the_restore() {
    sites(101, |east, west| {
        discards_beside_own_queue(east, west, &[], false)
    });
}

#[test]
fn a_queue_outside_the_link_gets_what_was_published_before_the_restore() {
    sites(102, |east, west| {
        discards_beside_own_queue(east, west, &["4", "5", "6", "7"], false)
    });
}

#[test]
fn a_queue_outside_the_link_repeats_nothing_that_was_trimmed_after_the_snapshot() {
    sites(103, |east, west| {
        discards_beside_own_queue(east, west, &["4"], true)
    });
}

#[test]
fn a_queue_outside_the_link_gets_what_a_second_restore_brings_back() {
    sites(107, |east, west| async move {
        west.follows_only("shop/*").await;
        west.0.declare(vec![bound(BOUND, TOPIC, "#")]).await;
        let older = east.disks();
        east.set(Fault::Cut);
        east.publish(TOPIC, "3").await.unwrap();
        east.pass_seconds(1).await;
        let newer = east.disks();

        for (disks, text) in [(older, "4"), (newer, "5")] {
            east.set(Fault::Cut);
            east.restarts_on(disks, &west).await;
            east.renumbers().await;
            east.publish(TOPIC, text).await.unwrap();
            east.set(Fault::None);
            west.shows(|it| shown(it, TOPIC).state() == State::SourceReplaced)
                .await;
            west.discards(&[TOPIC]).await;
            west.pass_seconds(60).await;
        }

        assert_eq!(west.take(BOUND).await, ["1", "2", "4", "3", "5"]);
    });
}

async fn fails_back_before_the_rollback_is_noticed(east: Site, west: Site, taken: &[&str]) {
    west.follows_only("shop/*").await;
    let disks = east.disks();
    east.publish(TOPIC, "lost").await.unwrap();
    east.returns_to(disks, &west).await;
    for text in taken {
        east.publish(TOPIC, text).await.unwrap();
    }
    west.promote(Mode::Forced).await.unwrap();

    east.follows_only("shop/*").await;

    let status = east.synced().await;
    let topic = shown(&status, TOPIC);
    assert_eq!(topic.state(), State::Diverged);
    assert!(topic.only_here.iter().any(|it| it.start <= 2), "{topic:?}");
    east.discards(&[TOPIC]).await;
    east.pass_seconds(60).await;
    let all = [&["1", "2"][..], taken, &["lost"]].concat();
    assert_eq!(east.take(BOUND).await, all);
}

#[test]
fn the_way_back_finds_an_unnoticed_rollback_at_the_same_end() {
    sites(110, |east, west| {
        fails_back_before_the_rollback_is_noticed(east, west, &["3"])
    });
}

#[test]
fn the_way_back_finds_an_unnoticed_rollback_of_a_longer_log() {
    sites(111, |east, west| {
        fails_back_before_the_rollback_is_noticed(east, west, &["3", "4"])
    });
}

/// The old side returns to disks from before a planned promotion, and gives the offset 2 again.
async fn forgets_a_planned_promotion(east: &Site, west: &Site, taken: &[&str]) {
    west.follows().await;
    let disks = east.disks();
    east.publish_each(&["lost"]).await;
    west.takes_over().await;
    east.restarts_on(disks, west).await;
    east.publish_each(taken).await;
}

async fn fails_back_with_new_copies(east: Site, west: Site, jobs: &[&str]) {
    east.follows().await;

    let status = east.synced().await;
    for address in [TOPIC, JOBS, BOUND] {
        assert_eq!(shown(&status, address).state(), State::Diverged);
    }
    let topic = shown(&status, TOPIC);
    assert!(topic.only_here.iter().any(|it| it.start <= 2), "{topic:?}");
    east.discards(&[TOPIC, JOBS, BOUND]).await;
    east.shows(|it| it.trouble().is_none()).await;
    east.takes_over().await;
    assert_eq!(east.records().await, west.records().await);
    assert_eq!(east.take(JOBS).await, jobs);
}

#[test]
fn the_way_back_from_a_planned_promotion_finds_a_rollback_of_a_longer_log() {
    sites(112, |east, west| async move {
        forgets_a_planned_promotion(&east, &west, &["3", "4"]).await;
        fails_back_with_new_copies(east, west, &["1", "2", "lost"]).await;
    });
}

#[test]
fn the_way_back_finds_a_rollback_at_the_same_end_if_the_new_side_has_emptied_a_queue() {
    sites(113, |east, west| async move {
        forgets_a_planned_promotion(&east, &west, &["3"]).await;
        for _ in 0..3 {
            west.accept_one(JOBS).await;
        }
        fails_back_with_new_copies(east, west, &[]).await;
    });
}

#[test]
fn the_way_back_finds_a_rollback_at_the_same_end_if_the_old_side_has_emptied_a_queue() {
    sites(114, |east, west| async move {
        forgets_a_planned_promotion(&east, &west, &["3"]).await;
        for _ in 0..3 {
            east.accept_one(JOBS).await;
        }
        fails_back_with_new_copies(east, west, &["1", "2", "lost"]).await;
    });
}

#[test]
fn the_way_back_from_a_reclaimed_promotion_is_no_rollback() {
    sites(115, |east, west| async move {
        west.follows().await;
        west.takes_over().await;
        west.pass_seconds(3).await;
        let reclaimed = east.broker().reclaim_demoted(spec("", "shop/*")).await;
        assert_eq!(reclaimed, Ok(3));
        for _ in 0..2 {
            west.accept_one(JOBS).await;
        }
        west.publish_each(&["3"]).await;
        let (topic, before) = (address(TOPIC), Some(Offset::new(2)));
        west.broker().trim(&topic, 0, before).await.unwrap();

        east.follows().await;
        east.takes_over().await;

        assert_eq!(east.take(JOBS).await, ["3"]);
    });
}

/// The old side removes a job and a record that the new side still has, and publishes nothing.
async fn fails_back_with_what_the_old_side_has_removed(east: Site, west: Site) {
    east.accept_one(JOBS).await;
    let (topic, before) = (address(TOPIC), Some(Offset::new(1)));
    east.broker().trim(&topic, 0, before).await.unwrap();

    east.follows().await;

    let status = east.synced().await;
    let diverged = [TOPIC, JOBS, BOUND].map(|it| shown(&status, it).state() == State::Diverged);
    assert_eq!(diverged, [true, true, false]);
    east.discards(&[TOPIC, JOBS]).await;
    east.shows(|it| it.trouble().is_none()).await;
    east.takes_over().await;
    assert_eq!(east.records().await, west.records().await);
    assert_eq!(east.take(JOBS).await, ["1", "2"]);
    assert_eq!(east.take(BOUND).await, ["1", "2"]);
}

#[test]
fn the_way_back_finds_what_the_old_side_has_removed_after_a_rollback() {
    sites(116, |east, west| async move {
        west.follows().await;
        let disks = east.disks();
        west.takes_over().await;
        east.restarts_on(disks, &west).await;
        fails_back_with_what_the_old_side_has_removed(east, west).await;
    });
}

#[test]
fn the_way_back_finds_what_the_old_side_has_removed_after_a_reclaim() {
    sites(117, |east, west| async move {
        west.follows().await;
        west.takes_over().await;
        west.pass_seconds(3).await;
        let reclaimed = east.broker().reclaim_demoted(spec("", "shop/*")).await;
        assert_eq!(reclaimed, Ok(3));
        fails_back_with_what_the_old_side_has_removed(east, west).await;
    });
}

/// A new topic at the old side gets the next log, which a topic of the new side had there before.
#[test]
fn no_two_topics_have_one_kafka_id_after_the_way_back_from_a_rollback() {
    const LOST: [&str; 2] = ["topic/shop/first", "topic/shop/second"];
    const NEW: [&str; 3] = ["topic/own/a", "topic/own/b", "topic/own/c"];
    sites(118, |east, west| async move {
        west.follows_only("shop/*").await;
        let disks = east.disks();
        let others = vec![topic("topic/other/wide", 2)];
        for objects in [vec![topic(LOST[0], 1)], others, vec![topic(LOST[1], 1)]] {
            east.0.declare(objects).await;
        }
        west.shows(|it| it.objects.iter().any(|it| it.address == LOST[1]))
            .await;
        west.takes_over().await;
        east.restarts_on(disks, &west).await;

        east.0.declare(vec![topic(NEW[0], 1)]).await;
        east.follows_only("shop/*").await;
        east.takes_over().await;
        east.0
            .declare(vec![topic(NEW[1], 1), topic(NEW[2], 1)])
            .await;

        let view = east.broker().catalogue().borrow().clone();
        let ids = LOST.iter().chain(&NEW).map(|name| {
            let topic = view.lookup(&address(name)).unwrap();
            let own = ("east".to_owned(), topic.partitions()[0].1);
            (topic.ancestor).map_or(own, |it| (it.cluster.clone(), it.log))
        });
        let ids = std::collections::BTreeSet::from_iter(ids);
        assert_eq!(ids.len(), 5, "{ids:?}");
    });
}

#[test]
fn last_values_are_copied_while_all_logs_are_stopped() {
    sites(104, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        west.follows_all_topics().await;
        east.renumbers().await;
        west.shows_replaced().await;

        east.0.keep(0, ["kept=new"]).await;
        west.pass_seconds(10).await;
        west.promote(Mode::Forced).await.unwrap();

        assert_eq!(west.0.values(0, "#").await, ["kept=new"]);
    });
}
