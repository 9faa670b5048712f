//! Reads the logs of a source as they are stored: with gaps, times and packed batches, and without
//! leases.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::BatchHeader;
use millrace_engine::marks::Mark;
use millrace_engine::mirror::{MirrorAppend, MirrorFacts, MirrorRun};
use millrace_engine::spec::Ordering;
use millrace_engine::{BrowseCursor, PageSize, ReadOrder, Shard};
use millrace_storage::{Limits, PackedBatch, ReadError, StoredRecord, Stretch, records};
use millrace_types::{LogId, Offset, Refusal, ShardId, Wall};

use super::Mirrors;
use super::wire::{LogChunk, LogPosition, LogSize};
use crate::base::marks;
use crate::base::refusals::not_yet;

/// A read without news ends after this time, so that the receiver hears of the source.
const IDLE_MAX: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(40);
const MESSAGES_MAX: usize = 4_000;

/// The runs of one chunk, within a size.
#[derive(Default)]
struct ChunkWriter {
    runs: Vec<MirrorRun>,
    body: Vec<u8>,
    bytes_max: u64,
}

impl Mirrors {
    /// Answers `ShardCall::Read`. Earlier logs of the list come first.
    pub(super) async fn read_news(
        &self,
        shard: ShardId,
        logs: Vec<LogPosition>,
        mut bytes_max: u64,
    ) -> Result<Vec<LogChunk>, Refusal> {
        let mut chunks = Vec::new();
        let known = logs
            .iter()
            .filter(|it| self.catalogue.logs.shard(it.log) == Some(shard));
        let cursors = Vec::from_iter(known.map(|it| (it.log, it.from)));
        (self.catalogue.link_cursors).note(cursors.into_iter(), self.host.now());
        for (from, facts) in self.await_news(shard, logs.into()).await? {
            let mut append = MirrorAppend {
                source: facts.mark,
                from,
                to: facts.stable_end.max(from),
                ..MirrorAppend::default()
            };
            let body = match facts.is_queue {
                _ if append.to == from => Bytes::new(),
                true => self.read_queue(shard, &mut append, bytes_max).await?,
                false => self.read_partition(shard, &mut append, bytes_max).await?,
            };
            bytes_max = bytes_max.saturating_sub(body.len() as u64);
            let size = LogSize {
                end: facts.end,
                messages: facts.messages,
            };
            chunks.push(LogChunk { append, body, size });
            if bytes_max == 0 {
                break;
            }
        }
        Ok(chunks)
    }

    async fn await_news(
        &self,
        shard: ShardId,
        logs: Arc<[LogPosition]>,
    ) -> Result<Vec<(Offset, MirrorFacts)>, Refusal> {
        let (until, mut seen) = (self.host.now() + IDLE_MAX, None);
        loop {
            let (logs, now) = (Arc::clone(&logs), self.time_of_day().wall);
            let look = move |it: &Shard| {
                let logs = logs.iter().take_while(|_| seen != Some(it.applied()));
                (
                    it.applied(),
                    Vec::from_iter(logs.filter_map(|log| news(it, log, now))),
                )
            };
            let (applied, news) = self.ask(shard, look).await?;
            if !news.is_empty() || self.host.now() >= until {
                return Ok(news);
            }
            seen = Some(applied);
            self.host.sleep(LOOK_EVERY).await;
        }
    }

    /// Fills an append, and lowers its end to what was read.
    pub(super) async fn read_partition(
        &self,
        shard: ShardId,
        append: &mut MirrorAppend,
        bytes_max: u64,
    ) -> Result<Bytes, Refusal> {
        let (log, bodies) = (append.source.log, self.bodies(shard)?);
        let limits = Limits {
            messages_max: MESSAGES_MAX,
            bytes_max,
        };
        let mut writer = ChunkWriter {
            bytes_max,
            ..ChunkWriter::default()
        };
        match bodies
            .stretch(log, append.from.max(append.source.first), limits)
            .await
        {
            Ok(stretch) => writer.add_stretch(stretch, append.to),
            Err(ReadError::Discarded { .. }) => {}
            Err(error) => return Err(bodies.unreadable(&error)),
        }
        let read_end = writer.runs.last().map(|run| run.offsets().end);
        let (from, end, now) = (append.from, append.to, self.time_of_day().wall);
        let explain = move |it: &Shard| {
            let partition = it.partition(log)?;
            let to = read_end.unwrap_or(from);
            // A short read alone does not show that nothing follows.
            let rest = to.max(partition.first())..end.min(partition.end());
            let to = if rest.is_empty() || partition.is_gap(&rest) {
                end
            } else {
                to
            };
            Some((
                it.mirror_facts(log, now)?.mark,
                to,
                partition.skips_within(from..to),
            ))
        };
        let explained = self
            .ask(shard, explain)
            .await?
            .filter(|_| !bodies.is_replaced());
        (append.source, append.to, append.skips) = explained.ok_or_else(|| changed(log))?;
        append.runs = writer.runs;
        Ok(writer.body.into())
    }

    /// As `read_partition`. Settled messages leave holes.
    async fn read_queue(
        &self,
        shard: ShardId,
        append: &mut MirrorAppend,
        bytes_max: u64,
    ) -> Result<Bytes, Refusal> {
        let (log, offsets) = (append.source.log, append.from..append.to);
        let found = self.ask(shard, move |it| unsettled(it, log, offsets, bytes_max));
        let found = found.await?.ok_or_else(|| changed(log))?;
        let (bodies, offsets) = (
            self.bodies(shard)?,
            found.messages.iter().map(|it| it.0).collect(),
        );
        let mut records = bodies.each(log, offsets, bytes_max).await.into_iter();
        let mut writer = ChunkWriter {
            bytes_max,
            ..ChunkWriter::default()
        };
        let mut kept = Vec::new();
        append.to = found.end;
        for (offset, mark) in found.messages {
            match records.next() {
                Some(Err(ReadError::Discarded { .. })) => {}
                Some(Err(error)) => return Err(bodies.unreadable(&error)),
                Some(Ok(record)) if writer.add(&record) => kept.push(mark),
                Some(Ok(_)) | None => {
                    append.to = offset;
                    break;
                }
            }
        }
        if bodies.is_replaced() {
            return Err(changed(log));
        }
        let mut kept = kept.into_iter();
        for run in &mut writer.runs {
            let of_run = kept.by_ref().take(run.batch.count as usize);
            run.batch.marks = marks::collect(of_run, found.ordering);
        }
        append.runs = writer.runs;
        Ok(writer.body.into())
    }
}

impl ChunkWriter {
    fn fits(&self, bytes: usize) -> bool {
        self.body.is_empty() || (self.body.len() + bytes) as u64 <= 2 * self.bytes_max
    }

    fn add_stretch(&mut self, stretch: Stretch, end: Offset) {
        let mut packed = stretch.packed.into_iter().peekable();
        let mut singles = stretch.records.iter().peekable();
        loop {
            let next = singles.peek().map_or(end, |it| it.offset);
            let is_added = match packed.next_if(|it| it.offsets.start < next) {
                Some(batch) => batch.offsets.end <= end && self.add_packed(batch),
                None => singles
                    .next()
                    .is_some_and(|it| it.offset < end && self.add(it)),
            };
            if !is_added {
                return;
            }
        }
    }

    /// False if the record does not fit.
    fn add(&mut self, record: &StoredRecord) -> bool {
        let bytes = records::framed_bytes(record.message.len());
        if !self.fits(bytes) {
            return false;
        }
        let (first, stored_at) = (record.offset, record.stored_at);
        let continues = |run: &mut MirrorRun| {
            !run.batch.is_packed && (run.offsets().end, run.stored_at) == (first, stored_at)
        };
        let begin = || MirrorRun {
            first,
            stored_at,
            ..MirrorRun::default()
        };
        let mut run = self.runs.pop_if(continues).unwrap_or_else(begin);
        run.batch.count += 1;
        run.batch.bytes += bytes as u64;
        self.runs.push(run);
        records::push_record(&mut self.body, &record.message);
        true
    }

    fn add_packed(&mut self, packed: PackedBatch) -> bool {
        if !self.fits(packed.bytes.len()) {
            return false;
        }
        let count = packed.offsets.start.until(packed.offsets.end);
        self.body.extend_from_slice(&packed.bytes);
        self.runs.push(MirrorRun {
            first: packed.offsets.start,
            stored_at: packed.stored_at,
            batch: BatchHeader {
                count: u32::try_from(count).unwrap_or(u32::MAX),
                bytes: packed.bytes.len() as u64,
                is_packed: true,
                ..BatchHeader::default()
            },
            live: packed.live,
        });
        true
    }
}

fn news(shard: &Shard, known: &LogPosition, now: Wall) -> Option<(Offset, MirrorFacts)> {
    let facts = shard.mirror_facts(known.log, now)?;
    let has_changed = known.life != Some(facts.mark.life) || facts.mark.first > known.first;
    (has_changed || facts.stable_end > known.from).then_some((known.from, facts))
}

/// All unsettled messages from some offset up to `end`.
struct UnsettledPage {
    messages: Vec<(Offset, Mark)>,
    end: Offset,
    ordering: Ordering,
}

fn unsettled(
    shard: &Shard,
    log: LogId,
    offsets: Range<Offset>,
    bytes: u64,
) -> Option<UnsettledPage> {
    let (queue, end) = (shard.queue(log)?, offsets.end);
    let mut cursor = BrowseCursor {
        offsets,
        order: ReadOrder::OldestFirst,
    };
    let times = Wall::default()..Wall::from_millis(u64::MAX);
    let views = queue.browse(
        &mut cursor,
        &times,
        PageSize {
            messages: MESSAGES_MAX,
            bytes,
        },
    );
    Some(UnsettledPage {
        messages: Vec::from_iter(views.iter().map(|it| (it.offset, queue.mark_of(it.offset)))),
        end: if cursor.is_done() {
            end
        } else {
            cursor.offsets.start
        },
        ordering: queue.spec().rules.ordering,
    })
}

fn changed(log: LogId) -> Refusal {
    not_yet(format!("log {log} was removed or replaced during a read"))
}
