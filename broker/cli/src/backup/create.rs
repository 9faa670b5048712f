//! `millrace backup create`: orders a backup from a broker, and follows it to its end.

use std::time::{Duration, Instant, SystemTime};

use millrace_client::Control;
use millrace_proto::v1::{BackupPhase, BackupRun, BackupStatus, StartBackupRequest};

use super::bucket::BucketAccess;
use super::meter::Meter;
use super::shown;
use crate::argument::duration;
use crate::connection::ControlPort;
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::{self, TableOrJson};
use crate::table::bytes;
use crate::{change, tell, terminal};

/// The pause between two calls for the status doubles from the first value to the second.
const ASK_AFTER: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(400));
/// The command goes on waiting while a connection is lost, or a broker's status lacks the run.
const PATIENCE: Duration = Duration::from_secs(10);

/// Options of `millrace backup create`.
#[derive(Debug, clap::Args)]
pub(super) struct CreateArgs {
    /// Where the backup goes: s3://BUCKET/PREFIX, the same with gs or az, or the absolute path of
    /// a directory on the broker's machine
    #[arg(long, value_name = "URL")]
    to: String,
    /// After a success, delete all but the latest N backups of this series there [default: all
    /// are kept]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_last: Option<u32>,
    /// The name under which the backup is shown and pruned
    #[arg(long, value_name = "NAME", default_value = "default")]
    series: String,
    /// When the next backup of the series is due; 15 minutes later it is reported as overdue
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    next_in: Option<Duration>,
    /// Bytes a second that the upload may take, such as 50Mi [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = change::size)]
    max_rate: Option<u64>,
    /// The backup fails after this time; at most 168h
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "6h")]
    timeout: Duration,
    /// Send all messages, and use no object of an earlier backup
    #[arg(long)]
    full: bool,
    /// Send messages again before the object that has them is this old [default: 336h]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_pack_age: Option<Duration>,
    /// Return as soon as the backup runs
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    access: BucketAccess,
    #[command(flatten)]
    pub(super) port: ControlPort,
    #[command(flatten)]
    format: TableOrJson,
}

/// Runs `millrace backup create`.
pub(super) async fn run(args: CreateArgs) -> Result<(), Failure> {
    let (order, control) = (args.order()?, args.port.open()?);
    let started = control.start_backup(order).await;
    let mut run = started.map_err(|error| args.port.failed("cannot start the backup", &error))?;
    if !args.no_wait {
        let mut interrupts = Interrupts::listen()?;
        let series = run.series.clone();
        run = tokio::select! {
            biased;
            () = interrupts.next() => return Err(Failure::interrupted(format_args!(
                "the backup goes on; `millrace backup cancel --series {series}` ends it"
            ))),
            ended = follow(&control, &args.port, run) => ended?,
        };
    }
    if args.format.is_json() {
        output::text(&format!("{:#}", shown::run_json(&run)))?;
    } else if run.phase() == BackupPhase::Succeeded {
        output::text(&run.backup)?;
    }
    report(&run)
}

impl CreateArgs {
    fn order(&self) -> Result<StartBackupRequest, Failure> {
        let too_long = |option| Failure::usage(format_args!("{option} is too long"));
        let due = |wait| {
            SystemTime::now()
                .checked_add(wait)
                .ok_or(too_long("--next-in"))
        };
        Ok(StartBackupRequest {
            series: self.series.clone(),
            bucket: Some(self.access.ordered(&self.to)?),
            order_id: String::new(),
            keep_last: self.keep_last.unwrap_or(0),
            timeout: Some(self.timeout.try_into().map_err(|_| too_long("--timeout"))?),
            next_due: self.next_in.map(due).transpose()?.map(Into::into),
            bytes_per_second_max: self.max_rate.unwrap_or(0),
            full: self.full,
            pack_age_max: self
                .max_pack_age
                .map(TryInto::try_into)
                .transpose()
                .map_err(|_| too_long("--max-pack-age"))?,
        })
    }
}

/// Returns the run when it has ended.
async fn follow(
    control: &Control,
    port: &ControlPort,
    mut run: BackupRun,
) -> Result<BackupRun, Failure> {
    let (mut meter, mut pause, mut seen) = (Meter::new(), ASK_AFTER.0, Instant::now());
    while run.ended.is_none() {
        meter.show(&shown::progress(&run));
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(ASK_AFTER.1);
        match control.backup_status().await.map(|it| find(it, run.id)) {
            Ok(Some(found)) => (run, seen) = (found, Instant::now()),
            Ok(None) | Err(_) if seen.elapsed() < PATIENCE => {}
            Ok(None) => {
                let text = "it is not known how the backup ended: its series was removed, or has a \
                            later result; see `millrace backup list`";
                return Err(Failure::failed(text));
            }
            Err(error) => return Err(port.failed("it is not known how the backup ends", &error)),
        }
    }
    Ok(run)
}

fn find(status: BackupStatus, id: u64) -> Option<BackupRun> {
    let series = status.series.into_iter();
    let ended = series.flat_map(|it| [it.last_success, it.last_failure]);
    let mut runs = ended.chain([status.running]).flatten();
    runs.find(|run| run.id == id)
}

fn report(run: &BackupRun) -> Result<(), Failure> {
    let cause = terminal::inline(&run.failure);
    match run.phase() {
        BackupPhase::Failed => Err(Failure::failed(format_args!("no backup was made: {cause}"))),
        BackupPhase::Succeeded => {
            let (size, sent) = (bytes(run.bytes), bytes(run.bytes_sent));
            tell::line(format_args!(
                "the backup has {size}B, of which {sent}B were sent"
            ));
            if !cause.is_empty() {
                tell::line(format_args!(
                    "warning: older backups were not pruned: {cause}"
                ));
            }
            if run.missing.is_empty() {
                return Ok(());
            }
            let missing = terminal::inline(&run.missing);
            Err(Failure::failed(format_args!(
                "the backup was made, but lacks {missing}, whose only replica does not answer"
            )))
        }
        _ => {
            tell::line("the backup runs; `millrace backup status` tells how far it is");
            Ok(())
        }
    }
}
