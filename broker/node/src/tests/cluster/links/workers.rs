//! What a planned promotion does with queues whose consumers keep up.

use futures::future::{Either, join_all, select};
use millrace_engine::catalogue::DeclaredQueue;
use millrace_engine::spec::Overflow;

use super::*;

const BRIEF: &str = "queue/shop/brief";

impl Site {
    async fn declare_with(&self, change: impl FnOnce(&mut DeclaredQueue)) {
        self.0.declare(vec![queue_with(BRIEF, change)]).await;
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
        east.pass_seconds(10).await;

        east.publish(BRIEF, "in time").await.unwrap();

        east.accept_one(BRIEF).await;
        west.shows(|it| it.stage() == Stage::Promoted).await;
    });
}

#[test]
fn a_perishable_queue_outlasts_the_job_of_one_that_is_declared_in_its_turn() {
    sites(74, |east, west| async move {
        let perishable = |it| queue_with(it, |it| it.rules.ttl_ms = Some(100_000));
        let (slow, late) = ("queue/shop/slow", "queue/shop/late");
        east.0
            .declare(vec![perishable(BRIEF), perishable(slow)])
            .await;
        west.follows().await;
        east.publish(slow, "job").await.unwrap();
        assert_eq!(east.take(slow).await, ["job"]);
        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| it.problem.contains("still hold")).await;
        east.pass_seconds(20).await;
        east.0.declare(vec![queue(late)]).await;
        east.publish(late, "job").await.unwrap();
        assert_eq!(east.take(late).await, ["job"]);
        east.pass_seconds(20).await;

        east.publish(BRIEF, "in time").await.unwrap();

        east.accept_one(BRIEF).await;
        west.shows(|it| it.stage() == Stage::Promoted).await;
    });
}

#[test]
fn queues_that_drop_messages_soon_are_named_and_take_none_while_groups_commit() {
    sites(71, |east, west| async move {
        let capped = |it: &mut DeclaredQueue| {
            it.limits.messages_max = Some(100);
            it.rules.overflow = Overflow::DropOldest;
        };
        let (latest, daily) = ("queue/shop/latest", "queue/shop/daily");
        // AMQP's queues have this overflow also without a limit.
        let long = queue_with(daily, |it| {
            (it.rules.ttl_ms, it.rules.overflow) = (Some(86_400_000), Overflow::DropOldest);
        });
        east.0.declare(vec![queue_with(latest, capped), long]).await;
        east.declare_with(|it| it.rules.ttl_ms = Some(10_000)).await;
        west.follows().await;
        let asked = v1::PromoteLinkRequest {
            name: "dr".into(),
            mode: Mode::Planned.into(),
            dry_run: true,
            topics: Vec::new(),
        };

        let forecast = west.broker().promote_link(asked).await.unwrap();

        let named = Vec::from_iter(forecast.uncopied.iter().flat_map(|it| &it.examples));
        assert_eq!(named, [BRIEF, latest]);
        let view = east.broker().catalogue().borrow().clone();
        let stage = |it| view.topology().unwrap().closing_stage(&address(it));
        let waits_with_topics = [BRIEF, latest, daily].map(|it| stage(it) == stage(TOPIC));
        assert_eq!(waits_with_topics, [true, true, false]);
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
