//! `millrace backup status` and `cancel`: what the cluster knows of its backups.

use millrace_proto::v1::CancelBackupRequest;

use super::shown;
use crate::connection::ControlPort;
use crate::exit::Failure;
use crate::output::{self, TableOrJson};
use crate::tell;

/// Options of `millrace backup status`.
#[derive(Debug, clap::Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    pub(super) port: ControlPort,
    #[command(flatten)]
    format: TableOrJson,
}

/// Options of `millrace backup cancel`.
#[derive(Debug, clap::Args)]
pub(super) struct CancelBackupArgs {
    /// The series, as `backup status` shows it [default: that of the running backup]
    #[arg(long, value_name = "NAME")]
    series: Option<String>,
    /// Also remove the series from status and metrics, which ends its alerts
    #[arg(long, requires = "series")]
    forget: bool,
    #[command(flatten)]
    pub(super) port: ControlPort,
    #[command(flatten)]
    format: TableOrJson,
}

/// Runs `millrace backup status`.
pub(super) async fn status(args: StatusArgs) -> Result<(), Failure> {
    let status = args.port.open()?.backup_status().await;
    let status = status.map_err(|error| args.port.failed("no status of backups", &error))?;
    match args.format.is_json() {
        true => output::text(&format!("{:#}", shown::status_json(&status))),
        false => output::text(&shown::status_text(&status)),
    }
}

/// Runs `millrace backup cancel`. It is no error if no backup runs.
pub(super) async fn cancel(args: CancelBackupArgs) -> Result<(), Failure> {
    let control = args.port.open()?;
    let failed = |error| args.port.failed("cannot cancel the backup", &error);
    let status = control.backup_status().await.map_err(failed)?;
    let series = args.series.or(status.running.map(|run| run.series));
    let mut was_running = false;
    if let Some(series) = series.clone() {
        let forget = args.forget;
        let cancelled = control.cancel_backup(CancelBackupRequest { series, forget });
        was_running = cancelled.await.map_err(failed)?.was_running;
    }
    let is_known = status
        .series
        .iter()
        .any(|it| Some(&it.name) == series.as_ref());
    tell::line(match series {
        None => "no backup runs".to_owned(),
        Some(series) if !is_known && !was_running => format!("there is no series {series}"),
        Some(series) if args.forget => format!("the series {series} is removed"),
        Some(series) if was_running => format!("the backup of the series {series} is cancelled"),
        Some(series) => format!("no backup of the series {series} runs"),
    });
    match args.format.is_json() {
        true => output::text(&serde_json::json!({"was_running": was_running}).to_string()),
        false => Ok(()),
    }
}
