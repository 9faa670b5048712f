//! Groups whose partitions the broker assigns.

use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::group::{Assignment, Committer, GroupChange, GroupCursor, GroupFault};

use super::{Leader, REBALANCE_MS, SESSION_MS, claim, join, name};
use crate::model::groups::beats::{
    FoundTopic, FoundTopics, MemberBeat, OwnedPartition, OwnedPartitions, Presence,
};
use crate::model::groups::calls::MemberCall;
use proptest::prelude::*;

/// A client that reads what it is told, and releases the rest at once.
#[derive(Clone, Default)]
struct Reader {
    id: String,
    instance: Option<&'static str>,
    attempt: u32,
    assignor: Option<&'static str>,
    /// The numbers of partitions by topic.
    topics: BTreeMap<u64, u32>,
    epoch: u32,
    reads: BTreeSet<(u64, u32)>,
}

fn reader(id: &str, topics: &[(u64, u32)]) -> Reader {
    Reader {
        id: id.to_owned(),
        topics: topics.iter().copied().collect(),
        ..Reader::default()
    }
}

impl Reader {
    fn beat(&self) -> MemberBeat {
        let topics = self.topics.iter().map(|(&log, &partitions)| FoundTopic {
            address: format!("topic/test/t{log}"),
            log,
            partitions,
        });
        let partitions = self.reads.iter().map(|&(topic, number)| OwnedPartition {
            topic,
            number,
            epoch: 0,
        });
        MemberBeat {
            claim: claim(&self.id, self.instance, self.epoch),
            attempt: self.attempt,
            session_ms: SESSION_MS,
            rebalance_ms: REBALANCE_MS,
            assignor: self.assignor.map(str::to_owned),
            found: Some(FoundTopics {
                revision: 1,
                topics: topics.collect(),
            }),
            owned: Some(OwnedPartitions {
                partitions: partitions.collect(),
            }),
            ..MemberBeat::default()
        }
    }

    fn call(&mut self, leader: &mut Leader, beat: MemberBeat) -> Result<(), Option<GroupFault>> {
        let ticket = leader.send(MemberCall::Beat(Box::new(beat)));
        leader.flush();
        let reply = leader.reply(ticket).unwrap()?.beat.unwrap();
        self.epoch = reply.epoch;
        self.reads = reply
            .assigned
            .iter()
            .map(|it| (it.topic, it.number))
            .collect();
        Ok(())
    }

    fn go_on(&mut self, leader: &mut Leader) -> Result<(), Option<GroupFault>> {
        self.call(leader, self.beat())
    }

    fn go(&mut self, leader: &mut Leader, presence: Presence) {
        let mut beat = self.beat();
        beat.set_presence(presence);
        self.call(leader, beat).unwrap();
    }

    fn commit(&self, leader: &mut Leader, number: u32) -> Result<(), Option<GroupFault>> {
        let cursors = [(number, GroupCursor::default())].into();
        let change = GroupChange::Commit {
            by: Some(Committer {
                member: self.id.clone(),
                instance: None,
                generation: self.epoch,
            }),
            cursors: [("topic/test/t1".parse().unwrap(), cursors)].into(),
            removed: Vec::new(),
        };
        leader.apply(change).map_err(|it| GroupFault::of(&it))
    }
}

fn settle(leader: &mut Leader, readers: &mut [Reader]) {
    for _ in 0..4 {
        readers.iter_mut().for_each(|it| it.go_on(leader).unwrap());
    }
    assert!(stored(leader).members.values().all(|it| it.is_reconciled()));
}

fn stored(leader: &Leader) -> Assignment {
    let group = leader.shard.groups().get(&name());
    group.map(|it| it.assignment().clone()).unwrap_or_default()
}

#[test]
fn a_partition_moves_when_it_is_released_and_the_others_are_read_meanwhile() {
    let mut leader = Leader::new();
    let (mut first, mut second) = (reader("a", &[(1, 4)]), reader("b", &[(1, 4)]));
    first.go_on(&mut leader).unwrap();
    let before = first.clone();
    assert_eq!(first.reads.len(), 4);

    second.go_on(&mut leader).unwrap();
    first.go_on(&mut leader).unwrap();
    second.go_on(&mut leader).unwrap();
    assert_eq!((first.reads.len(), second.reads.len()), (2, 0));
    assert_eq!(before.commit(&mut leader, 3), Ok(()));

    first.go_on(&mut leader).unwrap();
    second.go_on(&mut leader).unwrap();
    assert_eq!(second.reads, [(1, 2), (1, 3)].into());
    assert_eq!(before.commit(&mut leader, 0), Ok(()));
    let stale = Err(Some(GroupFault::StaleEpoch));
    assert_eq!(before.commit(&mut leader, 3), stale);
}

#[test]
fn neither_a_new_leader_nor_a_heartbeat_changes_anything() {
    let mut leader = Leader::new();
    let mut readers = [reader("a", &[(1, 3)]), reader("b", &[(1, 3)])];
    settle(&mut leader, &mut readers);
    let applied = leader.shard.applied();

    leader.pass(SESSION_MS - 1);
    leader.fail_over();
    leader.pass(SESSION_MS - 1);
    settle(&mut leader, &mut readers);

    assert_eq!(leader.shard.applied(), applied);
}

#[test]
fn a_member_is_removed_when_it_is_silent_or_keeps_a_revoked_partition() {
    let mut leader = Leader::new();
    let (mut slow, mut other) = (reader("a", &[(1, 2)]), reader("b", &[(1, 2)]));
    slow.go_on(&mut leader).unwrap();
    for _ in 0..REBALANCE_MS / 1_000 {
        other.go_on(&mut leader).unwrap();
        slow.clone().go_on(&mut leader).unwrap();
        assert!(other.reads.is_empty());
        leader.pass(1_000);
    }
    assert_eq!(
        slow.go_on(&mut leader),
        Err(Some(GroupFault::UnknownMember))
    );
    other.go_on(&mut leader).unwrap();
    assert_eq!(other.reads.len(), 2);

    leader.pass(SESSION_MS);
    assert!(stored(&leader).members.is_empty() && stored(&leader).topics.is_empty());
}

#[test]
fn a_static_member_returns_to_its_partitions_but_not_beside_itself() {
    let mut leader = Leader::new();
    let fixed = |id| Reader {
        instance: Some("pod-0"),
        ..reader(id, &[(1, 4)])
    };
    let mut readers = [fixed("a"), reader("b", &[(1, 4)])];
    settle(&mut leader, &mut readers);
    let (epoch, reads, mut next) = (stored(&leader).epoch, readers[0].reads.clone(), fixed("c"));
    assert_eq!(
        next.go_on(&mut leader),
        Err(Some(GroupFault::InstanceInUse))
    );

    let mut former = readers[0].clone();
    readers[0].go(&mut leader, Presence::Pauses);
    next.go_on(&mut leader).unwrap();

    assert_eq!((stored(&leader).epoch, next.reads), (epoch, reads));
    assert_eq!(former.go_on(&mut leader), Err(Some(GroupFault::Fenced)));
}

#[test]
fn a_later_stream_of_a_member_fences_the_earlier_one_and_moves_nothing() {
    let mut leader = Leader::new();
    let mut earlier = reader("a", &[(1, 2)]);
    earlier.attempt = 1;
    earlier.go_on(&mut leader).unwrap();
    let mut later = earlier.clone();
    (later.attempt, later.epoch) = (2, 0);

    later.go_on(&mut leader).unwrap();

    assert_eq!((later.epoch, &later.reads), (earlier.epoch, &earlier.reads));
    assert_eq!(earlier.go_on(&mut leader), Err(Some(GroupFault::Fenced)));
    earlier.epoch = 0;
    assert_eq!(earlier.go_on(&mut leader), Err(Some(GroupFault::Fenced)));
}

#[test]
fn ranges_give_a_member_the_same_partitions_of_equal_topics() {
    let mut leader = Leader::new();
    let mut readers = ["a", "b"].map(|id| reader(id, &[(1, 3), (2, 3)]));
    readers[1].assignor = Some("range");
    settle(&mut leader, &mut readers);
    assert_eq!(readers[1].reads, [(1, 2), (2, 2)].into());

    readers[1].assignor = Some("sticky");
    assert_eq!(
        readers[1].go_on(&mut leader),
        Err(Some(GroupFault::Assignor))
    );
}

#[test]
fn a_group_changes_its_kind_only_while_it_is_empty() {
    let (mut leader, mut assigned) = (Leader::new(), reader("a", &[(1, 1)]));
    assigned.go_on(&mut leader).unwrap();
    let refused = leader.send(MemberCall::Join(join("", None)));
    assert_eq!(
        leader.reply(refused),
        Some(Err(Some(GroupFault::OtherKind)))
    );

    assigned.go(&mut leader, Presence::Leaves);
    let joined = leader.send(MemberCall::Join(join("", None)));
    leader.pass(1_000);

    assert!(leader.reply(joined).unwrap().is_ok());
    assert_eq!(
        assigned.go_on(&mut leader),
        Err(Some(GroupFault::OtherKind))
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_newcomer_gets_its_share_and_no_other_partition_moves(
        members in 1..8_usize,
        topics in prop::collection::btree_map(1..4_u64, 1..12_u32, 1..4),
    ) {
        let (mut leader, topics) = (Leader::new(), Vec::from_iter(topics));
        let mut readers = Vec::from_iter((0..members).map(|n| reader(&n.to_string(), &topics)));
        settle(&mut leader, &mut readers);
        let before = readers.clone();

        readers.push(reader("new", &topics));
        settle(&mut leader, &mut readers);

        let all = topics.iter().map(|(_, count)| *count as usize).sum::<usize>();
        let share = all / readers.len();
        prop_assert!(readers.iter().all(|it| (share..=share + 1).contains(&it.reads.len())));
        prop_assert!(before.iter().zip(&readers).all(|(old, new)| new.reads.is_subset(&old.reads)));
    }

    /// Members join, leave, change and grow their topics, and miss replies, while leaders change.
    #[test]
    fn no_partition_ever_has_two_readers_and_each_has_one_in_the_end(
        steps in prop::collection::vec((0..4_usize, 0..9_u8, 1..4_u64, 1..7_u32), 1..80),
    ) {
        let mut leader = Leader::new();
        let mut readers = ["a", "b", "c", "d"].map(|id| reader(id, &[(1, 3)]));
        for (at, step, topic, count) in steps {
            let reader = &mut readers[at];
            match step {
                0 if reader.epoch > 0 => reader.go(&mut leader, Presence::Leaves),
                1 => drop(reader.topics.insert(topic, count)),
                2 => drop(reader.topics.remove(&topic)),
                3 => reader.clone().go_on(&mut leader).unwrap(),
                4 => leader.fail_over(),
                _ => reader.go_on(&mut leader).unwrap(),
            }
            let read = Vec::from_iter(readers.iter().flat_map(|it| &it.reads));
            prop_assert_eq!(read.len(), BTreeSet::from_iter(&read).len());
        }
        settle(&mut leader, &mut readers);
        let read = BTreeSet::from_iter(readers.iter().flat_map(|it| it.reads.clone()));
        for (&topic, &count) in readers.iter().flat_map(|it| &it.topics) {
            prop_assert!((0..count).all(|number| read.contains(&(topic, number))));
        }
    }
}
