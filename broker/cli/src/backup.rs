//! `millrace backup`: orders backups from a broker, and reads and prunes those in a bucket.

mod bucket;
mod create;
mod meter;
mod prune;
pub(crate) mod shown;
mod status;
mod stored;
pub(crate) mod topology;
mod verify;

use clap::Subcommand;

use crate::connection::ControlPort;
use crate::exit::Failure;

/// Text at the end of `--help` of these commands.
pub(crate) const HELP: &str = "\
Credentials come from the environment:
  s3://  AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN
  gs://  GOOGLE_SERVICE_ACCOUNT_KEY, or the file GOOGLE_APPLICATION_CREDENTIALS
  az://  AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN
`millrace serve --restore-from URL` restores a backup.

Exit codes:
  0  success
  1  the backup failed, is incomplete or damaged, or the broker or the bucket refused
  2  wrong usage
  3  the broker cannot be reached, or the bucket by a command that reads it
  4  no such backup";

/// Options of `millrace backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: BackupVerb,
}

#[derive(Debug, Subcommand)]
enum BackupVerb {
    /// Have a broker back up the whole cluster, wait, and print the backup's name
    #[command(after_help = HELP)]
    Create(create::CreateArgs),
    /// List the backups in a bucket, the oldest first. Needs no broker
    #[command(after_help = HELP)]
    List(stored::ListBackupsArgs),
    /// Show what a backup has. Needs no broker
    #[command(after_help = HELP)]
    Show(stored::ShowArgs),
    /// Download a backup, and check it as a restore would. Needs no broker
    #[command(after_help = HELP)]
    Verify(verify::VerifyArgs),
    /// Delete older backups, and the objects that only they need. Needs no broker
    #[command(after_help = HELP)]
    Prune(prune::PruneArgs),
    /// Show how old the cluster's last backup is, what has failed, and what runs
    #[command(after_help = HELP)]
    Status(status::StatusArgs),
    /// End a running backup. Deletes no finished one
    #[command(after_help = HELP)]
    Cancel(status::CancelBackupArgs),
}

impl Args {
    /// `None` for the commands that only read a bucket.
    pub(crate) const fn port(&mut self) -> Option<&mut ControlPort> {
        match &mut self.verb {
            BackupVerb::Create(args) => Some(&mut args.port),
            BackupVerb::Status(args) => Some(&mut args.port),
            BackupVerb::Cancel(args) => Some(&mut args.port),
            BackupVerb::List(_)
            | BackupVerb::Show(_)
            | BackupVerb::Verify(_)
            | BackupVerb::Prune(_) => None,
        }
    }
}

/// Runs `millrace backup`.
pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    match args.verb {
        BackupVerb::Create(args) => create::run(args).await,
        BackupVerb::List(args) => stored::list(args).await,
        BackupVerb::Show(args) => stored::show(args).await,
        BackupVerb::Verify(args) => verify::run(args).await,
        BackupVerb::Prune(args) => prune::run(args).await,
        BackupVerb::Status(args) => status::status(args).await,
        BackupVerb::Cancel(args) => status::cancel(args).await,
    }
}
