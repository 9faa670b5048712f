//! A reader of a compacted topic misses only messages that a later one of their key supersedes, and
//! tombstones whose time is over. Neither is younger than the least lag, and none of them returns.

use std::collections::BTreeMap;

use millrace_engine::spec::Compaction;
use millrace_types::LogId;

use super::Invariant;
use crate::event::{Answer, Event, Read};
use crate::facts::{Batch, Facts};
use crate::message;

#[derive(Default)]
pub(super) struct Compacted {
    /// The number of events before a message was first missed.
    missed: BTreeMap<(LogId, u64), u64>,
}

impl Invariant for Compacted {
    fn name(&self) -> &'static str {
        "compacted"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Result<(), String> {
        match event {
            Event::Read(read) if facts.may_be_compacted(read.log) => self.read(facts, read),
            _ => Ok(()),
        }
    }
}

impl Compacted {
    fn read(&mut self, facts: &Facts, read: &Read) -> Result<(), String> {
        let log = read.log;
        let offsets: Vec<u64> = read.records.iter().map(|(offset, ..)| *offset).collect();
        let (Some(first), Some(last)) = (offsets.first(), offsets.last()) else {
            return Ok(());
        };
        // In a cluster, the replica that answers may be behind the one that answered before.
        let was_missed = |offset: &&u64| {
            let missed = self.missed.get(&(log, **offset));
            !facts.is_cluster && missed.is_some_and(|at| *at < read.asked)
        };
        if let Some(offset) = offsets.iter().find(was_missed) {
            return Err(format!(
                "offset {offset} of log {log} was removed and is back"
            ));
        }
        let start = match read.since_wall.is_some() || read.from_latest {
            true => *first,
            false => read.from.unwrap_or(0).max(read.available.start).min(*first),
        };
        let known = facts.stored.get(&log).into_iter();
        for (offset, number) in known.flat_map(|stored| stored.range(start..*last)) {
            if offsets.binary_search(offset).is_ok() {
                continue;
            }
            if !facts.may_be_compacted_away(log, *offset, *number) {
                return Err(format!(
                    "message {number} at {offset} of log {log} is gone, though no later one that \
                     is old enough has its key, and it is no tombstone whose time is over"
                ));
            }
            self.missed.entry((log, *offset)).or_insert(facts.events);
        }
        Ok(())
    }
}

impl Facts {
    /// All settings of compaction that a partition may have had.
    pub(super) fn compactions(&self, log: LogId) -> impl Iterator<Item = Compaction> {
        let object = self.logs.get(&log).map(|log| log.object);
        let topics = object.into_iter().flat_map(|object| self.topics(object, 0));
        topics.filter_map(|topic| topic.compaction)
    }

    /// Whether compaction may have left gaps in a log.
    pub(super) fn may_be_compacted(&self, log: LogId) -> bool {
        self.compactions(log).next().is_some()
    }

    /// Whether compaction may have removed the message with this number and offset by now.
    pub(super) fn may_be_compacted_away(&self, log: LogId, offset: u64, number: u64) -> bool {
        let Some((own, batch)) = self.messages.get(&number) else {
            return true;
        };
        let (key, batch) = (message::key(&own.bytes), &self.batches[*batch]);
        self.compactions(log).any(|settings| {
            let supersedes = |other: &u64| {
                let (message, batch) = &self.messages[other];
                let batch = &self.batches[*batch];
                let may_be_later = match &batch.answer {
                    Answer::Done(offsets) => {
                        offsets.start + (other - batch.messages.start) > offset
                    }
                    Answer::Unknown => true,
                    Answer::Refused(_) => false,
                };
                may_be_later
                    && *other != number
                    && self.may_be_as_old(batch, settings.lag_ms_min)
                    && message::key(&message.bytes) == key
            };
            let batches = self.batches.iter().filter(|batch| batch.log == log);
            let mut others = batches.flat_map(|batch| batch.messages.clone());
            let tombstones_ms = settings.lag_ms_min + settings.tombstones_ms;
            (own.asked.is_tombstone && self.may_be_as_old(batch, tombstones_ms))
                || others.any(|other| supersedes(&other))
        })
    }

    /// Whether a node may take the messages of a batch for this old. A node that follows a jump of
    /// its clock late gives messages times that differ by the jump.
    pub(super) const fn may_be_as_old(&self, batch: &Batch, age_ms: u64) -> bool {
        self.wall_max_ms + self.jumped_ms + 1 >= batch.sent_wall + age_ms
    }
}
