//! Ports for clients of protocols other than gRPC.

use k8s_openapi::jiff::Timestamp;
use millrace_crds::Listener;
use millrace_crds::listeners::{ListenerKind, TlsMode};
use millrace_operator::cluster::build::{objects, template_hash};
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::Plan;
use millrace_operator::cluster::status::{Inputs, Outcome, status};
use millrace_operator::{condition, reasons};
use serde_json::{Value, json};

use crate::support::{claimless, converged, node, validated, with_spec};

/// A cluster with these listeners. Its mode is declared, so that it has no warning about that.
fn listening(listeners: Value) -> Desired {
    let spec = json!({ "auth": { "mode": "Open" }, "listeners": listeners });
    validated(&with_spec(spec), claimless())
}

/// The ports of a Service by their names.
fn ports(desired: &Desired, service: &str) -> Vec<(String, u64)> {
    let objects = objects(desired);
    let mut services = objects.iter().filter(|it| it.kind == Kind::Service);
    let service = services.find(|it| it.name == service).unwrap();
    let ports = service.body["spec"]["ports"].as_array().unwrap().iter();
    ports
        .map(|port| {
            let name = port["name"].as_str().unwrap().to_owned();
            (name, port["port"].as_u64().unwrap())
        })
        .collect()
}

#[test]
fn brokers_restart_only_when_a_listener_is_added_or_removed() {
    let hash = |listeners| template_hash(&listening(listeners));

    assert_ne!(hash(json!({})), hash(json!({ "sqs": { "port": 9324 } })));
    assert_eq!(
        hash(json!({ "sqs": { "port": 9324 } })),
        hash(json!({ "sqs": { "port": 80 } }))
    );
}

#[test]
fn the_service_has_the_port_that_is_declared() {
    let grpc = ("grpc".to_owned(), 7070);
    let sqs = |port| ("sqs".to_owned(), port);
    for (listeners, expected) in [
        (json!({}), vec![grpc.clone()]),
        (
            json!({ "sqs": { "port": 9324 } }),
            vec![grpc.clone(), sqs(9324)],
        ),
        (json!({ "sqs": { "port": 80 } }), vec![grpc, sqs(80)]),
    ] {
        let desired = listening(listeners);
        assert_eq!(ports(&desired, "orders"), expected);
        // Pods are reached at their own port.
        let has_sqs = ports(&desired, "orders-nodes").contains(&sqs(9324));
        assert_eq!(has_sqs, expected.len() > 1);
    }
}

/// The reason of the condition `Warning` while the broker has this version.
pub(crate) fn warning_of(desired: &Desired, version: &str) -> Option<String> {
    let mut observed = converged(desired);
    let nodes = &mut observed.view.as_mut().unwrap().nodes;
    nodes.get_mut(&node(0)).unwrap().version = version.to_owned();
    let inputs = Inputs {
        previous: &observed.status.clone().unwrap(),
        generation: 1,
        desired: Some(desired),
        observed: Some(&observed),
        outcome: &Outcome::done(&Plan::default()),
        report: None,
    };
    let status = status(inputs, Timestamp::UNIX_EPOCH);
    let found = condition::find(&status.conditions, reasons::condition::WARNING);
    found.map(|found| found.reason.clone())
}

#[test]
fn a_row_of_the_table_is_all_that_pods_services_and_policy_need() {
    const LINE: ListenerKind = ListenerKind {
        name: "line",
        protocol: "line",
        clients: "the line protocol",
        port: 7979,
        alpn: &[],
        scheme: "line",
        tls: TlsMode::RequiredInEnforce,
        since: "0.3.0",
    };
    let spec = json!({ "networkPolicy": { "mode": "Managed" } });
    let mut desired = validated(&with_spec(spec), claimless());
    let listener = Listener {
        port: 79,
        tls_port: Some(80),
        tls: Some(TlsMode::Required),
        max_connections: Some(9),
    };
    desired.listeners.0.push((&LINE, listener));

    let named = |name: &str, port| (name.to_owned(), port);
    assert_eq!(
        ports(&desired, "orders")[1..],
        [named("line", 79), named("line-tls", 80)]
    );
    assert!(ports(&desired, "orders-nodes").contains(&named("line", 7979)));
    let text = |kind| {
        let objects = objects(&desired).into_iter().filter(|it| it.kind == kind);
        objects.map(|it| it.body.to_string()).collect::<String>()
    };
    assert_eq!(
        text(Kind::Service)
            .matches(r#""targetPort":"line""#)
            .count(),
        3
    );
    assert!(text(Kind::NetworkPolicy).contains(r#""port":7979"#));
    for part in [
        json!({ "containerPort": 7979, "name": "line" }),
        json!({ "name": "MILLRACE_LINE_LISTEN", "value": "0.0.0.0:7979" }),
        json!({ "name": "MILLRACE_LINE_TLS", "value": "required" }),
        json!({ "name": "MILLRACE_LINE_MAX_CONNECTIONS", "value": "9" }),
    ] {
        let (part, set) = (part.to_string(), text(Kind::StatefulSet));
        assert!(
            set.contains(part.trim_end_matches('}')),
            "no {part} in {set}"
        );
    }
}

#[test]
fn two_ports_of_the_service_cannot_have_one_number() {
    for taken in [7070, 9324] {
        let spec = json!({ "listeners": { "sqs": { "port": 9324, "tlsPort": taken } } });
        let refused = crate::support::try_validated(&with_spec(spec), claimless()).unwrap_err();
        let text = format!("spec.listeners: sqs has the port {taken}, which is taken");
        assert_eq!(refused.to_string(), text);
    }
}

#[test]
fn brokers_without_the_port_are_told_in_a_warning() {
    let warning = |listeners, version| warning_of(&listening(listeners), version);

    let missing = Some(reasons::LISTENER_MISSING.to_owned());
    assert_eq!(
        warning(json!({ "sqs": { "port": 9324 } }), "0.1.0"),
        missing
    );
    assert_eq!(warning(json!({ "sqs": { "port": 9324 } }), "0.2.0"), None);
    assert_eq!(warning(json!({}), "0.1.0"), None);
    let required = json!({ "sqs": { "port": 9324, "tls": "Required" } });
    assert_eq!(warning(required.clone(), "0.2.0"), missing);
    assert_eq!(warning(required, "0.10.0"), None);
}
