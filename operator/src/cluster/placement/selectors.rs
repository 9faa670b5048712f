//! Evaluates the scheduler's hard rules for a Node. Free capacity is not among them. Pure.

use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, PersistentVolume, Taint, Toleration,
};
use kube::ResourceExt as _;

use crate::cluster::desired::Desired;

/// The only field by which a selector can choose Nodes.
pub(super) const NAME_FIELD: &str = "metadata.name";
/// Last parts of the labels by which drivers of local volumes name one machine, such as
/// `kubernetes.io/hostname`, `topology.topolvm.io/node` and `openebs.io/nodename`.
const MACHINE_LABELS: [&str; 3] = ["hostname", "node", "nodename"];

/// The machines that a volume is pinned to, each as key and value. `None` if it may fit a machine
/// that is not named: a zone without Nodes gets one when a pod needs it.
pub(super) fn pins(volume: &PersistentVolume) -> Option<Vec<(&str, &str)>> {
    let names_machines = |it: &&NodeSelectorRequirement| {
        let last = it.key.rsplit('/').next().unwrap_or_default();
        it.operator == "In" && (it.key == NAME_FIELD || MACHINE_LABELS.contains(&last))
    };
    let mut pins = Vec::new();
    for term in &affinity(volume)?.node_selector_terms {
        let all = term.match_expressions.iter().chain(&term.match_fields);
        let pin = all.flatten().find(names_machines)?;
        let values = pin.values.iter().flatten().filter(|it| !it.is_empty());
        pins.extend(values.map(|value| (pin.key.as_str(), value.as_str())));
    }
    (!pins.is_empty()).then_some(pins)
}

/// True if a pod on this Node would find the volume's data.
pub(super) fn can_attach(volume: &PersistentVolume, node: &Node) -> bool {
    match affinity(volume) {
        Some(selector) => selects(selector, node),
        // minikube's volumes name no Node, and are empty on any other.
        None => volume.spec.iter().all(|it| it.host_path.is_none()),
    }
}

/// True if a Node is ready, and its taints and the brokers' node affinity allow a broker on it.
pub(super) fn takes_broker(desired: &Desired, node: &Node) -> bool {
    let conditions = node.status.iter().flat_map(|it| &it.conditions);
    let is_ready = conditions
        .flatten()
        .any(|it| it.type_ == "Ready" && it.status == "True");
    let is_cordoned = node.spec.iter().any(|it| it.unschedulable == Some(true));
    let repels = |taint: &Taint| {
        let mut tolerations = desired.tolerations.iter();
        taint.effect != "PreferNoSchedule" && !tolerations.any(|it| tolerates(it, taint))
    };
    let taints = node.spec.iter().flat_map(|it| &it.taints);
    let wanted = desired.affinity.node_affinity.iter();
    let mut wanted = wanted.flat_map(|it| &it.required_during_scheduling_ignored_during_execution);
    is_ready && !is_cordoned && !taints.flatten().any(repels) && wanted.all(|it| selects(it, node))
}

fn affinity(volume: &PersistentVolume) -> Option<&NodeSelector> {
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    affinity.required.as_ref()
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let text = |it: &Option<String>| it.clone().unwrap_or_default();
    let covers = |own: String, other: &str| own.is_empty() || own == other;
    covers(text(&toleration.key), &taint.key)
        && covers(text(&toleration.effect), &taint.effect)
        && (text(&toleration.operator) == "Exists" || text(&toleration.value) == text(&taint.value))
}

fn selects(selector: &NodeSelector, node: &Node) -> bool {
    selector.node_selector_terms.iter().any(|term| {
        let all = term.match_expressions.iter().chain(&term.match_fields);
        let mut all = all.flatten().peekable();
        all.peek().is_some() && all.all(|it| meets(node, it))
    })
}

fn meets(node: &Node, requirement: &NodeSelectorRequirement) -> bool {
    let value = match requirement.key.as_str() {
        NAME_FIELD => node.metadata.name.as_ref(),
        key => node.labels().get(key),
    };
    let values = requirement.values.as_deref().unwrap_or_default();
    let number = |text: Option<&String>| text?.parse::<i64>().ok();
    let numbers = number(value).zip(number(values.first()));
    match requirement.operator.as_str() {
        "In" => value.is_some_and(|it| values.contains(it)),
        "NotIn" => value.is_none_or(|it| !values.contains(it)),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => numbers.is_some_and(|(own, bound)| own > bound),
        "Lt" => numbers.is_some_and(|(own, bound)| own < bound),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const HOST: &str = "kubernetes.io/hostname";
    const ZONE: &str = "topology.kubernetes.io/zone";

    /// A volume with one term for each key, operator and value.
    fn volume(terms: &[[&str; 3]]) -> PersistentVolume {
        let term = |[key, operator, value]: &[&str; 3]| {
            let requirement = json!({ "key": key, "operator": operator, "values": [value] });
            json!({ "matchExpressions": [requirement] })
        };
        let terms: Vec<Value> = terms.iter().map(term).collect();
        let affinity = json!({ "required": { "nodeSelectorTerms": terms } });
        serde_json::from_value(json!({ "spec": { "nodeAffinity": affinity } })).unwrap()
    }

    #[test]
    fn only_a_volume_that_names_its_machines_is_pinned() {
        let cases: [(&[[&str; 3]], bool); 7] = [
            (&[[HOST, "In", "a"]], true),
            (&[["topology.topolvm.io/node", "In", "a"]], true),
            (&[[HOST, "In", "a"], [HOST, "In", "b"]], true),
            (&[[ZONE, "In", "x"]], false),
            (&[[HOST, "NotIn", "a"]], false),
            (&[[HOST, "In", "a"], [ZONE, "In", "x"]], false),
            (&[], false),
        ];
        for (terms, is_pinned) in cases {
            assert_eq!(pins(&volume(terms)).is_some(), is_pinned, "{terms:?}");
        }
        assert_eq!(pins(&PersistentVolume::default()), None);
    }

    #[test]
    fn a_volume_can_be_attached_where_its_affinity_allows_unless_it_is_a_host_path() {
        let node = json!({ "metadata": { "name": "b", "labels": { HOST: "b", ZONE: "x" } } });
        let node: Node = serde_json::from_value(node).unwrap();
        let host_path = json!({ "spec": { "hostPath": { "path": "/a" } } });
        for (volume, expected) in [
            (volume(&[[ZONE, "In", "x"]]), true),
            (volume(&[[ZONE, "In", "y"]]), false),
            (volume(&[[HOST, "In", "a"]]), false),
            (PersistentVolume::default(), true),
            (serde_json::from_value(host_path).unwrap(), false),
        ] {
            assert_eq!(can_attach(&volume, &node), expected, "{volume:?}");
        }
    }

    #[test]
    fn a_toleration_has_to_match_key_value_and_effect() {
        let taint = json!({ "key": "team", "value": "a", "effect": "NoSchedule" });
        let taint: Taint = serde_json::from_value(taint).unwrap();
        for (toleration, expected) in [
            (json!({ "operator": "Exists" }), true),
            (json!({ "key": "team", "value": "a" }), true),
            (json!({ "key": "team", "value": "b" }), false),
            (json!({ "key": "other", "operator": "Exists" }), false),
            (
                json!({ "operator": "Exists", "effect": "NoExecute" }),
                false,
            ),
        ] {
            let toleration = serde_json::from_value(toleration).unwrap();
            assert_eq!(tolerates(&toleration, &taint), expected, "{toleration:?}");
        }
    }
}
