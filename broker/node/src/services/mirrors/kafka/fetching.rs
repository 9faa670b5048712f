//! Copies the partitions that one broker of Kafka leads. The next fetch is under way while the last
//! one is stored, so at most two responses are in memory. A partition that fails rests for a
//! second, and goes on at the end that its mirror really has, if Kafka still has the same record
//! before it.

use std::ops::Range;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use millrace_engine::mirror::MirrorAppend;
use millrace_records::source::{KafkaChecksums, KafkaFetch, KafkaPosition, KafkaTrail};
use millrace_records::{BatchError, FetchedPartition, Mirroring, unpacked_bytes_max};
use millrace_types::{LogId, Offset, Refusal};

use super::sweeping::UnconfirmedTail;
use super::{position, truncated_at};
use crate::base::refusals::draining;
use crate::services::mirrors::book::{LogCopy, LogPair};
use crate::services::mirrors::driver::{LinkDriver, PAUSE};
use crate::services::mirrors::invalid;
use crate::services::mirrors::pulling::UNPACKING_PARTS;
use crate::services::mirrors::remote::RemoteSource;
use crate::services::mirrors::wire::{LogChunk, LogSize};

/// How long a broker holds a fetch for which it has nothing.
const FETCH_WAIT: Duration = Duration::from_millis(500);
const REST: Duration = Duration::from_secs(1);
/// The pause after a response without news, should a broker not hold it.
const IDLE: Duration = Duration::from_millis(10);
const THROTTLE_MAX: Duration = Duration::from_secs(60);
/// After this, a partition whose records do not come although it has its turn is believed empty.
const STARVED_MAX: Duration = Duration::from_secs(10);
/// What exceeds this in the unpacked records of one response is fetched again.
const CONVERTED_BYTES_MAX: usize = 16 << 20;

/// One partition, as far as it has been fetched.
struct FetchCursor {
    pair: LogPair,
    /// `None` while it rests.
    position: Option<KafkaPosition>,
    reading: KafkaReading,
    tail: UnconfirmedTail,
    rests_until: Instant,
    /// The source's first offset, as the mirror was told; `None` before its first append.
    first: Option<Offset>,
    starved_since: Option<Instant>,
    had_records: bool,
}

/// What the next fetch of a partition is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KafkaReading {
    /// It begins with the last record of the copy, which has to be the same.
    Checking,
    /// Kafka has compacted that record. It reads from this offset to Kafka's end.
    Confirming(Offset),
    Copying,
    /// It reads again from this offset, up to the end of the copy.
    Sweeping(Offset),
}

/// What has been fetched of one partition.
#[derive(Default)]
struct PartitionNews {
    /// What Kafka still has of copied offsets, and the end of the copy.
    kept: Option<(KafkaChecksums, Offset)>,
    chunks: Vec<LogChunk>,
    /// True if Kafka has another record before the end of the copy.
    differs: bool,
    /// True if Kafka has no record there.
    is_unconfirmed: bool,
    /// True if Kafka's stable end is reached.
    is_complete: bool,
}

impl PartitionNews {
    fn bytes(&self) -> usize {
        let kept = self.kept.iter().map(|it| size_of_val(&it.0.records[..]));
        kept.chain(self.chunks.iter().map(|it| it.body.len())).sum()
    }
}

impl FetchCursor {
    fn asked(&self) -> Option<KafkaPosition> {
        let mut asked = self.position.clone()?;
        match self.reading {
            KafkaReading::Checking => asked.offset = before(asked.offset),
            KafkaReading::Copying => {}
            KafkaReading::Confirming(from) | KafkaReading::Sweeping(from) => {
                (asked.offset, asked.trail.epoch) = (from, None);
            }
        }
        Some(asked)
    }

    /// True if there is a record to check.
    fn begin_check(&mut self) -> bool {
        let trail = self.position.as_ref().map(|it| it.trail);
        let is_due =
            self.reading == KafkaReading::Copying && trail.is_some_and(|it| it.checksum.is_some());
        if is_due {
            self.reading = KafkaReading::Checking;
        }
        is_due
    }
}

impl LinkDriver {
    pub(in crate::services::mirrors) async fn fetch_from_kafka(&self, pairs: Vec<LogPair>) {
        let host = &self.mirrors.host;
        let mut cursors = Vec::from_iter(pairs.into_iter().map(|pair| FetchCursor {
            pair,
            position: None,
            reading: KafkaReading::Copying,
            tail: UnconfirmedTail::default(),
            rests_until: host.now(),
            first: None,
            starved_since: None,
            had_records: false,
        }));
        let mut fetched = Vec::<(LogPair, PartitionNews)>::new();
        loop {
            self.resume(&mut cursors).await;
            let mut stores = Vec::new();
            for (pair, news) in fetched {
                stores.push(self.store_news(pair, news));
            }
            let (failed, next) = join(join_all(stores), self.fetch_next(&mut cursors)).await;
            fetched = next;
            for log in failed.into_iter().flatten() {
                fetched.retain(|it| it.0.here.1 != log);
                for cursor in cursors.iter_mut().filter(|it| it.pair.here.1 == log) {
                    (cursor.position, cursor.rests_until) = (None, host.now() + REST);
                }
            }
            // A broker fills its response in the order of the request.
            cursors.sort_by_key(|it| it.had_records);
        }
    }

    /// Returns the mirror's log if it has failed.
    async fn store_news(&self, pair: LogPair, news: PartitionNews) -> Option<LogId> {
        if let Some((kept, end)) = &news.kept
            && let Err(refusal) = Box::pin(self.sweep(&pair, kept, *end)).await
        {
            let now = self.mirrors.host.now();
            self.note(&pair, |it| it.note_refusal(refusal, now));
            return Some(pair.here.1);
        }
        self.store_all(&pair, news.chunks).await
    }

    /// Gives positions to the partitions that have rested.
    async fn resume(&self, cursors: &mut [FetchCursor]) {
        let now = self.mirrors.host.now();
        let is_due = move |it: &FetchCursor| it.position.is_none() && it.rests_until <= now;
        let due = Vec::from_iter(
            cursors
                .iter()
                .filter(|it| is_due(it))
                .map(|it| it.pair.clone()),
        );
        let (facts, epoch) = (self.mirrors.own_facts(&due).await, self.source.link.epoch);
        for cursor in cursors.iter_mut().filter(|it| is_due(it)) {
            let own = facts.get(&cursor.pair.here.1);
            match own.filter(|it| it.role.mirror().is_some_and(|it| it.epoch == epoch)) {
                Some(own) if truncated_at(own).is_some() => self.rest(cursor, "it was truncated"),
                Some(own) => {
                    self.note(&cursor.pair, |it| {
                        (it.end, it.life, it.lost) = (own.end, own.followed, own.lost);
                    });
                    cursor.position = Some(position(&cursor.pair, own));
                    cursor.first = own.followed.map(|_| own.mark.first);
                    cursor.reading = KafkaReading::Copying;
                    cursor.begin_check();
                }
                None => {
                    let why = format!("shard {} is not ready", cursor.pair.here.0);
                    self.rest(cursor, &why);
                }
            }
        }
    }

    fn rest(&self, cursor: &mut FetchCursor, why: &str) {
        let problem = format!("partition {}: {why}", cursor.pair.index);
        self.note(&cursor.pair, |it| {
            if !it.is_blocked() && it.problem.replace(problem).is_none() {
                self.doubt.notify_one();
            }
        });
        (cursor.position, cursor.rests_until) = (None, self.mirrors.host.now() + REST);
    }

    async fn fetch_next(&self, cursors: &mut [FetchCursor]) -> Vec<(LogPair, PartitionNews)> {
        let mut ready = Vec::from_iter(cursors.iter_mut().filter(|it| it.position.is_some()));
        let fetched = match ready.is_empty() {
            true => Ok(Vec::new()),
            false => self.fetch_ready(&mut ready).await,
        };
        let fetched = fetched.unwrap_or_else(|refusal| {
            for cursor in &mut ready {
                self.rest(cursor, &refusal.message);
            }
            Vec::new()
        });
        if fetched.is_empty() {
            let pause = if ready.is_empty() { PAUSE } else { IDLE };
            self.mirrors.host.sleep(pause).await;
        }
        fetched
    }

    async fn fetch_ready(
        &self,
        cursors: &mut [&mut FetchCursor],
    ) -> Result<Vec<(LogPair, PartitionNews)>, Refusal> {
        let positions = Vec::from_iter(cursors.iter().filter_map(|it| it.asked()));
        let fetch = self.source.client().await?.fetch(positions, FETCH_WAIT);
        let mut fetch = fetch.await.map_err(invalid)?;
        if !self.is_usable(&fetch, cursors).await {
            return Ok(Vec::new());
        }
        let (mut work, mut has_turn) = (Vec::new(), true);
        for (cursor, found) in cursors.iter_mut().zip(&mut fetch.partitions) {
            cursor.had_records = found.as_ref().is_ok_and(|it| !it.records.is_empty());
            has_turn &= !cursor.had_records;
            let how = self.mirroring(&cursor.pair);
            let gap_end = found
                .as_ref()
                .ok()
                .and_then(|it| self.starved(cursor, it, has_turn));
            if let (Some(from), false) = (gap_end, how.is_compacted) {
                *found = Err(format!(
                    "Kafka sends none of its records below offset {from}"
                ));
            }
            work.extend((cursor.position.clone()).map(|it| (it, cursor.reading, how, gap_end)));
        }
        let convert = move || {
            let mut room = CONVERTED_BYTES_MAX;
            let all = fetch.partitions.into_iter().zip(work);
            Vec::from_iter(all.map(|(found, (position, reading, mut how, gap_end))| {
                how.bytes_max = room;
                let converted = news_of(found?, position, reading, how, gap_end);
                room = room.saturating_sub(converted.as_ref().map_or(0, PartitionNews::bytes));
                Ok::<_, String>(converted)
            }))
        };
        let converted = millrace_host::blocking(&self.mirrors.host, convert).await;
        let mut all = Vec::new();
        for (cursor, news) in cursors.iter_mut().zip(converted.ok_or_else(draining)?) {
            let end = (cursor.position.as_ref()).map_or(Offset::default(), |it| it.offset);
            match news {
                Ok(Ok(news)) if news.differs => self.diverge(cursor, Offset::default()..end).await,
                Ok(Ok(news)) if news.is_unconfirmed => {
                    cursor.reading = KafkaReading::Confirming(Offset::default());
                    (cursor.tail, cursor.starved_since) = (UnconfirmedTail::default(), None);
                }
                Ok(Ok(news)) if matches!(cursor.reading, KafkaReading::Confirming(_)) => {
                    Box::pin(self.confirm(cursor, news)).await;
                }
                Ok(Ok(news)) => all.extend(self.advance(cursor, news)),
                Ok(Err(error)) => {
                    let why = format!("the batch at offset {end} cannot be copied: {error}");
                    self.rest(cursor, &why);
                    self.note(&cursor.pair, |it| it.blocked = Some(end));
                }
                Err(why) => self.rest(cursor, &why),
            }
        }
        Ok(all)
    }

    async fn diverge(&self, cursor: &mut FetchCursor, offsets: Range<Offset>) {
        self.source.mark_truncated(&cursor.pair, offsets).await;
        self.rest(cursor, "it was truncated");
    }

    /// A key that has left Kafka without a trace was deleted, or lost in a restore. Only a person
    /// can tell.
    async fn confirm(&self, cursor: &mut FetchCursor, news: PartitionNews) {
        let Some(kept) = &news.kept else { return };
        let is_equal = self.follow_tail(&cursor.pair, kept, &mut cursor.tail).await;
        cursor.had_records = !kept.0.offsets.is_empty();
        // A restored Kafka begins a new epoch, so the copy's last one has no common record then.
        let epoch = cursor.position.as_ref().and_then(|it| it.trail.epoch);
        let epoch_start = epoch.and_then(|it| kept.0.epochs.get(&it));
        let is_same = epoch_start.is_some_and(|it| *it < cursor.tail.start);
        match is_equal {
            Err(refusal) => self.rest(cursor, &refusal.message),
            Ok(true) if !is_same && !news.is_complete => {
                cursor.reading = KafkaReading::Confirming(kept.0.offsets.end);
            }
            Ok(true) if is_same || cursor.tail.keys.is_empty() => {
                cursor.reading = KafkaReading::Copying;
                if let Some(position) = &mut cursor.position {
                    (position.trail.checksum, position.trail.is_unswept) = (None, true);
                }
            }
            Ok(_) => {
                let offsets = cursor.tail.start..kept.1;
                self.diverge(cursor, offsets).await;
            }
        }
    }

    /// Waits while a quota demands it. False if the partitions have to be fetched again.
    async fn is_usable(&self, fetch: &KafkaFetch, cursors: &mut [&mut FetchCursor]) -> bool {
        let mut is_unchecked = false;
        for cursor in cursors.iter_mut() {
            is_unchecked |= fetch.is_first && cursor.begin_check();
        }
        if fetch.throttle.is_zero() {
            return !is_unchecked;
        }
        for cursor in &*cursors {
            let problem = "a quota of Kafka throttles the link";
            self.note(&cursor.pair, |it| {
                it.problem.get_or_insert_with(|| problem.to_owned());
            });
        }
        let pause = fetch.throttle.min(THROTTLE_MAX);
        self.mirrors.host.sleep(pause).await;
        // Kafka sends no partition then, but other brokers do.
        !is_unchecked && fetch.partitions.iter().any(Result::is_ok)
    }

    /// What Kafka has from an offset on, without the records, and its stable end.
    pub(in crate::services::mirrors) async fn kept_by_kafka(
        &self,
        source: &RemoteSource,
        pair: &LogPair,
        from: Offset,
    ) -> Result<(MirrorAppend, Offset), Refusal> {
        let (host, client) = (&self.mirrors.host, source.client().await?);
        let mut asked = KafkaPosition::start(pair.address.name(), pair.index, pair.there.1);
        asked.offset = from;
        let found = loop {
            let fetch = client.fetch(vec![asked.clone()], FETCH_WAIT).await;
            let mut fetch = fetch.map_err(invalid)?;
            host.sleep(fetch.throttle.clamp(IDLE, THROTTLE_MAX)).await;
            let found = fetch.partitions.pop();
            match found.ok_or_else(|| invalid("Kafka has sent no partition"))? {
                Ok(it) if it.first > asked.offset => asked.offset = it.first,
                Ok(it) if !it.records.is_empty() => break it,
                _ if !fetch.throttle.is_zero() => {}
                found => break found.map_err(invalid)?,
            }
        };
        let own = self.mirrors.own_facts(std::slice::from_ref(pair)).await;
        if own
            .get(&pair.here.1)
            .is_none_or(|it| truncated_at(it).is_some())
        {
            return Err(invalid("Kafka may have lost records of the copy"));
        }
        let (mut how, stable) = (self.mirroring(pair), found.stable);
        how.bytes_max = CONVERTED_BYTES_MAX;
        let appends = millrace_host::blocking(host, move || found.appends(&asked, how)).await;
        let appends = appends.ok_or_else(draining)?;
        let mut kept = MirrorAppend {
            from,
            ..MirrorAppend::default()
        };
        for (next, _) in appends.map_err(|error| invalid(error.to_string()))? {
            (kept.source, kept.to) = (next.source, next.to);
            kept.runs.extend(next.runs);
        }
        Ok((kept, stable))
    }

    fn mirroring(&self, pair: &LogPair) -> Mirroring {
        let memory = self.mirrors.options.memory_bytes_max;
        let view = self.mirrors.view();
        Mirroring {
            now: self.now(),
            is_compacted: view
                .topology()
                .is_ok_and(|it| it.is_compacted(&pair.address)),
            unpacked_bytes_max: unpacked_bytes_max(memory / UNPACKING_PARTS),
            bytes_max: 0,
        }
    }

    /// The stable end of a partition that has long sent nothing below it. The first partition with
    /// records always gets a batch, so compaction has removed these, which older brokers allow.
    fn starved(
        &self,
        cursor: &mut FetchCursor,
        found: &FetchedPartition,
        has_turn: bool,
    ) -> Option<Offset> {
        let (from, now) = (cursor.asked()?.offset, self.mirrors.host.now());
        if cursor.had_records || !(found.first..found.stable).contains(&from) {
            cursor.starved_since = None;
            return None;
        }
        let since = has_turn.then(|| *cursor.starved_since.get_or_insert(now))?;
        (now >= since + STARVED_MAX).then_some(found.stable)
    }

    /// Returns the news unless they would tell the mirror nothing.
    fn advance(
        &self,
        cursor: &mut FetchCursor,
        news: PartitionNews,
    ) -> Option<(LogPair, PartitionNews)> {
        let (position, reading) = (cursor.position.as_mut()?, cursor.reading);
        // One whose records were left for the next response keeps its turn.
        cursor.had_records = false;
        if let Some((kept, _)) = &news.kept {
            cursor.reading = KafkaReading::Sweeping(kept.offsets.end);
            cursor.had_records = !kept.offsets.is_empty();
        }
        let Some(last) = news.chunks.last() else {
            return cursor.had_records.then(|| (cursor.pair.clone(), news));
        };
        let (to, source, size) = (last.append.to, &last.append.source, last.size);
        let (is_longer, trail) = (to != position.offset, KafkaTrail::of(source.life));
        let is_known = !is_longer && trail == position.trail && cursor.first >= Some(source.first);
        (position.offset, position.trail) = (to, trail);
        cursor.had_records |= is_longer;
        let is_blocked = |it: &LogCopy| it.is_blocked() && it.end == to;
        let sweeps = trail.is_unswept
            && news.is_complete
            && !(self.book.borrow().logs.get(&cursor.pair.here.1)).is_some_and(is_blocked);
        cursor.reading = match sweeps {
            true => KafkaReading::Sweeping(source.first.min(to)),
            false => KafkaReading::Copying,
        };
        if is_known {
            self.note(&cursor.pair, |it| {
                it.source = size;
                if it.end == to && !it.is_blocked() {
                    it.problem = None;
                }
            });
        }
        if !is_known || cursor.reading != reading {
            cursor.starved_since = None;
        }
        cursor.first = cursor.first.max(Some(source.first));
        (!is_known).then(|| (cursor.pair.clone(), news))
    }
}

fn before(offset: Offset) -> Offset {
    Offset::new(offset.get().saturating_sub(1))
}

/// `position` is the end of the copy. Kafka has no records up to `gap_end`.
fn news_of(
    mut found: FetchedPartition,
    mut position: KafkaPosition,
    reading: KafkaReading,
    how: Mirroring,
    gap_end: Option<Offset>,
) -> Result<PartitionNews, BatchError> {
    let (mut news, end) = (PartitionNews::default(), position.offset);
    position.trail.is_unswept |= gap_end.is_some();
    let wanted = match reading {
        KafkaReading::Checking => before(end)..end,
        KafkaReading::Confirming(from) => from..found.stable.max(end).max(from),
        KafkaReading::Copying => end..end,
        KafkaReading::Sweeping(from) => from..end,
    };
    let mut kept = found.checksums(wanted.clone(), how)?;
    kept.offsets.end = gap_end.map_or(kept.offsets.end, |it| it.min(wanted.end));
    let is_read = kept.offsets.end == wanted.end;
    match reading {
        KafkaReading::Confirming(_) => {
            (news.kept, news.is_complete) = (Some((kept, end)), is_read);
            return Ok(news);
        }
        KafkaReading::Sweeping(_) => {
            (news.kept, position.trail.is_unswept) = (Some((kept, end)), false);
            found.records.clear();
        }
        KafkaReading::Checking if !kept.offsets.is_empty() => {
            let checksum = kept.at(wanted.start).map(|it| it.checksum);
            news.is_unconfirmed = checksum.is_none();
            news.differs = checksum.is_some() && checksum != position.trail.checksum;
        }
        KafkaReading::Checking | KafkaReading::Copying => {}
    }
    if !is_read || news.differs || news.is_unconfirmed {
        return Ok(news);
    }
    let gap_end = gap_end.filter(|it| news.kept.is_none() && *it > end);
    if gap_end.is_some() {
        position.trail.checksum = None;
    }
    let size = LogSize {
        end: found.end,
        messages: found.first.until(found.end),
    };
    let stable = found.stable;
    for (mut append, body) in found.appends(&position, how)? {
        append.to = gap_end.unwrap_or(append.to);
        news.is_complete = append.to >= stable;
        news.chunks.push(LogChunk { append, body, size });
    }
    Ok(news)
}
