//! Restores a shard from its checkpoint and journal records. Damage of one shard is told apart from
//! failures that concern the whole node.
//!
//! Committed entries are applied while they are read and are not kept in memory. A replica that is
//! the only voter has committed everything that it has synced. Other replicas use the commit index
//! from their hard state; the entries behind it are left to Raft.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use millrace_engine::catalogue::{Catalogue, CatalogueEntry};
use millrace_engine::command::Entry as Command;
use millrace_engine::{DecodeError, Shard};
use millrace_replica::{
    Entry, EntryKind, HardState, Mark, Members, Passed, Point, Recovered as Founded, Replica,
    ReplicaOptions, Seat,
};
use millrace_storage::{
    Checkpoint, Cleanup, Corruption, DataDir, JournalRecord, OpenError, ShardRecovery, Store,
    complete_install,
};
use millrace_types::{Elapsed, LogIndex, ShardId, Wall};

use super::checkpoint_plan::{CheckpointPlan, Thresholds};
use super::data_state::DataState;
use super::metadata_state::MetadataState;
use super::records::{self, RaftRecord};
use crate::base::options::{CHECKPOINT_MEMORY_PARTS, IN_FLIGHT_BYTES_MAX, NodeOptions};

/// The replay skips each entry whose index is a multiple of this. Only for simulations, which check
/// that they find this deliberate bug.
const REPLAY_SKIPS: u64 = 7;
/// Upper bound of the commands that a shard has accepted and not applied. Publishes have a lower
/// limit of their own, a quarter of this. So there is always room for pumps, settlements and the
/// shard's own commands.
const UNAPPLIED_BYTES_MAX: u64 = 4 * IN_FLIGHT_BYTES_MAX;
/// Number of shards that can keep their full share of bodies in memory at the same time. So further
/// shards take nothing from a busy one while they are idle; `Node::is_over_share` bounds the sum.
const BUSY_SHARDS: u32 = 4;
/// Fraction of the memory for message bodies that all shards together use to keep recent entries
/// for followers. Followers that lack older entries get them from the journal.
const WINDOW_MEMORY_PARTS: u64 = 32;
/// Lower bound of one shard's share of this memory: a few messages that carry entries.
const WINDOW_BYTES_MIN: u64 = 1 << 20;
/// Upper bound of one shard's share of this memory: as much as a slow network connection has in
/// flight.
const WINDOW_BYTES_MAX: u64 = 16 << 20;

/// Error of calls to a replica that has given up its vote.
pub(crate) const OUTDATED: &str = "the node's disk is older than what this replica had synced, so \
    it does not vote; a new replica takes its place when a majority of the others leads the shard";

/// A shard during recovery.
pub(crate) struct Recovered<T> {
    /// The state after the last committed entry.
    pub(crate) state: T,
    /// The log position and the members that the checkpoint covers.
    point: Point,
    hard_state: Option<HardState>,
    /// Entries that were applied after the checkpoint.
    passed: Passed,
    /// Entries after the known commit index, which may not be committed.
    beyond: VecDeque<Entry>,
    upto: Upto,
    /// Size of the entries after the checkpoint.
    journal_bytes: u64,
    /// One of these entries has a message body.
    has_bodies: bool,
    /// Where the checkpoint would be, if there is none.
    absent_checkpoint: Option<PathBuf>,
    cleanup: Option<Cleanup>,
}

/// How much of the log is committed.
enum Upto {
    /// All entries are committed, because this replica is the only voter.
    Last,
    /// Entries up to this index are committed.
    Index(LogIndex),
}

/// A shard that is ready to run.
pub(crate) struct Opened<T> {
    pub(crate) state: T,
    /// The Raft replica with its log.
    pub(crate) log: Replica,
    /// The last entry that the checkpoint covers.
    pub(crate) covered: LogIndex,
    /// Schedule of the next checkpoint.
    pub(crate) plan: CheckpointPlan,
}

/// Why a shard cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    /// A file of the shard is not there, as in an incomplete copy.
    #[error("{0} is missing")]
    Missing(PathBuf),
    /// The shard is damaged; other shards can still serve.
    #[error("{0}")]
    Shard(String),
    /// The whole node cannot start.
    #[error(transparent)]
    Node(OpenError),
}

impl From<OpenError> for Unusable {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Corrupt {
                path,
                kind: Corruption::Missing,
                ..
            } => Self::Missing(path),
            OpenError::Corrupt { .. } => Self::Shard(error.to_string()),
            // The disk has failed, the format is newer, or the directory belongs to another
            // cluster.
            error => Self::Node(error),
        }
    }
}

/// A state to which the entries of the journal are applied.
pub(crate) trait Apply {
    /// Applies the next entry, without its effects.
    ///
    /// # Errors
    /// When the entry cannot be decoded.
    fn apply(&mut self, entry: &Entry) -> Result<(), DecodeError>;

    /// Skips an entry that has no command.
    fn pass(&mut self, index: LogIndex);
}

impl Apply for DataState {
    fn apply(&mut self, entry: &Entry) -> Result<(), DecodeError> {
        for (command, body) in Command::decode_all(&entry.header, entry.body.clone())? {
            self.apply(entry.index, &command, body);
        }
        Ok(())
    }

    fn pass(&mut self, index: LogIndex) {
        self.shard.pass(index);
    }
}

impl Apply for MetadataState {
    fn apply(&mut self, entry: &Entry) -> Result<(), DecodeError> {
        let command = CatalogueEntry::decode(&entry.header)?;
        self.note(&command);
        self.catalogue.apply(entry.index, &command);
        Ok(())
    }

    fn pass(&mut self, index: LogIndex) {
        self.catalogue.pass(index);
    }
}

impl<T: Apply> Recovered<T> {
    fn new(state: T, point: Point, dir: &DataDir, shard: ShardId) -> Self {
        let own = dir.replica(shard).unwrap_or_default();
        let upto = if point.members.is_only_voter(own) {
            Upto::Last
        } else {
            Upto::Index(point.mark.index)
        };
        Self {
            state,
            point,
            hard_state: None,
            passed: Passed::default(),
            beyond: VecDeque::new(),
            upto,
            journal_bytes: 0,
            has_bodies: false,
            absent_checkpoint: None,
            cleanup: None,
        }
    }

    const fn covered(&self) -> LogIndex {
        self.point.mark.index
    }

    fn applied(&self) -> LogIndex {
        self.passed.last().unwrap_or(self.point.mark).index
    }

    fn last(&self) -> LogIndex {
        let last = self.beyond.back().map(|entry| entry.index);
        last.unwrap_or_else(|| self.applied())
    }

    /// Takes the next journal record of this shard and applies the entries that it commits.
    ///
    /// # Errors
    /// Why the shard cannot be used.
    pub(crate) fn replay(&mut self, record: JournalRecord) -> Result<(), Unusable> {
        let index = record.index;
        let unreadable = || Unusable::Shard("a record of the journal cannot be read".into());
        match records::read(record).ok_or_else(unreadable)? {
            RaftRecord::HardState(state) => {
                self.hard_state = Some(state);
                if let Upto::Index(upto) = &mut self.upto {
                    *upto = state.commit.max(*upto);
                }
            }
            RaftRecord::Install(_) if index <= self.covered() => {}
            RaftRecord::Install(_) => {
                let why = format!("the state of a snapshot at {index} is missing");
                return Err(Unusable::Shard(why));
            }
            RaftRecord::Entry(_) if index <= self.covered() => {}
            RaftRecord::Entry(entry) => {
                let last = self.last();
                if millrace_types::mutant!(QuarantinedVotes) && index != last.next() {
                    return Ok(());
                }
                if index != last.next() {
                    self.check_beginning()?;
                    return Err(Unusable::Shard(format!(
                        "entries after {last} are missing from the journal: the next one is {index}"
                    )));
                }
                self.journal_bytes += entry.bytes();
                self.has_bodies |= !entry.body.is_empty();
                self.beyond.push_back(entry);
            }
        }
        self.apply_committed().map_err(Unusable::Shard)
    }

    /// Checks after the last record that the shard's checkpoint is not missing. Of a quiet shard,
    /// the journal has only the hard state.
    pub(crate) fn check_complete(&self) -> Result<(), Unusable> {
        match self.hard_state {
            Some(state) if state.commit > self.last() => self.check_beginning(),
            _ => Ok(()),
        }
    }

    /// For a shard that lacks entries: fails if they are its first, and it has no checkpoint.
    fn check_beginning(&self) -> Result<(), Unusable> {
        match &self.absent_checkpoint {
            Some(path) if self.last() == self.covered() => Err(Unusable::Missing(path.clone())),
            _ => Ok(()),
        }
    }

    fn apply_committed(&mut self) -> Result<(), String> {
        let is_committed = |upto: &Upto, entry: &Entry| match upto {
            Upto::Last => true,
            Upto::Index(upto) => entry.index <= *upto,
        };
        while let Some(entry) = self.beyond.pop_front_if(|e| is_committed(&self.upto, e)) {
            self.apply(&entry)?;
            self.passed.add(&entry);
            if entry.kind == EntryKind::Members {
                // Other replicas may vote now, so synced entries are no longer committed
                // automatically.
                let known = self.hard_state.map_or(entry.index, |state| state.commit);
                self.upto = Upto::Index(known.max(entry.index));
            }
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Entry) -> Result<(), String> {
        let index = entry.index;
        if entry.kind != EntryKind::Command {
            self.state.pass(index);
            return Ok(());
        }
        let skipped = index.get().is_multiple_of(REPLAY_SKIPS);
        if millrace_types::mutant!(ReplaySkipsEntry) && skipped {
            self.state.pass(index);
            return Ok(());
        }
        let applied = self.state.apply(entry);
        applied.map_err(|error| format!("entry {index} of the journal cannot be read: {error}"))
    }

    /// Finishes the recovery after the last record and, if the shard is whole, removes what a crash
    /// has left of its files. `seed` randomises election timeouts.
    ///
    /// # Errors
    /// Why the shard cannot be used.
    pub(crate) fn open(
        self,
        dir: &DataDir,
        shard: ShardId,
        options: &NodeOptions,
        seed: u64,
    ) -> Result<Opened<T>, Unusable> {
        let (covered, applied) = (self.covered(), self.applied());
        let mut hard_state = self.hard_state;
        if millrace_types::mutant!(QuarantinedVotes)
            && let Some(state) = &mut hard_state
        {
            state.commit = state.commit.min(self.last());
        }
        let shards = dir.data_shards().max(1);
        let busy = u64::from(shards.min(BUSY_SHARDS));
        let thresholds = Thresholds {
            journal_bytes: options.checkpoint_journal_bytes,
            entries: options.checkpoint_entries,
            resident_bytes: options.memory_bytes_max / CHECKPOINT_MEMORY_PARTS / busy,
        };
        let recovered = millrace_replica::Recovered {
            hard_state,
            point: self.point,
            passed: self.passed,
            entries: self.beyond.into(),
            applied,
        };
        let own = dir.replica(shard).unwrap_or_default();
        // Shards that are added later get ever smaller shares.
        let shares = u64::from(shards.max(shard.get()));
        let window = options.memory_bytes_max / WINDOW_MEMORY_PARTS / shares;
        let defaults = ReplicaOptions::new(shard, own);
        let options = ReplicaOptions {
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            window_bytes_max: window.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX),
            // A node that starts needs its latest catalogue before any shard has a leader.
            commit_lag_bytes_max: match shard {
                ShardId::METADATA => 0,
                _ => defaults.commit_lag_bytes_max,
            },
            ..defaults
        };
        let broken = |error| Unusable::Shard(format!("its log cannot be continued: {error}"));
        let log = Replica::open(options, recovered, seed).map_err(broken)?;
        let term = hard_state.unwrap_or_default().term;
        if let Some(cleanup) = self.cleanup {
            cleanup.run(term, self.has_bodies)?;
        }
        Ok(Opened {
            state: self.state,
            log,
            covered,
            plan: CheckpointPlan::new(thresholds, covered, self.journal_bytes),
        })
    }
}

/// Loads a data shard from its checkpoint.
pub(crate) fn data(
    dir: &DataDir,
    id: ShardId,
    recovery: &ShardRecovery,
) -> Result<Recovered<DataState>, Unusable> {
    load(dir, id, recovery, |snapshot, store| {
        store.set_state_bytes(snapshot.map_or(0, |it| it.len() as u64));
        let shard = snapshot.map_or_else(|| Ok(Shard::new(id)), Shard::restore)?;
        Ok(DataState { shard, store })
    })
}

/// Loads the metadata shard from its checkpoint.
pub(crate) fn metadata(
    dir: &DataDir,
    recovery: &ShardRecovery,
) -> Result<Recovered<MetadataState>, Unusable> {
    load(dir, ShardId::METADATA, recovery, |snapshot, store| {
        Ok(MetadataState {
            catalogue: snapshot.map_or_else(|| Ok(Catalogue::new()), Catalogue::restore)?,
            wall: Wall::default(),
            elapsed: Elapsed::default(),
            store,
        })
    })
}

fn load<T: Apply>(
    dir: &DataDir,
    id: ShardId,
    recovery: &ShardRecovery,
    restore: impl FnOnce(Option<&[u8]>, Arc<Store>) -> Result<T, DecodeError>,
) -> Result<Recovered<T>, Unusable> {
    check(dir, id, recovery)?;
    let checkpoint = Checkpoint::find(dir, id)?;
    let point = point(dir, id, checkpoint.as_ref())?;
    let snapshot = checkpoint.as_ref().map(|it| it.snapshot.clone());
    let (store, cleanup) = Store::open_unchanged(dir, id, checkpoint)?;
    let state = restore(snapshot.as_deref(), store).map_err(bad_snapshot)?;
    let mut recovered = Recovered::new(state, point, dir, id);
    recovered.cleanup = Some(cleanup);
    if snapshot.is_none() {
        recovered.state.pass(recovered.covered());
        recovered.absent_checkpoint = Some(dir.shard_path(id).join("checkpoint-*"));
    }
    Ok(recovered)
}

/// True if this node has the only voter of a shard, as of its checkpoint.
pub(crate) fn is_only_copy(dir: &DataDir, shard: ShardId) -> bool {
    dir.replica(shard)
        .is_some_and(|own| members(dir, shard).is_only_voter(own))
}

/// True if the shard can do without this node. One other voter does not show that: the only replica
/// may have moved here from there since the checkpoint.
pub(crate) fn is_replaceable(dir: &DataDir, shard: ShardId) -> bool {
    dir.replica(shard).is_none_or(|own| {
        let members = members(dir, shard);
        let others = members.iter().filter(|it| it.replica != own);
        others.filter(|it| it.seat == Seat::Voter).count() >= 2
    })
}

/// The members of a shard as of its checkpoint; none if they cannot be told.
fn members(dir: &DataDir, shard: ShardId) -> Members {
    let found = Checkpoint::find(dir, shard).ok();
    let point = found.and_then(|it| point(dir, shard, it.as_ref()).ok());
    point.map(|it| it.members).unwrap_or_default()
}

/// The position at which the log continues. Without a checkpoint, this is where the shard's first
/// members began, or an empty position for a replica that was added later and waits for a leader.
fn point(
    dir: &DataDir,
    shard: ShardId,
    checkpoint: Option<&Checkpoint>,
) -> Result<Point, Unusable> {
    let covered = checkpoint.map(|checkpoint| checkpoint.covered.clone());
    let covered = covered.unwrap_or_default();
    let founders = dir.founding_members(shard);
    let mut mark = Mark {
        index: covered.index,
        term: covered.term,
    };
    let members = match founders {
        _ if !covered.members.is_empty() => Members::decode(&covered.members),
        // A checkpoint without members was made before the shard had several replicas.
        Some(founders) if founders.len() == 1 => Members::founders(founders),
        founders => match founders.or_else(|| dir.born_members(shard)) {
            Some(first) => {
                let founded = Members::founders(first).and_then(Founded::founding);
                let point = founded.map(|founded| founded.point);
                point.map(|point| {
                    mark = point.mark;
                    point.members
                })
            }
            None => Ok(Members::default()),
        },
    };
    let unreadable = |error| Unusable::Shard(format!("the shard's members: {error}"));
    let members = members.map_err(unreadable)?;
    Ok(Point { mark, members })
}

/// Checks the shard's part of the journal for damage, and completes the installation of a snapshot
/// that a crash has interrupted.
fn check(dir: &DataDir, shard: ShardId, recovery: &ShardRecovery) -> Result<(), Unusable> {
    if !dir.may_vote(shard) {
        return Err(Unusable::Shard(OUTDATED.into()));
    }
    if let Some(damage) = &recovery.damage
        && !millrace_types::mutant!(QuarantinedVotes)
    {
        let (path, at, kind) = (damage.path.display(), damage.at, &damage.kind);
        let why = format!("{path} is corrupt at byte {at}: {kind}");
        return Err(Unusable::Shard(why));
    }
    let own = dir.replica(shard);
    match recovery.installed.filter(|by| Some(by.replica) == own) {
        Some(installed) => Ok(complete_install(dir, shard, installed)?),
        None => Ok(()),
    }
}

fn bad_snapshot(error: DecodeError) -> Unusable {
    Unusable::Shard(format!("the checkpoint's snapshot cannot be read: {error}"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use millrace_storage::RecordKind;
    use millrace_types::Term;
    use millrace_types::{NodeId, ReplicaId};

    use super::*;

    /// Records the indexes of applied entries.
    #[derive(Default)]
    struct Seen(Vec<u64>);

    impl Apply for Seen {
        fn apply(&mut self, entry: &Entry) -> Result<(), DecodeError> {
            self.0.push(entry.index.get());
            Ok(())
        }

        fn pass(&mut self, index: LogIndex) {
            self.0.push(index.get());
        }
    }

    fn recovered(upto: Upto) -> Recovered<Seen> {
        let founders = [1, 2].map(|id| (ReplicaId::new(id), NodeId::new(id)));
        let members = Members::founders(founders).unwrap();
        Recovered {
            state: Seen::default(),
            point: Point {
                members,
                ..Point::default()
            },
            hard_state: None,
            passed: Passed::default(),
            beyond: VecDeque::new(),
            upto,
            journal_bytes: 0,
            has_bodies: false,
            absent_checkpoint: None,
            cleanup: None,
        }
    }

    fn record(kind: RecordKind, index: u64) -> JournalRecord {
        let header = match kind {
            RecordKind::HardState => Bytes::from_static(&[0; 8]),
            RecordKind::Lead => Bytes::new(),
            _ => Bytes::from_static(b"command"),
        };
        JournalRecord {
            shard: ShardId::new(1),
            replica: ReplicaId::new(1),
            kind,
            term: Term::new(1),
            index: LogIndex::new(index),
            header,
            body: Bytes::new(),
        }
    }

    fn replay(into: &mut Recovered<Seen>, records: &[(RecordKind, u64)]) {
        for (kind, index) in records {
            into.replay(record(*kind, *index)).unwrap();
        }
    }

    #[test]
    fn what_is_not_known_to_be_committed_is_left_to_the_replica() {
        let mut shard = recovered(Upto::Index(LogIndex::default()));
        let entry = RecordKind::Entry;
        replay(&mut shard, &[(RecordKind::Lead, 1), (entry, 2)]);
        assert_eq!(shard.state.0, [0; 0]);
        replay(
            &mut shard,
            &[(RecordKind::HardState, 2), (entry, 3), (entry, 4)],
        );
        assert_eq!(shard.state.0, [1, 2]);
        assert_eq!(shard.beyond.len(), 2);
        replay(&mut shard, &[(RecordKind::HardState, 4)]);
        assert_eq!(shard.state.0, [1, 2, 3, 4]);
        assert!(shard.beyond.is_empty());
        assert_eq!(shard.passed.last(), Some(Mark::new(4, 1)));
    }

    #[test]
    fn who_votes_alone_applies_everything_until_somebody_else_may_vote() {
        let mut shard = recovered(Upto::Last);
        let entry = RecordKind::Entry;
        replay(
            &mut shard,
            &[(entry, 1), (RecordKind::Members, 2), (entry, 3)],
        );
        assert_eq!(shard.state.0, [1, 2]);
        replay(&mut shard, &[(RecordKind::HardState, 3), (entry, 4)]);
        assert_eq!(shard.state.0, [1, 2, 3]);
        assert_eq!(shard.last(), LogIndex::new(4));
    }

    #[test]
    fn a_snapshot_without_its_state_and_a_gap_are_damage() {
        let mut shard = recovered(Upto::Last);
        assert!(shard.replay(record(RecordKind::Snapshot, 7)).is_err());
        replay(&mut shard, &[(RecordKind::Entry, 1)]);
        let why = shard.replay(record(RecordKind::Entry, 3)).unwrap_err();
        assert!(
            why.to_string().contains("entries after 1 are missing"),
            "{why}"
        );
    }
}
