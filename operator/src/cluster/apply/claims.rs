//! Writes to claims: the annotations that record to which cluster and node a claim belongs, and the
//! requested size.

use std::time::Instant;

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolumeClaim};
use kube::Api;
use kube::api::{Patch, PatchParams};
use kube::core::Status;
use millrace_crds::{BrokerCluster, Size};
use serde_json::json;

use super::UNPROCESSABLE;
use super::patches::check_kept;
use crate::cluster::claim::STORAGE;
use crate::cluster::desired::{ClusterId, Desired};
use crate::cluster::facts::Refusal;
use crate::context::Context;
use crate::events::Note;
use crate::labels;
use crate::names::FIELD_MANAGER;

/// Annotations of a claim.
pub(super) struct Marks<'a> {
    pub(super) id: &'a ClusterId,
    /// The node whose disk the claim is; `None` removes the annotation.
    pub(super) node_id: Option<&'a str>,
    /// Value of [`labels::DELETE_WITH`]; `None` removes the annotation.
    pub(super) heir: Option<&'a str>,
}

/// Applies the annotations of a claim. Removes annotations that the operator set earlier and that
/// are `None` now.
pub(super) async fn adopt(
    ctx: &Context,
    desired: &Desired,
    claim: &str,
    marks: Marks<'_>,
) -> kube::Result<()> {
    let mut annotations = json!({ labels::CLUSTER_ID: marks.id.as_str() });
    for (key, value) in [
        (labels::NODE_ID, marks.node_id),
        (labels::DELETE_WITH, marks.heir),
    ] {
        if let Some(value) = value {
            annotations[key] = json!(value);
        }
    }
    let body = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": { "name": claim, "annotations": annotations },
    });
    let parameters = PatchParams::apply(FIELD_MANAGER).force();
    let claims = api(ctx, desired);
    let stored = claims
        .patch(claim, &parameters, &Patch::Apply(&body))
        .await?;
    check_kept(&body, &stored.metadata)
}

/// A change of the size that a claim requests.
pub(super) struct Resizing<'a> {
    /// Reason of the event.
    pub(super) reason: &'a str,
    pub(super) claim: &'a str,
    /// Uid of the claim, under which a refusal is remembered: a claim created again under the same
    /// name may be resized.
    pub(super) uid: &'a str,
    /// Resource version that the decision is based on.
    pub(super) version: &'a str,
    /// Size to request.
    pub(super) bytes: u64,
    /// Sizes and cause, for the event: "from 10Gi to 20Gi: it fills up".
    pub(super) message: &'a str,
}

/// Requests another size for a claim. A refusal by the API server is remembered and is no error, so
/// that other steps go on. If the claim has changed since it was read, nothing is written and the
/// next reconciliation decides again.
pub(super) async fn resize(
    ctx: &Context,
    cluster: &BrokerCluster,
    desired: &Desired,
    resizing: Resizing<'_>,
) -> kube::Result<()> {
    let Resizing {
        reason,
        claim,
        uid,
        version,
        bytes,
        message,
    } = resizing;
    // A merge patch, because server-side apply would remove the annotations: they are applied with
    // the same field manager, and fields missing from the next apply are dropped.
    let body = json!({
        "metadata": { "resourceVersion": version },
        "spec": { "resources": { "requests": { STORAGE: Size::of_bytes(bytes).as_str() } } },
    });
    let parameters = PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    let claims = api(ctx, desired);
    let patch = Patch::Merge(&body);
    match claims.patch(claim, &parameters, &patch).await {
        Ok(_) => {}
        Err(kube::Error::Api(status)) if status.is_conflict() || status.is_not_found() => {
            return Ok(());
        }
        Err(kube::Error::Api(status)) if is_refusal(&status) => {
            let message = status.message;
            tracing::warn!(cluster = %desired.key, claim, error = message, "claim is not resized");
            let refusal = Refusal { bytes, message };
            let now = Instant::now();
            ctx.refusals.resizes.note(&desired.key, uid, refusal, now);
            return Ok(());
        }
        Err(error) => return Err(error),
    }
    tracing::info!(cluster = %desired.key, claim, how = message, "claim is resized");
    let note = Note {
        reason,
        action: "Grow",
        message: format!("Resizing PVC {claim} {message}"),
        related: Some(claim_ref(&desired.key.namespace, claim)),
    };
    ctx.events.normal(cluster, note).await;
    Ok(())
}

/// Whether the API server understood the request and refused it: the StorageClass does not allow
/// expansion, a quota is exceeded, or an admission policy forbids it.
fn is_refusal(status: &Status) -> bool {
    status.is_forbidden() || status.code == UNPROCESSABLE
}

fn api(ctx: &Context, desired: &Desired) -> Api<PersistentVolumeClaim> {
    Api::namespaced(ctx.client.clone(), &desired.key.namespace)
}

fn claim_ref(namespace: &str, claim: &str) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("PersistentVolumeClaim".to_owned()),
        namespace: Some(namespace.to_owned()),
        name: Some(claim.to_owned()),
        ..ObjectReference::default()
    }
}
