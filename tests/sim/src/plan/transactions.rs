//! Plans with transactional producers, workers that call `Commit`, and readers. They have seeds of
//! their own, and keep the faults that such a seed would otherwise have, except silent damage.

use std::ops::Range;

use millrace_engine::catalogue::BindingStart;
use millrace_engine::spec::{Compaction, QueueRules};

use super::{Bound, LEASE_MS_MIN, Plan, QueueShape, Shape, Step, TopicShape, cluster, devices};
use crate::random::{Random, mix};

/// The seeds from this one on have transactions.
pub const FIRST_SEED: u64 = 4_000_000;
/// Indices of the objects.
pub(crate) const TOPIC: usize = 0;
pub(crate) const COMPACTED: usize = 1;
pub(crate) const BOUND: Range<usize> = 2..5;
pub(crate) const INPUTS: Range<usize> = 5..7;
pub(crate) const OUTPUT: usize = 7;
/// Number of partitions of `TOPIC`, and of transactional ids.
pub(crate) const PARTITIONS: u32 = 3;
const STEPS_MAX: usize = 100;
const WAIT_MS_MAX: u64 = 5_000;

/// A client that makes several calls, and outlives the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Takes over a transactional id, and makes some transactions.
    Producer,
    /// Takes a message from each of two queues, and commits results.
    Worker,
    /// Reads a partition at any node.
    Reader,
}

pub(crate) const fn are_in(seed: u64) -> bool {
    seed >= FIRST_SEED
}

/// True if backups are made while transactions end.
pub(crate) const fn has_backups(seed: u64) -> bool {
    seed.is_multiple_of(4)
}

/// Replaces the objects and the clients of a plan.
pub(super) fn take_over(plan: &mut Plan) {
    let mut random = Random::new(mix(plan.seed));
    plan.objects = objects();
    plan.steps.truncate(STEPS_MAX);
    plan.steps
        .retain(|it| !matches!(it, Step::Flip { .. } | Step::Rot { .. } | Step::Deceive(_)));
    cluster::spread(plan);
    for step in std::mem::take(&mut plan.steps) {
        match step {
            Step::Wait { millis } => plan.steps.push(Step::Wait {
                millis: millis.min(WAIT_MS_MAX),
            }),
            _ if is_kept(&step) => plan.steps.push(step),
            _ => {
                let role =
                    *random.pick(&[Role::Producer, Role::Worker, Role::Worker, Role::Reader]);
                let (seed, millis) = (random.bits(), *random.pick(&[0, 1, 10, 100, 1_500]));
                plan.steps
                    .extend([Step::Transact { role, seed }, Step::Wait { millis }]);
            }
        }
    }
}

fn is_kept(step: &Step) -> bool {
    match step {
        Step::On { step, .. } => is_kept(step),
        Step::Run { .. }
        | Step::Down { .. }
        | Step::Pause { .. }
        | Step::Cut(_)
        | Step::Wipe { .. }
        | Step::Copy { .. }
        | Step::RollBack { .. }
        | Step::Steer(_) => true,
        _ => devices::is_fault(step),
    }
}

fn objects() -> Vec<Shape> {
    let topic = |partitions, compaction| {
        Shape::Topic(TopicShape {
            partitions,
            messages_max: None,
            age_ms_max: None,
            deletes: false,
            compaction,
        })
    };
    let bound = Bound {
        topic: TOPIC,
        pattern: 0,
        marked: false,
        start: BindingStart::Earliest,
    };
    let queue = |place| {
        Shape::Queue(QueueShape {
            bindings: Vec::from_iter(BOUND.contains(&place).then_some(bound)),
            lease_ms: LEASE_MS_MIN,
            deliveries_max: 1_000,
            backoff_ms: 0,
            messages_max: None,
            in_flight_max: 1_000,
            dead_letter: None,
            deletes: false,
            rules: QueueRules::default(),
        })
    };
    let eager = Compaction {
        lag_ms_max: Some(1_000),
        ..Compaction::default()
    };
    let topics = [topic(PARTITIONS, None), topic(1, Some(eager))];
    topics
        .into_iter()
        .chain((BOUND.start..=OUTPUT).map(queue))
        .collect()
}
