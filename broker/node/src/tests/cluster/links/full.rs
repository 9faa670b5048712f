//! A standby whose disk is full. It has to follow what frees space at the source.

use super::*;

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
