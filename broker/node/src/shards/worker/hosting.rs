//! Keeps the replicas on this node as the catalogue wants them: opens new replicas, removes
//! unwanted ones, and gives up replicas that have lost data once other nodes have the shard.
//!
//! Guarantees: files of a former replica are never read as those of the next one. A replica is
//! removed only after the catalogue says that it is gone. A replica that was given up never votes
//! again, not even after a restart. Its files are deleted when other nodes have its data and no
//! read uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use millrace_engine::catalogue::Roster;
use millrace_storage::{Action, BelongError, DataDir, ShardRecovery, Store};
use millrace_types::{ErrorCode, LogIndex, NodeId, Refusal, ReplicaId, ShardId};

use super::Worker;
use crate::base::refusals::not_leader;
use crate::disk::recovery::{self, OUTDATED, Unusable};
use crate::model::placement::standing::ShardStanding;
use crate::shards::core::Core;
use crate::shards::data_shard::DataShard;
use crate::shards::hooks::ShardHooks;
use crate::shards::metadata_shard::MetadataShard;
use crate::shards::owned_shard::OwnedShard;
use crate::shards::slot::{Content, quarantine};
use crate::view::catalogue_view::CatalogueView;
use crate::view::leaders::Led;

/// How long reads may keep a former replica's files in use. A single read is shorter. Idle
/// consumers and pumps may hold the files longer without reading; if they read later, they get an
/// error.
const READ_AT_MOST: Duration = Duration::from_secs(10);

/// Replicas that this node has given up.
#[derive(Debug, Default)]
pub(super) struct Former {
    /// Message bodies of former replicas that reads may still use, each with the time at which the
    /// replica was given up.
    stores: BTreeMap<ShardId, (Weak<Store>, Instant)>,
    /// Shards whose former files are deleted.
    cleared: BTreeSet<ShardId>,
}

impl Former {
    fn is_read(&self, shard: ShardId, now: Instant) -> bool {
        let store = self.stores.get(&shard);
        store.is_some_and(|(store, since)| {
            let late = now.saturating_duration_since(*since) >= READ_AT_MOST;
            store.strong_count() > 0 && !late
        })
    }
}

impl Worker {
    /// Compares all shards of this worker with the catalogue. Work that is not possible yet is
    /// tried again.
    pub(super) fn rehost(&mut self, now: Instant) {
        self.rehost = false;
        let roster = self.core.roster();
        if !roster.is_founded() {
            return;
        }
        for shard in DataDir::shards() {
            let is_own = Arc::ptr_eq(&self.core.slots.owned(shard).inbox, &self.inbox);
            let is_there = || roster.shard(shard).is_some();
            if is_own && (is_there() || self.core.disk.data_dir.replica(shard).is_some()) {
                self.rehost_shard(shard, &roster, now);
            }
        }
        let level = roster.feature_level();
        if let Err(error) = self.core.disk.data_dir.bar_older_versions(level) {
            let what = "older versions would not refuse the data directory yet";
            self.later(ShardId::METADATA, &error, what);
        }
    }

    fn rehost_shard(&mut self, shard: ShardId, roster: &Roster, now: Instant) {
        let dir = &self.core.disk.data_dir;
        if let Some(held) = dir.replica(shard) {
            let is_damaged = self.core.slots.owned(shard).damage().is_some();
            // An outdated replica may be the most recent one that is left if the others have no
            // majority. So it is kept until the others have removed it from the shard.
            let is_lost = is_damaged && !dir.is_outdated(shard) && has_others(roster, shard, held);
            if !is_lost && !roster.is_gone(shard, held) {
                return;
            }
            if self.is_checkpointing(shard) {
                // The checkpoint would write into the files of the next replica, so wait for its
                // end.
                self.rehost = true;
                return;
            }
            self.give_up(shard, now);
            self.core.peers.snapshots.forget(shard);
        }
        if self.core.disk.data_dir.replica(shard).is_some() {
            return;
        }
        if let Led::There(leader) = self.core.peers.leaders.get(shard)
            && roster.only_copy(shard).is_some_and(|it| it.node != leader)
        {
            // The former leader may be lost, and then cannot name its successor.
            self.core.peers.leaders.set(shard, Led::Nobody);
        }
        let wanted = roster.wanted(shard, self.core.id());
        match wanted.filter(|wanted| self.core.disk.data_dir.may_hold(shard, *wanted)) {
            // Also wait for a snapshot that was arriving for the former replica.
            Some(_) if self.is_in_use(shard, now) => self.rehost = true,
            Some(wanted) => self.open(shard, wanted, roster, now),
            None => self.clear(shard, roster, now),
        }
    }

    /// Takes away the votes of the worker's replicas, because the node's disk lacks entries that
    /// they had synced. The only voter of a shard keeps its vote: no other replica has later
    /// entries. Blocks on the disk, which happens once.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` when the disk fails.
    pub(super) fn disown(&mut self) -> Result<(), Refusal> {
        let dir = &self.core.disk.data_dir;
        let is_alone = |shard: ShardId| {
            let log = self.shards.get(shard).map(OwnedShard::log);
            log.is_some_and(|log| log.members().is_only_voter(log.id()))
        };
        let is_own = |shard: &ShardId| {
            let slot = self.core.slots.owned(*shard);
            Arc::ptr_eq(&slot.inbox, &self.inbox) && dir.replica(*shard).is_some()
        };
        let reached = |shard: ShardId| {
            let replica = self.shards.get(shard);
            (
                shard,
                replica.map(|it| it.facts().reached).unwrap_or_default(),
            )
        };
        let shards = DataDir::shards().filter(|shard| is_own(shard) && !is_alone(*shard));
        let shards: Vec<_> = shards.map(reached).collect();
        if let Err(failure) = dir.disown(&shards) {
            self.core.fail(failure.to_string());
            let refusal = Refusal::new(ErrorCode::ShardUnavailable, failure.to_string());
            return Err(refusal);
        }
        let why = |(shard, _)| (shard, OUTDATED.to_owned());
        self.quarantine(shards.into_iter().map(why).collect());
        self.core.catalogue.has_news.notify_one();
        Ok(())
    }

    /// Whether files of a former replica are still being written or read.
    fn is_in_use(&self, shard: ShardId, now: Instant) -> bool {
        self.ghosts.contains(&shard)
            || self.core.peers.snapshots.has_files(shard)
            || self.former.is_read(shard, now)
    }

    /// Deletes the files of a former replica, if other nodes have its data. Blocks on the disk,
    /// which happens rarely.
    fn clear(&mut self, shard: ShardId, roster: &Roster, now: Instant) {
        let former = self.core.disk.data_dir.retired(shard);
        let is_gone = former.is_some_and(|former| roster.is_gone(shard, former));
        if !is_gone || self.former.cleared.contains(&shard) {
            return;
        }
        if self.is_in_use(shard, now) {
            self.rehost = true;
            return;
        }
        match self.core.disk.data_dir.clear_retired(shard) {
            Ok(()) => {
                self.former.cleared.insert(shard);
            }
            Err(error) => self.later(shard, &error, "files of a former replica remain"),
        }
    }

    /// Schedules a failed operation for the next housekeeping. After a failed sync, the content of
    /// the disk is unknown, so the node stops instead.
    fn later(&mut self, shard: ShardId, error: &BelongError, what: &str) {
        if let BelongError::Disk(failure) = error
            && failure.action == Action::Sync
        {
            self.core.fail(failure.to_string());
            return;
        }
        tracing::error!(%shard, %error, what);
        self.rehost_later = true;
    }

    fn is_checkpointing(&self, shard: ShardId) -> bool {
        let here = self.shards.get(shard);
        here.is_some_and(OwnedShard::is_checkpointing) || self.ghosts.contains(&shard)
    }

    /// Gives a replica up for good. Its files stay until other nodes have its data.
    fn give_up(&mut self, shard: ShardId, now: Instant) {
        if let Err(error) = self.core.disk.data_dir.retire(shard) {
            self.later(shard, &error, "a replica cannot be given up");
            return;
        }
        tracing::info!(%shard, "this node has no replica of the shard any more");
        let refusal = not_leader(shard, None);
        self.drop_shard(shard, &refusal);
        self.core.peers.leaders.set(shard, Led::Nobody);
        let slot = self.core.slots.owned(shard);
        if let Some(store) = slot.store() {
            let store = (Arc::downgrade(&store), now);
            self.former.stores.insert(shard, store);
        }
        slot.replace(Content::Absent);
        // Do this last: it wakes readers of the partitions, which check whether the replica is
        // still here.
        self.core.catalogue.logs.leave(shard);
        self.former.cleared.remove(&shard);
        let journal = &self.core.disk.journal;
        journal.release(shard, LogIndex::new(u64::MAX));
        self.core.catalogue.has_news.notify_one();
    }

    /// Creates a new, empty replica. It gets its data from a leader, unless it is one of the first
    /// members of the shard. Blocks on the disk, which happens rarely.
    fn open(&mut self, shard: ShardId, replica: ReplicaId, roster: &Roster, now: Instant) {
        let dir = &self.core.disk.data_dir;
        let born = roster.shard(shard).and_then(|it| it.born(replica));
        let begun = match born {
            Some(born) => {
                let members = born.iter().map(|it| (it.replica, it.node)).collect();
                dir.hold_first(shard, replica, members)
            }
            None => dir.hold(shard, replica),
        };
        if let Err(error) = begun {
            self.later(shard, &error, "a new replica cannot be created");
            return;
        }
        self.core.disk.journal.restart(shard);
        self.former.cleared.remove(&shard);
        self.core.slots.note_used(shard);
        match open_replica(&self.core, &self.hooks, shard, now) {
            Ok(OpenedReplica::Metadata(metadata)) => self.shards.insert_metadata(*metadata),
            Ok(OpenedReplica::Data(data)) => {
                self.shards.insert_data(shard, *data);
            }
            Err(why) => {
                quarantine(shard, &why);
                let slot = self.core.slots.owned(shard);
                slot.replace(Content::Unusable(why));
                return;
            }
        }
        tracing::info!(%shard, %replica, "this node has a new replica of the shard");
    }

    /// The state of the shards that this node leads.
    pub(super) fn standing(&self) -> Vec<ShardStanding> {
        let own = self.core.id();
        let shards = self.shards.all();
        shards
            .filter_map(|(_, shard)| shard.log().standing_of_shard(own))
            .collect()
    }

    /// Hands the leadership of a shard to a node.
    ///
    /// # Errors
    /// If this node does not lead the shard, or the other node has no voting replica.
    pub(super) fn hand_over(&mut self, shard: ShardId, to: NodeId) -> Result<(), Refusal> {
        let here = self.shards.get_mut(shard);
        here.ok_or_else(|| not_leader(shard, None))?
            .log_mut()
            .hand_over_to(to)
    }

    /// Drops a shard from this worker. Without the metadata shard, the node still remembers the
    /// other nodes, which it can ask for the roster.
    pub(super) fn drop_shard(&mut self, shard: ShardId, refusal: &Refusal) {
        if let Some(mut dropped) = self.shards.remove(shard) {
            if dropped.is_checkpointing() {
                self.ghosts.insert(shard);
            }
            dropped.abandon_install();
            dropped.close(refusal);
        }
        if shard == ShardId::METADATA {
            let refusal = refusal.clone();
            let views = &self.core.catalogue.view;
            views.send_modify(|view| *view = Arc::new(CatalogueView::lost(refusal, view)));
        }
    }
}

/// Whether the shard has other members. A replica without other members is kept, even if it is
/// damaged, until a person repairs it.
fn has_others(roster: &Roster, shard: ShardId, replica: ReplicaId) -> bool {
    let replicas = roster.shard(shard);
    let members = replicas.map(|replicas| replicas.actual().members());
    members.is_some_and(|all| all.iter().any(|member| member.replica != replica))
}

/// A replica that was just opened, ready to be run by its worker.
enum OpenedReplica {
    /// A replica of the metadata shard.
    Metadata(Box<MetadataShard>),
    /// A replica of a data shard.
    Data(Box<DataShard>),
}

/// Opens a replica that has just been created. No other replica of its shard may run on this node.
///
/// # Errors
/// The reason why the replica cannot be used.
fn open_replica(
    core: &Arc<Core>,
    hooks: &Arc<dyn ShardHooks>,
    shard: ShardId,
    now: Instant,
) -> Result<OpenedReplica, String> {
    let (dir, slot) = (&core.disk.data_dir, core.slots.owned(shard));
    let seed = core.host.random();
    let seed = seed.map_err(|error| format!("no random bits: {error}"))?;
    let nothing = ShardRecovery::default();
    let unusable = |why: Unusable| why.to_string();
    if shard == ShardId::METADATA {
        let recovered = recovery::metadata(dir, &nothing).map_err(unusable)?;
        let found = recovered
            .open(dir, shard, &core.options, seed)
            .map_err(unusable)?;
        slot.replace(Content::replica(Arc::clone(&found.state.store)));
        let metadata = MetadataShard::new(core, hooks, shard, found, now);
        return Ok(OpenedReplica::Metadata(Box::new(metadata)));
    }
    let recovered = recovery::data(dir, shard, &nothing).map_err(unusable)?;
    let found = recovered
        .open(dir, shard, &core.options, seed)
        .map_err(unusable)?;
    slot.replace(Content::replica(Arc::clone(&found.state.store)));
    let data = DataShard::new(core, hooks, shard, found, now);
    Ok(OpenedReplica::Data(Box::new(data)))
}
