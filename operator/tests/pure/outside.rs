//! What brokers learn after their pods were created: a zone, and an address for clients outside.

use millrace_operator::cluster::build::objects;
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{Machine, Observed, Platform, References, Running};
use millrace_operator::cluster::object::Kind;
use millrace_operator::reasons;
use serde_json::{Value, json};

use crate::listeners::warning_of;
use crate::support::{
    DEFAULT_IMAGE, claimless, cluster, converged, plan, try_validated, validated, with_spec, words,
};

fn spec(type_: &str, brokers: Value) -> Value {
    let service = json!({ "type": type_, "annotations": { "a": "all", "b": "all" } });
    let listener = json!({ "port": 9095, "service": service, "brokers": brokers });
    json!({ "replicas": 3, "auth": { "mode": "Open" }, "listeners": { "kafkanodes": listener } })
}

fn exposed(type_: &str, brokers: Value) -> Desired {
    validated(&with_spec(spec(type_, brokers)), claimless())
}

fn service(observed: &mut Observed, ordinal: u32) -> &mut Value {
    let place = (Kind::Service, format!("orders-{ordinal}-kafka"));
    observed.objects.get_mut(&place).unwrap()
}

fn told(ordinal: u32, address: &str) -> String {
    format!("annotate orders-{ordinal} millrace.dev/kafkanodes-advertise={address}")
}

fn pod_spec(desired: &Desired) -> Value {
    objects(desired).pop().unwrap().body["spec"]["template"]["spec"].clone()
}

#[test]
fn each_broker_advertises_its_load_balancer_once_that_has_an_address() {
    let own = json!({ "ordinal": 2, "advertisedHost": "c.example", "annotations": { "b": "own" } });
    let desired = exposed("LoadBalancer", json!([own]));
    let mut observed = converged(&desired);
    assert_eq!(
        words(&plan(&desired, &observed)),
        [told(2, "c.example:9095")]
    );
    assert_eq!(
        warning_of(&desired, "0.3.0").unwrap(),
        reasons::ADDRESS_PENDING
    );
    let last = service(&mut observed, 2);
    assert_eq!(
        last["spec"]["selector"]["statefulset.kubernetes.io/pod-name"],
        "orders-2"
    );
    let annotations = &last["metadata"]["annotations"];
    assert_eq!([&annotations["a"], &annotations["b"]], ["all", "own"]);

    observed.pods[2].advertised = [("kafkanodes", "c.example:9095".to_owned())].into();
    for (ordinal, ingress) in [
        (0, json!({ "hostname": "A.example" })),
        (1, json!({ "ip": "2001:db8::1" })),
    ] {
        service(&mut observed, ordinal)["status"] =
            json!({ "loadBalancer": { "ingress": [ingress] } });
    }

    let expected = [told(0, "a.example:9095"), told(1, "[2001:db8::1]:9095")];
    assert_eq!(words(&plan(&desired, &observed)), expected);
    assert_eq!(
        pod_spec(&desired),
        pod_spec(&exposed("NodePort", json!([])))
    );
}

#[test]
fn a_node_port_is_advertised_at_the_machine_and_the_zone_is_told_once() {
    let desired = exposed("NodePort", json!([{ "ordinal": 1, "nodePort": 30001 }]));
    let mut observed = converged(&desired);
    service(&mut observed, 0)["spec"]["ports"][0]["nodePort"] = json!(31234);
    for (pod, number) in observed.pods.iter_mut().zip(0..) {
        pod.machine = Some(format!("n{number}"));
        pod.machine_address = Some(format!("10.0.0.{number}"));
    }
    let machine = Machine {
        zone: "east".to_owned(),
        outside_host: Some("192.0.2.1".to_owned()),
    };
    observed.machines = [("n0".to_owned(), machine)].into();
    let addresses = [told(0, "192.0.2.1:31234"), told(1, "10.0.0.1:30001")];

    let steps = words(&plan(&desired, &observed));
    assert_eq!(steps[0], "annotate orders-0 millrace.dev/zone=east");
    assert_eq!(steps[1..], addresses);
    observed.pods[0].knows_zone = true;
    assert_eq!(words(&plan(&desired, &observed)), addresses);
}

#[test]
fn the_service_of_a_broker_goes_after_the_broker_or_with_the_listener() {
    let desired = exposed("NodePort", json!([]));
    let deleted = |desired: &Desired, observed: &Observed| {
        let steps = words(&plan(desired, observed));
        steps
            .iter()
            .filter(|it| it.starts_with("delete Service"))
            .count()
    };
    let (one, mut observed) = (desired.with_replicas(1), converged(&desired));
    assert_eq!(deleted(&one, &observed), 0);
    let mut without = desired;
    without.listeners.0.clear();
    assert_eq!(deleted(&without, &observed), 3);

    observed.claims.truncate(1);
    observed.brokers.retain(|pod, _| pod == "orders-0");
    assert_eq!(deleted(&one, &observed), 2);
}

#[test]
fn a_broker_has_its_settings_once() {
    let twice = spec("NodePort", json!([{ "ordinal": 1 }, { "ordinal": 1 }]));
    let refused = try_validated(&with_spec(twice), claimless()).unwrap_err();
    assert!(refused.to_string().ends_with("has the broker 1 twice"));
}

#[test]
fn running_brokers_get_the_file_with_their_zone_together_with_another_image() {
    let has_file = |image: &str| {
        let running = Some(Running {
            image: image.to_owned(),
            resources: Default::default(),
            tells_volume: true,
            tells_zone: false,
            mounts_access: true,
        });
        let desired = validated(
            &cluster(),
            References {
                running,
                ..claimless()
            },
        );
        pod_spec(&desired).to_string().contains("millrace.dev/zone")
    };
    assert!(!has_file(DEFAULT_IMAGE) && has_file("older"));
}

#[test]
fn pods_name_no_ids_where_the_platform_assigns_them() {
    let platform = Platform {
        domain: None,
        assigns_ids: true,
    };
    let pod = pod_spec(&validated(
        &cluster(),
        References {
            platform,
            ..claimless()
        },
    ));
    assert!(!pod.to_string().contains("65532"), "{pod}");
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
}
