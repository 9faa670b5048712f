//! The number of shards is raised, and new queues and partitions avoid shards that cannot have a
//! leader.

use millrace_engine::CatalogueCommand;
use millrace_engine::catalogue::{Founded, Refounding, Role, RosterCommand, WantedReplica};
use millrace_types::{ErrorCode, GROWTH_LEVEL, NodeId, Refusal, ReplicaId, ShardId, Wall};

use crate::catalogue::{Desk, queue, topic};
use crate::classes::with;
use crate::roster::registration;

const A: NodeId = NodeId::new(101);
const B: NodeId = NodeId::new(102);
const C: NodeId = NodeId::new(103);

/// Three nodes. Shard 1 has its only replica on node A, and shard 2 on node B.
fn founded(level: u32) -> Desk {
    let mut desk = Desk::new(2);
    let nodes = [A, B, C].map(|node| (node, format!("{node}:1")));
    let only = |(id, node)| vec![(ReplicaId::new(id), node)];
    let founded = Founded {
        replication: 1,
        nodes: nodes.to_vec(),
        shards: [(10, A), (11, A), (12, B)].map(only).into(),
    };
    desk.apply(RosterCommand::Found(founded).into());
    for (node, address) in nodes {
        desk.apply(registration(node, &address, level).into());
    }
    desk
}

/// Returns whether anything has changed.
fn set_shards(desk: &mut Desk, shards: u32) -> Result<bool, Refusal> {
    let applied = desk.apply(CatalogueCommand::SetShards { shards });
    applied.outcome.map(|_| applied.changed)
}

/// Declares a queue, and returns its shard.
fn declare(desk: &mut Desk, name: &str, replication: Option<u32>) -> u32 {
    let address = format!("queue/t/{name}");
    let declared = replication.map_or_else(|| queue(&address), |it| with(it, queue(&address)));
    desk.change(vec![declared], Vec::new()).unwrap();
    desk.log(&address).0.get()
}

fn place(desk: &mut Desk, shard: u32, nodes: &[NodeId]) {
    let wish = |node: &NodeId| WantedReplica {
        node: *node,
        role: Role::Voter,
        replica: None,
    };
    let command = RosterCommand::Place {
        shard: ShardId::new(shard),
        revision: 0,
        replicas: nodes.iter().map(wish).collect(),
        leader: None,
    };
    desk.apply(command.into()).outcome.unwrap();
}

fn absent(desk: &mut Desk, nodes: &[NodeId]) {
    let nodes = nodes.iter().copied().collect();
    desk.apply(RosterCommand::NoteAbsent { nodes }.into());
}

/// The numbers of founding shards, of ordinary ones, and of all data shards.
fn counts(desk: &Desk) -> [u32; 3] {
    let (roster, all) = (desk.catalogue.roster(), desk.catalogue.topology());
    [
        roster.founding_shards(),
        roster.ordinary_shards(),
        all.data_shards(),
    ]
}

#[test]
fn new_queues_and_partitions_go_to_the_added_shards_and_nothing_moves() {
    let mut desk = founded(GROWTH_LEVEL);
    assert_eq!(["a", "b"].map(|it| declare(&mut desk, it, None)), [1, 2]);
    desk.change(vec![topic("topic/t/x", 2)], Vec::new())
        .unwrap();
    assert_eq!(declare(&mut desk, "own", Some(2)), 3);

    assert_eq!(set_shards(&mut desk, 4), Ok(true));

    assert_eq!(counts(&desk), [2, 4, 5]);
    let shards = ["a", "b", "c", "d"].map(|it| declare(&mut desk, it, None));
    assert_eq!(shards, [1, 2, 4, 5]);
    desk.change(vec![topic("topic/t/x", 4)], Vec::new())
        .unwrap();
    let partitions = desk.placed("topic/t/x").partitions().iter();
    assert!(partitions.map(|it| it.0.get()).eq([1, 2, 4, 5]));
}

#[test]
fn the_number_is_never_lowered_and_has_a_limit_that_includes_the_classes() {
    let mut desk = founded(GROWTH_LEVEL);
    set_shards(&mut desk, 3).unwrap();
    declare(&mut desk, "own", Some(2));

    assert_eq!(set_shards(&mut desk, 3), Ok(false));
    let lower = set_shards(&mut desk, 2).unwrap_err();
    assert_eq!(lower.code, ErrorCode::InvalidArgument);
    for shards in [256, u32::MAX] {
        let refusal = set_shards(&mut desk, shards).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::LimitReached);
        assert_eq!(refusal.metadata["limit"], "255");
    }
    assert_eq!(counts(&desk), [2, 3, 4]);
    set_shards(&mut desk, 255).unwrap();
    assert_eq!(counts(&desk), [2, 255, 256]);
}

#[test]
fn the_commands_need_level_4_and_a_founded_cluster() {
    let nodes = [A].into();
    let note = RosterCommand::NoteAbsent { nodes }.into();
    for command in [CatalogueCommand::SetShards { shards: 3 }, note] {
        assert_eq!(command.needs().map(|it| it.level), Some(GROWTH_LEVEL));
    }
    let early = set_shards(&mut Desk::new(2), 3).unwrap_err();
    assert_eq!(early.code, ErrorCode::ShardUnavailable);
}

#[test]
fn a_restored_cluster_has_the_added_shards_and_hashes_over_those_of_the_first_founding() {
    let mut desk = founded(GROWTH_LEVEL);
    set_shards(&mut desk, 4).unwrap();
    absent(&mut desk, &[B]);
    let replica = |shard| (ShardId::new(shard), ReplicaId::new(7 + u64::from(shard)));
    let refounding = Refounding {
        node: NodeId::new(1),
        peer_address: "new:1".into(),
        replicas: (0..=4).map(replica).collect(),
        replication: 1,
        nodes: 1,
        at: Wall::from_millis(1_000_000),
    };

    desk.catalogue.refound(&refounding).unwrap();

    assert_eq!(counts(&desk), [2, 4, 4]);
    assert!(desk.catalogue.roster().absent().is_empty());
}

#[test]
fn a_shard_without_a_majority_gets_new_logs_only_if_there_is_no_other() {
    let mut desk = founded(GROWTH_LEVEL);
    absent(&mut desk, &[A]);
    assert_eq!(["a", "b"].map(|it| declare(&mut desk, it, None)), [2, 2]);
    desk.change(vec![topic("topic/t/x", 3)], Vec::new())
        .unwrap();
    let partitions = desk.placed("topic/t/x").partitions().iter();
    assert!(partitions.map(|it| it.0.get()).eq([2; 3]));

    absent(&mut desk, &[A, B]);
    assert_eq!(declare(&mut desk, "c", None), 1);
    absent(&mut desk, &[]);
    assert_eq!(declare(&mut desk, "d", None), 1);
    assert_eq!(counts(&desk), [2, 2, 2]);
}

#[test]
fn a_shard_that_misses_a_minority_gets_new_logs() {
    let mut desk = founded(GROWTH_LEVEL);
    set_shards(&mut desk, 3).unwrap();
    place(&mut desk, 3, &[A, B, C]);
    assert_eq!(["a", "b"].map(|it| declare(&mut desk, it, None)), [1, 2]);
    absent(&mut desk, &[C]);
    assert_eq!(declare(&mut desk, "c", None), 3);
}

#[test]
fn a_class_whose_shards_were_all_on_a_lost_disk_gets_another_from_level_4_on() {
    for (level, expected) in [(GROWTH_LEVEL - 1, 3), (GROWTH_LEVEL, 7)] {
        let mut desk = founded(level);
        for shard in 3..=6 {
            assert_eq!(declare(&mut desk, &format!("q{shard}"), Some(1)), shard);
            place(&mut desk, shard, &[C]);
        }
        desk.apply(registration(NodeId::new(104), &format!("{C}:1"), level).into());

        let shards = ["a", "b"].map(|it| declare(&mut desk, it, Some(1)));

        assert_eq!(shards[0], expected);
        assert!(shards[1] <= 7, "{shards:?}");
    }
}

#[test]
fn a_class_gets_no_shard_that_would_have_no_majority_either() {
    let mut desk = founded(GROWTH_LEVEL);
    assert_eq!(declare(&mut desk, "a", Some(3)), 3);
    place(&mut desk, 3, &[A, B, C]);
    absent(&mut desk, &[B, C]);
    assert_eq!(declare(&mut desk, "b", Some(3)), 3);
}
