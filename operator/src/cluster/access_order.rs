//! Brings changes of access to the brokers while the rest of the cluster is invalid, blocked or
//! paused. Otherwise the plan does that, together with all other settings.
//!
//! Promises: a cluster that is paused or unreadable gets only the additions to `auth.deny`. The
//! brokers' questions about rights are answered in any case.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use millrace_crds::access::Mode;
use millrace_crds::{BrokerCluster, Quotas, Reconcile};
use serde_json::{Map, Value, json};

use super::admission::{access_file, admission};
use super::apply::patches::{annotate_pod, merge};
use super::client_objects;
use super::facts::References;
use super::object::{Holder, holder};
use super::plan::access_hash;
use crate::context::Context;
use crate::labels;
use crate::names::{ACCESS_FILE, CLIENT_OBJECTS_FILE, ClusterKey};
use crate::pods::pods;

/// The part of a spec about access that can be carried out by itself.
#[derive(Debug, Default)]
pub(super) struct AccessOrder {
    denied: Vec<String>,
    /// Settings files that are replaced as a whole, by name.
    files: BTreeMap<&'static str, String>,
    has_invalid_quotas: bool,
}

impl AccessOrder {
    /// Adds to `auth.deny`, and changes nothing else.
    pub(super) fn denying(denied: Vec<String>) -> Self {
        Self {
            denied,
            ..Self::default()
        }
    }

    pub(super) fn of(cluster: &BrokerCluster, key: &ClusterKey, references: &References) -> Self {
        let spec = &cluster.spec;
        let mut order = Self::denying(spec.auth.deny.clone());
        if spec.reconcile == Reconcile::Active {
            let admission = admission(cluster, (key, references), None);
            let access = access_file(key, spec, &admission, references);
            order.files.insert(ACCESS_FILE, access);
            let namespaces = client_objects::quotas(spec, &key.namespace, references);
            order
                .files
                .extend(namespaces.map(|it| (CLIENT_OBJECTS_FILE, it)));
            let quotas = spec.tenancy.quotas.as_ref();
            order.has_invalid_quotas = quotas.and_then(Quotas::problem).is_some();
        }
        order
    }

    /// Changes the settings of the cluster with this uid, if it has any, and tells the pods.
    pub(super) async fn carry_out(
        &self,
        ctx: &Context,
        key: &ClusterKey,
        uid: &str,
    ) -> kube::Result<()> {
        let api: Api<ConfigMap> = Api::namespaced(ctx.client.clone(), &key.namespace);
        let is_ours = |it: &ConfigMap| holder(&json!(it), &key.name, uid) == Holder::Us;
        let Some(there) = api.get_opt(&key.config_map()).await?.filter(is_ours) else {
            return Ok(());
        };
        let before = there.data.unwrap_or_default();
        let Some((after, mode)) = self.applied_to(&before) else {
            return Ok(());
        };
        let pods = pods(&ctx.client, key).await?;
        ctx.access.attend(key, mode, &pods);
        if after != before {
            let patch = json!({ "metadata": { "uid": there.metadata.uid }, "data": after });
            merge::<ConfigMap>(&ctx.client, key, &key.config_map(), &patch).await?;
            ctx.metrics.wrote();
            tracing::info!(cluster = %key, "access is changed ahead of the other settings");
        }
        let hash = access_hash(|file| after.get(file).map(String::as_str));
        for pod in pods.iter().filter(|pod| !pod.leaving) {
            if pod
                .access_hash
                .as_ref()
                .map_or(mode != Mode::Open, |it| *it != hash)
            {
                let annotation = (labels::ACCESS_HASH, hash.as_str());
                annotate_pod(&ctx.client, key, (&pod.name, &pod.uid), annotation).await?;
            }
        }
        Ok(())
    }

    /// The changed settings and their mode; `None` if they have no access file. The file is edited
    /// as JSON, because a newer operator may have written it.
    fn applied_to(
        &self,
        before: &BTreeMap<String, String>,
    ) -> Option<(BTreeMap<String, String>, Mode)> {
        let read = |settings: &BTreeMap<String, String>| {
            serde_json::from_str::<Map<String, Value>>(settings.get(ACCESS_FILE)?).ok()
        };
        let mut after = before.clone();
        after.extend(
            self.files
                .iter()
                .map(|(name, text)| ((*name).to_owned(), text.clone())),
        );
        let unedited = read(&after)?;
        let mut file = unedited.clone();
        if self.has_invalid_quotas {
            file.remove("quotas");
            file.extend(read(before).and_then(|mut it| it.remove_entry("quotas")));
        }
        let denied = file.entry("deny").or_insert(json!([])).as_array_mut()?;
        for entry in &self.denied {
            if !denied.iter().any(|it| it == entry) {
                denied.push(json!(entry));
            }
        }
        let mode = serde_json::from_value(file.get("mode")?.clone()).ok()?;
        if file != unedited {
            after.insert(ACCESS_FILE.to_owned(), Value::Object(file).to_string());
        }
        Some((after, mode))
    }
}
