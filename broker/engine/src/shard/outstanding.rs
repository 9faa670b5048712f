//! Finds the work and the deadlines that follow from a shard's state.

use alloc::vec::Vec;

use millrace_types::{Elapsed, LogId};

use super::Shard;
use crate::outcome::Effect;

impl Shard {
    /// Computes the work that a leader may have to do from the state alone. Looks at about `max`
    /// queues and partitions in order of log id, starting after one; each partition that a queue is
    /// bound to counts too. Each partition has an `Effect::Appended` with its end. Also returns the
    /// last log id it looked at, or `None` at the end.
    ///
    /// A leader that calls this regularly finds the work of every lost effect, and a new leader
    /// that of its predecessors. Deliveries are not included: a session gets them again when it
    /// attaches, and `Queue::session_leases` shows what it should have.
    #[must_use]
    pub fn outstanding(&self, after: Option<LogId>, max: usize) -> (Vec<Effect>, Option<LogId>) {
        let mut queues = self.queues.after(after).peekable();
        let mut partitions = self.partitions.after(after).peekable();
        let (mut effects, mut last, mut left) = (Vec::new(), None, max);
        if after.is_none() {
            self.outbox.outstanding(&mut effects);
            let deleted = self.deleted.keys().copied();
            effects.extend(deleted.map(|queue| Effect::DeadLettersDue { queue }));
            self.outstanding_transactions(&mut effects);
        }
        while left > 0 {
            left -= 1;
            let queue = queues.peek().map(|(log, _)| **log);
            let partition = partitions.peek().map(|(log, _)| **log);
            if partition.is_none_or(|log| queue.is_some_and(|queue| queue < log)) {
                let Some((log, queue)) = queues.next() else {
                    return (effects, None);
                };
                queue.outstanding(&mut effects);
                left = left.saturating_sub(queue.bound_len());
                last = Some(*log);
            } else if let Some((log, partition)) = partitions.next() {
                let (log, end) = (*log, partition.stable_end());
                effects.push(Effect::Appended { log, end });
                last = Some(log);
            }
        }
        (effects, last)
    }

    /// When the next lease, delay, session, message or dedup id ends: a `Tick` is due then. The
    /// time lies in the past if one entry could not end everything that was due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Elapsed> {
        if self.detaching.is_some() {
            return Some(Elapsed::default());
        }
        let next = [
            self.deadlines.first().map(|(deadline, _)| deadline),
            self.forgetting.first().map(|(deadline, _)| deadline),
            self.next_appointment(),
            self.commits.ids.next_deadline(),
            self.delays.next_deadline(self.stamp),
            self.clients.next_deadline(self.stamp.elapsed),
            self.transactions.next_deadline(self.stamp.elapsed),
        ];
        next.iter().flatten().copied().min()
    }

    /// The end of the first timer that goes by shard time, such as a lease or a dedup window.
    /// Client sessions are left out: they cause an entry each minute anyway.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Elapsed> {
        let next = [
            self.deadlines.first().map(|(deadline, _)| deadline),
            self.forgetting.first().map(|(deadline, _)| deadline),
            self.commits.ids.next_deadline(),
            self.delays.forgets_at(),
            self.transactions.next_deadline(self.stamp.elapsed),
        ];
        next.into_iter().flatten().min()
    }
}
