//! What a planned promotion does with queues whose consumers keep up.

use futures::future::{Either, join_all, select};
use millrace_engine::catalogue::DeclaredQueue;

use super::exchanges::{DELAYED, DUE};
use super::*;

pub(super) const BRIEF: &str = "queue/shop/brief";

impl Site {
    pub(super) async fn declare_with(&self, change: impl FnOnce(&mut DeclaredQueue)) {
        self.0.declare(vec![queue_with(BRIEF, change)]).await;
    }

    /// A delayed exchange, whose queue refuses more than some messages.
    async fn declare_due(&self, messages_max: u64) {
        self.declare_delayed().await;
        let mut due = bound(DUE, DELAYED, "#");
        if let DeclaredSpec::Queue(queue) = &mut due.spec {
            queue.limits.messages_max = Some(messages_max);
        }
        self.0.declare(vec![due]).await;
    }

    /// Begins a planned promotion that waits for the only job of a queue.
    async fn waits_for_job_in(&self, source: &Self, queue: &str) {
        self.follows().await;
        source.publish(queue, "job").await.unwrap();
        assert_eq!(source.take(queue).await, ["job"]);
        self.promote(Mode::Planned).await.unwrap();
        self.shows(|it| it.problem.contains("still hold")).await;
    }
}

#[test]
fn a_slow_worker_holds_up_only_its_own_queue() {
    sites(70, |east, west| async move {
        west.waits_for_worker_of(&east).await;
        east.declare_with(|_| {}).await;
        let began = east.0.host.elapsed();
        east.publish(JOBS, "3").await.unwrap();

        for _ in 0..5 {
            east.publish(BRIEF, "in time").await.unwrap();
            east.accept_one(BRIEF).await;
            assert_eq!(east.take(JOBS).await, [""; 0]);
            east.pass_seconds(3).await;
        }

        west.shows(|it| it.stage() == Stage::Promoted).await;
        // The job has had its 30 s, and gets no second turn when the other queues stop.
        assert!(east.0.host.elapsed() - began < Duration::from_secs(50));
        assert_eq!(west.take(JOBS).await, ["1", "2", "3"]);
    });
}

#[test]
fn a_perishable_queue_outlasts_the_jobs_of_the_others() {
    sites(73, |east, west| async move {
        east.declare_with(|it| it.rules.ttl_ms = Some(10_000)).await;
        west.waits_for_worker_of(&east).await;
        east.pass_seconds(25).await;
        assert_eq!(east.take(BOUND).await, ["1", "2"]);
        east.pass_seconds(23).await;

        east.publish(BRIEF, "in time").await.unwrap();

        east.accept_one(BRIEF).await;
        west.shows(|it| it.stage() == Stage::Promoted).await;
    });
}

#[test]
fn a_perishable_queue_outlasts_the_job_of_one_that_is_declared_in_its_turn() {
    sites(74, |east, west| async move {
        let perishable = |it| queue_with(it, |it| it.rules.ttl_ms = Some(90_000));
        let (slow, late) = ("queue/shop/slow", "queue/shop/late");
        east.0
            .declare(vec![perishable(BRIEF), perishable(slow)])
            .await;
        west.waits_for_job_in(&east, slow).await;
        east.pass_seconds(20).await;
        east.0.declare(vec![queue(late)]).await;
        east.publish(late, "job").await.unwrap();
        assert_eq!(east.take(late).await, ["job"]);
        east.pass_seconds(26).await;

        east.publish(BRIEF, "in time").await.unwrap();

        east.accept_one(BRIEF).await;
        west.shows(|it| it.stage() == Stage::Promoted).await;
    });
}

#[test]
fn a_slow_job_is_cut_short_before_the_messages_behind_it_expire() {
    sites(71, |east, west| async move {
        east.declare_with(|it| it.rules.ttl_ms = Some(15_000)).await;
        west.waits_for_job_in(&east, BRIEF).await;

        east.publish(BRIEF, "in time").await.unwrap();

        west.shows(|it| it.stage() == Stage::Promoted).await;
        assert!(west.take(BRIEF).await.contains(&"in time".to_owned()));
    });
}

#[test]
fn a_new_driver_hurries_for_a_queue_that_has_filled_up_without_one() {
    sites(79, |east, west| async move {
        east.declare_with(|it| it.limits.messages_max = Some(3))
            .await;
        west.waits_for_job_in(&east, BRIEF).await;
        let driver = west.0.leader(ShardId::METADATA, &[0, 1, 2]).await;
        west.0.kill(driver);
        let began = east.0.host.elapsed();

        east.publish(BRIEF, "1").await.unwrap();
        east.publish(BRIEF, "2").await.unwrap();

        west.shows(|it| it.stage() == Stage::Promoted).await;
        assert!(east.0.host.elapsed() - began < Duration::from_secs(20));
    });
}

#[test]
fn a_slow_job_is_cut_short_before_delayed_messages_fill_its_queue() {
    sites(75, |east, west| async move {
        east.declare_due(20).await;
        west.waits_for_job_in(&east, DUE).await;

        let steady = Vec::from_iter((1..=25).map(|it| it * 1_000));
        east.delay(&steady).await.unwrap();

        let status = west.shows(|it| it.stage() != Stage::Promoting).await;
        assert_eq!(status.stage(), Stage::Promoted, "{status:?}");
    });
}

#[test]
fn a_queue_that_overflows_anyway_cuts_no_job_short() {
    sites(78, |east, west| async move {
        east.declare_with(|it| it.limits.messages_max = Some(20))
            .await;
        for _ in 0..20 {
            east.publish(BRIEF, "backlog").await.unwrap();
        }
        east.accept_one(BRIEF).await;
        west.follows().await;
        let broker = east.0.broker(east.leader(BRIEF).await);
        let job = broker.receive(receive(BRIEF, 1, SOON / 2)).await.unwrap();
        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| it.problem.contains("still hold")).await;

        east.publish(BRIEF, "last").await.unwrap();
        east.pass_seconds(10).await;

        let tags = vec![settle_tag(&job[0], Settle::Accept)];
        broker.settle(None, tags).await.remove(0).unwrap();
        west.shows(|it| it.stage() == Stage::Promoted).await;
        assert_eq!(west.take(BRIEF).await.len(), 19);
    });
}

#[test]
fn a_promotion_that_waits_for_room_in_a_stopped_queue_is_soon_cancelled() {
    sites(76, |east, west| async move {
        east.declare_due(2).await;
        west.waits_for_job_in(&east, DUE).await;

        east.delay(&[100; 5]).await.unwrap();

        let began = east.0.host.elapsed();
        let failed = west.shows(|it| !it.promotion_failure.is_empty()).await;
        assert!(east.0.host.elapsed() - began < Duration::from_secs(20));
        assert!(failed.promotion_failure.contains(DUE), "{failed:?}");
        west.shows(|it| it.stage() == Stage::Copying).await;
        assert_eq!(east.take(JOBS).await, ["1", "2"]);
    });
}

#[test]
fn dead_letters_that_keep_arriving_are_not_in_the_way() {
    sites(72, |east, west| async move {
        east.declare_with(|it| (it.rules.ttl_ms, it.rules.buries_expired) = (Some(1), true))
            .await;
        west.follows().await;
        let publish = async |_| while east.publish(BRIEF, "m").await.is_ok() {};
        let steady = Box::pin(join_all((0..4).map(publish)));
        let promoted = Box::pin(west.promote(Mode::Planned));

        let Either::Left((promoted, _)) = select(promoted, steady).await else {
            panic!("the source has refused a publish");
        };

        promoted.unwrap();
        west.shows(|it| it.stage() == Stage::Promoted).await;
    });
}
