//! Tests what a spec adds to pods, Services and claims.

use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::Step;
use millrace_operator::labels;
use serde_json::{Value, json};

use crate::support::{claimless, converged, plan, validated, with_spec, words};

fn desired(spec: Value) -> Desired {
    validated(&with_spec(spec), claimless())
}

fn built(kind: Kind, spec: Value) -> Value {
    converged(&desired(spec)).objects[&(kind, "orders".to_owned())].clone()
}

#[test]
fn additions_reach_the_pod_with_restricted_privileges_and_below_the_operators_settings() {
    let pod = json!({
        "sidecars": [{ "name": "logs", "image": "a:1" }],
        "initContainers": [{ "name": "first", "image": "a:1" }],
        "envFrom": [{ "secretRef": { "name": "proxy" } }],
        "dnsConfig": { "searches": ["example.com"] },
        "hostAliases": [{ "ip": "192.0.2.1", "hostnames": ["bucket"] }],
        "runtimeClassName": "gvisor",
        "schedulerName": "other",
    });
    let set = built(
        Kind::StatefulSet,
        json!({ "pod": pod, "tls": { "grpc": "Required" } }),
    );

    let spec = &set["spec"]["template"]["spec"];
    for field in [
        "dnsConfig",
        "hostAliases",
        "runtimeClassName",
        "schedulerName",
    ] {
        assert_eq!(spec[field], pod[field]);
    }
    let broker = &spec["containers"][0];
    let security = &broker["securityContext"];
    let expected = json!([
        { "name": "first", "image": "a:1", "securityContext": security },
        { "name": "logs", "image": "a:1", "securityContext": security, "restartPolicy": "Always" },
    ]);
    assert_eq!(spec["initContainers"], expected);
    assert_eq!(
        broker["envFrom"][1]["configMapRef"]["name"],
        "orders-config"
    );
    let tls = json!({ "name": "MILLRACE_GRPC_TLS", "value": "required" });
    assert!(broker["env"].as_array().unwrap().contains(&tls));
}

#[test]
fn a_service_has_a_class_only_as_a_load_balancer_and_keeps_the_operators_labels() {
    for (type_, class) in [("LoadBalancer", json!("a/b")), ("NodePort", Value::Null)] {
        let given = json!({ "team": "shop", labels::CLUSTER: "forged" });
        let service = json!({ "type": type_, "loadBalancerClass": "a/b", "labels": given });

        let service = built(Kind::Service, json!({ "service": service }));

        assert_eq!(service["spec"]["loadBalancerClass"], class);
        let found = &service["metadata"]["labels"];
        assert_eq!(
            [&found["team"], &found[labels::CLUSTER]],
            ["shop", "orders"]
        );
    }
}

#[test]
fn every_object_gets_the_labels_of_the_cluster_but_keeps_the_operators() {
    let desired = desired(json!({
        "labels": { "team": "shop", labels::CLUSTER: "forged" },
        "networkPolicy": { "mode": "Managed" },
        "listeners": { "mqtt": { "port": 1, "service": {} } },
    }));
    let built = millrace_operator::cluster::build::objects(&desired);
    let set = &built.last().unwrap().body["spec"];
    let templates = [&set["template"], &set["volumeClaimTemplates"][0]];
    for object in built.iter().map(|it| &it.body).chain(templates) {
        let found = &object["metadata"]["labels"];
        assert!(found["team"] == "shop" && found[labels::CLUSTER] == "orders");
    }

    let mut observed = converged(&desired);
    observed.claims[0].labels.clone_from(&desired.labels);
    observed.unlabelled_secrets = vec!["orders-control".to_owned()];
    let patch = json!({ "metadata": { "labels": { "team": "shop" } } });
    let expected = Step::AmendSecret("orders-control".to_owned(), patch);
    assert_eq!(plan(&desired, &observed).steps, [expected]);
}

#[test]
fn an_existing_claim_gets_the_guards_against_pruning_and_what_the_spec_adds() {
    let desired = desired(json!({ "storage": {
        "labels": { "team": "shop" },
        "annotations": { labels::NODE_ID: "forged" },
        "volumeAttributesClassName": "fast",
    } }));
    let mut observed = converged(&desired);
    let guards = labels::missing_prune_guards(&kube::api::ObjectMeta::default());
    observed.claims[0].missing_guards.clone_from(&guards);

    let patches = [
        json!({ "metadata": { "labels": { "team": "shop" }, "annotations": guards } }),
        json!({ "spec": { "volumeAttributesClassName": "fast" } }),
    ];
    let expected = patches.map(|it| Step::AmendClaim("data-orders-0".to_owned(), it));
    assert_eq!(plan(&desired, &observed).steps, expected);

    let claim = &mut observed.claims[0];
    (claim.labels, claim.annotations) = (desired.disk.labels.clone(), guards);
    claim.attributes_class = Some("fast".to_owned());
    assert_eq!(plan(&desired, &observed).steps, []);
}

#[test]
fn removing_a_label_of_the_claims_makes_the_stateful_set_anew() {
    let observed = converged(&desired(json!({ "storage": { "labels": { "a": "b" } } })));

    assert_eq!(
        words(&plan(&desired(json!({})), &observed)),
        ["remake StatefulSet orders"]
    );
}
