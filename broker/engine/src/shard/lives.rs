//! The creation, configuration, freezing and removal of queues and partitions, by commands of the
//! catalogue. Each of these commands can be repeated without harm.

use alloc::sync::Arc;

use millrace_types::LogId;

use super::{Changes, Shard, own};
use crate::command::Command;
use crate::log::Log;
use crate::outcome::{BodyChange, Effect, Outcome};
use crate::partition::{Partition, PartitionConfiguration};
use crate::queue::{self, OutboxTarget, Queue};
use crate::refusal;

impl Shard {
    pub(super) fn change_life(&mut self, command: &Command, changes: &mut Changes) -> Outcome {
        match command {
            Command::ConfigureQueue { log, .. } if self.partitions.contains_key(log) => {
                return Outcome::Refused(refusal::invalid(alloc::format!(
                    "log id {log} is a partition"
                )));
            }
            Command::ConfigurePartition { log, .. } if self.queues.contains_key(log) => {
                return Outcome::Refused(refusal::invalid(alloc::format!(
                    "log id {log} is a queue"
                )));
            }
            Command::ConfigureQueue { .. } => self.configure_queue(command, changes),
            Command::ConfigurePartition {
                log,
                address,
                partition,
                revision,
                spec,
                role,
            } => {
                let configuration = PartitionConfiguration {
                    topic: address,
                    partition: *partition,
                    revision: *revision,
                    spec,
                };
                self.configure_partition(*log, &configuration, changes);
                self.note_role(*log, role.as_deref());
                if let Some(partition) = own(&mut self.partitions, *log) {
                    partition.set_role(role.as_deref(), *revision);
                }
            }
            Command::Freeze { log, revision } => self.freeze_log(*log, *revision, changes),
            Command::Remove {
                log,
                revision,
                outbox,
            } => self.remove(*log, *revision, outbox.as_deref(), changes),
            Command::Configured { revision } => {
                self.configured = self.configured.max(*revision);
            }
            _ => {}
        }
        self.release_lanes(changes);
        Outcome::Done
    }

    fn configure_queue(&mut self, command: &Command, changes: &mut Changes) {
        let Command::ConfigureQueue {
            log,
            address,
            revision,
            spec,
            dead_letters,
            role,
        } = command
        else {
            return;
        };
        let configuration = queue::QueueConfiguration {
            address,
            revision: *revision,
            spec: self.specs.share(spec),
            dead_letters: *dead_letters,
        };
        let (log, now, first) = (*log, self.stamp, self.first_offset);
        if let Some(old) = self.queues.get(&log) {
            self.topic_index.remove(log, old.spec());
        } else {
            if *revision <= self.configured {
                // The command is a repetition, and the queue has been removed since.
                return;
            }
            let mut queue = Queue::new(log, &configuration);
            queue.set_semantics(self.semantics);
            queue.set_hold(self.hold);
            queue.begin_at(self.first_offset);
            self.queues.insert(log, Arc::new(queue));
        }
        self.note_role(log, role.as_deref());
        self.on_queue(log, changes, |queue, _| {
            queue.set_role(role.as_deref(), *revision, first);
            queue.configure(&configuration, now);
            Outcome::Done
        });
        self.recount(log, self.dedup_ids_of(log));
        changes.effects.push(Effect::Reconfigured { log });
        if let Some(queue) = self.queues.get(&log) {
            self.topic_index.add(log, queue.spec());
            queue.outstanding(&mut changes.effects);
        }
    }

    /// Applies `Command::FinishPeriod`, which ends removed bindings in one partition.
    pub(super) fn finish_period(&mut self, command: &Command, changes: &mut Changes) -> Outcome {
        let Command::FinishPeriod {
            queue,
            partition,
            period,
        } = command
        else {
            return Outcome::Done;
        };
        let now = self.stamp.wall;
        self.on_queue(*queue, changes, |queue, changes| {
            queue.finish_period(*partition, *period, now, changes)
        })
    }

    fn configure_partition(
        &mut self,
        log: LogId,
        configuration: &PartitionConfiguration<'_>,
        changes: &mut Changes,
    ) {
        match own(&mut self.partitions, log) {
            Some(partition) => partition.configure(configuration),
            None if configuration.revision <= self.configured => return,
            None => {
                let mut partition = Partition::new(log, configuration);
                partition.begin_anew(self.first_offset);
                self.partitions.insert(log, Arc::new(partition));
            }
        }
        self.recount(log, self.dedup_ids_of(log));
        changes.effects.push(Effect::Reconfigured { log });
    }

    fn freeze_log(&mut self, log: LogId, revision: u64, changes: &mut Changes) {
        if let Some(partition) = own(&mut self.partitions, log) {
            partition.freeze(revision);
        } else if self.queues.contains_key(&log) {
            self.on_queue(log, changes, |queue, _| {
                queue.freeze(revision);
                queue.update_stopped();
                Outcome::Done
            });
        } else {
            return;
        }
        changes.effects.push(Effect::Reconfigured { log });
    }

    fn remove(
        &mut self,
        log: LogId,
        revision: u64,
        outbox: Option<&OutboxTarget>,
        changes: &mut Changes,
    ) {
        let newer = self.queue(log).map(Queue::revision);
        let newer = newer.or(self.partition(log).map(Partition::revision));
        if newer.is_none_or(|known| known > revision) {
            return;
        }
        let dedup_ids = self.dedup_ids_of(log);
        self.count_removed(log, outbox, changes);
        if let Some(queue) = self.queues.remove(&log) {
            self.topic_index.remove(log, queue.spec());
            for view in queue.sessions() {
                let session = view.session;
                self.sessions.remove(&session);
                changes.effects.push(Effect::SessionClosed { session });
            }
            self.deadlines.set(log, None);
            self.appointments.set(log, None);
            self.overdue.set(log, None);
            let arrivals = queue.arrivals();
            if arrivals.len() > 0 {
                self.departed.insert(log, arrivals);
            }
            if let Some(target) = outbox {
                self.keep_outbox(&queue, target, changes);
            }
        }
        self.partitions.remove(&log);
        self.recount(log, dedup_ids);
        if !self.deleted.contains_key(&log) {
            changes.bodies.push(BodyChange::DiscardAll { log });
        }
        changes.effects.push(Effect::Reconfigured { log });
    }
}
