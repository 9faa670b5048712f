//! Plans in which devices use sessions as MQTT's clients do. They have seeds of their own, and keep
//! only the faults of the plan that such a seed would otherwise have.

use millrace_types::Qos;

use super::cluster::{self, NodeChoice, Weather};
use super::{Plan, Step, backups, generate};
use crate::random::{Random, mix};

/// The seeds from this one on have devices, up to those with backups.
pub const FIRST_SEED: u64 = 1_000_000;
/// Makes the choices here independent of the plan's other random numbers.
const SALT: u64 = 18_830;
/// One of this many seeds has no faults.
const GENTLE_ONE_OF: u64 = 4;
/// Upper bound for the steps that are taken over from the plan.
const STEPS_MAX: usize = 150;
/// Upper bound for a wait among them.
const WAIT_MS_MAX: u64 = 3_000;
/// Longer than a shard waits for a silent node, and than it holds the wills of a draining one.
const SILENCE_MS: u64 = 14_000;

/// The devices of a plan; none in the plans of other seeds.
#[derive(Clone, Debug, Default)]
pub struct Fleet {
    /// The devices. Steps refer to them by their index.
    pub devices: Vec<DeviceShape>,
    /// True if nothing fails, and nodes only stop gracefully. More is promised then.
    pub is_gentle: bool,
}

/// How a device connects, each time.
#[derive(Clone, Copy, Debug)]
pub struct DeviceShape {
    /// The kind of its session.
    pub session: SessionKind,
    /// QoS of its subscriptions to the messages and wills of all devices.
    pub qos: Qos,
    /// Upper bound for the messages that it has not acknowledged.
    pub receive_max: u16,
    /// Delay of its will.
    pub will_delay_ms: u64,
}

/// The clean start and the expiry of a device's connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKind {
    /// The session ends with the connection.
    Clean,
    /// The session would last, but each connect discards it.
    Discarded,
    /// Each connect resumes the session.
    Resumed,
}

/// What a device does.
#[derive(Clone, Copy, Debug)]
pub enum DeviceCall {
    /// Connects, and abandons its earlier connection without closing it.
    Connect,
    /// Loses its connection, with the answers that are on their way.
    Lose {
        /// Time until it connects again.
        away_ms: u64,
    },
    /// Disconnects normally.
    Disconnect {
        /// Time until it connects again.
        away_ms: u64,
    },
    /// Publishes a message.
    Publish(Qos),
    /// Publishes the next retained value of a subject.
    Retain(u64, Qos),
    /// Subscribes to that subject now, and once more whenever a value arrives.
    Observe(u64),
}

pub(super) const fn are_in(seed: u64) -> bool {
    match backups::are_in(seed) {
        true => backups::has_devices(seed),
        false => seed >= FIRST_SEED && seed < super::space::FIRST_SEED,
    }
}

pub(super) const fn is_gentle(seed: u64) -> bool {
    are_in(seed) && mix(seed ^ SALT).is_multiple_of(GENTLE_ONE_OF)
}

/// Replaces the calls of other clients by those of devices, and adds nodes and their faults.
pub(super) fn take_over(plan: &mut Plan) {
    let mut random = Random::new(mix(plan.seed ^ SALT));
    let devices = (0..random.within(3, 6)).map(|place| device(&mut random, place));
    plan.fleet = Fleet {
        devices: devices.collect(),
        is_gentle: is_gentle(plan.seed),
    };
    let count = plan.fleet.devices.len();
    plan.steps.truncate(STEPS_MAX);
    for step in &mut plan.steps {
        match step {
            Step::Wait { millis } => *millis = WAIT_MS_MAX.min(*millis),
            Step::Run { .. } => {}
            _ if is_fault(step) => {}
            _ => *step = call(&mut random, count),
        }
    }
    cluster::spread(plan);
    if plan.fleet.is_gentle {
        soften(plan);
    }
    let mut scripts = Vec::new();
    for subject in 0..random.within(2, 6) {
        scripts.push(race(&mut random, count, subject));
        scripts.push(lost_answer(&mut random, count));
    }
    scripts.push(match plan.fleet.is_gentle {
        true => rolling_restart(plan),
        false => death(&mut random, plan),
    });
    let mut places = Vec::from_iter(scripts.iter().map(|_| random.below(plan.steps.len() + 1)));
    places.sort_unstable();
    for (at, script) in places.into_iter().rev().zip(scripts) {
        plan.steps.splice(at..at, script);
    }
    let connects = (0..count).map(|device| by(device, DeviceCall::Connect));
    let start = connects.chain([Step::Wait { millis: 500 }]);
    plan.steps.splice(0..0, start);
}

fn device(random: &mut Random, place: u64) -> DeviceShape {
    use SessionKind::{Clean, Discarded, Resumed};
    let session = match place {
        0 | 1 => Resumed,
        _ => *random.pick(&[Clean, Clean, Discarded, Resumed]),
    };
    DeviceShape {
        session,
        qos: *random.pick(&[Qos::AtLeastOnce, Qos::ExactlyOnce, Qos::ExactlyOnce]),
        receive_max: *random.pick(&[1, 3, 100]),
        will_delay_ms: match session {
            Resumed => *random.pick(&[0, 0, 2_000]),
            Clean | Discarded => 0,
        },
    }
}

pub(super) const fn is_fault(step: &Step) -> bool {
    matches!(
        step,
        Step::Jump { .. }
            | Step::Crash { .. }
            | Step::CrashInside { .. }
            | Step::Restart
            | Step::Fail { .. }
            | Step::Full { .. }
            | Step::Flip { .. }
            | Step::Rot { .. }
            | Step::Deceive(_)
            | Step::Checkpoint
    )
}

fn soften(plan: &mut Plan) {
    plan.cluster.weather = Weather::CALM;
    let founders = plan.cluster.found.iter_mut();
    founders.for_each(|founder| founder.dies_after = None);
    plan.node.lost_effects_percent = 0;
    plan.steps.retain_mut(|step| {
        if let Step::Wait { millis } = step {
            *millis = WAIT_MS_MAX.min(*millis);
        }
        matches!(
            step,
            Step::Device { .. } | Step::Run { .. } | Step::Wait { .. }
        )
    });
}

const fn by(device: usize, call: DeviceCall) -> Step {
    Step::Device { device, call }
}

fn call(random: &mut Random, devices: usize) -> Step {
    let away_ms = *random.pick(&[1, 50, 700, 5_000]);
    let call = match random.below(20) {
        0 | 1 => DeviceCall::Connect,
        2 | 3 => DeviceCall::Lose { away_ms },
        4 => DeviceCall::Disconnect { away_ms },
        5 | 6 => DeviceCall::Publish(Qos::AtMostOnce),
        7..=11 => DeviceCall::Publish(Qos::AtLeastOnce),
        _ => DeviceCall::Publish(Qos::ExactlyOnce),
    };
    by(random.below(devices), call)
}

fn turns(random: &mut Random) -> Step {
    let turns = *random.pick(&[1, 5, 20, 80]);
    Step::Run { turns }
}

/// Subscribers arrive while a retained value is replaced.
fn race(random: &mut Random, devices: usize, subject: u64) -> Vec<Step> {
    let qos = *random.pick(&[Qos::AtLeastOnce, Qos::ExactlyOnce, Qos::ExactlyOnce]);
    let device = random.below(devices);
    let retain = by(device, DeviceCall::Retain(subject, qos));
    let observe = by(device, DeviceCall::Observe(subject));
    let millis = *random.pick(&[1, 100]);
    let mut steps = vec![retain.clone(), observe.clone(), observe.clone()];
    steps.extend([Step::Wait { millis }, retain]);
    for _ in 0..3 {
        steps.extend([turns(random), observe.clone()]);
    }
    steps
}

/// A device loses its connection somewhere between its QoS 2 publish and the end of the exchange.
fn lost_answer(random: &mut Random, devices: usize) -> Vec<Step> {
    let device = random.below(devices);
    let publish = by(device, DeviceCall::Publish(Qos::ExactlyOnce));
    let lose = by(device, DeviceCall::Lose { away_ms: 20 });
    vec![publish, turns(random), lose, Step::Wait { millis: 100 }]
}

/// All devices connect to the leader of a shard, which is the home of some of them, and it dies.
fn death(random: &mut Random, plan: &Plan) -> Vec<Step> {
    let shard = 1 + random.below(plan.node.shards as usize);
    let node = NodeChoice::LeaderOf(u32::try_from(shard).unwrap_or(1));
    let connect = |device| Step::On {
        node,
        step: Box::new(by(device, DeviceCall::Connect)),
    };
    let mut steps = Vec::from_iter((0..plan.fleet.devices.len()).map(connect));
    steps.push(Step::Wait { millis: 300 });
    let loss = generate::loss(random);
    steps.push(match plan.cluster.drifts.len() {
        1 => Step::Crash { loss },
        _ => Step::Down {
            node,
            loss,
            millis: *random.pick(&[50, 4_000, SILENCE_MS]),
        },
    });
    steps.push(Step::Wait { millis: SILENCE_MS });
    steps
}

fn rolling_restart(plan: &Plan) -> Vec<Step> {
    let restart = |node| {
        let (node, step) = (NodeChoice::Node(node), Box::new(Step::Restart));
        [Step::On { node, step }, Step::Wait { millis: 2_000 }]
    };
    let mut steps = Vec::from_iter((0..plan.cluster.drifts.len()).flat_map(restart));
    steps.push(Step::Wait { millis: SILENCE_MS });
    steps
}
