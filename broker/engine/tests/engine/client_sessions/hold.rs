//! The sessions of a restored shard that is on hold.

use millrace_engine::client_sessions::{
    AWAITED_MS, ClientConnect, DRAIN_GRACE_MS, Farewell, Offer,
};
use millrace_engine::command::Command;
use millrace_engine::{HoldStage, Restored};
use millrace_types::Qos;

use super::{Fleet, HOUR_MS, lasting, message, subscription, with_will};

impl Fleet {
    fn restore(&mut self) {
        self.shard.mark_restored(&Restored::default());
        self.apply(Command::BeginAnew { at: self.wall() });
        self.check();
    }

    fn resume(&mut self) {
        let stage = HoldStage::Ended;
        self.apply(Command::Hold { stage });
        self.check();
    }
}

#[test]
fn no_will_is_sent_and_no_session_ends_until_the_hold_does() {
    let mut fleet = Fleet::new();
    fleet.crowd(2, |_| "a".into());
    fleet.restore();

    assert_eq!(fleet.pass(0), 1, "the old connections end");
    assert_eq!(fleet.pass(100 * HOUR_MS), 0, "nothing is due");
    fleet.apply(Command::Tick);
    fleet.resume();
    fleet.pass(DRAIN_GRACE_MS - 1);
    assert_eq!(fleet.outgoing(), []);

    fleet.connect(lasting("0"));
    fleet.pass(1);
    assert_eq!(fleet.outgoing(), [9], "the will of the absent client");
    fleet.pass(HOUR_MS - 1);
    assert!(fleet.session("1").is_some());
    fleet.pass(1);
    assert!(fleet.session("1").is_none());
}

#[test]
fn inboxes_keep_their_messages_until_the_hold_ends() {
    let mut fleet = Fleet::new();
    for epoch in fleet.crowd(2, |_| "a".into()) {
        fleet.disconnect(epoch, Farewell::Normal, None);
    }
    let expiring = Offer {
        expires: Some(fleet.wall().plus_millis(1_000)),
        ..message("a", Qos::AtLeastOnce, 1)
    };
    fleet.deliver([expiring]);
    fleet.restore();
    fleet.pass(HOUR_MS / 2);

    let epoch = fleet.connect(lasting("0"));
    fleet.deliver_sizes([2]);
    assert_eq!(fleet.window(epoch), []);
    assert_eq!(fleet.session("0").unwrap().inbox_len(), 2);

    fleet.resume();
    assert_eq!(fleet.take(epoch), [2]);
    fleet.pass(0);
    assert_eq!(fleet.session("1").unwrap().inbox_len(), 1);
}

#[test]
fn clients_without_a_lasting_session_leave_nothing_behind_and_send_no_old_will() {
    let passing = |client_id| ClientConnect {
        expiry_ms: 0,
        ..lasting(client_id)
    };
    let mut fleet = Fleet::new();
    fleet.connect(with_will(passing("device"), 9, 0));
    fleet.restore();
    fleet.pass(HOUR_MS);

    let epoch = fleet.connect(passing("device"));
    fleet.disconnect(epoch, Farewell::Normal, None);

    assert!(fleet.shard.clients().is_empty());
    assert_eq!(fleet.outgoing(), []);
}

#[test]
fn an_inbox_has_the_room_of_a_connected_client_during_the_hold_and_for_a_while_after_it() {
    // A shard without a balance may be at a feature level that cannot store this.
    for (mut fleet, away_ms, dropped) in [
        (Fleet::with_balance(), AWAITED_MS - 1, 0),
        (Fleet::with_balance(), AWAITED_MS, 500),
        (Fleet::new(), 0, 1_000),
    ] {
        fleet.subscriber("a", vec![subscription("a", Qos::ExactlyOnce)]);
        fleet.restore();
        fleet.pass(0);
        fleet.pass(HOUR_MS);
        fleet.deliver_sizes([1; 1_500]);

        fleet.resume();
        fleet.pass(away_ms);
        fleet.deliver_sizes([1; 500]);

        assert_eq!(fleet.session("a").unwrap().dropped(), dropped);
        fleet.check();
    }
}
