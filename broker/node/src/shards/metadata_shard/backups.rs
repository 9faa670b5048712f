//! Ends the record of a backup that its node cannot end: because the node has restarted, has left
//! or is silent, or because the time is up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_engine::catalogue::{BackupCommand, BackupRun, CatalogueCommand};

use super::MetadataShard;

/// A run without a report for this long has failed. Each leader counts from its election, so that
/// a time without a leader fails no run.
const SILENCE_MAX: Duration = Duration::from_secs(60);

impl MetadataShard {
    /// Ends the running backup if it is over. A follower only knows that of its own node's runs.
    pub(super) fn watch_backup(&mut self, now: Instant) {
        let Some(run) = self.state.catalogue.backups().running() else {
            return;
        };
        let is_own = run.node == self.core.id();
        let process = is_own.then(|| self.hooks.backup_process().unwrap_or(0));
        let has_restarted = is_own && process != run.runner.map(|runner| runner.process);
        if !has_restarted && !self.log.leads() {
            return;
        }
        let (roster, wall) = (self.state.catalogue.roster(), self.core.time_of_day());
        let heard = *self.work.backup_heard.get_or_insert(now);
        let is_silent = now.saturating_duration_since(heard) >= SILENCE_MAX && self.log.leads();
        let cause = run.lapse(roster, process, wall.wall());
        let Some(cause) = cause.or_else(|| is_silent.then(|| silent(run))) else {
            return;
        };
        let (core, run) = (Arc::clone(&self.core), run.id);
        let end = BackupCommand::End {
            run,
            progress: None,
            cause,
        };
        let backup = Some(Box::new(end));
        self.core.spawn(async move {
            // The next housekeeping tries again.
            let ended = core.order_catalogue(CatalogueCommand::Backup { backup });
            if let Err(refusal) = ended.await {
                tracing::debug!(run, %refusal, "a backup is not recorded as failed yet");
            }
        });
    }

    /// Notes that a command may be a sign of life of the running backup.
    pub(super) fn hear_backup(&mut self, command: &CatalogueCommand) {
        let CatalogueCommand::Backup {
            backup: Some(command),
        } = command
        else {
            return;
        };
        let running = self.state.catalogue.backups().running().map(|run| run.id);
        let is_heard = matches!(**command, BackupCommand::Note { run, .. } if running == Some(run));
        if is_heard || running != self.work.backup_run {
            (self.work.backup_run, self.work.backup_heard) = (running, None);
        }
    }
}

fn silent(run: &BackupRun) -> String {
    let (node, seconds) = (run.node, SILENCE_MAX.as_secs());
    format!("node {node}, which made the backup, has not reported for {seconds} s")
}
