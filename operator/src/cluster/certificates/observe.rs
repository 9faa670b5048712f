//! Asks the brokers for their certificates, and reads the authority. Only reads.

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::{Api, Client};
use millrace_crds::NodeCertificates;
use serde_json::json;

use super::{Authority, AuthorityState, BrokerCertificate, Certificate};
use crate::brokers::Brokers;
use crate::cluster::build::Token;
use crate::cluster::desired::Desired;
use crate::cluster::facts::Observed;
use crate::cluster::object::{Holder, Kind, holder, unlabelled};
use crate::cluster::plan::encryption_required;
use crate::{labels, names};

/// Adds the certificates of the brokers to what was observed. Reads no object of a cluster whose
/// brokers cannot have certificates.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(in crate::cluster) async fn observe(
    client: &Client,
    brokers: &dyn Brokers,
    token: &Token,
    desired: &Desired,
    observed: &mut Observed,
) -> kube::Result<()> {
    let is_off = desired.node_certificates == NodeCertificates::None;
    if is_off && encryption_required(observed).is_none() {
        return Ok(());
    }
    observed.certificates.brokers = describe(brokers, token, observed).await;
    if is_off || !observed.certificates.are_supported() {
        return Ok(());
    }
    let (key, namespace) = (&desired.key, &desired.key.namespace);
    let secrets: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let secret = secrets.get_opt(&key.authority_secret()).await?;
    let config_maps: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
    let trusted = config_maps.get_opt(&key.authorities()).await?;
    let pem = trusted.as_ref().and_then(|it| it.data.as_ref());
    let pem = pem.and_then(|data| data.get(names::AUTHORITIES_KEY));
    let known = &mut observed.certificates;
    if let Some(secret) = &secret {
        known.missing_guards = labels::missing_prune_guards(&secret.metadata);
        observed
            .unlabelled_secrets
            .extend(unlabelled(secret, desired));
    }
    known.authority = secret.map_or(AuthorityState::Missing, |it| state(&it, desired));
    known.trusted = pem.map_or_else(Vec::new, |pem| Certificate::all_in(pem));
    if let Some(trusted) = trusted {
        let there = serde_json::to_value(trusted).map_err(kube::Error::SerdeError)?;
        let place = (Kind::ConfigMap, key.authorities());
        observed.objects.insert(place, there);
    }
    Ok(())
}

/// Asks all brokers at the same time.
async fn describe(
    brokers: &dyn Brokers,
    token: &Token,
    observed: &Observed,
) -> BTreeMap<String, BrokerCertificate> {
    let staying = observed.pods.iter().filter(|pod| !pod.leaving);
    let asked = staying.filter_map(|pod| {
        let address = pod.address?;
        Some(async move {
            let said = brokers.certificate(address, token).await;
            (pod.name.clone(), said.unwrap_or(BrokerCertificate::Unknown))
        })
    });
    join_all(asked).await.into_iter().collect()
}

fn state(secret: &Secret, desired: &Desired) -> AuthorityState {
    let meta = json!({ "metadata": secret.metadata });
    if holder(&meta, &desired.key.name, &desired.owner.uid) != Holder::Us {
        return AuthorityState::Taken;
    }
    let uid = secret.metadata.uid.clone().unwrap_or_default();
    match secret.data.as_ref().and_then(Authority::from_secret) {
        Some(Authority { certificate, .. }) => AuthorityState::Present { uid, certificate },
        None => AuthorityState::Unusable { uid },
    }
}
