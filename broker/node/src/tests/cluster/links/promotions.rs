//! Promotions that cannot end, objects that are stuck, and the status of both.

use millrace_engine::command::Change;
use millrace_engine::mirror::Demotion;
use millrace_engine::spec::Paused;
use millrace_engine::transaction::{Decision, Enlisting, EpochRule, Participant, TransactionFault};

use super::calls::DEMOTE;
use super::exchanges::DUE;
use super::*;

const NEW: &str = "queue/shop/new";

impl Site {
    pub(super) async fn pause_due(&self, paused: Paused) {
        let (broker, due) = (self.0.broker(self.leader(DUE).await), address(DUE));
        broker.manage(&due, Change::Pause(paused)).await.unwrap();
    }

    /// Begins a planned promotion that waits for a worker of the source.
    pub(super) async fn waits_for_worker_of(&self, source: &Self) {
        self.follows().await;
        assert_eq!(source.take(JOBS).await.len(), 2);
        self.promote(Mode::Planned).await.unwrap();
        self.shows(|it| it.problem.contains("still hold")).await;
    }
}

#[test]
fn a_queue_that_takes_nothing_is_named_holds_up_no_other_and_refuses_a_planned_promotion() {
    sites(30, |east, west| async move {
        east.declare_delayed().await;
        west.follows().await;
        east.pause_due(Paused::Publishing).await;
        east.delay(&[100, 100]).await.unwrap();
        east.pass_seconds(1).await;
        let early = west.promote(Mode::Planned).await.unwrap_err();
        assert!(early.message.contains(DUE), "{early}");
        east.accept_one(JOBS).await;

        let status = west.synced().await;

        let due = shown(&status, DUE);
        assert_eq!((due.stuck, due.lag_messages), (true, 0));
        assert!(status.problem.contains(DUE), "{status:?}");
        assert!(status.lag.unwrap().seconds >= 20, "{status:?}");
        west.promote(Mode::Planned).await.unwrap_err();

        // The next driver never reaches the source.
        west.pass_seconds(5).await;
        east.set(Fault::Cut);
        let driver = west.0.leader(ShardId::METADATA, &[0, 1, 2]).await;
        west.0.kill(driver);
        let status = west.shows(|it| it.problem.contains("is cut")).await;
        assert_eq!((status.rounds, status.lag_messages), (0, 0));
        assert!(shown(&status, DUE).problem.contains("wait at the source"));
        west.promote(Mode::Forced).await.unwrap();
        assert_eq!(west.take(JOBS).await, ["2"]);
        west.pause_due(Paused::Nothing).await;
        west.pass_seconds(5).await;
        assert_eq!(west.take(DUE).await, ["100", "100"]);
        west.sound_bodies().await;
    });
}

#[test]
fn what_has_waited_for_a_stuck_queue_is_counted_until_it_is_copied_and_arrives_once() {
    sites(37, |east, west| async move {
        east.declare_delayed().await;
        west.follows().await;
        east.pause_due(Paused::Publishing).await;
        east.delay(&[100]).await.unwrap();
        west.shows(|it| shown(it, DUE).stuck).await;
        assert_eq!(west.synced().await.lag_messages, 0);
        east.set(Fault::QuotaOf(DUE));
        east.delay(&[200]).await.unwrap();
        east.pass_seconds(1).await;
        assert!(west.synced().await.lag_messages > 0);
        east.set(Fault::None);
        assert_eq!(west.synced().await.lag_messages, 0);
        assert_eq!(west.sound_bodies().await, 2);

        east.pause_due(Paused::Nothing).await;
        west.shows(|it| !shown(it, DUE).stuck).await;
        west.takes_over().await;

        west.pass_seconds(5).await;
        assert_eq!(west.take(DUE).await, ["100", "200"]);
        assert_eq!(west.sound_bodies().await, 0);
    });
}

#[test]
fn a_used_up_quota_holds_up_no_other_object_and_moves_no_cursor_past_what_is_missing() {
    sites(31, |east, west| async move {
        west.follows().await;
        east.set(Fault::QuotaOf(BOUND));
        east.publish(TOPIC, "3").await.unwrap();
        west.shows(|it| it.problem.contains("quota")).await;
        east.accept_one(JOBS).await;
        east.accept_one(BOUND).await;

        west.shows(|it| shown(it, BOUND).stuck).await;
        assert_eq!(west.synced().await.lag_messages, 1);
        let refusal = west.promote(Mode::Planned).await.unwrap_err();
        assert!(refusal.message.contains(BOUND), "{refusal}");

        east.set(Fault::Cut);
        west.promote(Mode::Forced).await.unwrap();
        assert_eq!(west.take(JOBS).await, ["2"]);
        // The ack has freed quota. The binding has not been told that the source has made the copy.
        west.pass_seconds(5).await;
        assert_eq!(west.take(BOUND).await, ["2", "3"]);
    });
}

#[test]
fn at_its_deadline_a_promotion_is_cancelled_and_a_source_that_is_cut_off_waits() {
    sites(32, |east, west| async move {
        west.waits_for_worker_of(&east).await;
        east.set(Fault::Cut);

        west.pass_seconds(170).await;
        let failed = west.shows(|it| !it.promotion_failure.is_empty()).await;

        assert!(failed.promotion_failure.contains("is cut"), "{failed:?}");
        east.publish(JOBS, "3").await.unwrap();
        assert_eq!(east.take(JOBS).await, [""; 0]);
        east.set(Fault::None);
        west.shows(|it| it.stage() == Stage::Copying).await;
        assert!(east.take(JOBS).await.contains(&"3".to_owned()));
        assert_eq!(west.publish(JOBS, "no").await, Err(ErrorCode::NotAllowed));
    });
}

#[test]
fn an_attempt_that_was_reclaimed_never_comes_back_but_a_new_one_does() {
    sites(33, |east, west| async move {
        west.waits_for_worker_of(&east).await;
        east.set(Fault::Cut);
        let reclaimed = east.broker().reclaim_demoted(spec("", "shop/*")).await;
        assert_eq!(reclaimed, Ok(1));
        west.shows(|it| it.problem.contains("is cut")).await;

        east.set(Fault::None);

        let status = west.shows(|it| it.stage() == Stage::Copying).await;
        assert!(status.promotion_failure.contains("reclaim"), "{status:?}");
        east.publish(JOBS, "3").await.unwrap();
        east.accept_one(BOUND).await;
        west.takes_over().await;
        assert_eq!(west.shows(|_| true).await.promotion_failure, "");
        assert_eq!(west.take(JOBS).await, ["1", "2", "3"]);
    });
}

#[test]
fn the_old_side_takes_nothing_for_a_new_queue_until_it_is_reclaimed() {
    sites(34, |east, west| async move {
        west.follows().await;
        west.takes_over().await;
        east.pass_seconds(2).await;

        east.0.declare(vec![queue(NEW), queue("queue/own/q")]).await;

        assert_eq!(east.publish(NEW, "no").await, Err(ErrorCode::NotAllowed));
        east.publish("queue/own/q", "yes").await.unwrap();
        let reclaimed = east.broker().reclaim_demoted(spec("", "shop/*")).await;
        assert_eq!(reclaimed, Ok(4));
        east.publish(NEW, "yes").await.unwrap();
    });
}

#[test]
fn a_second_standby_says_that_its_source_has_handed_over() {
    sites(35, |east, west| async move {
        west.follows().await;
        let stop = (DEMOTE, vec![address(JOBS)], Some(Demotion::Stopped));

        east.answer_to("north", stop).await.unwrap();

        let status = west.shows(|it| it.lag.unwrap().seconds >= 5).await;
        assert!(status.problem.contains("to cluster north"), "{status:?}");
        assert!(shown(&status, JOBS).stuck && !shown(&status, TOPIC).stuck);
        west.promote(Mode::Planned).await.unwrap_err();
    });
}

#[test]
fn a_cluster_below_the_level_of_attempts_is_promoted_and_hands_over() {
    let older: fn(&mut NodeOptions) = |it| it.feature_level_max = 5;
    sites_with(36, [older, |_| {}], |east, west| async move {
        west.follows().await;
        east.accept_one(JOBS).await;
        west.takes_over().await;
        assert_eq!(east.publish(JOBS, "no").await, Err(ErrorCode::NotAllowed));
        west.publish(JOBS, "3").await.unwrap();

        east.follows().await;
        east.takes_over().await;

        assert_eq!(west.publish(JOBS, "no").await, Err(ErrorCode::NotAllowed));
        assert_eq!(east.take(JOBS).await, ["2", "3"]);
        let again = west.promote(Mode::Planned).await.unwrap_err();
        assert!(again.message.contains("read-only here again"), "{again}");
    });
}

#[test]
fn a_copy_gets_its_ancestor_when_the_feature_level_rises() {
    let older: fn(&mut NodeOptions) = |it| it.feature_level_max = 5;
    sites_with(37, [|_| {}, older], |east, mut west| async move {
        let ancestor = |site: &Site| {
            let view = site.broker().catalogue().borrow().clone();
            Some(view.lookup(&address(TOPIC))?.ancestor?.cluster.clone())
        };
        west.follows().await;
        west.0.change = |_| {};
        for node in 0..3 {
            west.0.kill(node);
            west.0.leader(ShardId::METADATA, &west.0.alive()).await;
            west.synced().await;
            assert_eq!(ancestor(&west), None);
            west.0.start(node);
            west.0.broker(node).run_links(Arc::new(east.clone()));
            west.0.host.sleep(SOON).await;
        }

        assert_eq!(ancestor(&west).as_deref(), Some("east"));
    });
}

#[test]
fn a_copy_that_the_patterns_leave_out_stays_read_only_after_a_planned_promotion() {
    sites(38, |east, west| async move {
        west.follows().await;
        let narrow = v1::LinkSpec {
            queues: vec!["shop/billing".into()],
            ..spec("dr", "shop/*")
        };
        let asked = v1::CreateLinkRequest {
            spec: Some(narrow),
            ..Default::default()
        };
        west.broker().create_link(asked).await.unwrap();
        west.pass_seconds(5).await;

        west.takes_over().await;

        assert_eq!(west.publish(JOBS, "no").await, Err(ErrorCode::NotAllowed));
        assert_eq!(east.take(JOBS).await, ["1", "2"]);
        assert_eq!(west.take(BOUND).await, ["1", "2"]);
    });
}

#[test]
fn a_transactional_producer_ends_its_transaction_and_goes_on_after_a_planned_promotion() {
    sites(29, |east, west| async move {
        west.follows().await;
        let (id, old, new) = (
            GroupName::new("shop", "writer").unwrap(),
            east.broker(),
            west.broker(),
        );
        let topic = || vec![Participant::Partition(address(TOPIC), 0)];
        let first = old.init_producer(&id, 600_000, None).await.unwrap();
        old.enlist(&id, first, topic(), Enlisting::Add)
            .await
            .unwrap();
        west.promote(Mode::Planned).await.unwrap();
        west.shows(|it| it.problem.contains("writer is open")).await;

        old.enlist(&id, first, topic(), Enlisting::Add)
            .await
            .unwrap();
        let ending = old.end_transaction(&id, first, Decision::Commit, EpochRule::Raise);
        let next = ending.await.unwrap();
        let early = old.enlist(&id, next, topic(), Enlisting::Add).await;
        assert_eq!(early.unwrap_err().code, ErrorCode::ShardUnavailable);
        let group = vec![Participant::Group(id.clone())];
        let early = old.enlist(&id, next, group, Enlisting::Add).await;
        assert_eq!(early.unwrap_err().code, ErrorCode::ShardUnavailable);

        west.shows(|it| it.stage() == Stage::Promoted).await;
        let fenced = new.enlist(&id, first, topic(), Enlisting::Add).await;
        assert_eq!(
            TransactionFault::of(&fenced.unwrap_err()),
            Some(TransactionFault::Fenced)
        );
        new.enlist(&id, next, topic(), Enlisting::Add)
            .await
            .unwrap();

        // This one stays open, and nothing of it can be committed at the other side.
        east.follows().await;
        east.takes_over().await;
        let late = old.end_transaction(&id, next, Decision::Commit, EpochRule::Raise);
        assert_eq!(
            TransactionFault::of(&late.await.unwrap_err()),
            Some(TransactionFault::Fenced)
        );
        let ending = old.end_transaction(&id, next, Decision::Abort, EpochRule::Raise);
        let last = ending.await.unwrap();
        old.enlist(&id, last, topic(), Enlisting::Add)
            .await
            .unwrap();
    });
}

#[test]
fn producers_that_start_at_both_sides_after_a_promotion_never_share_an_epoch() {
    sites(31, |east, west| async move {
        west.follows().await;
        let (old, new) = (east.broker(), west.broker());
        let ids = ["restarts", "commits", "late"].map(|it| GroupName::new("shop", it).unwrap());
        let mut running = Vec::new();
        for id in &ids {
            running.push(old.init_producer(id, 600_000, None).await.unwrap());
        }
        west.takes_over().await;
        let mut strays = Vec::new();
        for id in &ids {
            strays.push(old.init_producer(id, 600_000, None).await.unwrap());
        }
        let begin = |at: usize, producer| {
            let topic = vec![Participant::Partition(address(TOPIC), 0)];
            new.enlist(&ids[at], producer, topic, Enlisting::Add)
        };

        let restarted = new.init_producer(&ids[0], 600_000, None).await.unwrap();
        begin(1, running[1]).await.unwrap();
        let commit = new.end_transaction(&ids[1], running[1], Decision::Commit, EpochRule::Raise);
        for (at, own) in [(0, restarted), (1, commit.await.unwrap())] {
            assert_ne!(own, strays[at]);
            assert!(begin(at, strays[at]).await.is_err());
            begin(at, own).await.unwrap();
        }

        // The latest start has been at the old side, so that producer goes on.
        let aborted = begin(2, running[2]).await.unwrap();
        assert_ne!(begin(2, strays[2]).await.unwrap(), aborted);
        let fenced = begin(2, running[2]).await.unwrap_err();
        assert_eq!(
            TransactionFault::of(&fenced),
            Some(TransactionFault::Fenced)
        );
        let stray = old.init_producer(&ids[2], 600_000, None).await.unwrap();
        let own = new.init_producer(&ids[2], 600_000, None).await.unwrap();
        assert_ne!(own, stray);
    });
}

#[test]
fn a_planned_promotion_aborts_a_transaction_that_has_only_offsets() {
    sites(30, |east, west| async move {
        west.follows().await;
        let (id, old) = (GroupName::new("shop", "reader").unwrap(), east.broker());
        let producer = old.init_producer(&id, 600_000, None).await.unwrap();
        let group = vec![Participant::Group(id.clone())];
        let ticket = old.enlist(&id, producer, group, Enlisting::Add).await;
        let cursor = NewCursor {
            topic: address(TOPIC),
            partition: 0,
            offset: Some(Offset::new(1)),
            text: String::new(),
        };
        let staged = old.stage_cursors(&id, ticket.unwrap(), None, vec![cursor]);
        assert_eq!(staged.await.unwrap(), [Ok(())]);

        west.takes_over().await;

        let late = old.end_transaction(&id, producer, Decision::Commit, EpochRule::Raise);
        assert!(late.await.is_err());
    });
}

#[test]
fn a_trim_waits_for_what_its_consumer_has_published() {
    sites(90, |east, west| async move {
        west.follows().await;
        east.set(Fault::QuotaOf(JOBS));
        east.publish(JOBS, "result").await.unwrap();
        let (broker, input) = (east.0.broker(east.leader(TOPIC).await), address(TOPIC));

        broker.trim(&input, 0, Some(Offset::new(1))).await.unwrap();

        west.pass_seconds(10).await;
        assert_eq!(west.records().await.len(), 2);

        east.set(Fault::None);
        west.synced().await;
        west.pass_seconds(10).await;
        assert_eq!(west.records().await.len(), 1);
    });
}

#[test]
fn a_trim_beyond_the_end_of_the_copy_is_counted_and_waits_too() {
    sites(91, |east, west| async move {
        west.follows().await;
        east.set(Fault::Cut);
        east.publish(TOPIC, "missed").await.unwrap();
        east.publish(JOBS, "result").await.unwrap();
        east.pass_seconds(3).await;
        let (broker, input) = (east.0.broker(east.leader(TOPIC).await), address(TOPIC));
        broker.trim(&input, 0, None).await.unwrap();

        east.set(Fault::QuotaOf(JOBS));

        west.shows(|it| it.missed_messages == 1).await;
        west.pass_seconds(5).await;
        assert_eq!(west.records().await.len(), 2);

        east.set(Fault::None);
        west.synced().await;
        west.pass_seconds(10).await;
        assert_eq!(west.records().await.len(), 0);
    });
}

#[test]
fn a_trim_during_a_planned_promotion_waits_for_the_last_round() {
    sites(92, |east, west| async move {
        west.waits_for_worker_of(&east).await;
        let (broker, input) = (east.0.broker(east.leader(TOPIC).await), address(TOPIC));

        broker.trim(&input, 0, Some(Offset::new(1))).await.unwrap();

        west.pass_seconds(10).await;
        assert_eq!(west.records().await.len(), 2);
        west.shows(|it| it.stage() == Stage::Promoted).await;
        assert_eq!(west.records().await.len(), 1);
    });
}
