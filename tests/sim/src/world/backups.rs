//! The parts of a world with backups: work that passes between shards during a cut, the checks of
//! the bucket, and the backups that have to succeed when the faults are over.

use super::{EndOfRun, World};
use crate::backups::Restores;
use crate::plan::{BackupCall, Shape, generate};

/// Upper bound for the messages of a relay.
const RELAYED_MAX: usize = 40;
/// How long a relay waits for an acknowledgement.
const RELAY_WAIT_MS: u64 = 100;
/// Time between two attempts to make a backup without faults.
const ATTEMPT_MS: u64 = 5_000;
/// Number of these attempts. A backup that has lost its node may block others for a minute.
const ATTEMPTS_MAX: u32 = 24;

impl World<'_> {
    /// Publishes to one log after the other until the running backup has its moment.
    pub(super) fn relay(&mut self, gap_ms: u64) -> Result<(), EndOfRun> {
        for (object, partition) in self.synced_logs().into_iter().cycle().take(RELAYED_MAX) {
            let running = self.state.archive.state().running.clone();
            if running.is_none_or(|progress| progress.snapshot().moment.is_some()) {
                break;
            }
            let Some(client) = self.client_of(object, false, partition) else {
                break;
            };
            let batch = self.state.watch.with(|state| state.facts.batches.len());
            self.report.operations += 1;
            client.publish(object, partition, &[1]);
            self.wait_until(RELAY_WAIT_MS, |world| {
                let watch = &world.state.watch;
                watch.with(|state| {
                    state
                        .facts
                        .batches
                        .get(batch)
                        .is_none_or(|it| it.answered > 0)
                })
            })?;
            if gap_ms > 0 {
                self.wait(gap_ms)?;
            }
        }
        Ok(())
    }

    /// The objects and partitions whose publishers learn their offsets.
    fn synced_logs(&self) -> Vec<(usize, u32)> {
        let objects = self.plan.objects.iter().enumerate();
        let objects = objects.filter(|(object, _)| self.is_alone() || object % 2 == 0);
        let logs = objects.flat_map(|(object, shape)| {
            let partitions = match shape {
                Shape::Queue(_) => 1,
                Shape::Topic(topic) => topic.partitions,
            };
            (0..partitions).map(move |partition| (object, partition))
        });
        logs.collect()
    }

    /// Checks what has happened to the bucket since the last check.
    pub(super) fn check_bucket(&mut self) -> Result<(), EndOfRun> {
        self.restore_backups(Restores::New)
    }

    fn restore_backups(&mut self, which: Restores) -> Result<(), EndOfRun> {
        let (archive, watch) = (&self.state.archive, &self.state.watch);
        let checked = archive.check(watch, self.plan.seed, which);
        self.report.restores += checked.map_err(|what| self.violated("backups", what))?;
        Ok(())
    }

    /// Makes a backup, which has to succeed soon unless a disk is damaged.
    pub(super) fn back_up_without_faults(&mut self) -> Result<(), EndOfRun> {
        let is_damaged = self.state.watch.with(|state| state.facts.damage.is_any());
        if !generate::has_backups(self.plan.seed) || (is_damaged && self.is_alone()) {
            return self.check_bucket();
        }
        let taken = |world: &Self| world.state.archive.state().taken.len();
        let before = taken(self);
        for _ in 0..ATTEMPTS_MAX {
            let node = self.anybody();
            let client = self.client(node).ok_or(EndOfRun)?;
            client.call_backup(BackupCall::calm());
            self.wait_until(ATTEMPT_MS, |world| {
                taken(world) > before && world.state.archive.state().running.is_none()
            })?;
            self.stop_at_violation()?;
            self.check_bucket()?;
            if taken(self) > before {
                return Ok(());
            }
        }
        let failure = self.state.archive.state().failure.clone();
        Err(self.violated("liveness", format!("no backup succeeds: {failure}")))
    }

    /// Makes a last backup, of new messages and perhaps of a history that has begun anew. Then
    /// restores all that are left.
    pub(super) fn finish_backups(&mut self) -> Result<(), EndOfRun> {
        if !generate::has_backups(self.plan.seed) {
            return Ok(());
        }
        self.check_bucket()?;
        if !self.has_devices() {
            for (object, partition) in self.synced_logs() {
                let client = self.client_of(object, false, partition).ok_or(EndOfRun)?;
                client.publish(object, partition, &[3]);
            }
            self.wait(RELAY_WAIT_MS)?;
        }
        self.back_up_without_faults()?;
        self.restore_backups(Restores::All)
    }
}
