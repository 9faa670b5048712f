//! Golden files of every object the operator builds for a cluster. A difference in a StatefulSet's
//! pod template restarts every broker when the operator is upgraded, so it has to be intended.
//!
//! `MILLRACE_WRITE_GOLDEN=1 cargo test -p millrace-operator` writes the files again.

use millrace_crds::{BrokerCluster, DEFAULT_NAMESPACE, check};
use millrace_operator::cluster::build::{self, Token};
use millrace_operator::cluster::desired::Desired;
use millrace_operator::cluster::facts::{References, Running};
use millrace_operator::cluster::object::{Kind, Object};
use serde_json::{Value, json};

use crate::support::{claimless, cluster, converged, golden, plan, validated, with_spec, yaml};

fn manifests(desired: &Desired) -> String {
    let token = Token::from_random([7; Token::BYTES]);
    let secret = build::control_secret(desired, &token);
    let objects = build::objects(desired)
        .into_iter()
        .map(|object| object.body);
    let secret = serde_json::to_value(secret).unwrap();
    std::iter::once(secret)
        .chain(objects)
        .map(|body| yaml(&body))
        .collect::<Vec<_>>()
        .join("---\n")
}

#[test]
fn a_cluster_of_defaults_is_built_as_in_its_golden_file() {
    let desired = validated(&cluster(), claimless());

    golden("cluster-defaults.yaml", &manifests(&desired));
}

/// A cluster with fields that version 0.3.0 had already.
fn every_field() -> BrokerCluster {
    with_spec(serde_json::json!({
        "replicas": 3,
        "image": "registry.example/millrace@sha256:abc",
        "imagePullPolicy": "Always",
        "imagePullSecrets": [{ "name": "registry" }],
        "storage": { "size": "1.5Gi", "storageClassName": "fast" },
        "resources": {
            "requests": { "cpu": "500m", "memory": "256Mi" },
            "limits": { "cpu": 2, "memory": "1Gi" },
        },
        "config": { "shards": 8 },
        "tls": { "secretName": "shop-tls" },
        "scheduling": {
            "nodeSelector": { "disk": "nvme" },
            "tolerations": [
                { "key": "brokers", "value": "only", "effect": "NoSchedule" },
                { "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 30 },
            ],
            "priorityClassName": "important",
            "spread": "Required",
            "affinity": {
                "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": {
                    "nodeSelectorTerms": [{ "matchExpressions": [
                        { "key": "pool", "operator": "In", "values": ["brokers"] },
                    ] }],
                } },
                "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [{
                    "labelSelector": { "matchLabels": { "app": "database" } },
                    "topologyKey": "kubernetes.io/hostname",
                }] },
            },
            "topologySpreadConstraints": [{
                "maxSkew": 1,
                "topologyKey": "topology.kubernetes.io/zone",
                "whenUnsatisfiable": "DoNotSchedule",
            }],
        },
        "pod": {
            "labels": { "team": "shop", "millrace.dev/cluster": "forged" },
            "annotations": { "note": "kept" },
            "env": [{ "name": "MILLRACE_LOG_FORMAT", "value": "json" }],
            "volumes": [{ "name": "authorities", "configMap": { "name": "company" } }],
            "volumeMounts": [{ "name": "authorities", "mountPath": "/etc/ssl/certs" }],
            "securityContext": { "runAsUser": 1_000_680_000, "fsGroup": 1_000_680_000 },
            "serviceAccountName": "brokers",
        },
        "service": {
            "type": "LoadBalancer",
            "annotations": { "example.com/internal": "true" },
            "loadBalancerSourceRanges": ["10.0.0.0/8"],
        },
        "shutdown": { "drainTimeout": "30s" },
        "networkPolicy": {
            "mode": "Managed",
            "clients": [
                { "podSelector": { "matchLabels": { "uses": "orders" } }, "namespaceSelector": {} },
                { "ipBlock": { "cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"] } },
            ],
            "metrics": [{ "namespaceSelector": { "matchLabels": { "team": "monitoring" } } }],
        },
    }))
}

#[test]
fn a_cluster_with_every_field_set_is_built_as_in_its_golden_file() {
    let desired = validated(&every_field(), claimless());

    golden("cluster-every-field.yaml", &manifests(&desired));
}

#[test]
fn the_longest_transaction_timeout_reaches_the_brokers() {
    let spec = serde_json::json!({ "config": { "maxTransactionTimeout": "24h" } });
    let built = manifests(&validated(&with_spec(spec), claimless()));

    assert!(
        built.contains("MILLRACE_MAX_TRANSACTION_TIMEOUT: 24h"),
        "{built}"
    );
}

#[test]
fn the_copy_rate_reaches_the_brokers() {
    let spec = serde_json::json!({ "config": { "copyMiBPerSecond": 200 } });
    let built = manifests(&validated(&with_spec(spec), claimless()));

    assert!(built.contains("MILLRACE_COPY_RATE: 200Mi"), "{built}");
}

/// The hashes are from the golden files of version 0.3.0. Never write them again.
#[test]
fn an_upgrade_of_the_operator_from_0_3_0_restarts_no_broker() {
    let released = [
        (cluster(), "bb3586d0091a8283"),
        (every_field(), "c3d0ce98e1d94bf5"),
    ];
    for (mut cluster, hash) in released {
        let before = validated(&cluster, claimless());
        let mut observed = converged(&before);
        for pod in &mut observed.pods {
            pod.template_hash = Some(hash.to_owned());
        }
        for claim in &mut observed.claims {
            (claim.volume.asked, claim.volume.given) = (before.disk.bytes, before.disk.bytes);
        }
        cluster.status.clone_from(&observed.status);
        let references = References {
            default_image: "millrace:newer".to_owned(),
            shards_setting: Some(before.shards),
            running: Some(Running {
                image: before.image.name,
                resources: before.resources.unwrap_or_default(),
                tells_volume: true,
                tells_zone: true,
                mounts_access: true,
            }),
            ..claimless()
        };

        let plan = plan(&validated(&cluster, references), &observed);

        assert_eq!((plan.steps, plan.waiting), (Vec::new(), None));
    }
}

/// If the operator applied a field that the API server drops, it would find a difference and apply
/// the field again, without end.
#[test]
fn a_pod_asks_for_no_field_that_the_api_server_drops() {
    let claim = json!({ "claimName": "a", "readOnly": false });
    let pod = json!({
        "volumes": [{ "name": "a", "persistentVolumeClaim": claim }],
        "volumeMounts": [{ "name": "a", "mountPath": "/a", "readOnly": false }],
    });
    let desired = validated(&with_spec(json!({ "pod": pod })), claimless());
    let objects = build::objects(&desired);
    let is_set = |object: &&Object| object.kind == Kind::StatefulSet;
    let set = &objects.iter().find(is_set).unwrap().body;

    assert!(!set.to_string().contains("\"readOnly\":false"), "{set}");
}

/// The schema of BrokerCluster forbids the names that the operator itself uses in the pod.
/// Otherwise, an item of the spec could replace one of the operator, or make the pod invalid.
#[test]
fn nothing_of_a_cluster_can_take_the_place_of_what_the_operator_sets() {
    let desired = validated(
        &with_spec(json!({
            "tls": { "secretName": "a" },
            "storage": { "reserve": "64Mi" },
            "listeners": { "sqs": { "port": 9324 } },
        })),
        claimless(),
    );
    let objects = build::objects(&desired);
    let body = |kind: Kind| {
        &objects
            .iter()
            .find(|object| object.kind == kind)
            .unwrap()
            .body
    };
    let pod = &body(Kind::StatefulSet)["spec"]["template"]["spec"];
    let names = |list: &Value, name: &str| -> Vec<String> {
        let items = list.as_array().unwrap().iter();
        items
            .map(|item| item[name].as_str().unwrap().to_owned())
            .collect()
    };
    let broker = &pod["containers"][0];
    let mut variables = names(&broker["env"], "name");
    variables.extend(desired.settings.keys().cloned());
    let mut volumes = names(&pod["volumes"], "name");
    volumes.push("data".to_owned());
    let mut paths = names(&broker["volumeMounts"], "mountPath");
    paths.extend(
        [
            "/etc",
            "/data/journal",
            "/millrace",
            "/etc/millrace",
            "/a/../data",
        ]
        .map(str::to_owned),
    );

    let variables = variables
        .into_iter()
        .map(|name| json!({ "env": [{ "name": name }] }));
    let volumes = volumes
        .into_iter()
        .map(|name| json!({ "volumes": [{ "name": name, "emptyDir": {} }] }));
    let mounts = paths.into_iter().map(|path| {
        json!({
            "volumes": [{ "name": "a", "emptyDir": {} }],
            "volumeMounts": [{ "name": "a", "mountPath": path }],
        })
    });
    for pod in variables.chain(volumes).chain(mounts) {
        let cluster = json!({
            "apiVersion": "millrace.dev/v1alpha1",
            "kind": "BrokerCluster",
            "metadata": { "name": "a" },
            "spec": { "pod": pod },
        });
        let report = check(&cluster.to_string(), DEFAULT_NAMESPACE);
        assert_eq!(report.errors.len(), 1, "{pod} was taken, or: {report}");
    }
}
