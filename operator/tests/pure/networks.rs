//! The NetworkPolicy of a cluster: whom it lets in, and when it exists.

use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer,
};
use millrace_operator::cluster::build;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::Plan;
use millrace_operator::reasons;
use serde_json::{Value, json};

use crate::listeners::warning_of;
use crate::support::{UID, claimless, cluster, converged, plan, validated, with_spec, words};

/// A cluster with this `spec.networkPolicy`, whose operator is in the namespace `system`.
fn with_rules(rules: &Value) -> Desired {
    operated_from("system", json!({ "networkPolicy": rules }))
}

/// A cluster in the namespace `shop` that has no warning about its access mode.
fn operated_from(namespace: &str, mut spec: Value) -> Desired {
    spec["auth"] = json!({ "mode": "Open" });
    let mut cluster = with_spec(spec);
    let status = json!({ "operator": format!("{namespace}/millrace") });
    cluster.status = Some(serde_json::from_value(status).unwrap());
    validated(&cluster, claimless())
}

/// The rules that let connections to a port in.
fn rules(desired: &Desired, port: i32) -> Vec<NetworkPolicyIngressRule> {
    let mut objects = build::objects(desired).into_iter();
    let policy = objects.find(|it| it.kind == Kind::NetworkPolicy).unwrap();
    let policy: NetworkPolicy = serde_json::from_value(policy.body).unwrap();
    let rules = policy.spec.unwrap().ingress.unwrap().into_iter();
    let has_port = |rule: &NetworkPolicyIngressRule| {
        let ports = serde_json::to_value(&rule.ports).unwrap();
        let mut ports = ports.as_array().unwrap().iter();
        ports.any(|it| it["port"] == port)
    };
    rules.filter(has_port).collect()
}

#[test]
fn clients_reach_their_port_only_and_brokers_and_operator_those_that_they_need() {
    let guests = json!({ "podSelector": { "matchLabels": { "uses": "orders" } } });
    let open = with_rules(&json!({ "mode": "Managed" }));
    let closed = with_rules(&json!({ "mode": "Managed", "clients": [guests] }));

    let is_for_all = |rule: &NetworkPolicyIngressRule| rule.from.is_none();
    assert!(rules(&open, 7070).iter().any(is_for_all));
    let for_clients = rules(&closed, 7070);
    assert!(!for_clients.iter().any(is_for_all), "{for_clients:?}");
    let last = serde_json::to_value(for_clients.last().unwrap().from.as_ref().unwrap()).unwrap();
    assert_eq!(last, json!([guests]));

    let peers = rules(&open, 7073);
    assert_eq!(peers.len(), 1);
    let brokers = serde_json::to_value(&peers[0].from).unwrap();
    assert_eq!(
        brokers[0]["podSelector"]["matchLabels"]["millrace.dev/cluster"],
        "orders"
    );
    let control = serde_json::to_value(rules(&open, 7071)).unwrap();
    assert_eq!(control.as_array().unwrap().len(), 2);
    let operator = &control[1]["from"][0]["namespaceSelector"]["matchLabels"];
    assert_eq!(
        operator,
        &json!({ "kubernetes.io/metadata.name": "system" })
    );
}

/// True if a rule lets every pod of a namespace, or everybody, reach a port.
fn admits_any_pod(desired: &Desired, port: i32) -> bool {
    rules(desired, port).into_iter().any(|rule| {
        let is_wide =
            |peer: &NetworkPolicyPeer| peer.pod_selector.is_none() && peer.ip_block.is_none();
        rule.from.is_none_or(|peers| peers.iter().any(is_wide))
    })
}

#[test]
fn pods_beside_the_operator_never_reach_the_control_port_and_are_clients_only_if_wanted() {
    let guests = json!({ "podSelector": { "matchLabels": { "uses": "orders" } } });
    let beside = |pods: Value| {
        let rules = json!({ "mode": "Managed", "clients": [guests], "operatorNamespace": pods });
        operated_from("shop", json!({ "networkPolicy": rules }))
    };
    for (pods, are_clients, warning) in [
        (Value::Null, true, Some(reasons::NAMESPACE_ADMITTED)),
        (json!("AllPods"), true, None),
        (json!("OperatorPods"), false, None),
    ] {
        let desired = beside(pods);
        assert!(!admits_any_pod(&desired, 7071));
        assert_eq!(admits_any_pod(&desired, 7070), are_clients);
        assert_eq!(warning_of(&desired, "0.3.0").as_deref(), warning);
    }
}

#[test]
fn rules_that_have_no_effect_or_shut_out_their_clients_are_told_in_a_warning() {
    let outside = json!([{ "ipBlock": { "cidr": "192.0.2.0/24" } }]);
    let (ignored, hidden) = (
        reasons::NETWORK_POLICY_IGNORED,
        reasons::CLIENT_ADDRESSES_HIDDEN,
    );
    let managed = json!({ "mode": "Managed", "clients": outside });
    let local = json!({ "type": "LoadBalancer", "externalTrafficPolicy": "Local" });
    for (rules, service, expected) in [
        (json!({ "clients": outside }), json!({}), Some(ignored)),
        (json!({ "metrics": outside }), json!({}), Some(ignored)),
        (managed.clone(), json!({}), None),
        (
            managed.clone(),
            json!({ "type": "LoadBalancer" }),
            Some(hidden),
        ),
        (managed, local, None),
    ] {
        let spec = json!({ "networkPolicy": rules, "service": service });
        let desired = operated_from("system", spec.clone());
        assert_eq!(warning_of(&desired, "0.3.0").as_deref(), expected, "{spec}");
    }
}

#[test]
fn the_tunnel_of_an_ambient_mesh_is_open_to_those_who_may_connect() {
    let guests = json!([{ "podSelector": { "matchLabels": { "uses": "orders" } } }]);
    let mut policy =
        json!({ "mode": "Managed", "clients": guests, "operatorNamespace": "OperatorPods" });
    assert_eq!(rules(&with_rules(&policy), 15008), []);
    policy["mesh"] = json!("IstioAmbient");
    let desired = with_rules(&policy);
    for port in [7070, 7071, 7073] {
        let tunnel = rules(&desired, 15008);
        assert!(rules(&desired, port).iter().all(|it| tunnel.contains(it)));
    }
    assert!(!admits_any_pod(&desired, 15008));
    policy["metrics"] = guests;
    let for_metrics = json!(rules(&with_rules(&policy), 7072)).to_string();
    assert!(for_metrics.contains("169.254.7.127/32"), "{for_metrics}");
}

#[test]
fn services_have_the_protocol_and_the_traffic_policy_that_are_asked_for() {
    for (kind, policy) in [("NodePort", json!("Local")), ("ClusterIP", Value::Null)] {
        let service =
            json!({ "type": kind, "externalTrafficPolicy": "Local", "appProtocol": "tcp" });
        let objects = build::objects(&operated_from("system", json!({ "service": service })));
        for service in objects.iter().filter(|it| it.kind == Kind::Service) {
            let spec = &service.body["spec"];
            assert_eq!(spec["ports"][0]["name"], "grpc");
            assert_eq!(spec["ports"][0]["appProtocol"], "tcp");
            if service.name == "orders" {
                assert_eq!(spec["externalTrafficPolicy"], policy);
            }
        }
    }
}

#[test]
fn a_policy_that_is_no_longer_asked_for_is_deleted_unless_somebody_else_made_it() {
    let managed = with_rules(&json!({ "mode": "Managed" }));
    let there = converged(&managed);
    assert_eq!(plan(&managed, &there), Plan::default());
    let desired = validated(&cluster(), claimless());
    let place = (Kind::NetworkPolicy, "orders".to_owned());
    let mut left = converged(&desired);
    let mut policy = there.objects[&place].clone();
    policy["metadata"]["uid"] = json!("policy-uid");
    left.objects.insert(place.clone(), policy.clone());

    let deletion = ["delete NetworkPolicy orders policy-uid"];
    assert_eq!(words(&plan(&desired, &left)), deletion);

    assert_eq!(policy["metadata"]["ownerReferences"][0]["uid"], UID);
    policy["metadata"]["ownerReferences"] = json!([]);
    left.objects.insert(place, policy);
    assert_eq!(plan(&desired, &left), Plan::default());
}
