//! Lets compacted copies catch up on a full disk when borrowing is not enough, because many new
//! keys come before the records that free space. They lose old records that the source has
//! compacted away, before the newer records of these keys have arrived.
//!
//! A forced promotion finds neither value of such a key. So this begins only if the copies have
//! stopped and their sources will fit, and it removes only as much as then arrives. The freed space
//! stays in the disk's reserve, which only other borrowers may use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::Shard;
use millrace_engine::command::Superseded;
use millrace_engine::mirror::{MirrorAppend, MirrorRun};
use millrace_types::{ErrorCode, Offset, Refusal, ShardId};

use super::book::{LogCopy, LogPair};
use super::driver::LinkDriver;
use super::remote::named;
use super::removing::ChecksumPage;
use super::serving::LINK_FRAME_BYTES;
use super::state_calls::{StateCall, StateQuery};
use super::stuck::COMPACTED_AFTER;
use super::wire::{LogPosition, NamedLogs, ShardCall};
use super::{LinkRights, Mirrors};
use crate::base::refusals::not_yet;

const LOOK_EVERY: Duration = Duration::from_secs(2);

/// One attempt to let some copies catch up.
struct Swap {
    pairs: Vec<LogPair>,
    /// The copies are kept at this size.
    bytes: u64,
    /// The largest size of their sources that fits.
    source_bytes_max: u64,
    /// The copies that may still have records to remove, each with the offset of the first.
    rest: Vec<(LogPair, Offset)>,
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
            if due.values().flatten().any(|at| now >= *at) {
                let has_removed = match self.plan_swap(short.into_keys().collect()).await {
                    Some(swap) => self.run_swap(swap).await,
                    None => false,
                };
                let next = later.filter(|_| !has_removed);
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

    async fn plan_swap(&self, pairs: Vec<LogPair>) -> Option<Swap> {
        let (mut shortage, mut held, mut rest) = (0, 0, Vec::new());
        for pair in &pairs {
            held += self.held_bytes(pair).await.ok()?;
            let lacking = self.mirrors.state_query(pair.here.0, StateQuery::Shortage);
            shortage = lacking.await.ok().map(|it: u64| it.max(shortage))?;
            rest.push((pair.clone(), Offset::default()));
        }
        let (_, own) = self.sizes(&pairs).await.ok()??;
        let (fitting, loan) = (own.checked_sub(shortage)?, self.mirrors.disk_loan_bytes());
        Some(Swap {
            pairs,
            // The disk stays short, but the loan has room for an append.
            bytes: fitting + loan.saturating_sub(2 * LINK_FRAME_BYTES) / 2,
            // A source that is as full as this cluster differs by the overhead of its files.
            source_bytes_max: (fitting + loan / 2).checked_sub(held)?,
            rest,
        })
    }

    /// Ends when nothing is left to remove, or when nothing has arrived for a long time. True if it
    /// has removed anything.
    async fn run_swap(&self, mut swap: Swap) -> bool {
        let host = &self.mirrors.host;
        let (began, mut removed) = (host.now(), None);
        while host.now() < removed.unwrap_or(began) + COMPACTED_AFTER && !swap.rest.is_empty() {
            match self.remove_excess(&mut swap).await {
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
    async fn remove_excess(&self, swap: &mut Swap) -> Result<u64, Refusal> {
        let (mut excess, mut removed) = (0, 0);
        if !self.short_of_disk().is_empty()
            && let Some((source, own)) = self.sizes(&swap.pairs).await?
            && source <= swap.source_bytes_max
        {
            excess = own.saturating_sub(swap.bytes);
        }
        while removed < excess
            && let Some((pair, from)) = swap.rest.last_mut()
        {
            match self.remove_page(pair, from, excess - removed).await? {
                Some(bytes) => removed += bytes,
                None => drop(swap.rest.pop()),
            }
        }
        Ok(removed)
    }

    /// Removes about `wanted` bytes at most, and moves `from` on. `None` at the end of the copy, or
    /// of the records that every bound queue has read.
    async fn remove_page(
        &self,
        pair: &LogPair,
        from: &mut Offset,
        wanted: u64,
    ) -> Result<Option<u64>, Refusal> {
        let Some((page, all)) = self.compacted_away(pair, *from).await? else {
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
    async fn held_bytes(&self, pair: &LogPair) -> Result<u64, Refusal> {
        let none = Offset::default()..Offset::default();
        let (mut next, mut bytes) = (self.checksums(pair, none).await?.cursor, 0);
        while let Some(from) = next
            && let Some((page, held)) = self.compacted_away(pair, from).await?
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
        pair: &LogPair,
        from: Offset,
    ) -> Result<Option<(ChecksumPage, Vec<Superseded>)>, Refusal> {
        let kept = self.kept_at_source(pair, from).await?;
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

    async fn kept_at_source(&self, pair: &LogPair, from: Offset) -> Result<MirrorAppend, Refusal> {
        let mut asked = named(pair.there.0, std::slice::from_ref(pair));
        asked.logs[0].1.from = from;
        let kept: MirrorAppend = self.source.state_call(StateCall::Kept(asked)).await?;
        kept.check()?;
        let life = (self.book.borrow().logs.get(&pair.here.1)).and_then(|it| it.life);
        let is_same = (kept.source.log, Some(kept.source.life)) == (pair.there.1, life);
        match is_same && kept.from == from && kept.to >= from {
            true => Ok(kept),
            false => Err(not_yet("the partition has changed at the source")),
        }
    }
}
