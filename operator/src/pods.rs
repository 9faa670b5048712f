//! Lists the broker pods of a cluster, with what Kubernetes says of each.

mod facts;

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Pod as KubePod;
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::{Api, Client};

use crate::labels;
use crate::names::ClusterKey;
use facts::pod_facts;

/// A broker pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// Name of the pod.
    pub name: String,
    /// Uid, a precondition of deletion: a pod that has replaced this one is never deleted by
    /// mistake.
    pub uid: String,
    /// Time at which the pod was created.
    pub created_at: Option<Timestamp>,
    /// Hash of the template and settings that the pod was created with.
    pub template_hash: Option<String>,
    /// The revision of the StatefulSet that the pod was created from.
    pub revision: Option<String>,
    /// Value of [`crate::labels::RESTORE_HASH`].
    pub restore_hash: Option<String>,
    /// Time of the last `kubectl rollout restart` before the pod was created.
    pub restarted_at: Option<String>,
    /// Image that the pod was created with.
    pub image: String,
    /// True while Kubernetes deletes the pod.
    pub leaving: bool,
    /// Time by which a pod that is being deleted should have stopped.
    pub stops_by: Option<Timestamp>,
    /// True if all containers of the pod are ready, so that Services send clients to it.
    pub ready: bool,
    /// State of the broker's own container.
    pub container: BrokerContainer,
    /// IP address, once the pod has one.
    pub address: Option<IpAddr>,
    /// Why the pod does not serve, as far as Kubernetes says.
    pub trouble: Option<PodTrouble>,
    /// Another container or a readiness gate that keeps the pod from being ready. That is normal
    /// while the pod starts.
    pub waits_for: Option<String>,
    /// Value of [`crate::labels::VOLUME_ID`]: uid of the pod's claim, once the pod was told.
    pub volume_id: Option<String>,
    /// Value of [`crate::labels::ACCESS_HASH`].
    pub access_hash: Option<String>,
    /// Name of the Node that runs the pod.
    pub machine: Option<String>,
    /// IP address of that Node inside the Kubernetes cluster.
    pub machine_address: Option<String>,
    /// True if Kubernetes or the operator has told the pod the zone of its machine.
    pub knows_zone: bool,
    /// That zone, if the machine has one.
    pub zone: Option<String>,
    /// Values of [`crate::labels::advertised`], by the name of the listener.
    pub advertised: BTreeMap<&'static str, String>,
}

/// State of a broker's container, as its kubelet last reported it. A lost machine leaves the last
/// report behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BrokerContainer {
    /// It has not started, or has exited.
    #[default]
    Stopped,
    /// It runs, and is not ready.
    Running,
    /// It is ready, whatever the other containers do.
    Ready,
}

/// Why a pod does not serve, or does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodTrouble {
    /// One of the constants in `reasons`.
    pub reason: &'static str,
    /// Explanation for conditions and events.
    pub message: String,
}

/// Lists the broker pods of a cluster, sorted by name: those that its StatefulSet owns or will
/// adopt. Labels alone are not enough, because any user can put them on a pod, and the operator
/// calls and restarts whatever it takes for a broker.
///
/// # Errors
/// When the API server refuses or does not answer.
pub(crate) async fn pods(client: &Client, key: &ClusterKey) -> kube::Result<Vec<Pod>> {
    let api: Api<KubePod> = Api::namespaced(client.clone(), &key.namespace);
    let selector = ListParams::default().labels(&labels::selector_text(key));
    let labelled = api.list(&selector).await?;
    let ours = labelled.iter().filter(|pod| is_broker(pod, key));
    let mut pods: Vec<Pod> = ours.map(pod_facts).collect();
    pods.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(pods)
}

fn is_broker(pod: &KubePod, key: &ClusterKey) -> bool {
    let owners = pod.metadata.owner_references.iter().flatten();
    let mut controllers = owners.filter(|owner| owner.controller == Some(true));
    match controllers.next() {
        Some(owner) => owner.kind == "StatefulSet" && owner.name == key.stateful_set(),
        // The StatefulSet controller adopts a pod without a controller if the labels and the name
        // fit.
        None => {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            key.ordinal(name).is_some()
        }
    }
}
