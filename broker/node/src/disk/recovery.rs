//! Restores a shard from its checkpoint and journal records. Damage of one shard is told apart from
//! failures that concern the whole node.
//!
//! Committed entries are applied while they are read and are not kept in memory. A replica that is
//! the only voter has committed everything that it has synced. Other replicas use the commit index
//! from their hard state; the entries behind it are left to Raft.

use std::collections::VecDeque;

use bytes::Bytes;
use millrace_engine::catalogue::{Catalogue, CatalogueEntry};
use millrace_engine::command::Entry as Command;
use millrace_engine::{DecodeError, Shard};
use millrace_replica::{
    Entry, EntryKind, HardState, Mark, Members, Passed, Point, Recovered as Founded, Replica,
    ReplicaOptions,
};
use millrace_storage::{
    Checkpoint, DataDir, JournalRecord, OpenError, ShardRecovery, Store, complete_install,
};
use millrace_types::{Elapsed, LogIndex, NodeId, ReplicaId, ShardId, Wall};

use super::checkpoint_plan::{CheckpointPlan, Thresholds};
use super::records::{self, RaftRecord};
use crate::node::options::{CHECKPOINT_MEMORY_PARTS, IN_FLIGHT_BYTES_MAX, NodeOptions};
use crate::shards::data_state::DataState;
use crate::shards::metadata_state::MetadataState;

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
pub(crate) enum Unusable {
    /// The shard is damaged; other shards can still serve.
    Shard(String),
    /// The whole node cannot start.
    Node(OpenError),
}

impl From<OpenError> for Unusable {
    fn from(error: OpenError) -> Self {
        match error {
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
        let command = Command::decode(&entry.header)?;
        self.apply(entry.index, &command, entry.body.clone());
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
    pub(crate) fn replay(&mut self, record: JournalRecord) -> Result<(), String> {
        let index = record.index;
        match records::read(record).ok_or("a record of the journal cannot be read")? {
            RaftRecord::HardState(state) => {
                self.hard_state = Some(state);
                if let Upto::Index(upto) = &mut self.upto {
                    *upto = state.commit.max(*upto);
                }
            }
            RaftRecord::Install(_) if index <= self.covered() => {}
            RaftRecord::Install(_) => {
                return Err(format!("the state of a snapshot at {index} is missing"));
            }
            RaftRecord::Entry(_) if index <= self.covered() => {}
            RaftRecord::Entry(entry) => {
                let last = self.last();
                if millrace_types::mutant!(QuarantinedVotes) && index != last.next() {
                    return Ok(());
                }
                if index != last.next() {
                    return Err(format!(
                        "entries after {last} are missing from the journal: the next one is {index}"
                    ));
                }
                self.journal_bytes += entry.bytes();
                self.beyond.push_back(entry);
            }
        }
        self.apply_committed()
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

    /// Finishes the recovery after the last record. `seed` randomises election timeouts.
    ///
    /// # Errors
    /// Why the shard cannot be used.
    pub(crate) fn open(
        self,
        dir: &DataDir,
        shard: ShardId,
        options: &NodeOptions,
        seed: u64,
    ) -> Result<Opened<T>, String> {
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
        let options = ReplicaOptions {
            unapplied_bytes_max: UNAPPLIED_BYTES_MAX,
            window_bytes_max: window.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX),
            ..ReplicaOptions::new(shard, own)
        };
        let log = Replica::open(options, recovered, seed);
        Ok(Opened {
            state: self.state,
            log: log.map_err(|error| format!("its log cannot be continued: {error}"))?,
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
    check(dir, id, recovery)?;
    let checkpoint = Checkpoint::load(dir, id)?;
    let point = point(dir, id, checkpoint.as_ref())?;
    let manifest = checkpoint.as_ref().map(|checkpoint| &checkpoint.manifest);
    let store = Store::open(dir, id, manifest)?;
    let shard = match &checkpoint {
        None => {
            let mut shard = Shard::new(id);
            shard.pass(point.mark.index);
            shard
        }
        Some(checkpoint) => {
            store.set_state_bytes(checkpoint.snapshot.len() as u64);
            Shard::restore(&checkpoint.snapshot).map_err(bad_snapshot)?
        }
    };
    Ok(Recovered::new(DataState { shard, store }, point, dir, id))
}

/// Loads the metadata shard from its checkpoint.
pub(crate) fn metadata(
    dir: &DataDir,
    recovery: &ShardRecovery,
) -> Result<Recovered<MetadataState>, Unusable> {
    let id = ShardId::METADATA;
    check(dir, id, recovery)?;
    let checkpoint = Checkpoint::load(dir, id)?;
    let point = point(dir, id, checkpoint.as_ref())?;
    let manifest = checkpoint.as_ref().map(|checkpoint| &checkpoint.manifest);
    let store = Store::open(dir, id, manifest)?;
    let catalogue = match &checkpoint {
        None => {
            let mut catalogue = Catalogue::new();
            catalogue.pass(point.mark.index);
            catalogue
        }
        Some(checkpoint) => Catalogue::restore(&checkpoint.snapshot).map_err(bad_snapshot)?,
    };
    let state = MetadataState {
        catalogue,
        wall: Wall::default(),
        elapsed: Elapsed::default(),
        store,
    };
    Ok(Recovered::new(state, point, dir, id))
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

/// The members of a shard that begins with one replica, as a checkpoint stores them; `None` if an
/// id is 0.
#[must_use]
pub fn sole_member(replica: ReplicaId, node: NodeId) -> Option<Bytes> {
    let members = Members::founders([(replica, node)]).ok()?;
    Some(members.encode().into())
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
    use millrace_storage::RecordKind;
    use millrace_types::Term;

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
        assert!(why.contains("entries after 1 are missing"), "{why}");
    }
}
