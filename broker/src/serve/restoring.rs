//! Options of `millrace serve` for a new cluster that begins with a backup, and their dry run.

use std::path::PathBuf;

use jiff::Timestamp;
use millrace_bucket::{BucketCredentials, BucketSettings, S3Options};
use millrace_cli::{bytes_text, print, tell};
use millrace_server::config::RestoreConfig;
use millrace_server::{Config, RestorePreview, StartError, exit, preview_restore, report};

/// Upper bound of the queues and topics that the dry run lists as losing messages.
const EXPIRING_LINES_MAX: usize = 50;

/// Options that name a backup. The keys of the bucket are no options, because other users of the
/// machine can read a command line.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Restoring a backup")]
pub(super) struct RestoreFlags {
    /// Begin a new cluster with a backup from `s3://`, `gs://`, `az://` or a directory; the same on
    /// each node. Needs an empty data directory, and has no effect on one that was restored from
    /// there. The keys come from the variables that `millrace backup list --help` names
    #[arg(
        long,
        value_name = "URL",
        env = "MILLRACE_RESTORE_FROM",
        hide_env_values = true
    )]
    restore_from: Option<String>,
    /// The backup to restore: `latest`, `CLUSTER-ID/latest`, or a name from `millrace backup list`
    #[arg(
        long,
        value_name = "BACKUP",
        env = "MILLRACE_RESTORE_BACKUP",
        default_value = "latest",
        requires = "restore_from"
    )]
    restore_backup: String,
    /// URL of the bucket's server, if that is not Amazon's or Google's
    #[arg(
        long,
        value_name = "URL",
        env = "MILLRACE_RESTORE_ENDPOINT",
        hide_env_values = true,
        requires = "restore_from"
    )]
    restore_endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(
        long,
        value_name = "REGION",
        env = "MILLRACE_RESTORE_REGION",
        requires = "restore_from"
    )]
    restore_region: Option<String>,
    /// PEM file with further CAs for the certificate of the bucket's server
    #[arg(
        long,
        value_name = "FILE",
        env = "MILLRACE_RESTORE_CA_FILE",
        requires = "restore_from"
    )]
    restore_ca_file: Option<PathBuf>,
    /// Put the name of an S3 bucket before the endpoint's host, and not into the path
    #[arg(
        long,
        env = "MILLRACE_RESTORE_VIRTUAL_HOSTED",
        requires = "restore_from"
    )]
    restore_virtual_hosted: bool,
    /// Log in to the bucket as the pod or machine, without keys
    #[arg(
        long,
        env = "MILLRACE_RESTORE_WORKLOAD_IDENTITY",
        requires = "restore_from"
    )]
    restore_workload_identity: bool,
    /// Let the restored cluster deliver nothing and let nothing expire, until `millrace resume
    /// --all`
    #[arg(long, env = "MILLRACE_HOLD", requires = "restore_from")]
    hold: bool,
    /// Only say what would be restored, its size, and what would expire at once
    #[arg(long, env = "MILLRACE_DRY_RUN", requires = "restore_from")]
    pub(super) dry_run: bool,
}

impl RestoreFlags {
    /// The backup to restore, if there is one.
    pub(super) fn config(self) -> Option<RestoreConfig> {
        let bucket = BucketSettings {
            url: self.restore_from?,
            endpoint: self.restore_endpoint.unwrap_or_default(),
            region: self.restore_region.unwrap_or_default(),
            credentials: match self.restore_workload_identity {
                true => BucketCredentials::WorkloadIdentity,
                false => BucketCredentials::None,
            },
            ca_pem: String::new(),
            s3: S3Options {
                virtual_hosted: self.restore_virtual_hosted,
                ..S3Options::default()
            },
        };
        Some(RestoreConfig {
            bucket,
            ca_file: self.restore_ca_file,
            backup: self.restore_backup,
            is_held: self.hold,
        })
    }
}

/// Prints what a node would restore. Returns the exit code with which it would be refused, or 0.
pub(super) async fn dry_run(config: Config) -> u8 {
    let refusal = match preview_restore(&config).await {
        Ok(preview) => {
            if let Err(failure) = print(&describe(&preview, &config)) {
                tell(format_args!("error: {failure}"));
                return exit::FAILURE;
            }
            preview.refusal
        }
        Err(failure) => Some(failure),
    };
    refusal.map(StartError::from).map_or(exit::OK, |error| {
        tell(format_args!("error: {}", report(&error)));
        error.exit_code()
    })
}

fn describe(preview: &RestorePreview, config: &Config) -> String {
    let (manifest, forecast) = (preview.backup.manifest(), &preview.forecast);
    let moment = i64::try_from(manifest.moment.as_millis()).ok();
    let moment = moment.and_then(|millis| Timestamp::from_millisecond(millis).ok());
    let free = preview.free_bytes.map(bytes_text);
    let free = free
        .map(|free| format!(", {free} free"))
        .unwrap_or_default();
    let mut lines = vec![
        format!("backup:    {}", preview.backup.name()),
        format!("moment:    {}", moment.unwrap_or_default()),
        format!("shards:    {}", manifest.data_shards()),
        format!("queues:    {}", forecast.queues),
        format!("topics:    {}", forecast.topics),
        format!("messages:  {}", manifest.messages()),
        format!("disk:      {}{free}", bytes_text(forecast.disk_bytes)),
    ];
    let missing = manifest
        .missing()
        .map(|it| it.replace(char::is_control, " "));
    lines.extend(missing.map(|it| format!("lacks:     {it}")));
    let expiring = &forecast.expiring;
    let counts = expiring.iter().map(|it| it.messages);
    let is_held = config.restore.as_ref().is_some_and(|it| it.is_held);
    let is_kept = is_held || config.feature_level_max >= millrace_server::RENUMBER_LEVEL;
    lines.push(match (counts.fold(0, u64::saturating_add), is_kept) {
        (0, _) => "expiring:  none".to_owned(),
        (sum, true) => format!("expiring:  {sum}, at `millrace resume --all`"),
        (sum, false) => format!("expiring:  {sum}, on arrival; --hold keeps them"),
    });
    let listed = expiring.iter().take(EXPIRING_LINES_MAX);
    lines.extend(listed.map(|it| format!("  {}: {}", it.address, it.messages)));
    if let Some(more @ 1..) = expiring.len().checked_sub(EXPIRING_LINES_MAX) {
        lines.push(format!("  and in {more} more queues and topics"));
    }
    lines.join("\n") + "\n"
}
