//! The steps of transactions: passes those of the coordinator to its table, and carries out those
//! of a participant in partitions and groups.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{ErrorCode, LogId, Offset, Refusal, Wall};

use super::{Changes, Shard, own};
use crate::balance::Fate;
use crate::command::Command;
use crate::group::{Committer, GroupCursors, GroupName, Supersession};
use crate::outcome::{Effect, Outcome};
use crate::transaction::{
    ABORTED_RUNS_MAX, Decision, Participations, Ticket, TransactionChange, TransactionTable,
};

impl Shard {
    /// The transactions that this shard coordinates.
    #[must_use]
    pub const fn transactions(&self) -> &TransactionTable {
        &self.transactions
    }

    /// The transactions that have written to this shard.
    #[must_use]
    pub const fn participations(&self) -> &Participations {
        &self.participations
    }

    /// Applies `Command::Transaction`.
    #[inline(never)]
    pub(super) fn transact(
        &mut self,
        change: Option<&TransactionChange>,
        changes: &mut Changes,
    ) -> Outcome {
        let outcome = match change {
            None => Ok(Outcome::Done),
            Some(TransactionChange::Stage {
                ticket,
                group,
                by,
                cursors,
            }) => self.stage_cursors(*ticket, group, by.as_ref(), cursors),
            Some(TransactionChange::Finish(ticket, decision)) => {
                Ok(self.finish_transaction(*ticket, *decision, changes))
            }
            Some(change) => self
                .transactions
                .apply(self.id, change, self.stamp, changes),
        };
        outcome.unwrap_or_else(Outcome::Refused)
    }

    /// Refuses unless a log can take one more batch of a transaction.
    pub(super) fn check_undecided(&self, ticket: Ticket, log: LogId) -> Result<(), Refusal> {
        if let Some(queue) = self.queue(log) {
            let queue = queue.address();
            let text = format!("{queue} takes no transactional producer: bind it to a topic");
            return Err(Refusal::new(ErrorCode::WrongKind, text));
        }
        if let Some(checked) = self.later_runs.check(ticket, log) {
            return checked;
        }
        let namespace = self.partition(log).map(|it| it.topic().namespace());
        namespace.map_or(Ok(()), |it| self.participations.check_range(it))
    }

    /// Hides the batch that a partition has just appended, until its transaction is finished.
    pub(super) fn note_undecided(&mut self, ticket: Ticket, log: LogId, offsets: &Range<Offset>) {
        if !self.later_runs.push(ticket, log, offsets)
            && let Some(partition) = own(&mut self.partitions, log)
            && partition.add_undecided(ticket, offsets)
        {
            let namespace = partition.topic().namespace();
            self.participations
                .add_range(ticket, namespace, log, offsets.start);
            if self.transactions.is_upgraded() {
                let none = offsets.end..offsets.end;
                self.later_runs.begin(ticket, log, namespace, none);
            }
        }
    }

    /// Drops the pending cursors that a change of a group, which was applied, has overwritten.
    pub(super) fn supersede_pending(&mut self, command: &Command) {
        if let Command::Group {
            group,
            group_change: Some(change),
        } = command
        {
            self.supersede(group, Supersession::Change(change));
        }
    }

    pub(super) fn outstanding_transactions(&self, effects: &mut Vec<Effect>) {
        self.transactions.outstanding(effects);
        if self.participations.tickets().next().is_some() {
            effects.push(Effect::ParticipationsOpen);
        }
    }

    /// Tells the groups of a state that was read from disk which cursors are pending.
    pub(super) fn restore_pending_cursors(&mut self) {
        for (ticket, participation) in self.participations.all() {
            for (group, cursors) in &participation.cursors {
                self.groups.set_pending(group, ticket, cursors);
            }
        }
    }

    fn stage_cursors(
        &mut self,
        ticket: Ticket,
        group: &GroupName,
        by: Option<&Committer>,
        cursors: &GroupCursors,
    ) -> Result<Outcome, Refusal> {
        self.participations.check(ticket)?;
        self.check_unsealed(cursors)?;
        let written = match self.transactions.is_upgraded() {
            true => self.groups.next_pending(group),
            false => Wall::default(),
        };
        let all = self.groups.stage(group, ticket, by, cursors, written)?;
        self.participations
            .join(ticket)
            .cursors
            .insert(group.clone(), all);
        Ok(Outcome::Done)
    }

    fn supersede(&mut self, group: &GroupName, by: Supersession<'_>) {
        if !self.transactions.is_upgraded() {
            return;
        }
        for (ticket, left) in self.groups.supersede(group, by) {
            let cursors = &mut self.participations.join(ticket).cursors;
            cursors.insert(group.clone(), left);
        }
    }

    /// The first runs go last, so that readers wait until all later ones are removed.
    fn finish_transaction(
        &mut self,
        ticket: Ticket,
        decision: Decision,
        changes: &mut Changes,
    ) -> Outcome {
        self.participations.close(ticket);
        let mut aborted = 0;
        while let Some(runs) = self.later_runs.take(ticket) {
            if decision == Decision::Abort
                && let Some(offsets) = Some(runs.unpack()).filter(|it| !it.is_empty())
            {
                aborted += offsets.len() as u64;
                self.on_partition(runs.log, Fate::Aborted, changes, |partition, changes| {
                    partition.abort_runs(offsets, changes);
                });
            }
            if aborted >= ABORTED_RUNS_MAX {
                return Outcome::Numbered(aborted);
            }
        }
        let ended = self.participations.finish(ticket);
        let mut by_log: BTreeMap<LogId, Vec<Offset>> = BTreeMap::new();
        for (log, first) in ended.ranges.values().flatten() {
            by_log.entry(*log).or_default().push(*first);
        }
        for (log, firsts) in by_log {
            self.on_partition(log, Fate::Aborted, changes, |partition, changes| {
                partition.finish_undecided(&firsts, decision, changes);
            });
        }
        for (group, cursors) in &ended.cursors {
            self.groups
                .finish_pending(group, ticket, decision, self.stamp);
            if decision == Decision::Commit {
                self.supersede(group, Supersession::Transaction(cursors));
                self.forget_inherited(group);
            }
        }
        Outcome::Done
    }
}
