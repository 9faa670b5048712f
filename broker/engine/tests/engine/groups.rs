//! Consumer groups: which members may commit, what a snapshot keeps, the limits, and expiry.

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::command::{Command, Entry};
use millrace_engine::group::{
    BLANK_GROUP_MS, Committer, CursorKey, Generation, GenerationStage, Group, GroupChange,
    GroupCursor, GroupFault, GroupMember, GroupName, IDLE_GROUP_MS, MEMBERS_BYTES_MAX, MEMBERS_MAX,
    MemberProtocol, NAMESPACE_GROUPS_MAX,
};
use millrace_engine::outcome::Outcome;
use millrace_types::{LogId, Stamp, Wall};
use proptest::prelude::*;

use crate::formats::{framed, golden};
use crate::support::{Bench, EPOCH, address, at, queue_spec};

const TOPIC: &str = "topic/test/events";

fn name() -> GroupName {
    GroupName::new("test", "readers").unwrap()
}

/// A member whose instance id is its member id in capitals.
fn member(id: &str) -> GroupMember {
    GroupMember {
        instance: Some(id.to_uppercase()),
        client: "client".into(),
        host: "127.0.0.1".into(),
        session_ms: 45_000,
        rebalance_ms: 300_000,
        protocols: vec![MemberProtocol {
            name: "range".into(),
            subscription: "events".into(),
        }],
        assignment: Bytes::new(),
    }
}

fn begin(number: u32, ids: &[&str]) -> GroupChange {
    GroupChange::Begin(Generation {
        number,
        stage: GenerationStage::Assigning,
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: ids[0].into(),
        members: ids.iter().map(|id| ((*id).into(), member(id))).collect(),
    })
}

fn assign(generation: u32, bytes: usize) -> GroupChange {
    GroupChange::Assign {
        generation,
        assignments: [("a".into(), vec![7; bytes].into())].into(),
    }
}

fn replace(old: &str, new: &str) -> GroupChange {
    GroupChange::Replace {
        old: old.into(),
        new: new.into(),
        member: member(old),
        stage: GenerationStage::Stable,
    }
}

fn by(member: &str, instance: Option<&str>, generation: u32) -> Option<Committer> {
    Some(Committer {
        member: member.into(),
        instance: instance.map(Into::into),
        generation,
    })
}

fn commit_in(by: Option<Committer>, partitions: &[u32], cursor: &GroupCursor) -> GroupChange {
    let cursors = partitions.iter().map(|it| (*it, cursor.clone())).collect();
    GroupChange::Commit {
        by,
        cursors: [(address(TOPIC), cursors)].into(),
        removed: Vec::new(),
    }
}

fn cursor(log: u64, offset: u64, text_bytes: usize) -> GroupCursor {
    GroupCursor {
        log: LogId::new(log),
        revision: 1,
        offset: at(offset),
        text: "t".repeat(text_bytes),
        committed: Wall::default(),
    }
}

fn commit(by: Option<Committer>, offset: u64) -> GroupChange {
    commit_in(by, &[0], &cursor(3, offset, 1))
}

fn forget(partition: u32, log: u64) -> GroupChange {
    GroupChange::Forget(vec![CursorKey {
        topic: address(TOPIC),
        partition,
        log: LogId::new(log),
    }])
}

impl Bench {
    fn change_of(
        &mut self,
        name: GroupName,
        change: GroupChange,
    ) -> Result<(), Option<GroupFault>> {
        match self.apply(Command::group(name, change)).outcome {
            Outcome::Refused(refusal) => Err(GroupFault::of(&refusal)),
            _ => Ok(()),
        }
    }

    fn change(&mut self, change: GroupChange) -> Result<(), Option<GroupFault>> {
        self.change_of(name(), change)
    }

    fn group(&self) -> Option<&Group> {
        self.shard.groups().get(&name()).map(|group| &**group)
    }

    fn group_cursor(&self) -> Option<u64> {
        let cursors = self.group()?.cursors().get(&address(TOPIC))?;
        Some(cursors.get(&0)?.offset.get())
    }
}

/// A shard with the members `a` and `b` in generation 1.
fn stable() -> Bench {
    let mut bench = Bench::new(queue_spec());
    bench.change(begin(1, &["a", "b"])).unwrap();
    bench.change(assign(1, 3)).unwrap();
    bench
}

#[test]
fn only_a_member_of_the_present_generation_commits() {
    use GroupFault::{Fenced, HasMembers, OldGeneration, Rebalancing, UnknownMember};
    let gone = |ids: &[&str]| GroupChange::Remove(ids.iter().map(|id| (*id).into()).collect());
    for (before, committer, fault) in [
        (vec![], by("a", None, 1), None),
        (vec![], by("a", Some("A"), 1), None),
        (vec![], by("a", None, 2), Some(OldGeneration)),
        (vec![], by("c", None, 1), Some(UnknownMember)),
        (vec![], None, Some(HasMembers)),
        (vec![gone(&["b"])], by("a", None, 1), None),
        (vec![gone(&["b"])], by("b", None, 1), Some(UnknownMember)),
        (vec![gone(&["a", "b"])], None, None),
        (
            vec![begin(2, &["a"])],
            by("a", None, 1),
            Some(OldGeneration),
        ),
        (vec![begin(2, &["a"])], by("a", None, 2), Some(Rebalancing)),
        (vec![begin(2, &["a"]), assign(2, 1)], by("a", None, 2), None),
        (vec![replace("a", "c")], by("a", Some("A"), 1), Some(Fenced)),
        (vec![replace("a", "c")], by("c", Some("A"), 1), None),
    ] {
        let (mut bench, story) = (stable(), format!("{committer:?} after {before:?}"));
        before.into_iter().for_each(|it| bench.change(it).unwrap());
        let refused = bench.change(commit(committer, 5)).err().flatten();
        assert_eq!(refused, fault, "{story}");
        assert_eq!(
            bench.group_cursor(),
            fault.is_none().then_some(5),
            "{story}"
        );
    }
}

#[test]
fn a_cursor_belongs_to_one_life_of_its_topic() {
    let mut bench = Bench::new(queue_spec());
    for (log, offset, stored) in [(3, 50, 50), (3, 40, 40), (9, 1, 1), (3, 60, 1)] {
        let change = commit_in(None, &[0], &cursor(log, offset, 0));
        bench.change(change).unwrap();
        assert_eq!(bench.group_cursor(), Some(stored));
    }
    bench.change(forget(0, 3)).unwrap();
    assert_eq!(bench.group_cursor(), Some(1));
    bench.change(forget(0, 9)).unwrap();
    assert!(bench.group().unwrap().cursors().is_empty());
}

#[test]
fn a_group_expires_when_it_has_been_empty_and_unused_for_long_enough() {
    let mut bench = stable();
    let survives = |bench: &mut Bench, ms| {
        bench.now += ms;
        bench.change(GroupChange::Expire).unwrap();
        bench.group().is_some()
    };
    bench.change(commit(by("a", None, 1), 5)).unwrap();
    assert!(survives(&mut bench, 2 * IDLE_GROUP_MS));
    let deleted = bench.change(GroupChange::Delete);
    assert_eq!(deleted, Err(Some(GroupFault::HasMembers)));
    let all = GroupChange::Remove(vec!["a".into(), "b".into()]);
    bench.change(all).unwrap();
    assert!(survives(&mut bench, IDLE_GROUP_MS - 1));
    bench.change(commit(None, 6)).unwrap();
    assert!(survives(&mut bench, IDLE_GROUP_MS - 1));
    assert!(!survives(&mut bench, 1));

    bench.change(commit(None, 6)).unwrap();
    bench.change(forget(0, 3)).unwrap();
    assert!(survives(&mut bench, BLANK_GROUP_MS - 1));
    assert!(!survives(&mut bench, 1));
}

#[test]
fn a_restore_removes_the_members_and_keeps_the_cursors() {
    let mut bench = stable();
    bench.change(commit(by("a", None, 1), 5)).unwrap();
    let at = Wall::from_millis(EPOCH);
    bench.apply(Command::BeginAnew { at });
    let late = bench.change(commit(by("a", None, 1), 6));
    assert_eq!(late, Err(Some(GroupFault::UnknownMember)));
    assert_eq!(bench.group_cursor(), Some(5));
}

#[test]
fn a_full_namespace_takes_nothing_new_but_its_groups_go_on() {
    const FULL: Result<(), Option<GroupFault>> = Err(Some(GroupFault::Full));
    let mut bench = stable();
    let ids: Vec<String> = (0..=MEMBERS_MAX).map(|id| id.to_string()).collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    assert_eq!(bench.change(begin(2, &ids)), FULL);
    let long = commit_in(by("a", None, 1), &[0], &cursor(3, 1, 4_097));
    assert_eq!(bench.change(long), Err(Some(GroupFault::LongText)));

    let mut partitions = 0..;
    for (count, text_bytes) in [(500, 4_096), (1, 4_096), (1, 0)] {
        let mut more = || {
            let some: Vec<u32> = partitions.by_ref().take(count).collect();
            commit_in(by("a", None, 1), &some, &cursor(3, 1, text_bytes))
        };
        assert!((0..600).any(|_| bench.change(more()) == FULL));
    }
    assert_eq!(bench.change(commit(by("a", None, 1), 2)), Ok(()));
    let crowd = begin(2, &ids[..100]);
    assert_eq!(bench.change(crowd), FULL);
    assert_eq!(bench.change(begin(2, &["a", "b"])), Ok(()));
    assert_eq!(bench.change(assign(2, MEMBERS_BYTES_MAX + 1)), FULL);
    assert_eq!(bench.change(assign(2, MEMBERS_BYTES_MAX)), Ok(()));

    for number in 0..=NAMESPACE_GROUPS_MAX {
        let other = GroupName::new("other", &number.to_string()).unwrap();
        let made = bench.change_of(other, commit(None, 1));
        assert_eq!(made.is_ok(), number < NAMESPACE_GROUPS_MAX);
    }
}

#[test]
fn groups_keep_their_shards_and_their_format() {
    // The first four bytes of `printf test/readers | sha256sum`.
    assert_eq!(name().shard(256).get(), 1 + 0xdba7_c270_u32 % 256);
    assert_eq!(name().shard(7).get(), 1 + 0xdba7_c270_u32 % 7);

    let (mut bench, mut frames) = (Bench::new(queue_spec()), Vec::new());
    for change in [
        begin(1, &["a", "b"]),
        assign(1, 3),
        commit(by("a", Some("A"), 1), 5),
        replace("a", "c"),
        GroupChange::Remove(vec!["b".into()]),
        forget(1, 3),
        GroupChange::Delete,
        GroupChange::Expire,
    ] {
        let command = Command::group(name(), change);
        assert_eq!(command.needs().unwrap().level, 4);
        bench.apply(command.clone());
        frames.push(Entry::new(Stamp::default(), command).encode().to_vec());
    }
    frames.push(bench.shard.snapshot());
    golden("fields/group_change", &framed(frames));
}

fn any_change() -> impl Strategy<Value = GroupChange> {
    let ids = || prop::sample::subsequence(vec!["a", "b", "c"], 1..=3);
    let committer = (0..4_u32, ids()).prop_map(|(number, ids)| by(ids[0], None, number));
    let committer = prop_oneof![Just(None), committer];
    let place = (0..3_u32, 1..4_u64, 0..9_usize);
    prop_oneof![
        (1..4_u32, ids()).prop_map(|(number, ids)| begin(number, &ids)),
        (1..4_u32, 0..9_usize).prop_map(|(number, bytes)| assign(number, bytes)),
        ids().prop_map(|ids| GroupChange::Remove(ids.into_iter().map(Into::into).collect())),
        (ids(), ids()).prop_map(|(old, new)| replace(old[0], new[0])),
        (committer, place.clone()).prop_map(|(by, (partition, log, text))| {
            commit_in(by, &[partition], &cursor(log, 1, text))
        }),
        place.prop_map(|(partition, log, _)| forget(partition, log)),
        Just(GroupChange::Delete),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Equal shards also have equal counts of bytes, which a restored one computes anew.
    #[test]
    fn a_snapshot_has_every_change_of_a_group_and_a_refusal_makes_none(
        changes in prop::collection::vec(any_change(), 1..40),
    ) {
        let mut bench = Bench::new(queue_spec());
        for change in changes {
            let before = bench.shard.groups().clone();
            if bench.change(change).is_err() {
                prop_assert_eq!(bench.shard.groups(), &before);
            }
            prop_assert_eq!(&Shard::restore(&bench.shard.snapshot()).unwrap(), &bench.shard);
        }
        prop_assert_eq!(bench.replayed().checksum(), bench.shard.checksum());
    }
}
