//! Reconciles a BrokerCluster: reads it, carries out the plan and writes its status.

use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams};
use kube::core::dynamic::ParseDynamicObjectError;
use kube::runtime::controller::Action;
use kube::{Resource, ResourceExt};
use millrace_crds::{BrokerCluster, BrokerClusterStatus, Reconcile};
use serde_json::json;

use super::access_order::AccessOrder;
use super::apply::patches::Stripped;
use super::apply::{ApplyError, apply};
use super::dereference::{DereferenceError, dereference};
use super::desired::Desired;
use super::facts::{Observed, Rejection};
use super::machines;
use super::object::Kind;
use super::observe::observe;
use super::plan::Waiting;
use super::restore;
use super::size::size;
use super::status::{Inputs, Outcome, expiring, status};
use super::validate::{Invalid, validate};
use crate::condition::{HELD, Truth, find};
use crate::context::Context;
use crate::events::Note;
use crate::figures::shared_status;
use crate::labels;
use crate::names::{ClusterKey, STATUS_MANAGER};
use crate::owner::{Owner, is_foreign, owner};
use crate::reasons::{self, condition};
use crate::scope::Scope;
use crate::stores::Guarded;
use crate::tenancy::lists_tenants;
use crate::topology_sync::declared;

/// Longest time between two reconciliations, in case a watch missed an event.
const RESYNC: Duration = Duration::from_secs(300);
/// Wait after writes, and while the plan waits for something that is not watched.
const SOON: Duration = Duration::from_secs(5);
/// Wait while shards get their replicas: brokers do not notify the operator when they have them.
const UNSTABLE: Duration = Duration::from_secs(10);
/// Time in which an operator that has just started reads the labels of namespaces.
const LABELS_READ: Duration = Duration::from_secs(20);

/// Why a reconciliation failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReconcileError {
    #[error("cannot read the cluster")]
    Read(#[source] kube::Error),
    #[error(transparent)]
    Dereference(#[from] DereferenceError),
    #[error("cannot read what the cluster owns")]
    Observe(#[source] kube::Error),
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error("cannot change the access file")]
    Access(#[source] kube::Error),
    #[error("cannot write status")]
    Status(#[source] kube::Error),
}

impl ReconcileError {
    /// Reason for the cluster's conditions.
    fn reason(&self) -> &'static str {
        match self {
            Self::Apply(ApplyError::Broker { .. }) => reasons::BROKER_UNAVAILABLE,
            _ if self.is_refusal() => reasons::OBJECT_REFUSED,
            _ => reasons::API_FAILED,
        }
    }

    /// True if the API server will answer the same until a person acts.
    fn is_refusal(&self) -> bool {
        let mut causes = std::iter::successors(self.source(), |it| (*it).source());
        causes.any(|cause| match cause.downcast_ref() {
            Some(kube::Error::Api(it)) => Rejection::of("", it.code, &it.message).is_some(),
            _ => cause.is::<Stripped>(),
        })
    }
}

/// Interval between checks of disks that grow automatically: no event reports that one fills up.
const FILLING: Duration = Duration::from_secs(20);
/// Interval between checks of other disks: short enough that status soon explains refused
/// publishes.
const FULL: Duration = Duration::from_secs(60);
/// Lengthens the interval by this much for each cluster, because a check costs the API server a
/// dozen reads.
const BETWEEN_LOOKS: Duration = Duration::from_millis(1500);

/// Intermediate results, which status needs even if a later step fails.
#[derive(Default)]
struct Course {
    desired: Option<Desired>,
    observed: Option<Observed>,
    adopted: bool,
    /// `None` once the plan has seen to access.
    access: Option<AccessOrder>,
}

/// Reconciles a cluster.
///
/// # Errors
/// When a call to the API server or to a broker fails. Status reports it if it can be written.
pub(crate) async fn reconcile(
    cached: Arc<Guarded<BrokerCluster>>,
    ctx: Arc<Context>,
) -> Result<Action, ReconcileError> {
    let (name, namespace) = (cached.name_any(), cached.namespace().unwrap_or_default());
    // The cache may lack the id that was recorded a moment ago, and a second one would be created.
    let api: Api<DynamicObject> = Api::namespaced_with(
        ctx.client.clone(),
        &namespace,
        &ApiResource::erase::<BrokerCluster>(&()),
    );
    let Some(live) = api.get_opt(&name).await.map_err(ReconcileError::Read)? else {
        return Ok(Action::await_change());
    };
    let mut cluster = match live.clone().try_parse::<BrokerCluster>() {
        Ok(cluster) => cluster,
        Err(invalid) => return unreadable(&ctx, live, &invalid).await,
    };
    let key = ClusterKey::new(namespace, name);
    if cluster.metadata.deletion_timestamp.is_some() {
        // Kubernetes deletes the owned objects. Claims stay or are deleted by `leftovers`.
        ctx.access.forget(&key);
        return Ok(Action::await_change());
    }
    let before = cluster.status.clone().unwrap_or_default();
    if !is_ours(&ctx, &mut cluster).await? {
        ctx.access.forget(&key);
        return Ok(Action::requeue(RESYNC));
    }
    let mut recorded = cluster.status.clone().unwrap_or_default();
    let mut course = Course::default();
    let result = steps(&ctx, &cluster, &mut course, &mut recorded).await;
    let outcome = match &result {
        Ok(outcome) => outcome.clone(),
        Err(failure) => Outcome::Failed {
            reason: failure.reason(),
            message: crate::report(failure),
        },
    };
    let report = ctx.reports.of(&key);
    let inputs = Inputs {
        previous: &recorded,
        generation: cluster.metadata.generation.unwrap_or_default(),
        desired: course.desired.as_ref(),
        observed: course.observed.as_ref(),
        outcome: &outcome,
        report: report.as_deref(),
    };
    let mut after = status(inputs, Timestamp::now());
    after.shared_subscriptions = shared_status(&ctx.samples, &key, &cluster);
    if recorded != after
        && let Err(unwritten) = report_status(&ctx, &cluster, &after).await
    {
        return Err(match result {
            Ok(_) => unwritten,
            // The first failure is the cause and is returned; the second one is logged here.
            Err(cause) => {
                let error = crate::report(&unwritten);
                tracing::warn!(cluster = %key, error, "status is not written");
                cause
            }
        });
    }
    announce(&ctx, &cluster, (&before, &after), &course).await;
    result?;
    let opening = course.desired.and_then(|it| opening(&it, Timestamp::now()));
    let expands = cluster.spec.storage.auto_expand.is_some();
    let disks = disks_every(expands, ctx.stores.clusters.len());
    Ok(Action::requeue(next(&outcome, &after, opening).min(disks)))
}

/// Whether this operator manages a cluster. Takes over a cluster that has no operator.
async fn is_ours(ctx: &Context, cluster: &mut BrokerCluster) -> Result<bool, ReconcileError> {
    match owner(cluster, &ctx.us) {
        Owner::Us => return Ok(true),
        Owner::Nobody => take(ctx, cluster).await?,
        Owner::Other(other) => {
            leave(ctx, cluster, &other).await;
            return Ok(false);
        }
        Owner::Heir => return Ok(false),
    }
    Ok(true)
}

/// Records in status that this operator manages the cluster. Fails if the cluster has changed since
/// it was read.
async fn take(ctx: &Context, cluster: &mut BrokerCluster) -> Result<(), ReconcileError> {
    let status = cluster.status.get_or_insert_default();
    status.operator = Some(ctx.us.clone());
    let status = status.clone();
    let version = cluster.metadata.resource_version.as_deref();
    let written = write_status_at(ctx, cluster, &status, version).await;
    written.map_err(ReconcileError::Status)?;
    ctx.metrics.wrote();
    tracing::info!(
        cluster = cluster.name_any(),
        "this operator manages the cluster from now on"
    );
    Ok(())
}

/// Publishes an event on a cluster that another operator manages. Kubernetes counts repetitions
/// instead of storing each.
async fn leave(ctx: &Context, cluster: &BrokerCluster, other: &str) {
    let (us, name) = (&ctx.us, cluster.name_any());
    let note = Note {
        reason: reasons::OWNED_BY_ANOTHER,
        action: "Reconcile",
        message: format!(
            "Operator {other} manages this cluster, and {us} does nothing. To hand it over: \
             kubectl annotate --overwrite brokercluster {name} {}={us}",
            labels::OPERATOR
        ),
        related: None,
    };
    ctx.events.normal(cluster, note).await;
}

/// Runs the pipeline, and changes access by itself if the pipeline did not get that far.
async fn steps(
    ctx: &Context,
    cluster: &BrokerCluster,
    course: &mut Course,
    recorded: &mut BrokerClusterStatus,
) -> Result<Outcome, ReconcileError> {
    course.access = Some(AccessOrder::denying(cluster.spec.auth.deny.clone()));
    let outcome = pipeline(ctx, cluster, course, recorded).await;
    let Some(order) = &course.access else {
        return outcome;
    };
    let changed = change_access(ctx, cluster, order).await;
    match (outcome?, changed) {
        // Status names the refused ConfigMap already, and must go on showing the other work.
        (outcome, Err(error)) if error.is_refusal() && !outcome.rejected().is_empty() => {
            Ok(outcome)
        }
        (outcome, changed) => changed.map(|()| outcome),
    }
}

async fn change_access(
    ctx: &Context,
    cluster: &BrokerCluster,
    order: &AccessOrder,
) -> Result<(), ReconcileError> {
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let uid = cluster.uid().unwrap_or_default();
    order
        .carry_out(ctx, &key, &uid)
        .await
        .map_err(ReconcileError::Access)
}

/// Whether the ConfigMap had the settings that brokers read while they run.
fn has_live_settings(desired: &Desired, observed: &Observed) -> bool {
    let there = observed
        .objects
        .get(&(Kind::ConfigMap, desired.key.config_map()));
    let mut files = desired.live_settings.iter();
    there.is_some_and(|there| files.all(|(name, text)| there["data"][name] == *text))
}

/// Runs the pipeline from `dereference` to `apply`.
async fn pipeline(
    ctx: &Context,
    cluster: &BrokerCluster,
    course: &mut Course,
    recorded: &mut BrokerClusterStatus,
) -> Result<Outcome, ReconcileError> {
    let mut references = dereference(&ctx.client, cluster, &ctx.default_image).await?;
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let keys = ctx.access.keys(&ctx.client, &key).await;
    references.keys = keys.map_err(ReconcileError::Observe)?;
    references.platform.domain.clone_from(&ctx.cluster_domain);
    if lists_tenants(&cluster.spec) {
        if ctx.notices.has_just_started() {
            // An incomplete list would take the quotas of some namespaces away for a while.
            let _either = tokio::time::timeout(LABELS_READ, ctx.stores.namespaces.read()).await;
        }
        // In this order, labels that arrive between the two calls close no namespace.
        references.undecided = ctx.stores.namespaces.unread(&ctx.stores.scope);
        references.tenants = ctx.stores.tenants(cluster);
    }
    course.access = Some(AccessOrder::of(cluster, &key, &references));
    let has_claims = references
        .claims
        .iter()
        .any(|claim| claim.cluster_id.is_some());
    let desired = match validate(cluster, references) {
        Ok(desired) => course.desired.insert(desired),
        Err(invalid) => return Ok(refused(&invalid)),
    };
    course.adopted = has_claims && recorded.cluster_id.is_none();
    let observed = observe(ctx, desired, cluster.status.clone())
        .await
        .map_err(ReconcileError::Observe)?;
    let observed = course.observed.insert(observed);
    if let Some(view) = &observed.view {
        desired.image.heed_level(recorded, view.feature_level);
    }
    if ctx.stores.scope == Scope::All {
        let machines = machines::read(&ctx.client, desired, &observed.pods).await;
        observed.machines = machines.map_err(ReconcileError::Observe)?;
    }
    let restore = restore::observe(&ctx.client, &*ctx.backups, desired, observed).await;
    observed.restore = restore.map_err(ReconcileError::Observe)?;
    let is_written = has_live_settings(desired, observed);
    if is_written || desired.reconcile == Reconcile::Active {
        ctx.access
            .attend(&key, desired.admission.mode, &observed.pods);
    }
    if size(desired, observed) > desired.replicas {
        observed.asked = declared(ctx, &desired.key).most_copies();
    }
    let now = Instant::now();
    observed.refused = ctx.refusals.resizes.of(&key, now);
    observed.rejected = ctx.refusals.writes.of(&key, now);
    observed.receipts = ctx.refusals.receipts.of(&key, now);
    let plan = apply(ctx, cluster, desired, observed, recorded).await?;
    if is_written || (plan.waiting.is_none() && plan.rejected.is_empty()) {
        course.access = None;
    }
    observed.refused = ctx.refusals.resizes.of(&key, Instant::now());
    Ok(Outcome::done(&plan))
}

fn refused(invalid: &Invalid) -> Outcome {
    Outcome::Failed {
        reason: invalid.reason(),
        message: invalid.to_string(),
    }
}

/// Time until the next maintenance window opens; `None` if one is open or none is declared.
fn opening(desired: &Desired, now: Timestamp) -> Option<Duration> {
    let opens = desired.windows.wait(now)?;
    // One second more, so that the window is certainly open.
    Some(opens.duration_since(now).unsigned_abs() + Duration::from_secs(1))
}

/// Interval between checks of a cluster's disks, given the number of clusters. `expands` is true
/// for disks that grow automatically.
fn disks_every(expands: bool, clusters: usize) -> Duration {
    if expands {
        return FILLING;
    }
    let clusters = u32::try_from(clusters).unwrap_or(u32::MAX);
    BETWEEN_LOOKS.saturating_mul(clusters).clamp(FULL, RESYNC)
}

/// Time until the next reconciliation if no event triggers one earlier.
fn next(outcome: &Outcome, after: &BrokerClusterStatus, opening: Option<Duration>) -> Duration {
    let Outcome::Done {
        changed, waiting, ..
    } = outcome
    else {
        // Only a change of the cluster or its objects helps, and such a change triggers a
        // reconciliation.
        return RESYNC;
    };
    let held =
        |waiting: &Waiting| HELD.contains(&waiting.reason) || waiting.reason == reasons::HIBERNATED;
    if !changed && outcome.rejected().is_empty() && waiting.as_ref().is_some_and(held) {
        return opening.unwrap_or(RESYNC).min(RESYNC);
    }
    let is_waiting = waiting.is_some();
    let stable = find(&after.conditions, condition::STABLE);
    let stable = stable.is_some_and(|stable| stable.status == Truth::True.as_str());
    // No event reports that the brokers have taken over a new authority.
    let authority = after.authority.as_ref();
    let changes_authority = authority.is_some_and(|authority| authority.step.is_some());
    // Nor that a command has ended the hold.
    let is_held = after
        .restore
        .as_ref()
        .is_some_and(|it| it.held == Some(true));
    if find(&after.conditions, condition::STABLE)
        .is_some_and(|it| it.reason == reasons::ACCESS_PENDING)
    {
        return SOON;
    }
    match (*changed, is_waiting) {
        (false, false) if stable && !changes_authority && !is_held => RESYNC,
        (false, false) => UNSTABLE,
        _ => SOON,
    }
}

/// Reports in status that a cluster cannot be parsed. Keeps the id, the image and the operator that
/// are recorded there.
async fn unreadable(
    ctx: &Context,
    live: DynamicObject,
    invalid: &ParseDynamicObjectError,
) -> Result<Action, ReconcileError> {
    let previous = previous(&live);
    let mut cluster = BrokerCluster::new("", millrace_crds::BrokerClusterSpec::default());
    cluster.metadata = live.metadata;
    cluster.status = Some(previous.clone());
    if is_foreign(&cluster, &ctx.us) {
        return Ok(Action::requeue(RESYNC));
    }
    let outcome = Outcome::Failed {
        reason: reasons::INVALID,
        message: crate::report(invalid),
    };
    let inputs = Inputs {
        previous: &previous,
        generation: cluster.metadata.generation.unwrap_or_default(),
        desired: None,
        observed: None,
        outcome: &outcome,
        report: None,
    };
    let after = status(inputs, Timestamp::now());
    if previous != after {
        report_status(ctx, &cluster, &after).await?;
    }
    let denied = serde_json::from_value(live.data["spec"]["auth"]["deny"].clone());
    let order = AccessOrder::denying(denied.unwrap_or_default());
    change_access(ctx, &cluster, &order).await?;
    // Perhaps only the old status could not be parsed: the reconciliation after the write will
    // tell.
    Ok(Action::requeue(RESYNC))
}

/// The last written status. If it cannot be parsed, only the fields that must not be lost.
fn previous(live: &DynamicObject) -> BrokerClusterStatus {
    let Some(status) = live.data.get("status") else {
        return BrokerClusterStatus::default();
    };
    let pinned = |field: &str| status[field].as_str().map(str::to_owned);
    serde_json::from_value(status.clone()).unwrap_or_else(|_| BrokerClusterStatus {
        cluster_id: pinned("clusterID"),
        image: pinned("image"),
        default_image: serde_json::from_value(status["defaultImage"].clone()).ok(),
        auth_mode: serde_json::from_value(status["authMode"].clone()).ok(),
        operator: pinned("operator"),
        founding: serde_json::from_value(status["founding"].clone()).ok(),
        restore: serde_json::from_value(status["restore"].clone()).ok(),
        ..BrokerClusterStatus::default()
    })
}

/// Writes the complete status. The uid protects a cluster that was created again under the same
/// name.
pub(super) async fn write_status(
    ctx: &Context,
    cluster: &BrokerCluster,
    status: &BrokerClusterStatus,
) -> kube::Result<()> {
    write_status_at(ctx, cluster, status, None).await
}

/// Like [`write_status`], but with a `version` only if the cluster still has that resource version.
async fn write_status_at(
    ctx: &Context,
    cluster: &BrokerCluster,
    status: &BrokerClusterStatus,
    version: Option<&str>,
) -> kube::Result<()> {
    let name = cluster.name_any();
    let namespace = cluster.namespace().unwrap_or_default();
    let api: Api<Guarded<BrokerCluster>> = Api::namespaced(ctx.client.clone(), &namespace);
    let mut body = json!({
        "apiVersion": BrokerCluster::api_version(&()),
        "kind": BrokerCluster::kind(&()),
        "metadata": { "name": name, "uid": cluster.metadata.uid },
        "status": status,
    });
    if let Some(version) = version {
        body["metadata"]["resourceVersion"] = json!(version);
    }
    let parameters = PatchParams::apply(STATUS_MANAGER).force();
    api.patch_status(&name, &parameters, &Patch::Apply(&body))
        .await
        .map(drop)
}

/// Writes the final status of a reconciliation. Succeeds if the cluster is gone.
async fn report_status(
    ctx: &Context,
    cluster: &BrokerCluster,
    status: &BrokerClusterStatus,
) -> Result<(), ReconcileError> {
    match write_status(ctx, cluster, status).await {
        Err(kube::Error::Api(gone)) if gone.is_not_found() => Ok(()),
        Err(error) => Err(ReconcileError::Status(error)),
        Ok(()) => {
            ctx.metrics.wrote();
            Ok(())
        }
    }
}

/// Publishes events for adopted claims, for certificates that begin to end soon, and for a change
/// of the condition `Ready`.
async fn announce(
    ctx: &Context,
    cluster: &BrokerCluster,
    (before, after): (&BrokerClusterStatus, &BrokerClusterStatus),
    course: &Course,
) {
    if let Some(message) = course.observed.as_ref().and_then(expiring)
        && !warns_of(before, &message)
    {
        let note = Note {
            reason: reasons::CERTIFICATE_EXPIRING,
            action: "Certify",
            message,
            related: None,
        };
        ctx.events.warn(cluster, note).await;
    }
    if course.adopted {
        let id = after.cluster_id.as_deref().unwrap_or_default();
        let note = Note {
            reason: reasons::CLAIMS_ADOPTED,
            action: "Adopt",
            message: format!("Adopted the existing PVCs of cluster {id}"),
            related: None,
        };
        ctx.events.normal(cluster, note).await;
    }
    let (was, is) = (
        find(&before.conditions, condition::READY),
        find(&after.conditions, condition::READY),
    );
    let Some(is) = is else { return };
    let same = was.is_some_and(|was| was.status == is.status && was.reason == is.reason);
    if same {
        return;
    }
    let note = Note {
        reason: &is.reason,
        action: "Reconcile",
        message: is.message.clone(),
        related: None,
    };
    let expected = [
        reasons::STARTING,
        reasons::FOUNDING,
        reasons::RESTORING,
        reasons::HELD,
        reasons::HIBERNATED,
        reasons::RESTARTING,
        reasons::POD_STOPPING,
    ];
    let serves = is.status == Truth::True.as_str() && is.reason == reasons::READY;
    if serves || expected.contains(&is.reason.as_str()) {
        ctx.events.normal(cluster, note).await;
    } else {
        ctx.events.warn(cluster, note).await;
    }
}

/// Whether the condition `Warning` of a status has this message.
fn warns_of(status: &BrokerClusterStatus, message: &str) -> bool {
    let warning = find(&status.conditions, condition::WARNING);
    warning.is_some_and(|warning| warning.message.contains(message))
}

#[cfg(test)]
mod tests;
