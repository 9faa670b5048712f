//! A room: a namespace with its own operator, and the actions of test cases in it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::{Namespace, Secret};
use kube::api::{ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::{Api, Client};
use millrace_crds::{BrokerCluster, Queue, Topic};
use serde_json::{Value, json};

use super::gate::Gate;
use super::operator::Operator;
use super::{HOME, Lab, PREFIX, ROOMS};
use crate::wait;

/// Name of the cluster in each room.
pub(crate) const CLUSTER: &str = "main";
/// Time limit for everything that is promised within a minute.
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
/// Time limit for preparations, and until all objects have settled. It is longer than [`MINUTE`],
/// because many rooms share two processors.
const REST_LIMIT: Duration = Duration::from_secs(150);
/// Pause between two looks at the resources of a room. With a shorter one, the looks of all rooms
/// take more of the API server's time than any request of their operators.
const REST_PAUSE: Duration = Duration::from_secs(1);

/// The kinds of Millrace's resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Cluster,
    Queue,
    Topic,
}

impl Kind {
    /// All kinds.
    pub(crate) const ALL: [Self; 3] = [Self::Cluster, Self::Queue, Self::Topic];

    /// Converts the kind for an untyped client.
    pub(super) fn resource(self) -> ApiResource {
        match self {
            Self::Cluster => ApiResource::erase::<BrokerCluster>(&()),
            Self::Queue => ApiResource::erase::<Queue>(&()),
            Self::Topic => ApiResource::erase::<Topic>(&()),
        }
    }
}

/// A namespace with its own operator. Dropping it deletes the namespace.
pub(crate) struct Room<'a> {
    pub(crate) lab: &'a Lab,
    pub(crate) namespace: String,
    pub(crate) operator: Operator,
    pub(crate) gate: Gate,
}

impl<'a> Room<'a> {
    /// Creates a room and starts its operator.
    ///
    /// # Errors
    /// When the namespace cannot be created, or the operator not started.
    pub(crate) fn new(lab: &'a Lab) -> Result<Self> {
        let number = ROOMS.fetch_add(1, Ordering::Relaxed);
        let namespace = format!("{PREFIX}{number}");
        let created = create_namespace(&lab.client, &namespace);
        lab.runtime.block_on(created)?;
        let (mut operator, gate) = lab.operator(&namespace, Some(&namespace))?;
        operator.ensure()?;
        Ok(Self {
            lab,
            namespace,
            operator,
            gate,
        })
    }

    fn api(&self, kind: Kind) -> Api<DynamicObject> {
        Api::namespaced_with(self.lab.client.clone(), &self.namespace, &kind.resource())
    }

    /// Creates or changes a resource.
    ///
    /// # Errors
    /// When the API server refuses it.
    pub(crate) fn apply(&self, kind: Kind, name: &str, spec: &Value) -> Result<()> {
        let applied = create(&self.lab.client, &self.namespace, kind, name, spec);
        self.lab.runtime.block_on(applied)
    }

    /// Creates or changes the cluster of the room. Its pods never get a node.
    ///
    /// # Errors
    /// When the API server refuses it.
    pub(crate) fn apply_cluster(&self, replicas: u32, labels: &Value) -> Result<()> {
        let spec = json!({
            "replicas": replicas, "pod": { "labels": labels },
            "scheduling": { "nodeSelector": { super::LABEL: "nowhere" } },
        });
        self.apply(Kind::Cluster, CLUSTER, &spec)
    }

    /// Reads a resource; `None` if it does not exist, or its definition does not.
    ///
    /// # Errors
    /// When the API server does not answer.
    pub(crate) fn get(&self, kind: Kind, name: &str) -> Result<Option<DynamicObject>> {
        let api = self.api(kind);
        Ok(self.lab.runtime.block_on(api.get_opt(name))?)
    }

    /// Lists the resources of a kind; empty if the definition does not exist.
    ///
    /// # Errors
    /// When the API server does not answer.
    pub(crate) fn list(&self, kind: Kind) -> Result<Vec<DynamicObject>> {
        let api = self.api(kind);
        match self.lab.runtime.block_on(api.list(&ListParams::default())) {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(Vec::new()),
            other => Ok(other?.items),
        }
    }

    /// Deletes a resource with background propagation, the default of kubectl.
    ///
    /// # Errors
    /// When it does not exist.
    pub(crate) fn delete(&self, kind: Kind, name: &str) -> Result<()> {
        let api = self.api(kind);
        let how = DeleteParams::background();
        self.lab.runtime.block_on(api.delete(name, &how))?;
        Ok(())
    }

    /// Stores the current state of all resources. The next operator sees it for a while.
    ///
    /// # Errors
    /// When they cannot be read.
    pub(crate) fn remember(&self) -> Result<()> {
        let path = |kind: Kind| {
            let resource = kind.resource();
            let (version, plural) = (resource.api_version, resource.plural);
            format!("/apis/{version}/namespaces/{}/{plural}", self.namespace)
        };
        let paths = Kind::ALL.map(path);
        self.lab.runtime.block_on(self.gate.remember(&paths))
    }

    /// Deletes the Secret with the control token.
    ///
    /// # Errors
    /// When it does not exist.
    pub(crate) fn delete_secret(&self) -> Result<()> {
        let (api, name) = self.secret();
        let how = DeleteParams::default();
        self.lab.runtime.block_on(api.delete(&name, &how))?;
        Ok(())
    }

    /// Waits until the Secret with the control token exists. Starts the operator if it is down.
    ///
    /// # Errors
    /// When it does not exist in time.
    pub(crate) fn wait_secret(&mut self) -> Result<()> {
        let (api, name) = self.secret();
        wait::until_true("the Secret exists", REST_LIMIT, || {
            self.operator.ensure()?;
            Ok(self.lab.runtime.block_on(api.get_opt(&name))?.is_some())
        })
    }

    fn secret(&self) -> (Api<Secret>, String) {
        let api = Api::namespaced(self.lab.client.clone(), &self.namespace);
        (api, format!("{CLUSTER}-control"))
    }

    /// Sets an annotation of the cluster.
    ///
    /// # Errors
    /// When there is no cluster.
    pub(crate) fn annotate(&self, name: &str, value: &str) -> Result<()> {
        let patch = json!({ "metadata": { "annotations": { name: value } } });
        let api = self.api(Kind::Cluster);
        let (how, patch) = (PatchParams::default(), Patch::Merge(&patch));
        self.lab
            .runtime
            .block_on(api.patch(CLUSTER, &how, &patch))?;
        Ok(())
    }

    /// Deletes the namespace and waits until it is gone.
    ///
    /// # Errors
    /// When it still exists after a minute.
    pub(crate) fn delete_namespace(&self) -> Result<()> {
        let api: Api<Namespace> = Api::all(self.lab.client.clone());
        let how = DeleteParams::default();
        self.lab
            .runtime
            .block_on(api.delete(&self.namespace, &how))?;
        wait::until_true("the namespace is gone", MINUTE, || {
            let there = self.lab.runtime.block_on(api.get_opt(&self.namespace))?;
            Ok(there.is_none())
        })
    }

    /// Waits until all resources are as declared and report it. Restarts an operator that was
    /// killed.
    ///
    /// # Errors
    /// When this takes too long; the error names what has not settled.
    pub(crate) fn wait_declared(&mut self) -> Result<()> {
        let start = Instant::now();
        loop {
            self.operator.ensure()?;
            let declared = self.check_declared();
            let Err(error) = declared else { return Ok(()) };
            if start.elapsed() > REST_LIMIT {
                let said = self.operator.said();
                return Err(error.context(format!("not as declared after {REST_LIMIT:?}; {said}")));
            }
            std::thread::sleep(REST_PAUSE); // polls
        }
    }

    fn check_declared(&self) -> Result<()> {
        for kind in Kind::ALL {
            for object in self.list(kind)? {
                let name = object.metadata.name.as_deref().unwrap_or_default();
                let wanted: &[&str] = match kind {
                    Kind::Cluster => &["Ready", "Stable", "Synced"],
                    Kind::Queue | Kind::Topic => &["Ready", "Synced"],
                };
                for type_ in wanted {
                    let condition = condition(&object, type_);
                    let current = condition["observedGeneration"].as_i64();
                    ensure!(
                        condition["status"] == "True" && current == object.metadata.generation,
                        "{kind:?} {name}: {condition}"
                    );
                }
            }
        }
        Ok(())
    }
}

impl Drop for Room<'_> {
    fn drop(&mut self) {
        let api: Api<Namespace> = Api::all(self.lab.client.clone());
        let how = DeleteParams::default();
        let deleted = api.delete(&self.namespace, &how);
        if let Err(error) = self.lab.runtime.block_on(deleted)
            && !matches!(&error, kube::Error::Api(s) if s.is_not_found() || s.is_conflict())
        {
            eprintln!("namespace {} stays: {error}", self.namespace);
        }
    }
}

/// Finds a condition in the status of an object; null if there is none.
pub(crate) fn condition(object: &DynamicObject, type_: &str) -> Value {
    let conditions = object.data["status"]["conditions"].as_array();
    let mut conditions = conditions.into_iter().flatten();
    let found = conditions.find(|condition| condition["type"] == type_);
    found.cloned().unwrap_or_default()
}

/// Creates a namespace of the lab. If an old one with this name is terminating, waits for its end.
///
/// # Errors
/// When the API server refuses it, or the old one does not end.
pub(super) async fn create_namespace(client: &Client, name: &str) -> Result<()> {
    let body = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": { "name": name, "labels": { super::LABEL: "true" } },
    });
    let api: Api<Namespace> = Api::all(client.clone());
    let parameters = PatchParams::apply("lab").force();
    let start = Instant::now();
    loop {
        let made = api.patch(name, &parameters, &Patch::Apply(&body)).await?;
        if made.metadata.deletion_timestamp.is_none() {
            return Ok(());
        }
        ensure!(start.elapsed() < MINUTE, "namespace {name} does not go");
        tokio::time::sleep(Duration::from_millis(250)).await; // polls
    }
}

/// Creates or changes a resource.
///
/// # Errors
/// When the API server refuses it.
pub(super) async fn create(
    client: &Client,
    namespace: &str,
    kind: Kind,
    name: &str,
    spec: &Value,
) -> Result<()> {
    let resource = kind.resource();
    let body = json!({
        "apiVersion": resource.api_version, "kind": resource.kind,
        "metadata": { "name": name }, "spec": spec,
    });
    let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &resource);
    let parameters = PatchParams::apply("lab").force();
    let applied = api.patch(name, &parameters, &Patch::Apply(&body)).await;
    applied
        .map(drop)
        .with_context(|| format!("cannot apply {kind:?} {name}"))
}

impl Drop for Lab {
    fn drop(&mut self) {
        let api: Api<Namespace> = Api::all(self.client.clone());
        let how = DeleteParams::default();
        if let Err(error) = self.runtime.block_on(api.delete(HOME, &how)) {
            eprintln!("namespace {HOME} stays: {error}");
        }
    }
}
