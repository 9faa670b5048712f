//! Compacted topics, with tombstones and more readers. Only some seeds have them; the plans of all
//! others are unchanged, so that seeds that once failed still repeat the same run.

use millrace_engine::spec::Compaction;

use super::{From, Plan, Shape, Step};
use crate::random::{Random, mix};

/// Determines which seeds compact. Chosen so that none of the older seeds in `seeds.txt` is among
/// them.
const SALT: u64 = 3_002_652;
/// One of this many seeds compacts.
const ONE_OF: u64 = 7;
/// Smallest and largest number of times that a plan publishes, waits for a pass, and reads.
const ROUNDS: (u64, u64) = (3, 10);

pub(super) const fn is_used(seed: u64) -> bool {
    mix(seed ^ SALT).is_multiple_of(ONE_OF)
}

/// Makes the topics of a plan compacted, if its seed says so.
pub(super) fn add(plan: &mut Plan) {
    if !is_used(plan.seed) {
        return;
    }
    let mut random = Random::new(mix(plan.seed ^ SALT));
    plan.asking.tombstones = true;
    let lag_ms_max = *random.pick(&[None, Some(1_000), Some(1_000), Some(6_000)]);
    let settings = Compaction {
        tombstones_ms: *random.pick(&[0, 3_000, 3_600_000, 3_600_000]),
        lag_ms_min: *random.pick(&[0, 0, 1_000]),
        lag_ms_max,
        dirty_percent: *random.pick(&[0, 50]),
    };
    let mut topics = Vec::new();
    for (place, shape) in plan.objects.iter_mut().enumerate() {
        if let Shape::Topic(topic) = shape {
            topic.compaction = Some(settings);
            topics.push((place, topic.partitions));
        }
    }
    for step in &mut plan.steps {
        if let Step::Declare { shape, .. } = step
            && let Shape::Topic(topic) = shape
        {
            topic.compaction = random.percent(80).then_some(settings);
        }
    }
    for _ in 0..random.within(ROUNDS.0, ROUNDS.1) {
        let (topic, partitions) = *random.pick(&topics);
        let partition = u32::try_from(random.within(1, partitions.into()) - 1).unwrap_or(0);
        let round = [
            Step::Publish {
                to: topic,
                partition,
                counts: vec![*random.pick(&[2, 9]), 1],
            },
            Step::Wait {
                millis: lag_ms_max.unwrap_or(30_000) + random.within(0, 2_000),
            },
            Step::Read {
                topic,
                partition,
                from: *random.pick(&[From::Earliest, From::Part(0), From::Part(600)]),
                messages_max: *random.pick(&[2, 100]),
            },
        ];
        let at = random.below(plan.steps.len() + 1);
        plan.steps.splice(at..at, round);
    }
}
