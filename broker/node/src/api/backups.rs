//! The calls for backups: the cut, and the catalogue's records. They work on any node. A change of
//! the records is repeated through a change of leader, and returns once this node's view shows it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_engine::catalogue::{
    BackupCommand, BackupOrder, BackupProgress, BackupRecords, BackupRun, BackupRunner,
    BackupSeries, CatalogueCommand,
};
use millrace_types::{ErrorCode, Refusal};

use super::Broker;
use crate::base::refusals::not_yet;
use crate::base::retry::{RETRY_PAUSE, RetryPolicy};
use crate::services::backups::NEEDS;
use crate::services::backups::cut::Cut;

/// How long a change of the records is tried: several elections.
const CHANGE_WITHIN: Duration = Duration::from_secs(8);

/// The run that belongs to an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupBegun {
    /// The caller has to carry out this run.
    New(BackupRun),
    /// An earlier order with the same id has begun this run. It may have ended.
    Repeated(BackupRun),
}

/// Whether a run is still wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupVerdict {
    /// The run goes on.
    GoOn,
    /// The catalogue has ended the run, for this reason. Another one may have begun.
    Stop(String),
}

/// What becomes of a series whose backup is cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupCancel {
    /// The series stays, with the run as its last failure.
    KeepSeries,
    /// The series is removed from the records.
    ForgetSeries,
}

/// The backups of the cluster, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// In order of their names.
    pub series: Vec<BackupSeries>,
    /// The run that has not ended.
    pub running: Option<BackupRun>,
}

impl Broker {
    /// Records that this node begins a backup. Its caller then reports with `note_backup` at least
    /// every ten seconds, and ends with `end_backup`.
    ///
    /// # Errors
    /// `IN_USE` while another backup runs; `LIMIT_REACHED` for too many series; `INVALID_ARGUMENT`
    /// for a bad text, or below the feature level; `DRAINING`; `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn begin_backup(&self, order: BackupOrder) -> Result<BackupBegun, Refusal> {
        self.core.check_serving()?;
        let order = checked(order)?;
        let ticket = self.services().backups.random_id()?;
        let process = *self.services().backups.process.get_or_init(|| ticket);
        let runner = BackupRunner { process, ticket };
        let begin = BackupCommand::Begin {
            order: order.clone(),
            node: self.core.id(),
            runner,
        };
        let records = self.change_backups(begin).await?;
        match records.run_of(&order, runner).cloned() {
            Some(run) if run.runner == Some(runner) => Ok(BackupBegun::New(run)),
            Some(run) => Ok(BackupBegun::Repeated(run)),
            None => {
                let text = format!("the series {:?} was forgotten just now", order.series);
                Err(Refusal::new(ErrorCode::ShardUnavailable, text))
            }
        }
    }

    /// Records the progress of a run, and tells whether it is still wanted.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` if the catalogue has no leader. The run may go on, and report later.
    #[crate::boxed]
    pub async fn note_backup(
        &self,
        run: u64,
        progress: BackupProgress,
    ) -> Result<BackupVerdict, Refusal> {
        let note = BackupCommand::Note { run, progress };
        let records = self.change_backups(note).await?;
        Ok(match records.runs().find(|known| known.id == run) {
            Some(known) if known.ended.is_none() => BackupVerdict::GoOn,
            Some(known) => BackupVerdict::Stop(known.failure.clone()),
            None => BackupVerdict::Stop("the backup was cancelled or given up".into()),
        })
    }

    /// Ends a run. It has succeeded if `progress` names a backup; `failure` is then why pruning
    /// has failed. A run that has ended already stays as it is, unless its backup is complete.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` if the catalogue has no leader. The call can be repeated.
    #[crate::boxed]
    pub async fn end_backup(
        &self,
        run: u64,
        progress: BackupProgress,
        failure: Option<String>,
    ) -> Result<(), Refusal> {
        let end = BackupCommand::End {
            run,
            progress: Some(progress),
            cause: failure.unwrap_or_default(),
        };
        self.change_backups(end).await.map(drop)
    }

    /// Records an order that this node has refused as a failure of its series. The same order may
    /// begin a run later. The URL is stored as it is given, so it must have no secret.
    ///
    /// # Errors
    /// As `begin_backup`, except for `IN_USE` and `DRAINING`.
    #[crate::boxed]
    pub async fn note_backup_refused(
        &self,
        order: BackupOrder,
        cause: String,
    ) -> Result<(), Refusal> {
        let (order, node) = (checked(order)?, self.core.id());
        let refuse = BackupCommand::Refuse { order, node, cause };
        self.change_backups(refuse).await.map(drop)
    }

    /// Ends the run of a series, and returns whether there was one. Its node learns of that with
    /// its next report.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a bad name, or below the feature level; `SHARD_UNAVAILABLE`.
    #[crate::boxed]
    pub async fn cancel_backup(&self, series: &str, then: BackupCancel) -> Result<bool, Refusal> {
        let order = checked(BackupOrder {
            series: series.into(),
            ..BackupOrder::default()
        })?;
        let ticket = self.services().backups.random_id()?;
        let cancel = BackupCommand::Cancel {
            series: order.series,
            ticket,
            forget: then == BackupCancel::ForgetSeries,
        };
        let records = self.change_backups(cancel).await?;
        Ok(records.was_cancelled_by(ticket))
    }

    /// The backups of the cluster according to this node's view, which may be a moment behind.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` or `NOT_LEADER` if this node has no catalogue.
    pub fn backup_status(&self) -> Result<BackupStatus, Refusal> {
        let view = self.core.view();
        view.topology()?;
        Ok(BackupStatus {
            series: view.backups().series().cloned().collect(),
            running: view.backups().running().cloned(),
        })
    }

    /// The sorted names of this cluster's latest complete backups, with the last of each series.
    /// `CutShard::continues` tells whether a new backup may build on one.
    #[must_use]
    pub fn known_backups(&self) -> Vec<String> {
        let records = Arc::clone(self.core.catalogue.view.borrow().backups());
        let mut names: Vec<String> = records.successes().map(String::from).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Freezes all shards at one moment. Clients wait for about one round trip between the nodes,
    /// and none is refused. Attempts that fail are repeated until the deadline, for five minutes at
    /// most. Dropping the future ends the attempt.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` or `DISK_FULL` with the cause of the last failure; `INVALID_ARGUMENT`
    /// below the feature level; `DRAINING`. No message has changed.
    #[crate::boxed]
    pub async fn cut(&self, deadline: Instant) -> Result<Cut, Refusal> {
        self.services().backups.cut(deadline).await
    }

    /// Carries out a command, and returns records that show its effect.
    async fn change_backups(&self, command: BackupCommand) -> Result<Arc<BackupRecords>, Refusal> {
        self.core.await_level(Some(NEEDS)).await?;
        let backup = Some(Box::new(command));
        let command = CatalogueCommand::Backup { backup };
        let mut cause = String::from("no answer came");
        let changed = async {
            let revision = loop {
                match self.core.order_catalogue(command.clone()).await {
                    Err(refusal) if RetryPolicy::PATIENT.covers(&refusal) => {
                        cause = refusal.message
                    }
                    answer => break answer?,
                }
                self.core.host.sleep(RETRY_PAUSE).await;
            };
            cause = "this node's catalogue is behind".into();
            let view = self
                .core
                .await_view(|view| view.backups().revision() >= revision);
            Ok(Arc::clone(view.await.backups()))
        };
        let changed = self.core.host.within(CHANGE_WITHIN, changed).await;
        changed.unwrap_or_else(|| {
            let text = format!("the records of backups cannot be changed: {cause}");
            Err(not_yet(text).unknown())
        })
    }
}

fn checked(mut order: BackupOrder) -> Result<BackupOrder, Refusal> {
    if order.series.is_empty() {
        order.series = "default".into();
    }
    order.check().map(|()| order)
}
