//! Applies the steps of commits. Each checks everything before it changes anything.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{ErrorCode, Refusal};

use super::{Changes, Shard};
use crate::command::{BatchHeader, Settle};
use crate::commit::{
    AttemptId, COMMIT_SETTLEMENTS_MAX, CommitDecision, CommitReceipt, CommitStep, CommitTable,
    QueueInput, TargetDemand,
};
use crate::outcome::Outcome;
use crate::refusal;

impl Shard {
    /// The commits that are under way in this shard.
    #[must_use]
    pub const fn commits(&self) -> &CommitTable {
        &self.commits
    }

    /// Checks a step without applying it. Returns true if it was applied before.
    ///
    /// # Errors
    /// The refusal that the step would get now.
    pub fn check_commit(&self, step: &CommitStep) -> Result<bool, Refusal> {
        let (commits, now) = (&self.commits, self.stamp.elapsed);
        match step {
            CommitStep::Decide(it) if commits.ids.look(&it.id, now)? => Ok(true),
            CommitStep::Decide(it) => self.check_decision(it).map(|()| false),
            CommitStep::Refuse { id, .. } => commits.ids.look(id, now),
            CommitStep::Pin(attempt, _) if commits.pinned.contains_key(attempt) => Ok(true),
            CommitStep::Pin(_, it) => self.check_inputs(&it.inputs).map(|()| false),
            _ => Ok(false),
        }
    }

    /// Checks whether a queue or partition would take the copies of a commit now. One that is not
    /// configured yet is empty.
    ///
    /// # Errors
    /// `QUEUE_FULL`, `PAUSED`, `ORPHANED`; `INVALID_ARGUMENT` if they exceed a whole limit.
    pub fn check_demand(&self, demand: &TargetDemand) -> Result<(), Refusal> {
        let batch = BatchHeader {
            count: demand.count,
            bytes: demand.bytes,
            ..BatchHeader::default()
        };
        match (self.queue(demand.log), self.log(demand.log)) {
            (Some(queue), _) => queue.check_demand(&batch, &demand.accepted),
            (None, Some(partition)) => partition.check_publish(&batch),
            (None, None) => Ok(()),
        }
    }

    pub(super) fn commit(
        &mut self,
        step: &CommitStep,
        changes: &mut Changes,
    ) -> Result<Outcome, Refusal> {
        let is_duplicate = self.check_commit(step)?;
        match step {
            CommitStep::Decide(commit) => {
                if !is_duplicate {
                    self.apply_decision(commit, changes)?;
                }
                let lanes = commit.shares.iter().map(|(_, it)| it.target.log);
                let lanes = lanes.filter_map(|log| Some((log, self.outbox.lane_end(log)?)));
                return Ok(Outcome::Committed(CommitReceipt {
                    is_duplicate,
                    lanes: lanes.collect(),
                    unrouted: commit.exchanges.first().and(self.outbox.last_unrouted()),
                }));
            }
            // The targets of the commit are not known here.
            CommitStep::Refuse { .. } if is_duplicate => {
                return Ok(Outcome::Committed(CommitReceipt {
                    is_duplicate,
                    lanes: Vec::from_iter(self.outbox.lane_ends()),
                    unrouted: self.outbox.last_unrouted(),
                }));
            }
            CommitStep::Refuse { id, code } => {
                self.commits.ids.note(id, Some(*code), self.stamp.elapsed);
            }
            CommitStep::Pin(..) if is_duplicate => {}
            CommitStep::Pin(attempt, leases) => {
                for QueueInput {
                    queue, settlements, ..
                } in &leases.inputs
                {
                    self.on_queue(*queue, changes, |q, _| q.pin(settlements, attempt.owner));
                }
                (self.commits.pinned).insert(*attempt, Arc::new(leases.clone()));
            }
            CommitStep::Resolve(attempt) => {
                return Ok(match self.commits.resolve(*attempt) {
                    true => Outcome::Committed(CommitReceipt::default()),
                    false => Outcome::Done,
                });
            }
            CommitStep::Finish(attempts) => {
                for attempt in attempts {
                    self.unpin(*attempt, None, changes);
                }
            }
            CommitStep::Release(attempt) => {
                self.unpin(*attempt, Some(&Settle::Release { delay_ms: 0 }), changes);
            }
            CommitStep::Forget(attempts) => {
                for attempt in attempts {
                    self.commits.unfinished.remove(attempt);
                }
            }
        }
        Ok(Outcome::Done)
    }

    fn check_decision(&self, commit: &CommitDecision) -> Result<(), Refusal> {
        if let Some((attempt, _)) = &commit.pinned
            && self.commits.is_aborted(*attempt)
        {
            let text = "the commit took too long, and some of its deliveries were released";
            return Err(Refusal::new(ErrorCode::StaleDelivery, text));
        }
        self.check_inputs(&commit.inputs)?;
        if let Some(links) = &self.links {
            for (address, share) in &commit.shares {
                links.check_log(address, share.target.log)?;
            }
        }
        if let Some(cursors) = &commit.cursors {
            self.check_unsealed(&cursors.cursors).map_err(of_cursors)?;
            self.groups.check_input(cursors).map_err(of_cursors)?;
        }
        self.commits.check_room(&self.outbox, commit)
    }

    fn check_inputs(&self, inputs: &[QueueInput]) -> Result<(), Refusal> {
        let mut named = BTreeSet::new();
        for input in inputs {
            for (at, wanted) in input.settlements.iter().enumerate() {
                let checked = if !named.insert((input.queue, wanted.held)) {
                    Err(refusal::invalid("a commit names each delivery once"))
                } else if named.len() > COMMIT_SETTLEMENTS_MAX {
                    let text = format!("a commit has at most {COMMIT_SETTLEMENTS_MAX} settlements");
                    Err(refusal::invalid(text))
                } else if let Some(queue) = self.queue(input.queue) {
                    queue.check_settlement(wanted)
                } else {
                    let text = "the queue of this delivery is gone";
                    Err(Refusal::new(ErrorCode::StaleDelivery, text).with("queue", "removed"))
                };
                let position = input.positions.get(at).copied().unwrap_or_default();
                checked.map_err(|it| it.with("part", format!("tags[{position}]")))?;
            }
        }
        Ok(())
    }

    fn apply_decision(
        &mut self,
        commit: &CommitDecision,
        changes: &mut Changes,
    ) -> Result<(), Refusal> {
        let stamp = self.stamp;
        // This comes first, because the limits of groups can still refuse it.
        if let Some(it) = &commit.cursors {
            let moved = self.groups.commit(&it.group, &it.cursors, &[], stamp);
            moved.map_err(of_cursors)?;
            self.forget_inherited(&it.group);
        }
        self.commits.ids.note(&commit.id, None, stamp.elapsed);
        if let Some((attempt, shards)) = &commit.pinned {
            self.commits.unfinished.insert(*attempt, shards.clone());
        }
        (self.outbox).take_commit(commit, stamp.wall, &mut self.held, changes);
        for (address, share) in &commit.shares {
            (self.commits.lanes).insert(share.target.log, address.namespace().into());
        }
        for it in &commit.inputs {
            self.on_queue(it.queue, changes, |q, _| {
                q.settle_all(&it.settlements, stamp)
            });
        }
        Ok(())
    }

    /// Messages that were purged meanwhile, or deleted with their queue, need no settlement.
    fn unpin(&mut self, attempt: AttemptId, instead: Option<&Settle>, changes: &mut Changes) {
        let (stamp, leases) = (self.stamp, self.commits.pinned.remove(&attempt));
        for input in leases.iter().flat_map(|it| &it.inputs) {
            self.on_queue(input.queue, changes, |queue, _| {
                queue.unpin(&input.settlements, attempt.owner, instead, stamp)
            });
        }
    }
}

fn of_cursors(refusal: Refusal) -> Refusal {
    refusal.with("part", "cursors")
}
