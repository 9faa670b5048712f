//! Reconciles the status of a Queue or Topic: which cluster it belongs to, and what the cluster's
//! brokers report of it. Does not call brokers; `topology` does.

mod drained;
mod place;
mod standing;
mod verdict_event;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::condition::{MISSING, PATIENCE, Truth, find};
use crate::context::Context;
use crate::events::Note;
use crate::figures::Findings;
use crate::names::STATUS_MANAGER;
use crate::reasons::{self, condition};
use crate::stores::Guarded;
use crate::topology::declared::{Declares, address_of};

pub(crate) use place::ClusterLookup;
use place::{findings, place};
pub(crate) use standing::{Previous, Standing, standing};

/// Longest time between two reconciliations, in case an event was missed.
const RESYNC: Duration = Duration::from_secs(600);

/// The status of a queue or topic could not be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot write status")]
pub(crate) struct StatusWriteError(#[from] kube::Error);

/// A resource whose status this module writes.
pub(crate) trait HasStanding: Declares {
    /// The whole status, as last written.
    fn previous(&self) -> Previous;

    /// The figures and the verdict in the status.
    fn findings(&self) -> Findings;
}

/// Writes the status of a resource if it has changed.
///
/// # Errors
/// When the API server refuses the write or does not answer.
pub(crate) async fn reconcile<K>(
    resource: Arc<Guarded<K>>,
    ctx: Arc<Context>,
) -> Result<Action, StatusWriteError>
where
    K: HasStanding + Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    K: Clone + Debug + DeserializeOwned,
{
    let meta = resource.meta();
    if meta.deletion_timestamp.is_some() {
        return Ok(Action::await_change());
    }
    let namespace = meta.namespace.clone().unwrap_or_default();
    let previous = match &resource.0 {
        Ok(readable) => readable.previous(),
        Err(_) => Previous::default(),
    };
    let Some(place) = place(&resource, &previous, &ctx) else {
        return Ok(Action::requeue(RESYNC));
    };
    let address = address_of(&resource);
    let (due, latest) = findings::<K>(&ctx, &address, &place);
    let stands = |found| standing::<K>(meta, &address, &place, found, &previous, Timestamp::now());
    let mut after = stands(due);
    if previous.standing.as_ref() != Some(&after) {
        // Status is written anyway, so it can include the latest figures.
        if latest.is_some() {
            after = stands(latest);
        }
        write(&ctx, &*resource, &namespace, &after).await?;
        ctx.metrics.wrote();
        announce(&ctx, &*resource, &previous, &after).await;
        announce_verdict(&ctx, &*resource, &previous, &after).await;
    }
    let ready = find(&after.conditions, condition::READY);
    Ok(Action::requeue(
        match ready.is_some_and(|it| MISSING.contains(&it.reason.as_str())) {
            true => PATIENCE.unsigned_abs(),
            false => RESYNC,
        },
    ))
}

/// Writes the complete status. The uid protects a resource that was created again under the same
/// name. Succeeds if the resource is gone.
async fn write<K>(
    ctx: &Context,
    resource: &Guarded<K>,
    namespace: &str,
    standing: &Standing,
) -> kube::Result<()>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    K: Clone + Debug + DeserializeOwned,
{
    let name = resource.name_any();
    let api: Api<Guarded<K>> = Api::namespaced(ctx.client.clone(), namespace);
    let body = json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        "metadata": { "name": name, "uid": resource.uid() },
        "status": standing,
    });
    let parameters = PatchParams::apply(STATUS_MANAGER).force();
    match api
        .patch_status(&name, &parameters, &Patch::Apply(&body))
        .await
    {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
        other => other.map(drop),
    }
}

/// Reasons that concern the whole cluster: the cluster reports them, and its resources publish no
/// event.
const OF_THE_CLUSTER: [&str; 5] = [
    reasons::HIBERNATED,
    reasons::BROKER_UNAVAILABLE,
    reasons::WRONG_CLUSTER,
    reasons::CONTROL_TOKEN_MISSING,
    reasons::CLUSTER_LEAVING,
];
/// Reasons that a resource normally has for a short time before it is ready.
const ON_THE_WAY: [&str; 2] = [reasons::NOT_RECONCILED, reasons::SYNCING];

/// Publishes an event when a problem of the resource itself begins or ends.
async fn announce<K: Resource<DynamicType = ()>>(
    ctx: &Context,
    resource: &K,
    previous: &Previous,
    after: &Standing,
) {
    let was = previous
        .standing
        .as_ref()
        .map(|standing| standing.conditions.as_slice());
    let was = find(was.unwrap_or_default(), condition::READY);
    let Some(is) = find(&after.conditions, condition::READY) else {
        return;
    };
    let Some(tone) = news(was, is) else { return };
    let note = Note {
        reason: &is.reason,
        action: "Reconcile",
        message: is.message.clone(),
        related: None,
    };
    match tone {
        Tone::Normal => ctx.events.normal(resource, note).await,
        Tone::Warning => ctx.events.warn(resource, note).await,
    }
}

/// Publishes an event when a verdict says that a problem begins or ends.
async fn announce_verdict<K: Resource<DynamicType = ()>>(
    ctx: &Context,
    resource: &K,
    previous: &Previous,
    after: &Standing,
) {
    let was = previous.standing.as_ref();
    let was = was
        .map(|it| it.findings.verdict.clone())
        .unwrap_or_default();
    let is = &after.findings.verdict;
    let Some((tone, message)) = verdict_event::verdict_event(&was, is) else {
        return;
    };
    let note = Note {
        reason: &is.name,
        action: "Observe",
        message,
        related: None,
    };
    match tone {
        Tone::Normal => ctx.events.normal(resource, note).await,
        Tone::Warning => ctx.events.warn(resource, note).await,
    }
}

/// Type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tone {
    Normal,
    Warning,
}

/// Decides whether a change of the condition `Ready` justifies an event, and of which type.
fn news(was: Option<&Condition>, is: &Condition) -> Option<Tone> {
    let own = |condition: &Condition| {
        let reason = condition.reason.as_str();
        condition.status != Truth::True.as_str()
            && !OF_THE_CLUSTER.contains(&reason)
            && !ON_THE_WAY.contains(&reason)
    };
    let same = was.is_some_and(|was| was.status == is.status && was.reason == is.reason);
    if same {
        None
    } else if own(is) {
        Some(Tone::Warning)
    } else {
        let over = is.status == Truth::True.as_str() && was.is_some_and(own);
        over.then_some(Tone::Normal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::condition::{Verdict, conditions};

    fn ready(reason: &str) -> Condition {
        let truth = if reason == reasons::READY {
            Truth::True
        } else {
            Truth::False
        };
        let verdict = Verdict::new(condition::READY, truth, reason, "");
        conditions(&[], vec![verdict], 1, Timestamp::UNIX_EPOCH).remove(0)
    }

    #[test]
    fn only_what_is_a_resources_own_is_an_event_of_it() {
        for (was, is, expected) in [
            (Some(reasons::READY), "TopicNotFound", Some(Tone::Warning)),
            (
                Some(reasons::SYNCING),
                reasons::REFUSED,
                Some(Tone::Warning),
            ),
            (None, reasons::CLUSTER_NOT_FOUND, Some(Tone::Warning)),
            (Some("TopicNotFound"), "TopicNotFound", None),
            (Some("TopicNotFound"), reasons::READY, Some(Tone::Normal)),
            (Some(reasons::NOT_RECONCILED), reasons::SYNCING, None),
            (Some(reasons::SYNCING), reasons::READY, None),
            // Without this case, a restart of a broker would cause two events for every resource.
            (Some(reasons::READY), reasons::BROKER_UNAVAILABLE, None),
            (Some(reasons::BROKER_UNAVAILABLE), reasons::READY, None),
        ] {
            let (before, after) = (was.map(ready), ready(is));

            assert_eq!(news(before.as_ref(), &after), expected, "{was:?}, {is}");
        }
    }
}
