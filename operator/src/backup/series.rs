//! Makes the brokers forget the series of BrokerBackups that are gone, so that no alert waits for
//! their next backup. This needs no finalizer, and also covers deletions while no operator ran.
//!
//! Promises: only series with the operator's prefix are forgotten, and only after the API server
//! has confirmed that their resource is gone or names another cluster.

use std::sync::Arc;
use std::time::Duration;

use kube::runtime::controller::Action;
use kube::{Api, ResourceExt as _};
use millrace_crds::{BrokerBackup, BrokerCluster};

use super::ReadyBrokers;
use super::status::Hindrance;
use crate::brokers::first_reply;
use crate::context::Context;
use crate::owner::is_foreign;
use crate::stores::Guarded;

/// Begins the names of the operator's series, and tells them from those of the command line.
const PREFIX: &str = "brokerbackup/";
/// The first feature level with backups.
const BACKUP_LEVEL: i32 = 4;
/// Pause after the brokers or the API server did not answer.
const AGAIN: Duration = Duration::from_secs(30);

/// The series of the BrokerBackup with this name.
pub(super) fn name(resource: &str) -> String {
    format!("{PREFIX}{resource}")
}

/// Forgets the series of one cluster that have no resource.
///
/// # Errors
/// Never: a failure is logged, and tried again at a fixed interval.
pub(crate) async fn sweep(
    cluster: Arc<Guarded<BrokerCluster>>,
    ctx: Arc<Context>,
) -> kube::Result<Action> {
    let has_series = |it: &&BrokerCluster| {
        let level = it.status.as_ref().and_then(|status| status.feature_level);
        let is_ours = it.metadata.deletion_timestamp.is_none() && !is_foreign(it, &ctx.us);
        is_ours && level.is_some_and(|level| level >= BACKUP_LEVEL)
    };
    let Some(cluster) = cluster.0.as_ref().ok().filter(has_series) else {
        return Ok(Action::await_change());
    };
    let Err(Hindrance { message, .. }) = forget_left(&ctx, cluster).await else {
        return Ok(Action::await_change());
    };
    let cluster = cluster.name_any();
    tracing::debug!(cluster, message, "series of backups are not checked");
    Ok(Action::requeue(AGAIN))
}

async fn forget_left(ctx: &Context, cluster: &BrokerCluster) -> Result<(), Hindrance> {
    let brokers = ReadyBrokers::of(ctx, cluster).await?;
    let reported = brokers.status(ctx).await?;
    let running = reported.running.iter().map(|run| &run.series);
    let mut names: Vec<&String> = reported.series.iter().map(|it| &it.name).collect();
    names.extend(running);
    names.sort();
    names.dedup();
    let namespace = cluster.namespace().unwrap_or_default();
    let api: Api<Guarded<BrokerBackup>> = Api::namespaced(ctx.client.clone(), &namespace);
    for series in names {
        let resource = series.strip_prefix(PREFIX);
        let is_name = |it: &&str| it.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        let Some(resource) = resource.filter(is_name).filter(|it| !it.is_empty()) else {
            continue;
        };
        let names_other = |it: &BrokerBackup| it.spec.cluster.name != cluster.name_any();
        let found = api.get_opt(resource).await?;
        if found.is_none_or(|it| it.0.as_ref().is_ok_and(names_other)) {
            let forget = |at| ctx.backups.forget(at, &brokers.token, series);
            first_reply(&brokers.addresses, forget).await?;
            tracing::info!(namespace, series, "series of backups is forgotten");
        }
    }
    Ok(())
}
