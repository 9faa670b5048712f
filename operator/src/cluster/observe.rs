//! Reads the present state of a cluster: its objects from the API server, and what its brokers
//! report. Bypasses the watch cache, because a plan made from stale data could delete something
//! that is still needed. Only reads; `plan` draws the conclusions.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::jiff::Timestamp;
use kube::api::{DynamicObject, ListParams};
use kube::{Api, Client};
use millrace_crds::{BrokerClusterStatus, NetworkMode};
use serde_json::Value;

use super::build;
use super::certificates;
use super::dereference::claims;
use super::desired::Desired;
use super::facts::{Observed, Pod, Said, TokenState};
use super::object::{Holder, Kind, holder, unlabelled};
use super::placement;
use super::plan::{question, requires_token_tls};
use super::pod_events::explain;
use crate::brokers::{Brokers, Unanswered, addresses, first, identities};
use crate::context::Context;
use crate::labels;
use crate::names::ClusterKey;
use crate::pods::pods;
use crate::token::{Token, authorities, secret, token_in};

/// Reads the objects, pods and claims of a cluster, and asks its brokers.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(crate) async fn observe(
    ctx: &Context,
    desired: &Desired,
    status: Option<BrokerClusterStatus>,
) -> kube::Result<Observed> {
    let (client, brokers) = (&ctx.client, &*ctx.brokers);
    let mut objects = BTreeMap::new();
    for object in build::objects(desired) {
        let api: Api<DynamicObject> = Api::namespaced_with(
            client.clone(),
            &desired.key.namespace,
            &object.kind.api_resource(),
        );
        if let Some(there) = api.get_opt(&object.name).await? {
            let there = serde_json::to_value(there).map_err(kube::Error::SerdeError)?;
            objects.insert((object.kind, object.name), there);
        }
    }
    for service in broker_services(client, &desired.key).await? {
        let name = service.metadata.name.clone().unwrap_or_default();
        let there = serde_json::to_value(service).map_err(kube::Error::SerdeError)?;
        objects.insert((Kind::Service, name), there);
    }
    let has_policy = desired.network.mode != NetworkMode::None;
    let policy = (!has_policy).then(|| (Kind::NetworkPolicy, desired.key.network_policy()));
    let budget = (!desired.has_budget).then(|| (Kind::PodDisruptionBudget, desired.key.budget()));
    for place in policy.into_iter().chain(budget) {
        if let Some(there) = unwanted(client, &desired.key, &place).await? {
            objects.insert(place, there);
        }
    }
    let secret = secret(client, &desired.key).await?;
    let mut observed = Observed {
        now: Timestamp::now(),
        objects,
        token: token_state(secret.as_ref(), desired),
        unlabelled_secrets: Vec::from_iter(secret.as_ref().and_then(|it| unlabelled(it, desired))),
        pods: pods(client, &desired.key).await?,
        claims: claims(client, &desired.key, desired.replicas).await?,
        status,
        ..Observed::default()
    };
    let mut trusting = None;
    if let Some(token) = secret.as_ref().and_then(token_in) {
        let mut token = token.trusting(authorities(client, &desired.key).await?);
        token.requires_tls = requires_token_tls(desired, &observed);
        hear(brokers, &token, desired, &mut observed).await;
        trusting = Some(token);
    }
    // It depends on which brokers are silent, and the question depends on it.
    observed.placement = placement::read(ctx, desired, &observed).await?;
    if let Some(token) = trusting {
        ask(brokers, &token, desired, &mut observed).await;
        certificates::observe(client, brokers, &token, desired, &mut observed).await?;
    }
    explain(client, desired, &mut observed).await;
    Ok(observed)
}

/// The Services of single listeners and brokers, also those that the spec does not ask for now.
async fn broker_services(client: &Client, key: &ClusterKey) -> kube::Result<Vec<Service>> {
    let api: Api<Service> = Api::namespaced(client.clone(), &key.namespace);
    let selector = format!("{},{}", labels::selector_text(key), labels::LISTENER);
    match api.list(&ListParams::default().labels(&selector)).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(Vec::new()),
        listed => Ok(listed?.items),
    }
}

/// An object that the cluster should not have. An operator that may not read it has made none: its
/// Role is older than itself.
async fn unwanted(
    client: &Client,
    key: &ClusterKey,
    (kind, name): &(Kind, String),
) -> kube::Result<Option<Value>> {
    let api: Api<DynamicObject> =
        Api::namespaced_with(client.clone(), &key.namespace, &kind.api_resource());
    let there = match api.get_opt(name).await {
        Err(kube::Error::Api(status)) if status.is_forbidden() => None,
        other => other?,
    };
    let there = there.map(serde_json::to_value).transpose();
    there.map_err(kube::Error::SerdeError)
}

/// Asks each broker for its identity, and one of them for the nodes and shards of the cluster. If
/// no broker answers, the fields stay empty.
async fn hear(brokers: &dyn Brokers, token: &Token, desired: &Desired, observed: &mut Observed) {
    let said = identities(brokers, token, &observed.pods).await;
    observed.brokers = said.into_iter().collect();
    let addresses = addresses(&members(observed));
    if addresses.is_empty() {
        return;
    }
    let view = first(&addresses, |at| brokers.view(at, token)).await;
    observed.view = note("nodes and shards", desired, view);
}

/// Asks a broker for the answer that the plan depends on.
async fn ask(brokers: &dyn Brokers, token: &Token, desired: &Desired, observed: &mut Observed) {
    let addresses = addresses(&members(observed));
    if !addresses.is_empty()
        && let Some(question) = question(desired, observed)
    {
        let answer = first(&addresses, |at| brokers.ask(at, token, &question)).await;
        let answer = note("question about a node", desired, answer);
        observed.answer = answer.map(|answer| (question, answer));
    }
}

fn members(observed: &Observed) -> Vec<Pod> {
    let is_member =
        |pod: &&Pod| matches!(observed.brokers.get(&pod.name), Some(Said::Member { .. }));
    observed.pods.iter().filter(is_member).cloned().collect()
}

/// Logs a missing answer and returns `None`: the plan works with what is known.
fn note<T>(what: &str, desired: &Desired, answer: Result<T, Unanswered>) -> Option<T> {
    answer
        .inspect_err(|error| {
            let cluster = &desired.key;
            tracing::info!(%cluster, %error, what, "brokers do not answer");
        })
        .ok()
}

fn token_state(secret: Option<&Secret>, desired: &Desired) -> TokenState {
    let Some(secret) = secret else {
        return TokenState::Missing;
    };
    // The metadata alone decides who owns the Secret.
    let meta = serde_json::json!({ "metadata": secret.metadata });
    let meta: Value = meta;
    match holder(&meta, &desired.key.name, &desired.owner.uid) {
        Holder::Leaving => TokenState::Leaving,
        // A user may have provided the Secret: any token in it will do.
        Holder::Us | Holder::Other if token_in(secret).is_some() => TokenState::Present,
        Holder::Us | Holder::Other => TokenState::Empty,
    }
}
