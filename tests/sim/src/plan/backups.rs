//! Plans in which backups are made and pruned while everything else goes on. They have seeds of
//! their own, and keep all clients and faults that such a seed would otherwise have.

use super::{End, NodeChoice, Plan, Shape, Step, Weather, devices, generate};
use crate::random::{Random, mix};

/// The seeds from this one on have backups.
pub const FIRST_SEED: u64 = 2_000_000;
/// Makes the choices here independent of the plan's other random numbers.
const SALT: u64 = 43_043;
/// One of this many seeds has devices, and so bodies that belong to no queue.
const DEVICES_ONE_OF: u64 = 7;
/// Smallest and largest number of scripts in a plan.
const SCRIPTS: (u64, u64) = (4, 9);

/// What is done with the bucket.
#[derive(Clone, Copy, Debug)]
pub struct BackupCall {
    /// The backup to make; `None` to prune only, as the command line does.
    pub upload: Option<Upload>,
    /// Number of backups that pruning keeps; 0 for all.
    pub keep_last: u32,
    /// How the bucket treats the requests of this call.
    pub weather: BucketWeather,
    /// Time after which the call is killed.
    pub killed_after_ms: Option<u64>,
}

/// Options of a backup. Its sizes are so small that a few messages fill several packs.
#[derive(Clone, Copy, Debug)]
pub struct Upload {
    /// Whether the backup uses no pack of an earlier one.
    pub is_full: bool,
    /// Size at which a pack ends.
    pub pack_bytes: u64,
    /// Size at which a chunk ends.
    pub chunk_bytes: u64,
}

/// Faults of a bucket.
#[derive(Clone, Copy, Debug, Default)]
pub struct BucketWeather {
    /// Upper bound for the delay of a write or a deletion.
    pub write_ms_max: u64,
    /// The same for other requests.
    pub read_ms_max: u64,
    /// Percentage of requests that fail, before or after they are carried out.
    pub failed_percent: u64,
    /// Seed for these choices.
    pub seed: u64,
}

impl BackupCall {
    /// An increment without faults.
    pub(crate) fn calm() -> Self {
        let upload = Upload {
            is_full: false,
            pack_bytes: 8 << 10,
            chunk_bytes: 1 << 10,
        };
        Self {
            upload: Some(upload),
            keep_last: 2,
            weather: BucketWeather::default(),
            killed_after_ms: None,
        }
    }
}

pub(super) const fn are_in(seed: u64) -> bool {
    seed >= FIRST_SEED && seed < super::space::FIRST_SEED
}

pub(super) const fn has_devices(seed: u64) -> bool {
    mix(seed ^ SALT).is_multiple_of(DEVICES_ONE_OF)
}

/// Adds backups to a plan, if its seed says so.
pub(super) fn add(plan: &mut Plan) {
    if !are_in(plan.seed) {
        return;
    }
    let mut random = Random::new(mix(plan.seed ^ SALT));
    let has_clients = !devices::are_in(plan.seed);
    if has_clients && plan.cluster.drifts.len() > 1 && random.percent(50) {
        // Clients are fast, and one shard often hears of the cut much later than the others.
        plan.cluster.weather = Weather {
            late_call_percent: 30,
            late_ms_max: *random.pick(&[20, 100, 400]),
            in_order: false,
            ..Weather::CALM
        };
    }
    let count = random.within(SCRIPTS.0, SCRIPTS.1);
    let mut places = Vec::from_iter((0..count).map(|_| random.below(plan.steps.len() + 1)));
    places.sort_unstable();
    for at in places.into_iter().rev() {
        let script = match random.below(10) {
            0..=2 if has_clients => relayed(&mut random),
            3 | 4 if has_clients => settled_meanwhile(&mut random, plan),
            5 if !plan.fleet.is_gentle => crashed(&mut random, plan),
            6 => pruned_meanwhile(&mut random),
            _ => vec![Step::Backup(backup(&mut random))],
        };
        plan.steps.splice(at..at, script);
    }
}

fn backup(random: &mut Random) -> BackupCall {
    let upload = Upload {
        is_full: random.percent(10),
        pack_bytes: *random.pick(&[500, 4 << 10, 1 << 20]),
        chunk_bytes: *random.pick(&[1, 500, 1 << 20]),
    };
    BackupCall {
        upload: Some(upload),
        keep_last: *random.pick(&[0, 1, 1, 2]),
        weather: BucketWeather {
            write_ms_max: *random.pick(&[0, 5, 100]),
            read_ms_max: *random.pick(&[0, 5, 100]),
            failed_percent: *random.pick(&[0, 0, 0, 3]),
            seed: random.bits(),
        },
        killed_after_ms: random.percent(15).then(|| random.within(0, 600)),
    }
}

/// A backup that reaches its cut at once, and is not killed.
fn prompt(random: &mut Random, write_ms_max: u64) -> Step {
    let mut call = backup(random);
    call.killed_after_ms = None;
    call.weather = BucketWeather {
        write_ms_max,
        seed: call.weather.seed,
        ..BucketWeather::default()
    };
    Step::Backup(call)
}

/// Work passes from shard to shard while they agree on the moment.
fn relayed(random: &mut Random) -> Vec<Step> {
    let gap_ms = *random.pick(&[0, 1, 4]);
    let wait = Step::Wait { millis: 500 };
    vec![prompt(random, 0), Step::Relay { gap_ms }, wait]
}

/// Messages are accepted, and checkpoints written, between the moment and the upload.
fn settled_meanwhile(random: &mut Random, plan: &Plan) -> Vec<Step> {
    let is_queue = |place: &usize| matches!(plan.objects[*place], Shape::Queue(_));
    let queue = *random.pick(&Vec::from_iter((0..plan.objects.len()).filter(is_queue)));
    let (count, end, at) = (20, End::Accept, random.bits());
    vec![
        Step::Publish {
            to: queue,
            partition: 0,
            counts: vec![5],
        },
        Step::Wait { millis: 200 },
        Step::Receive {
            from: queue,
            dead: false,
            messages_max: 10,
            wait_ms: 0,
            lease_ms: Some(30_000),
            give_up_ms: None,
        },
        prompt(random, 400),
        Step::Relay { gap_ms: 10 },
        Step::Settle { count, end, at },
        Step::Wait { millis: 20 },
        Step::Checkpoint,
        Step::Wait { millis: 3_000 },
    ]
}

/// A node dies during a backup: the one that uploads, or another.
fn crashed(random: &mut Random, plan: &Plan) -> Vec<Step> {
    let nodes = plan.cluster.drifts.len();
    let uploader = random.below(nodes);
    let victim = *random.pick(&[uploader, (uploader + 1) % nodes]);
    let on = |node, step| Step::On {
        node: NodeChoice::Node(node),
        step: Box::new(step),
    };
    let pause = match random.percent(50) {
        true => Step::Run {
            turns: *random.pick(&[10, 30, 100, 300]),
        },
        false => Step::Wait {
            millis: *random.pick(&[1, 2, 4, 30, 200]),
        },
    };
    let loss = generate::loss(random);
    let upload = on(uploader, prompt(random, 50));
    vec![upload, pause, on(victim, Step::Crash { loss })]
}

/// Somebody prunes the bucket beside a backup.
fn pruned_meanwhile(random: &mut Random) -> Vec<Step> {
    let prune = BackupCall {
        upload: None,
        keep_last: 1,
        ..backup(random)
    };
    let mut calls = [prune, backup(random)].map(Step::Backup);
    calls.rotate_left(random.below(2));
    let ([first, second], millis) = (calls, *random.pick(&[0, 10, 200]));
    vec![first, Step::Wait { millis }, second, Step::Wait { millis }]
}
