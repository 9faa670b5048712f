//! The state of a data shard: the engine's state and the message bodies, which change together.
//! Live commands and the replay of the journal take the same steps, so both lead to the same state.

use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::command::{Command, Entry, PublishPart};
use millrace_engine::mirror::MirrorChange;
use millrace_engine::outcome::{BodyChange, Effect, Outcome};
use millrace_storage::{EncodeSnapshot, Store};
use millrace_types::{Count, Elapsed, LogId, LogIndex, Offset, Wall};

use super::state::{ShardState, SnapshotState};
use crate::model::cuts::StateFacts;

/// Engine state and message bodies of one data shard.
pub(crate) struct DataState {
    /// The engine's state.
    pub(crate) shard: Shard,
    /// The message bodies.
    pub(crate) store: Arc<Store>,
}

impl DataState {
    /// Applies one committed entry. `body` has the records of a publish.
    pub(crate) fn apply(
        &mut self,
        index: LogIndex,
        entry: &Entry,
        body: Bytes,
    ) -> (Outcome, Vec<Effect>) {
        let mut applied = self.shard.apply(index, entry);
        let mut part = 0;
        if let Command::Mirror { .. } = entry.command {
            self.store_mirrored(index, &entry.command, &body, &mut applied.bodies);
        }
        for change in applied.bodies {
            match change {
                BodyChange::Store { log, offsets } => {
                    let count = Count::try_from(offsets.start.until(offsets.end))
                        .expect("the number of messages in a batch is bounded");
                    // Only the stored times of a topic never go back.
                    let stored_at = match entry.guard.ahead_ms {
                        1.. if self.shard.queue(log).is_some() => self.shard.time_of_day(),
                        _ => self.shard.stored_time(log, entry.stamp.wall),
                    };
                    let (store, first) = (&self.store, offsets.start);
                    let records = match (&entry.command, &applied.outcome) {
                        (Command::Publish { batch, .. }, _) if batch.is_packed => {
                            store.append_packed(log, first, stored_at, count, body.clone());
                            self.offer_link(log, first, index, &body);
                            continue;
                        }
                        (Command::PublishMany { parts }, Outcome::Several(outcomes)) => {
                            next_stored(parts, outcomes, &mut part, &body)
                        }
                        _ => body.clone(),
                    };
                    store.append(log, first, stored_at, count, records);
                    self.offer_link(log, first, index, &body);
                }
                BodyChange::Discard { log, offsets } => self.store.discard(log, offsets),
                BodyChange::Thin { log, offsets } => self.store.thin(log, &offsets),
                BodyChange::DiscardAll { log } => self.store.discard_all(log),
            }
        }
        (applied.outcome, applied.effects)
    }

    /// Stores the runs of an append that was applied, and takes them out of `changes`.
    #[inline(never)]
    fn store_mirrored(
        &self,
        index: LogIndex,
        command: &Command,
        body: &Bytes,
        changes: &mut Vec<BodyChange>,
    ) {
        let Some(MirrorChange::Append(append)) = command.mirror_change() else {
            return;
        };
        let (all, mut rest) = (changes.len(), &body[..]);
        changes.retain(|it| !matches!(it, BodyChange::Store { log, .. } if *log == append.log));
        for run in append.runs.iter().take(all - changes.len()) {
            let (own, later) = rest.split_at(run.batch.bytes.try_into().unwrap_or(usize::MAX));
            // The body may be a slice of a larger buffer, which would stay in memory uncounted.
            let (log, records) = (append.log, Bytes::copy_from_slice(own));
            let append_run = match run.batch.is_packed {
                true => Store::append_packed,
                false => Store::append,
            };
            append_run(
                &self.store,
                log,
                run.first,
                run.stored_at,
                run.batch.count,
                records,
            );
            if own.len() == body.len() {
                self.offer_link(log, run.first, index, body);
            }
            rest = later;
        }
    }

    /// Lets a large batch of a topic stay where the journal has written it. Messages of queues and
    /// compacted topics are removed one by one, so their segments would soon be rewritten.
    fn offer_link(&self, log: LogId, first: Offset, entry: LogIndex, body: &Bytes) {
        if self.store.may_link(body.len())
            && let Some(partition) = self.shard.partition(log)
            && partition.spec().compaction.is_none()
        {
            self.store.note_entry(log, first, entry);
        }
    }
}

/// The records of the next part that was appended, from the index `next` on. They are copied unless
/// they are the whole body, because a slice would keep the other parts in memory uncounted.
#[inline(never)]
fn next_stored(
    parts: &[PublishPart],
    outcomes: &[Outcome],
    next: &mut usize,
    body: &Bytes,
) -> Bytes {
    let mut later = outcomes[*next..].iter();
    let skipped = later.position(|it| matches!(it, Outcome::Appended(_)));
    *next += skipped.expect("only a part that was appended stores records") + 1;
    let records = &body[parts[*next - 1].bytes()];
    match records.len() == body.len() {
        true => body.clone(),
        false => Bytes::copy_from_slice(records),
    }
}

impl ShardState for DataState {
    fn applied(&self) -> LogIndex {
        self.shard.applied()
    }

    fn time(&self) -> (Wall, Elapsed) {
        (self.shard.wall(), self.shard.elapsed())
    }

    fn store(&self) -> &Arc<Store> {
        &self.store
    }

    fn freeze(&self) -> EncodeSnapshot {
        let frozen = self.shard.freeze();
        Box::new(move || frozen.encode().into())
    }

    fn facts(&self) -> StateFacts {
        let cuts = self.shard.cuts().to_vec();
        StateFacts::Data { cuts }
    }

    fn successor(&self, snapshot: SnapshotState, store: Arc<Store>) -> Option<Self> {
        match snapshot {
            SnapshotState::Data(shard) => Some(Self {
                shard: *shard,
                store,
            }),
            SnapshotState::Metadata(_) => None,
        }
    }

    fn into_parts(self) -> (Arc<Store>, Box<dyn Send>) {
        (self.store, Box::new(self.shard))
    }
}
