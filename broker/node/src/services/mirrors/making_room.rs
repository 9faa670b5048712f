//! Lets compacted copies catch up on a full disk when borrowing is not enough, because many new
//! keys come before the records that free space. They lose old records that the source has
//! compacted away, before the newer records of these keys have arrived.
//!
//! A forced promotion finds neither value of such a key. So this begins only if the copies have
//! stopped and their sources will fit, and it removes only as much as then arrives. The freed space
//! stays in the disk's reserve, which only other borrowers may use.

mod source_reader;
mod space_budget;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::command::Superseded;
use millrace_engine::mirror::{COPIES_LEVEL, MirrorAppend, MirrorRun};
use millrace_types::{ErrorCode, NodeId, Offset, Refusal, ShardId};

use self::source_reader::SourceReader;
use self::space_budget::SpaceBudget;
use super::book::{LinkBook, LogCopy, LogPair};
use super::driver::LinkDriver;
use super::removing::ChecksumPage;
use super::serving::LINK_FRAME_BYTES;
use super::state_calls::StateQuery;
use super::stuck::COMPACTED_AFTER;
use super::wire::{LogPosition, NamedLogs, ShardCall};
use super::{LinkRights, Mirrors};
use crate::base::refusals::not_yet;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A plan may read all records of the source. The next one waits this many times as long.
const PAUSE_FACTOR: u32 = 10;

/// One attempt to let some copies catch up.
struct Eviction {
    pairs: BTreeMap<ShardId, Vec<LogPair>>,
    budget: SpaceBudget,
    reader: SourceReader,
    /// The copies that may still have records to remove, each with the offset of the first.
    rest: BTreeMap<ShardId, Vec<(LogPair, Offset)>>,
}

impl Mirrors {
    /// Answers `StateCall::Kept`.
    pub(super) async fn offer_kept(
        &self,
        named: NamedLogs,
        rights: &dyn LinkRights,
    ) -> Result<Bytes, Refusal> {
        let log = self.permitted(&named, rights).await?.pop();
        let log = log.ok_or_else(|| not_yet("it is deleted, or may not be browsed"))?;
        let call = ShardCall::State(StateQuery::Kept(log));
        self.encoded_mirror_call(named.shard, call).await
    }

    /// Answers `StateQuery::Kept`.
    pub(super) async fn read_kept(
        &self,
        shard: ShardId,
        LogPosition { log, from, .. }: LogPosition,
    ) -> Result<MirrorAppend, Refusal> {
        let now = self.time_of_day().wall;
        let facts = self.ask_current(shard, move |it: &Shard| it.mirror_facts(log, now));
        let facts = facts.await?.filter(|it| !it.is_queue);
        let facts = facts.ok_or_else(|| not_yet("it is no partition"))?;
        let mut kept = MirrorAppend {
            source: facts.mark,
            from,
            to: facts.stable_end.max(from),
            ..MirrorAppend::default()
        };
        self.read_partition(shard, &mut kept, LINK_FRAME_BYTES)
            .await?;
        Ok(kept)
    }
}

impl LinkDriver {
    pub(super) async fn make_room(self: Arc<Self>) {
        // When each copy is due at its end. `None` if records were removed in vain there.
        let (host, mut due) = (&self.mirrors.host, BTreeMap::new());
        loop {
            host.sleep(LOOK_EVERY).await;
            let (now, before, short) = (host.now(), due, self.short_of_disk());
            let later = Some(now + COMPACTED_AFTER);
            due = BTreeMap::from_iter(short.iter().map(|(pair, end)| {
                let place = (pair.here.1, *end);
                (place, before.get(&place).copied().unwrap_or(later))
            }));
            let is_due = due.values().flatten().any(|at| now >= *at);
            if is_due && self.mirrors.has_level(COPIES_LEVEL) {
                let plan = Box::pin(self.plan_eviction(short.into_keys().collect())).await;
                let pause = host.now().saturating_duration_since(now) * PAUSE_FACTOR;
                let has_removed = match plan {
                    Some(eviction) => Box::pin(self.evict(eviction)).await,
                    None => false,
                };
                let next = (!has_removed).then_some(now + COMPACTED_AFTER + pause);
                due.values_mut().for_each(|at| *at = at.and(next));
            }
        }
    }

    /// The compacted copies that a full disk refuses, each with its end.
    fn short_of_disk(&self) -> BTreeMap<LogPair, Offset> {
        let book = self.book.borrow();
        let is_short = |it: &&LogCopy| matches!(it.refused, Some((ErrorCode::DiskFull, _)));
        let short = book.logs.values().filter(is_short);
        let short = short.filter(|it| self.is_compacted(&it.pair));
        short.map(|it| (it.pair.clone(), it.end)).collect()
    }

    async fn plan_eviction(&self, short: Vec<LogPair>) -> Option<Eviction> {
        let mut plan = Eviction {
            pairs: BTreeMap::new(),
            budget: SpaceBudget::default(),
            reader: SourceReader::open(self).await.ok()?,
            rest: BTreeMap::new(),
        };
        let opened = self.mirrors.host.now();
        plan.budget.loan = self.mirrors.disk_loan_bytes();
        let bytes_max = self.own_bytes(&short).await.ok()? + plan.budget.loan;
        for pair in &short {
            let (shard, held) = (pair.here.0, self.held_bytes(&mut plan.reader, pair).await);
            plan.budget.shards.entry(shard).or_default().held += held.ok()?;
            plan.pairs.entry(shard).or_default().push(pair.clone());
            let rest = plan.rest.entry(shard).or_default();
            rest.push((pair.clone(), Offset::default()));
        }
        for (shard, pairs) in &plan.pairs {
            if self.sizes(pairs).await.ok()?.is_none() {
                let source = plan.reader.measure(self, pairs, bytes_max).await.ok()?;
                plan.budget.shards.get_mut(shard)?.source = source;
            }
        }
        if self.source.is_kafka() {
            // Kafka may have been restored since the last refusal. Each new one follows a check.
            let checked = self.await_book(|book: &LinkBook| {
                let mut copies = short.iter().map(|it| book.logs.get(&it.here.1));
                copies.all(|it| it.is_some_and(|it| it.is_refused_after(opened)))
            });
            self.mirrors.host.within(COMPACTED_AFTER, checked).await?;
        }
        for (shard, pairs) in &plan.pairs {
            plan.budget.shards.get_mut(shard)?.at_start = self.own_bytes(pairs).await.ok()?;
            let asked = self.mirrors.state_query(*shard, StateQuery::Shortage);
            let voters: Vec<(NodeId, u64)> = asked.await.ok()?;
            for (node, lacking) in voters {
                let disk = plan.budget.disks.entry(node).or_default();
                disk.lacking = disk.lacking.max(lacking);
                disk.shards.insert(*shard);
            }
        }
        Some(plan)
    }

    /// Ends when nothing is left to remove, or when nothing has arrived for a long time. True if it
    /// has removed anything.
    async fn evict(&self, mut plan: Eviction) -> bool {
        let host = &self.mirrors.host;
        let (began, mut removed) = (host.now(), None);
        while host.now() < removed.unwrap_or(began) + COMPACTED_AFTER && !plan.rest.is_empty() {
            match self.remove_excess(&mut plan).await {
                Ok(0) => {}
                Ok(bytes) => {
                    let link = &self.source.link.name;
                    tracing::warn!(%link, bytes, "old values have made room on a full disk");
                    removed = Some(host.now());
                }
                Err(refusal) => tracing::debug!(%refusal, "making room is interrupted"),
            }
            host.sleep(LOOK_EVERY).await;
        }
        removed.is_some()
    }

    /// Returns the number of bytes that it has removed.
    async fn remove_excess(&self, plan: &mut Eviction) -> Result<u64, Refusal> {
        if self.short_of_disk().is_empty() {
            return Ok(0);
        }
        for (shard, pairs) in &plan.pairs {
            let bytes = plan.budget.shards.entry(*shard).or_default();
            match self.sizes(pairs).await? {
                Some(sizes) => (bytes.source, bytes.present) = sizes,
                None => bytes.present = self.own_bytes(pairs).await?,
            }
        }
        let mut removed = 0;
        for (shard, rest) in &mut plan.rest {
            while let wanted @ 1.. = plan.budget.excess(*shard)
                && let Some((pair, from)) = rest.last_mut()
            {
                let Some(gone) = self
                    .remove_page(&mut plan.reader, pair, from, wanted)
                    .await?
                else {
                    rest.pop();
                    continue;
                };
                let bytes = plan.budget.shards.entry(*shard).or_default();
                bytes.present = bytes.present.saturating_sub(gone);
                removed += gone;
            }
        }
        plan.rest.retain(|_, it| !it.is_empty());
        Ok(removed)
    }

    /// Removes about `wanted` bytes at most, and moves `from` on. `None` at the end of the copy, or
    /// of the records that every bound queue has read.
    async fn remove_page(
        &self,
        reader: &mut SourceReader,
        pair: &LogPair,
        from: &mut Offset,
        wanted: u64,
    ) -> Result<Option<u64>, Refusal> {
        let Some((page, all)) = self.compacted_away(reader, pair, *from).await? else {
            return Ok(None);
        };
        let mut end = page
            .scanned
            .end
            .min(page.cursor.unwrap_or(page.scanned.end));
        let (mut gone, mut bytes) = (Vec::new(), 0);
        for message in all {
            if message.offset >= end || bytes >= wanted {
                end = end.min(message.offset);
                break;
            }
            bytes += message.bytes;
            gone.push(message);
        }
        self.remove_records(pair, &page, gone).await?;
        Ok((std::mem::replace(from, end) < end).then_some(bytes))
    }

    /// The size of the records that would go if no bound queue held on to them.
    async fn held_bytes(&self, reader: &mut SourceReader, pair: &LogPair) -> Result<u64, Refusal> {
        let none = Offset::default()..Offset::default();
        let (mut next, mut bytes) = (self.checksums(pair, none).await?.cursor, 0);
        while let Some(from) = next
            && let Some((page, held)) = self.compacted_away(reader, pair, from).await?
        {
            bytes += held.iter().map(|it| it.bytes).sum::<u64>();
            next = Some(page.scanned.end);
        }
        Ok(bytes)
    }

    /// The next page of a copy, and its records that the source lacks. Tombstones stay for the
    /// copy's readers. `None` at its end.
    async fn compacted_away(
        &self,
        reader: &mut SourceReader,
        pair: &LogPair,
        from: Offset,
    ) -> Result<Option<(ChecksumPage, Vec<Superseded>)>, Refusal> {
        let kept = reader.kept(self, pair, from).await?;
        // Trims wait for their round.
        let start = kept.source.first.clamp(from, kept.to);
        let page = self.checksums(pair, start..kept.to).await?;
        // A partition cannot lose its newest message.
        let is_followed = |at: Offset| page.live_end.is_some_and(|end| at.plus(1) < end);
        let live = Vec::from_iter(kept.runs.iter().flat_map(MirrorRun::messages));
        let is_live = |at: Offset| {
            let run = live.get(live.partition_point(|it| it.end <= at));
            run.is_some_and(|it| it.contains(&at))
        };
        let values = page.messages.iter().filter(|it| !it.1.is_tombstone);
        let gone = values.filter(|it| is_followed(it.0.offset) && !is_live(it.0.offset));
        let gone = Vec::from_iter(gone.map(|it| it.0));
        Ok((start < kept.to && is_followed(start)).then_some((page, gone)))
    }
}
