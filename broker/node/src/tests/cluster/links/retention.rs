//! A retention that is raised on one side while the other side cannot hear of it.

use super::*;

impl Site {
    async fn retains(&self, seconds: u64) {
        let topic = topic_with(TOPIC, 1, |spec| spec.age_ms_max = Some(seconds * 1_000));
        self.0.declare(vec![topic]).await;
    }
}

#[test]
fn a_copy_keeps_what_its_source_has() {
    sites(70, |east, west| async move {
        east.retains(10).await;
        west.follows().await;
        east.set(Fault::Cut);
        east.retains(600).await;
        west.pass_seconds(14).await;
        east.set(Fault::None);
        west.synced().await;

        west.takes_over().await;

        assert_eq!(west.records().await.len(), 2);
    });
}

#[test]
fn the_old_side_of_a_planned_promotion_keeps_its_records_for_the_way_back() {
    sites(71, |east, west| async move {
        east.retains(15).await;
        west.follows().await;
        west.takes_over().await;
        west.retains(600).await;
        west.pass_seconds(18).await;

        east.follows().await;
        east.takes_over().await;

        assert_eq!(east.records().await.len(), 2);
    });
}

#[test]
fn the_way_back_goes_on_if_only_the_old_side_has_trimmed_its_last_record() {
    sites(108, |east, west| async move {
        west.follows_only("shop/*").await;
        let full = queue_with(BOUND, |queue| {
            queue.limits.messages_max = Some(1);
            queue.bindings.push(binding(TOPIC, "#"));
        });
        west.0.declare(vec![full]).await;
        west.pass_seconds(5).await;
        east.publish(TOPIC, "3").await.unwrap();
        west.synced().await;
        west.pass_seconds(5).await;
        let (topic, before) = (address(TOPIC), Some(Offset::new(3)));
        east.broker().trim(&topic, 0, before).await.unwrap();
        west.takes_over().await;
        east.follows_only("shop/*").await;
        assert!(east.records().await.is_empty());
        assert!(!west.records().await.is_empty());

        west.set(Fault::Cut);
        east.pass_seconds(3).await;
        west.set(Fault::None);
        east.pass_seconds(15).await;

        let status = east.synced().await;
        assert_eq!(shown(&status, TOPIC).state(), State::Copying);
    });
}

#[test]
fn the_old_side_of_a_forced_promotion_needs_a_new_copy_if_it_lacks_old_records() {
    sites(72, |east, west| async move {
        east.retains(10).await;
        west.follows().await;
        west.promote(Mode::Forced).await.unwrap();
        west.retains(600).await;
        west.pass_seconds(14).await;

        east.follows().await;

        let status = east.synced().await;
        assert!(shown(&status, TOPIC).problem.contains("older messages"));
        east.discards(&[TOPIC, JOBS, BOUND]).await;
        east.shows(|it| it.trouble().is_none()).await;
        east.synced().await;
        assert_eq!(east.records().await.len(), 2);
    });
}
