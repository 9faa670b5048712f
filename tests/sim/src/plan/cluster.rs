//! Plans with several nodes: the network between them, and which node each step refers to. Only
//! some seeds have several nodes. The plans of all other seeds are the same as before clusters were
//! simulated, so that seeds that once failed still repeat the same run.

use std::ops::Range;

use super::{NodeShape, Plan, Step, script};
use crate::clock::{DRIFT_PERCENT_MAX, Drift};
use crate::random::{Random, mix};

/// Determines which seeds have several nodes. Chosen so that none of the older seeds in `seeds.txt`
/// is among them.
const SALT: u64 = 7_200;
/// Determines which data a seed with several nodes loses.
const SALT_OF_LOSSES: u64 = 7_201;
/// A seed has several nodes if its hash, modulo 100, is in this range.
const CLUSTERS: Range<u64> = 0..20;
/// The same for seeds with devices, backups or transactions, most of whose promises are about
/// several nodes.
const MOSTLY_CLUSTERS: Range<u64> = 0..70;
/// Upper bound for the steps: a step takes more time and causes more events than with one node.
const STEPS_MAX: usize = 160;
/// Upper bound for the error of a machine's time of day.
const AHEAD_MS_MAX: u64 = 5_000;

/// The nodes of a world.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Error of each node's clock.
    pub drifts: Vec<Drift>,
    /// When each founder receives the founding record.
    pub found: Vec<FounderStart>,
    /// Faults of the network, until the end of the run.
    pub weather: Weather,
}

/// How a founder begins. The record reaches some founders earlier than others, and is sent again to
/// those that die while they process it.
#[derive(Clone, Copy, Debug, Default)]
pub struct FounderStart {
    /// Time at which the founder receives the record. The cluster may already work by then.
    pub after_ms: u64,
    /// Number of disk operations after which the founder dies, if it does.
    pub dies_after: Option<u64>,
}

impl Cluster {
    /// A world with a single node.
    #[must_use]
    pub fn alone() -> Self {
        Self {
            drifts: vec![Drift::default()],
            found: vec![FounderStart::default()],
            weather: Weather::CALM,
        }
    }
}

/// Faults of a network.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// Upper bound for the delay of most messages.
    pub micros_max: u64,
    /// Percentage of messages with a longer delay.
    pub late_percent: u64,
    /// The same for calls and their answers, if it is higher.
    pub late_call_percent: u64,
    /// Upper bound for that delay.
    pub late_ms_max: u64,
    /// Percentage of messages that are lost.
    pub lost_percent: u64,
    /// Percentage of messages that arrive twice.
    pub twice_percent: u64,
    /// Percentage of snapshot parts that arrive with a flipped bit.
    pub flipped_percent: u64,
    /// Whether messages that follow a late one wait for it.
    pub in_order: bool,
}

impl Weather {
    /// A network without faults.
    pub const CALM: Self = Self {
        micros_max: 500,
        late_percent: 0,
        late_call_percent: 0,
        late_ms_max: 1,
        lost_percent: 0,
        twice_percent: 0,
        flipped_percent: 0,
        in_order: true,
    };
}

/// The node that a step refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChoice {
    /// The node with this index.
    Node(usize),
    /// The node that leads this shard when the step runs.
    LeaderOf(u32),
    /// The node that leads the shard of a queue, or of the first partition of a topic. The object
    /// is named by its index.
    LeaderOfObject(usize),
    /// The node that led the shard of a queue or topic before its present leader.
    FormerLeaderOfObject(usize),
}

/// A command to a cluster. The cluster refuses what is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Steer {
    /// The node hands over the shards that it leads, and must not lead others.
    Drain(NodeChoice),
    /// The node may lead shards again.
    Undrain(NodeChoice),
    /// All replicas of the node are moved away.
    Cordon(NodeChoice),
    /// The node may have replicas again.
    Uncordon(NodeChoice),
    /// The shard gets the node with this index as its leader.
    Transfer(u32, usize),
    /// The shard of a queue, or of the first partition of a topic, gets the node with this index as
    /// its leader.
    TransferObject(usize, usize),
    /// A replica of the shard moves from one node to another.
    Move(u32, NodeChoice, usize),
    /// Sets the number of voting replicas of all data shards.
    Replication(u32),
}

/// A network fault that blocks some links for a while.
#[derive(Clone, Copy, Debug)]
pub struct Cut {
    /// The affected links.
    pub between: Between,
    /// The blocked direction.
    pub way: Direction,
    /// How long the links are blocked.
    pub millis: u64,
}

/// The links that a network fault affects.
#[derive(Clone, Copy, Debug)]
pub enum Between {
    /// The link between two nodes.
    Two(usize, usize),
    /// All links of one node.
    Around(NodeChoice),
    /// The links between the nodes whose bit is set and the others.
    Halves(u64),
}

/// The blocked direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Both directions.
    Both,
    /// Only messages from the first node.
    Out,
    /// Only messages to the first node.
    In,
}

impl Cut {
    /// Whether the fault blocks messages from one node to another.
    pub(crate) fn concerns(&self, from: usize, to: usize) -> bool {
        let leaves = |from: usize, to: usize| match self.between {
            Between::Two(one, other) => (from, to) == (one, other),
            Between::Around(NodeChoice::Node(node)) => from == node && to != node,
            Between::Around(_) => false,
            Between::Halves(mask) => mask >> from & 1 == 1 && mask >> to & 1 == 0,
        };
        (self.way != Direction::In && leaves(from, to))
            || (self.way != Direction::Out && leaves(to, from))
    }
}

/// Whether a seed has several nodes.
pub(super) fn has_several_nodes(seed: u64) -> bool {
    let clusters = match seed >= super::FIRST_DEVICE_SEED && !super::space::is_small(seed) {
        true => MOSTLY_CLUSTERS,
        false => CLUSTERS,
    };
    clusters.contains(&(mix(seed ^ SALT) % 100))
}

/// Adds more nodes to a plan, if its seed has several.
pub(super) fn spread(plan: &mut Plan) {
    if !has_several_nodes(plan.seed) {
        return;
    }
    let mut random = Random::new(mix(plan.seed ^ SALT));
    let nodes = *random.pick(&[3, 3, 3, 5]);
    plan.cluster = Cluster {
        drifts: (0..nodes).map(|_| drift(&mut random)).collect(),
        found: founders(&mut random, nodes),
        weather: weather(&mut random),
    };
    // Silent faults of disks are only simulated with a single node.
    plan.steps.retain(|step| {
        !matches!(
            step,
            Step::Deceive(_) | Step::Rot { .. } | Step::Flip { .. }
        )
    });
    plan.steps.truncate(STEPS_MAX);
    let troubles = *random.pick(&[0, 4, 12, 30]);
    for step in &mut plan.steps {
        let of_a_node = matches!(
            step,
            Step::Jump { .. }
                | Step::Crash { .. }
                | Step::CrashInside { .. }
                | Step::Restart
                | Step::Fail { .. }
                | Step::Full { .. }
                | Step::Checkpoint
        );
        if of_a_node {
            *step = Step::On {
                node: who(&mut random, nodes, &plan.node),
                step: Box::new(step.clone()),
            };
        }
    }
    for _ in 0..troubles {
        let step = trouble(&mut random, nodes, &plan.node);
        insert(&mut random, &mut plan.steps, vec![step]);
    }
    let losses = losses(plan.seed).unwrap_or(Losses::Nothing);
    for _ in 0..*random.pick(&[0, 0, 4, 10]) {
        let step = steer(&mut random, nodes, &plan.node, losses);
        insert(&mut random, &mut plan.steps, vec![step]);
    }
    for _ in 0..*random.pick(&[0, 0, 1, 3]) {
        let steps = script::stale(&mut random, plan);
        insert(&mut random, &mut plan.steps, steps);
    }
    for _ in 0..*random.pick(&[0, 0, 0, 1]) {
        let steps = script::behind(&mut random, plan, nodes);
        insert(&mut random, &mut plan.steps, steps);
    }
    let steps = script::loss(&mut random, plan, nodes, losses);
    insert(&mut random, &mut plan.steps, steps);
}

/// Data that a cluster loses for good. A shard can survive the loss of one replica at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Losses {
    Nothing,
    /// The whole disk of a node.
    ADisk,
    /// The files of some shards on one node.
    AReplica,
    /// What a node has synced since a copy of its disk was made.
    AnOldDisk,
    /// What most of the nodes have synced since copies of their disks were made. Happens at the end
    /// of the run.
    OldDisks,
    /// The same for all nodes. The copies are of different moments.
    AllDisks,
}

/// What the cluster of a seed loses; `None` if the seed has a single node.
pub(super) fn losses(seed: u64) -> Option<Losses> {
    let losses = match mix(seed ^ SALT_OF_LOSSES) % 100 {
        0..=24 => Losses::ADisk,
        25..=39 => Losses::AReplica,
        // These ranges have none of the older seeds in `seeds.txt`.
        50..=58 => Losses::AnOldDisk,
        72..=82 => Losses::OldDisks,
        91..=97 => Losses::AllDisks,
        _ => Losses::Nothing,
    };
    has_several_nodes(seed).then_some(losses)
}

fn insert(random: &mut Random, steps: &mut Vec<Step>, new: Vec<Step>) {
    let at = random.below(steps.len() + 1);
    steps.splice(at..at, new);
}

fn founders(random: &mut Random, nodes: usize) -> Vec<FounderStart> {
    let at_once = random.percent(60);
    let mut found = |_| FounderStart {
        after_ms: match at_once {
            true => 0,
            false => *random.pick(&[0, 0, 300, 3_000, 20_000]),
        },
        dies_after: (!at_once && random.percent(40)).then(|| random.within(1, 60)),
    };
    (0..nodes).map(&mut found).collect()
}

fn drift(random: &mut Random) -> Drift {
    let signed = |number: u64, middle: u64| {
        i64::try_from(number).unwrap_or(0) - i64::try_from(middle).unwrap_or(0)
    };
    let ppm_max = *random.pick(&[0, 200, DRIFT_PERCENT_MAX * 10_000]);
    let ahead_max = *random.pick(&[0, 50, AHEAD_MS_MAX]);
    Drift {
        gains_ppm: signed(random.within(0, 2 * ppm_max), ppm_max),
        ahead_ms: signed(random.within(0, 2 * ahead_max), ahead_max),
    }
}

fn weather(random: &mut Random) -> Weather {
    if random.percent(30) {
        return Weather::CALM;
    }
    Weather {
        micros_max: *random.pick(&[200, 1_000, 20_000]),
        late_percent: *random.pick(&[0, 1, 5]),
        late_call_percent: 0,
        late_ms_max: *random.pick(&[20, 400, 3_000]),
        lost_percent: *random.pick(&[0, 0, 1, 5, 20]),
        twice_percent: *random.pick(&[0, 0, 1, 10]),
        flipped_percent: *random.pick(&[0, 0, 5, 30]),
        in_order: random.percent(50),
    }
}

fn who(random: &mut Random, nodes: usize, shape: &NodeShape) -> NodeChoice {
    if random.percent(50) {
        return NodeChoice::LeaderOf(any_shard(random, shape));
    }
    NodeChoice::Node(random.below(nodes))
}

/// A random command to the cluster. A cluster that loses a disk keeps three voters for each shard.
fn steer(random: &mut Random, nodes: usize, shape: &NodeShape, losses: Losses) -> Step {
    let node = who(random, nodes, shape);
    let shard = any_shard(random, shape);
    let spare = nodes > 3;
    let step = match random.below(10) {
        0 | 1 => Steer::Transfer(shard, random.below(nodes)),
        2 => Steer::Drain(node),
        3 => Steer::Undrain(node),
        4 if spare || losses == Losses::Nothing => Steer::Cordon(node),
        5 => Steer::Uncordon(node),
        6 if losses == Losses::Nothing => Steer::Replication(*random.pick(&[1, 2, 3, 5])),
        6 => Steer::Replication(*random.pick(&[3, 5])),
        _ => Steer::Move(shard, node, random.below(nodes)),
    };
    Step::Steer(step)
}

fn any_shard(random: &mut Random, shape: &NodeShape) -> u32 {
    let shards = usize::try_from(shape.shards).unwrap_or(0) + 1;
    u32::try_from(random.below(shards)).unwrap_or(0)
}

fn trouble(random: &mut Random, nodes: usize, shape: &NodeShape) -> Step {
    let node = who(random, nodes, shape);
    // A node that is away for more than a minute needs a snapshot, because the log no longer has
    // all its entries.
    let millis = *random.pick(&[50, 400, 1_500, 4_000, 15_000, 70_000]);
    match random.below(10) {
        0..=3 => Step::Down {
            node,
            loss: super::generate::loss(random),
            millis,
        },
        4 => Step::Pause { node, millis },
        _ => Step::Cut(Cut {
            between: match random.below(4) {
                0 => Between::Two(random.below(nodes), random.below(nodes)),
                1 => Between::Halves(random.bits()),
                _ => Between::Around(node),
            },
            way: *random.pick(&[
                Direction::Both,
                Direction::Both,
                Direction::Out,
                Direction::In,
            ]),
            millis,
        }),
    }
}
