//! Groups whose partitions the broker assigns: what `apply` refuses, and their format.

use std::sync::Arc;

use millrace_engine::Shard;
use millrace_engine::command::{Command, Entry};
use millrace_engine::group::{
    AssignedMember, AssignedTopic, AssignmentChange, Assignor, GroupChange, GroupCursor,
    GroupFault, GroupName, TopicInterest, TopicPartition,
};
use millrace_engine::outcome::Outcome;
use millrace_types::{LogId, Offset, ShardId, Stamp};

use crate::formats::{framed, golden};
use crate::support::address;

const TOPIC: &str = "topic/test/events";
const LOG: LogId = LogId::new(7);

fn name() -> GroupName {
    GroupName::new("test", "readers").unwrap()
}

fn entry(change: GroupChange) -> Entry {
    Entry::new(Stamp::default(), Command::group(name(), change))
}

fn apply(shard: &mut Shard, change: GroupChange) -> Option<GroupFault> {
    match shard.apply(shard.applied().next(), &entry(change)).outcome {
        Outcome::Refused(refusal) => GroupFault::of(&refusal),
        _ => None,
    }
}

/// Adds a member that owns one partition.
fn grant(base: u32, id: &str, number: u32) -> GroupChange {
    let (partition, epoch) = (TopicPartition { topic: LOG, number }, base + 1);
    let member = AssignedMember {
        instance: Some(id.to_uppercase()),
        client: "client".into(),
        host: "127.0.0.1".into(),
        session_ms: 45_000,
        rebalance_ms: 300_000,
        attempt: 2,
        interest: TopicInterest {
            names: [address(TOPIC)].into(),
            pattern: "e.*".into(),
            assignor: Some(Assignor::Range),
        },
        topics: [LOG].into(),
        revision: 3,
        epoch,
        is_away: false,
        target: [partition].into(),
        owned: [(partition, epoch)].into(),
        revoked: [partition].into(),
    };
    let topic = AssignedTopic {
        address: address(TOPIC),
        partitions: 2,
    };
    GroupChange::Reassign(AssignmentChange {
        base,
        epoch,
        topics: Some([(LOG, topic)].into()),
        members: [(id.to_owned(), Some(Arc::new(member)))].into(),
    })
}

fn start(log: u64, offset: u64) -> GroupChange {
    let cursor = GroupCursor {
        log: LogId::new(log),
        offset: Offset::new(offset),
        ..GroupCursor::default()
    };
    GroupChange::Start([(address(TOPIC), [(0, cursor)].into())].into())
}

#[test]
fn a_change_is_refused_if_it_is_outdated_or_gives_a_partition_two_owners() {
    let mut shard = Shard::new(ShardId::new(1));
    let refused = Some(GroupFault::OldGeneration);

    assert_eq!(apply(&mut shard, grant(0, "a", 0)), None);
    assert_eq!(apply(&mut shard, grant(0, "b", 1)), refused);
    assert_eq!(apply(&mut shard, grant(1, "b", 0)), refused);
    assert_eq!(apply(&mut shard, grant(1, "b", 1)), None);
    let deleted = apply(&mut shard, GroupChange::Delete);
    assert_eq!(deleted, Some(GroupFault::HasMembers));
    assert_eq!(Shard::restore(&shard.snapshot()).unwrap(), shard);
}

#[test]
fn only_the_first_start_in_each_life_of_a_topic_counts() {
    let mut shard = Shard::new(ShardId::new(1));
    for (log, offset, expected) in [(7, 5, 5), (7, 9, 5), (8, 2, 2), (7, 1, 2)] {
        apply(&mut shard, start(log, offset));
        let cursors = shard.groups().get(&name()).unwrap().cursors();
        assert_eq!(cursors[&address(TOPIC)][&0].offset.get(), expected);
    }
}

#[test]
fn the_format_of_assignments_is_pinned() {
    let (mut shard, mut frames) = (Shard::new(ShardId::new(1)), Vec::new());
    for change in [grant(0, "a", 1), start(7, 5)] {
        frames.push(entry(change.clone()).encode().to_vec());
        apply(&mut shard, change);
    }
    frames.push(shard.snapshot());
    golden("fields/group_assignment", &framed(frames));
}
