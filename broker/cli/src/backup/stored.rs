//! `millrace backup list` and `show`: what a bucket has.

use std::time::{Duration, UNIX_EPOCH};

use millrace_backup::{BackupManifest, Listed, ShardManifest, choose};
use millrace_types::Wall;
use serde_json::{Value, json};

use super::bucket::{Source, failure, host};
use super::topology::backup_topology;
use crate::describe::FieldTable;
use crate::exit::Failure;
use crate::output::{self, TableOrJson};
use crate::table::{age, bytes, table};
use crate::{json, tell, terminal};

/// Options of `millrace backup list`.
#[derive(Debug, clap::Args)]
pub(super) struct ListBackupsArgs {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    format: TableOrJson,
}

/// Options of `millrace backup show`.
#[derive(Debug, clap::Args)]
pub(super) struct ShowArgs {
    /// latest, TIME, CLUSTER-ID/latest, or CLUSTER-ID/TIME as `backup list` prints it
    #[arg(default_value = "latest")]
    backup: String,
    /// Print its queues and topics as YAML, for kubectl or `serve --topology`
    #[arg(long, conflicts_with_all = ["output", "json"])]
    topology: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    format: TableOrJson,
}

/// Runs `millrace backup list`. A backup whose manifest cannot be read is named on stderr only, so
/// that no script takes it for a backup.
pub(super) async fn list(args: ListBackupsArgs) -> Result<(), Failure> {
    let bucket = args.source.open()?;
    let listed = millrace_backup::list(&bucket).await.map_err(failure)?;
    let mut manifests = Vec::new();
    for Listed { name, manifest } in &listed {
        match manifest {
            Ok(manifest) => manifests.push(manifest),
            Err(error) => tell::line(format_args!("error: {name}: {error}")),
        }
    }
    if args.format.is_json() {
        let all: Value = manifests.iter().copied().map(manifest_json).collect();
        output::text(&format!("{all:#}"))?;
    } else if listed.is_empty() {
        tell::line(format_args!("{} has no backups", bucket.url()));
    } else {
        let head = [
            "BACKUP", "AGE", "MESSAGES", "SIZE", "SENT", "VERSION", "SERIES",
        ];
        let rows: Vec<_> = manifests.iter().copied().map(row).collect();
        output::text(&table(&head, &rows))?;
    }
    match manifests.len() == listed.len() {
        true => Ok(()),
        false => Err(Failure::refused()),
    }
}

/// Runs `millrace backup show`.
pub(super) async fn show(args: ShowArgs) -> Result<(), Failure> {
    let chosen = choose(&host(), &args.source.open()?, &args.backup).await;
    let backup = chosen.map_err(failure)?;
    if args.topology {
        let yaml = backup_topology(&backup).await;
        return output::text(&yaml.map_err(Failure::failed)?);
    }
    let manifest = backup.manifest();
    if args.format.is_json() {
        let mut value = manifest_json(manifest);
        value["shards"] = manifest.shards.iter().map(shard_json).collect();
        return output::text(&format!("{value:#}"));
    }
    let mut fields = FieldTable::default();
    fields.add("Backup", &manifest.name);
    let (moment, ago) = (manifest.moment, age_of(manifest.moment));
    fields.add("Moment", format_args!("{}, {ago} ago", time(moment)));
    let restored_from = manifest
        .provenance
        .as_ref()
        .and_then(|it| it.restored_from.as_deref());
    for (name, text) in [
        ("Series", manifest.series()),
        ("Lacks", manifest.missing().as_deref()),
        ("Cluster began with", restored_from),
    ] {
        if let Some(text) = text {
            fields.add(name, terminal::inline(text));
        }
    }
    fields.add("Made by version", &manifest.version);
    fields.add("Feature level", manifest.feature_level);
    fields.add("Messages", manifest.messages());
    fields.add("Size", bytes(manifest.bytes));
    fields.add("Sent", bytes(manifest.bytes_sent));
    fields.add(
        "Shares objects with",
        manifest.base.as_deref().unwrap_or("<none>"),
    );
    let rows: Vec<_> = manifest.shards.iter().map(shard_row).collect();
    fields.section(
        "Shards",
        &table(&["SHARD", "MESSAGES", "BYTES", "STATE"], &rows),
    );
    output::text(&fields.0)
}

fn row(manifest: &BackupManifest) -> Vec<String> {
    vec![
        manifest.name.clone(),
        age_of(manifest.moment),
        manifest.messages().to_string(),
        bytes(manifest.bytes),
        bytes(manifest.bytes_sent),
        manifest.version.clone(),
        format!(
            "{}{}",
            manifest.series().unwrap_or("<none>"),
            manifest.missing().map_or("", |_| " (incomplete)")
        ),
    ]
}

fn shard_row(shard: &ShardManifest) -> Vec<String> {
    vec![
        shard.shard.to_string(),
        shard.messages.to_string(),
        bytes(shard.chunk_bytes),
        bytes(shard.state.bytes),
    ]
}

fn manifest_json(manifest: &BackupManifest) -> Value {
    json!({
        "name": manifest.name,
        "moment": time(manifest.moment),
        "messages": manifest.messages(),
        "bytes": manifest.bytes,
        "bytes_sent": manifest.bytes_sent,
        "series": manifest.series(),
        "missing": manifest.missing(),
        "base": manifest.base,
        "version": manifest.version,
        "feature_level": manifest.feature_level,
    })
}

fn shard_json(shard: &ShardManifest) -> Value {
    json!({
        "shard": shard.shard.get(),
        "messages": shard.messages,
        "bytes": shard.chunk_bytes,
        "state_bytes": shard.state.bytes,
    })
}

fn time(wall: Wall) -> String {
    json::time(UNIX_EPOCH + Duration::from_millis(wall.as_millis()))
}

fn age_of(wall: Wall) -> String {
    age(Some(
        (UNIX_EPOCH + Duration::from_millis(wall.as_millis())).into(),
    ))
}
