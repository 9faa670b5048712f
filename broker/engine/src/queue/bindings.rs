//! The cursors of a queue's bindings. A queue has one cursor in a partition, which belongs to the
//! first period that it has not finished there. A period whose bindings are all removed goes on
//! until its pump has passed their messages.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use millrace_types::{LogId, Offset, Wall};

use super::Queue;
use crate::outcome::{Effect, Outcome};
use crate::semantics::Semantics;
use crate::shard::Changes;
use crate::spec::BoundTopic;

impl Queue {
    /// Gives each bound partition a cursor. New cursors start at 0 and thus at the earliest message
    /// kept: when a topic and its queues are declared together, the queues miss no message that is
    /// published before they are bound. If the binding starts later, its pump moves the cursors on.
    pub(super) fn bind(&mut self, now: Wall) {
        self.move_to_new_copies();
        let old = core::mem::take(&mut self.cursors);
        let finished = core::mem::take(&mut self.periods);
        let spec = Arc::clone(&self.spec);
        let is_known = |partition| old.contains_key(partition) || finished.contains_key(partition);
        for topic in &spec.bindings {
            let is_new = !topic.partitions.iter().any(is_known);
            let is_over = topic.end().is_some();
            for partition in &topic.partitions {
                let next = finished.get(partition).copied().unwrap_or(0);
                if self.cursors.contains_key(partition) {
                    continue;
                }
                if is_over && topic.period < next {
                    self.set_period(*partition, next);
                    continue;
                }
                self.set_period(*partition, topic.period);
                if let Some(cursor) = old.get(partition).filter(|_| topic.period <= next) {
                    self.cursors.insert(*partition, *cursor);
                    self.advance_start(*partition, topic.start);
                    continue;
                }
                self.cursors.insert(*partition, Offset::default());
                // A start that has passed does not apply to partitions that the topic gets later:
                // they are newer than the start, so the queue copies them from the beginning.
                let applies = |start: &Wall| is_new || is_known(partition) || *start > now;
                match topic.start.filter(applies) {
                    Some(start) => self.starts.insert(*partition, start),
                    None => self.starts.remove(partition),
                };
            }
        }
        let cursors = &self.cursors;
        self.starts
            .retain(|partition, _| cursors.contains_key(partition));
    }

    /// Carries the positions in discarded partitions over, as far as their new copies are equal.
    fn move_to_new_copies(&mut self) {
        for topic in &self.spec.bindings {
            for (new, old) in topic.partitions.iter().zip(&topic.replaced) {
                if let Some(period) = self.periods.remove(&old.log) {
                    self.periods.insert(*new, period);
                }
                if old.shared_end > Offset::default()
                    && let Some(cursor) = self.cursors.remove(&old.log)
                {
                    self.cursors.insert(*new, cursor.min(old.shared_end));
                    let start = self.starts.remove(&old.log);
                    self.starts.extend(start.map(|it| (*new, it)));
                }
            }
        }
    }

    fn set_period(&mut self, partition: LogId, period: u64) {
        match period {
            0 => self.periods.remove(&partition),
            _ => self.periods.insert(partition, period),
        };
    }

    /// Makes a start that the cursor has not reached earlier, if a binding that was added needs it.
    fn advance_start(&mut self, partition: LogId, start: Option<Wall>) {
        let pending = self.starts.get(&partition).copied();
        if self.semantics == Semantics::Current && start < pending {
            match start {
                Some(start) => self.starts.insert(partition, start),
                None => self.starts.remove(&partition),
            };
        }
    }

    /// Applies `Command::FinishPeriod`.
    pub(crate) fn finish_period(
        &mut self,
        partition: LogId,
        period: Option<u64>,
        now: Wall,
        changes: &mut Changes,
    ) -> Outcome {
        let mut periods = self.spec.bindings.iter();
        let current = periods.find(|topic| self.cursor_in(topic, partition).is_some());
        let over = current.filter(|topic| topic.end().is_some() && Some(topic.period) == period);
        if let Some(next) = over.map(|topic| topic.period.saturating_add(1)) {
            self.cursors.remove(&partition);
            self.set_period(partition, next);
            self.bind(now);
            changes.effects.push(Effect::Reconfigured { log: self.log });
        }
        Outcome::Done
    }

    /// The cursors that belong to one period of a bound topic, by partition.
    #[must_use]
    pub fn cursors_in(&self, topic: &BoundTopic) -> BTreeMap<LogId, Offset> {
        let cursor = |partition: &LogId| Some((*partition, self.cursor_in(topic, *partition)?));
        topic.partitions.iter().filter_map(cursor).collect()
    }

    /// Moves a cursor forward over messages that the queue does not get.
    pub(crate) fn skip_to(&mut self, partition: LogId, to: Offset) {
        if let Some(cursor) = self.cursors.get_mut(&partition) {
            *cursor = to.max(*cursor);
        }
    }

    /// The cursor in a partition, if it belongs to this period of a bound topic.
    #[must_use]
    pub fn cursor_in(&self, topic: &BoundTopic, partition: LogId) -> Option<Offset> {
        let period = self.periods.get(&partition).copied().unwrap_or(0);
        let is_current = period == topic.period && topic.partitions.contains(&partition);
        self.cursor(partition).filter(|_| is_current)
    }

    /// Whether the queue has to finish a period whose bindings are all removed.
    #[must_use]
    pub fn has_period_to_finish(&self) -> bool {
        let mut over = self.spec.bindings.iter().filter(|it| it.end().is_some());
        over.any(|topic| !self.cursors_in(topic).is_empty())
    }
}
