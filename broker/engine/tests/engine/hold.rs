//! A restored shard: its leases come back, and on hold nothing is delivered or ends by time.

use millrace_engine::command::{Blame, Change, Command};
use millrace_engine::group::{GroupChange, GroupCursors, GroupName};
use millrace_engine::outcome::{Applied, Effect};
use millrace_engine::spec::{Paused, QueueRules};
use millrace_engine::{Exit, HoldStage, Restored, Semantics, Shard};
use millrace_types::{Elapsed, LogId, SessionId};

use crate::fields::check_after;
use crate::support::{Bench, QUEUE, batch, configure, delivered, held, queue_spec, window};

const MINUTE_MS: u64 = 60_000;
const MONTH_MS: u64 = 30 * 24 * 60 * MINUTE_MS;

fn with(change: impl FnOnce(&mut QueueRules)) -> Bench {
    let mut spec = queue_spec();
    // The first failure would make a dead letter.
    spec.deliveries_max = 1;
    change(&mut spec.rules);
    let mut bench = Bench::new(spec);
    let semantics = Semantics::Current;
    bench.apply(Command::Upgrade { semantics });
    bench
}

impl Bench {
    fn restore(&mut self) {
        let (id, applied) = (self.shard.id(), self.shard.applied());
        let marked = Restored::default().apply_to(id, &self.shard.snapshot());
        self.shard = Shard::restore(&marked.unwrap()).unwrap();
        assert_eq!(self.shard.applied(), applied);
        self.apply(Command::Lead);
    }

    fn hold(&mut self, stage: HoldStage) -> Applied {
        let applied = self.apply(Command::Hold { stage });
        let decoded = Shard::restore(&self.shard.snapshot()).unwrap();
        assert_eq!(decoded, self.shard);
        applied
    }
}

#[test]
fn leased_messages_come_back_without_a_failure_or_a_suspicion() {
    let mut bench = with(|_| {});
    bench.publish(3);
    bench.open(1, window(2));
    bench.judge(1, vec![held(0, 1)], Blame::Failed);
    bench.judge(1, vec![held(1, 1)], Blame::Suspected);
    assert_eq!(bench.acquire(2, 1).len(), 1);

    bench.restore();
    bench.hold(HoldStage::Ended);
    bench.pass(MONTH_MS);

    let stats = bench.queue().stats();
    assert_eq!((stats.ready, stats.in_flight, stats.dying), (3, 0, 0));
    assert_eq!(bench.queue().suspects(), 0);
    assert_eq!(bench.shard.session(SessionId::new(1)), None);
    let again = bench.acquire(3, 10).into_iter();
    let again: Vec<_> = again.map(|it| (it.offset.get(), it.attempts)).collect();
    assert_eq!(again, [(0, 0), (1, 0), (2, 0)]);
}

#[test]
fn consumers_wait_during_the_hold_and_get_everything_when_it_ends() {
    let mut bench = with(|_| {});
    bench.publish(1);
    bench.restore();

    assert_eq!(delivered(&bench.open(1, window(2)), 1), []);
    assert_eq!(delivered(&bench.publish(2), 1), []);
    assert_eq!(bench.acquire(2, 10), []);
    assert_eq!(bench.outstanding(), []);

    let resumed = bench.hold(HoldStage::Ended);
    assert_eq!(delivered(&resumed, 1), [(0, 1), (1, 1)]);
    let (queue, ready) = (QUEUE, 1);
    let woken = Effect::Available { queue, ready };
    assert!(resumed.effects.contains(&woken), "{resumed:?}");
}

#[test]
fn no_message_expires_during_the_hold_and_no_expired_one_is_delivered_after_it() {
    let mut bench = with(|rules| rules.ttl_ms = Some(MINUTE_MS));
    bench.publish(2);
    bench.acquire(2, 1);
    bench.restore();
    bench.open(1, window(5));

    assert_eq!(bench.pass(MONTH_MS).bodies, []);
    assert_eq!(bench.shard.next_deadline(), None);
    assert_eq!(bench.queue().stats().ready, 2);

    bench.publish(1);
    assert_eq!(delivered(&bench.hold(HoldStage::Ended), 1), [(2, 1)]);
    bench.pass(0);
    assert_eq!(bench.queue().stats().removed.by(Exit::Expired), 2);
}

#[test]
fn the_hold_covers_later_queues_and_outlasts_configurations() {
    const LATER: LogId = LogId::new(9);
    let mut bench = with(|_| {});
    bench.publish(1);
    bench.restore();
    let (log, revision) = (QUEUE, 2);
    bench.apply(Command::Freeze { log, revision });
    bench.apply(configure(QUEUE, "queue/test/jobs", 3, queue_spec()));
    bench.apply(configure(LATER, "queue/test/later", 3, queue_spec()));
    let (log, batch, dedup) = (LATER, batch(1), None);
    bench.apply(Command::Publish { log, batch, dedup });

    assert_eq!(bench.outstanding(), []);
    bench.hold(HoldStage::Ended);
    assert_eq!(bench.outstanding().len(), 2);
}

#[test]
fn a_pause_and_a_frozen_queue_outlast_the_hold() {
    let pause = |paused| Command::Manage {
        queue: QUEUE,
        change: Some(Change::Pause(paused)),
    };
    let mut bench = with(|_| {});
    bench.publish(1);
    bench.apply(pause(Paused::Delivery));
    bench.restore();
    bench.hold(HoldStage::Ended);
    assert_eq!(bench.queue().paused(), Paused::Delivery);
    assert_eq!(bench.acquire(1, 1), []);

    bench.restore();
    bench.apply(pause(Paused::Nothing));
    assert_eq!(bench.acquire(1, 1), [], "a queue's own resume ends no hold");
    let (log, revision) = (QUEUE, 2);
    bench.apply(Command::Freeze { log, revision });
    bench.hold(HoldStage::Ended);
    assert_eq!(bench.outstanding(), []);
}

#[test]
fn a_delayed_command_brings_no_hold_back() {
    let mut bench = with(|_| {});
    bench.publish(1);
    bench.hold(HoldStage::Held);
    bench.hold(HoldStage::Ended);
    bench.hold(HoldStage::Held);
    assert_eq!(bench.acquire(1, 1).len(), 1);
}

#[test]
fn the_time_of_an_unused_queue_begins_when_the_hold_ends() {
    let mut bench = with(|rules| rules.unused_ttl_ms = Some(MINUTE_MS));
    bench.pass(MINUTE_MS - 1);
    bench.restore();
    bench.pass(MONTH_MS);

    bench.hold(HoldStage::Ended);
    bench.pass(MINUTE_MS - 1);
    assert!(!bench.queue().is_abandoned());
    bench.pass(1);
    assert!(bench.queue().is_abandoned());
}

#[test]
fn an_auto_delete_queue_waits_ten_minutes_for_the_consumer_that_a_restore_took() {
    let restored = || {
        let mut bench = with(|rules| rules.auto_delete = true);
        bench.open(1, window(1));
        bench.restore();
        bench.open(2, window(1));
        bench.close(2);
        bench.pass(MONTH_MS);
        bench.hold(HoldStage::Ended);
        bench.pass(10 * MINUTE_MS - 1);
        assert!(!bench.queue().is_abandoned());
        bench
    };
    let mut forsaken = restored();
    forsaken.pass(1);
    assert!(forsaken.queue().is_abandoned());

    let mut used = restored();
    used.open(3, window(1));
    used.pass(MONTH_MS);
    assert!(!used.queue().is_abandoned());
    used.close(3);
    assert!(used.queue().is_abandoned());
}

#[test]
fn the_time_of_an_unused_group_begins_when_the_hold_ends() {
    let (mut bench, name) = (with(|_| {}), GroupName::new("test", "readers").unwrap());
    let start = GroupChange::Start(GroupCursors::new());
    bench.apply(Command::group(name.clone(), start));
    bench.restore();
    bench.pass(MONTH_MS);
    bench.hold(HoldStage::Ended);
    let group = bench.shard.groups().get(&name).unwrap();
    assert!(!group.is_expired(Elapsed::from_millis(bench.now)));
}

#[test]
fn the_hold_of_a_shard_stays_what_it_is() {
    let mut bench = with(|rules| rules.auto_delete = true);
    bench.open(1, window(1));
    bench.restore();
    let stage = HoldStage::Held;
    check_after(bench, "hold_stage", 4, &Command::Hold { stage });
}
