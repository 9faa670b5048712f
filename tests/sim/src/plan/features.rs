//! Features of queues that most plans do not use, such as parked messages, bindings that start
//! later, priorities, times to live and pauses. Only some seeds have them; the plans of all others
//! are as before, so that seeds that once failed still repeat the same run.

use millrace_engine::catalogue::BindingStart;
use millrace_engine::spec::{Overflow, Paused, QueueRules};
use millrace_types::Wall;

use super::{End, Loss, Plan, QueueShape, Shape, Step};
use crate::clock::WALL_START;
use crate::random::{Random, mix};

/// Determines which seeds have such features. Chosen so that none of the older seeds in `seeds.txt`
/// is among them.
const SALT: u64 = 2_411_574;
/// One of this many seeds has such features.
const ONE_OF: u64 = 4;
/// Smallest and largest number of interventions in a plan that has any.
const INTERVENTIONS: (u64, u64) = (4, 16);
/// Number of failures after which a message is parked: such queues order messages by key.
const PARKED_AFTER: u32 = 2;

/// A feature that a plan may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    Parking,
    LaterStarts,
    Priorities,
    /// Due times and times to live of single messages.
    Times,
    /// A time to live for all messages of a queue.
    Expiry,
    Overflow,
    SingleConsumer,
    Pauses,
    /// Messages are purged and cancelled.
    Removal,
    /// Dead letters are sent back to a queue.
    SendingBack,
}

impl Feature {
    /// Percentage of the plans with features that use this one.
    const fn percent(self) -> u64 {
        match self {
            Self::Parking | Self::LaterStarts => 40,
            Self::Priorities | Self::Times | Self::Pauses | Self::SendingBack => 25,
            Self::Expiry | Self::Overflow | Self::SingleConsumer | Self::Removal => 15,
        }
    }
}

/// What a person does with the messages of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intervention {
    /// Removes all messages that no consumer holds.
    Purge,
    /// Sets what is paused.
    Pause(Paused),
    /// Removes a message that is parked or was never delivered.
    Cancel {
        /// Selects the message.
        at: u64,
    },
    /// Delivers parked messages again.
    Retry {
        /// Selects a single message; `None` for all.
        at: Option<u64>,
    },
    /// Sends the dead letters in a queue's implicit dead-letter queue to a queue.
    SendBack {
        /// Index of the queue that gets them.
        to: usize,
    },
}

/// What some of the published messages ask of their queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Asking {
    /// Some messages have no payload.
    pub tombstones: bool,
    /// Some messages have a priority.
    pub priorities: bool,
    /// Some messages have a due time or a time to live.
    pub times: bool,
}

/// Whether the plan of a seed uses a feature.
pub(super) fn uses(seed: u64, feature: Feature) -> bool {
    let bits = mix(seed ^ SALT);
    let chosen = mix(bits ^ (feature as u64 + 1)) % 100 < feature.percent();
    bits.is_multiple_of(ONE_OF) && chosen
}

/// Adds the features of its seed to a plan.
pub(super) fn add(plan: &mut Plan) {
    let seed = plan.seed;
    if !mix(seed ^ SALT).is_multiple_of(ONE_OF) {
        return;
    }
    let has = |feature| uses(seed, feature);
    let mut random = Random::new(mix(seed ^ SALT ^ 1));
    plan.asking = Asking {
        tombstones: false,
        priorities: has(Feature::Priorities),
        times: has(Feature::Times),
    };
    if has(Feature::LaterStarts) {
        start_later(&mut random, plan);
    }
    give_rules(&mut random, plan);
    if has(Feature::Parking) {
        park(&mut random, plan);
    }
    let interventions = interventions(seed);
    if interventions.is_empty() {
        return;
    }
    for _ in 0..random.within(INTERVENTIONS.0, INTERVENTIONS.1) {
        let queue = queue(&mut random, plan);
        let (choice, to) = (
            random.below(interventions.len()),
            self::queue(&mut random, plan),
        );
        let what = match interventions[choice] {
            Intervention::Cancel { .. } => Intervention::Cancel { at: random.bits() },
            Intervention::Retry { .. } => Intervention::Retry {
                at: random.percent(50).then(|| random.bits()),
            },
            Intervention::SendBack { .. } => Intervention::SendBack { to },
            other => other,
        };
        let at = random.below(plan.steps.len() + 1);
        plan.steps.insert(at, Step::Intervene { queue, what });
    }
}

/// The kinds of interventions in the plan of a seed. Their details are chosen later.
fn interventions(seed: u64) -> Vec<Intervention> {
    let cancel = Intervention::Cancel { at: 0 };
    let pauses = [
        Paused::Publishing,
        Paused::Delivery,
        Paused::Everything,
        Paused::Nothing,
        Paused::Nothing,
    ];
    let all = [
        (
            Feature::Parking,
            vec![Intervention::Retry { at: None }, cancel],
        ),
        (Feature::Pauses, pauses.map(Intervention::Pause).to_vec()),
        (Feature::Removal, vec![Intervention::Purge, cancel, cancel]),
        (
            Feature::SendingBack,
            vec![Intervention::SendBack { to: 0 }; 3],
        ),
    ];
    let used = all.into_iter().filter(|(feature, _)| uses(seed, *feature));
    used.flat_map(|(_, some)| some).collect()
}

/// The declarations of an object: the first one and all later ones.
fn declarations(plan: &mut Plan, object: usize) -> impl Iterator<Item = &mut QueueShape> {
    let later = plan.steps.iter_mut().filter_map(move |step| match step {
        Step::Declare { object: of, shape } if *of == object => Some(shape),
        _ => None,
    });
    let shapes = plan.objects.get_mut(object).into_iter().chain(later);
    shapes.filter_map(|shape| match shape {
        Shape::Queue(queue) => Some(queue),
        Shape::Topic(_) => None,
    })
}

/// Gives each queue its rules. In half of the plans, later declarations do not change them.
fn give_rules(random: &mut Random, plan: &mut Plan) {
    let (seed, is_constant) = (plan.seed, random.percent(50));
    for object in 0..plan.objects.len() {
        let first = rules(random, seed);
        for shape in declarations(plan, object) {
            shape.rules = match is_constant {
                true => first,
                false => rules(random, seed),
            };
            if shape.rules.parks_failed {
                shape.deliveries_max = PARKED_AFTER;
            }
            if shape.by_key() {
                shape.rules.overflow = Overflow::Reject;
            }
            if shape.rules.overflow != Overflow::Reject {
                shape.messages_max.get_or_insert(12);
            }
        }
    }
}

fn rules(random: &mut Random, seed: u64) -> QueueRules {
    let mut chance = |feature, percent| uses(seed, feature) && random.percent(percent);
    let parks_failed = chance(Feature::Parking, 70);
    let single_consumer = chance(Feature::SingleConsumer, 60);
    let (expires, buries_expired) = (chance(Feature::Expiry, 60), chance(Feature::Expiry, 50));
    let (overflows, is_paused) = (chance(Feature::Overflow, 70), chance(Feature::Pauses, 10));
    let by_age = chance(Feature::Priorities, 20);
    QueueRules {
        parks_failed,
        single_consumer,
        ttl_ms: expires.then(|| *random.pick(&[700, 5_000, 40_000])),
        buries_expired,
        overflow: match overflows {
            true => *random.pick(&[Overflow::DropOldest, Overflow::DeadLetter]),
            false => Overflow::Reject,
        },
        oldest_percent: if by_age { 30 } else { 0 },
        paused: match is_paused {
            true => *random.pick(&[Paused::Publishing, Paused::Delivery]),
            false => Paused::Nothing,
        },
        ..QueueRules::default()
    }
}

/// Lets bindings start later than with the earliest message. All bindings of a queue to one topic
/// start alike. Some of them are only declared during the run.
fn start_later(random: &mut Random, plan: &mut Plan) {
    let topics = topics(plan);
    for object in topics..plan.objects.len() {
        let starts: Vec<BindingStart> = (0..topics).map(|_| start(random)).collect();
        for shape in declarations(plan, object) {
            for bound in &mut shape.bindings {
                bound.start = starts[bound.topic];
            }
        }
        let Shape::Queue(full) = plan.objects[object].clone() else {
            continue;
        };
        let Some(topic) = full.bindings.first().map(|bound| bound.topic) else {
            continue;
        };
        if let Shape::Queue(queue) = &mut plan.objects[object] {
            queue.bindings.clear();
        }
        let bind = bind(random, topic, object, full);
        let at = random.below(plan.steps.len() + 1);
        plan.steps.splice(at..at, bind);
    }
}

fn start(random: &mut Random) -> BindingStart {
    let from_ms = *random.pick(&[1_000, 10_000, 40_000, 120_000]);
    let after_ms = from_ms + random.within(0, from_ms);
    let start = u64::try_from(WALL_START.as_millis()).unwrap_or(u64::MAX);
    match random.below(5) {
        0 => BindingStart::Earliest,
        1 | 2 => BindingStart::Now,
        _ => BindingStart::At(Wall::from_millis(start + after_ms)),
    }
}

/// Binds a queue between two publishes to the topic, and sometimes ends the process soon after.
fn bind(random: &mut Random, topic: usize, object: usize, queue: QueueShape) -> Vec<Step> {
    let publish = Step::Publish {
        to: topic,
        partition: 0,
        counts: vec![3, 1],
    };
    let shape = Shape::Queue(queue);
    let mut steps = vec![
        publish.clone(),
        run(random, 300),
        Step::Wait { millis: 50 },
        Step::Declare { object, shape },
        run(random, 300),
        publish.clone(),
    ];
    if random.percent(60) {
        let loss = Loss::Everything;
        steps.extend([Step::Checkpoint, run(random, 300), Step::Crash { loss }]);
    }
    steps.extend([Step::Wait { millis: 300 }, publish]);
    steps
}

/// Messages with the same keys fail. Later ones with these keys are asked for, sometimes after a
/// crash, before a person decides about those that have failed.
fn park(random: &mut Random, plan: &mut Plan) {
    let parks = |shape: &Shape| matches!(shape, Shape::Queue(queue) if queue.parks());
    let objects = plan.objects.iter().enumerate();
    let parking = objects.filter(|(_, shape)| parks(shape));
    let parking: Vec<usize> = parking.map(|(place, _)| place).collect();
    if parking.is_empty() {
        return;
    }
    for _ in 0..random.within(1, 3) {
        let queue = *random.pick(&parking);
        let receive = Step::Receive {
            from: queue,
            dead: false,
            messages_max: 50,
            wait_ms: 0,
            lease_ms: None,
            give_up_ms: None,
        };
        let settle = |end| Step::Settle {
            count: 200,
            end,
            at: 0,
        };
        let mut steps = vec![
            Step::Publish {
                to: queue,
                partition: 0,
                counts: vec![5, 5],
            },
            run(random, 300),
            receive.clone(),
            run(random, 300),
            settle(End::Reject),
            run(random, 300),
        ];
        if random.percent(50) {
            let loss = Loss::Everything;
            steps.extend([Step::Checkpoint, run(random, 300), Step::Crash { loss }]);
        }
        let what = Intervention::Retry { at: None };
        steps.extend([
            receive.clone(),
            run(random, 300),
            Step::Intervene { queue, what },
            run(random, 300),
            receive,
            run(random, 300),
            settle(End::Accept),
        ]);
        let at = random.below(plan.steps.len() + 1);
        plan.steps.splice(at..at, steps);
    }
}

fn run(random: &mut Random, turns: u64) -> Step {
    Step::Run {
        turns: u32::try_from(random.within(1, turns)).unwrap_or(1),
    }
}

/// Number of topics, which come before the queues.
fn topics(plan: &Plan) -> usize {
    let is_topic = |shape: &&Shape| matches!(shape, Shape::Topic(_));
    plan.objects.iter().filter(is_topic).count()
}

fn queue(random: &mut Random, plan: &Plan) -> usize {
    let topics = topics(plan);
    topics + random.below(plan.objects.len() - topics)
}
