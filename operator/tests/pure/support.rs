//! Builders of inputs for the tests, and the comparison with golden files.

use std::path::PathBuf;

use k8s_openapi::jiff::Timestamp;
use millrace_crds::{BrokerCluster, Size};
use millrace_operator::cluster::build;
use millrace_operator::cluster::desired::{ClusterId, Desired};
use millrace_operator::cluster::facts::{
    Claim, Leader, Node, Observed, Pod, References, Said, Shard, TokenKeys, TokenState, View,
    Volume,
};
use millrace_operator::cluster::object::Kind;
use millrace_operator::cluster::plan::{Plan, Record, Step};
use millrace_operator::cluster::validate::{Invalid, validate};
use serde_json::{Value, json};

pub(crate) const UID: &str = "11111111-2222-3333-4444-555555555555";
pub(crate) const FRESH_ID: &str = "fresh0fresh0";
pub(crate) const DEFAULT_IMAGE: &str = "docker.io/millrace/millrace:0.2.0";

/// A BrokerCluster `shop/orders` with nothing in its spec.
pub(crate) fn cluster() -> BrokerCluster {
    with_spec(json!({}))
}

/// A BrokerCluster `shop/orders` with this spec.
pub(crate) fn with_spec(spec: Value) -> BrokerCluster {
    let object = json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": "BrokerCluster",
        "metadata": { "namespace": "shop", "name": "orders", "uid": UID, "generation": 1 },
        "spec": spec,
    });
    serde_json::from_value(object).unwrap()
}

/// References of a new cluster: no claims, no StatefulSet and no pods.
pub(crate) fn claimless() -> References {
    References {
        claims: Vec::new(),
        stateful_set_id: None,
        running: None,
        shards_setting: None,
        fresh_id: ClusterId::parse(FRESH_ID).unwrap(),
        default_image: DEFAULT_IMAGE.to_owned(),
        keys: TokenKeys::default(),
        client_authorities: Vec::new(),
        tenants: [].into(),
        undecided: None,
        platform: Default::default(),
        restore_secret: Default::default(),
    }
}

/// The claim of the first pod, which belongs to no node yet.
pub(crate) fn claim(id: Option<&str>) -> Claim {
    Claim {
        name: "data-orders-0".to_owned(),
        cluster_id: id.map(str::to_owned),
        ..Claim::default()
    }
}

/// The claim of a pod whose node belongs to a cluster.
pub(crate) fn claim_of(ordinal: u32, cluster_id: &str) -> Claim {
    Claim {
        name: format!("data-orders-{ordinal}"),
        ordinal,
        cluster_id: Some(cluster_id.to_owned()),
        node_id: Some(node(ordinal)),
        uid: format!("claim-{ordinal}"),
        ..Claim::default()
    }
}

/// A volume that has the requested size, in gibibytes.
pub(crate) fn volume(gi: u64) -> Volume {
    Volume {
        asked: gi << 30,
        given: gi << 30,
        version: "1".to_owned(),
        ..Volume::default()
    }
}

/// Id of the node whose disk the pod with this ordinal has.
pub(crate) fn node(ordinal: u32) -> String {
    format!("node-{ordinal}")
}

pub(crate) fn validated(cluster: &BrokerCluster, references: References) -> Desired {
    try_validated(cluster, references).unwrap()
}

pub(crate) fn try_validated(
    cluster: &BrokerCluster,
    references: References,
) -> Result<Desired, Invalid> {
    validate(cluster, references)
}

/// The observed state of a cluster that is exactly as declared.
pub(crate) fn converged(desired: &Desired) -> Observed {
    let objects = build::objects(desired).into_iter().map(|object| {
        let mut body = object.body;
        if object.kind == Kind::StatefulSet {
            body["metadata"]["generation"] = json!(3);
            body["status"] = json!({ "observedGeneration": 3 });
        }
        ((object.kind, object.name), body)
    });
    let id = desired.cluster_id.as_str();
    let status = millrace_crds::BrokerClusterStatus {
        cluster_id: Some(id.to_owned()),
        image: Some(desired.image.name.clone()),
        ..Default::default()
    };
    let (hash, ordinals) = (build::template_hash(desired), 0..desired.replicas);
    let brokers = ordinals
        .clone()
        .map(|ordinal| (desired.key.pod(ordinal), member(ordinal, id)));
    // Number of voters of the metadata shard, as the brokers choose it for one to nine nodes.
    let metadata = [1, 1, 3, 3, 5, 5, 5, 5, 5][desired.replicas as usize - 1];
    let shard = |number: u32| {
        let voters = match number {
            0 => metadata,
            _ => desired.replicas.min(desired.replication),
        };
        Shard {
            leader: Leader::Node(node(0)),
            voters: (0..voters).map(node).collect(),
            copies: voters,
            is_changing: false,
            has_own_replication: false,
        }
    };
    let nodes = ordinals.clone().map(|ordinal| {
        let seen = Node {
            version: "0.2.0".to_owned(),
            votes: 5,
            leads: u32::from(ordinal == 0) * 5,
            ..Node::default()
        };
        (node(ordinal), seen)
    });
    Observed {
        now: Timestamp::UNIX_EPOCH,
        objects: objects.collect(),
        token: TokenState::Present,
        pods: ordinals.clone().map(|it| pod_of(it, &hash)).collect(),
        claims: ordinals
            .map(|ordinal| Claim {
                volume: volume(desired.disk.bytes >> 30),
                ..claim_of(ordinal, id)
            })
            .collect(),
        brokers: brokers.collect(),
        view: Some(View {
            feature_level: 1,
            ordinary_shards: None,
            copying: None,
            nodes: nodes.collect(),
            shards: (0..=desired.shards)
                .map(|number| (number, shard(number)))
                .collect(),
        }),
        status: Some(status),
        ..Observed::default()
    }
}

/// A broker that belongs to a cluster.
pub(crate) fn member(ordinal: u32, cluster_id: &str) -> Said {
    Said::Member {
        node_id: node(ordinal),
        cluster_id: cluster_id.to_owned(),
        room: None,
        outdated: Vec::new(),
        applied: Default::default(),
    }
}

/// A broker whose disk is empty.
pub(crate) fn empty(ordinal: u32) -> Said {
    Said::Empty {
        node_id: node(ordinal),
    }
}

/// The first pod; it serves.
pub(crate) fn pod(template_hash: &str) -> Pod {
    pod_of(0, template_hash)
}

/// A pod that serves.
pub(crate) fn pod_of(ordinal: u32, template_hash: &str) -> Pod {
    Pod {
        name: format!("orders-{ordinal}"),
        uid: "pod-uid".to_owned(),
        created_at: None,
        template_hash: Some(template_hash.to_owned()),
        restarted_at: None,
        image: DEFAULT_IMAGE.to_owned(),
        leaving: false,
        ready: true,
        address: None,
        trouble: None,
        volume_id: Some(format!("claim-{ordinal}")),
        ..Pod::default()
    }
}

pub(crate) fn yaml(value: &Value) -> String {
    serde_saphyr::to_string(value).unwrap()
}

/// Compares with the golden file, or writes it when `MILLRACE_WRITE_GOLDEN` is set.
pub(crate) fn golden(name: &str, actual: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    if std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, actual).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        actual == expected,
        "{name} differs; if meant, run with MILLRACE_WRITE_GOLDEN=1 and look at the diff:\n{actual}"
    );
}

/// The plan without changes of the disruption budget, which would appear in almost every plan.
/// `budgets.rs` tests these.
pub(crate) fn plan(desired: &Desired, observed: &Observed) -> Plan {
    let mut plan = millrace_operator::cluster::plan::plan(desired, observed);
    let is_budget = |step: &Step| match step {
        Step::Apply(object) => object.kind == Kind::PodDisruptionBudget,
        _ => false,
    };
    plan.steps.retain(|step| !is_budget(step));
    plan
}

/// The steps as short words, in order.
pub(crate) fn words(plan: &Plan) -> Vec<String> {
    let word = |step: &Step| match step {
        Step::Record(Record::Pin { .. }) => "pin".to_owned(),
        Step::Record(Record::Founding(_)) => "record founding".to_owned(),
        Step::Record(Record::Founded) => "record founded".to_owned(),
        Step::Record(Record::Restart { .. }) => "record restart".to_owned(),
        Step::Record(Record::Emptying { pod, .. }) => format!("record emptying {pod}"),
        Step::Record(Record::Removing { pod, .. }) => format!("record removing {pod}"),
        Step::Record(Record::Replacing { pod, .. }) => format!("record replacing {pod}"),
        Step::Record(Record::Finished) => "record finished".to_owned(),
        Step::Record(Record::MovingTo(class)) => format!("record class {class:?}"),
        Step::Record(Record::MovingVolume { pod, .. }) => format!("record moving {pod}"),
        Step::Record(Record::Spreading(it)) => format!("record spreading {it:?}"),
        Step::CreateToken => "token".to_owned(),
        Step::Apply(object) => format!("{} {}", object.kind.name(), object.name),
        Step::Release { claim, .. } => format!("release {claim}"),
        Step::DeleteClaim { claim, uid } => format!("delete {claim} {uid}"),
        Step::Resize { claim, bytes, .. } => {
            format!("resize {claim} to {}", Size::of_bytes(*bytes).as_str())
        }
        Step::Remake { object, .. } => format!("remake {} {}", object.kind.name(), object.name),
        Step::AmendClaim(claim, _) => format!("amend {claim}"),
        Step::AmendSecret(name, _) => format!("amend {name}"),
        Step::Adopt { claim, .. } => format!("adopt {claim}"),
        Step::Bootstrap { pod, .. } => format!("bootstrap {pod}"),
        Step::Record(Record::Recovering { .. }) => "record recovering".to_owned(),
        Step::Record(Record::RecoveryAccepted { .. }) => "record accepted".to_owned(),
        Step::Record(Record::RecoveryOver { state, .. }) => format!("record {state}"),
        Step::TellVolume { pod, volume_id, .. } => format!("tell {pod} {volume_id}"),
        Step::Annotate {
            pod, key, value, ..
        } => format!("annotate {pod} {key}={value}"),
        Step::Refresh { pod, .. } => format!("refresh {pod}"),
        Step::Recover(Some(source)) => format!("recover {} {}", source.pod, source.node_id),
        Step::Recover(None) => "restore".to_owned(),
        Step::SetReplication(copies) => format!("replication {copies}"),
        Step::Record(Record::Replication(_)) => "record replication".to_owned(),
        Step::SetShards(shards) => format!("shards {shards}"),
        Step::BeginEmpty(host, shards) => format!("empty {shards:?} on {}", host.pod),
        Step::Record(Record::LossConfirmed { .. }) => "record loss".to_owned(),
        Step::Resume => "resume".to_owned(),
        Step::Steer { act, node_id } => format!("{} {node_id}", act.verb()),
        Step::Record(Record::Authority(authority)) => {
            let step = authority.step.as_deref().unwrap_or("authority");
            format!("record {step}")
        }
        Step::Delete { kind, name, uid } => format!("delete {} {name} {uid}", kind.name()),
        Step::CreateAuthority => "create authority".to_owned(),
        Step::DeleteAuthority { uid } => format!("delete authority {uid}"),
        Step::Certify { pod, node_id, .. } => match node_id {
            Some(node_id) => format!("certify {pod} {node_id}"),
            None => format!("tell {pod} the authorities"),
        },
        Step::RequireEncryption { pod, is_required } => match is_required {
            true => format!("require encryption {pod}"),
            false => format!("require nothing {pod}"),
        },
        Step::RestartPod { name, uid, .. } => format!("delete {name} {uid}"),
    };
    plan.steps.iter().map(word).collect()
}

/// What a plan without steps waits for.
pub(crate) fn waits_for(plan: &Plan) -> &'static str {
    assert_eq!(plan.steps, []);
    plan.waiting.as_ref().expect("it waits").reason
}
