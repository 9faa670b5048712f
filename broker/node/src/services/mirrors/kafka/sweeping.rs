//! Follows the tombstones that Kafka has removed before they were copied. A gap does not tell which
//! keys it had, so the copy is compared with Kafka offset by offset, and loses the records that
//! Kafka's compaction has removed. Its tombstones stay for its own readers.
//!
//! That is only safe if both have the same history. So if Kafka has compacted the copy's last
//! record, both need a common record of the copy's last leader epoch, or Kafka needs later records
//! for the keys of the copy's unconfirmed tail.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::command::{Command, CompactionAction, CompactionStep, Superseded};
use millrace_records::source::{KafkaChecksums, RecordDigest};
use millrace_storage::Limits;
use millrace_storage::records::framed_bytes;
use millrace_types::{LogId, Offset, Refusal, ShardId};
use serde::{Deserialize, Serialize};

use crate::base::options::{STEP_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::base::refusals::not_yet;
use crate::services::mirrors::book::LogPair;
use crate::services::mirrors::driver::{LinkDriver, PAUSE};
use crate::services::mirrors::wire::ShardCall;
use crate::services::mirrors::{Mirrors, invalid};

const PAGE: Limits = Limits {
    messages_max: STEP_MESSAGES_MAX,
    bytes_max: STEP_BYTES_MAX,
};
/// For one page. A step of the copy's own compaction can come in between.
const ATTEMPTS_MAX: u32 = 10;
/// Of a longer tail, a sample is checked.
const TAIL_KEYS_MAX: usize = 100_000;

/// The part of a copy behind the last record that Kafka has too.
#[derive(Default)]
pub(super) struct UnconfirmedTail {
    pub(super) start: Offset,
    /// The keys with a value there, and without a later record in Kafka.
    pub(super) keys: BTreeSet<u32>,
}

/// The first messages of a range in a copy.
#[derive(Serialize, Deserialize)]
pub(in crate::services::mirrors) struct ChecksumPage {
    /// As `Partition::next_compaction_step`, from before the read.
    step: (u64, u64),
    /// As `Partition::live_end`.
    live_end: Option<Offset>,
    /// Where the next page begins.
    next: Offset,
    messages: Vec<(Superseded, RecordDigest)>,
}

impl Mirrors {
    /// Answers `ShardCall::Checksums`.
    pub(in crate::services::mirrors) async fn read_checksums(
        &self,
        shard: ShardId,
        log: LogId,
        offsets: Range<Offset>,
    ) -> Result<ChecksumPage, Refusal> {
        let look = move |it: &Shard| {
            let copy = it.partition(log).filter(|it| it.copies_kafka())?;
            Some((copy.next_compaction_step(), copy.live_end()))
        };
        let found = self.ask_current(shard, look).await?;
        let (step, live_end) = found.ok_or_else(|| not_yet("it is no copy of Kafka"))?;
        let bodies = self.bodies(shard)?;
        let page = bodies.range(log, offsets.start, offsets.end, PAGE).await;
        let page = page.map_err(|error| bodies.unreadable(&error))?;
        let next = page.last().map_or(offsets.end, |it| it.offset.plus(1));
        let mut messages = Vec::new();
        for record in page {
            let (offset, bytes) = (record.offset, framed_bytes(record.message.len()) as u64);
            let digest = millrace_records::digest(record.message, record.stored_at);
            let digest = digest.map_err(|error| invalid(error.to_string()))?;
            messages.push((Superseded { offset, bytes }, digest));
        }
        Ok(ChecksumPage {
            step,
            live_end,
            next,
            messages,
        })
    }
}

impl LinkDriver {
    /// Takes the next offsets of Kafka into account. False if it has another record than the copy,
    /// which ends at `end`.
    pub(super) async fn follow_tail(
        &self,
        pair: &LogPair,
        (kept, end): &(KafkaChecksums, Offset),
        tail: &mut UnconfirmedTail,
    ) -> Result<bool, Refusal> {
        let ((shard, log), mut from) = (pair.here, kept.offsets.start);
        let to = kept.offsets.end.min(*end);
        while from < to {
            let call = ShardCall::Checksums(log, from, to);
            let page: ChecksumPage = self.mirrors.mirror_call(shard, call).await?;
            for (Superseded { offset, .. }, own) in page.messages {
                match kept.at(offset) {
                    Some(there) if there != own => return Ok(false),
                    Some(_) => (tail.start, tail.keys) = (offset.plus(1), BTreeSet::new()),
                    None if own.is_tombstone => {
                        tail.keys.remove(&own.key);
                    }
                    None if tail.keys.len() == TAIL_KEYS_MAX => {}
                    None => {
                        tail.keys.insert(own.key);
                    }
                }
            }
            from = page.next;
        }
        for (_, later) in kept.records.iter().filter(|it| it.0 >= *end) {
            tail.keys.remove(&later.key);
        }
        Ok(true)
    }

    /// Removes what Kafka lacks at some offsets of a copy that ends at `end`.
    pub(super) async fn sweep(
        &self,
        pair: &LogPair,
        kept: &KafkaChecksums,
        end: Offset,
    ) -> Result<(), Refusal> {
        let ((shard, log), mut from, mut attempts) = (pair.here, kept.offsets.start, 0);
        while from < kept.offsets.end {
            let call = ShardCall::Checksums(log, from, kept.offsets.end);
            let page: ChecksumPage = self.mirrors.mirror_call(shard, call).await?;
            let mut messages = Vec::new();
            for (message, own) in page.messages {
                let (offset, after) = (message.offset, message.offset.plus(1));
                match kept.at(offset) {
                    Some(there) if there == own => {}
                    Some(_) => {
                        let offsets = Offset::default()..end;
                        self.source.mark_truncated(pair, offsets).await;
                        self.doubt.notify_one();
                        return Err(not_yet(format!("Kafka has another record at {offset}")));
                    }
                    // Nothing has been missed behind the last record.
                    None if own.is_tombstone || after == end => {}
                    None if Some(after) == page.live_end => return Err(newest_is_gone(pair)),
                    None => messages.push(message),
                }
            }
            if !messages.is_empty() {
                let ((revision, number), scanned) = (page.step, from..page.next);
                let step = Some(Box::new(CompactionStep {
                    revision,
                    number,
                    action: CompactionAction::Remove { scanned, messages },
                }));
                let partition = log;
                let command = Command::Compact { partition, step };
                let order = self.mirrors.order(shard, command, Bytes::new());
                if let Err(refusal) = self.mirrors.soon(shard, order).await {
                    attempts += 1;
                    if attempts == ATTEMPTS_MAX {
                        return Err(not_yet(refusal.message));
                    }
                    self.mirrors.host.sleep(PAUSE).await;
                    continue;
                }
            }
            (from, attempts) = (page.next, 0);
        }
        Ok(())
    }
}

/// A partition cannot lose its newest message.
fn newest_is_gone(pair: &LogPair) -> Refusal {
    invalid(format!(
        "partition {}: Kafka has deleted the key of the copy's newest record; write any record to \
         this partition there",
        pair.index
    ))
}
