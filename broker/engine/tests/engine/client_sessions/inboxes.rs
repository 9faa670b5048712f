//! What an inbox keeps and drops, and the packet ids of its messages.

use millrace_engine::client_sessions::{
    AWAITED_MS, CONNECTED_INBOX_MESSAGES_MAX, INBOX_PACKET_IDS, WINDOW_MESSAGES_MAX,
    WINDOW_MESSAGES_MIN, packet_id,
};

use super::*;

const MIB: u32 = 1 << 20;

fn subscribed() -> (Fleet, u64) {
    let mut fleet = Fleet::new();
    let epoch = fleet.subscriber("c", vec![subscription("a", Qos::ExactlyOnce)]);
    (fleet, epoch)
}

#[test]
fn a_full_inbox_drops_the_oldest_message_that_was_never_sent() {
    let (mut fleet, epoch) = subscribed();
    fleet.deliver_sizes(1..=5);
    let sent = fleet.window(epoch);
    fleet.disconnect(epoch, Farewell::WithWill, Some(sent[2].number));
    fleet.deliver_sizes(6..=1_500);
    assert_eq!(fleet.session("c").unwrap().dropped(), 500);
    assert_eq!(fleet.shard.clients().counts().dropped_full, 500);
    fleet.check();

    let epoch = fleet.connect(lasting("c"));
    assert_eq!(fleet.news.grown, [(HOST.node, epoch)]);
    let repeats = fleet.window(epoch).into_iter().filter(|it| it.is_repeat);
    assert!(
        repeats
            .map(|it| it.number)
            .eq([sent[0].number, sent[1].number])
    );
    assert!(
        fleet
            .take(epoch)
            .into_iter()
            .eq([1, 2].into_iter().chain(503..=1_500))
    );
    assert!(fleet.shard.held().is_empty());
}

#[test]
fn bytes_are_limited_too_and_the_newest_message_always_stays() {
    let (mut fleet, epoch) = subscribed();
    fleet.disconnect(epoch, Farewell::Normal, None);
    fleet.deliver_sizes([7 * MIB, 6 * MIB, 5 * MIB]);
    assert_eq!(fleet.session("c").unwrap().inbox_bytes(), 11 << 20);
    fleet.deliver_sizes([17 * MIB]);
    fleet.check();

    let epoch = fleet.connect(lasting("c"));
    fleet.deliver_sizes([1]);
    assert_eq!(fleet.window(epoch).len(), 1, "the window has no bytes left");
    assert_eq!(fleet.take(epoch), [17 * MIB, 1]);
}

#[test]
fn a_connected_client_has_room_for_a_burst_and_keeps_it_while_it_is_away() {
    let (mut fleet, epoch) = subscribed();
    let limit = CONNECTED_INBOX_MESSAGES_MAX;
    for _ in 0..limit / 4_000 {
        fleet.deliver_sizes([1; 4_000]);
    }
    assert_eq!(fleet.session("c").unwrap().dropped(), 0);
    fleet.deliver_sizes([2]);
    fleet.disconnect(epoch, Farewell::Normal, None);
    fleet.deliver_sizes([3]);
    let session = fleet.session("c").unwrap();
    assert_eq!(
        (session.inbox_len(), session.dropped()),
        (limit as usize, 2)
    );
    assert_eq!(session.window_len(), WINDOW_MESSAGES_MAX);
}

#[test]
fn an_inbox_keeps_its_room_for_a_while_after_its_broker_has_restarted() {
    for (farewell, away_ms, dropped) in [
        (Farewell::Restart, AWAITED_MS - 1, 0),
        (Farewell::Restart, AWAITED_MS, 500),
        (Farewell::Drain, 0, 500),
    ] {
        let (mut fleet, epoch) = subscribed();
        fleet.disconnect(epoch, farewell, None);
        fleet.pass(away_ms);
        fleet.deliver_sizes([1; 1_500]);
        assert_eq!(fleet.session("c").unwrap().dropped(), dropped);
        fleet.check();
    }
}

#[test]
fn the_window_follows_the_receive_maximum_and_moves_with_acknowledgements() {
    for (receive_max, len) in [
        (1, WINDOW_MESSAGES_MIN),
        (20, 160),
        (65, WINDOW_MESSAGES_MAX),
    ] {
        let (mut fleet, _) = subscribed();
        let epoch = fleet.connect(ClientConnect {
            receive_max,
            ..lasting("c")
        });
        fleet.deliver_sizes(1..=600);
        assert_eq!(fleet.window(epoch).len(), len);
        fleet.deliver_sizes([601]);
        assert_eq!(fleet.news, ClientNews::default());
        fleet.acknowledge(epoch, [3, 3, 9_999]);
        assert_eq!(fleet.news.grown, [(HOST.node, epoch)]);
        assert_eq!(fleet.window(epoch).last().unwrap().number, len as u64);
    }
}

#[test]
fn delivery_waits_rather_than_use_an_open_packet_id_again() {
    let (mut fleet, epoch) = subscribed();
    fleet.deliver_sizes([7]);
    let mut ids = BTreeSet::from([packet_id(0)]);
    while (ids.len() as u64) < INBOX_PACKET_IDS {
        fleet.deliver_sizes([1; 500]);
        let later: Vec<u64> = fleet.window(epoch)[1..]
            .iter()
            .map(|it| it.number)
            .collect();
        assert!(!later.is_empty() && later.iter().all(|it| ids.insert(packet_id(*it))));
        fleet.acknowledge(epoch, later);
    }
    assert_eq!((ids.first(), ids.last()), (Some(&1), Some(&32_768)));
    assert_eq!(fleet.window(epoch).len(), 1);

    fleet.acknowledge(epoch, [0]);
    assert_eq!(packet_id(fleet.window(epoch)[0].number), packet_id(0));
    fleet.check();
}

#[test]
fn an_expired_message_leaves_the_disk_unless_it_may_have_been_sent() {
    let (mut fleet, epoch) = subscribed();
    let expires = Some(fleet.wall().plus_millis(15_000));
    let brief = |bytes| Offer {
        expires,
        ..message("a", Qos::ExactlyOnce, bytes)
    };
    fleet.deliver([brief(1), brief(2)]);
    fleet.disconnect(epoch, Farewell::WithWill, Some(1));
    fleet.deliver([message("a", Qos::AtLeastOnce, 3), brief(4)]);
    fleet.pass(15_000);
    assert_eq!(fleet.shard.held().len(), 4);
    fleet.pass(1);
    assert_eq!(fleet.shard.held().len(), 2);
    assert_eq!(fleet.shard.clients().counts().dropped_expired, 2);
    assert_eq!(fleet.session("c").unwrap().expired(), 2);
    fleet.check();

    let epoch = fleet.connect(lasting("c"));
    assert_eq!(fleet.take(epoch), [1, 3]);
}

#[test]
fn a_repeat_with_other_bounds_adds_only_the_new_messages_and_sources_count_apart() {
    let (mut fleet, epoch) = subscribed();
    let deliver = |source, numbers: &[u32]| {
        let offer = |number: &u32| Offer {
            number: u64::from(*number),
            ..message("a", Qos::AtLeastOnce, *number)
        };
        ClientCommand::Deliver {
            source,
            exchange: exchange(),
            offers: numbers.iter().map(offer).collect(),
        }
    };
    fleet.order(deliver(SOURCE, &[10, 20]));
    let repeated = fleet.order(deliver(SOURCE, &[20, 30]));
    assert_eq!(repeated, ClientOutcome::Hits(vec![true, true]));
    fleet.order(deliver(LiveSource::Outbox(ShardId::new(2)), &[5]));
    fleet.order(deliver(SOURCE, &[10]));
    fleet.check();
    assert_eq!(fleet.take(epoch), [10, 20, 30, 5]);
}

#[test]
fn a_session_keeps_the_limits_of_its_last_connect() {
    let (mut fleet, _) = subscribed();
    let limits = SessionLimits {
        expiry_ms: 200 * HOUR_MS,
        inbox_messages: 1_200,
        ..SessionLimits::default()
    };
    let forever = ClientConnect {
        expiry_ms: u64::MAX,
        ..lasting("c")
    };
    fleet
        .change(ClientChange::ConnectWithin(forever.into(), limits))
        .unwrap();
    let epoch = fleet.shard.clients().latest_epoch();
    fleet.disconnect(epoch, Farewell::Normal, None);
    fleet.deliver_sizes(1..=1_500);
    fleet.check();

    fleet.pass(limits.expiry_ms - 1);
    let session = fleet.session("c").unwrap();
    assert_eq!((session.inbox_len(), session.dropped()), (1_200, 300));
    let number = session.number();
    fleet.pass(1);
    assert!(fleet.session("c").is_none());
    assert_eq!(
        fleet.shard.clients().limits_of(number),
        SessionLimits::FIXED
    );
}

#[test]
fn the_balance_has_what_an_inbox_has_delivered_dropped_and_lost_with_its_session() {
    let mut fleet = Fleet::with_balance();
    let epoch = fleet.subscriber("c", vec![subscription("a", Qos::ExactlyOnce)]);
    fleet.deliver_sizes(1..=5);
    fleet.take(epoch);
    fleet.disconnect(epoch, Farewell::Normal, None);
    fleet.deliver_sizes(1..=1_200);
    fleet.pass(HOUR_MS + 1);

    let balance = &fleet.shard.balance()["test"];
    assert_eq!(balance.entered_by(Intake::Copied), 1_205);
    let fates = [Fate::Acknowledged, Fate::InboxFull, Fate::SessionExpired];
    assert_eq!(fates.map(|it| balance.left_by(it)), [5, 200, 1_000]);
    assert_eq!((balance.held.len(), balance.objects.len()), (0, 1));
}
