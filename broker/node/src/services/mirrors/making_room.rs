//! Lets compacted copies catch up on a full disk when borrowing is not enough, because many new
//! keys come before the records that free space. They lose old records that the source has
//! compacted away, before the newer records of these keys have arrived.
//!
//! A forced promotion finds neither value of such a key. So this begins only if the copies have
//! stopped and their sources will fit, and it removes only as much as then arrives. The freed space
//! stays in the disk's reserve, which nothing else may use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millrace_engine::Shard;
use millrace_engine::mirror::{MirrorAppend, MirrorRun};
use millrace_types::{Offset, Refusal, ShardId};

use super::Mirrors;
use super::book::LogPair;
use super::driver::LinkDriver;
use super::remote::named;
use super::serving::LINK_FRAME_BYTES;
use super::state_calls::StateCall;
use super::stuck::COMPACTED_AFTER;
use super::wire::LogPosition;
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
        let (host, mut ends) = (&self.mirrors.host, BTreeMap::new());
        loop {
            host.sleep(LOOK_EVERY).await;
            let (now, before, short) = (host.now(), ends, self.short_of_disk());
            ends = BTreeMap::from_iter(short.iter().map(|(pair, end, _)| {
                let place = (pair.here.1, *end);
                (place, before.get(&place).copied().unwrap_or(now))
            }));
            if ends.values().any(|since| now >= *since + COMPACTED_AFTER) {
                if let Some(swap) = self.plan_swap(short).await {
                    self.run_swap(swap).await;
                }
                ends.clear();
            }
        }
    }

    /// The compacted copies that a full disk refuses, each with its end and the missing bytes.
    fn short_of_disk(&self) -> Vec<(LogPair, Offset, u64)> {
        let book = self.book.borrow();
        let short = book.logs.values().filter(|it| it.disk_shortage > 0);
        let short = short.filter(|it| it.refused.is_some() && self.is_compacted(&it.pair));
        Vec::from_iter(short.map(|it| (it.pair.clone(), it.end, it.disk_shortage)))
    }

    async fn plan_swap(&self, short: Vec<(LogPair, Offset, u64)>) -> Option<Swap> {
        let shortage = short.iter().map(|it| it.2).max()?;
        let pairs = Vec::from_iter(short.into_iter().map(|it| it.0));
        let (_, own) = self.sizes(&pairs).await.ok()??;
        let (fitting, loan) = (own.checked_sub(shortage)?, self.mirrors.disk_loan_bytes());
        Some(Swap {
            rest: Vec::from_iter(pairs.iter().map(|it| (it.clone(), Offset::default()))),
            pairs,
            // The disk stays short, but the loan has room for an append.
            bytes: fitting + loan.saturating_sub(2 * LINK_FRAME_BYTES) / 2,
            // A source that is as full as this cluster differs by the overhead of its files.
            source_bytes_max: fitting + loan / 2,
        })
    }

    /// Ends when nothing is left to remove, or when nothing has arrived for a long time.
    async fn run_swap(&self, mut swap: Swap) {
        let host = &self.mirrors.host;
        let mut until = host.now() + COMPACTED_AFTER;
        while host.now() < until && !swap.rest.is_empty() {
            match self.remove_excess(&mut swap).await {
                Ok(0) => {}
                Ok(bytes) => {
                    let link = &self.source.link.name;
                    tracing::warn!(%link, bytes, "old values have made room on a full disk");
                    until = host.now() + COMPACTED_AFTER;
                }
                Err(refusal) => tracing::debug!(%refusal, "making room is interrupted"),
            }
            host.sleep(LOOK_EVERY).await;
        }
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

    /// Removes about `wanted` bytes at most, and moves `from` on. `None` at the end of the copy.
    /// Tombstones stay for its readers, as do the records that a bound queue has not read.
    async fn remove_page(
        &self,
        pair: &LogPair,
        from: &mut Offset,
        wanted: u64,
    ) -> Result<Option<u64>, Refusal> {
        let kept = self.kept_at_source(pair, *from).await?;
        // Trims wait for their round.
        let start = kept.source.first.clamp(*from, kept.to);
        let page = self.checksums(pair, start..kept.to).await?;
        // A partition cannot lose its newest message.
        let newest = Offset::new(page.live_end.map_or(0, |it| it.get().saturating_sub(1)));
        let end = page.cursor.map_or(newest, |it| it.min(newest));
        if start >= end || kept.to == *from {
            return Ok(None);
        }
        let live = Vec::from_iter(kept.runs.iter().flat_map(MirrorRun::messages));
        let (mut gone, mut bytes, mut next) = (Vec::new(), 0, page.scanned.end.min(end));
        for (message, digest) in &page.messages {
            let at = message.offset;
            if at >= end || bytes >= wanted {
                next = at.min(end);
                break;
            }
            let run = live.get(live.partition_point(|it| it.end <= at));
            if !digest.is_tombstone && !run.is_some_and(|it| it.contains(&at)) {
                bytes += message.bytes;
                gone.push(*message);
            }
        }
        self.remove_records(pair, &page, gone).await?;
        *from = next;
        Ok(Some(bytes))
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
