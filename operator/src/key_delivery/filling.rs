//! Fills the Secrets that ask for it with all that a client needs to connect.
//!
//! Promises: only a Secret that would be accepted with a password of its author is written, so
//! asking gives no right. A Secret that cannot be written holds up no other.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use millrace_crds::listeners::{GRPC, ListenerKind};
use millrace_crds::{BrokerCluster, ListenerStatus, NodeCertificates};
use serde_json::Value;

use crate::access_keys::connection::ConnectionDetails;
use crate::access_keys::secret::{KeyVerdict, Unusable};
use crate::certificate::Certificate;
use crate::context::Context;
use crate::hash;
use crate::labels::GENERATE;
use crate::names::{AUTHORITIES_KEY, ClusterKey, FIELD_MANAGER};

/// Random bytes of a password: 192 bits cannot be guessed.
const PASSWORD_BYTES: usize = 24;
/// Upper bound for the writes of one reconciliation, so that they do not delay the next keys.
const WRITES_MAX: usize = 20;

/// Takes the next step for each Secret; the brokers must have the keys of `verdicts`. Removes the
/// verdicts of Secrets that are not complete yet, and returns whether there were any.
pub(super) async fn fill(
    ctx: &Context,
    cluster: &BrokerCluster,
    verdicts: &mut Vec<KeyVerdict>,
) -> kube::Result<bool> {
    let asks = |(it, key): &mut KeyVerdict| key.is_ok() && it.annotations().contains_key(GENERATE);
    let asking: Vec<KeyVerdict> = verdicts.extract_if(.., asks).collect();
    if asking.is_empty() {
        return Ok(false);
    }
    let (mut cas, mut writes) = (BTreeMap::new(), 0);
    let all = verdicts.len() + asking.len();
    for (secret, key) in asking
        .into_iter()
        .filter_map(|(it, key)| Some((it, key.ok()?)))
    {
        let name = &secret.annotations()[GENERATE];
        let declared = cluster.spec.listeners.0.iter().map(|(kind, _)| *kind);
        let mut kinds = declared.chain([&GRPC]);
        let Some(kind) = kinds.find(|it| it.name == name && !it.is_for_page()) else {
            let why = format!("{GENERATE} must be grpc, or one of its spec.listeners except ui");
            verdicts.push((secret, Err(Unusable::Unfilled(why))));
            continue;
        };
        let Some(listener) = &listener_status(cluster, kind) else {
            continue;
        };
        if !cas.contains_key(kind.name) {
            cas.insert(kind.name, ca(ctx, cluster, kind).await?);
        }
        let ca = cas[kind.name].as_deref();
        let Some(ca) = ca.or((!listener.tls_required).then_some("")) else {
            continue;
        };
        let mut random = [0; PASSWORD_BYTES];
        getrandom::fill(&mut random).map_err(|error| kube::Error::Service(Box::new(error)))?;
        let details = ConnectionDetails {
            protocol: kind.protocol,
            listener,
            key: &key,
            ca,
        };
        match details.patch(&secret, &hash::hex(&random)) {
            None => verdicts.push((secret, Ok(key))),
            Some(_) if writes == WRITES_MAX => {}
            Some(patch) => match write(ctx, &secret, &patch).await? {
                None => writes += 1,
                Some(why) => verdicts.push((secret, Err(Unusable::Unfilled(why)))),
            },
        }
    }
    Ok(verdicts.len() < all)
}

/// `None` until the status has the listener. Clients of gRPC are told to use TLS wherever they can.
fn listener_status(cluster: &BrokerCluster, kind: &ListenerKind) -> Option<ListenerStatus> {
    if *kind != GRPC {
        let mut listeners = cluster.status.as_ref()?.listeners.iter();
        return listeners.find(|it| it.name == kind.name).cloned();
    }
    let key = ClusterKey::new(cluster.namespace()?, cluster.name_any());
    let tls = cluster.spec.tls.clone().unwrap_or_default();
    Some(ListenerStatus {
        name: kind.name.to_owned(),
        endpoint: format!("{}:{}", key.client_host(), kind.port),
        tls_required: tls.secret_name.is_some() || tls.nodes != Some(NodeCertificates::None),
    })
}

/// Returns why the API server refuses the patch, if it does.
async fn write(ctx: &Context, secret: &Secret, patch: &Value) -> kube::Result<Option<String>> {
    if secret.immutable == Some(true) {
        return Ok(Some("it is immutable".to_owned()));
    }
    let namespace = secret.namespace().unwrap_or_default();
    let api: Api<Secret> = Api::namespaced(ctx.client.clone(), &namespace);
    let (name, parameters) = (secret.name_any(), PatchParams::apply(FIELD_MANAGER));
    match api.patch(&name, &parameters, &Patch::Merge(patch)).await {
        Ok(_) => ctx.metrics.wrote(),
        Err(kube::Error::Api(status)) if status.is_conflict() || status.is_not_found() => {}
        // Without the message, in which an admission webhook may quote the data.
        Err(kube::Error::Api(status)) => {
            let (code, reason) = (status.code, &status.reason);
            return Ok(Some(format!("the API server answers {code} {reason}")));
        }
        Err(error) => return Err(error),
    }
    Ok(None)
}

/// The certificates by which clients verify the brokers; `None` while the cluster's own CA is due.
async fn ca(
    ctx: &Context,
    cluster: &BrokerCluster,
    kind: &ListenerKind,
) -> kube::Result<Option<String>> {
    let key = ClusterKey::new(cluster.namespace().unwrap_or_default(), cluster.name_any());
    let tls = cluster.spec.tls.clone().unwrap_or_default();
    let declared = cluster.spec.listeners.0.iter().find(|(it, _)| *it == kind);
    let own = declared.and_then(|(_, listener)| listener.tls_secret_name.as_ref());
    let text = if let Some(name) = own.or(tls.secret_name.as_ref()) {
        let api: Api<Secret> = Api::namespaced(ctx.client.clone(), &key.namespace);
        let data = api.get_opt(name).await?.and_then(|it| it.data);
        let pem = data.map(|mut it| it.remove(AUTHORITIES_KEY).unwrap_or_default());
        pem.map(|it| String::from_utf8_lossy(&it.0).into_owned())
    } else {
        let api: Api<ConfigMap> = Api::namespaced(ctx.client.clone(), &key.namespace);
        let own = api.get_opt(&key.authorities()).await?;
        let own = own.and_then(|it| it.data?.remove(AUTHORITIES_KEY));
        own.or_else(|| (tls.nodes == Some(NodeCertificates::None)).then(String::new))
    };
    // Nothing but certificates leaves the cluster's namespace.
    Ok(text.map(|it| {
        Certificate::all_in(&it)
            .iter()
            .map(Certificate::pem)
            .collect()
    }))
}
