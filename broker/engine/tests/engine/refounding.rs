//! The catalogue of a backup becomes that of a new cluster: it forgets the earlier nodes, and waits
//! for the replicas of its shards.

use millrace_engine::Catalogue;
use millrace_engine::catalogue::{
    Assigned, DeclaredSpec, Hosting, Refounding, Role, RosterCommand, ShardClass,
};
use millrace_types::{BACKUP_LEVEL, LogIndex, NodeId, ReplicaId, ShardId, Wall};

use crate::catalogue::{Desk, queue};
use crate::roster::{founded, registration};

const NEW: [NodeId; 3] = [NodeId::new(1), NodeId::new(2), NodeId::new(3)];

/// Three nodes, one of them cordoned, an ordinary shard, and shard 2 with a replication of 2.
fn earlier() -> Desk {
    let mut desk = Desk::new(1);
    desk.apply(RosterCommand::Found(founded()).into());
    for (node, address) in founded().nodes {
        desk.apply(registration(node, &address, BACKUP_LEVEL).into());
    }
    let node = founded().nodes[1].0;
    desk.apply(RosterCommand::CordonNode { node }.into());
    let mut pair = queue("queue/a/pair");
    if let DeclaredSpec::Queue(queue) = &mut pair.spec {
        let replication = Some(2);
        queue.class = ShardClass { replication };
    }
    desk.change(vec![pair], Vec::new()).unwrap();
    desk
}

fn refounding(replication: u32, nodes: u32) -> Refounding {
    let replica = |shard| (ShardId::new(shard), ReplicaId::new(7 + u64::from(shard)));
    Refounding {
        node: NEW[0],
        peer_address: "new:1".into(),
        replicas: [0, 1, 2].map(replica).into(),
        replication,
        nodes,
        at: Wall::from_millis(1_000_000),
    }
}

/// A restored cluster whose nodes have registered.
fn restored(replication: u32, nodes: u32) -> Desk {
    let (mut desk, new) = (earlier(), refounding(replication, nodes));
    desk.catalogue.refound(&new).unwrap();
    for node in NEW {
        desk.apply(registration(node, &format!("{node}:1"), BACKUP_LEVEL).into());
    }
    desk
}

fn report(desk: &mut Desk, shard: u32, roles: &[Role]) {
    let member = |(node, role): (&NodeId, &Role)| Assigned {
        replica: ReplicaId::new(node.get() + 100),
        node: *node,
        role: *role,
    };
    let command = RosterCommand::ReportMembers {
        shard: ShardId::new(shard),
        index: desk.catalogue.applied().next(),
        members: NEW.iter().zip(roles).map(member).collect(),
    };
    assert!(desk.apply(command.into()).changed);
}

fn awaited(desk: &Desk) -> Vec<u32> {
    let roster = desk.catalogue.roster();
    let shards: Vec<u32> = roster.awaited_shards().map(ShardId::get).collect();
    assert_eq!(roster.awaits_replicas(), !shards.is_empty());
    shards
}

#[test]
fn one_new_node_has_all_shards_and_the_earlier_nodes_are_gone() {
    let mut catalogue = earlier().catalogue;

    catalogue.refound(&refounding(3, 1)).unwrap();

    assert_eq!(
        Catalogue::restore(&catalogue.snapshot()).unwrap(),
        catalogue
    );
    let roster = catalogue.roster();
    let nodes: Vec<_> = roster.nodes().map(|(id, it)| (id, it.hosting)).collect();
    assert_eq!(nodes, [(NEW[0], Hosting::Open)]);
    for (_, replicas) in roster.shards() {
        assert!(replicas.is_converged() && replicas.nodes().eq([NEW[0]; 2]));
        assert_eq!(replicas.actual().index(), LogIndex::default());
    }
    let class = roster.shard(ShardId::new(2)).unwrap().class();
    assert_eq!((roster.founding_shards(), class.replication), (1, Some(2)));
    assert_eq!(
        (roster.replication(), roster.feature_level()),
        (3, BACKUP_LEVEL)
    );
    assert!(!roster.awaits_replicas() && catalogue.revision() >= 1_000_000);
}

#[test]
fn replicas_that_are_not_those_of_the_shards_are_refused() {
    let (mut fewer, mut more) = (refounding(3, 1), refounding(3, 1));
    fewer.replicas.remove(&ShardId::new(1));
    more.replicas.insert(ShardId::new(3), ReplicaId::new(1));

    for wrong in [fewer, more, refounding(0, 1)] {
        assert!(earlier().catalogue.refound(&wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_restored_cluster_waits_for_its_voters_once() {
    let mut desk = restored(3, 3);
    assert_eq!(awaited(&desk), [1, 2]);

    report(&mut desk, 2, &[Role::Voter; 2]);
    report(&mut desk, 1, &[Role::Voter, Role::Voter, Role::Learner]);
    assert_eq!(awaited(&desk), [1]);
    report(&mut desk, 1, &[Role::Voter; 3]);
    assert_eq!(awaited(&desk), [0; 0]);

    report(&mut desk, 1, &[Role::Voter]);
    assert_eq!(awaited(&desk), [0; 0]);
}

#[test]
fn a_lower_replication_waits_for_fewer_voters() {
    assert_eq!(awaited(&restored(1, 3)), [2]);

    let mut desk = restored(3, 3);
    desk.apply(RosterCommand::SetReplication { replication: 1 }.into());
    assert_eq!(awaited(&desk), [0; 0]);
}

#[test]
fn no_restore_gives_a_node_the_number_of_another() {
    let number = |seconds: u64| {
        let (mut catalogue, mut new) = (earlier().catalogue, refounding(3, 1));
        new.at = Wall::from_millis(seconds * 1_000);
        catalogue.refound(&new).unwrap();
        catalogue.roster().number(NEW[0]).unwrap()
    };
    // The first restore has a clock that is far behind.
    let numbers = [
        1_000,
        number(1),
        number(1_800_000_000),
        number(1_800_000_060),
    ];
    assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
}
