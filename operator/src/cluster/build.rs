//! Builds every object that a cluster owns. Pure functions of [`Desired`], with golden files.
//! `plan` decides when an object is applied.

mod access;
mod authority;
mod budget;
mod config;
mod listeners;
mod network;
mod pod;
mod restore;
mod schema_registry;
mod services;
mod spread;
mod stateful_set;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use millrace_crds::NetworkMode;

use super::certificates::{Authority, Certificate};
use super::desired::Desired;
use super::object::{Kind, Object};
use crate::labels;

pub use crate::token::Token;
pub use budget::Evictions;
pub(super) use pod::USER;
pub use pod::{mounts_access, tells_volume, tells_zone, template_hash};

/// All objects of a healthy cluster, in the order in which they are applied.
#[must_use]
pub fn objects(desired: &Desired) -> Vec<Object> {
    objects_while(desired, Evictions::usual(desired.replicas))
}

/// Like [`objects`], with a disruption budget that allows these evictions. Objects that the pods
/// mount or refer to come before the StatefulSet.
#[must_use]
pub fn objects_while(desired: &Desired, evictions: Evictions) -> Vec<Object> {
    let mut objects = vec![
        Object::new(Kind::ServiceAccount, &access::service_account(desired)),
        Object::new(Kind::ConfigMap, &config::config_map(desired)),
        Object::new(Kind::Service, &services::nodes(desired)),
        Object::new(Kind::Service, &services::client(desired)),
    ];
    if desired.has_budget {
        let budget = budget::budget(desired, evictions);
        objects.push(Object::new(Kind::PodDisruptionBudget, &budget));
    }
    let each = services::of_listeners(desired).chain(services::of_brokers(desired));
    objects.extend(each.map(|service| Object::new(Kind::Service, &service)));
    if desired.network.mode == NetworkMode::Managed {
        objects.push(Object::new(Kind::NetworkPolicy, &network::policy(desired)));
    }
    let set = stateful_set::stateful_set(desired);
    objects.push(Object::new(Kind::StatefulSet, &set));
    objects
}

/// The Secret with the token of the control port. Not part of [`objects`], because it is created
/// once and never applied again: clients that hold the token must keep working.
#[must_use]
pub fn control_secret(desired: &Desired, token: &Token) -> Secret {
    access::control_secret(desired, token)
}

/// The Secret that keeps the cluster's own authority. Created once, like the control Secret.
#[must_use]
pub fn authority_secret(desired: &Desired, authority: &Authority) -> Secret {
    authority::secret(desired, authority)
}

/// The ConfigMap with the authorities that clients trust. Not part of [`objects`], because clusters
/// whose brokers have no certificates have none.
#[must_use]
pub fn trusted_authorities(desired: &Desired, authorities: &[Certificate]) -> Object {
    Object::new(Kind::ConfigMap, &authority::trusted(desired, authorities))
}

/// Metadata of an owned object: name, common labels and the owner reference.
fn meta(desired: &Desired, name: String) -> ObjectMeta {
    let mut all_labels = desired.labels.clone();
    all_labels.extend(labels::common(&desired.key));
    ObjectMeta {
        name: Some(name),
        namespace: Some(desired.key.namespace.clone()),
        labels: Some(all_labels),
        owner_references: Some(vec![desired.owner.clone()]),
        ..ObjectMeta::default()
    }
}
