//! Tests single steps of a leader.

use millrace_engine::catalogue::{Replicas, WantedReplica};

use super::*;

/// What the leader of a shard knows. Replicas are named by the numbers of their nodes.
struct Table {
    world: World,
    members: Vec<Member>,
    behind: BTreeSet<u64>,
    silent: BTreeSet<u64>,
    /// Nodes that came back with all entries, and no entry has been added since.
    back: BTreeSet<u64>,
}

const SHARD: ShardId = ShardId::new(1);

/// Index of the last entry in the leader's log.
const LAST: u64 = 10_000;

impl Table {
    /// A shard with voters on the nodes 1 to `count`, all of which are in the target.
    fn of(count: u64) -> Self {
        let world = World::of(1, count, |_| String::new());
        let members = world.shards[&SHARD].members.clone();
        Self {
            world,
            members,
            behind: BTreeSet::new(),
            silent: BTreeSet::new(),
            back: BTreeSet::new(),
        }
    }

    fn replicas(&self) -> &Replicas {
        self.world.roster().shard(SHARD).unwrap()
    }

    /// The replica on a node, whether it is a member or only in the target.
    fn on(&self, n: u64) -> ReplicaId {
        let member = self.members.iter().find(|m| m.node == node(n));
        let wanted = || self.world.roster().wanted(SHARD, node(n));
        member.map(|m| m.replica).or_else(wanted).unwrap()
    }

    /// Sets a target with voters on these nodes.
    fn want(&mut self, nodes: &[u64]) {
        let target = self.replicas().target().clone();
        let wish = |n: &u64| WantedReplica {
            node: node(*n),
            role: Role::Voter,
            replica: self.world.roster().wanted(SHARD, node(*n)),
        };
        let replicas = nodes.iter().map(wish).collect();
        self.world.apply(RosterCommand::Place {
            shard: SHARD,
            revision: target.revision(),
            replicas,
            leader: None,
        });
    }

    /// Adds a learner, and does not report it.
    fn add(&mut self, n: u64) {
        let (replica, node) = (self.on(n), node(n));
        self.members.push(Member {
            replica,
            node,
            seat: Seat::Learner,
        });
    }

    fn report(&mut self) {
        self.world.apply(RosterCommand::ReportMembers {
            shard: SHARD,
            index: LogIndex::new(LAST + self.world.index),
            members: assigned(&self.members),
        });
    }

    fn join(&mut self, n: u64) {
        self.add(n);
        self.report();
    }

    fn progress(&self, member: &Member) -> Progress {
        let node = member.node.get();
        let matched = match () {
            () if self.behind.contains(&node) => 10,
            () if self.back.contains(&node) => LAST,
            () => LAST - 500,
        };
        Progress {
            replica: member.replica,
            matched: LogIndex::new(matched),
            has: LogIndex::new(0),
            flow: match self.back.contains(&node) {
                true => Flow::Probing,
                false => Flow::Replicating,
            },
            active: !self.silent.contains(&node),
        }
    }

    fn see<T>(&self, leader: u64, what: impl FnOnce(&Scene<'_>) -> T) -> T {
        let members = self.members.iter();
        let progress: Vec<Progress> = members.map(|member| self.progress(member)).collect();
        what(&Scene {
            shard: SHARD,
            roster: self.world.roster(),
            own: self.on(leader),
            members: &self.members,
            replicas: self.replicas(),
            progress: &progress,
            last: LogIndex::new(LAST),
        })
    }

    fn next(&self, leader: u64) -> SteeringStep {
        self.see(leader, |scene| scene.next_change())
    }
}

#[test]
fn a_leader_that_must_go_hands_over_to_who_came_back_to_an_idle_shard_with_everything() {
    let mut table = Table::of(3);
    table.back.extend([2, 3]);
    table.silent.insert(3);

    let heir = table.see(1, |scene| scene.heir(|other| other != node(1)));

    assert_eq!(heir, Some(table.on(2)));
}

#[test]
fn a_replacement_is_added_catches_up_and_takes_the_place_in_one_change() {
    let mut table = Table::of(3);
    table.world.register(4, 4, "");
    table.want(&[1, 2, 4]);
    let (gone, new) = (table.on(3), table.on(4));
    let add = Change::Add {
        replica: new,
        node: node(4),
    };
    assert_eq!(table.next(1), SteeringStep::Change(vec![add]));
    table.join(4);
    table.behind.insert(4);
    assert_eq!(table.next(1), SteeringStep::Rest);
    table.behind.clear();
    let both = vec![
        Change::Promote { replica: new },
        Change::Remove { replica: gone },
    ];
    assert_eq!(table.next(1), SteeringStep::Change(both));
    let heir = match table.next(3) {
        SteeringStep::HandOver(heir) => heir,
        other => panic!("{other:?}"),
    };
    assert!([table.on(1), table.on(2)].contains(&heir));
}

#[test]
fn a_learner_with_everything_of_a_shard_where_nothing_happens_comes_to_vote() {
    let mut table = Table::of(1);
    table.world.register(2, 2, "");
    table.want(&[1, 2]);
    table.join(2);
    table.back.insert(2);
    let promote = Change::Promote {
        replica: table.on(2),
    };
    assert_eq!(table.next(1), SteeringStep::Change(vec![promote]));
}

#[test]
fn a_learner_votes_only_after_the_catalogue_has_listed_it() {
    let mut table = Table::of(1);
    table.world.register(2, 2, "");
    table.want(&[2]);
    table.add(2);
    assert_eq!(table.next(1), SteeringStep::Rest);
    table.report();
    let replica = table.on(2);
    let promote = SteeringStep::Change(vec![Change::Promote { replica }]);
    assert_eq!(table.next(1), promote);
}

#[test]
fn an_unreported_voter_on_a_forgotten_node_is_removed_if_a_majority_remains() {
    let mut table = Table::of(3);
    table.world.register(4, 4, "");
    table.want(&[1, 2, 3, 4]);
    table.add(4);
    // A leader of an earlier version does not wait for the report.
    table.members[3].seat = Seat::Voter;
    table.want(&[1, 2, 3]);
    let forget = RosterCommand::ForgetNode { node: node(4) };
    assert!(table.world.apply(forget));
    let replica = table.on(4);
    let remove = SteeringStep::Change(vec![Change::Remove { replica }]);
    assert_eq!(table.next(1), remove);
    table.silent.extend([2, 3]);
    assert_eq!(table.next(1), SteeringStep::Rest);
}

#[test]
fn the_second_and_third_voter_come_together() {
    let mut table = Table::of(1);
    for n in [2, 3] {
        table.world.register(n, n, "");
    }
    table.want(&[1, 2, 3]);
    table.join(2);
    table.join(3);
    table.behind.insert(3);
    assert_eq!(table.next(1), SteeringStep::Rest);
    table.behind.clear();
    let promote = |n| Change::Promote {
        replica: table.on(n),
    };
    let SteeringStep::Change(changes) = table.next(1) else {
        panic!();
    };
    assert_eq!(changes.len(), 2);
    assert!([2, 3].iter().all(|n| changes.contains(&promote(*n))));
}

#[test]
fn whom_the_catalogue_has_not_named_as_a_member_is_not_removed() {
    let mut table = Table::of(3);
    // Another leader has added this member, by a target that this leader has not received.
    table.members.push(Member {
        replica: ReplicaId::new(77),
        node: node(4),
        seat: Seat::Voter,
    });
    assert_eq!(table.next(1), SteeringStep::Rest);
    table.members[3].seat = Seat::Learner;
    assert_eq!(table.next(1), SteeringStep::Rest);
}

#[test]
fn no_change_is_made_that_leaves_a_majority_out_of_reach() {
    let mut table = Table::of(3);
    table.want(&[1, 2]);
    let gone = table.on(3);
    let remove = SteeringStep::Change(vec![Change::Remove { replica: gone }]);
    assert_eq!(table.next(1), remove);
    table.silent.insert(2);
    assert_eq!(table.next(1), SteeringStep::Rest);
    table.silent.clear();
    // A voter that does not answer may be removed.
    table.silent.insert(3);
    assert_eq!(table.next(1), remove);
}

#[test]
fn the_only_voter_moves_to_another_node_by_handing_over() {
    let mut table = Table::of(1);
    table.world.register(2, 2, "");
    table.want(&[2]);
    table.join(2);
    let (old, new) = (table.on(1), table.on(2));
    assert_eq!(
        table.next(1),
        SteeringStep::Change(vec![Change::Promote { replica: new }])
    );
    table.members[1].seat = Seat::Voter;
    assert_eq!(table.next(1), SteeringStep::HandOver(new));
    let remove = Change::Remove { replica: old };
    assert_eq!(table.next(2), SteeringStep::Change(vec![remove]));
}
