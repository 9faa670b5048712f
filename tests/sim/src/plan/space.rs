//! One node with a small disk, which messages of very different sizes fill. The small ones are due
//! much later than their large neighbours. Files are missing at some starts.

use millrace_engine::spec::QueueRules;

use super::generate::loss;
use super::{End, Plan, QueueShape, Shape, Step, TopicShape};
use crate::random::{Random, mix};

/// Seeds from this one on have a small disk.
pub const FIRST_SEED: u64 = 3_000_000;
pub(crate) const DISK_BYTES: u64 = 14 << 20;
pub(crate) const RESERVE_BYTES: u64 = 4 << 20;
const QUEUES: usize = 3;
const ROUNDS: u32 = 2;
/// Parts of the paths of files that may be missing.
const OMITTED: [&str; 5] = ["segments/", "checkpoint-", "journal/", "contents", "/"];

pub(crate) const fn is_small(seed: u64) -> bool {
    seed >= FIRST_SEED && !super::transactions::are_in(seed)
}

/// Replaces the objects and steps of a plan.
pub(super) fn take_over(plan: &mut Plan) {
    let mut random = Random::new(mix(plan.seed));
    let node = &mut plan.node;
    (node.message_bytes_max, node.memory_bytes_max) = (100_000, 16 << 20);
    (node.journal_file_bytes, node.checkpoint_journal_bytes) = (512 << 10, 256 << 10);
    let queue = Shape::Queue(QueueShape {
        bindings: Vec::new(),
        lease_ms: 5_000,
        deliveries_max: 20,
        backoff_ms: 0,
        messages_max: None,
        in_flight_max: 1_000,
        dead_letter: None,
        deletes: true,
        rules: QueueRules::default(),
    });
    plan.objects = vec![Shape::Topic(TopicShape {
        partitions: 1,
        messages_max: Some(6),
        age_ms_max: None,
        deletes: true,
        compaction: None,
    })];
    plan.objects.resize(1 + QUEUES, queue);
    plan.steps.clear();
    for _ in 0..ROUNDS {
        for _ in 0..random.within(40, 110) {
            plan.steps
                .extend([step(&mut random), Step::Wait { millis: 150 }]);
        }
        plan.steps.push(Step::Reclaim);
    }
}

fn step(random: &mut Random) -> Step {
    match random.below(24) {
        0 | 1 => Step::Omit {
            part: OMITTED[random.below(OMITTED.len())],
            at: random.bits(),
        },
        2 => Step::Crash { loss: loss(random) },
        3 => Step::Receive {
            from: 1 + random.below(QUEUES),
            dead: false,
            messages_max: 5,
            wait_ms: 0,
            lease_ms: None,
            give_up_ms: None,
        },
        4 => Step::Settle {
            count: 5,
            end: *random.pick(&[End::Accept, End::Reject]),
            at: random.bits(),
        },
        _ => Step::Publish {
            to: random.below(1 + QUEUES),
            partition: 0,
            counts: vec![*random.pick(&[3, 8])],
        },
    }
}
