//! A standby whose disk or quota is full. It has to follow what frees space at the source.

use millrace_engine::command::Change;
use millrace_engine::spec::{Compaction, Paused};

use super::exchanges::{DELAYED, DUE};
use super::*;
use crate::tests::cluster::compaction::keyed;

impl Site {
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

    async fn offsets(&self) -> Vec<u64> {
        Vec::from_iter(self.records().await.into_iter().map(|it| it.0))
    }
}

#[test]
fn a_full_standby_keeps_the_old_values_of_keys_until_the_new_ones_fit() {
    sites(4, |east, west| async move {
        let settings = Compaction {
            lag_ms_max: Some(4_000),
            ..Compaction::default()
        };
        let compacted = topic_with(TOPIC, 1, |spec| spec.compaction = Some(settings));
        east.0.declare(vec![compacted]).await;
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
