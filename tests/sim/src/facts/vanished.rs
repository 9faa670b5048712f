//! Messages that leave a queue although no consumer ends them: people purge, cancel or move them,
//! they expire, or newer ones displace them.

use std::collections::BTreeSet;

use millrace_engine::command::Change;
use millrace_engine::spec::{Overflow, Paused};
use millrace_types::LogId;

use super::{Facts, ROUNDING_MS};
use crate::event::Answer;
use crate::plan::QueueShape;

/// A change of a queue that a person has requested.
#[derive(Clone, Debug)]
pub(crate) struct Intervened {
    /// The log of the queue.
    pub log: LogId,
    pub change: Change,
    /// Number of events before the request.
    asked: u64,
    /// Number of events, and the time, when the change was confirmed; `None` if it may still be
    /// applied.
    told: Option<(u64, u64)>,
    is_refused: bool,
}

impl Intervened {
    /// A request without an answer. `asked` is the number of events so far.
    pub(super) const fn new(log: LogId, change: Change, asked: u64) -> Self {
        Self {
            log,
            change,
            asked,
            told: None,
            is_refused: false,
        }
    }

    /// Records the answer. `now` is the number of events, and the time.
    pub(super) const fn answered(&mut self, answer: &Answer<u64>, now: (u64, u64)) {
        match answer {
            Answer::Done(_) => self.told = Some(now),
            Answer::Refused(_) => self.is_refused = true,
            Answer::Unknown => {}
        }
    }

    /// Whether the change may have been applied after this number of events.
    fn may_follow(&self, events: u64) -> bool {
        self.told.is_none_or(|(told, _)| told >= events)
    }
}

impl Facts {
    /// Changes of a queue that may have been applied. If the queue was deleted and declared again,
    /// a request may have reached either.
    fn interventions_in(&self, log: LogId) -> impl Iterator<Item = &Intervened> {
        let place = |log| {
            let log = self.logs.get(&log);
            log.map(|log| (log.object, log.dead))
        };
        let here = place(log);
        let all = self.interventions.iter().filter(|one| !one.is_refused);
        all.filter(move |one| place(one.log) == here)
    }

    /// Whether a parked message may have been retried after this number of events.
    pub(crate) fn may_be_retried(&self, log: LogId, offset: u64, since: u64) -> bool {
        let mut all = self.interventions_in(log);
        all.any(|one| match &one.change {
            Change::Retry { offset: chosen } => {
                one.may_follow(since) && chosen.is_none_or(|chosen| chosen.get() == offset)
            }
            _ => false,
        })
    }

    /// Whether a message has certainly stayed where it was since this number of events: nobody has
    /// purged, cancelled, moved or retried it, and it has not expired.
    pub(crate) fn is_untouched(&self, log: LogId, offset: u64, since: u64) -> bool {
        let number = self.seen.get(&(log, offset)).map(|seen| seen.number);
        let mut all = self.interventions_in(log);
        let is_changed = all.any(|one| match &one.change {
            Change::Pause(_) => false,
            _ => one.may_follow(since),
        });
        let expires = number.is_none_or(|number| self.expired(log, number).next().is_some());
        !is_changed && !expires
    }

    /// Whether a message may have left a queue although no consumer ended it. `offset` is `None` if
    /// its place is unknown.
    pub(crate) fn may_have_vanished(&self, log: LogId, offset: Option<u64>, number: u64) -> bool {
        self.may_be_removed(log, offset, number) || self.may_be_displaced(log)
    }

    /// Whether a person may have removed a message, or its time may have ended.
    pub(super) fn may_be_removed(&self, log: LogId, offset: Option<u64>, number: u64) -> bool {
        let mut all = self.interventions_in(log);
        let is_removed = all.any(|one| match &one.change {
            Change::Purge => offset.is_none_or(|offset| offset < self.purged_until(one, log)),
            Change::Cancel { offset: chosen } => offset.is_none_or(|it| it == chosen.get()),
            _ => false,
        });
        let mut expired = self.expired(log, number);
        let is_dropped = expired.any(|queue| !queue.rules.buries_expired);
        is_removed || is_dropped
    }

    /// Whether a message that died in a queue may have vanished from a queue that it went to.
    pub(crate) fn may_letter_have_vanished(&self, log: LogId, number: u64) -> bool {
        let Some(object) = self.logs.get(&log).map(|log| log.object) else {
            return false;
        };
        let targets = self.targets(object);
        let mut logs = self.logs.iter();
        logs.any(|(id, found)| {
            let is_elsewhere = *id != log && targets.contains(&found.object);
            is_elsewhere && self.may_have_vanished(*id, None, number)
        })
    }

    /// Upper bound of the offsets that a purge has removed.
    fn purged_until(&self, purge: &Intervened, log: LogId) -> u64 {
        let (Some((told, _)), true) = (purge.told, purge.log == log) else {
            return u64::MAX;
        };
        let later = self.batches.iter().filter(|batch| {
            // An earlier attempt may have been stored before.
            batch.log == log && batch.asked > told && batch.attempts <= 1
        });
        let later = later.filter_map(|batch| match &batch.answer {
            Answer::Done(offsets) => Some(offsets.start),
            _ => None,
        });
        later.min().unwrap_or(u64::MAX)
    }

    /// The shapes of a queue with which a message may have expired by now. A message keeps the time
    /// to live that it came with, and the shape at its end decides whether it is dropped.
    fn expired(&self, log: LogId, number: u64) -> impl Iterator<Item = &QueueShape> {
        let found = self.logs.get(&log).filter(|log| !log.dead);
        let message = self.messages.get(&number);
        let both = found.zip(message).into_iter();
        both.flat_map(move |(found, (message, batch))| {
            let age_ms = self.wall_max_ms + self.jumped_ms + ROUNDING_MS;
            let age_ms = age_ms.saturating_sub(self.batches[*batch].sent_wall);
            self.queues(found.object, 0).skip_while(move |queue| {
                let mut ends = [queue.rules.ttl_ms, message.asked.ttl_ms].into_iter();
                !ends.any(|ttl_ms| ttl_ms.is_some_and(|ttl_ms| ttl_ms <= age_ms))
            })
        })
    }

    /// Whether a queue may have dropped messages for newer ones. The invariant `displaced` checks
    /// how many.
    pub(super) fn may_be_displaced(&self, log: LogId) -> bool {
        self.drops_beyond(log).is_some()
    }

    /// The lowest limit beyond which a queue has dropped its oldest messages; `None` if it never
    /// had that policy.
    pub(crate) fn drops_beyond(&self, log: LogId) -> Option<u64> {
        let found = self.logs.get(&log).filter(|log| !log.dead)?;
        let queues = self.queues(found.object, 0);
        let dropping = queues.filter(|queue| queue.rules.overflow == Overflow::DropOldest);
        dropping.filter_map(|queue| queue.messages_max).min()
    }

    /// The objects that got dead letters which were sent back from one of these objects.
    pub(crate) fn sent_back_from(&self, objects: &BTreeSet<usize>) -> Vec<usize> {
        let object = |log| self.logs.get(&log).map(|log| log.object);
        let sent = self
            .interventions
            .iter()
            .filter_map(|one| match &one.change {
                Change::Send { to, .. } => Some((object(one.log)?, object(*to)?)),
                _ => None,
            });
        let sent = sent.filter(|(from, _)| objects.contains(from));
        sent.map(|(_, to)| to).collect()
    }

    /// Notes that confirmed changes may be lost, because disks came back from old copies.
    pub(crate) fn doubt_interventions(&mut self) {
        self.interventions
            .iter_mut()
            .for_each(|one| one.told = None);
    }

    /// Whether a person may have paused a queue and not resumed it.
    pub(crate) fn may_be_paused(&self, log: LogId) -> bool {
        let is_pause = |one: &Intervened| matches!(one.change, Change::Pause(_));
        let was_paused = self.interventions_in(log).any(is_pause);
        was_paused && !matches!(self.paused(log), Some((Paused::Nothing, _)))
    }

    /// What a person has certainly paused in a queue, with the number of events and the time when
    /// that was confirmed.
    pub(crate) fn paused(&self, log: LogId) -> Option<(Paused, (u64, u64))> {
        let pauses = self
            .interventions_in(log)
            .filter_map(|one| match one.change {
                Change::Pause(paused) => Some((one, paused)),
                _ => None,
            });
        let pauses: Vec<(&Intervened, Paused)> = pauses.collect();
        let ((last, paused), earlier) = pauses.split_last()?;
        let told = last.told.filter(|_| last.log == log)?;
        let is_over = |one: &Intervened| one.told.is_some_and(|(told, _)| told < last.asked);
        let is_certain = earlier.iter().all(|(one, _)| is_over(one));
        is_certain.then_some((*paused, told))
    }
}
