//! Sessions that a link has copied from another cluster.

use millrace_engine::client_sessions::{AWAITED_MS, CopiedSessions, PacketIds};
use millrace_engine::group::{GroupCursor, GroupName};
use millrace_engine::mirror::{CopyChange, CopyStep, GroupProgress, LinkFence, MirrorChange};

use super::*;
use crate::formats::{framed, golden};

const LINK_EPOCH: u64 = 7;

fn fence(revision: u64, epochs: &[u64]) -> Command {
    let fence = LinkFence {
        revision,
        epochs: epochs.iter().copied().collect(),
        ..LinkFence::default()
    };
    MirrorChange::Fence(fence).into()
}

fn copying(step: CopyStep) -> Command {
    let (epoch, pass) = (LINK_EPOCH, 1);
    MirrorChange::Copy(CopyChange { epoch, pass, step }).into()
}

/// A standby with the copy of a connected client, whose will has 10 bytes, and that command.
fn standby() -> (Fleet, Command) {
    let mut east = Fleet::new();
    east.connect(with_will(lasting("a"), 10, 0));
    copy_of(&east)
}

fn copy_of(east: &Fleet) -> (Fleet, Command) {
    let (mut west, shard) = (Fleet::with_balance(), ShardId::new(1));
    let clients = east.shard.clients();
    let session = clients.export((shard, &exchange()), "a", PacketIds::LeftOut);
    let command = copying(CopyStep::Sessions(CopiedSessions {
        exchange: exchange(),
        revision: 5,
        origin: 9,
        shard,
        sessions: vec![session.unwrap()],
        removed: Vec::new(),
        bodies: clients.bodies().map(|it| (it, 10)).collect(),
    }));
    west.apply(fence(1, &[LINK_EPOCH]));
    assert_eq!(west.apply(command.clone()), Outcome::Done);
    (west, command)
}

#[test]
fn a_copy_sends_its_will_after_a_promotion_but_not_after_its_link_is_deleted() {
    for (steps, wills) in [(vec![], vec![10]), (vec![CopyStep::Abandon], vec![])] {
        let (mut west, _) = standby();
        for step in steps {
            assert_eq!(west.apply(copying(step)), Outcome::Done);
        }

        west.apply(fence(2, &[]));

        west.pass(HOUR_MS / 2);
        assert!(!west.session("a").unwrap().is_copy());
        west.pass(HOUR_MS);
        assert_eq!(west.outgoing(), wills);
        west.check();
    }
}

#[test]
fn an_inbox_has_the_room_of_a_connected_client_for_a_while_after_a_promotion() {
    for (away_ms, dropped) in [(AWAITED_MS - 1, 0), (AWAITED_MS, 500)] {
        let mut east = Fleet::new();
        east.subscriber("a", vec![subscription("a", Qos::ExactlyOnce)]);
        let (mut west, _) = copy_of(&east);
        west.apply(fence(2, &[]));

        west.pass(away_ms);
        west.deliver_sizes([1; 1_500]);

        assert_eq!(west.session("a").unwrap().dropped(), dropped);
        west.check();
    }
}

#[test]
fn the_format_of_copied_sessions_stays_what_it_is() {
    let (mut west, sessions) = standby();
    let cursors = BTreeMap::from([(0, GroupCursor::default())]);
    let progress = MirrorChange::Group(GroupProgress {
        group: GroupName::new("test", "readers").unwrap(),
        epoch: LINK_EPOCH,
        round: 1,
        cursors: [(address("topic/test/events"), cursors)].into(),
    });
    let abandon = copying(CopyStep::Abandon);
    for command in [progress.into(), abandon.clone()] {
        assert_eq!(west.apply(command), Outcome::Done);
    }

    assert_eq!(west.shard.copied_groups(LINK_EPOCH, None).count(), 1);
    let entries = [sessions, abandon].map(|it| Entry::new(Stamp::default(), it).encode().to_vec());
    let frames = entries.into_iter().chain([west.shard.snapshot()]);
    golden("fields/session_copies", &framed(frames));
    west.check();
}
