//! Plans for the two clusters of a link. Each has the nodes, network and faults that its seed would
//! otherwise have, but no lost disks, and only short outages.

use millrace_engine::catalogue::BindingStart;
use millrace_engine::spec::{Compaction, QueueRules};

use super::{Bound, Cut, Plan, QueueShape, Shape, Step, TopicShape, cluster};

/// The seeds from this one on have two linked clusters.
pub const FIRST_SEED: u64 = 5_000_000;

/// Indices of the objects. Jobs pass from `EVENTS` or `NEW` through `BEGUN` to `DONE`.
pub(crate) const EVENTS: usize = 0;
pub(crate) const TABLE: usize = 1;
pub(crate) const BOUND: usize = 2;
pub(crate) const NEW: usize = 3;
pub(crate) const BEGUN: usize = 4;
pub(crate) const DONE: usize = 5;

const OUTAGE_MS_MAX: u64 = 4_000;

pub(crate) const fn are_in(seed: u64) -> bool {
    seed >= FIRST_SEED
}

/// Replaces the objects of a plan, and keeps only faults as its steps.
pub(super) fn take_over(plan: &mut Plan) {
    plan.objects = objects();
    cluster::spread(plan);
    plan.steps.retain_mut(shorten_fault);
}

/// False if the step is not kept.
fn shorten_fault(step: &mut Step) -> bool {
    match step {
        Step::On { step, .. } => shorten_fault(step),
        Step::Down { millis, .. }
        | Step::Pause { millis, .. }
        | Step::Full { millis, .. }
        | Step::Cut(Cut { millis, .. }) => {
            *millis = OUTAGE_MS_MAX.min(*millis);
            true
        }
        Step::Crash { .. } | Step::CrashInside { .. } | Step::Checkpoint => true,
        _ => false,
    }
}

fn objects() -> Vec<Shape> {
    let topic = |compaction| {
        Shape::Topic(TopicShape {
            partitions: 1,
            messages_max: None,
            age_ms_max: None,
            deletes: false,
            compaction,
        })
    };
    let eager = Compaction {
        tombstones_ms: 3_000,
        lag_ms_max: Some(1_000),
        ..Compaction::default()
    };
    let bound = Bound {
        topic: EVENTS,
        pattern: 0,
        marked: false,
        start: BindingStart::Earliest,
    };
    let queue = |place| {
        Shape::Queue(QueueShape {
            bindings: Vec::from_iter((place == BOUND).then_some(bound)),
            lease_ms: 5_000,
            deliveries_max: 1_000,
            backoff_ms: 0,
            messages_max: None,
            in_flight_max: 1_000,
            dead_letter: None,
            deletes: false,
            rules: QueueRules {
                ttl_ms: (place == BEGUN).then_some(2_000),
                buries_expired: true,
                ..QueueRules::default()
            },
        })
    };
    [topic(None), topic(Some(eager))]
        .into_iter()
        .chain((BOUND..=DONE).map(queue))
        .collect()
}
