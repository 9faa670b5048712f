//! A standby whose disk or quota is full. It has to follow what frees space at the source.

mod kafka;

use std::ops::Range;
use std::path::Path;

use millrace_engine::command::Change;
use millrace_engine::spec::{Compaction, Paused};
use millrace_storage::Disk as _;

use super::exchanges::{DELAYED, DUE};
use super::*;
use crate::tests::cluster::compaction::keyed;
use crate::tests::cluster::last_values::plant;

const RESERVE: u64 = 4 << 20;

/// Runs a test whose standby has a reserve from which it can borrow.
fn with_reserve<F: Future<Output = ()> + Send + 'static>(seed: u64, story: fn(Site, Site) -> F) {
    sites_with(seed, [|it| it.disk_reserve_bytes = RESERVE; 2], story);
}

impl Site {
    /// Leaves each disk a little less than its reserve, after it has given up its spare files.
    async fn reaches_reserve(&self) {
        (0..3).for_each(|node| self.0.disk(node).set_capacity(Some(0)));
        self.pass_seconds(8).await;
        self.lacks(self.broker().core.disk_reserve_bytes() / 16);
        self.pass_seconds(2).await;
        assert!((0..3).all(|node| self.0.broker(node).core.is_disk_short()));
    }

    /// Leaves each disk this much less than its reserve.
    fn lacks(&self, bytes: u64) {
        for node in 0..3 {
            let disk = self.0.disk(node);
            disk.set_capacity(None);
            let used = disk.capacity_bytes(Path::new("/")).unwrap()
                - disk.free_bytes(Path::new("/")).unwrap();
            let reserve = self.0.broker(node).core.disk_reserve_bytes();
            disk.set_capacity(Some(used + reserve - bytes));
        }
    }

    async fn compacts(&self, lag_ms_max: Option<u64>) {
        let settings = Compaction {
            lag_ms_max,
            ..Compaction::default()
        };
        let compacted = topic_with(TOPIC, 1, |spec| spec.compaction = Some(settings));
        self.0.declare(vec![compacted]).await;
    }

    /// Returns when the full disks have refused a third job.
    async fn fills_up_behind(&self, source: &Self) {
        self.follows().await;
        (0..3).for_each(|node| self.0.disk(node).set_capacity(Some(0)));
        self.synced().await;
        source.publish(JOBS, "3").await.unwrap();
        self.shows(|it| it.problem.contains("disk") && it.lag_messages == 1)
            .await;
    }

    /// Publishes each `KEY=VALUE` or `KEY` to the topic.
    async fn put(&self, texts: &[&str]) {
        let broker = self.0.broker(self.leader(TOPIC).await);
        for text in texts {
            let sent = vec![batch(&[keyed(text)])];
            let mut stored = broker.publish(&address(TOPIC), sent).await;
            stored.remove(0).unwrap();
        }
    }

    /// Publishes a value of this size to each key, or deletes the key.
    async fn put_all(&self, keys: Range<u32>, bytes: Option<usize>) {
        let value = bytes.map_or_else(String::new, |it| format!("={}", "x".repeat(it)));
        for key in keys {
            self.put(&[&format!("{key}{value}")]).await;
        }
    }

    async fn offsets(&self) -> Vec<u64> {
        Vec::from_iter(self.records().await.into_iter().map(|it| it.0))
    }
}

#[test]
fn a_message_that_the_standby_can_never_store_holds_up_no_ack() {
    sites(4, |east, west| async move {
        west.follows().await;
        east.set(Fault::TooLargeOf(JOBS));
        east.publish(JOBS, "3").await.unwrap();
        east.accept_one(JOBS).await;
        east.accept_one(BOUND).await;

        west.pass_seconds(40).await;

        let status = west.shows(|_| true).await;
        assert_eq!(shown(&status, JOBS).state(), State::Stopped);
        west.promote(Mode::Forced).await.unwrap();
        west.shows(|it| it.stage() == Stage::Promoted).await;
        assert_eq!(west.take(BOUND).await, ["2"]);
        assert_eq!(west.take(JOBS).await, ["2"]);
    });
}

#[test]
fn a_full_standby_keeps_the_old_values_of_keys_until_the_new_ones_fit() {
    sites(4, |east, west| async move {
        east.compacts(Some(4_000)).await;
        east.put(&["a=1", "b=1", "c=1"]).await;
        west.follows().await;
        east.set(Fault::QuotaOf(TOPIC));

        east.put(&["a=2", "b=2"]).await;

        west.pass_seconds(40).await;
        assert_eq!(east.offsets().await, [0, 1, 4, 5, 6]);
        assert_eq!(west.offsets().await, [0, 1, 2, 3, 4]);
        east.set(Fault::None);
        west.pass_seconds(20).await;
        west.takes_over().await;
        assert_eq!(west.records().await, east.records().await);
    });
}

#[test]
fn a_full_quota_takes_new_keys_that_come_before_the_records_that_make_room_for_them() {
    sites(4, |east, west| async move {
        east.compacts(Some(4_000)).await;
        east.put(&[&format!("a={}", "x".repeat(900))]).await;
        west.follows().await;
        east.set(Fault::QuotaOf(TOPIC));

        east.put(&[&format!("b={}", "x".repeat(300))]).await;
        west.pass_seconds(4).await;
        assert_eq!(west.offsets().await, [0, 1, 2]);
        east.put(&["a"]).await;

        west.pass_seconds(30).await;
        assert_eq!(west.offsets().await, [0, 1, 3, 4]);
    });
}

#[test]
fn a_full_disk_takes_the_records_that_replace_others_within_a_part_of_its_reserve() {
    with_reserve(4, |east, west| async move {
        east.compacts(None).await;
        east.put(&["a=1", "b=1", "c=1"]).await;
        west.follows().await;
        west.pass_seconds(25).await;
        west.reaches_reserve().await;

        east.put(&["a=2", "b"]).await;
        east.pass_seconds(1).await;
        for _ in 0..7 {
            east.accept_one(BOUND).await;
        }

        // The first pass comes too early for them.
        west.pass_seconds(65).await;
        assert_eq!(west.offsets().await, [0, 1, 4, 5, 6]);
        east.put(&[&format!("d={}", "x".repeat(900_000))]).await;
        west.pass_seconds(5).await;
        assert_eq!(west.offsets().await, [0, 1, 4, 5, 6]);
    });
}

fn small_disk(options: &mut NodeOptions) {
    (options.disk_reserve_bytes, options.journal.file_bytes) = (4 * RESERVE, 2 << 20);
    options.fit(0);
}

/// The source replaces all keys by more than fit, and later deletes some of these.
async fn replaces_all_keys(east: Site, west: Site, link: v1::LinkSpec) {
    east.compacts(Some(4_000)).await;
    east.put_all(0..24, Some(500_000)).await;
    let asked = v1::CreateLinkRequest {
        spec: Some(link),
        ..Default::default()
    };
    west.broker().create_link(asked).await.unwrap();
    west.synced().await;
    west.reaches_reserve().await;
    let old = west.offsets().await;
    assert_eq!(old.len(), 26);
    east.set(Fault::Cut);
    east.put_all(100..134, Some(500_000)).await;
    east.put_all(0..24, None).await;
    east.pass_seconds(10).await;
    east.set(Fault::None);

    west.pass_seconds(110).await;
    assert!(west.offsets().await.starts_with(&old));
    east.put_all(122..134, None).await;

    let until = west.0.host.elapsed() + Duration::from_secs(240);
    while west.offsets().await != east.offsets().await {
        assert!(west.0.host.elapsed() < until, "{:?}", west.offsets().await);
        west.pass_seconds(20).await;
    }
}

async fn follows_replaced_keys(east: Site, west: Site) {
    replaces_all_keys(east.clone(), west.clone(), spec("dr", "shop/*")).await;
    assert!(west.records().await == east.records().await);
}

#[test]
fn a_full_disk_gives_up_old_values_first_only_if_the_state_of_the_source_fits() {
    sites_with(4, [small_disk, small_disk], follows_replaced_keys);
}

#[test]
fn a_full_disk_gives_up_old_values_for_a_source_that_cannot_tell_its_size() {
    let older: fn(&mut NodeOptions) = |it| {
        small_disk(it);
        it.feature_level_max = 5;
    };
    sites_with(4, [older, small_disk], follows_replaced_keys);
}

#[test]
fn a_full_disk_gives_up_no_more_values_if_another_program_takes_the_freed_space() {
    sites_with(4, [small_disk, small_disk], |east, west| async move {
        east.compacts(Some(4_000)).await;
        east.put_all(0..20, Some(500_000)).await;
        west.follows().await;
        west.reaches_reserve().await;
        let other = west.clone();
        west.0.host.spawn(Box::pin(async move {
            loop {
                other.lacks(RESERVE + RESERVE / 16);
                other.0.host.sleep(Duration::from_millis(20)).await;
            }
        }));
        west.pass_seconds(2).await;

        east.put_all(0..20, None).await;

        west.pass_seconds(110).await;
        let left = west.offsets().await;
        assert_eq!((left.len(), left.last()), (15, Some(&21)));
        west.pass_seconds(190).await;
        assert_eq!(west.offsets().await, left);
    });
}

#[test]
fn a_full_quota_takes_the_records_of_a_source_that_cannot_tell_its_size() {
    let older: fn(&mut NodeOptions) = |it| it.feature_level_max = 5;
    sites_with(4, [older, |_| {}], |east, west| async move {
        east.compacts(Some(4_000)).await;
        east.put(&["a=1"]).await;
        west.follows().await;
        east.set(Fault::QuotaOf(TOPIC));

        east.put(&["a=2"]).await;

        west.pass_seconds(15).await;
        assert_eq!(west.offsets().await, [0, 1, 3]);
    });
}

#[test]
fn a_full_disk_takes_last_values_that_replace_others() {
    with_reserve(42, |east, west| async move {
        east.0.has_exchanges().await;
        east.0.declare(vec![plant()]).await;
        east.0.keep(0, ["a=first"]).await;
        west.follows_all_topics().await;
        west.reaches_reserve().await;

        for (sent, kept) in [("a=next", "a=next"), ("b=new", "a=next")] {
            east.0.keep(0, [sent]).await;
            west.pass_seconds(15).await;
            assert_eq!(west.0.values(0, "#").await, [kept]);
        }
    });
}

#[test]
fn a_queue_that_lacks_space_holds_on_to_its_topic_only_until_the_source_has_compacted_it() {
    sites(4, |east, west| async move {
        east.compacts(None).await;
        west.follows().await;
        east.set(Fault::QuotaOf(BOUND));

        east.put(&["a=1", "a=2", "a=3", "b=1"]).await;

        west.pass_seconds(75).await;
        assert_eq!(west.offsets().await, [0, 1, 2, 3, 4, 5]);
        west.pass_seconds(50).await;
        assert_eq!(east.offsets().await, [0, 1, 4, 5]);
        assert_eq!(west.offsets().await, [0, 1, 4, 5]);
        east.set(Fault::None);
        west.pass_seconds(20).await;
        west.takes_over().await;
        assert_eq!(west.take(BOUND).await, ["1", "2", "1", "2", "3", "1"]);
    });
}

#[test]
fn a_queue_that_lacks_space_keeps_its_position_if_the_source_has_compacted_little() {
    sites(4, |east, west| async move {
        east.compacts(Some(4_000)).await;
        west.follows().await;
        east.set(Fault::QuotaOf(BOUND));

        east.put(&["a=3", "a=4", "b=5", "c=6"]).await;

        west.pass_seconds(95).await;
        assert_eq!(east.offsets().await, [0, 1, 3, 4, 5]);
        west.promote(Mode::Forced).await.unwrap();
        west.pass_seconds(3).await;
        assert_eq!(west.take(BOUND).await, ["1", "2", "4", "5", "6"]);
    });
}

#[test]
fn delayed_messages_that_do_not_fit_are_counted() {
    sites(11, |east, west| async move {
        east.declare_delayed().await;
        east.delay(&[600_000]).await.unwrap();
        west.follows().await;
        east.set(Fault::QuotaOf(DELAYED));

        // More than one page.
        for _ in 0..5 {
            east.delay(&[600_000; 900]).await.unwrap();
        }

        let status = west.shows(|it| shown(it, DELAYED).stuck).await;
        assert_eq!(shown(&status, DELAYED).lag_messages, 4_500);
        assert_eq!(status.lag_messages, 4_500);
        east.set(Fault::None);
        assert_eq!(west.synced().await.lag_messages, 0);
    });
}

#[test]
fn a_full_disk_holds_back_acks_and_trims_only_until_the_status_names_what_is_missing() {
    sites(4, |east, west| async move {
        west.fills_up_behind(&east).await;
        let (broker, input) = (east.0.broker(east.leader(TOPIC).await), address(TOPIC));

        broker.trim(&input, 0, Some(Offset::new(1))).await.unwrap();
        east.accept_one(JOBS).await;
        east.accept_one(BOUND).await;

        west.pass_seconds(10).await;
        assert_eq!(west.records().await.len(), 2);
        west.shows(|it| shown(it, JOBS).stuck).await;
        let status = west.synced().await;
        assert_eq!(shown(&status, JOBS).lag_messages, 1);
        assert!(status.lag.unwrap().seconds >= 20, "{status:?}");
        west.pass_seconds(3).await;
        assert_eq!(west.records().await.len(), 1);
        let refusal = west.promote(Mode::Planned).await.unwrap_err();
        assert!(refusal.message.contains("disk"), "{refusal}");

        let status = west.promote(Mode::Forced).await.unwrap();
        assert_eq!(status.stage(), Stage::Promoted);
        assert_eq!(west.take(JOBS).await, ["2"]);
        assert_eq!(west.take(BOUND).await, ["2"]);
    });
}

#[test]
fn cursors_in_a_topic_that_lacks_space_go_to_the_end_of_its_copy_and_hold_up_no_trim() {
    sites(4, |east, west| async move {
        let paused = Change::Pause(Paused::Publishing);
        let (queue, topic) = (address(BOUND), address(TOPIC));
        let leader = async |of| east.0.broker(east.leader(of).await);
        east.pass_seconds(2).await;
        leader(BOUND).await.manage(&queue, paused).await.unwrap();
        east.publish(TOPIC, "3").await.unwrap();
        west.fills_up_behind(&east).await;
        east.publish(TOPIC, "4").await.unwrap();
        let resumed = Change::Pause(Paused::Nothing);
        leader(BOUND).await.manage(&queue, resumed).await.unwrap();
        east.pass_seconds(2).await;
        let group = GroupName::new("shop", "readers").unwrap();
        let cursors = vec![NewCursor {
            topic: topic.clone(),
            partition: 0,
            offset: Some(Offset::new(4)),
            text: String::new(),
        }];
        let broker = east.broker();
        broker.commit_cursors(&group, None, cursors).await.unwrap();

        let end_of_copy = Some(Offset::new(3));
        let broker = leader(TOPIC).await;
        broker.trim(&topic, 0, end_of_copy).await.unwrap();

        west.shows(|it| shown(it, TOPIC).stuck && shown(it, BOUND).stuck)
            .await;
        west.pass_seconds(15).await;
        assert_eq!(west.records().await.len(), 0);
        let coordinator = west.0.leader(group.shard(SHARDS), &[0, 1, 2]).await;
        let copied = west.0.broker(coordinator).group(&group).await.unwrap();
        assert_eq!(copied.group.cursors()[&topic][&0].offset, Offset::new(3));
    });
}

#[test]
fn what_has_waited_for_a_queue_makes_room_for_its_messages() {
    sites(37, |east, west| async move {
        east.declare_delayed().await;
        west.follows().await;
        east.pause_due(Paused::Publishing).await;
        east.delay(&[100]).await.unwrap();
        west.shows(|it| shown(it, DUE).stuck).await;
        west.synced().await;
        assert_eq!(west.sound_bodies().await, 1);
        east.set(Fault::QuotaOf(DUE));

        east.pause_due(Paused::Nothing).await;

        west.pass_seconds(30).await;
        assert_eq!(shown(&west.synced().await, DUE).lag_messages, 1);
        assert_eq!(west.sound_bodies().await, 0);
    });
}

#[test]
fn retention_goes_on_while_the_disk_is_full() {
    sites(4, |east, west| async move {
        let brief = topic_with(TOPIC, 1, |spec| spec.age_ms_max = Some(40_000));
        east.0.declare(vec![brief]).await;
        west.fills_up_behind(&east).await;
        assert_eq!(west.records().await.len(), 2);

        west.pass_seconds(50).await;

        assert_eq!(west.records().await.len(), 0);
    });
}

#[test]
fn retention_goes_on_while_no_round_ends() {
    sites(4, |east, west| async move {
        let short = topic_with(TOPIC, 1, |spec| spec.messages_max = Some(1));
        west.follows().await;
        east.0.declare(vec![short]).await;
        west.pass_seconds(10).await;
        east.set(Fault::CallsCut);
        west.pass_seconds(2).await;
        east.publish(TOPIC, "3").await.unwrap();
        west.pass_seconds(130).await;
        assert_eq!(west.offsets().await, [1, 2]);

        for text in ["4", "5"] {
            east.publish(TOPIC, text).await.unwrap();
            west.pass_seconds(5).await;
        }

        assert_eq!(west.offsets().await, [2, 3, 4]);
    });
}
