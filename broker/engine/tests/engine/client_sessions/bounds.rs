//! The limits of a session, and of the work that one entry does.

use std::time::Instant;

use millrace_engine::client_sessions::{
    CLIENT_BATCH_WEIGHT_MAX, CLIENT_ID_BYTES_MAX, CLIENT_WORK_MAX, OFFERS_MAX,
};
use millrace_types::ErrorCode;

use super::*;

const CROWD: usize = 3_000;

fn remember(epoch: u64, text: &str) -> ClientChange {
    ClientChange::RememberShared {
        epoch,
        text: text.into(),
        subscription: Some(subscription("a", Qos::AtLeastOnce)),
    }
}

#[test]
fn a_session_at_its_limit_of_subscriptions_can_still_replace_one() {
    let mut fleet = Fleet::new();
    let numbered = |n: usize| subscription(&n.to_string(), Qos::AtLeastOnce);
    let epoch = fleet.subscriber("c", (1..100).map(numbered).collect());
    for is_new in [true, false] {
        let answer = fleet.change(remember(epoch, "$share/g/a"));
        assert_eq!(answer, Ok(ClientAnswer::Changed(is_new)));
    }
    let refusal = fleet.change(remember(epoch, "$share/h/a")).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::LimitReached);
    let answer = fleet.change(ClientChange::Subscribe {
        epoch,
        subscriptions: vec![numbered(0), numbered(1)],
    });
    assert_eq!(
        answer,
        Ok(ClientAnswer::Subscribed(vec![Err(refusal), Ok(false)]))
    );

    fleet.check();
    fleet.connect(lasting("c"));
    assert!(
        fleet
            .session("c")
            .unwrap()
            .shared()
            .keys()
            .eq(["$share/g/a"])
    );
}

#[test]
fn what_is_too_long_or_too_much_is_refused_and_stores_no_body() {
    let mut fleet = Fleet::new();
    let epoch = fleet.connect(lasting("c"));
    let connect = |id: &str| ClientChange::Connect(with_will(lasting(id), 5, 0).into());
    let long = "x".repeat(CLIENT_ID_BYTES_MAX + 1);
    for change in [
        connect(""),
        connect(&long),
        remember(epoch, &long.repeat(5)),
    ] {
        assert_eq!(
            fleet.change(change).unwrap_err().code,
            ErrorCode::InvalidArgument
        );
    }
    let numbers = vec![0; CLIENT_BATCH_WEIGHT_MAX];
    let heavy = vec![connect("d"), ClientChange::Acknowledge { epoch, numbers }];
    let many = vec![message("a", Qos::AtLeastOnce, 1); OFFERS_MAX + 1];
    for command in [fleet.next_batch(HOST, heavy), fleet.next_delivery(many)] {
        let outcome = fleet.apply(Command::clients(command));
        assert!(matches!(outcome, Outcome::Refused(it) if it.code == ErrorCode::InvalidArgument));
    }
    assert!(fleet.stored.is_empty() && fleet.session("d").is_none());
}

#[test]
fn a_delivery_to_many_stops_early_and_its_repeat_goes_on() {
    let mut fleet = Fleet::new();
    let epochs = fleet.crowd(CROWD, |_| "#".into());
    let command = fleet.next_delivery((1..=10).map(|it| message("a", Qos::AtLeastOnce, it)));
    let ClientCommand::Deliver { mut offers, .. } = command.clone() else {
        unreachable!();
    };
    let taken = vec![true; CLIENT_WORK_MAX.div_ceil(CROWD)];
    assert_eq!(fleet.shard.clients().hits(&exchange(), &offers), taken);
    assert_eq!(fleet.order(command), ClientOutcome::Hits(taken.clone()));
    assert_eq!(fleet.news.grown.len(), CROWD);

    fleet.order(ClientCommand::Deliver {
        source: SOURCE,
        exchange: exchange(),
        offers: offers.split_off(taken.len()),
    });
    assert!(fleet.take(epochs[CROWD - 1]).into_iter().eq(1..=10));
    assert_eq!(
        fleet.shard.held().len(),
        CROWD + 10,
        "one body for all inboxes"
    );
    fleet.check();
}

#[test]
fn the_connections_of_a_node_and_their_sessions_end_over_several_entries() {
    let mut fleet = Fleet::new();
    let epochs = fleet.crowd(CROWD, |_| "a".into());
    let (host, batch) = (HOST, fleet.number);
    fleet.order(ClientCommand::HostGone { host, batch });
    assert!((1..CROWD / 2).contains(&fleet.outgoing().len()));
    fleet.check();

    // The last client returns before its turn, and does not have to wait for a dead node.
    let mut polite = lasting(&(CROWD - 1).to_string());
    polite.takeover = Takeover::Refuse;
    let returned = fleet.connect(polite);
    fleet.pass(0);
    assert_eq!(fleet.outgoing().len(), CROWD);
    let clients = fleet.shard.clients();
    assert!(clients.epochs_from(HOST, epochs[0]).eq([returned]));

    fleet.pass(HOUR_MS - 1);
    assert!(fleet.pass(1) > 2);
    assert_eq!(fleet.shard.clients().usage().sessions, 1);
    fleet.check();
}

#[test]
fn the_messages_of_many_clean_starts_are_released_over_several_entries() {
    let mut fleet = Fleet::new();
    fleet.crowd(50, |_| "a".into());
    for _ in 0..3 {
        fleet.deliver_sizes([1; 300]);
    }
    let clean = |id: usize| {
        let start = SessionStart::Clean;
        ClientChange::Connect(
            ClientConnect {
                start,
                ..lasting(&id.to_string())
            }
            .into(),
        )
    };
    fleet.batch(HOST, (0..50).map(clean).collect());
    assert_eq!(fleet.shard.clients().usage().inbox_messages, 0);
    assert_eq!(fleet.shard.held().len(), 50 + 900);
    fleet.check();
    assert!(fleet.pass(0) > 0);
    assert_eq!(fleet.shard.held().len(), 50, "only the wills are left");
    fleet.check();
}

#[test]
#[ignore = "a measurement; run it with --release and --nocapture"]
fn the_snapshot_of_100_000_sessions() {
    let mut fleet = Fleet::new();
    fleet.crowd(100_000, |id| format!("devices.{id}.commands.#"));
    for messages in [0, 10] {
        for ids in (0..100_000 * messages)
            .collect::<Vec<u32>>()
            .chunks(OFFERS_MAX)
        {
            let subject = |id: &u32| format!("devices.{}.commands.set", id % 100_000);
            fleet.deliver(
                ids.iter()
                    .map(|id| message(&subject(id), Qos::AtLeastOnce, 200)),
            );
        }
        let start = Instant::now();
        let frozen = fleet.shard.freeze();
        let freeze = start.elapsed();
        let bytes = frozen.encode();
        let encode = start.elapsed() - freeze;
        let restored = Shard::restore(&bytes).unwrap();
        let restore = start.elapsed() - freeze - encode;
        assert_eq!(restored.clients().usage(), fleet.shard.clients().usage());
        let bytes = bytes.len();
        println!("{messages} messages each: {bytes} bytes, {freeze:?}, {encode:?}, {restore:?}");
    }
}
