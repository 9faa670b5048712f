//! Tests of spreading leaders by load.

use super::*;
use crate::model::placement::balance::{
    ABSENCE_ROUNDS, BalanceStep, Balancer, PATIENCE_ROUNDS, ShardLoads,
};
use proptest::prelude::*;

const BUSY_LOAD: u64 = 100_000;
/// Enough for every move that any of these clusters needs.
const ROUNDS: u32 = 300;

/// A cluster whose leader of the catalogue gets reports of loads.
struct Loaded {
    world: World,
    balancer: Balancer,
    round: u32,
    /// The round and the shard of each move.
    moves: Vec<(u32, u32)>,
}

/// Nine nodes in three zones, with 18 shards.
fn nine() -> Loaded {
    Loaded::of(18, 9)
}

/// Four times the load for each shard that a node of the first zone leads.
fn uneven(cluster: &Loaded) -> impl Fn(u32) -> u64 + use<> {
    let mut hot = cluster.world.data();
    hot.retain(|shard| cluster.world.leader(*shard) % 3 == 1);
    move |shard| BUSY_LOAD * if hot.contains(&shard) { 4 } else { 1 }
}

impl Loaded {
    fn of(shards: u32, nodes: u64) -> Self {
        Self {
            world: World::of(shards, nodes, |n| format!("zone-{}", n % 3)),
            balancer: Balancer::new(BUSY_LOAD),
            round: 0,
            moves: Vec::new(),
        }
    }

    /// Runs rounds with these loads of shards. Returns the number of moves by load.
    fn run(&mut self, rounds: u32, mut load: impl FnMut(u32) -> u64) -> usize {
        let before = self.moves.len();
        for round in 0..rounds {
            self.round += 1;
            let nodes = self.world.roster().nodes().map(|(id, _)| id);
            let up = nodes.filter(|id| !self.world.down.contains(id));
            let mut reports: BTreeMap<_, _> = up.map(|id| (id, ShardLoads::new())).collect();
            for shard in self.world.data() {
                if let Some(report) = reports.get_mut(&node(self.world.leader(shard))) {
                    report.push((ShardId::new(shard), load(shard)));
                }
            }
            let step = self.balancer.round(self.world.roster(), &reports);
            let was_busy = self.world.keeps_leaders;
            self.world.keeps_leaders = step != BalanceStep::ByCount;
            if let BalanceStep::Move(command) = step {
                self.make(command);
            } else if round > 0 && was_busy == self.world.keeps_leaders {
                continue;
            }
            self.world.settle();
        }
        self.moves.len() - before
    }

    fn make(&mut self, command: RosterCommand) {
        let RosterCommand::Place { shard, leader, .. } = command else {
            panic!("{command:?}");
        };
        let to = leader.unwrap();
        assert!(self.world.roster().node(to).unwrap().may_lead());
        assert!(!self.world.down.contains(&to));
        if let Some((last, _)) = self.moves.last() {
            assert!(self.round - last >= PATIENCE_ROUNDS);
        }
        assert!(self.world.apply(command));
        assert!(self.world.roster().shard(shard).unwrap().is_converged());
        self.moves.push((self.round, shard.get()));
    }

    /// The load of each node that leads a data shard.
    fn by_node(&self, load: impl Fn(u32) -> u64) -> BTreeMap<u64, u64> {
        let mut loads = BTreeMap::new();
        for shard in self.world.data() {
            *loads.entry(self.world.leader(shard)).or_default() += load(shard);
        }
        loads
    }

    fn leaders(&self) -> Vec<u64> {
        let shards = self.world.data().into_iter();
        shards.map(|shard| self.world.leader(shard)).collect()
    }

    /// True if this many nodes lead, each with the mean load within a half.
    fn is_even(&self, nodes: u64, load: impl Fn(u32) -> u64) -> bool {
        let loads = self.by_node(load);
        let mean = loads.values().sum::<u64>() / nodes;
        loads.len() as u64 == nodes && loads.values().all(|it| it.abs_diff(mean) <= mean / 2)
    }
}

/// Lets each load vary between a half and one and a half of itself.
fn noisy(seed: u64, load: impl Fn(u32) -> u64) -> impl FnMut(u32) -> u64 {
    let mut state = seed;
    move |shard| {
        state = state.wrapping_mul(6_364_136_223_846_793_005);
        state = state.wrapping_add(1_442_695_040_888_963_407);
        load(shard) * (50 + (state >> 33) % 101) / 100
    }
}

#[test]
fn uneven_loads_are_evened_out_and_then_nothing_moves() {
    let mut cluster = nine();
    let load = uneven(&cluster);
    assert!(!cluster.is_even(9, &load));
    assert_eq!(cluster.run(PATIENCE_ROUNDS - 1, &load), 0);

    assert!(cluster.run(ROUNDS, &load) <= 18, "{:?}", cluster.moves);

    assert!(cluster.is_even(9, &load), "{:?}", cluster.by_node(&load));
    assert_eq!(cluster.run(ROUNDS, &load), 0);
}

#[test]
fn one_hot_shard_stays_and_only_its_neighbours_leave() {
    let mut cluster = Loaded::of(18, 3);
    let load = |shard| BUSY_LOAD * if shard == 1 { 20 } else { 1 };

    cluster.run(ROUNDS, load);

    let moved: BTreeSet<u32> = cluster.moves.iter().map(|(_, shard)| *shard).collect();
    assert!(!moved.is_empty() && !moved.contains(&1), "{moved:?}");
    assert_eq!(moved.len(), cluster.moves.len(), "a shard has moved twice");
    assert_eq!(cluster.run(ROUNDS, load), 0);
}

#[test]
fn many_small_shards_are_evened_out_too() {
    let mut cluster = Loaded::of(48, 3);
    let leaders = cluster.leaders();
    let load = |shard: u32| {
        BUSY_LOAD
            * if leaders[shard as usize - 1] == 1 {
                4
            } else {
                1
            }
    };
    assert!(!cluster.is_even(3, load));
    cluster.run(ROUNDS / 3, load);
    assert!(cluster.is_even(3, load), "{:?}", cluster.by_node(load));
}

#[test]
fn noise_beside_a_hot_shard_moves_nothing_once_the_others_are_spread() {
    let mut cluster = Loaded::of(18, 3);
    let load = |shard| BUSY_LOAD * if shard == 1 { 20 } else { 1 };
    cluster.run(ROUNDS / 2, noisy(1, load));
    assert_eq!(cluster.run(ROUNDS, noisy(2, load)), 0);
}

#[test]
fn the_only_shard_with_load_never_moves() {
    let mut cluster = nine();
    cluster.run(ROUNDS, noisy(1, |it| u64::from(it == 7) * 9 * BUSY_LOAD));
    assert!(cluster.moves.iter().all(|(_, shard)| *shard != 7));
    assert!(cluster.moves.iter().all(|(round, _)| *round < ROUNDS / 4));
}

#[test]
fn noise_on_even_loads_moves_nothing() {
    for seed in 0..3 {
        let mut cluster = nine();
        cluster.run(ROUNDS / 4, |_| BUSY_LOAD);
        assert_eq!(cluster.run(ROUNDS, noisy(seed, |_| BUSY_LOAD)), 0);
    }
}

#[test]
fn a_single_burst_moves_nothing() {
    let mut cluster = Loaded::of(18, 3);
    cluster.run(ROUNDS / 4, |_| BUSY_LOAD);
    let hot = cluster.leaders();
    let on_first_node = |shard: u32| u64::from(hot[shard as usize - 1] == 1);

    let during = cluster.run(1, |shard| BUSY_LOAD * (1 + 50 * on_first_node(shard)));

    assert_eq!(during + cluster.run(ROUNDS, |_| BUSY_LOAD), 0);
}

#[test]
fn little_load_is_spread_by_count_also_after_much() {
    let mut cluster = Loaded::of(18, 3);
    let by_count = cluster.leaders();
    let load = |shard| BUSY_LOAD * if shard == 1 { 10 } else { 1 };
    let spread = |cluster: &Loaded| {
        let counts = cluster.by_node(|_| 1);
        counts.values().max().unwrap() - counts.values().min().unwrap()
    };
    assert_eq!(cluster.run(ROUNDS, |shard| load(shard) / 1_000), 0);
    assert_eq!(cluster.leaders(), by_count);

    cluster.run(ROUNDS, load);
    assert!(spread(&cluster) > 2, "{:?}", cluster.by_node(|_| 1));

    cluster.run(ROUNDS, |_| 0);
    assert!(!cluster.world.keeps_leaders);
    assert!(spread(&cluster) <= 2, "{:?}", cluster.by_node(|_| 1));
}

#[test]
fn a_new_leader_of_the_catalogue_leaves_leaders_where_load_has_put_them() {
    let mut cluster = nine();
    let load = uneven(&cluster);
    cluster.run(ROUNDS, &load);
    let leaders = cluster.leaders();
    assert!(!plan(cluster.world.roster()).is_empty());

    cluster.balancer = Balancer::new(BUSY_LOAD);
    let nobody_answers = cluster.balancer.round(cluster.world.roster(), &[].into());

    assert_eq!(nobody_answers, BalanceStep::Keep);
    assert_eq!(cluster.run(ROUNDS, &load), 0);
    assert_eq!(cluster.leaders(), leaders);
}

#[test]
fn a_first_report_that_lacks_the_work_of_a_node_moves_nothing() {
    let mut cluster = Loaded::of(18, 3);
    let (leaders, counts) = (cluster.leaders(), cluster.by_node(|_| 1));
    // The load of the first node in percent of each other one's, round by round.
    for percent in [0, 100, 100, 100, 100, 50, 100, 50] {
        cluster.run(1, |shard| {
            let leader = leaders[shard as usize - 1];
            BUSY_LOAD * if leader == 1 { percent } else { 100 } / counts[&leader]
        });
    }
    assert_eq!(cluster.leaders(), leaders);
}

#[test]
fn a_node_that_restarts_gets_back_what_it_has_led() {
    let mut cluster = Loaded::of(18, 3);
    cluster.run(ROUNDS / 4, |_| BUSY_LOAD);
    let leaders = cluster.leaders();

    cluster.world.down.insert(node(2));
    assert_eq!(cluster.run(ABSENCE_ROUNDS - 1, |_| BUSY_LOAD), 0);
    cluster.world.down.clear();

    assert_eq!(cluster.run(ROUNDS, |_| BUSY_LOAD), 0);
    assert_eq!(cluster.leaders(), leaders);
}

#[test]
fn drained_and_cordoned_nodes_get_nothing_and_their_share_when_they_are_back() {
    let mut cluster = Loaded::of(18, 5);
    let load = |shard| BUSY_LOAD * (1 + u64::from(shard % 3));
    let (drained, cordoned) = (node(1), node(2));
    (cluster.world).apply(RosterCommand::DrainNode { node: drained });
    (cluster.world).apply(RosterCommand::CordonNode { node: cordoned });
    cluster.run(ROUNDS, load);
    assert!(cluster.is_even(3, load), "{:?}", cluster.by_node(load));

    (cluster.world).apply(RosterCommand::UndrainNode { node: drained });
    (cluster.world).apply(RosterCommand::UncordonNode { node: cordoned });
    cluster.run(ROUNDS, load);
    assert!(cluster.is_even(5, load), "{:?}", cluster.by_node(load));
}

#[test]
fn new_nodes_lead_although_a_single_shard_has_all_the_load() {
    let mut cluster = Loaded::of(18, 3);
    let load = |shard| u64::from(shard == 1) * BUSY_LOAD;
    cluster.run(1, load);
    for n in 4..=9 {
        cluster.world.register(n, n, &format!("zone-{}", n % 3));
    }
    cluster.run(ROUNDS, load);
    let counts = cluster.by_node(|_| 1);
    assert_eq!(counts.len(), 9, "{counts:?}");
    assert!(counts.values().all(|count| *count <= 3), "{counts:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn steady_loads_come_to_rest_and_the_busiest_node_gets_no_more(
        nodes in 3_u64..10,
        weights in prop::collection::vec(prop_oneof![0_u64..3, 0_u64..40, 0_u64..400], 4..19),
    ) {
        let mut cluster = Loaded::of(u32::try_from(weights.len()).unwrap(), nodes);
        let load = |shard: u32| BUSY_LOAD * weights[shard as usize - 1];
        let highest = |cluster: &Loaded| cluster.by_node(load).into_values().max();
        let before = highest(&cluster);
        let is_at_rest = (0..100).any(|_| cluster.run(2 * PATIENCE_ROUNDS, load) == 0);
        prop_assert!(is_at_rest, "{:?}", cluster.moves);
        prop_assert!(highest(&cluster) <= before);
    }
}
