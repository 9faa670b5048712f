//! Sends each QueuePolicy to the brokers of its cluster, and removes the policies whose resources
//! are gone. That needs no finalizer, and also covers deletions while no operator ran.
//!
//! Promises: a policy is removed only after the API server has confirmed that its resource is gone
//! or names another cluster; a spec that is refused leaves the earlier one in force.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::runtime::controller::Action;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt as _};
use millrace_crds::{BrokerCluster, QueuePolicy, QueuePolicyStatus};
use millrace_proto::v1;

use crate::backup::{Hindrance, ReadyBrokers, write_status};
use crate::brokers::first_reply;
use crate::condition::{Truth, Verdict, conditions};
use crate::context::Context;
use crate::names::ClusterKey;
use crate::owner::is_foreign;
use crate::reasons::{self, condition};
use crate::scope::Scope;
use crate::stores::Guarded;
use crate::topology::removal::{Definitions, data_since, definitions, is_returning};
use crate::topology::resolve::{NO_CLUSTER, preferring, resolve, target};

/// The first feature level with policies.
const POLICIES_LEVEL: i32 = 5;
/// No event reports brokers that were restored from older data.
const RESYNC: Duration = Duration::from_secs(60);
/// Pause while the cluster is missing or does not answer.
const AGAIN: Duration = Duration::from_secs(5);

const IN_FORCE: &str = "the brokers have the policy";

/// Reconciles a QueuePolicy.
///
/// # Errors
/// When the status cannot be written.
pub(crate) async fn reconcile(
    cached: Arc<Guarded<QueuePolicy>>,
    ctx: Arc<Context>,
) -> kube::Result<Action> {
    let Ok(policy) = &cached.0 else {
        return Ok(Action::await_change());
    };
    let (home, found) = (
        policy.namespace().unwrap_or_default(),
        cluster_of(&ctx, policy),
    );
    let cluster = found
        .as_ref()
        .ok()
        .and_then(|key| ctx.stores.clusters.get(&key.object_ref()));
    let cluster = cluster.as_ref().and_then(|it| it.0.as_ref().ok());
    if cluster.is_some_and(|it| is_foreign(it, &ctx.us)) {
        return Ok(Action::requeue(RESYNC));
    }
    let (name, sent) = match found {
        Ok(key) if key.namespace == home => (key.name, send(&ctx, policy, cluster).await),
        Ok(key) => (key.to_string(), send(&ctx, policy, cluster).await),
        Err(hindrance) => (NO_CLUSTER.to_owned(), Err(hindrance)),
    };
    let is_settled = sent
        .as_ref()
        .err()
        .is_none_or(|it| it.reason == reasons::REFUSED);
    let (before, generation) = (policy.status.as_ref(), policy.metadata.generation);
    let earlier = before.map_or(&[][..], |it| &it.conditions);
    let ready = match sent {
        Ok(said) => {
            // The brokers name what they skip only when they get the policy.
            let kept = earlier.iter().find(|it| it.reason == reasons::IN_FORCE);
            let message = said.or_else(|| kept.map(|it| it.message.clone()));
            let message = message.unwrap_or_else(|| IN_FORCE.to_owned());
            Verdict::new(condition::READY, Truth::True, reasons::IN_FORCE, message)
        }
        Err(it) => Verdict::new(condition::READY, Truth::False, it.reason, it.message),
    };
    let status = QueuePolicyStatus {
        observed_generation: generation,
        conditions: conditions(
            earlier,
            vec![ready],
            generation.unwrap_or(0),
            Timestamp::now(),
        ),
        cluster: name,
    };
    if before != Some(&status) {
        write_status(&Api::namespaced(ctx.client.clone(), &home), policy, &status).await?;
        ctx.metrics.wrote();
    }
    Ok(Action::requeue(if is_settled { RESYNC } else { AGAIN }))
}

/// Removes the policies of one cluster that have lost their resource.
///
/// # Errors
/// Never: a failure is logged, and tried again.
pub(crate) async fn sweep(
    cluster: Arc<Guarded<BrokerCluster>>,
    ctx: Arc<Context>,
) -> kube::Result<Action> {
    if let Ok(cluster) = &cluster.0
        && has_policies(cluster)
        && cluster.metadata.deletion_timestamp.is_none()
        && !is_foreign(cluster, &ctx.us)
        && let Err(Hindrance { message, .. }) = remove_left(&ctx, cluster).await
    {
        tracing::debug!(
            cluster = cluster.name_any(),
            message,
            "policies are not checked"
        );
    }
    Ok(Action::requeue(RESYNC))
}

fn has_policies(cluster: &BrokerCluster) -> bool {
    cluster.status.as_ref().and_then(|it| it.feature_level) >= Some(POLICIES_LEVEL)
}

fn cluster_of(ctx: &Context, policy: &QueuePolicy) -> Result<ClusterKey, Hindrance> {
    let (home, named) = (
        policy.namespace().unwrap_or_default(),
        policy.spec.cluster_ref.as_ref(),
    );
    let candidates = ctx.stores.candidates(target(named, &home), &home);
    let before = policy.status.as_ref().map(|it| it.cluster.as_str());
    let found = resolve(named, &home, preferring(named, before, &candidates));
    found.map_err(|no| Hindrance::new(no.reason, no.message))
}

/// Returns the message for the condition, unless the brokers had the policy already.
async fn send(
    ctx: &Context,
    policy: &QueuePolicy,
    cluster: Option<&BrokerCluster>,
) -> Result<Option<String>, Hindrance> {
    let compiled = policy.compile();
    let mut wanted = compiled.map_err(|it| Hindrance::new(reasons::INVALID, crate::report(&it)))?;
    wanted.set_declared_by(v1::DeclaredBy::Resource);
    // An earlier broker would ignore these fields, and give the policy another reach.
    let level = POLICIES_LEVEL + i32::from(wanted.has_rabbitmq_fields());
    let has_level =
        |it: &&BrokerCluster| it.status.as_ref().and_then(|it| it.feature_level) >= Some(level);
    let Some(cluster) = cluster.filter(has_level) else {
        let message = format!("waiting for brokers at feature level {level}");
        return Err(Hindrance::new(reasons::BROKER_UNAVAILABLE, message));
    };
    let ReadyBrokers { addresses, token } = ReadyBrokers::of(ctx, cluster).await?;
    let list = |at| ctx.wire.policies(at, &token, &wanted.namespace);
    if first_reply(&addresses, list).await?.contains(&wanted) {
        return Ok(None);
    }
    let mut said = first_reply(&addresses, |at| ctx.wire.put_policy(at, &token, &wanted)).await?;
    said.insert(0, IN_FORCE.to_owned());
    Ok(Some(said.join("; it ")))
}

async fn remove_left(ctx: &Context, cluster: &BrokerCluster) -> Result<(), Hindrance> {
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let ReadyBrokers { addresses, token } = ReadyBrokers::of(ctx, cluster).await?;
    let has_moved = |it: &Guarded<QueuePolicy>| {
        it.0.as_ref()
            .is_ok_and(|it| cluster_of(ctx, it).is_ok_and(|other| other != key))
    };
    for policy in first_reply(&addresses, |at| ctx.wire.policies(at, &token, "")).await? {
        let (namespace, name) = (&policy.namespace, &policy.name);
        let cached = ctx
            .stores
            .policies
            .get(&ObjectRef::new(name).within(namespace));
        if policy.declared_by() != v1::DeclaredBy::Resource
            || matches!(&ctx.stores.scope, Scope::Only(names) if !names.contains(namespace))
            || cached.is_some_and(|it| !has_moved(&it))
        {
            continue;
        }
        // Unlike a request for one resource, a list fails if the definition is gone.
        let api: Api<Guarded<QueuePolicy>> = Api::namespaced(ctx.client.clone(), namespace);
        let named = ListParams::default().fields(&format!("metadata.name={name}"));
        let is_left = api.list(&named).await?.iter().all(has_moved);
        if is_left && is_absence_meant(ctx, &key).await {
            first_reply(&addresses, |at| ctx.wire.delete_policy(at, &token, &policy)).await?;
            tracing::info!(cluster = %key, %namespace, %name, "policy is removed");
        }
    }
    Ok(())
}

/// False while the definitions are being deleted, or their resources may still return.
async fn is_absence_meant(ctx: &Context, key: &ClusterKey) -> bool {
    match definitions(&ctx.client).await {
        Ok(Definitions::Established { youngest }) => {
            let since = data_since(&ctx.client, key).await;
            since.is_ok_and(|since| !is_returning(youngest, since, Timestamp::now()))
        }
        Ok(Definitions::Unreadable) => true,
        Ok(Definitions::Leaving(_)) | Err(_) => false,
    }
}
