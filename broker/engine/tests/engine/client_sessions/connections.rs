//! Takeovers, wills, the end of sessions, and commands that are repeated or late.

use millrace_engine::client_sessions::{ConnectionEnd, DRAIN_GRACE_MS};
use millrace_types::ErrorCode;

use super::*;

const WILL: u32 = 77;

fn expiring(expiry_ms: u64) -> ClientConnect {
    ClientConnect {
        expiry_ms,
        ..lasting("c")
    }
}

fn starting(start: SessionStart) -> ClientConnect {
    ClientConnect {
        start,
        ..lasting("c")
    }
}

fn publish(epoch: u64, packet_id: u16, bytes: u32) -> ClientChange {
    ClientChange::PublishOnce {
        epoch,
        packet_id,
        bytes,
    }
}

#[test]
fn a_takeover_sends_the_will_unless_it_is_delayed_and_the_session_goes_on() {
    use SessionStart::{Clean, Resume};
    for (expiry_ms, delay_ms, start, is_resumed, is_sent) in [
        (0, 0, Clean, false, true),
        (0, 5_000, Resume, false, true),
        (HOUR_MS, 0, Resume, true, true),
        (HOUR_MS, 5_000, Resume, true, false),
        (HOUR_MS, 5_000, Clean, false, true),
    ] {
        let mut fleet = Fleet::new();
        let old = fleet.connect(with_will(expiring(expiry_ms), WILL, delay_ms));
        let connect = ClientChange::Connect(starting(start).into());
        let connected = ClientAnswer::Connected {
            epoch: old + 1,
            is_resumed,
            expiry_ms: HOUR_MS,
        };
        assert_eq!(fleet.batch(host(2, 1), vec![connect]), [Ok(connected)]);
        assert_eq!(
            fleet.news.ended,
            [(HOST.node, old, ConnectionEnd::TakenOver)]
        );

        fleet.pass(10_000);
        assert_eq!(fleet.outgoing(), [WILL][..usize::from(is_sent)]);
        let refusal = fleet.change(publish(old, 1, 5)).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::SessionTakenOver);
        fleet.check();
    }
}

#[test]
fn a_will_is_sent_after_its_delay_or_with_the_end_of_its_session() {
    for (expiry_ms, delay_ms, farewell, due_ms) in [
        (0, 5_000, Farewell::WithWill, Some(0)),
        (9_000, 0, Farewell::WithWill, Some(0)),
        (9_000, 5_000, Farewell::WithWill, Some(5_000)),
        (3_000, 5_000, Farewell::WithWill, Some(3_000)),
        (0, 0, Farewell::Drain, Some(DRAIN_GRACE_MS)),
        (9_000, 5_000, Farewell::Drain, Some(DRAIN_GRACE_MS + 5_000)),
        (0, 0, Farewell::Restart, Some(DRAIN_GRACE_MS)),
        (9_000, 0, Farewell::Normal, None),
    ] {
        let mut fleet = Fleet::new();
        let epoch = fleet.connect(with_will(expiring(expiry_ms), WILL, delay_ms));
        fleet.disconnect(epoch, farewell, None);
        let sent_at = (0..30_000).find(|_| {
            let is_sent = !fleet.outgoing().is_empty();
            fleet.pass(1);
            is_sent
        });
        assert_eq!(sent_at, due_ms, "{expiry_ms} {delay_ms} {farewell:?}");
        fleet.pass(30_000);
        assert!(fleet.shard.clients().is_empty() && fleet.outgoing().len() <= 1);
        assert_eq!(fleet.shard.next_deadline(), None);
        fleet.check();
    }
}

#[test]
fn after_a_drain_even_a_clean_start_cancels_the_will_for_a_while() {
    for (expiry_ms, away_ms, wills) in [
        (0, DRAIN_GRACE_MS - 1, 0),
        (HOUR_MS, DRAIN_GRACE_MS - 1, 0),
        (HOUR_MS, DRAIN_GRACE_MS, 1),
    ] {
        let mut fleet = Fleet::new();
        let epoch = fleet.connect(with_will(expiring(expiry_ms), WILL, 5_000));
        fleet.disconnect(epoch, Farewell::Drain, None);
        fleet.pass(away_ms);
        fleet.connect(starting(SessionStart::Clean));
        fleet.pass(HOUR_MS);
        assert_eq!(fleet.outgoing().len(), wills);
        fleet.check();
    }
}

#[test]
fn a_polite_takeover_and_another_user_change_nothing() {
    let mut fleet = Fleet::new();
    let epoch = fleet.connect(with_will(lasting("c"), WILL, 0));
    let before = fleet.session("c").cloned();
    let (mut polite, mut stranger) = (with_will(lasting("c"), 3, 0), lasting("c"));
    polite.takeover = Takeover::Refuse;
    stranger.user = "bob".into();

    let occupied = fleet.change(ClientChange::Connect(polite.into()));
    assert_eq!(occupied, Ok(ClientAnswer::Occupied { host: HOST, epoch }));
    let refused = fleet.change(ClientChange::Connect(stranger.into()));
    assert_eq!(refused.unwrap_err().code, ErrorCode::Forbidden);
    let elsewhere = fleet
        .batch(host(2, 1), vec![publish(epoch, 1, 5)])
        .remove(0);
    assert_eq!(elsewhere.unwrap_err().code, ErrorCode::SessionTakenOver);
    assert_eq!(fleet.session("c").cloned(), before);
    fleet.check();
}

#[test]
fn a_session_without_a_user_goes_to_the_first_one_and_stays_with_it() {
    let mut fleet = Fleet::new();
    let mut connect = |user: &str| {
        let user = user.into();
        let connect = ClientConnect {
            user,
            ..lasting("c")
        };
        match fleet.change(ClientChange::Connect(connect.into())) {
            Ok(ClientAnswer::Connected { is_resumed, .. }) => Ok(is_resumed),
            other => Err(other.unwrap_err().code),
        }
    };
    let answers = ["", "ann", "", "bob"].map(&mut connect);
    assert_eq!(
        answers,
        [Ok(false), Ok(true), Ok(true), Err(ErrorCode::Forbidden)]
    );
}

#[test]
fn a_session_lasts_a_week_at_most_and_the_shard_notes_the_time_each_minute() {
    let mut fleet = Fleet::new();
    let epoch = fleet.connect(expiring(u64::MAX));
    fleet.disconnect(epoch, Farewell::Normal, None);
    assert_eq!(
        fleet.pass(SessionLimits::FIXED.expiry_ms - 1),
        7 * 24 * 60 - 1
    );
    assert!(fleet.session("c").is_some());
    fleet.pass(1);
    assert!(fleet.session("c").is_none());
    assert_eq!(fleet.shard.clients().counts().sessions_expired, 1);
}

#[test]
fn a_repeated_batch_gets_its_answers_and_a_late_one_is_fenced() {
    let mut fleet = Fleet::new();
    let epoch = fleet.connect(lasting("c"));
    let release = ClientChange::Release {
        epoch,
        packet_id: 7,
    };
    let first = fleet.next_batch(
        HOST,
        vec![publish(epoch, 7, 5), publish(epoch, 7, 6), release],
    );
    let answers = [true, false, true].map(|it| Ok(ClientAnswer::Changed(it)));
    for _ in 0..2 {
        let outcome = fleet.order(first.clone());
        assert_eq!(outcome, ClientOutcome::Answers(answers.to_vec()));
        fleet.check();
    }
    fleet.change(publish(epoch, 7, 8)).unwrap();
    let last = fleet.number;
    assert_eq!(fleet.order(first), ClientOutcome::Fenced { last });
    assert_eq!(fleet.outgoing(), [5, 8]);
    assert_eq!(*fleet.session("c").unwrap().packet_ids(), [7].into());
    fleet.check();
}

#[test]
fn a_node_that_starts_again_loses_its_connections_and_one_with_a_new_disk_is_let_in() {
    let mut fleet = Fleet::new();
    let (old, _) = fleet.connect_at(host(1, 8), with_will(lasting("a"), WILL, 0));
    let (other, _) = fleet.connect_at(host(2, 1), lasting("b"));
    fleet.connect_at(host(1, 9), lasting("c"));
    assert_eq!(
        fleet.news.ended,
        [(HOST.node, old, ConnectionEnd::HostGone)]
    );
    assert_eq!(fleet.outgoing(), [WILL]);
    assert!(fleet.shard.clients().connection(other).is_some());
    assert!(fleet.connect_at(host(1, 1), lasting("a")).1);
    fleet.check();
}

#[test]
fn the_removal_of_an_exchange_ends_its_sessions_without_wills() {
    let mut fleet = Fleet::new();
    let epoch = fleet.crowd(1, |_| "a".into())[0];
    fleet.deliver_sizes([1, 2]);
    let mut elsewhere = lasting("0");
    elsewhere.exchange = address("topic/test/other");
    let other = fleet.connect(elsewhere);
    let remove = |revision| ClientCommand::RemoveExchange {
        exchange: exchange(),
        revision,
    };
    assert_eq!(fleet.order(remove(4)), ClientOutcome::Ended(false));
    assert_eq!(fleet.order(remove(6)), ClientOutcome::Ended(true));
    assert_eq!(
        fleet.news.ended,
        [(HOST.node, epoch, ConnectionEnd::Deleted)]
    );
    assert!(fleet.shard.held().is_empty() && fleet.shard.clients().connection(other).is_some());

    let mut again = lasting("0");
    again.revision = 7;
    assert!(!fleet.connect_at(HOST, again).1);
    assert_eq!(fleet.order(remove(6)), ClientOutcome::Ended(false));
    fleet.check();
}

#[test]
fn after_a_restore_nodes_and_clients_may_use_their_numbers_again() {
    let mut fleet = Fleet::new();
    let old = fleet.crowd(2, |_| "a".into())[0];
    fleet.change(publish(old, 7, 5)).unwrap();
    fleet.deliver_sizes([1]);

    fleet.apply(Command::BeginAnew { at: fleet.wall() });
    fleet.number = 0;
    fleet.deliver_sizes([2]);
    let (epoch, is_resumed) = fleet.connect_at(HOST, lasting("0"));
    assert!(is_resumed && epoch > old + 1_000_000);
    assert_eq!(fleet.take(epoch), [1, 2]);
    assert_eq!(
        fleet.change(publish(epoch, 7, 6)),
        Ok(ClientAnswer::Changed(true))
    );
    assert_eq!(fleet.outgoing(), [5, 6]);
    fleet.pass(DRAIN_GRACE_MS);
    assert_eq!(
        fleet.outgoing(),
        [5, 6, 9],
        "only the absent client has sent its will"
    );
    fleet.check();
}

#[test]
fn sessions_are_listed_in_the_order_of_their_ids() {
    let mut fleet = Fleet::new();
    let epochs = fleet.crowd(12, |_| "a".into());
    let clients = fleet.shard.clients();
    let listed = clients.sessions_from(&exchange(), std::ops::Bound::Excluded("1"));
    let ids: Vec<&str> = listed.take(3).map(StoredSession::client_id).collect();
    assert_eq!(ids, ["10", "11", "2"]);
    assert!(
        clients
            .epochs_from(HOST, epochs[4])
            .eq(epochs[4..].iter().copied())
    );
    let hosts: Vec<_> = clients
        .hosts()
        .map(|it| (it.host, it.batch, it.connections))
        .collect();
    assert_eq!(hosts, [(HOST, fleet.number, 12)]);
}

#[test]
fn a_shard_that_begins_empty_gives_no_epoch_of_its_lost_sessions() {
    let lost = Fleet::new().connect(lasting("a"));
    let mut fleet = Fleet::new();
    let emptied_at = fleet.wall();

    fleet.apply(Command::Renumber {
        at: emptied_at,
        expired: Default::default(),
    });

    assert!(fleet.connect(lasting("a")) > lost + 1_000_000);
}
