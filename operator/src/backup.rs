//! Reconciles a BrokerBackup: keeps its schedule, gives the orders, and writes its status. Brokers
//! upload; what they have recorded decides whether a backup is due.
//!
//! Promises: a restart of the operator doubles no backup; a time that was missed is made up once; a
//! cluster that is held or still restores gets no order; only a cluster and a Secret of the
//! resource's own namespace are used; no backup is deleted because its resource is.

mod order_id;
mod policy;
mod record;
mod series;
mod status;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::{Api, Resource, ResourceExt as _};
use millrace_crds::{BrokerBackup, BrokerCluster};
use millrace_proto::v1::BackupStatus;
use serde_json::json;

pub(crate) use series::sweep;
pub(crate) use status::Hindrance;

use self::policy::BackupPolicy;
use self::record::BackupRecord;
use crate::brokers::{BackupRefusal, first_reply};
use crate::bucket::{BucketSecret, check_place};
use crate::cluster::restore::is_restoring;
use crate::context::Context;
use crate::names::{ClusterKey, STATUS_MANAGER};
use crate::owner::is_foreign;
use crate::pods::pods;
use crate::reasons;
use crate::stores::Guarded;
use crate::token::{Token, token};

/// Wait while another operator manages the cluster, in case a watch misses that it is handed over.
const RESYNC: Duration = Duration::from_secs(300);

/// Reconciles a BrokerBackup.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(crate) async fn reconcile(
    cached: Arc<Guarded<BrokerBackup>>,
    ctx: Arc<Context>,
) -> kube::Result<Action> {
    let namespace = cached.namespace().unwrap_or_default();
    let api: Api<Guarded<BrokerBackup>> = Api::namespaced(ctx.client.clone(), &namespace);
    // The cache may lack the status that was written a moment ago.
    let live = api.get_opt(&cached.name_any()).await?;
    let Some(live) = live.filter(|it| it.meta().deletion_timestamp.is_none()) else {
        return Ok(Action::await_change());
    };
    let readable = live.0.as_ref().ok();
    let cluster = readable.and_then(|backup| {
        let key = ClusterKey::new(&namespace, &backup.spec.cluster.name);
        ctx.stores.clusters.get(&key.object_ref())
    });
    let cluster = cluster.as_ref().and_then(|cluster| cluster.0.as_ref().ok());
    if cluster.is_some_and(|cluster| is_foreign(cluster, &ctx.us)) {
        return Ok(Action::requeue(RESYNC));
    }
    let before = readable.and_then(|backup| backup.status.clone());
    let before = before.unwrap_or_default();
    let mut record = BackupRecord::new(before.clone());
    let policy = match &live.0 {
        Ok(backup) => BackupPolicy::of(backup),
        Err(invalid) => Err(invalid.error.clone()),
    };
    let attended = match &policy {
        Ok(policy) => attend(&ctx, policy, cluster, &mut record).await,
        Err(problem) => Err(Hindrance::new(reasons::INVALID, problem)),
    };
    let (generation, now) = (live.meta().generation.unwrap_or_default(), Timestamp::now());
    let (policy, hindrance) = (policy.as_ref().ok(), attended.err());
    let after = status::status(&record, policy, hindrance.as_ref(), generation, now);
    if after != before {
        write_status(&api, &live, &after).await?;
        ctx.metrics.wrote();
        status::announce(&ctx, &live, &before, &after).await;
    }
    let wait = status::wait(&after, hindrance.as_ref(), now);
    Ok(wait.map_or_else(Action::await_change, Action::requeue))
}

/// Brings the record up to date with the brokers, checks the bucket, and orders a backup that is
/// due.
async fn attend(
    ctx: &Context,
    policy: &BackupPolicy,
    cluster: Option<&BrokerCluster>,
    record: &mut BackupRecord,
) -> Result<(), Hindrance> {
    if record.is_complete(policy) {
        return Ok(());
    }
    let cluster = usable(policy, cluster)?;
    record.belong_to(cluster);
    let brokers = ReadyBrokers::of(ctx, cluster).await?;
    let reported = brokers.status(ctx).await?;
    record.absorb(policy, cluster, &reported, Timestamp::now());
    if reported.held {
        let message = "no backup is taken until the hold of the restored cluster has ended";
        return Err(Hindrance::new(reasons::HELD, message));
    }
    if record.is_complete(policy) || record.status.running.is_some() {
        return Ok(());
    }
    let secret = BucketSecret::read(&ctx.client, &policy.cluster.namespace, &policy.to).await?;
    let secret = secret.map_err(|problem| Hindrance::new(reasons::SECRET_UNUSABLE, problem))?;
    record.uses(policy, &secret);
    let addresses = brokers.in_turn(record.failures());
    let (calls, token) = (&ctx.backups, &brokers.token);
    let bucket = secret.unlock(&policy.to);
    let may_start = |record: &BackupRecord| {
        let next = record.next_attempt(policy);
        next.is_some_and(|next| next <= Timestamp::now())
    };
    // An order checks the bucket, too, and leaves its failure in the brokers' metrics.
    let is_ordered = may_start(record) && reported.running.is_none();
    if !is_ordered && !record.is_bucket_checked() {
        let check = |at| calls.check_bucket(at, token, bucket.clone());
        first_reply(&addresses, check).await?;
        record.bucket_works();
    }
    if !may_start(record) {
        return Ok(());
    }
    if let Some(other) = &reported.running {
        let message = format!("waiting for the backup of series {:?}", other.series);
        return Err(Hindrance::new(reasons::BACKUP_WAITING, message));
    }
    let order = record.order(policy, bucket, Timestamp::now());
    tracing::info!(cluster = %policy.cluster, order.series, order.order_id, "backup is ordered");
    let started = first_reply(&addresses, |at| calls.start(at, token, order.clone())).await;
    // The resource may have been deleted during the call.
    ctx.bells.backup_ordered(&policy.cluster);
    if let Err(BackupRefusal::Bucket(_)) = &started {
        record.status.bucket_checked = None;
    }
    record.started(cluster, &started?);
    Ok(())
}

/// The cluster, if backups can be taken of it.
fn usable<'a>(
    policy: &BackupPolicy,
    cluster: Option<&'a BrokerCluster>,
) -> Result<&'a BrokerCluster, Hindrance> {
    let name = &policy.cluster.name;
    let Some(cluster) = cluster else {
        let message = format!("this namespace has no BrokerCluster {name}");
        return Err(Hindrance::new(reasons::CLUSTER_NOT_FOUND, message));
    };
    if cluster.metadata.deletion_timestamp.is_some() {
        let message = format!("BrokerCluster {name} is being deleted");
        return Err(Hindrance::new(reasons::CLUSTER_LEAVING, message));
    }
    if cluster.spec.hibernate == Some(true) {
        let message = format!("no backup is taken while BrokerCluster {name} hibernates");
        return Err(Hindrance::new(reasons::HIBERNATED, message));
    }
    check_place(&policy.to, &cluster.spec.pod.volume_mounts)
        .map_err(|problem| Hindrance::new(reasons::INVALID, format!("spec.to.url: {problem}")))?;
    // Older brokers would ignore these fields.
    let level = cluster.status.as_ref().and_then(|it| it.feature_level);
    if (policy.to.kms_key_id.is_some() || policy.pack_age_max.is_some()) && level < Some(5) {
        let message = "spec.to.kmsKeyId and spec.maxPackAge need brokers at feature level 5";
        return Err(Hindrance::new(reasons::REFUSED, message));
    }
    if is_restoring(cluster.status.as_ref()) {
        let message = format!("no backup is taken until BrokerCluster {name} is restored");
        return Err(Hindrance::new(reasons::RESTORING, message));
    }
    Ok(cluster)
}

/// The brokers of a cluster that serve.
pub(crate) struct ReadyBrokers {
    /// Brokers that lead few shards come first, since an upload delays their clients least.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) token: Token,
}

impl ReadyBrokers {
    pub(crate) async fn of(ctx: &Context, cluster: &BrokerCluster) -> Result<Self, Hindrance> {
        let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
        if cluster.spec.hibernate == Some(true) {
            let message = format!("BrokerCluster {} hibernates", key.name);
            return Err(Hindrance::new(reasons::HIBERNATED, message));
        }
        let Some(token) = token(&ctx.client, &key).await? else {
            let message = "the cluster has no control token yet";
            return Err(Hindrance::new(reasons::BROKER_UNAVAILABLE, message));
        };
        let mut pods = pods(&ctx.client, &key).await?;
        pods.retain(|pod| pod.ready && !pod.leaving);
        let nodes = cluster.status.as_ref().map_or(&[][..], |it| &it.nodes);
        pods.sort_by_key(|pod| {
            let node = nodes.iter().find(|node| node.pod == pod.name);
            // A broker that is drained leads nothing, but is about to stop.
            let serving = node.filter(|node| node.state == "Serving");
            serving.and_then(|node| node.leads).unwrap_or(i32::MAX)
        });
        let addresses = pods.iter().filter_map(|pod| pod.address).collect();
        Ok(Self { addresses, token })
    }

    async fn status(&self, ctx: &Context) -> Result<BackupStatus, BackupRefusal> {
        first_reply(&self.addresses, |at| ctx.backups.status(at, &self.token)).await
    }

    /// After each failure another broker comes first: one of them may be the cause.
    fn in_turn(&self, failures: u32) -> Vec<IpAddr> {
        let mut addresses = self.addresses.clone();
        let turns = (failures as usize).checked_rem(addresses.len());
        addresses.rotate_left(turns.unwrap_or_default());
        addresses
    }
}

/// Writes the complete status. Succeeds if the resource is gone.
pub(crate) async fn write_status<K>(
    api: &Api<K>,
    object: &K,
    status: &(impl serde::Serialize + Sync),
) -> kube::Result<()>
where
    K: Resource<DynamicType = ()> + serde::de::DeserializeOwned,
{
    let name = object.name_any();
    let body = json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        "metadata": { "name": name, "uid": object.meta().uid },
        "status": status,
    });
    let parameters = PatchParams::apply(STATUS_MANAGER).force();
    match api
        .patch_status(&name, &parameters, &Patch::Apply(&body))
        .await
    {
        Err(kube::Error::Api(gone)) if gone.is_not_found() => Ok(()),
        written => written.map(drop),
    }
}

#[cfg(test)]
mod tests;
