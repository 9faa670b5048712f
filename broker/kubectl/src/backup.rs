//! `kubectl millrace backup now`, and the BrokerBackups in `kubectl millrace status`.

use std::time::Duration;

use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use millrace_cli::{Failure, TableOrJson, table, tell};
use millrace_crds::{BACKUP_REQUEST, BrokerBackup, BrokerBackupStatus};
use serde_json::json;

use crate::cluster::{Cluster, refused};

/// Pause between two reads of the status.
const POLL: Duration = Duration::from_secs(1);
/// Time in which an operator that runs answers a request, and notices a Secret that was mended.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
/// Reasons of `Ready` while a backup makes progress.
const UNDER_WAY: [&str; 2] = ["BackingUp", "BackupWaiting"];

/// Have a BrokerBackup take a backup now, wait, and print the backup's name
#[derive(Debug, clap::Args)]
pub(crate) struct NowArgs {
    /// The BrokerBackup [default: the only one of the cluster]
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Return as soon as the backup is asked for
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    format: TableOrJson,
}

/// Runs `kubectl millrace backup now`.
pub(crate) async fn now(args: NowArgs, cluster: &Cluster) -> Result<(), Failure> {
    let name = choose(&of(cluster).await?, args.name.as_deref(), &cluster.name())?;
    let (api, what) = (api(cluster), format!("BrokerBackup {name}"));
    let request = jiff::Timestamp::now().to_string();
    let patch = json!({ "metadata": { "annotations": { BACKUP_REQUEST: request } } });
    let (parameters, patch) = (PatchParams::default(), Patch::Merge(patch));
    let asked = api.patch(&name, &parameters, &patch).await;
    let before = asked.map_err(|error| refused(&what, &error))?.status;
    let before = before.unwrap_or_default();
    if args.no_wait {
        return args.format.print(&json!({"name": name}), "");
    }
    let (mut stalled, mut told) = (Duration::ZERO, String::new());
    loop {
        tokio::time::sleep(POLL).await;
        let backup = api.get(&name).await;
        let backup = backup.map_err(|error| refused(&what, &error))?;
        // A later request replaces this one, and its backup is as good.
        let latest = backup.annotations().get(BACKUP_REQUEST).cloned();
        let status = backup.status.unwrap_or_default();
        let is_done = status.last_request.is_some() && status.last_request == latest;
        if let Some(success) = status.last_success.as_ref().filter(|_| is_done) {
            let result =
                json!({"name": name, "backup": success.backup, "missing": success.missing});
            args.format.print(&result, &success.backup)?;
            let lacks = |it| Failure::failed(format_args!("the backup was made, but lacks {it}"));
            return success.missing.as_ref().map(lacks).map_or(Ok(()), Err);
        }
        let (reason, message) = ready(&status);
        let has_failed =
            status.last_failure.is_some() && status.last_failure != before.last_failure;
        let moves = status.running.is_some() || UNDER_WAY.contains(&reason);
        stalled = if moves {
            Duration::ZERO
        } else {
            stalled + POLL
        };
        if has_failed || stalled > ANSWER_LIMIT {
            return Err(Failure::failed(format_args!(
                "{what} has not taken the backup, and the request stays: {reason}: {message}"
            )));
        }
        if moves && told != message {
            tell(format_args!("{message}"));
            message.clone_into(&mut told);
        }
    }
}

fn choose(all: &[BrokerBackup], name: Option<&str>, cluster: &str) -> Result<String, Failure> {
    let mut names: Vec<String> = all.iter().map(BrokerBackup::name_any).collect();
    names.retain(|it| name.is_none_or(|name| it == name));
    match (names.as_slice(), name) {
        ([only], _) => Ok(only.clone()),
        ([], Some(name)) => Err(Failure::not_found(format_args!(
            "cluster {cluster} has no BrokerBackup {name}"
        ))),
        ([], None) => Err(Failure::not_found(format_args!(
            "cluster {cluster} has no BrokerBackup; `backup create` needs none"
        ))),
        (several, _) => Err(Failure::usage(format_args!(
            "cluster {cluster} has several BrokerBackups, {}: name one",
            several.join(", ")
        ))),
    }
}

fn api(cluster: &Cluster) -> Api<BrokerBackup> {
    Api::namespaced(cluster.client.clone(), &cluster.namespace)
}

/// The BrokerBackups of a cluster.
pub(crate) async fn of(cluster: &Cluster) -> Result<Vec<BrokerBackup>, Failure> {
    let what = format!("BrokerBackups of namespace {}", cluster.namespace);
    let all = api(cluster).list(&ListParams::default()).await;
    let mut all = all.map_err(|error| refused(&what, &error))?.items;
    all.retain(|backup| backup.spec.cluster.name == cluster.name());
    Ok(all)
}

/// Reason and message of the condition `Ready`.
fn ready(status: &BrokerBackupStatus) -> (&str, &str) {
    let ready = status.conditions.iter().find(|it| it.type_ == "Ready");
    ready.map_or(("", ""), |it| (&it.reason, &it.message))
}

/// A table of what each has saved.
pub(crate) fn text(all: &[BrokerBackup]) -> String {
    let row = |backup: &BrokerBackup| {
        let status = backup.status.clone().unwrap_or_default();
        let (reason, columns) = (ready(&status).0.to_owned(), status.summary);
        let url = backup.spec.to.url.clone();
        vec![backup.name_any(), reason, columns.moment, columns.next, url]
    };
    let rows: Vec<_> = all.iter().map(row).collect();
    table(&["BACKUP", "STATUS", "MOMENT", "NEXT", "TO"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_needed_only_among_several() {
        let backup = |name: &str| {
            let spec = json!({ "cluster": { "name": "main" }, "to": { "url": "s3://b" } });
            BrokerBackup::new(name, serde_json::from_value(spec).unwrap())
        };
        let two = [backup("hourly"), backup("daily")];
        let chosen = |all, name| choose(all, name, "main").map_err(|it| it.to_string());

        assert_eq!(chosen(&two[..1], None).unwrap(), "hourly");
        assert_eq!(chosen(&two[..], Some("daily")).unwrap(), "daily");
        assert!(
            chosen(&two[..], None)
                .unwrap_err()
                .contains("hourly, daily")
        );
        assert!(
            chosen(&two[..], Some("weekly"))
                .unwrap_err()
                .contains("weekly")
        );
    }
}
