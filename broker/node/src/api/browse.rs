//! Reads a queue or partition page by page, from either end, without taking a message. Only short
//! questions run on the shard's thread; bodies are read outside of it.

use std::collections::VecDeque;
use std::ops::Range;

use millrace_engine::outcome::{MessageState, MessageView};
use millrace_engine::{BrowseCursor, PageSize, ReadOrder, Shard};
use millrace_storage::{Limits, ReadError, StoredRecord};
use millrace_types::{Address, LogId, Offset, Refusal, ShardId, Wall};

use super::Broker;
use crate::base::options::MESSAGES_MAX;
use crate::model::requests::{Peeked, PeekedState};

const PAGE_MESSAGES_MAX: usize = MESSAGES_MAX as usize;

/// The part of a queue or partition that a [`Browser`] reads.
#[derive(Clone, Debug)]
pub struct Browse {
    /// A queue, dead-letter queue or stored topic.
    pub address: Address,
    /// Ignored for a queue.
    pub partition: u32,
    /// The offsets to read, and their order.
    pub cursor: BrowseCursor,
    /// A queue may also show messages that were stored at other times.
    pub times: Range<Wall>,
}

/// Reads the messages that a queue or partition had when it was opened, as far as they are still
/// there. Messages of a partition are all `Ready`.
pub struct Browser {
    broker: Broker,
    shard: ShardId,
    log: LogId,
    browse: Browse,
    content: LogContent,
}

/// The whole queue or partition at the moment when a [`Browser`] was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogContent {
    /// The life of the queue or partition.
    pub log: LogId,
    /// Number of messages in any state.
    pub messages: u64,
    /// Number of offsets below the end that have no message. In a queue it grows whenever a message
    /// leaves.
    pub removed: u64,
    /// Number of messages that are in flight, parked, or on their way to another queue.
    pub held: u64,
}

impl Broker {
    /// Begins to read a queue or partition, with everything that was acknowledged before.
    ///
    /// # Errors
    /// As `find_partition`; `NOT_LEADER`, `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn browse(&self, mut browse: Browse) -> Result<Browser, Refusal> {
        let (address, partition) = (&browse.address, browse.partition);
        let (shard, log) = if address.is_queue() {
            self.queue_of(address).await?
        } else {
            self.find_partition(address, partition).await?;
            self.partition(address, partition)?
        };
        let look = move |shard: &millrace_engine::Shard| content(shard, log);
        let asked = self.core.ask_current(shard, look);
        let (mut held, content) = asked.await?.unwrap_or_default();
        if !address.is_queue() && !held.is_empty() {
            let (bodies, end) = (self.bodies(shard)?, held.end);
            let failed = |error: ReadError| bodies.unreadable(&error);
            if browse.times.start > Wall::default() {
                let found = bodies.offset_at(log, browse.times.start).await;
                held.start = held.start.max(found.map_err(failed)?.unwrap_or(end));
            }
            if browse.times.end < Wall::from_millis(u64::MAX) {
                let found = bodies.offset_at(log, browse.times.end).await;
                held.end = end.min(found.map_err(failed)?.unwrap_or(end));
            }
        }
        let wanted = &mut browse.cursor.offsets;
        *wanted = wanted.start.max(held.start)..wanted.end.min(held.end);
        Ok(Browser {
            broker: self.clone(),
            shard,
            log,
            browse,
            content,
        })
    }
}

impl Browser {
    /// The offsets that are left to read.
    #[must_use]
    pub const fn cursor(&self) -> &BrowseCursor {
        &self.browse.cursor
    }

    /// What the whole queue or partition had when it was opened.
    #[must_use]
    pub const fn content(&self) -> LogContent {
        self.content
    }

    /// Reads the next messages. The page of a partition is empty only at the end, that of a queue
    /// also where few messages are left.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`; when the messages cannot be read.
    #[crate::boxed]
    pub async fn next_page(&mut self, mut size: PageSize) -> Result<Vec<Peeked>, Refusal> {
        size.messages = size.messages.clamp(1, PAGE_MESSAGES_MAX);
        if self.browse.address.is_queue() {
            return self.queue_page(size).await;
        }
        while !self.cursor().is_done() {
            let records = match self.cursor().order {
                ReadOrder::OldestFirst => self.first_page(size).await?,
                ReadOrder::NewestFirst => self.last_page(size).await?,
            };
            if !records.is_empty() {
                return Ok(records.into_iter().map(stored).collect());
            }
            // Compaction has left a gap.
            size.messages = (2 * size.messages).min(PAGE_MESSAGES_MAX);
            size.bytes = size.bytes.saturating_mul(2);
        }
        Ok(Vec::new())
    }

    async fn queue_page(&mut self, size: PageSize) -> Result<Vec<Peeked>, Refusal> {
        let (log, mut cursor, times) = (self.log, self.cursor().clone(), self.browse.times.clone());
        let asked = self.broker.core.ask(self.shard, move |shard| {
            let queue = shard.queue(log)?;
            let note = |offset| queue.parked_note(offset).unwrap_or_default().to_owned();
            let views = queue.browse(&mut cursor, &times, size).into_iter();
            let noted: Vec<_> = views.map(|view| (view, note(view.offset))).collect();
            Some((noted, cursor))
        });
        let Some((views, cursor)) = asked.await? else {
            self.browse.cursor.finish();
            return Ok(Vec::new());
        };
        let bodies = self.broker.bodies(self.shard)?;
        let offsets = views.iter().map(|(view, _)| view.offset).collect();
        // The queue knows only the average size of neighbouring messages.
        let records = bodies
            .each(log, offsets, size.bytes.saturating_mul(2))
            .await;
        let (is_whole, mut page) = (records.len() == views.len(), Vec::new());
        for ((view, note), record) in views.into_iter().zip(records) {
            match record {
                Ok(record) => page.push(peeked(view, note, record)),
                // The message has been settled since the shard was asked.
                Err(ReadError::Discarded { .. }) => {}
                Err(error) => return Err(bodies.unreadable(&error)),
            }
            self.browse.cursor.pass(view.offset..view.offset.plus(1));
        }
        if is_whole {
            self.browse.cursor = cursor;
        }
        Ok(page)
    }

    async fn first_page(&mut self, size: PageSize) -> Result<Vec<StoredRecord>, Refusal> {
        let records = self.records(self.cursor().offsets.clone(), size).await?;
        match records.last() {
            Some(last) => self.browse.cursor.pass(last.offset..last.offset.plus(1)),
            None => self.browse.cursor.finish(),
        }
        Ok(records)
    }

    /// The store reads only forwards, so this begins at an estimate and keeps the end of what it
    /// reads.
    async fn last_page(&mut self, size: PageSize) -> Result<Vec<StoredRecord>, Refusal> {
        let (log, offsets) = (self.log, self.cursor().offsets.clone());
        let Range { start, end } = offsets;
        let asked = self.broker.core.ask(self.shard, move |shard| {
            Some(shard.partition(log)?.last_page(offsets, size))
        });
        let Some(mut first) = asked.await? else {
            self.browse.cursor.finish();
            return Ok(Vec::new());
        };
        let (mut kept, mut bytes, mut from) = (VecDeque::new(), 0, first.max(start));
        let whole = PageSize {
            messages: PAGE_MESSAGES_MAX,
            ..size
        };
        while from < end {
            let records = self.records(from..end, whole).await?;
            from = records.last().map_or(end, |last| last.offset.plus(1));
            for record in records {
                bytes += record.message.len() as u64;
                kept.push_front(record);
            }
            while kept.len() > 1
                && (kept.len() > PAGE_MESSAGES_MAX || bytes / 2 > size.bytes)
                && let Some(dropped) = kept.pop_back()
            {
                bytes -= dropped.message.len() as u64;
                first = dropped.offset.plus(1);
            }
        }
        self.browse.cursor.pass(first..end);
        Ok(kept.into())
    }

    /// The first messages of a partition at these offsets.
    async fn records(
        &self,
        offsets: Range<Offset>,
        size: PageSize,
    ) -> Result<Vec<StoredRecord>, Refusal> {
        let width = usize::try_from(offsets.start.until(offsets.end)).unwrap_or(usize::MAX);
        let limits = Limits {
            messages_max: size.messages.min(width),
            bytes_max: size.bytes,
        };
        let bodies = self.broker.bodies(self.shard)?;
        match bodies
            .range(self.log, offsets.start, offsets.end, limits)
            .await
        {
            Err(ReadError::Discarded { .. }) => Ok(Vec::new()),
            found => found.map_err(|error| bodies.unreadable(&error)),
        }
    }
}

/// The offsets that a queue or partition can have messages at, and its content.
fn content(shard: &Shard, log: LogId) -> Option<(Range<Offset>, LogContent)> {
    let (offsets, messages, held) = if let Some(queue) = shard.queue(log) {
        let stats = queue.stats();
        let held = stats.in_flight + stats.parked + stats.dying;
        (Offset::default()..queue.end(), queue.messages(), held)
    } else {
        let partition = shard.partition(log)?;
        let offsets = partition.first()..partition.stable_end();
        (offsets.clone(), partition.count(offsets), 0)
    };
    let content = LogContent {
        log,
        messages,
        removed: offsets.end.get().saturating_sub(messages),
        held,
    };
    Some((offsets, content))
}

/// A message of a queue, with the note that it has if it is parked.
pub(super) fn peeked(view: MessageView, note: String, record: StoredRecord) -> Peeked {
    Peeked {
        message: record.message,
        offset: view.offset,
        state: match view.state {
            MessageState::Ready => PeekedState::Ready,
            MessageState::InFlight => PeekedState::InFlight,
            MessageState::Delayed => PeekedState::Delayed,
            MessageState::Dying => PeekedState::Dying,
            MessageState::Blocked => PeekedState::Blocked,
            MessageState::Parked => PeekedState::Parked,
        },
        attempts: view.attempts,
        acquired: view.acquired,
        stored_at: record.stored_at,
        note,
    }
}

fn stored(record: StoredRecord) -> Peeked {
    Peeked {
        message: record.message,
        offset: record.offset,
        state: PeekedState::Ready,
        attempts: 0,
        acquired: 0,
        stored_at: record.stored_at,
        note: String::new(),
    }
}
