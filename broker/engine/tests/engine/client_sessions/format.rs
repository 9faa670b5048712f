//! The encoding of commands and sessions, and what damage to it does.

use proptest::prelude::*;

use super::*;
use crate::formats::{framed, golden};

/// Every kind of command and change. They leave sessions in every kind of state.
fn with_every_option() -> millrace_types::SubjectSubscription {
    let mut own = subscription("a.*.#", Qos::ExactlyOnce);
    (own.id, own.no_local, own.retain_as_published) = (Some(9), true, true);
    own
}

fn commands() -> Vec<Command> {
    let (mut fleet, epoch, packet_id) = (Fleet::new(), 1, 300);
    let connect = |id: &str| ClientChange::Connect(with_will(lasting(id), 20, 5_000).into());
    let own = with_every_option();
    let filters = vec![own.filter.clone()];
    let subscribe = |epoch| ClientChange::Subscribe {
        epoch,
        subscriptions: vec![own.clone()],
    };
    let mut first = Vec::from(["a", "b", "c", "d", ""].map(connect));
    first.extend([1, 2, 3].map(subscribe));
    let offer = Offer {
        retain: true,
        sender: Some("d".into()),
        expires: Some(fleet.wall().plus_millis(60_000)),
        ..message("a.b", Qos::ExactlyOnce, 30)
    };
    let (text, subscription) = ("$share/g/a".into(), Some(own.clone()));
    let (farewell, expiry_ms, sent_end) = (Farewell::Drain, Some(9_000), Some(1));
    let second = vec![
        ClientChange::Disconnect {
            epoch: 2,
            farewell,
            expiry_ms,
            sent_end,
        },
        ClientChange::Unsubscribe { epoch: 3, filters },
        ClientChange::RememberShared {
            epoch,
            text,
            subscription,
        },
        ClientChange::Acknowledge {
            epoch,
            numbers: vec![0],
        },
        ClientChange::Received { epoch, number: 1 },
        ClientChange::PublishOnce {
            epoch,
            packet_id,
            bytes: 40,
        },
        ClientChange::Release {
            epoch,
            packet_id: 5,
        },
        subscribe(1),
        connect("c"),
        connect(""),
    ];
    let commands = [
        fleet.next_batch(HOST, first),
        fleet.next_delivery(vec![offer; 3]),
        fleet.next_batch(HOST, second),
        ClientCommand::HostGone {
            host: HOST,
            batch: 1,
        },
        ClientCommand::Delete {
            exchange: exchange(),
            client_id: "d".into(),
            upto: 4,
        },
        ClientCommand::RemoveExchange {
            exchange: exchange(),
            revision: 4,
        },
    ];
    commands.map(Command::clients).into()
}

fn busy() -> Fleet {
    let mut fleet = Fleet::new();
    for command in commands() {
        fleet.apply(command);
    }
    fleet
}

#[test]
fn commands_and_state_of_client_sessions_stay_what_they_are() {
    let mut frames = Vec::new();
    for command in commands() {
        assert_eq!(command.needs().unwrap().level, millrace_types::LIVE_LEVEL);
        let entry = Entry::new(Stamp::default(), command);
        frames.push(entry.encode().to_vec());
        assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
    }
    let mut fleet = busy();
    fleet.check();
    golden("fields/client_command", &framed(frames));
    golden("fields/client_sessions", &fleet.shard.snapshot());
}

#[test]
fn a_disconnect_for_a_restart_and_its_awaited_session_stay_what_they_are() {
    let mut fleet = Fleet::new();
    let change = ClientChange::Disconnect {
        epoch: fleet.connect(with_will(lasting("c"), 20, 5_000)),
        farewell: Farewell::Restart,
        expiry_ms: None,
        sent_end: None,
    };
    let command = Command::clients(fleet.next_batch(HOST, vec![change]));
    fleet.apply(command.clone());
    fleet.check();

    let entry = Entry::new(Stamp::default(), command);
    let frames = [entry.encode().to_vec(), fleet.shard.snapshot()];
    golden("fields/awaited_session", &framed(frames));
    assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
}

#[test]
fn an_outcome_reaches_another_node() {
    let outcome = Fleet::new().apply(commands().remove(0));
    let bytes = postcard::to_vec(&outcome).unwrap();
    assert_eq!(postcard::from_bytes(&bytes), Ok(outcome));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn a_damaged_snapshot_of_sessions_is_refused_or_works(
        damage in prop::collection::vec((any::<prop::sample::Index>(), 0..12_u8), 1..3),
    ) {
        let mut bytes = busy().shard.snapshot();
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        if let Ok(mut shard) = Shard::restore(&bytes) {
            let later = commands().into_iter().map(|mut command| {
                if let Command::Clients { client_command: Some(it) } = &mut command
                    && let ClientCommand::Batch { number, .. } = &mut **it
                {
                    *number += 100;
                }
                command
            });
            for (n, command) in (0..).zip(later) {
                let elapsed = Elapsed::from_millis(n * 20_000);
                let stamp = Stamp { wall: Wall::from_millis(EPOCH), elapsed };
                shard.apply(LogIndex::new(100 + n), &Entry::new(stamp, command));
            }
        }
    }
}
