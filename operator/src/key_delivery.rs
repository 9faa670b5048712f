//! Brings the brokers the access keys that users have put into labelled Secrets. Such a key stands
//! for a ServiceAccount, for clients that cannot get a token.
//!
//! Promises: a Secret can stand only for a ServiceAccount of its own namespace; a bad Secret costs
//! no other one its key; no password reaches a broker; while the API server does not answer,
//! the brokers keep the keys that they have.

mod filling;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::runtime::controller::Action;
use kube::{Api, Client, ResourceExt as _};
use millrace_crds::BrokerCluster;
use millrace_crds::access::Mode;
use millrace_crds::listeners::ListenerKind;

use crate::access_keys::secret::{KeyRules, Unusable, cluster_of};
use crate::brokers::SigningKeys;
use crate::context::Context;
use crate::names::ClusterKey;
use crate::owner::is_foreign;
use crate::pods::pods;
use crate::stores::Guarded;
use crate::tenancy::Consent;
use crate::token::token;

/// Interval at which brokers get the keys again. No watch reports that a ServiceAccount is gone, or
/// that a day has ended.
const EVERY: Duration = Duration::from_secs(60);
/// Pause after a broker did not take the keys, and after a new problem: the ServiceAccount may be
/// further down in the manifest that is being applied.
const SOON: Duration = Duration::from_secs(5);

/// Gives each broker of a cluster the keys, and each Secret an event that says whether it counts.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(crate) async fn reconcile(
    cluster: Arc<Guarded<BrokerCluster>>,
    ctx: Arc<Context>,
) -> kube::Result<Action> {
    let is_ours =
        |it: &&BrokerCluster| it.metadata.deletion_timestamp.is_none() && !is_foreign(it, &ctx.us);
    let Some(cluster) = cluster.0.as_ref().ok().filter(is_ours) else {
        return Ok(Action::await_change());
    };
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let is_meant = |secret: &Secret| cluster_of(secret).as_ref() == Some(&key);
    let secrets = ctx.stores.access_keys.state_filter(is_meant);
    // KEDA logs in with a key on the port for gRPC, which every cluster has. Brokers that check
    // clients also need an empty list: it revokes the last key.
    let mode = cluster.status.as_ref().and_then(|it| it.auth_mode);
    let is_in_use = !secrets.is_empty() || !cluster.spec.listeners.0.is_empty();
    if !is_in_use && mode.is_none_or(|it| it == Mode::Open) {
        return Ok(Action::await_change());
    }
    let Some(accounts) = accounts(&ctx, cluster, &secrets).await? else {
        return Ok(Action::requeue(SOON));
    };
    let rules = KeyRules { accounts };
    let mut verdicts = rules.judge(secrets, Timestamp::now());
    if cluster.spec.listeners.any(ListenerKind::is_for_kafka) {
        let all = &ctx.stores.access_keys;
        ctx.verifiers.add_to(&mut verdicts, all).await;
    }
    let keys = verdicts.iter().filter_map(|(_, key)| key.as_ref().ok());
    let keys: Vec<SigningKeys> = keys.filter(|it| !it.days.is_empty()).cloned().collect();
    let is_delivered = deliver(&ctx, &key, &keys).await?;
    let is_filling = is_delivered && filling::fill(&ctx, cluster, &mut verdicts).await?;
    let is_news = |(_, key): &&(_, Result<_, Unusable>)| is_delivered || key.is_err();
    let news: Vec<_> = verdicts.iter().filter(is_news).collect();
    let published = ctx
        .notices
        .publish(&ctx.events, &ctx.stores.access_keys, &key, &news);
    let is_unsettled = published.await || is_filling;
    Ok(Action::requeue(
        match (is_delivered || !is_in_use) && !is_unsettled {
            true => EVERY,
            false => SOON,
        },
    ))
}

/// The names of the ServiceAccounts in each namespace that has one of the Secrets and may use the
/// cluster. `None` while an operator that has just started does not know the labels of a namespace.
async fn accounts(
    ctx: &Context,
    cluster: &BrokerCluster,
    secrets: &[Arc<Secret>],
) -> kube::Result<Option<BTreeMap<String, BTreeSet<String>>>> {
    let own = cluster.namespace().unwrap_or_default();
    let allowed = &cluster.spec.tenancy.allowed_namespaces;
    let homes: BTreeSet<String> = secrets.iter().filter_map(|it| it.namespace()).collect();
    let mut accounts = BTreeMap::new();
    for home in homes {
        match ctx.stores.namespaces.consent(allowed, &own, &home) {
            Consent::Given => {
                let names = account_names(&ctx.client, &home).await?;
                accounts.insert(home, names);
            }
            Consent::Unknown if ctx.notices.has_just_started() => return Ok(None),
            Consent::Unknown | Consent::Refused => {}
        }
    }
    Ok(Some(accounts))
}

async fn account_names(client: &Client, namespace: &str) -> kube::Result<BTreeSet<String>> {
    let api: Api<ServiceAccount> = Api::namespaced(client.clone(), namespace);
    let listed = match api.list_metadata(&ListParams::default()).await {
        // The namespace is being deleted, and the operator's Role with it.
        Err(kube::Error::Api(status)) if status.is_forbidden() => return Ok(BTreeSet::new()),
        listed => listed?.items.into_iter().map(|account| account.metadata),
    };
    let staying = listed.filter(|meta| meta.deletion_timestamp.is_none());
    Ok(staying.filter_map(|meta| meta.name).collect())
}

/// Gives all brokers the keys. Returns whether there are ready brokers, and all of these have them.
/// Another broker gets them when its pod becomes ready, at the latest.
async fn deliver(ctx: &Context, cluster: &ClusterKey, keys: &[SigningKeys]) -> kube::Result<bool> {
    let Some(token) = token(&ctx.client, cluster).await? else {
        return Ok(false);
    };
    let (pods, token) = (pods(&ctx.client, cluster).await?, &token);
    let calls = pods.iter().filter_map(|pod| {
        let at = pod.address?;
        Some(async move {
            let set = ctx.brokers.set_access_keys(at, token, keys).await;
            let counts = pod.ready && !pod.leaving;
            if counts && let Err(error) = &set {
                tracing::info!(%cluster, pod = pod.name, %error, "broker took no access keys");
            }
            counts.then_some(set.is_ok())
        })
    });
    let answers = join_all(calls.collect::<Vec<_>>()).await;
    Ok(answers.contains(&Some(true)) && !answers.contains(&Some(false)))
}

#[cfg(test)]
mod tests;
