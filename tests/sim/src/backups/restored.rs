//! Restores a backup to an empty disk, and reads what is there. Checks that the bodies are exactly
//! those that the engine's state needs, and that a broker runs on them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use millrace_backup::{Bucket, RestoreOptions, RestoreProgress, choose, restore_into};
use millrace_engine::catalogue::Declared;
use millrace_engine::{HELD_LOG, Shard};
use millrace_node::{Alone, Broker, NodeOptions, TopologyDelta};
use millrace_storage::{Checkpoint, Crash, DataDir, JournalOptions, Limits, MemoryDisk, Store};
use millrace_types::{LogId, Offset, ShardId};

use super::aside::Aside;
use crate::random::Random;

const DATA_DIR: &str = "/restored";
/// Percentage of restores whose node crashes, and starts again.
const CRASH_PERCENT: u64 = 30;
/// Upper bound for the disk operations before that crash: about those of a whole restore.
const CRASH_OPERATIONS_MAX: u64 = 70;
/// How long the restored broker runs: its first timers fire, and transfers go on.
const RUNS_FOR: Duration = Duration::from_millis(1_200);
const EVERYTHING: Limits = Limits {
    messages_max: usize::MAX,
    bytes_max: u64::MAX,
};

/// A queue or partition in a restored shard.
pub(super) struct RestoredLog {
    pub(super) is_queue: bool,
    /// One past the last offset that it had given.
    pub(super) end: u64,
    pub(super) bodies: BTreeMap<u64, Bytes>,
}

pub(super) type RestoredLogs = BTreeMap<LogId, RestoredLog>;

/// The logs of a restored cluster.
pub(super) struct RestoredCluster {
    pub(super) at_first: RestoredLogs,
    /// After its objects were declared again, and the transfers between them have gone on.
    pub(super) later: RestoredLogs,
}

/// Restores the backup with this name.
///
/// # Errors
/// The text describes the violation.
pub(super) fn restore(
    bucket: &Arc<dyn Bucket>,
    name: &str,
    objects: Vec<Declared>,
    now_ms: u64,
    random: &mut Random,
) -> Result<RestoredCluster, String> {
    let disk = MemoryDisk::new();
    if random.percent(CRASH_PERCENT) {
        let crash = Crash::Random(random.bits());
        disk.crash_after(random.within(1, CRASH_OPERATIONS_MAX), crash);
    }
    let mut filled = fill(&disk, bucket, name, &Aside::new(now_ms, random));
    if disk.crashes() > 0 {
        filled = fill(&disk, bucket, name, &Aside::new(now_ms, random));
    }
    filled?;
    disk.crash(Crash::DropAll);
    let aside = Aside::new(now_ms, random);
    let dir = open(&disk.duplicate(), &aside)?;
    let mut at_first = read_all(&dir)?;
    set_queue_ends(bucket, name, &aside, &mut at_first)?;
    serve(disk.clone(), dir.data_shards(), objects, &aside)?;
    let later = read_all(&open(&disk.duplicate(), &aside)?);
    let later = later.map_err(|what| format!("after the broker has run: {what}"))?;
    Ok(RestoredCluster { at_first, later })
}

/// Takes the ends of queues from the backup, because the restore has skipped offsets behind them.
fn set_queue_ends(
    bucket: &Arc<dyn Bucket>,
    name: &str,
    aside: &Aside,
    logs: &mut RestoredLogs,
) -> Result<(), String> {
    let backup = aside.run(choose(&aside.host(), bucket, name))?;
    for id in backup.manifest().shards.iter().skip(1).map(|it| it.shard) {
        let state = aside.run(backup.state(id))?;
        let shard = Shard::restore(&state).map_err(|error| error.to_string())?;
        for queue in shard.queues() {
            let log = logs.get_mut(&queue.log()).ok_or("a queue is missing")?;
            log.end = queue.end().get();
        }
    }
    Ok(())
}

fn read_all(dir: &DataDir) -> Result<RestoredLogs, String> {
    let mut logs = RestoredLogs::new();
    for shard in (1..=dir.data_shards()).map(ShardId::new) {
        read(dir, shard, &mut logs).map_err(|what| format!("shard {shard}: {what}"))?;
    }
    Ok(logs)
}

fn open(disk: &MemoryDisk, aside: &Aside) -> Result<DataDir, String> {
    let bits = Mutex::new(Random::new(aside.host().random().unwrap_or_default()));
    let random = move || -> io::Result<u64> {
        Ok(bits.lock().unwrap_or_else(PoisonError::into_inner).bits())
    };
    let dir = DataDir::open(
        Arc::new(disk.clone()),
        Path::new(DATA_DIR),
        Arc::new(random),
    );
    dir.map_err(|error| format!("the directory cannot be opened: {error}"))
}

fn fill(
    disk: &MemoryDisk,
    bucket: &Arc<dyn Bucket>,
    name: &str,
    aside: &Aside,
) -> Result<(), String> {
    let (dir, host) = (open(disk, aside)?, aside.host());
    if dir.cluster().is_some() {
        // The crash came after the last step that counts.
        return Ok(());
    }
    let backup = aside.run(choose(&host, bucket, name))?;
    let (options, progress) = (RestoreOptions::alone(name), RestoreProgress::default());
    aside.run(restore_into(&host, &dir, &backup, &options, &progress))
}

fn read(dir: &DataDir, id: ShardId, logs: &mut RestoredLogs) -> Result<(), String> {
    let checkpoint = Checkpoint::load(dir, id).map_err(|error| error.to_string())?;
    let checkpoint = checkpoint.ok_or("it has no checkpoint")?;
    let store = Store::open(dir, id, Some(&checkpoint.manifest));
    let store = store.map_err(|error| error.to_string())?;
    let shard = Shard::restore(&checkpoint.snapshot).map_err(|error| error.to_string())?;
    for queue in shard.queues() {
        let (log, end) = (queue.log(), queue.end().get());
        let needed = queue.unsettled(Offset::default()).map(|it| it.offset);
        let (bodies, is_queue) = (exactly(&store, log, needed)?, true);
        logs.insert(
            log,
            RestoredLog {
                is_queue,
                end,
                bodies,
            },
        );
    }
    for partition in shard.partitions() {
        let (log, first, end) = (partition.log(), partition.first(), partition.end());
        let bodies = bodies(&store, log)?;
        let (found, counted) = (bodies.len() as u64, partition.count(first..end));
        // After a trim among the gaps of compaction, the engine counts too many for a while.
        let may_be_fewer = first > Offset::default() && partition.may_need_compaction();
        let is_inside = |offset: &u64| (first.get()..end.get()).contains(offset);
        if found > counted || (found < counted && !may_be_fewer) || !bodies.keys().all(is_inside) {
            let offsets = bodies.keys();
            return Err(format!(
                "log {log} counts {counted} messages in {first}..{end}, and has {offsets:?}"
            ));
        }
        let (end, is_queue) = (end.get(), false);
        logs.insert(
            log,
            RestoredLog {
                is_queue,
                end,
                bodies,
            },
        );
    }
    let held = shard.held().references().map(|(offset, _)| offset);
    exactly(&store, HELD_LOG, held).map(drop)
}

fn bodies(store: &Store, log: LogId) -> Result<BTreeMap<u64, Bytes>, String> {
    let records = store.read(log, Offset::default(), EVERYTHING);
    let records = records.map_err(|error| error.to_string())?.into_iter();
    Ok(records.map(|it| (it.offset.get(), it.message)).collect())
}

/// The bodies of a log, which have to be those at these offsets.
fn exactly(
    store: &Store,
    log: LogId,
    needed: impl Iterator<Item = Offset>,
) -> Result<BTreeMap<u64, Bytes>, String> {
    let (bodies, needed) = (bodies(store, log)?, Vec::from_iter(needed.map(Offset::get)));
    match bodies.keys().eq(&needed) {
        true => Ok(bodies),
        false => Err(format!(
            "log {log} needs {needed:?}, and has {:?}",
            bodies.keys()
        )),
    }
}

/// Runs a broker on the restored disk, declares its objects again, and stops it gracefully.
fn serve(
    disk: MemoryDisk,
    shards: u32,
    upserts: Vec<Declared>,
    aside: &Aside,
) -> Result<(), String> {
    let options = NodeOptions {
        shards,
        workers: 1,
        disk_reserve_bytes: 0,
        journal: JournalOptions {
            file_bytes: 64 << 10,
            ..JournalOptions::default()
        },
        ..NodeOptions::new(PathBuf::from(DATA_DIR))
    };
    let broker = Broker::start_on(Arc::new(disk), aside.host(), Arc::new(Alone), options);
    let broker = broker.map_err(|error| format!("the restored broker does not start: {error}"))?;
    aside.run(async {
        let metadata = broker.metadata().await.map_err(|it| it.to_string())?;
        let delta = TopologyDelta {
            cluster_id: None,
            base_revision: metadata.revision,
            upserts,
            removals: Vec::new(),
        };
        let declared = broker.apply_topology(delta).await;
        declared.map_err(|refusal| format!("its objects cannot be declared: {refusal}"))?;
        aside.host().sleep(RUNS_FOR).await;
        let stats = broker.stats(0).await;
        if let Some(why) = stats.shards.values().find_map(|it| it.unavailable.as_ref()) {
            return Err(format!("a restored shard does not serve: {why}"));
        }
        if let Some(shard) = broker.leaderless().first() {
            return Err(format!("the restored shard {shard} has no leader"));
        }
        if let Some(failure) = broker.failed().now_or_never() {
            return Err(format!("the restored broker has failed: {failure}"));
        }
        broker.drain().await;
        Ok(())
    })
}
