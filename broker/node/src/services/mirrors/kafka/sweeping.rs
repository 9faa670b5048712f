//! Follows the tombstones that Kafka has removed before they were copied. A gap does not tell which
//! keys it had, so the copy is compared with Kafka offset by offset, and loses the records that
//! Kafka's compaction has removed. Its tombstones stay for its own readers.
//!
//! That is only safe if both have the same history. So if Kafka has compacted the copy's last
//! record, both need a common record of the copy's last leader epoch, or Kafka needs later records
//! for the keys of the copy's unconfirmed tail.

use std::collections::BTreeSet;

use millrace_engine::command::Superseded;
use millrace_records::source::KafkaChecksums;
use millrace_types::{Offset, Refusal};

use crate::base::refusals::not_yet;
use crate::services::mirrors::book::LogPair;
use crate::services::mirrors::driver::{LinkDriver, PAUSE};
use crate::services::mirrors::invalid;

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

impl LinkDriver {
    /// Takes the next offsets of Kafka into account. False if it has another record than the copy,
    /// which ends at `end`.
    pub(super) async fn follow_tail(
        &self,
        pair: &LogPair,
        (kept, end): &(KafkaChecksums, Offset),
        tail: &mut UnconfirmedTail,
    ) -> Result<bool, Refusal> {
        let (mut from, to) = (kept.offsets.start, kept.offsets.end.min(*end));
        while from < to {
            let page = self.checksums(pair, from..to).await?;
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
            from = page.scanned.end;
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
        let (mut from, mut attempts) = (kept.offsets.start, 0);
        while from < kept.offsets.end {
            let page = self.checksums(pair, from..kept.offsets.end).await?;
            let mut messages = Vec::new();
            for &(message, own) in &page.messages {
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
            if let Err(refusal) = self.remove_records(pair, &page, messages).await {
                attempts += 1;
                if attempts == ATTEMPTS_MAX {
                    return Err(not_yet(refusal.message));
                }
                self.mirrors.host.sleep(PAUSE).await;
                continue;
            }
            (from, attempts) = (page.scanned.end, 0);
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
