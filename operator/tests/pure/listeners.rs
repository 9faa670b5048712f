//! Ports for clients of protocols other than gRPC.

use k8s_openapi::jiff::Timestamp;
use millrace_crds::listeners::{Addressing, ListenerKind, TlsMode};
use millrace_crds::{BrokerClusterStatus, Listener};
use millrace_operator::cluster::build::{objects, template_hash};
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::References;
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::Plan;
use millrace_operator::cluster::status::{Inputs, Outcome, status};
use millrace_operator::{condition, reasons};
use serde_json::{Value, json};

use crate::support::{claimless, converged, validated, with_spec};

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

/// The reason of the condition `Warning` while the brokers have this version.
pub(crate) fn warning_of(desired: &Desired, version: &str) -> Option<String> {
    let status = status_of(desired, version);
    let found = condition::find(&status.conditions, reasons::condition::WARNING);
    found.map(|found| found.reason.clone())
}

fn status_of(desired: &Desired, version: &str) -> BrokerClusterStatus {
    let mut observed = converged(desired);
    let nodes = &mut observed.view.as_mut().unwrap().nodes;
    for node in nodes.values_mut() {
        version.clone_into(&mut node.version);
    }
    let inputs = Inputs {
        previous: &observed.status.clone().unwrap(),
        generation: 1,
        desired: Some(desired),
        observed: Some(&observed),
        outcome: &Outcome::done(&Plan::default()),
        report: None,
    };
    status(inputs, Timestamp::UNIX_EPOCH)
}

#[test]
fn a_listener_with_its_own_service_is_published_by_no_other() {
    let service = json!({ "type": "LoadBalancer", "nodePorts": { "mqtt-tls": 30883 } });
    let listeners = json!({
        "amqp": { "port": 5672 },
        "mqtt": { "port": 1883, "tlsPort": 8883, "service": service },
    });
    for (common, shared, endpoint) in [
        (
            "ClusterIP",
            "grpc amqp mqtt mqtt-tls",
            "orders.shop.svc:1883",
        ),
        ("NodePort", "grpc amqp", "orders-mqtt.shop.svc:1883"),
    ] {
        let spec = json!({ "listeners": listeners, "service": { "type": common } });
        let desired = validated(&with_spec(spec), claimless());
        let names = |service| ports(&desired, service).into_iter().map(|it| it.0);
        assert_eq!(Vec::from_iter(names("orders")).join(" "), shared);
        assert!(names("orders-mqtt").eq(["mqtt", "mqtt-tls"]));
        assert_eq!(status_of(&desired, "0.5.0").listeners[1].endpoint, endpoint);
        let own = objects(&desired)
            .into_iter()
            .find(|it| it.name == "orders-mqtt");
        let own = &own.unwrap().body["spec"]["ports"];
        assert!(own[0]["nodePort"].is_null() && own[1]["nodePort"] == 30883);
    }
    let hash = |mqtt: Value| template_hash(&listening(json!({ "mqtt": mqtt })));
    let published = json!({ "port": 1, "service": {}, "advertisedHost": "mqtt.example" });
    assert_eq!(hash(json!({ "port": 1 })), hash(published));
}

#[test]
fn a_node_port_has_to_name_a_port_of_its_service() {
    let service = json!({ "type": "NodePort", "nodePorts": { "mqtt": 30883 } });
    let spec = json!({ "service": service, "listeners": { "mqtt": { "port": 1, "service": {} } } });
    let refused = crate::support::try_validated(&with_spec(spec), claimless()).unwrap_err();
    let text = r#"nodePorts: spec.service has no port "mqtt", only grpc"#;
    assert_eq!(refused.to_string(), text);
}

#[test]
fn a_listener_gets_its_own_certificate_from_brokers_that_can_show_it() {
    let desired = listening(json!({ "mqtt": { "port": 1, "tlsSecretName": "public" } }));

    let file = variable(&desired, "MILLRACE_MQTT_TLS_KEY").unwrap();
    assert_eq!(file, "/etc/millrace/tls-mqtt/tls.key");
    let set = objects(&desired).pop().unwrap().body.to_string();
    assert!(set.contains(r#""mountPath":"/etc/millrace/tls-mqtt""#));
    assert!(set.contains(r#""secretName":"public""#));
    assert_eq!(warning_of(&desired, "0.5.0"), None);
    let warning = warning_of(&desired, "0.4.0");
    assert_eq!(warning.as_deref(), Some(reasons::LISTENER_MISSING));
}

#[test]
fn the_page_answers_under_the_name_of_its_service_and_the_listed_ones() {
    let ui = json!({ "port": 80, "payloads": false, "hosts": ["a.example"], "anonymous": "Full" });
    let spec = json!({ "listeners": { "ui": ui } });
    let desired = validated(&with_spec(spec), claimless());
    let objects = objects(&desired).into_iter();
    let text: String = objects.map(|it| it.body.to_string()).collect();
    let service = desired.key.client_host();
    let hosts = format!("{service},{service}.cluster.local,a.example");
    for (name, value) in [
        ("LISTEN", "0.0.0.0:7074"),
        ("PAYLOADS", "false"),
        ("HOSTS", hosts.as_str()),
        ("ANONYMOUS", "full"),
    ] {
        let variable = format!(r#""name":"MILLRACE_UI_{name}","value":"{value}""#);
        assert!(text.contains(&variable), "{variable}");
    }
}

#[test]
fn the_secret_of_a_schema_registry_is_mounted_and_its_absence_stops_no_broker() {
    let registry = json!({ "url": "https://schemas:8081", "secretName": "reader" });
    let spec = json!({ "listeners": { "ui": { "port": 80, "schemaRegistry": registry } } });
    let desired = validated(&with_spec(spec), claimless());
    let objects = objects(&desired).into_iter();
    let text: String = objects.map(|it| it.body.to_string()).collect();
    for part in [
        r#""MILLRACE_UI_SCHEMA_REGISTRY","value":"https://schemas:8081""#,
        r#""MILLRACE_UI_SCHEMA_REGISTRY_CREDENTIALS","value":"/etc/millrace/schemas""#,
        r#""mountPath":"/etc/millrace/schemas""#,
        r#""optional":true,"secretName":"reader""#,
    ] {
        assert!(text.contains(part), "{part}");
    }
}

#[test]
fn the_listener_for_mqtt_gets_its_topic_its_origins_and_a_port_for_tls() {
    let origins = ["https://a.example", "http://b.example:3000"];
    let mqtt = json!({
        "port": 1883, "tlsPort": 8883, "topic": "fleet", "allowedOrigins": origins,
        "maxSessionExpiry": "1h", "maxInboxMessages": 5, "maxInboxBytes": "1Ki",
    });
    let spec = json!({ "listeners": { "mqtt": mqtt }, "networkPolicy": { "mode": "Managed" } });
    let desired = validated(&with_spec(spec), claimless());
    let text = |desired: &Desired, kind| {
        let objects = objects(desired).into_iter().filter(|it| it.kind == kind);
        objects.map(|it| it.body.to_string()).collect::<String>()
    };

    let expected = [("mqtt".to_owned(), 1883), ("mqtt-tls".to_owned(), 8883)];
    assert_eq!(ports(&desired, "orders")[1..], expected);
    assert!(text(&desired, Kind::NetworkPolicy).contains(r#""port":1883"#));
    let set = text(&desired, Kind::StatefulSet);
    for (name, value) in [
        ("LISTEN", "0.0.0.0:1883"),
        ("TOPIC", "fleet"),
        ("MAX_SESSION_EXPIRY", "3600000ms"),
        ("MAX_INBOX_MESSAGES", "5"),
        ("MAX_INBOX_BYTES", "1024"),
        ("ALLOWED_ORIGINS", &origins.join(",")),
    ] {
        let variable = format!(r#""name":"MILLRACE_MQTT_{name}","value":"{value}""#);
        assert!(set.contains(&variable), "{variable}");
    }
    // The broker would refuse empty values.
    let plain = text(
        &listening(json!({ "mqtt": { "port": 1 } })),
        Kind::StatefulSet,
    );
    assert!(!plain.contains("MQTT_TOPIC") && !plain.contains("MQTT_ALLOWED"));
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
        addressing: Addressing::AnyNode,
        clients_declare: false,
        since: "0.3.0",
    };
    let spec = json!({ "networkPolicy": { "mode": "Managed" } });
    let mut desired = validated(&with_spec(spec), claimless());
    let listener = json!({
        "port": 79, "tlsPort": 80, "tls": "Required", "maxConnections": 9,
        "proxyProtocolFrom": ["10.1.0.0/16"],
    });
    let listener: Listener = serde_json::from_value(listener).unwrap();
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
        json!({ "name": "MILLRACE_LINE_PROXY_PROTOCOL_FROM", "value": "10.1.0.0/16" }),
    ] {
        let (part, set) = (part.to_string(), text(Kind::StatefulSet));
        assert!(
            set.contains(part.trim_end_matches('}')),
            "no {part} in {set}"
        );
    }
}

#[test]
fn a_wrong_range_of_proxies_reaches_no_broker() {
    let spec = json!({ "service": { "proxyProtocolFrom": ["10.1.0.0/33"] } });
    let refused = crate::support::try_validated(&with_spec(spec), claimless()).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "proxyProtocolFrom: 10.1.0.0/33 is no address range"
    );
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

/// The value of a variable in the broker's container.
fn variable(desired: &Desired, name: &str) -> Option<String> {
    let set = objects(desired)
        .into_iter()
        .find(|it| it.kind == Kind::StatefulSet);
    let set = set.unwrap().body;
    let variables = set["spec"]["template"]["spec"]["containers"][0]["env"].as_array();
    let found = variables.unwrap().iter().find(|it| it["name"] == name)?;
    Some(found["value"].as_str().unwrap().to_owned())
}

#[test]
fn clients_of_kafka_learn_the_name_of_each_pod_or_the_one_address_outside() {
    let desired = listening(json!({
        "sqs": { "port": 9324 },
        "kafka": { "port": 19092, "createTopics": false },
        "kafkasingle": { "port": 9094, "advertisedHost": "2001:db8::7", "advertisedPort": 443 },
    }));

    for (name, value) in [
        (
            "KAFKA_ADVERTISE",
            Some("$(POD_NAME).orders-nodes.shop.svc:9092"),
        ),
        ("KAFKA_CREATE_TOPICS", Some("false")),
        ("KAFKASINGLE_ADVERTISE", Some("[2001:db8::7]:443")),
        ("KAFKASINGLE_CREATE_TOPICS", None),
        ("SQS_ADVERTISE", None),
    ] {
        let found = variable(&desired, &format!("MILLRACE_{name}"));
        assert_eq!(found.as_deref(), value, "{name}");
    }
    let names = [
        desired.key.certificate_names("orders-1"),
        desired.further_hosts("orders-1"),
    ]
    .concat();
    for name in ["orders-1.orders-nodes.shop.svc", "2001:db8::7"] {
        assert!(names.iter().any(|it| it == name), "{names:?}");
    }
    let spec = json!({ "listeners": { "kafkasingle": { "port": 9094 } } });
    let refused = crate::support::try_validated(&with_spec(spec), claimless()).unwrap_err();
    assert!(refused.to_string().contains("needs advertisedHost"));
}

#[test]
fn status_says_where_each_listener_is_and_warns_if_its_tls_cannot_work() {
    let enforcing = |tls: Value| {
        let listeners = json!({
            "sqs": { "port": 80 },
            "kafkasingle": { "port": 9094, "advertisedHost": "kafka.example" },
            "amqp": { "port": 5672 },
        });
        let spec = json!({ "auth": { "mode": "Enforce" }, "listeners": listeners, "tls": tls });
        validated(&with_spec(spec), claimless())
    };

    let listeners = status_of(&enforcing(json!({})), "0.3.0").listeners;
    let expected = json!([
        { "name": "sqs", "endpoint": "orders.shop.svc:80", "tlsRequired": false },
        { "name": "kafkasingle", "endpoint": "kafka.example:9094", "tlsRequired": true },
        { "name": "amqp", "endpoint": "orders.shop.svc:5672", "tlsRequired": true },
    ]);
    assert_eq!(json!(listeners), expected);
    for (tls, warning) in [
        (json!({}), None),
        (json!({ "nodes": "None", "secretName": "own" }), None),
        (
            json!({ "nodes": "None" }),
            Some(reasons::CERTIFICATE_MISSING),
        ),
    ] {
        assert_eq!(warning_of(&enforcing(tls), "0.3.0").as_deref(), warning);
    }
}

#[test]
fn listeners_and_tenancy_decide_where_clients_declare_and_which_namespaces_are_closed() {
    let selector = json!({ "from": "Selector", "selector": { "matchLabels": { "a": "b" } } });
    let all = json!({ "from": "All" });
    for (listener, tenancy, expected) in [
        ("sqs", json!({ "allowedNamespaces": all }), None),
        ("amqp", json!({}), Some("shop=10000,only")),
        ("kafka", json!({ "allowedNamespaces": all }), Some("10000")),
        (
            "kafka",
            json!({ "allowedNamespaces": selector }),
            Some("shop=10000,team=10000"),
        ),
        (
            "kafka",
            json!({ "allowedNamespaces": all, "clientObjects": { "max": 0 } }),
            Some("shop=0"),
        ),
        ("mqtt", json!({}), Some("shop=0,only")),
        ("mqtt", json!({ "allowedNamespaces": all }), None),
        (
            "mqtt",
            json!({ "allowedNamespaces": selector }),
            Some("shop=0,team=0"),
        ),
        (
            "mqtt",
            json!({ "clientObjects": { "max": 5, "namespaces": ["lab"] } }),
            Some("lab=5,shop=0,only"),
        ),
    ] {
        let spec = json!({ "listeners": { listener: { "port": 1 } }, "tenancy": tenancy });
        let references = References {
            tenants: ["team".to_owned()].into(),
            ..claimless()
        };
        let settings = validated(&with_spec(spec), references).live_settings;
        let quotas = settings.get("client_objects").map(String::as_str);
        assert_eq!(quotas, expected, "{listener} {tenancy}");
    }
}

#[test]
fn a_selector_closes_the_namespaces_whose_labels_are_known_not_to_fit() {
    let selector = json!({ "from": "Selector", "selector": { "matchLabels": { "a": "b" } } });
    let tenancy = json!({ "allowedNamespaces": selector });
    let spec = json!({ "listeners": { "amqp": { "port": 1 } }, "tenancy": tenancy });
    let references = References {
        tenants: ["team".to_owned()].into(),
        undecided: Some(["team".to_owned(), "unread".to_owned()].into()),
        ..claimless()
    };

    let settings = validated(&with_spec(spec), references).live_settings;

    assert_eq!(
        settings["client_objects"],
        "shop=10000,team=10000,unread=0,only"
    );
}
