//! The Secret with the cluster's own authority, and the ConfigMap by which clients trust it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::meta;
use crate::cluster::certificates::{Authority, Certificate};
use crate::cluster::desired::Desired;
use crate::{labels, names};

/// Has no owner: like the claims, the authority outlives the cluster, because the brokers' disks
/// have certificates of it.
pub(super) fn secret(desired: &Desired, authority: &Authority) -> Secret {
    Secret {
        metadata: ObjectMeta {
            owner_references: None,
            annotations: Some(labels::missing_prune_guards(&ObjectMeta::default())),
            ..meta(desired, desired.key.authority_secret())
        },
        type_: Some("kubernetes.io/tls".to_owned()),
        data: Some(authority.secret_data()),
        ..Secret::default()
    }
}

pub(super) fn trusted(desired: &Desired, authorities: &[Certificate]) -> ConfigMap {
    let pem: String = authorities.iter().map(Certificate::pem).collect();
    ConfigMap {
        metadata: meta(desired, desired.key.authorities()),
        data: Some(BTreeMap::from([(names::AUTHORITIES_KEY.to_owned(), pem)])),
        ..ConfigMap::default()
    }
}
