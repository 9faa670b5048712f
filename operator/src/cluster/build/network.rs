//! The NetworkPolicy of the broker pods. Probes and forwarded ports need no rule, since Kubernetes
//! always lets a pod's own node through.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort,
    NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use millrace_crds::listeners::ListenerKind;
use millrace_crds::{Mesh, OperatorNamespace};

use super::meta;
use crate::cluster::desired::Desired;
use crate::labels;
use crate::names::{CLIENT_PORT, CONTROL_PORT, METRICS_PORT, PEER_PORT};

/// Port through which Istio's ambient mode tunnels every connection to a pod.
const AMBIENT_TUNNEL_PORT: u16 = 15008;
/// Addresses that the probes of the kubelet have in that mode.
const AMBIENT_PROBES: [&str; 2] = [
    "169.254.7.127/32",
    "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128",
];

pub(super) fn policy(desired: &Desired) -> NetworkPolicy {
    let network = &desired.network;
    let is_ambient = network.mesh == Some(Mesh::IstioAmbient);
    let tunnel = Vec::from_iter(is_ambient.then_some(AMBIENT_TUNNEL_PORT));
    let tunnelled =
        |from: &[NetworkPolicyPeer], ports: &[u16]| rule(from, &[ports, &tunnel].concat());
    let brokers = selector(labels::selector(&desired.key));
    let peer = NetworkPolicyPeer {
        pod_selector: Some(brokers.clone()),
        ..NetworkPolicyPeer::default()
    };
    let mut ingress = vec![tunnelled(&[peer], &[CLIENT_PORT, CONTROL_PORT, PEER_PORT])];
    if let Some(namespace) = &desired.operator_namespace {
        let operator = pods(namespace, &[labels::OPERATOR_COMPONENT]);
        ingress.push(tunnelled(&[operator], &[CONTROL_PORT]));
        let components: &[&str] = match network.operator_namespace {
            None | Some(OperatorNamespace::AllPods) => &[],
            Some(OperatorNamespace::OperatorPods) => {
                &[labels::OPERATOR_COMPONENT, labels::SELF_TEST_COMPONENT]
            }
        };
        ingress.push(tunnelled(&[pods(namespace, components)], &[CLIENT_PORT]));
    }
    ingress.push(tunnelled(&network.clients, &client_ports(desired)));
    if network.metrics.is_empty() {
        // A tunnel leads to every port, so a rule for everybody would open them all.
        ingress.push(rule(&[], &[METRICS_PORT]));
    } else {
        ingress.push(tunnelled(&network.metrics, &[METRICS_PORT]));
        ingress.extend(is_ambient.then(|| rule(&AMBIENT_PROBES.map(range), &[METRICS_PORT])));
    }
    NetworkPolicy {
        metadata: meta(desired, desired.key.network_policy()),
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(brokers),
            policy_types: Some(vec!["Ingress".to_owned()]),
            ingress: Some(ingress),
            ..NetworkPolicySpec::default()
        }),
    }
}

/// Ports that clients connect to. The one for SQS is open without its field, too, because
/// `spec.pod.env` can turn it on.
fn client_ports(desired: &Desired) -> Vec<u16> {
    let declared = desired.listeners.0.iter().map(|(kind, _)| *kind);
    let others = declared.chain(ListenerKind::named("sqs"));
    let ports = others.map(|kind| kind.port).chain([CLIENT_PORT]);
    Vec::from_iter(BTreeSet::from_iter(ports))
}

/// The pods of a namespace that are one of these components; without any, all of its pods.
fn pods(namespace: &str, components: &[&str]) -> NetworkPolicyPeer {
    let named = [(labels::NAMESPACE_NAME.to_owned(), namespace.to_owned())];
    let is_component = LabelSelectorRequirement {
        key: labels::COMPONENT.to_owned(),
        operator: "In".to_owned(),
        values: Some(components.iter().map(ToString::to_string).collect()),
    };
    NetworkPolicyPeer {
        namespace_selector: Some(selector(named.into())),
        pod_selector: (!components.is_empty()).then(|| LabelSelector {
            match_expressions: Some(vec![is_component]),
            ..LabelSelector::default()
        }),
        ..NetworkPolicyPeer::default()
    }
}

fn range(cidr: &str) -> NetworkPolicyPeer {
    let (cidr, except) = (cidr.to_owned(), None);
    NetworkPolicyPeer {
        ip_block: Some(IPBlock { cidr, except }),
        ..NetworkPolicyPeer::default()
    }
}

/// Lets these peers connect to these ports; without a peer, everybody.
fn rule(from: &[NetworkPolicyPeer], ports: &[u16]) -> NetworkPolicyIngressRule {
    let port = |port: &u16| NetworkPolicyPort {
        port: Some(IntOrString::Int(i32::from(*port))),
        protocol: Some("TCP".to_owned()),
        ..NetworkPolicyPort::default()
    };
    NetworkPolicyIngressRule {
        from: (!from.is_empty()).then(|| from.to_vec()),
        ports: Some(ports.iter().map(port).collect()),
    }
}

fn selector(labels: BTreeMap<String, String>) -> LabelSelector {
    LabelSelector {
        match_labels: Some(labels),
        ..LabelSelector::default()
    }
}
