//! Finds a source that runs on an old copy of its disks without knowing it. It gives offsets a
//! second time, so below the end of a mirror it has messages that the mirror never got.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::try_join_all;
use millrace_engine::mirror::{
    COPIES_LEVEL, DelayFacts, DelayKey, MirrorAppend, MirrorChange, MirrorFacts, MirrorFault,
    Promotion, SourceMark,
};
use millrace_engine::{BrowseCursor, PageSize, ReadOrder, Shard};
use millrace_storage::Limits;
use millrace_types::{LogId, Offset, Refusal, ShardId, Wall};

use super::Mirrors;
use super::book::LogPair;
use super::driver::LinkDriver;
use super::remote::{FactsByLog, RemoteSource, named, sliced};
use super::wire::{LogPosition, NewestMessage, ShardCall, SourceCall};

/// More offsets than a source gives between two comparisons.
pub(super) const OUT_OF_REACH: u64 = 1 << 40;
/// Each log of a call can cost a read from the disk.
const LOGS_MAX: usize = 32;
/// A further look is needed only if consumers or compaction have removed the message meanwhile.
const LOOKS_MAX: usize = 4;
const TAIL: PageSize = PageSize {
    messages: 16,
    bytes: 64 << 10,
};

/// A mirror, and the offset below which it is compared with its source.
type Probe<'a> = (&'a LogPair, &'a MirrorFacts, Offset);

impl LinkDriver {
    /// The logs that were not compared since the source last failed to answer.
    pub(super) fn unchecked(&self, pairs: &[LogPair]) -> Vec<LogPair> {
        let book = self.book.borrow();
        let is_checked = |it: &LogPair| book.logs.get(&it.here.1).is_some_and(|it| it.is_checked);
        Vec::from_iter(pairs.iter().filter(|it| !is_checked(it)).cloned())
    }

    /// Refuses if the source of a log is rolled back. Comes between reading what the source has
    /// removed and removing it here. Returns the mirrors whose shards have not answered.
    pub(super) async fn check_sources(
        &self,
        pairs: &[LogPair],
    ) -> Result<BTreeSet<LogId>, Refusal> {
        let (here, mut silent) = (self.mirrors.own_facts(pairs).await, BTreeSet::new());
        let rolled_back = self.source.rolled_back(pairs, &here).await?;
        if let Some(pair) = pairs.iter().find(|it| rolled_back.contains(&it.here.1)) {
            self.note(pair, |it| it.is_checked = false);
            self.doubt.notify_one();
            return Err(MirrorFault::SourceReplaced.refusal(&pair.address));
        }
        for pair in pairs {
            match here.contains_key(&pair.here.1) {
                true => self.note(pair, |it| it.is_checked = true),
                false => drop(silent.insert(pair.here.1)),
            }
        }
        Ok(silent)
    }
}

impl RemoteSource {
    /// Returns the mirrors whose sources have gone back, and stops them for good. Finds none while
    /// a cluster is below `COPIES_LEVEL`.
    pub(super) async fn rolled_back(
        &self,
        pairs: &[LogPair],
        here: &FactsByLog,
    ) -> Result<BTreeSet<LogId>, Refusal> {
        let mut shards = Vec::new();
        if self.mirrors.has_level(COPIES_LEVEL) && !self.is_kafka() {
            for (shard, pairs) in sliced(pairs, |it| it.there.0) {
                shards.push(self.rolled_back_in(shard, pairs, here));
            }
        }
        Ok(try_join_all(shards).await?.into_iter().flatten().collect())
    }

    async fn rolled_back_in(
        &self,
        shard: ShardId,
        pairs: Vec<LogPair>,
        here: &FactsByLog,
    ) -> Result<BTreeSet<LogId>, Refusal> {
        let used = Vec::from_iter(pairs.iter().filter_map(|pair| {
            let own = here.get(&pair.here.1)?;
            (own.followed.is_some() && !own.is_unused).then_some((pair, own, own.end))
        }));
        let mut found = BTreeSet::new();
        for some in used.chunks(LOGS_MAX) {
            let mut probes = some.to_vec();
            for _ in 0..LOOKS_MAX {
                if !probes.is_empty() {
                    probes = self.look(shard, &probes, &mut found).await?;
                }
            }
        }
        Ok(found)
    }

    /// Compares the newest messages of both sides. Returns the probes that have to look lower.
    async fn look<'a>(
        &self,
        shard: ShardId,
        probes: &[Probe<'a>],
        found: &mut BTreeSet<LogId>,
    ) -> Result<Vec<Probe<'a>>, Refusal> {
        // The mirror comes first: what it has removed, a sound source has removed before.
        let here = self.mirrors.own_newest(probes).await?;
        let (there, mut lower) = (self.newest(shard, probes).await?, Vec::new());
        for &(pair, own, below) in probes {
            let source = (there.iter())
                .find(|it| (it.mark.log, Some(it.mark.life)) == (pair.there.1, own.followed));
            let Some((source, copy)) = source.zip(here.get(&pair.here.1)) else {
                continue;
            };
            let has_gone_back = match source.message {
                _ if source.end < own.end => true,
                Some((offset, at)) if offset < below && source.message != copy.message => {
                    if offset.plus(1) < below {
                        lower.push((pair, own, offset.plus(1)));
                        continue;
                    }
                    // In a failback, the source got its older records from the log here, which may
                    // have removed them since.
                    let is_removed = copy.message.is_none_or(|it| it.0 != offset);
                    let is_returned = is_removed
                        && (source.mark.former.as_ref())
                            .is_some_and(|it| it.log == pair.here.1 && offset < it.end);
                    own.is_queue || !(is_returned || may_have_had(copy, (offset, at)))
                }
                _ => false,
            };
            if has_gone_back {
                self.skip_ahead(pair, own, &source.mark, source.end).await?;
                found.insert(pair.here.1);
            }
        }
        Ok(lower)
    }

    async fn newest(
        &self,
        shard: ShardId,
        probes: &[Probe<'_>],
    ) -> Result<Vec<NewestMessage>, Refusal> {
        let mut asked = named(shard, &Vec::from_iter(probes.iter().map(|it| it.0.clone())));
        for ((_, position), probe) in asked.logs.iter_mut().zip(probes) {
            position.from = probe.2;
        }
        let there = self.call_if_known(SourceCall::Newest(asked)).await?;
        Ok(there.unwrap_or_default())
    }

    /// The facts of the source's logs. In a failback, a log there may not have noticed a rollback
    /// of the one here, before or after its promotion. Then its former end is moved as `skip_ahead`
    /// would have moved it, so that `was_rolled_back` is true.
    pub(super) async fn checked_facts(
        &self,
        pairs: &[LogPair],
        here: &FactsByLog,
    ) -> Result<FactsByLog, Refusal> {
        let mut there = self.facts(pairs).await?;
        if !self.mirrors.has_level(COPIES_LEVEL) {
            return Ok(there);
        }
        let view = self.mirrors.view();
        let topology = view.topology()?;
        for (shard, pairs) in sliced(pairs, |it| it.there.0) {
            let probes = Vec::from_iter(pairs.iter().filter_map(|pair| {
                let own = here.get(&pair.here.1)?;
                let copy = there.get(&pair.there.1)?.mark.former.as_ref()?;
                let may_differ = match copy.promotion {
                    // A queue is diverged anyway.
                    Promotion::Forced => !own.is_queue,
                    // Old disks lack the handover. The role is no sign, since a discard sets it.
                    Promotion::Planned => {
                        own.role.mirror().is_none() && topology.handover(&pair.address).is_none()
                    }
                };
                let is_open = may_differ && own.followed.is_none() && copy.log == pair.here.1;
                is_open.then_some((pair, own, copy.end))
            }));
            for some in probes.chunks(LOGS_MAX) {
                let found = Box::pin(self.with_other_messages(shard, some, &there)).await?;
                for log in found {
                    if let Some(copy) = there.get_mut(&log).and_then(|it| it.mark.former.as_mut()) {
                        copy.end = copy.end.plus(2 * OUT_OF_REACH);
                    }
                }
            }
        }
        Ok(there)
    }

    /// The source's logs whose newest message shows that this cluster has another history.
    async fn with_other_messages(
        &self,
        shard: ShardId,
        probes: &[Probe<'_>],
        facts: &FactsByLog,
    ) -> Result<Vec<LogId>, Refusal> {
        let here = self.mirrors.own_newest(probes).await?;
        let there = self.newest(shard, probes).await?;
        let found = probes.iter().filter_map(|&(pair, own, _)| {
            let newest = here.get(&pair.here.1)?.message;
            let source = there.iter().find(|it| it.mark.log == pair.there.1)?;
            let role = facts.get(&pair.there.1)?.role.source.as_ref()?;
            let differs = match (newest, source.message) {
                (Some(old), Some(new)) if old.0 == new.0 => old.1 != new.1,
                // Both were equal at a planned promotion, and only the source has served since.
                _ if role.promoted != Some(Promotion::Planned) => false,
                (old, new) => {
                    old.is_some_and(|it| it.1 > role.since) || (own.is_queue && old < new)
                }
            };
            differs.then_some(pair.there.1)
        });
        Ok(found.collect())
    }

    /// The offset after the source's last record that the copy has had too, found by bisection.
    /// Below it, they have the same history.
    pub(super) async fn last_shared(
        &self,
        pair: &LogPair,
        own: &MirrorFacts,
    ) -> Result<Offset, Refusal> {
        let (mut shared, mut open) = (Offset::default(), Offset::default()..own.end);
        let mut below = open.end;
        while !open.is_empty() {
            let there = self.newest(pair.there.0, &[(pair, own, below)]).await?;
            let Some(there) = there.first() else { break };
            match there
                .message
                .filter(|it| (open.start..below).contains(&it.0))
            {
                Some((offset, at)) => {
                    let probe = [(pair, own, offset.plus(1))];
                    let here = self.mirrors.own_newest(&probe).await?;
                    match here.values().any(|it| may_have_had(it, (offset, at))) {
                        true => (shared, open.start) = (offset.plus(1), below),
                        false => open.end = offset,
                    }
                }
                None => open.start = below,
            }
            below = open.start.plus(open.start.until(open.end).div_ceil(2));
        }
        Ok(shared)
    }

    /// Makes a mirror skip so far that its source never reaches it, so the fault is remembered.
    pub(super) async fn skip_ahead(
        &self,
        pair: &LogPair,
        own: &MirrorFacts,
        source: &SourceMark,
        source_end: Offset,
    ) -> Result<(), Refusal> {
        if source_end.until(own.end) >= OUT_OF_REACH {
            return Ok(());
        }
        let (from, to) = (own.end, own.end.max(source_end).plus(2 * OUT_OF_REACH));
        let skip = MirrorChange::Append(MirrorAppend {
            log: pair.here.1,
            epoch: own.role.mirror().map_or(0, |it| it.epoch),
            // What the source has removed since may be other messages than those here.
            source: SourceMark {
                first: Offset::default(),
                tombstones: own.tombstones_seen,
                ..source.clone()
            },
            from,
            to,
            skips: Vec::from_iter(Some(from..to)),
            runs: Vec::new(),
        });
        let (mirrors, shard) = (&self.mirrors, pair.here.0);
        let order = || mirrors.order(shard, skip.clone().into(), Bytes::new());
        let ordered = mirrors.soon(shard, mirrors.awaiting_leader(order));
        ordered.await.map(drop)
    }

    /// True if a delayed message waits at the source below `end`, and this cluster has no copy.
    pub(super) async fn lacks_delayed(
        &self,
        there: &DelayFacts,
        end: Offset,
    ) -> Result<bool, Refusal> {
        if !self.mirrors.has_level(COPIES_LEVEL) {
            return Ok(false);
        }
        let (exchange, source) = (there.exchange.clone(), there.source.clone());
        let call = SourceCall::NewestDelayed(source.shard, exchange.clone(), end);
        let Some(key) = self
            .call_if_known::<Option<DelayKey>>(call)
            .await?
            .flatten()
        else {
            return Ok(false);
        };
        let home = self.mirrors.delay_home(&exchange);
        let call = ShardCall::HasCopy(exchange, source, key);
        Ok(!self.mirrors.mirror_call::<bool>(home, call).await?)
    }
}

/// As `MirrorFacts::check_source`. A log that was rolled back before its copy was promoted has
/// given offsets twice, so its own history may begin anywhere.
pub(super) fn check_history(
    own: &MirrorFacts,
    source: &SourceMark,
    own_cluster: &str,
) -> Result<(), MirrorFault> {
    match own.check_source(source, own_cluster) {
        Err(MirrorFault::Diverged(_)) if was_rolled_back(own, source, own_cluster) => {
            Err(MirrorFault::Diverged(Offset::default()))
        }
        checked => checked,
    }
}

/// True if the source is a promoted copy of this log, which has gone back since it was copied.
pub(super) fn was_rolled_back(own: &MirrorFacts, source: &SourceMark, own_cluster: &str) -> bool {
    source.former.as_ref().is_some_and(|copy| {
        // A later restore takes the log past the offsets that its copy has skipped.
        let has_skipped = Offset::new(copy.life).until(copy.end) >= OUT_OF_REACH;
        copy.cluster == own_cluster
            && copy.log == own.mark.log
            && (copy.end > own.end || (has_skipped && copy.life != own.mark.life))
    })
}

impl Mirrors {
    async fn own_newest(
        &self,
        probes: &[Probe<'_>],
    ) -> Result<BTreeMap<LogId, NewestMessage>, Refusal> {
        let mut by_shard = BTreeMap::<ShardId, Vec<LogPosition>>::new();
        for &(pair, _, from) in probes {
            by_shard.entry(pair.here.0).or_default().push(LogPosition {
                from,
                ..LogPosition::start(pair.here.1)
            });
        }
        let mut all = BTreeMap::new();
        for (shard, logs) in by_shard {
            let some: Vec<NewestMessage> = self.mirror_call(shard, ShardCall::Newest(logs)).await?;
            all.extend(some.into_iter().map(|it| (it.mark.log, it)));
        }
        Ok(all)
    }

    /// Answers `ShardCall::Newest`. Leaves out a log that is gone, or cannot be read.
    pub(super) async fn read_newest(
        &self,
        shard: ShardId,
        mut logs: Vec<LogPosition>,
    ) -> Result<Vec<NewestMessage>, Refusal> {
        logs.truncate(LOGS_MAX);
        let now = self.time_of_day().wall;
        let look = move |it: &Shard| Vec::from_iter(logs.iter().filter_map(|of| tail(it, of, now)));
        let (tails, bodies) = (self.ask_current(shard, look).await?, self.bodies(shard)?);
        let limits = Limits {
            messages_max: TAIL.messages,
            bytes_max: TAIL.bytes,
        };
        let mut all = Vec::new();
        'logs: for (mut newest, mut from, end) in tails {
            while from < end {
                let Ok(records) = bodies.range(newest.mark.log, from, end, limits).await else {
                    continue 'logs;
                };
                let last = records.last().map(|it| (it.offset, it.stored_at));
                from = last.map_or(end, |it| it.0.plus(1));
                newest.message = last.or(newest.message);
            }
            all.push(newest);
        }
        all.retain(|_| !bodies.is_replaced());
        Ok(all)
    }
}

/// Takes the newest record of a copy up to that of its source. The copy may have compacted or
/// trimmed the latter, but then it is not newer than all that was copied.
fn may_have_had(copy: &NewestMessage, (offset, at): (Offset, Wall)) -> bool {
    let same_offset = copy.message.filter(|it| it.0 == offset);
    same_offset.map_or(at <= copy.copied_until, |it| it.1 == at)
}

/// What is known without the disk, and from where to where the newest message is looked for.
fn tail(shard: &Shard, of: &LogPosition, now: Wall) -> Option<(NewestMessage, Offset, Offset)> {
    let facts = shard.mirror_facts(of.log, now)?;
    let below = of.from.min(facts.stable_end);
    let offsets = facts.mark.first.min(below)..below;
    let (from, end) = match shard.queue(of.log) {
        Some(queue) => {
            let order = ReadOrder::NewestFirst;
            let times = Wall::default()..Wall::from_millis(u64::MAX);
            let page = queue.browse(&mut BrowseCursor { offsets, order }, &times, TAIL);
            (page.first()).map_or((below, below), |it| (it.offset, it.offset.plus(1)))
        }
        None => (shard.partition(of.log)?.last_page(offsets, TAIL), below),
    };
    let last = Offset::new(of.from.get().saturating_sub(1))..of.from;
    let copied_until = match shard.partition(of.log) {
        Some(partition) if !partition.skips_within(last).is_empty() => Wall::default(),
        _ => shard.stored_time(of.log, Wall::default()),
    };
    let newest = NewestMessage {
        mark: facts.mark,
        end: facts.end,
        message: None,
        copied_until,
    };
    Some((newest, from, end))
}
