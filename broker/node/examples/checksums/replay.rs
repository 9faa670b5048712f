//! Reads the logs of a data directory and applies them to the engine, without a node or a clock.
//! The tests of released data use this module, too, so both versions take the same steps.

use std::path::Path;
use std::sync::Arc;

use millrace_engine::command::Entry;
use millrace_engine::{Catalogue, CatalogueEntry, Shard};
use millrace_storage::{
    Checkpoint, DataDir, Journal, JournalOptions, JournalRecord, RealDisk, RecordKind,
};
use millrace_types::{LogIndex, ShardId};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// What a data directory has of one shard.
pub(crate) struct Log {
    pub(crate) shard: ShardId,
    pub(crate) checkpoint: Option<Checkpoint>,
    /// All records of the shard in the journal, including those that the checkpoint covers.
    pub(crate) records: Vec<JournalRecord>,
}

/// The state machine of a shard.
pub(crate) enum State {
    Metadata(Box<Catalogue>),
    Data(Box<Shard>),
}

/// The logs of all replicas in a directory. Damage is an error.
pub(crate) fn read(path: &Path) -> Result<Vec<Log>> {
    let dir = DataDir::open(Arc::new(RealDisk), path, Arc::new(|| Ok(1)))?;
    let options = JournalOptions {
        file_bytes: 16 << 10,
        ..JournalOptions::default()
    };
    let (mut journal, recovery) = Journal::open(&dir, options)?;
    let mut shards = recovery.shards.values();
    if let Some(damage) = shards.find_map(|shard| shard.damage.as_ref()) {
        return Err(format!("{damage:?}").into());
    }
    let mut records = Vec::new();
    journal.replay(&mut |record| records.push(record))?;
    let mut logs = Vec::new();
    for shard in DataDir::shards() {
        let Some(replica) = dir.replica(shard) else {
            continue;
        };
        let is_own = |record: &&JournalRecord| (record.shard, record.replica) == (shard, replica);
        logs.push(Log {
            shard,
            checkpoint: Checkpoint::load(&dir, shard)?,
            records: records.iter().filter(is_own).cloned().collect(),
        });
    }
    Ok(logs)
}

impl Log {
    /// The entries that follow the checkpoint.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &JournalRecord> {
        let records = self.records.iter();
        records.filter(|record| record.kind.is_entry() && record.index > self.covered())
    }

    /// Gives `each` the state at the checkpoint, and then each entry with the state after it.
    pub(crate) fn replay(
        &self,
        mut each: impl FnMut(Option<&JournalRecord>, &mut State) -> Result<()>,
    ) -> Result<()> {
        let mut state = match (&self.checkpoint, self.shard) {
            (Some(checkpoint), shard) => State::restore(shard, &checkpoint.snapshot)?,
            (None, ShardId::METADATA) => State::Metadata(Box::default()),
            (None, shard) => State::Data(Box::new(Shard::new(shard))),
        };
        each(None, &mut state)?;
        for record in self.entries() {
            state.apply(record)?;
            each(Some(record), &mut state)?;
        }
        Ok(())
    }

    /// The line `SHARD INDEX CHECKSUM` for a step of [`Self::replay`].
    pub(crate) fn line(&self, entry: Option<&JournalRecord>, state: &State) -> String {
        let index = entry.map_or(self.covered(), |entry| entry.index);
        format!("{} {index} {:016x}", self.shard, state.sum())
    }

    fn covered(&self) -> LogIndex {
        let checkpoint = self.checkpoint.as_ref();
        checkpoint.map_or_else(LogIndex::default, |checkpoint| checkpoint.covered.index)
    }
}

impl State {
    fn restore(shard: ShardId, snapshot: &[u8]) -> Result<Self> {
        Ok(match shard {
            ShardId::METADATA => Self::Metadata(Box::new(Catalogue::restore(snapshot)?)),
            _ => Self::Data(Box::new(Shard::restore(snapshot)?)),
        })
    }

    fn apply(&mut self, record: &JournalRecord) -> Result<()> {
        let (index, command) = (record.index, &record.header);
        match (self, record.kind) {
            (Self::Metadata(catalogue), RecordKind::Entry) => {
                catalogue.apply(index, &CatalogueEntry::decode(command)?);
            }
            (Self::Data(shard), RecordKind::Entry) => {
                for (entry, _) in Entry::decode_all(command, record.body.clone())? {
                    shard.apply(index, &entry);
                }
            }
            (Self::Metadata(catalogue), _) => catalogue.pass(index),
            (Self::Data(shard), _) => shard.pass(index),
        }
        Ok(())
    }

    fn sum(&self) -> u64 {
        match self {
            Self::Metadata(catalogue) => catalogue.checksum(),
            Self::Data(shard) => shard.checksum(),
        }
    }
}
