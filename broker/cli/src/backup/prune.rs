//! `millrace backup prune`: deletes the older backups of one cluster.

use std::sync::Arc;

use millrace_backup::{
    BackupName, Bucket, PruneMode, PruneOptions, PruneScope, choose, clusters, prune,
};
use serde_json::{Value, json};

use super::bucket::{Source, failure, host};
use crate::exit::Failure;
use crate::output::{self, TableOrJson};
use crate::table::bytes;
use crate::tell;

/// Options of `millrace backup prune`.
#[derive(Debug, clap::Args)]
pub(super) struct PruneArgs {
    /// Number of the latest backups that stay of each series; at least 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(required_unless_present = "backup")]
    keep_last: Option<u32>,
    /// Prune only this series
    #[arg(long, value_name = "NAME")]
    series: Option<String>,
    /// Delete exactly this backup, also one that pruning spares; may be repeated
    #[arg(long, value_name = "CLUSTER-ID/TIME")]
    #[arg(conflicts_with_all = ["keep_last", "series", "cluster_id"])]
    backup: Vec<BackupName>,
    /// The cluster whose backups are pruned, if there are several
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Only say what would be deleted
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    format: TableOrJson,
}

/// Runs `millrace backup prune`, and prints the names of the backups that it deletes.
pub(super) async fn run(args: PruneArgs) -> Result<(), Failure> {
    let bucket = args.source.open()?;
    let named = args.backup.first().map(|it| it.cluster().to_owned());
    let cluster = cluster(&bucket, named.or(args.cluster_id)).await?;
    for name in &args.backup {
        if name.cluster() != cluster {
            return Err(Failure::usage("name backups of one cluster at a time"));
        }
        choose(&host(), &bucket, &name.to_string())
            .await
            .map_err(failure)?;
    }
    let scope = match args.series {
        Some(series) => PruneScope::Series(series),
        None if args.backup.is_empty() => PruneScope::EachSeries,
        None => PruneScope::Named(args.backup),
    };
    let (mode, verb) = match args.dry_run {
        true => (PruneMode::DryRun, "would be deleted"),
        false => (PruneMode::Delete, "deleted"),
    };
    let options = PruneOptions {
        scope,
        keep_last: args.keep_last.unwrap_or(0),
        mode,
    };
    let pruned = prune(&host(), &bucket, &cluster, options).await;
    let pruned = pruned.map_err(failure)?;
    if args.format.is_json() {
        let names = |all: &[BackupName]| all.iter().map(ToString::to_string).collect::<Value>();
        let value = json!({
            "dry_run": args.dry_run,
            "removed": names(&pruned.removed),
            "kept": names(&pruned.kept),
            "objects": pruned.objects,
            "bytes": pruned.bytes,
            "warnings": pruned.warnings,
        });
        output::text(&format!("{value:#}"))?;
    } else {
        for name in &pruned.removed {
            output::text(&name.to_string())?;
        }
    }
    for (name, why) in &pruned.protected {
        tell::line(format_args!("{name} stays until --backup names it: {why}"));
    }
    for warning in &pruned.warnings {
        tell::line(format_args!("warning: {warning}"));
    }
    let (removed, size) = (pruned.removed.len(), bytes(pruned.bytes));
    let all = removed + pruned.kept.len();
    tell::line(format_args!("{verb}: {removed} of {all} backups, {size}B"));
    Ok(())
}

/// The wanted cluster, or the only one.
async fn cluster(bucket: &Arc<dyn Bucket>, wanted: Option<String>) -> Result<String, Failure> {
    let (known, url) = (clusters(bucket).await.map_err(failure)?, bucket.url());
    match (wanted, known.as_slice()) {
        (_, []) => Err(Failure::not_found(format_args!("{url} has no backups"))),
        (Some(id), _) if known.contains(&id) => Ok(id),
        (Some(id), _) => Err(Failure::not_found(format_args!(
            "{url} has no backups of the cluster {id:?}, only of {}",
            known.join(", ")
        ))),
        (None, [only]) => Ok(only.clone()),
        (None, _) => Err(Failure::usage(format_args!(
            "{url} has backups of several clusters ({}); name one with --cluster-id",
            known.join(", ")
        ))),
    }
}
