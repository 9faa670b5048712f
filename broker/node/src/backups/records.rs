//! The calls that keep the catalogue's records of backups. They work on any node, are repeated
//! through a change of leader, and return once this node's view shows their effect.

use std::sync::Arc;
use std::time::Duration;

use millrace_engine::catalogue::{
    BackupCommand, BackupOrder, BackupProgress, BackupRecords, BackupRun, BackupRunner,
    BackupSeries, CatalogueCommand,
};
use millrace_types::{ErrorCode, Refusal};

use super::NEEDS;
use crate::Broker;
use crate::node::Node;
use crate::node::options::RETRY_AFTER_MS;
use crate::retry::{RETRY_PAUSE, RetryPolicy};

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
    pub async fn begin_backup(&self, order: BackupOrder) -> Result<BackupBegun, Refusal> {
        self.node.check_serving()?;
        let order = checked(order)?;
        let ticket = self.node.random_id()?;
        let process = *self.node.backups.process.get_or_init(|| ticket);
        let runner = BackupRunner { process, ticket };
        let begin = BackupCommand::Begin {
            order: order.clone(),
            node: self.node.disk.data_dir.node(),
            runner,
        };
        let records = self.node.change_backups(begin).await?;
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
    pub async fn note_backup(
        &self,
        run: u64,
        progress: BackupProgress,
    ) -> Result<BackupVerdict, Refusal> {
        let note = BackupCommand::Note { run, progress };
        let records = self.node.change_backups(note).await?;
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
        self.node.change_backups(end).await.map(drop)
    }

    /// Records an order that this node has refused as a failure of its series. The same order may
    /// begin a run later. The URL is stored as it is given, so it must have no secret.
    ///
    /// # Errors
    /// As `begin_backup`, except for `IN_USE` and `DRAINING`.
    pub async fn note_backup_refused(
        &self,
        order: BackupOrder,
        cause: String,
    ) -> Result<(), Refusal> {
        let (order, node) = (checked(order)?, self.node.disk.data_dir.node());
        let refuse = BackupCommand::Refuse { order, node, cause };
        self.node.change_backups(refuse).await.map(drop)
    }

    /// Ends the run of a series, and returns whether there was one. Its node learns of that with
    /// its next report.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a bad name, or below the feature level; `SHARD_UNAVAILABLE`.
    pub async fn cancel_backup(&self, series: &str, then: BackupCancel) -> Result<bool, Refusal> {
        let order = checked(BackupOrder {
            series: series.into(),
            ..BackupOrder::default()
        })?;
        let ticket = self.node.random_id()?;
        let cancel = BackupCommand::Cancel {
            series: order.series,
            ticket,
            forget: then == BackupCancel::ForgetSeries,
        };
        let records = self.node.change_backups(cancel).await?;
        Ok(records.was_cancelled_by(ticket))
    }

    /// The backups of the cluster according to this node's view, which may be a moment behind.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` or `NOT_LEADER` if this node has no catalogue.
    pub fn backup_status(&self) -> Result<BackupStatus, Refusal> {
        let view = self.node.catalogue.view.borrow().clone();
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
        let records = Arc::clone(self.node.catalogue.view.borrow().backups());
        let mut names: Vec<String> = records.successes().map(String::from).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}

impl Node {
    /// Carries out a command, and returns records that show its effect.
    pub(crate) async fn change_backups(
        &self,
        command: BackupCommand,
    ) -> Result<Arc<BackupRecords>, Refusal> {
        self.await_level(Some(NEEDS)).await?;
        let backup = Some(Box::new(command));
        let command = CatalogueCommand::Backup { backup };
        let mut cause = String::from("no answer came");
        let changed = async {
            let revision = loop {
                match self.order_catalogue(command.clone()).await {
                    Err(refusal) if RetryPolicy::PATIENT.covers(&refusal) => {
                        cause = refusal.message
                    }
                    answer => break answer?,
                }
                self.host.sleep(RETRY_PAUSE).await;
            };
            cause = "this node's catalogue is behind".into();
            let mut views = self.catalogue.view.subscribe();
            let view = views.wait_for(|view| view.backups().revision() >= revision);
            let view = view.await.expect("the node owns the sender");
            Ok(Arc::clone(view.backups()))
        };
        self.host
            .within(CHANGE_WITHIN, changed)
            .await
            .unwrap_or_else(|| {
                let text = format!("the records of backups cannot be changed: {cause}");
                let refusal = Refusal::new(ErrorCode::ShardUnavailable, text);
                Err(refusal.unknown().retry_after_millis(RETRY_AFTER_MS))
            })
    }
}

fn checked(mut order: BackupOrder) -> Result<BackupOrder, Refusal> {
    if order.series.is_empty() {
        order.series = "default".into();
    }
    order.check().map(|()| order)
}
