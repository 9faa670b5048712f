//! Reads the Nodes that run broker pods. Needs a cluster-wide right.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client, ResourceExt as _};
use millrace_crds::ServiceType;

use super::desired::Desired;
use super::facts::{Machine, Pod};
use super::outside;
use crate::labels;

/// The machines of the pods that lack their zone; with node ports, those of all pods.
///
/// # Errors
/// When the API server fails. Without the right, there are no machines.
pub(super) async fn read(
    client: &Client,
    desired: &Desired,
    pods: &[Pod],
) -> kube::Result<BTreeMap<String, Machine>> {
    let mut services = outside::listeners(desired).filter_map(|(_, it)| it.service.as_ref());
    let has_node_ports = services.any(|it| it.type_ == ServiceType::NodePort);
    let is_needed = |pod: &&Pod| has_node_ports || (desired.tells_zone && !pod.knows_zone);
    let nodes: Api<Node> = Api::all(client.clone());
    let mut machines = BTreeMap::new();
    for pod in pods.iter().filter(is_needed) {
        let Some(name) = &pod.machine else { continue };
        let node = match nodes.get_opt(name).await {
            Err(kube::Error::Api(status)) if status.is_forbidden() => break,
            node => node?,
        };
        machines.extend(node.map(|node| (name.clone(), machine(&node))));
    }
    Ok(machines)
}

fn machine(node: &Node) -> Machine {
    let of_type = |type_: &str| {
        let mut addresses = node.status.as_ref()?.addresses.iter().flatten();
        Some(addresses.find(|it| it.type_ == type_)?.address.clone())
    };
    Machine {
        zone: node.labels().get(labels::ZONE).cloned().unwrap_or_default(),
        outside_host: of_type("ExternalDNS").or_else(|| of_type("ExternalIP")),
    }
}
