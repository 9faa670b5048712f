//! Clients that bind queues to an exchange and publish to it. Only some seeds have them; the plans
//! of all others are as without this file.

use super::cluster::{self, Between, Cut, Direction, NodeChoice};
use super::{Plan, Step};
use crate::random::{Random, mix};

/// Determines which seeds have an exchange. Chosen so that none of the older seeds in `seeds.txt`
/// is among them.
const SALT: u64 = 41_429;
/// One of this many seeds has an exchange: among those with several nodes, and among the others.
const ONE_OF: (u64, u64) = (3, 15);
/// Number of queues that are bound to the exchange.
pub const QUEUES: usize = 3;
/// Smallest and largest number of calls at random places of a plan.
const CALLS: (u64, u64) = (10, 30);
/// Longer than an election and the wait for the lease of a node that does not answer.
const CUT_SECONDS: u64 = 15;

/// What a client does with the exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// Binds all queues by a new key.
    Bind,
    /// Publishes a message with the latest key whose binding was answered.
    Publish,
    /// Reads what the queues hold.
    Peek,
}

pub(super) fn are_in(seed: u64) -> bool {
    let one_of = match cluster::has_several_nodes(seed) {
        true => ONE_OF.0,
        false => ONE_OF.1,
    };
    mix(seed ^ SALT).is_multiple_of(one_of)
}

/// Adds the calls to a plan, if its seed has an exchange.
pub(super) fn add(plan: &mut Plan) {
    use Routing::{Bind, Peek, Publish};
    if !are_in(plan.seed) {
        return;
    }
    let mut random = Random::new(mix(plan.seed ^ SALT));
    for _ in 0..random.within(CALLS.0, CALLS.1) {
        let call = *random.pick(&[Bind, Publish, Publish, Publish, Peek]);
        let at = random.below(plan.steps.len() + 1);
        plan.steps.insert(at, Step::Route(call));
    }
    plan.steps.insert(0, Step::Route(Bind));
    let nodes = plan.cluster.drifts.len();
    if nodes > 1 {
        plan.steps.extend(outdated(&mut random, nodes));
    }
    let peeks = (0..nodes).map(|node| on(node, Peek));
    plan.steps.extend(peeks);
}

/// A node that routes is cut off, another one answers a binding, and clients go on with the first.
fn outdated(random: &mut Random, nodes: usize) -> Vec<Step> {
    let node = random.below(nodes);
    let cut = Step::Cut(Cut {
        between: Between::Around(NodeChoice::Node(node)),
        way: *random.pick(&[Direction::Both, Direction::In]),
        millis: CUT_SECONDS * 1_000,
    });
    let mut steps = vec![on(node, Routing::Publish), Step::Wait { millis: 100 }, cut];
    for second in 0..CUT_SECONDS {
        if second.is_multiple_of(4) {
            steps.push(on((node + 1) % nodes, Routing::Bind));
        }
        steps.extend([Step::Wait { millis: 1_000 }, on(node, Routing::Publish)]);
    }
    steps
}

fn on(node: usize, call: Routing) -> Step {
    Step::On {
        node: NodeChoice::Node(node),
        step: Box::new(Step::Route(call)),
    }
}
