//! Applies commands to the records of backups. A refused command changes nothing.

use alloc::format;
use alloc::string::{String, ToString};

use millrace_types::{ErrorCode, NodeId, Refusal, Wall};

use super::run::{BackupOrder, BackupPhase, BackupProgress, BackupRun, BackupRunner, check_text};
use super::{
    BACKUP_NAME_BYTES_MAX, BACKUP_SERIES_MAX, BACKUP_TEXT_BYTES_MAX, BackupCommand, BackupRecords,
    BackupSeries, SUCCESSES_MAX,
};
use crate::catalogue::roster::{Hosting, Roster};

impl BackupRun {
    /// Why the run is over although its node has not ended it; `None` if it may be alive. `process`
    /// is the present one of the run's node, if the caller knows it.
    #[must_use]
    pub fn lapse(&self, roster: &Roster, process: Option<u64>, now: Wall) -> Option<String> {
        let node = self.node;
        let hosting = roster.node(node).map(|known| known.hosting);
        let runs_in = self.runner.map(|runner| runner.process);
        if matches!(hosting, None | Some(Hosting::Replaced { .. })) {
            Some(format!(
                "node {node}, which made the backup, has left the cluster"
            ))
        } else if process.is_some() && process != runs_in {
            Some(format!(
                "node {node} has restarted while it made the backup"
            ))
        } else if now >= self.deadline {
            let seconds = self.deadline.millis_since(self.started) / 1_000;
            Some(format!(
                "the backup has not finished within its timeout of {seconds} s"
            ))
        } else {
            None
        }
    }
}

impl BackupRecords {
    /// Applies a command. Returns whether anything has changed.
    pub(in crate::catalogue) fn apply(
        &mut self,
        command: &BackupCommand,
        roster: &Roster,
        now: Wall,
    ) -> Result<bool, Refusal> {
        let changed = match command {
            BackupCommand::Begin {
                order,
                node,
                runner,
            } => self.begin(order, (*node, *runner), roster, now)?,
            BackupCommand::Note { run, progress } => self.note(*run, progress)?,
            BackupCommand::End {
                run,
                progress,
                cause,
            } => self.end(*run, progress.as_ref(), cause, now)?,
            BackupCommand::Refuse { order, node, cause } => {
                self.refuse(order, *node, cause, now)?
            }
            BackupCommand::Cancel {
                series,
                ticket,
                forget,
            } => {
                let ended = self.cancel(series, *ticket, now);
                (*forget && self.series.remove(series).is_some()) || ended
            }
        };
        self.revision = self.revision.saturating_add(changed.into());
        Ok(changed)
    }

    /// Ends the run that a restored copy has.
    pub(in crate::catalogue) fn begin_anew(&mut self, now: Wall) {
        if self.running.is_some() {
            self.close_running("the cluster was restored while the backup ran", now);
            self.revision = self.revision.saturating_add(1);
        }
    }

    fn begin(
        &mut self,
        order: &BackupOrder,
        (node, runner): (NodeId, BackupRunner),
        roster: &Roster,
        now: Wall,
    ) -> Result<bool, Refusal> {
        if self.run_of(order, runner).is_some() {
            return Ok(false);
        }
        self.check(order)?;
        if let Some(other) = &self.running {
            let process = (other.node == node).then_some(runner.process);
            let cause = other.lapse(roster, process, now);
            let cause = cause.ok_or_else(|| in_use(other))?;
            self.close_running(&cause, now);
        }
        let run = self.open(order, node, now);
        let runner = Some(runner);
        self.running = Some(BackupRun { runner, ..run });
        Ok(true)
    }

    fn note(&mut self, id: u64, progress: &BackupProgress) -> Result<bool, Refusal> {
        check_progress(progress)?;
        let Some(run) = self.running.as_mut().filter(|run| run.id == id) else {
            return Ok(false);
        };
        // A report that was overtaken by a later one must not take back a complete backup.
        if run.progress.backup.is_empty() || !progress.backup.is_empty() {
            run.progress = progress.clone();
        }
        Ok(true)
    }

    fn end(
        &mut self,
        id: u64,
        progress: Option<&BackupProgress>,
        cause: &str,
        now: Wall,
    ) -> Result<bool, Refusal> {
        if let Some(progress) = progress {
            self.note(id, progress)?;
        }
        let run = self.running.take_if(|run| run.id == id).or_else(|| {
            let progress = progress.filter(|it| !it.backup.is_empty())?.clone();
            let mut series = self.series.values_mut();
            let given_up = series.find_map(|it| it.last_failure.take_if(|run| run.id == id))?;
            Some(BackupRun {
                progress,
                ..given_up
            })
        });
        let Some(run) = run else {
            return Ok(false);
        };
        self.close(run, cause, now);
        Ok(true)
    }

    fn refuse(
        &mut self,
        order: &BackupOrder,
        node: NodeId,
        cause: &str,
        now: Wall,
    ) -> Result<bool, Refusal> {
        self.check(order)?;
        let mut runs = self.runs().filter(|run| run.is_for(order));
        if runs.any(|run| run.runner.is_some() || run.failure == shortened(cause)) {
            return Ok(false);
        }
        drop(runs);
        let run = self.open(order, node, now);
        self.close(run, cause, now);
        Ok(true)
    }

    fn cancel(&mut self, series: &str, ticket: u64, now: Wall) -> bool {
        let Some(run) = self.running.take_if(|run| run.series == series) else {
            return false;
        };
        self.cancelled_by = ticket;
        self.close(run, "the backup was cancelled", now);
        true
    }

    fn check(&self, order: &BackupOrder) -> Result<(), Refusal> {
        order.check()?;
        if self.series.len() < BACKUP_SERIES_MAX || self.series.contains_key(&order.series) {
            return Ok(());
        }
        let message = format!(
            "the cluster has {BACKUP_SERIES_MAX} series of backups already; cancel and forget one \
             that is no longer needed"
        );
        let refusal = Refusal::new(ErrorCode::LimitReached, message);
        Err(refusal.with("limit", BACKUP_SERIES_MAX.to_string()))
    }

    /// Enters the series of an order, and makes a run for it.
    fn open(&mut self, order: &BackupOrder, node: NodeId, now: Wall) -> BackupRun {
        let new = || BackupSeries {
            name: order.series.clone(),
            ..BackupSeries::default()
        };
        let series = self.series.entry(order.series.clone()).or_insert_with(new);
        series.next_due = order.next_due;
        self.last_run = self.last_run.saturating_add(1);
        BackupRun {
            id: self.last_run,
            series: order.series.clone(),
            order_id: order.order_id.clone(),
            url: order.url.clone(),
            node,
            runner: None,
            started: now,
            deadline: now.plus_millis(order.timeout_ms),
            ended: None,
            failure: String::new(),
            progress: BackupProgress::default(),
        }
    }

    fn close_running(&mut self, cause: &str, now: Wall) {
        if let Some(run) = self.running.take() {
            self.close(run, cause, now);
        }
    }

    /// Makes a run the latest result of its series.
    fn close(&mut self, mut run: BackupRun, cause: &str, now: Wall) {
        run.ended = Some(now);
        run.failure = shortened(cause).into();
        let Some(series) = self.series.get_mut(&run.series) else {
            return;
        };
        if run.progress.backup.is_empty() {
            run.progress.phase = BackupPhase::Failed;
            series.failures = series.failures.saturating_add(1);
            series.last_failure = Some(run);
            return;
        }
        run.progress.phase = BackupPhase::Succeeded;
        if self.successes.len() >= SUCCESSES_MAX {
            self.successes.pop_front();
        }
        self.successes.push_back(run.progress.backup.clone());
        (series.failures, series.last_failure) = (0, None);
        series.last_success = Some(run);
    }
}

fn check_progress(progress: &BackupProgress) -> Result<(), Refusal> {
    check_text(
        "the name of the backup",
        &progress.backup,
        BACKUP_NAME_BYTES_MAX,
    )
}

fn shortened(cause: &str) -> &str {
    &cause[..cause.floor_char_boundary(BACKUP_TEXT_BYTES_MAX)]
}

fn in_use(other: &BackupRun) -> Refusal {
    let BackupRun {
        id, series, node, ..
    } = other;
    let message = format!(
        "node {node} is making a backup of the series {series:?}, and a cluster makes one at a time"
    );
    Refusal::new(ErrorCode::InUse, message)
        .with("series", series.clone())
        .with("run", id.to_string())
}
