//! Removes the records from a copy that its source has compacted away. The copy's own compaction
//! needs the newer records of their keys, so it cannot make space for these.
//!
//! Until those have arrived, the copy lacks the keys. So this happens only while space is short,
//! and only if it lets the partition catch up. Tombstones stay for the copy's readers, as do the
//! records that a bound queue has not read.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::command::{Command, CompactionAction, CompactionStep, Superseded};
use millrace_engine::mirror::{MirrorAppend, MirrorRun};
use millrace_records::source::RecordDigest;
use millrace_storage::Limits;
use millrace_storage::records::framed_bytes;
use millrace_types::{LogId, Offset, Refusal, ShardId};
use serde::{Deserialize, Serialize};

use super::book::LogPair;
use super::driver::LinkDriver;
use super::remote::named;
use super::serving::LINK_FRAME_BYTES;
use super::state_calls::StateCall;
use super::wire::{LogPosition, ShardCall};
use super::{Mirrors, invalid};
use crate::base::options::{STEP_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::base::refusals::not_yet;

const PAGE: Limits = Limits {
    messages_max: STEP_MESSAGES_MAX,
    bytes_max: STEP_BYTES_MAX,
};
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Size of a large append. Almost this much can be free although an append is refused.
const APPEND_BYTES: u64 = 2 * LINK_FRAME_BYTES;

/// The first messages of a range in a copy.
#[derive(Serialize, Deserialize)]
pub(super) struct ChecksumPage {
    /// As `Partition::next_compaction_step`, from before the read.
    step: (u64, u64),
    /// As `Partition::live_end`.
    pub(super) live_end: Option<Offset>,
    /// The offsets of the copy that every bound queue has read.
    released: Range<Offset>,
    /// Size of the whole copy.
    bytes: u64,
    /// The next page begins at its end.
    pub(super) scanned: Range<Offset>,
    pub(super) messages: Vec<(Superseded, RecordDigest)>,
}

/// What a comparison has covered. Another one finds nothing until this changes.
#[derive(PartialEq)]
struct Compared {
    /// Number of the source's offsets without a message.
    removed: u64,
    end: Offset,
}

impl Mirrors {
    /// Answers `ShardCall::Checksums`.
    pub(super) async fn read_checksums(
        &self,
        shard: ShardId,
        log: LogId,
        offsets: Range<Offset>,
    ) -> Result<ChecksumPage, Refusal> {
        let (cursor, scanned) = (self.lowest_cursor(log), offsets.clone());
        let look = move |it: &Shard| {
            let copy = it.partition(log).filter(|it| it.is_mirror())?;
            Some(ChecksumPage {
                step: copy.next_compaction_step(),
                live_end: copy.live_end(),
                released: copy.first()..cursor.unwrap_or(copy.end()),
                bytes: copy.bytes(),
                scanned,
                messages: Vec::new(),
            })
        };
        let found = self.ask_current(shard, look).await?;
        let mut page = found.ok_or_else(|| not_yet("it is no copy"))?;
        if offsets.is_empty() {
            return Ok(page);
        }
        let bodies = self.bodies(shard)?;
        let records = bodies.range(log, offsets.start, offsets.end, PAGE).await;
        for record in records.map_err(|error| bodies.unreadable(&error))? {
            let (offset, bytes) = (record.offset, framed_bytes(record.message.len()) as u64);
            let digest = millrace_records::digest(record.message, record.stored_at);
            let digest = digest.map_err(|error| invalid(error.to_string()))?;
            page.messages.push((Superseded { offset, bytes }, digest));
            page.scanned.end = offset.plus(1);
        }
        Ok(page)
    }

    /// Answers `StateQuery::Kept`.
    pub(super) async fn read_kept(
        &self,
        shard: ShardId,
        LogPosition { log, from, .. }: LogPosition,
        bytes_max: u64,
    ) -> Result<Option<MirrorAppend>, Refusal> {
        let now = self.time_of_day().wall;
        let look = move |it: &Shard| {
            let is_small = it.partition(log)?.bytes() <= bytes_max;
            it.mirror_facts(log, now).filter(|_| is_small)
        };
        let Some(facts) = self.ask_current(shard, look).await? else {
            return Ok(None);
        };
        let mut kept = MirrorAppend {
            source: facts.mark,
            from,
            to: facts.stable_end.max(from),
            ..MirrorAppend::default()
        };
        self.read_partition(shard, &mut kept, LINK_FRAME_BYTES)
            .await?;
        Ok(Some(kept))
    }
}

impl LinkDriver {
    pub(super) async fn follow_compaction(self: Arc<Self>) {
        let mut compared = BTreeMap::new();
        loop {
            self.mirrors.host.sleep(LOOK_EVERY).await;
            let mut before = std::mem::take(&mut compared);
            for pair in self.crowded_partitions() {
                let mut last = before.remove(&pair);
                if let Err(refusal) = self.compact_copy(&pair, &mut last).await {
                    tracing::debug!(topic = %pair.address, %refusal, "compaction is interrupted");
                }
                compared.extend(last.map(|it| (pair, it)));
            }
        }
    }

    /// The compacted partitions that share a full disk or quota.
    fn crowded_partitions(&self) -> Vec<LogPair> {
        let (view, book) = (self.mirrors.view(), self.book.borrow());
        let is_crowded = book.space_is_short_for();
        let is_compacted =
            |it: &LogPair| view.lookup(&it.address).is_some_and(|it| it.is_compacted);
        let all = book.logs.values().map(|it| &it.pair);
        let found = all.filter(|it| is_crowded(&it.address) && is_compacted(it));
        found.cloned().collect()
    }

    async fn compact_copy(
        &self,
        pair: &LogPair,
        last: &mut Option<Compared>,
    ) -> Result<(), Refusal> {
        let mut from = Offset::default();
        let own = self.checksums(pair, from..from).await?;
        let known = (self.book.borrow().logs.get(&pair.here.1)).map(|it| (it.source, it.lag()));
        let (Some((source, lag)), Some(live_end)) = (known, own.live_end) else {
            return Ok(());
        };
        // A partition cannot lose its newest message.
        let newest = Offset::new(live_end.get().saturating_sub(1));
        let present = Compared {
            removed: source.end.get().saturating_sub(source.messages),
            end: own.released.end.min(newest),
        };
        if present.removed == 0 || last.as_ref() == Some(&present) {
            return Ok(());
        }
        let mut bytes_max = match lag {
            0 => own.bytes.saturating_sub(1),
            _ => own.bytes + APPEND_BYTES,
        };
        while from < present.end {
            let Some(kept) = self.kept_at_source(pair, from, bytes_max).await? else {
                return Ok(());
            };
            let live = Vec::from_iter(kept.runs.iter().flat_map(MirrorRun::messages));
            let is_live = |at: Offset| {
                let next = live.get(live.partition_point(|it| it.end <= at));
                next.is_some_and(|it| it.contains(&at))
            };
            // Trims wait for their round.
            from = from.max(kept.source.first).max(own.released.start);
            let to = kept.to.min(present.end);
            while from < to {
                let page = self.checksums(pair, from..to).await?;
                let gone = page.messages.iter();
                let gone = gone.filter(|(it, digest)| !digest.is_tombstone && !is_live(it.offset));
                let gone = Vec::from_iter(gone.map(|it| it.0));
                self.remove_records(pair, &page, gone).await?;
                from = page.scanned.end;
            }
            (from, bytes_max) = (to, u64::MAX);
        }
        *last = Some(present);
        Ok(())
    }

    /// `None` if the source's partition is larger than `bytes_max`, or its version is too old.
    async fn kept_at_source(
        &self,
        pair: &LogPair,
        from: Offset,
        bytes_max: u64,
    ) -> Result<Option<MirrorAppend>, Refusal> {
        let mut asked = named(pair.there.0, std::slice::from_ref(pair));
        asked.logs[0].1.from = from;
        let call = StateCall::Kept(asked, bytes_max);
        let reply = self.source.state_if_known::<Option<MirrorAppend>>(call);
        let Some(kept) = reply.await?.flatten() else {
            return Ok(None);
        };
        kept.check()?;
        let life = (self.book.borrow().logs.get(&pair.here.1)).and_then(|it| it.life);
        let is_same = (kept.source.log, Some(kept.source.life)) == (pair.there.1, life);
        match is_same && kept.from == from && kept.to > from {
            true => Ok(Some(kept)),
            false => Err(not_yet("the partition has changed at the source")),
        }
    }

    pub(super) async fn checksums(
        &self,
        pair: &LogPair,
        offsets: Range<Offset>,
    ) -> Result<ChecksumPage, Refusal> {
        let call = ShardCall::Checksums(pair.here.1, offsets.start, offsets.end);
        self.mirrors.mirror_call(pair.here.0, call).await
    }

    /// Removes some messages of a page. Refused if the copy was compacted after the read.
    pub(super) async fn remove_records(
        &self,
        pair: &LogPair,
        page: &ChecksumPage,
        messages: Vec<Superseded>,
    ) -> Result<(), Refusal> {
        if messages.is_empty() {
            return Ok(());
        }
        let ((shard, partition), (revision, number)) = (pair.here, page.step);
        let scanned = page.scanned.clone();
        let step = Some(Box::new(CompactionStep {
            revision,
            number,
            action: CompactionAction::Remove { scanned, messages },
        }));
        let command = Command::Compact { partition, step };
        let order = self.mirrors.order(shard, command, Bytes::new());
        self.mirrors.soon(shard, order).await.map(drop)
    }
}
