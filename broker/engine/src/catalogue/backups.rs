//! The catalogue's records of backups: the one that runs, and the latest results of each series.
//! `backups/change.rs` applies the commands. The records have no credentials, and a bounded size.

mod change;
mod command;
mod run;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;

use millrace_types::{Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::Catalogue;

pub use command::BackupCommand;
pub use run::{BackupOrder, BackupPhase, BackupProgress, BackupRun, BackupRunner};

/// Upper bound of series. Each is a label value of metrics, and a part of every status.
pub const BACKUP_SERIES_MAX: usize = 64;
/// Upper bound of the name of a series or a backup, or of an order's id, in bytes. A Kubernetes
/// namespace, name and uid fit together.
pub const BACKUP_NAME_BYTES_MAX: usize = 512;
/// Upper bound of a bucket's URL or a failure's cause in bytes. A longer cause is cut short.
pub const BACKUP_TEXT_BYTES_MAX: usize = 2_048;
/// Upper bound of the names of successes that are remembered beside the last one of each series.
const SUCCESSES_MAX: usize = 64;

/// What the cluster knows about its backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecords {
    revision: u64,
    /// The run id that was assigned last.
    last_run: u64,
    running: Option<BackupRun>,
    series: BTreeMap<String, BackupSeries>,
    /// Names of complete backups, the latest at the end.
    successes: VecDeque<String>,
    /// The ticket of the last `Cancel` that ended a run.
    cancelled_by: u64,
}

/// The latest results of backups that belong together, such as those of one schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSeries {
    /// Name of the series.
    pub name: String,
    /// The latest run whose backup is complete.
    pub last_success: Option<BackupRun>,
    /// The latest run that has failed, if that was after the last success.
    pub last_failure: Option<BackupRun>,
    /// Number of runs that have failed since the last success.
    pub failures: u32,
    /// When the next backup is due, according to the latest order.
    pub next_due: Option<Wall>,
}

impl BackupRecords {
    /// The revision of the records; it grows by one with each change.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// The run that has not ended. The cluster has at most one.
    #[must_use]
    pub const fn running(&self) -> Option<&BackupRun> {
        self.running.as_ref()
    }

    /// All series, in order of their names.
    pub fn series(&self) -> impl Iterator<Item = &BackupSeries> {
        self.series.values()
    }

    /// All runs that are remembered.
    pub fn runs(&self) -> impl Iterator<Item = &BackupRun> {
        let ended = self.series().flat_map(|series| {
            let success = series.last_success.iter();
            success.chain(&series.last_failure)
        });
        self.running.iter().chain(ended)
    }

    /// The run that an order has begun: by this very call, or by an earlier order with its id. An
    /// order that was refused has begun nothing.
    #[must_use]
    pub fn run_of(&self, order: &BackupOrder, runner: BackupRunner) -> Option<&BackupRun> {
        self.runs().find(|run| {
            let is_repeated = run.runner.is_some() && run.is_for(order);
            run.runner == Some(runner) || is_repeated
        })
    }

    /// The names of the latest complete backups, and of the last one of each series. A name may
    /// come twice.
    pub fn successes(&self) -> impl Iterator<Item = &str> {
        let last = self.series().filter_map(|it| it.last_success.as_ref());
        let names = last.map(|run| &run.progress.backup).chain(&self.successes);
        names.map(String::as_str)
    }

    /// True if the `Cancel` with this ticket has ended a run, and no later one has.
    #[must_use]
    pub const fn was_cancelled_by(&self, ticket: u64) -> bool {
        self.cancelled_by == ticket
    }
}

impl Catalogue {
    /// The records of backups. A copy of the reference can be kept.
    #[must_use]
    pub const fn backups(&self) -> &Arc<BackupRecords> {
        &self.backups
    }

    /// Drops all records of backups, because the state becomes that of another cluster.
    pub fn forget_backups(&mut self) {
        self.backups = Arc::default();
    }

    pub(super) fn change_backups(
        &mut self,
        command: Option<&BackupCommand>,
        now: Wall,
    ) -> Result<bool, Refusal> {
        command.map_or(Ok(false), |command| {
            Arc::make_mut(&mut self.backups).apply(command, &self.roster, now)
        })
    }
}
