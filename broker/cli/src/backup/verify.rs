//! `millrace backup verify`: reads backups back, and names what is damaged.

use std::time::Duration;

use millrace_backup::{Backup, BackupError, Progress, Verified, Verifier, choose, list};
use serde_json::{Value, json};

use super::bucket::{Source, failure, host};
use super::meter::Meter;
use crate::exit::Failure;
use crate::output::{self, TableOrJson};
use crate::table::bytes;
use crate::tell;

const SHOW_EVERY: Duration = Duration::from_millis(200);

/// Options of `millrace backup verify`.
#[derive(Debug, clap::Args)]
pub(super) struct VerifyArgs {
    /// latest, TIME, CLUSTER-ID/latest, or CLUSTER-ID/TIME as `backup list` prints it
    #[arg(default_value = "latest")]
    backup: String,
    /// Verify all backups there; what they share is read once
    #[arg(long, conflicts_with = "backup")]
    all: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    format: TableOrJson,
}

/// Runs `millrace backup verify`. With `--all`, a damaged backup does not keep the others from
/// being verified.
pub(super) async fn run(args: VerifyArgs) -> Result<(), Failure> {
    let (host, bucket) = (host(), args.source.open()?);
    let mut names = vec![args.backup];
    if args.all {
        let listed = list(&bucket).await.map_err(failure)?;
        names = listed.iter().map(|it| it.name.to_string()).collect();
    }
    if names.is_empty() {
        return Err(Failure::not_found(format_args!(
            "{} has no backups",
            bucket.url()
        )));
    }
    let (mut verifier, mut results, mut is_sound) = (Verifier::default(), Vec::new(), true);
    for mut name in names {
        let result = match choose(&host, &bucket, &name).await {
            Ok(backup) => {
                name = backup.name().to_string();
                let result = watched(&mut verifier, &backup).await;
                if let Err(error) = &result
                    && let Err(why) = backup.mark_damage(error).await
                {
                    tell::line(format_args!(
                        "warning: the damage is not marked, so make a backup with --full: {why}"
                    ));
                }
                result
            }
            Err(error) => Err(error),
        };
        match &result {
            Ok(_) if args.format.is_json() => {}
            Ok(sound) => output::text(&line(&name, sound))?,
            Err(error) if is_about_the_backup(error) => {
                tell::line(format_args!("error: {name}: {error}"));
                is_sound = false;
            }
            // It was pruned since the listing.
            Err(BackupError::NotFound { .. }) if args.all => continue,
            Err(error) => return Err(failure(error.clone())),
        }
        results.push(result_json(&name, &result));
    }
    if args.format.is_json() {
        output::text(&format!("{:#}", Value::from(results)))?;
    }
    match is_sound {
        true => Ok(()),
        false => Err(Failure::refused()),
    }
}

/// Verifies a backup, and shows the progress.
async fn watched(verifier: &mut Verifier, backup: &Backup) -> Result<Verified, BackupError> {
    let (progress, mut meter) = (Progress::default(), Meter::new());
    let mut verifying = Box::pin(verifier.verify(backup, &progress));
    loop {
        if let Ok(result) = tokio::time::timeout(SHOW_EVERY, &mut verifying).await {
            return result;
        }
        let now = progress.snapshot();
        let (done, all) = (bytes(now.bytes_done), bytes(now.bytes_total));
        meter.show(&format!("{}: verified {done}B of {all}B", backup.name()));
    }
}

const fn is_about_the_backup(error: &BackupError) -> bool {
    let is_later = matches!(
        error,
        BackupError::LaterFormat { .. } | BackupError::LaterLevel { .. }
    );
    error.is_damage() || is_later
}

fn line(name: &str, sound: &Verified) -> String {
    let (messages, objects, size) = (sound.messages, sound.objects, bytes(sound.bytes));
    format!("{name} is intact: {messages} messages, {size}B in {objects} objects")
}

fn result_json(name: &str, result: &Result<Verified, BackupError>) -> Value {
    let sound = result.as_ref().ok();
    json!({
        "name": name,
        "intact": sound.is_some(),
        "messages": sound.map(|it| it.messages),
        "objects": sound.map(|it| it.objects),
        "bytes": sound.map(|it| it.bytes),
        "error": result.as_ref().err().map(ToString::to_string),
    })
}
