//! Finds messages of a partition by the time that their producers gave them. The shard names a few
//! spans, and their messages are read outside of its thread.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use millrace_engine::ProducedSpan;
use millrace_storage::{Limits, ReadError, StoredRecord};
use millrace_types::{LogId, Offset, Refusal, ShardId, Wall};
use prost::Message as _;

use super::Broker;
use crate::base::marks::produced_time;
use crate::base::refusals::not_yet;

/// Upper bound of one read during a search.
const PAGE: Limits = Limits {
    messages_max: 1_000,
    bytes_max: 1 << 20,
};

/// The field of a `millrace.v1.Message` that a search needs.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct ProducedField {
    #[prost(message, optional, tag = "15")]
    produced_at: Option<prost_types::Timestamp>,
}

impl Broker {
    /// The offset of the first message that was produced at `time` or later; the offset of the next
    /// message if there is none.
    pub(super) async fn seek_produced(
        &self,
        shard: ShardId,
        log: LogId,
        time: Wall,
    ) -> Result<Offset, Refusal> {
        let mut from = Offset::default();
        loop {
            let asked = self.core.ask_current(shard, move |shard| {
                let partition = shard.partition(log)?;
                Some((
                    partition.produced_since(time, from),
                    partition.stable_next(),
                ))
            });
            let (span, next) = asked.await?.ok_or_else(gone)?;
            let Some(span) = span else {
                return Ok(next);
            };
            let reaches = |offset, at| match at >= time {
                true => ControlFlow::Break(offset),
                false => ControlFlow::Continue(()),
            };
            if let Some(offset) = self.scan(shard, log, &span, reaches).await? {
                return Ok(offset);
            }
            from = span.offsets.end;
        }
    }

    /// The offset of the first message with the latest time; the offset of the next message if the
    /// partition is empty.
    pub(super) async fn seek_last_produced(
        &self,
        shard: ShardId,
        log: LogId,
    ) -> Result<Offset, Refusal> {
        let asked = self.core.ask_current(shard, move |shard| {
            let partition = shard.partition(log)?;
            let has_gaps =
                partition.compacted_messages() > 0 || partition.stable_end() < partition.end();
            Some((partition.produced_last(), partition.stable_next(), has_gaps))
        });
        let (spans, next, has_gaps) = asked.await?.ok_or_else(gone)?;
        let mut best: Option<(Wall, Reverse<Offset>)> = None;
        for span in &spans {
            best = best.max(self.latest_in(shard, log, span).await?);
        }
        // The message by whose time a span was chosen may be removed or undecided.
        let mut from = has_gaps.then_some(Offset::default());
        while let Some(start) = from {
            let time = best.map(|(time, _)| time).unwrap_or_default();
            let asked = self.core.ask(shard, move |shard| {
                shard.partition(log)?.produced_since(time, start)
            });
            let Some(span) = asked.await? else {
                break;
            };
            best = best.max(self.latest_in(shard, log, &span).await?);
            from = Some(span.offsets.end).filter(|end| *end < next);
        }
        Ok(best.map_or(next, |(_, Reverse(offset))| offset))
    }

    /// The latest time in a span, and the first message that has it.
    async fn latest_in(
        &self,
        shard: ShardId,
        log: LogId,
        span: &ProducedSpan,
    ) -> Result<Option<(Wall, Reverse<Offset>)>, Refusal> {
        let mut best = None;
        let compare = |offset, at| {
            best = best.max(Some((at, Reverse(offset))));
            ControlFlow::Continue(())
        };
        self.scan(shard, log, span, compare).await?;
        Ok(best)
    }

    /// Shows `visit` the offset and the time of each message of a span, until it breaks.
    async fn scan(
        &self,
        shard: ShardId,
        log: LogId,
        span: &ProducedSpan,
        mut visit: impl FnMut(Offset, Wall) -> ControlFlow<Offset> + Send,
    ) -> Result<Option<Offset>, Refusal> {
        let bodies = self.bodies(shard)?;
        let extent = self.core.catalogue.logs.extent(log).ok_or_else(gone)?;
        let (mut from, end) = (span.offsets.start, span.offsets.end);
        loop {
            let found = match bodies.range(log, from, end, PAGE).await {
                Ok(found) => found,
                Err(ReadError::Discarded { .. }) => Vec::new(),
                Err(error) => return Err(bodies.unreadable(&error)),
            };
            for record in &found {
                if let ControlFlow::Break(offset) = visit(record.offset, time_of(span, record)) {
                    return Ok(Some(offset));
                }
            }
            let start = extent.borrow().start;
            from = match found.last() {
                Some(last) => last.offset.plus(1),
                // A trim has overtaken the search.
                None if start > from => start,
                None => return Ok(None),
            };
        }
    }
}

fn time_of(span: &ProducedSpan, record: &StoredRecord) -> Wall {
    if !span.has_times {
        return record.stored_at;
    }
    // Messages are checked before they are stored, so this does not fail.
    let field = ProducedField::decode(&record.message[..]).unwrap_or_default();
    let time = field.produced_at.as_ref();
    time.map_or(record.stored_at, produced_time)
}

/// The refusal if the shard does not have a partition that the catalogue names.
pub(super) fn gone() -> Refusal {
    let text = "the partition was declared or removed just now";
    not_yet(text)
}
