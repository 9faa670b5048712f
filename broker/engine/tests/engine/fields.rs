//! Numbered fields of commands and states. Each field has a golden file in `golden/fields`, which
//! `MILLRACE_WRITE_GOLDEN=1 cargo test -p millrace-engine fields` writes if it is missing.

use millrace_engine::command::{
    BatchHeader, Blame, Change, Command, Entry, PurgeExtras, SentLeases, Settle, Settlement,
};
use millrace_engine::marks::{Mark, Marks, OrderKey, StreamId};
use millrace_engine::spec::{
    BoundTopic, FilterTimes, Ordering, Overflow, Paused, QueueRules, QueueSpec,
};
use millrace_engine::{DecodeError, Semantics, Shard};
use millrace_types::{LogId, SessionId, Stamp, Wall};

use crate::formats::{framed, golden};
use crate::support::{
    Bench, EPOCH, PARTITION, QUEUE, at, batch, bound, configure, delivered, held, queue_spec,
    window,
};

/// A command that opens a session whose leases have their own length.
pub(crate) fn open(lease_ms: Option<u64>) -> Command {
    Command::OpenSession {
        session: SessionId::new(11),
        queue: QUEUE,
        consumer: "c".into(),
        window: window(6),
        ttl_ms: 1000,
        lease_ms,
        policy: millrace_engine::FailurePolicy::Suspect,
        user: None,
        sharing: Default::default(),
        selector: None,
        prefetches: false,
    }
}

fn entry(command: Command) -> Vec<u8> {
    let stamp = Stamp::default();
    Entry::new(stamp, command).encode().to_vec()
}

/// The state of a shard after a command.
fn after(command: Command) -> Shard {
    let mut bench = Bench::new(queue_spec());
    bench.apply(command);
    bench.shard
}

/// A shard in which a session has leased two messages and a `Receive` call one, and all three
/// leases are due.
fn with_leases_due() -> Bench {
    let mut bench = Bench::new(queue_spec());
    bench.apply(open(None));
    bench.publish(2);
    bench.apply(Command::SetWindow {
        session: SessionId::new(11),
        window: window(0),
    });
    bench.publish(1);
    assert_eq!(bench.acquire(12, 1).len(), 1);
    bench.now += 30_000;
    bench
}

fn judge(owner: u64, offset: u64, queue: Option<LogId>, blame: Blame) -> Command {
    let sent = SentLeases {
        session: SessionId::new(owner),
        epoch: 1,
        held: vec![held(offset, 1)],
        queue,
        blame,
    };
    Command::NoteSent { sent: vec![sent] }
}

/// Compares a command that sets one field, and the state after it, with the golden file of that
/// field.
#[track_caller]
fn check(field: &str, level: u32, command: &Command) {
    check_after(Bench::new(queue_spec()), field, level, command);
}

/// Like `check`, for a command that has an effect only in a prepared state.
#[track_caller]
pub(crate) fn check_after(mut bench: Bench, field: &str, level: u32, command: &Command) {
    let needs = command.needs().unwrap();
    assert!(field.ends_with(needs.field), "{needs:?}");
    assert_eq!(needs.level, level);
    bench.apply(command.clone());
    let state = bench.shard;
    let frames = framed([entry(command.clone()), state.snapshot()]);
    golden(&format!("fields/{field}"), &frames);
    let decoded = Entry::decode(&entry(command.clone())).unwrap();
    assert_eq!(decoded.command, *command);
    assert_eq!(Shard::restore(&state.snapshot()), Ok(state));
}

#[test]
fn ways_in_and_out_stay_what_they_are() {
    let upgrade = Command::Upgrade {
        semantics: Semantics::Current,
    };
    check("upgrade_semantics", 4, &upgrade);
    let mut spec = queue_spec();
    (spec.rules.ordering, spec.rules.delay_ms) = (Ordering::Key, 10);
    spec.messages_max = Some(3);
    let mut bench = Bench::new(spec);
    bench.apply(upgrade.clone());
    let key = Some(OrderKey::of(b"k"));
    let marks = [Some(EPOCH + 20), Some(EPOCH + 90), None].map(|due| Mark {
        due: due.map(Wall::from_millis),
        key,
        ..Mark::default()
    });
    let mut three = batch(3);
    three.marks = Marks::with_keys(marks);
    three.details.set_sizes(vec![10, 40, 250]);
    three.details.set_stream(StreamId(5));
    three
        .details
        .set_first_stored([Some(Wall::from_millis(EPOCH))]);
    let (log, batch, dedup) = (QUEUE, three, None);
    let publish = Command::Publish { log, batch, dedup };
    bench.apply(publish.clone());
    bench.now += 30;
    // The state has sizes, a message that has joined its key, and a refused key.
    check_after(bench, "details", 4, &publish);
    let also = Some(PurgeExtras {
        in_flight: true,
        dedup_ids: true,
        copies_below: vec![(PARTITION, at(4))],
    });
    let mut bench = Bench::new(queue_spec());
    bench.apply(upgrade);
    bench.publish(2);
    check_after(
        bench,
        "purge_also",
        4,
        &Command::Purge { queue: QUEUE, also },
    );
}

#[test]
fn numbered_fields_stay_what_they_are() {
    check("session_lease_ms", 3, &open(Some(5000)));
    let extend = Command::Settle {
        queue: QUEUE,
        settlements: vec![Settlement {
            owner: SessionId::new(11),
            held: held(0, 1),
            settle: Settle::Extend,
            lease_ms: Some(5000),
        }],
    };
    let mut leased = Bench::new(queue_spec());
    leased.apply(open(None));
    leased.publish(1);
    check_after(leased, "settlement_lease_ms", 3, &extend);
    let at = Wall::from_millis(EPOCH);
    check("begin_anew_at", 3, &Command::BeginAnew { at });
    // The next commands lead to states with suspects, lapsed leases and a paused session.
    let suspect = judge(11, 0, None, Blame::Suspected);
    check_after(with_leases_due(), "blame", 3, &suspect);
    let of_call = judge(12, 2, Some(QUEUE), Blame::Undecided);
    check_after(with_leases_due(), "queue", 3, &of_call);
}

#[test]
fn failure_policies_stay_what_they_are() {
    use millrace_engine::{FailurePolicy, Gone, Semantics};
    let upgraded = || {
        let mut bench = Bench::new(queue_spec());
        let semantics = Semantics::Current;
        bench.apply(Command::Upgrade { semantics });
        bench
    };
    let mut requeuing = open(None);
    if let Command::OpenSession { policy, .. } = &mut requeuing {
        *policy = FailurePolicy::Requeue;
    }
    check_after(upgraded(), "session_policy", 4, &requeuing);
    let (session, epoch, gone) = (SessionId::new(11), 1, Gone::Client);
    let detach = Command::DetachSession {
        session,
        epoch,
        gone,
    };
    check_after(upgraded(), "gone", 4, &detach);
    let acquire = |policy, waiting| Command::Acquire {
        queue: QUEUE,
        owner: session,
        messages_max: 1,
        bytes_max: 1,
        lease_ms: None,
        policy,
        waiting,
        call: None,
    };
    check_after(
        upgraded(),
        "call_policy",
        4,
        &acquire(FailurePolicy::Count, 0),
    );
    check_after(
        upgraded(),
        "waiting",
        4,
        &acquire(FailurePolicy::Suspect, 3),
    );
    let (mut repeatable, mut ready) = (acquire(FailurePolicy::Suspect, 0), upgraded());
    if let Command::Acquire { call, .. } = &mut repeatable {
        *call = std::num::NonZeroU64::new(7);
    }
    ready.publish(1);
    check_after(ready, "call", 6, &repeatable);
}

#[test]
fn marks_and_rules_stay_what_they_are() {
    let wall = |millis| Some(Wall::from_millis(EPOCH + millis));
    let asked = Mark {
        priority: 3,
        due: None,
        expires: wall(70_000),
        key: Some(OrderKey::of(b"a")),
    };
    let late = Mark {
        due: wall(5000),
        ..asked
    };
    let publish = |marks| Command::Publish {
        log: QUEUE,
        batch: BatchHeader { marks, ..batch(3) },
        dedup: None,
    };
    let marks = Marks::new([Mark::default(), asked, late]);
    check("marks", 3, &publish(marks));

    let rules = QueueRules {
        paused: Paused::Delivery,
        delay_ms: 1000,
        ttl_ms: Some(60_000),
        buries_expired: true,
        overflow: Overflow::DropOldest,
        oldest_percent: 10,
        single_consumer: true,
        ordering: Ordering::None,
        parks_failed: false,
        ..QueueRules::default()
    };
    let configured = |rules| {
        let spec = QueueSpec {
            rules,
            ..queue_spec()
        };
        configure(QUEUE, "queue/test/jobs", 2, spec)
    };
    // Of fields of the same feature level, a refusal names the last one in alphabetical order.
    check("rules_ttl_ms", 3, &configured(rules));
    let by_key = QueueRules {
        ordering: Ordering::Key,
        ..QueueRules::default()
    };
    check("ordering", 3, &configured(by_key));
    let parking = QueueRules {
        parks_failed: true,
        ..by_key
    };
    check("parks_failed", 3, &configured(parking));
    // Two messages with one key: the second waits for the first.
    let mut ordered = Bench::new(queue_spec());
    ordered.apply(configured(by_key));
    ordered.apply(open(None));
    check_after(
        ordered,
        "keyed_marks",
        3,
        &publish(Marks::with_keys([asked; 3])),
    );

    let pause = Command::Manage {
        queue: QUEUE,
        change: Some(Change::Pause(Paused::Delivery)),
    };
    check("change", 3, &pause);
}

#[test]
fn a_parked_message_and_the_start_of_a_binding_stay_what_they_are() {
    let rules = QueueRules {
        ordering: Ordering::Key,
        parks_failed: true,
        ..QueueRules::default()
    };
    let mut parking = Bench::new(QueueSpec {
        rules,
        ..queue_spec()
    });
    parking.apply(Command::Publish {
        log: QUEUE,
        batch: BatchHeader {
            marks: Marks::with_keys([Mark::default()]),
            ..batch(1)
        },
        dedup: None,
    });
    parking.kill_one();
    let retry = Command::Manage {
        queue: QUEUE,
        change: Some(Change::Retry {
            offset: Some(at(1)),
        }),
    };
    check_after(parking, "retry_change", 3, &retry);

    let start = Some(Wall::from_millis(EPOCH + 5));
    let spec = QueueSpec {
        bindings: vec![BoundTopic {
            start,
            ..bound(&[PARTITION])
        }],
        ..queue_spec()
    };
    check("start", 3, &configure(QUEUE, "queue/test/jobs", 2, spec));
}

#[test]
fn the_times_of_bindings_stay_what_they_are() {
    let times = FilterTimes {
        since: Some(Wall::from_millis(EPOCH)),
        until: Some(Wall::from_millis(EPOCH + 5)),
    };
    let spec = QueueSpec {
        bindings: vec![BoundTopic {
            period: 2,
            times: vec![times],
            ..bound(&[PARTITION])
        }],
        ..queue_spec()
    };
    let configured = configure(QUEUE, "queue/test/jobs", 2, spec.clone());
    check("binding_times", 4, &configured);
    let finish = Command::FinishPeriod {
        queue: QUEUE,
        partition: PARTITION,
        period: Some(2),
    };
    check_after(Bench::new(spec), "finish_period", 4, &finish);
}

#[test]
fn the_user_of_a_session_stays_what_it_is() {
    let mut command = open(None);
    if let Command::OpenSession { user, .. } = &mut command {
        *user = Some("ann".into());
    }
    check("session_user", 4, &command);
    let shard = after(command);
    let user = shard.queue(QUEUE).unwrap().session_user(SessionId::new(11));
    assert_eq!(user, Some("ann"));
}

#[test]
fn a_default_value_leaves_no_trace() {
    assert_eq!(open(None).needs(), None);
    assert_eq!(entry(open(None))[3], 10, "the variant of version 2");
    let (with, without) = (after(open(Some(5000))), after(open(None)));
    let (with, without) = (with.snapshot(), without.snapshot());
    assert!(with.len() > without.len() && with.starts_with(&without));
}

#[test]
fn an_unknown_field_stops_the_reader() {
    let unknown = |of| {
        let number = 9;
        Err(DecodeError::Field { of, number })
    };
    // The version, the two times of the stamp, the variant `With`, the length of the fields, and
    // the number of the first one.
    let mut newer = entry(open(Some(5000)));
    assert_eq!(newer[..6], [2, 0, 0, 127, 5, 1]);
    newer[5] = 9;
    assert_eq!(Entry::decode(&newer).map(drop), unknown("Command"));

    let section = [9, 1, 7];
    let newer = [after(open(None)).snapshot(), section.to_vec()].concat();
    assert_eq!(Shard::restore(&newer).map(drop), unknown("FrozenShard"));
}

#[test]
fn fields_without_a_command_that_has_them_are_refused() {
    let good = entry(open(Some(5000)));
    let (start, fields, command) = (&good[..3], &good[5..10], &good[10..]);
    let with = |fields: &[u8], command: &[u8]| {
        let length = u8::try_from(fields.len()).unwrap();
        let bytes = [start, &[127, length], fields, command].concat();
        Entry::decode(&bytes)
    };
    assert!(with(fields, command).is_ok());
    assert!(with(&[], command).is_err(), "no fields");
    assert!(with(fields, &good[3..]).is_err(), "fields within fields");
    let twice = [fields, fields].concat();
    assert!(with(&twice, command).is_err(), "a field that comes twice");
    let tick = [0];
    assert!(with(fields, &tick).is_err(), "a command without this field");
}

#[test]
fn a_session_has_leases_of_its_own_length() {
    let mut bench = Bench::new(queue_spec());
    bench.apply(open(Some(5000)));
    let applied = bench.publish(1);
    assert_eq!(delivered(&applied, 11), [(0, 1)]);
    bench.sent(11, vec![held(0, 1)]);
    assert_eq!(bench.queue().stats().in_flight, 1);
    bench.pass(4_999);
    assert_eq!(bench.queue().stats().in_flight, 1);
    bench.pass(1);
    assert_eq!(bench.queue().stats().in_flight, 0);
}

#[test]
fn the_fields_for_jms_stay_what_they_are() {
    let mut prefetching = open(None);
    if let Command::OpenSession { prefetches, .. } = &mut prefetching {
        *prefetches = true;
    }
    check("session_prefetches", 6, &prefetching);
    let grouped = BatchHeader {
        groups: [(1, OrderKey::of(b"a"))].into_iter().collect(),
        ..batch(2)
    };
    let (log, batch, dedup) = (QUEUE, grouped, None);
    check("message_groups", 6, &Command::Publish { log, batch, dedup });
    let mut spec = queue_spec();
    spec.rules.default_priority = 4;
    let configured = configure(QUEUE, "queue/test/jobs", 2, spec);
    check("default_priority", 6, &configured);
    let mut spec = queue_spec();
    spec.rules.prolongs = true;
    check("prolongs", 6, &configure(QUEUE, "queue/test/jobs", 2, spec));

    // The state has a message that may be seen, one beyond the window, and room for two more.
    let (mut bench, session) = (Bench::new(queue_spec()), SessionId::new(11));
    bench.apply(prefetching);
    bench.publish(7);
    let settlements = vec![Settlement {
        owner: session,
        held: held(0, 1),
        settle: Settle::Extend,
        lease_ms: None,
    }];
    let (queue, messages) = (QUEUE, 9);
    bench.apply(Command::Settle { queue, settlements });
    let widen = Command::Widen { session, messages };
    check_after(bench, "widen_messages", 6, &widen);
}
