//! Checks that planning ends with all replicas where they belong, whichever nodes fail, join or
//! lose their disks, and however late the leaders' reports arrive.

use super::*;
use proptest::prelude::*;

/// Something that happens to a cluster.
#[derive(Clone, Debug)]
enum Event {
    /// A node registers at its own address, perhaps for the first time.
    Register(u64, u64),
    /// A new node registers at the address of another one, whose disk is lost.
    Wipe(u64),
    Cordon(u64),
    Uncordon(u64),
    /// A node is stopped for good if the catalogue agrees to forget it.
    Forget(u64),
    Drain(u64),
    Undrain(u64),
    Lose(u64, u32),
    Replication(u32),
    /// A queue is declared that requires this number of replicas.
    Ask(u32),
    /// This many rounds pass.
    Rounds(usize),
    /// From now on, the leaders' reports are lost, or arrive again.
    LoseReports(bool),
}

fn any_event() -> impl Strategy<Value = Event> {
    let n = 1_u64..8;
    prop_oneof![
        4 => (n.clone(), 0_u64..3).prop_map(|(n, zone)| Event::Register(n, zone)),
        2 => n.clone().prop_map(Event::Wipe),
        2 => n.clone().prop_map(Event::Cordon),
        1 => n.clone().prop_map(Event::Uncordon),
        1 => n.clone().prop_map(Event::Forget),
        1 => n.clone().prop_map(Event::Drain),
        1 => n.clone().prop_map(Event::Undrain),
        1 => (1_u32..6).prop_map(Event::Ask),
        2 => (n, 0_u32..9).prop_map(|(n, shard)| Event::Lose(n, shard)),
        1 => (1_u32..6).prop_map(Event::Replication),
        4 => (0_usize..30).prop_map(Event::Rounds),
        2 => any::<bool>().prop_map(Event::LoseReports),
    ]
}

impl World {
    /// Whether every shard keeps a majority of working voters if a node loses its disk.
    fn can_lose(&self, n: NodeId) -> bool {
        self.shards.iter().all(|(shard, group)| {
            let works = |m: &&Member| {
                let known = self.roster().node(m.node);
                let lost = known.and_then(|known| known.lost.get(shard));
                m.node != n && !self.down.contains(&m.node) && lost != Some(&m.replica)
            };
            let able = group.voters().filter(works).count();
            // Learners are not counted.
            able > group.voters().count() / 2
        })
    }

    fn may_lose(&self, n: u64) -> bool {
        !self.down.contains(&node(n)) && self.can_lose(node(n))
    }

    fn happen(&mut self, event: &Event) {
        match *event {
            Event::Register(n, zone) if !self.down.contains(&node(n)) => {
                self.register(n, n, &format!("zone-{zone}"));
            }
            Event::Wipe(at) if self.can_lose(self.at(at)) => {
                let new = 1_000 + self.index;
                self.down.insert(self.at(at));
                self.register(new, at, "zone-0");
            }
            Event::Lose(n, shard) if self.may_lose(n) => self.lose(n, ShardId::new(shard)),
            Event::Cordon(n) => drop(self.apply(RosterCommand::CordonNode { node: node(n) })),
            Event::Uncordon(n) => drop(self.apply(RosterCommand::UncordonNode { node: node(n) })),
            Event::Forget(n) if self.may_lose(n) => {
                if self.apply(RosterCommand::ForgetNode { node: node(n) }) {
                    self.down.insert(node(n));
                }
            }
            Event::Drain(n) => drop(self.apply(RosterCommand::DrainNode { node: node(n) })),
            Event::Undrain(n) => drop(self.apply(RosterCommand::UndrainNode { node: node(n) })),
            Event::Replication(replication) => {
                self.apply(RosterCommand::SetReplication { replication });
            }
            Event::Ask(replication) => self.ask(replication),
            Event::Rounds(rounds) => self.pass(rounds),
            Event::LoseReports(are_lost) => self.loses_reports = are_lost,
            Event::Register(..) | Event::Wipe(..) | Event::Lose(..) | Event::Forget(..) => {}
        }
    }

    /// The node that has the address of node `n` now.
    fn at(&self, n: u64) -> NodeId {
        let address = facts(n, "").peer_address;
        let mut nodes = self.roster().nodes();
        let there =
            nodes.find(|(_, it)| it.facts.peer_address == address && it.hosting == Hosting::Open);
        there.map_or(node(n), |(id, _)| id)
    }

    fn check_rest(&self) {
        let roster = self.roster();
        let open: BTreeMap<u64, &KnownNode> = roster
            .nodes()
            .filter(|(_, known)| known.hosting == Hosting::Open)
            .map(|(id, known)| (id.get(), known))
            .collect();
        for shard in self.data() {
            let class = roster.shard(ShardId::new(shard)).unwrap().class();
            let size = class.replication.unwrap_or(roster.replication());
            let size = (size as usize).min(open.len());
            let voters = self.voters(shard);
            assert_eq!(voters.len(), size, "shard {shard}: {voters:?}");
            assert!(voters.iter().all(|n| open.contains_key(n)));
            let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
            for n in &voters {
                *zones.entry(&open[n].facts.zone).or_default() += 1;
            }
            let free = open.iter().filter(|(n, _)| !voters.contains(n));
            for (n, known) in free {
                let crowd = zones.get(&*known.facts.zone).copied().unwrap_or(0);
                let worst = zones.values().max().unwrap();
                assert!(*worst <= crowd + 1, "shard {shard} is better off on {n}");
            }
        }
        let everywhere: Vec<u64> = self.places(0).into_keys().collect();
        assert_eq!(everywhere, open.keys().copied().collect::<Vec<u64>>());
        let voters = match open.len() {
            0..3 => 1,
            3..5 => 3,
            _ => 5,
        };
        assert_eq!(self.voters(0).len(), voters);
        for (shard, replicas) in roster.shards() {
            assert!(replicas.is_converged() && !replicas.is_unborn());
            let leader = self.leader(shard.get());
            let may = open.get(&leader).is_some_and(|known| known.may_lead());
            let any = self.voters(shard.get());
            let any = any.iter().any(|n| open[n].may_lead());
            assert!(may || !any, "shard {shard} is led by {leader}");
        }
    }
}

#[test]
fn a_node_that_is_forgotten_before_its_replicas_are_reported_holds_up_no_shard() {
    use Event::{Cordon, Forget, LoseReports, Register, Rounds, Wipe};
    let ends = [vec![Wipe(4)], vec![Cordon(4), Rounds(2), Forget(4)]];
    // After one round the replicas on node 4 are learners. After five they have long caught up.
    for (end, rounds) in ends.iter().flat_map(|end| [(end, 1), (end, 5)]) {
        let mut world = World::of(5, 3, |_| "zone-0".into());
        let joining = [LoseReports(true), Register(4, 0), Rounds(rounds)];
        for event in joining.iter().chain(end).chain(&[Rounds(2)]) {
            world.happen(event);
        }
        assert_eq!(world.roster().node(node(4)), None, "{end:?}, {rounds}");

        world.loses_reports = false;
        world.settle();

        world.check_rest();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn everything_comes_to_be_where_it_belongs(
        nodes in 3_u64..6,
        events in prop::collection::vec(any_event(), 0..30),
    ) {
        let mut world = World::of(5, nodes, |n| format!("zone-{}", n % 3));
        world.check_rest();
        for event in &events {
            world.happen(event);
        }
        world.loses_reports = false;
        world.settle();
        world.check_rest();
        prop_assert!(plan(world.roster()).is_empty());
    }
}
