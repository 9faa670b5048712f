//! Computes the changes that data shards have not applied yet.

use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, LogId, Refusal, ShardId};

use super::Catalogue;
use super::compile;
use super::topology::Scene;
use crate::command::Command;
use crate::refusal;
use crate::restored::HoldStage;

/// A log with a change that its shard has not applied yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Untold {
    log: LogId,
    /// Address of the object that the log belongs to; `None` if the log was removed.
    owner: Option<Arc<Address>>,
}

impl Untold {
    /// Id of the log.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.log
    }
}

impl Catalogue {
    pub(super) fn shard_configured(
        &mut self,
        shard: ShardId,
        revision: u64,
    ) -> Result<bool, Refusal> {
        let topology = &mut self.topology;
        let known = (1..=topology.data_shards).contains(&shard.get());
        if !known || revision > topology.revision {
            return Err(refusal::invalid(format!(
                "shard {shard} cannot be at revision {revision}: there are {} data shards and \
                 the topology is at {}",
                topology.data_shards, topology.revision
            )));
        }
        if revision <= topology.done(shard) {
            return Ok(false);
        }
        topology.configured.insert(shard, revision);
        self.removed.retain(|(of, log), removed| {
            let is_untold = *of != shard || *removed > revision;
            if !is_untold {
                self.outboxes.remove(log);
            }
            is_untold
        });
        self.index.done(shard, revision);
        Ok(true)
    }

    /// The logs of a data shard that changed after revision `applied`, in order of log id, starting
    /// after one. Returns at most `max` of them, and fewer at the end. When the shard has applied
    /// the commands that `command_for` returns for them, page by page, it has applied everything up
    /// to the revision at which the first page was made.
    #[must_use]
    pub fn untold(
        &self,
        shard: ShardId,
        applied: u64,
        after: Option<LogId>,
        max: usize,
    ) -> Vec<Untold> {
        let first = after.map_or(0, |after| after.get().saturating_add(1));
        let range = (shard, LogId::new(first))..=(shard, LogId::new(u64::MAX));
        let removed = self.removed.range(range);
        let removed = removed.filter(|(_, revision)| **revision > applied);
        let mut untold: Vec<Untold> = removed
            .take(max)
            .map(|((_, log), _)| Untold {
                log: *log,
                owner: None,
            })
            .collect();
        if applied >= self.topology.done(shard) {
            let changed = self.index.untold(shard, after);
            let changed = changed.filter(|(_, change)| change.told > applied);
            untold.extend(changed.take(max).map(|(log, change)| Untold {
                log,
                owner: Some(Arc::clone(&change.owner)),
            }));
        } else {
            // The shard has applied less than it reported before: a backup had it as an empty one.
            for placed in self.topology.objects.iter() {
                let lanes = placed.lanes();
                let of_shard = lanes.filter(|lane| lane.shard == shard && lane.log.get() >= first);
                let changed = of_shard.filter(|lane| lane.told > applied);
                untold.extend(changed.map(|lane| Untold {
                    log: lane.log,
                    owner: Some(Arc::clone(&placed.address)),
                }));
            }
        }
        untold.sort_unstable_by_key(|untold| untold.log);
        untold.truncate(max);
        untold
    }

    /// The command that brings a log on a shard up to date; `None` if the shard has no change to
    /// apply any more.
    #[must_use]
    pub fn command_for(&self, shard: ShardId, untold: &Untold) -> Option<Command> {
        let log = untold.log;
        if let Some(revision) = self.removed.get(&(shard, log)) {
            let (revision, outbox) = (*revision, self.outboxes.get(&log).cloned().map(Box::new));
            return Some(Command::Remove {
                log,
                revision,
                outbox,
            });
        }
        let objects = &self.topology.objects;
        let placed = objects.get(untold.owner.as_ref()?)?;
        let lane = placed.lane(log)?;
        Some(compile::command(&Scene::now(objects), placed, lane))
    }

    /// The commands that bring a data shard from revision `applied` to the present one. There is
    /// one for each log that changed, in order of log id, and `Configured` at the end. Empty if the
    /// shard has applied everything. The commands can be repeated without harm.
    #[must_use]
    pub fn commands_for(&self, shard: ShardId, applied: u64) -> Vec<Command> {
        let revision = self.revision();
        if applied >= revision {
            return Vec::new();
        }
        let untold = self.untold(shard, applied, None, usize::MAX);
        let commands = untold.iter().filter_map(|log| self.command_for(shard, log));
        let first = self.empty_command(shard, applied).into_iter();
        let first = first.chain(self.hold_command(applied, HoldStage::Held));
        let first = first.chain(self.fence_command(applied));
        let last = self.hold_command(applied, HoldStage::Ended);
        let all = first.chain(commands).chain(last);
        all.chain([Command::Configured { revision }]).collect()
    }
}
