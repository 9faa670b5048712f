//! Starts a node from its data directory: opens the directory, replays the journal over the
//! checkpoints, quarantines shards that are damaged, and starts the routines.
//!
//! Nothing is removed before the journal and all shards have been read, and nothing of a shard that
//! cannot be opened. If files are missing that no other node can replace, the start is refused.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};

use millrace_host::{Host, Join};
use millrace_storage::{
    Checkpointer, Damaged, DataDir, Disk, DiskFailure, Expect, Finding, Journal, JournalOptions,
    JournalRecord, OpenError, Reached, ReadError, ReadOnlyJournal, Recovery, ReserveOptions,
    Routine, Scrubber, ScrubberHandle, Store,
};
use millrace_types::{Founding, LogIndex, SHARDS_MAX, ShardId};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::bundle::HeldPublishes;
use super::{Broker, Running};
use crate::base::clock::WallClock;
use crate::base::inbox::Inbox;
use crate::base::network::Network;
use crate::base::options::{NodeOptions, SHARDS_MIN, StartError};
use crate::base::refusals::{not_leader, quarantined};
use crate::disk::LocalDisk;
use crate::disk::data_state::DataState;
use crate::disk::metadata_state::MetadataState;
use crate::disk::readers::Readers;
use crate::disk::recovery::{self, Apply, Opened, Recovered, Unusable};
use crate::services::Services;
use crate::shards::core::figures::Figures;
use crate::shards::core::room::SharedMemory;
use crate::shards::core::{Core, Phase, fail};
use crate::shards::data_shard::DataShard;
use crate::shards::hooks::ShardHooks;
use crate::shards::metadata_shard::MetadataShard;
use crate::shards::peers::snapshots::Snapshots;
use crate::shards::peers::{Peers, fence};
use crate::shards::placement::load::LoadMeter;
use crate::shards::placement::{learning, locating, registering};
use crate::shards::slot::{Content, Slot, quarantine};
use crate::shards::slots::Slots;
use crate::shards::worker::Worker;
use crate::shards::worker::input::Input;
use crate::shards::worker::runner::Runner;
use crate::shards::worker::workers::{Workers, worker_of};
use crate::view::catalogue_view::CatalogueView;
use crate::view::local_catalogue::LocalCatalogue;

/// The cache of blocks has one part in this many of the memory for message bodies.
const BLOCK_CACHE_PARTS: u64 = 8;

/// The replicas that were found on disk. An error is the reason why a shard is quarantined.
struct ReplicasOnDisk {
    metadata: Option<Result<Opened<MetadataState>, String>>,
    data: BTreeMap<ShardId, Result<Opened<DataState>, String>>,
}

/// A shard that was read, or the reason why it cannot be used.
type Loaded<T> = Result<Recovered<T>, Unusable>;

/// Starts a node on a disk. Blocks on the disk.
///
/// # Errors
/// As `Broker::start`.
pub(crate) fn start(
    disk: Arc<dyn Disk>,
    host: Arc<dyn Host>,
    network: Arc<dyn Network>,
    mut options: NodeOptions,
) -> Result<Broker, StartError> {
    let dir = open(disk, &host, &options)?;
    dir.check_first_room(options.free_bytes_min())?;
    options.fit(dir.capacity_bytes().map_err(OpenError::from)?);
    let cache_bytes = options.memory_bytes_max / BLOCK_CACHE_PARTS;
    dir.block_cache().set_limit(cache_bytes);
    let (journal, found) = recover(&dir, &*host, &options)?;

    let workers = options.workers.max(1);
    let inboxes: Vec<Arc<Inbox<Input>>> = (0..workers).map(|_| Arc::new(Inbox::new())).collect();
    let phase = watch::Sender::new(Phase::Serving);
    let mut disk_routines = Vec::new();
    let mut run = |name: &str, routine: Box<dyn Routine>| -> io::Result<()> {
        disk_routines.push(host.routine(name, routine)?);
        Ok(())
    };
    let journal = journal
        .start(on_failure(&phase, &inboxes), &mut run)
        .map_err(StartError::Thread)?;
    let (routine, checkpointer) = Checkpointer::new(on_failure(&phase, &inboxes));
    let routine = routine.with_directory(&dir, reserve(&options));
    if let Err(error) = run("checkpointer", Box::new(routine)) {
        journal.drain();
        return Err(StartError::Thread(error));
    }
    let view = first_view(&found);
    let snapshots = Snapshots::new(&*host, &options);
    let slots = Slots::new(slots(&found, &inboxes), slots_used(&dir));
    let (now, readers) = (host.now(), Readers::new(&options, journal.clone()));
    let core = Arc::new(Core {
        catalogue: LocalCatalogue::new(view, options.feature_level_max),
        options,
        phase,
        wall_clock: WallClock::new(now, host.wall()),
        host,
        memory: SharedMemory::default(),
        quota_left: OnceLock::new(),
        tasks: TaskTracker::new(),
        stop: CancellationToken::new(),
        workers: Workers::new(inboxes),
        slots,
        disk: LocalDisk::new(dir, journal, checkpointer, readers, now),
        peers: Peers::new(network, snapshots),
        figures: Figures::default(),
        load_meter: LoadMeter::new(now),
        #[cfg(test)]
        effects_lost: std::sync::atomic::AtomicBool::new(false),
        #[cfg(test)]
        refused_configurations: Mutex::new(0),
    });
    run_node(core, found, disk_routines)
}

/// Reads the journal. If files of it are missing, a node among others gives up its replicas, which
/// get new ones from the others; a node that may have the only copy of a shard does not start.
fn open_journal(
    dir: &DataDir,
    options: JournalOptions,
) -> Result<(ReadOnlyJournal, Recovery), StartError> {
    let incomplete = match ReadOnlyJournal::open(dir, options) {
        Err(error @ OpenError::Incomplete { .. }) => error,
        opened => return Ok(opened?),
    };
    // Without the list, the journal may well be whole.
    let lacks_list = matches!(&incomplete, OpenError::Incomplete { missing, .. }
        if missing.ends_with("contents"));
    let is_replaceable = |shard| recovery::is_replaceable(dir, shard);
    if lacks_list || is_founded_alone(dir) || !DataDir::shards().all(is_replaceable) {
        return Err(incomplete.into());
    }
    tracing::error!(error = %incomplete, "the node gives up all of its replicas");
    let all = DataDir::shards().map(|shard| (shard, Reached::default()));
    dir.disown(&all.collect::<Vec<_>>())
        .map_err(OpenError::from)?;
    dir.accept_contents().map_err(OpenError::from)?;
    Ok(ReadOnlyJournal::open(dir, options)?)
}

fn is_founded_alone(dir: &DataDir) -> bool {
    let founding = dir.cluster().and_then(|cluster| cluster.founding);
    founding.is_none_or(|founding| founding.founders().len() < 2)
}

/// The disk space that is reserved for checkpoints.
fn reserve(options: &NodeOptions) -> ReserveOptions {
    ReserveOptions {
        bytes: options.checkpoint_reserve_bytes(),
        free_bytes_min: options.disk_reserve_bytes,
    }
}

/// Starts the workers, the background tasks and the scrubber.
fn run_node(
    core: Arc<Core>,
    found: ReplicasOnDisk,
    mut disk: Vec<Box<dyn Join>>,
) -> Result<Broker, StartError> {
    let services = Arc::new(Services::new(&core));
    let hooks = Arc::clone(&services) as Arc<dyn ShardHooks>;
    let workers = run_workers(&core, workers_of(&core, &hooks, found))?;
    registering::start(&core);
    learning::start(&core);
    locating::start(&core);
    fence::start(&core);
    services.live.start();
    let (scrubber, running) = scrub(&core)?;
    disk.push(running);
    let running = Arc::new(Running {
        services,
        spread: AtomicU32::new(0),
        lobby: Arc::default(),
        held: HeldPublishes::default(),
        workers: Mutex::new(workers),
        disk: Mutex::new(disk),
        scrubber,
        drained: OnceCell::new(),
    });
    Ok(Broker { core, running })
}

/// The first view of the catalogue, before its shard runs.
fn first_view(found: &ReplicasOnDisk) -> CatalogueView {
    match &found.metadata {
        Some(Err(why)) => CatalogueView::unavailable(quarantined(ShardId::METADATA, why)),
        Some(Ok(_)) | None => CatalogueView::unavailable(not_leader(ShardId::METADATA, None)),
    }
}

/// Starts the scrubber, which looks for damage as long as the node runs. A damaged shard stops
/// serving.
fn scrub(core: &Arc<Core>) -> Result<(ScrubberHandle, Box<dyn Join>), StartError> {
    let found_by = Arc::downgrade(core);
    let read = Arc::downgrade(core);
    let stores = Box::new(move || {
        let core = read.upgrade();
        let slots = core.iter().flat_map(|core| core.slots.used());
        slots.filter_map(Slot::store).collect()
    });
    let on_damage = Box::new(move |store: &Arc<Store>, finding: Finding| {
        let Finding { shard, what, error } = finding;
        if what == Damaged::Index {
            tracing::warn!(%shard, %error, "an index is damaged; reads do without it");
            return;
        }
        if !matches!(error, ReadError::Corrupt { .. }) {
            // The read failed without a sign of damage, so the next one may succeed.
            tracing::error!(%shard, %error, "stored data cannot be read");
            return;
        }
        let why = error.to_string();
        quarantine(shard, &why);
        if let Some(core) = found_by.upgrade() {
            let slot = core.slots.owned(shard);
            slot.damaged(store, why);
            slot.inbox.send(Input::Roster);
        }
    });
    let bytes_per_second = core.options.scrub_bytes_per_second;
    let (routine, handle) = Scrubber::new(stores, bytes_per_second, on_damage);
    match core.host.routine("scrubber", Box::new(routine)) {
        Ok(running) => Ok((handle, running)),
        Err(error) => {
            core.workers.tell(|| Input::Stop);
            Err(StartError::Thread(error))
        }
    }
}

/// Opens the data directory, and checks that it belongs to this cluster.
fn open(
    disk: Arc<dyn Disk>,
    host: &Arc<dyn Host>,
    options: &NodeOptions,
) -> Result<DataDir, StartError> {
    let founding = options.founding.as_ref();
    let shards = founding.map_or(options.shards, Founding::shards);
    if !(SHARDS_MIN..=SHARDS_MAX).contains(&shards) {
        let (given, max) = (shards, SHARDS_MAX);
        return Err(StartError::Shards { given, max });
    }
    let expect = Expect {
        cluster_id: options.cluster_id.as_deref(),
        shards,
    };
    let host = Arc::clone(host);
    let random = Arc::new(move || host.random());
    let path = &options.data_dir;
    let Some(founding) = founding else {
        let dir = DataDir::open_alone(disk, path, expect, random)?;
        let founded = dir.data_shards();
        if founded != shards {
            tracing::info!(founded, "the number of shards for a new cluster is ignored");
        }
        return Ok(dir);
    };
    let dir = DataDir::open(disk, path, random)?;
    dir.check(expect)?;
    let founded = dir.found(founding);
    let path = || path.clone();
    founded.map_err(|source| StartError::Belong {
        path: path(),
        source,
    })?;
    Ok(dir)
}

/// Loads the checkpoints, and then replays the journal once for all shards.
fn recover(
    dir: &DataDir,
    host: &dyn Host,
    options: &NodeOptions,
) -> Result<(Journal, ReplicasOnDisk), StartError> {
    let (mut journal, recovery) = open_journal(dir, options.journal)?;
    if let Some(torn) = &recovery.torn {
        tracing::info!(path = %torn.path.display(), at = torn.at, bytes = torn.bytes,
            "the journal's torn tail was cut; nothing in it was acknowledged");
    }
    let mut shards = recovery.shards;
    let mut take = |shard| shards.remove(&shard).unwrap_or_default();
    let is_here = |shard: &ShardId| dir.replica(*shard).is_some();
    let mut metadata = None;
    let mut data = BTreeMap::new();
    for shard in DataDir::shards().filter(is_here) {
        let found = take(shard);
        if shard == ShardId::METADATA {
            metadata = Some(usable(recovery::metadata(dir, &found))?);
        } else {
            data.insert(shard, usable(recovery::data(dir, shard, &found))?);
        }
    }
    journal.replay(&mut |record| {
        if dir.replica(record.shard) != Some(record.replica) {
            // The record belongs to a former replica of this shard on this node.
            return;
        }
        if record.shard == ShardId::METADATA {
            metadata
                .iter_mut()
                .for_each(|found| replay(found, record.clone()));
        } else if let Some(shard) = data.get_mut(&record.shard) {
            replay(shard, record);
        }
    })?;
    metadata.iter_mut().for_each(end_replay);
    data.values_mut().for_each(end_replay);
    let journal = journal.resume(&unopened(dir, metadata.as_ref(), &data)?)?;
    let mut found = BTreeMap::new();
    for (shard, recovered) in data {
        found.insert(shard, opened(recovered, dir, shard, (host, options))?);
    }
    let open = |found| opened(found, dir, ShardId::METADATA, (host, options));
    let found = ReplicasOnDisk {
        metadata: metadata.map(open).transpose()?,
        data: found,
    };
    Ok((journal, found))
}

/// The shards that cannot be used.
///
/// # Errors
/// If a single node misses files. Its other shards must not go on, because the rest of a copy
/// would not fit them any more.
fn unopened(
    dir: &DataDir,
    metadata: Option<&Loaded<MetadataState>>,
    data: &BTreeMap<ShardId, Loaded<DataState>>,
) -> Result<Vec<ShardId>, OpenError> {
    let of_metadata = metadata.and_then(|it| Some((ShardId::METADATA, it.as_ref().err()?)));
    let of_data = data
        .iter()
        .filter_map(|(shard, it)| Some((*shard, it.as_ref().err()?)));
    let all: BTreeMap<ShardId, &Unusable> = of_data.chain(of_metadata).collect();
    let is_single = || match metadata {
        Some(Ok(found)) => found.state.catalogue.roster().nodes().count() == 1,
        _ => is_founded_alone(dir) && recovery::is_only_copy(dir, ShardId::METADATA),
    };
    let mut missing = all.values().filter_map(|why| match why {
        Unusable::Missing(path) => Some(path),
        Unusable::Shard(_) | Unusable::Node(_) => None,
    });
    match missing.next() {
        Some(first) if is_single() => Err(OpenError::Incomplete {
            path: dir.path().into(),
            missing: first.clone(),
            others: missing.filter(|path| *path != first).count(),
        }),
        _ => Ok(all.into_keys().collect()),
    }
}

/// Opens the log of a shard, or quarantines the shard and returns the reason.
fn opened<T: Apply>(
    found: Loaded<T>,
    dir: &DataDir,
    shard: ShardId,
    (host, options): (&dyn Host, &NodeOptions),
) -> Result<Result<Opened<T>, String>, StartError> {
    let opened = match found {
        Ok(recovered) => {
            let seed = host.random().map_err(StartError::Random)?;
            usable(recovered.open(dir, shard, options, seed))?
        }
        Err(why) => Err(why),
    };
    let opened = opened.map_err(|why| why.to_string());
    Ok(opened.inspect_err(|why| quarantine(shard, why)))
}

/// Hands a record to its shard, unless the shard cannot be used.
fn replay<T: Apply>(found: &mut Loaded<T>, record: JournalRecord) {
    if let Ok(recovered) = found
        && let Err(why) = recovered.replay(record)
    {
        *found = Err(why);
    }
}

fn end_replay<T: Apply>(found: &mut Loaded<T>) {
    if let Ok(recovered) = found
        && let Err(why) = recovered.check_complete()
    {
        *found = Err(why);
    }
}

/// Separates failures of the whole node from those of one shard.
fn usable<T>(found: Result<T, Unusable>) -> Result<Result<T, Unusable>, StartError> {
    match found {
        Err(Unusable::Node(error)) => Err(error.into()),
        found => Ok(found),
    }
}

/// Handles every failure of the disk: nothing more is acknowledged, and the process has to end.
fn on_failure(
    phase: &watch::Sender<Phase>,
    inboxes: &[Arc<Inbox<Input>>],
) -> Box<dyn FnOnce(DiskFailure) + Send> {
    let (phase, inboxes) = (phase.clone(), inboxes.to_vec());
    Box::new(move |failure| {
        let reason = format!("{failure}: {}", failure.source);
        fail(&phase, reason);
        for inbox in inboxes {
            inbox.send(Input::Stop);
        }
    })
}

/// One slot for each possible shard.
fn slots(found: &ReplicasOnDisk, inboxes: &[Arc<Inbox<Input>>]) -> Vec<Slot> {
    let slot = |shard| {
        let content = match shard {
            ShardId::METADATA => content(found.metadata.as_ref(), |found| &found.store),
            shard => content(found.data.get(&shard), |found| &found.store),
        };
        Slot::new(shard, &inboxes[worker_of(shard, inboxes.len())], content)
    };
    DataDir::shards().map(slot).collect()
}

/// Number of slots up to the last one with a replica.
fn slots_used(dir: &DataDir) -> usize {
    let is_here = |shard: &ShardId| dir.replica(*shard).is_some();
    let last = DataDir::shards().filter(is_here).last();
    last.and_then(|shard| usize::try_from(shard.get()).ok())
        .map_or(0, |place| place + 1)
}

fn content<T>(
    found: Option<&Result<Opened<T>, String>>,
    store: impl FnOnce(&T) -> &Arc<Store>,
) -> Content {
    match found {
        None => Content::Absent,
        Some(Ok(found)) => Content::replica(Arc::clone(store(&found.state))),
        Some(Err(why)) => Content::Unusable(why.clone()),
    }
}

fn workers_of(core: &Arc<Core>, hooks: &Arc<dyn ShardHooks>, found: ReplicasOnDisk) -> Vec<Worker> {
    let now = core.host.now();
    let worker = |inbox| Worker::new(core, hooks, inbox);
    let mut workers = Vec::from_iter(core.workers.inboxes.iter().map(worker));
    let count = workers.len();
    for shard in DataDir::shards() {
        if core.disk.data_dir.replica(shard).is_none() {
            // No replica needs these entries any more.
            core.disk.journal.release(shard, LogIndex::new(u64::MAX));
        }
    }
    for (shard, found) in found.data {
        let Ok(found) = found else {
            continue;
        };
        core.disk.journal.release(shard, found.covered);
        let data = DataShard::new(core, hooks, shard, found, now);
        let worker = &mut workers[worker_of(shard, count)];
        worker.shards.insert_data(shard, data);
    }
    if let Some(Ok(found)) = found.metadata {
        let shard = ShardId::METADATA;
        core.disk.journal.release(shard, found.covered);
        let metadata = MetadataShard::new(core, hooks, shard, found, now);
        workers[worker_of(shard, count)]
            .shards
            .insert_metadata(metadata);
    }
    workers
}

fn run_workers(core: &Arc<Core>, workers: Vec<Worker>) -> Result<Vec<Box<dyn Join>>, StartError> {
    let mut running = Vec::new();
    for (number, worker) in workers.into_iter().enumerate() {
        let name = format!("worker-{number}");
        match Runner::start(&name, worker) {
            Ok(worker) => running.push(worker),
            Err(error) => {
                core.workers.tell(|| Input::Stop);
                core.disk.journal.drain();
                return Err(StartError::Thread(error));
            }
        }
    }
    Ok(running)
}
