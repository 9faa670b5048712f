//! Tests what the operator reads of Nodes and volumes.

use serde_json::Value;

use super::*;
use crate::cluster::facts::Claim;
use crate::cluster::placement;

const NODES: &str = "/api/v1/nodes";
const VOLUME: &str = "/api/v1/persistentvolumes/pv";

fn nodes(items: &Value) -> Value {
    json!({ "metadata": {}, "items": items })
}

/// A silent broker whose volume is pinned to the machine `a`, which does not exist.
fn stranded() -> (FakeApi, Desired, Observed) {
    let api = FakeApi::default();
    let pin = json!({ "key": labels::HOSTNAME, "operator": "In", "values": ["a"] });
    let required = json!({ "nodeSelectorTerms": [{ "matchExpressions": [pin] }] });
    let spec = json!({ "nodeAffinity": { "required": required } });
    api.has(VOLUME, json!({ "metadata": {}, "spec": spec }));
    api.has(NODES, nodes(&json!([])));
    let mut cluster = cluster();
    cluster["spec"]["replaceLostAfter"] = json!("1m");
    let desired = validate(&serde_json::from_value(cluster).unwrap(), no_references()).unwrap();
    let claim = Claim {
        uid: "claim".to_owned(),
        bound_to: Some("pv".to_owned()),
        ..Claim::default()
    };
    let observed = Observed {
        claims: vec![claim],
        ..Observed::default()
    };
    (api, desired, observed)
}

#[tokio::test]
async fn the_time_without_a_node_begins_again_when_it_was_back() {
    let (api, desired, mut observed) = stranded();
    let (context, _listeners) = context(&api, 1, &[]);
    let labelled = json!([{ "metadata": { "name": "a.example" } }]);
    for (second, items, expected) in [
        (10, json!([]), Some(10)),
        (20, json!([]), Some(10)),
        (30, labelled, None),
        (40, json!([]), Some(40)),
    ] {
        api.has(NODES, nodes(&items));
        observed.now = Timestamp::from_second(second).unwrap();

        let found = placement::read(&context, &desired, &observed).await;

        let since = found.unwrap().stranded.remove("claim").map(|it| it.since);
        assert_eq!(since.map(Timestamp::as_second), expected, "at {second}");
    }
}

#[tokio::test]
async fn a_node_that_may_not_be_read_is_not_taken_for_gone() {
    for path in [NODES, "/api/v1/nodes/a", VOLUME] {
        let (api, desired, observed) = stranded();
        api.answer(Method::GET, path, 403, failure(403, "Forbidden", "no"));
        let (context, _listeners) = context(&api, 1, &[]);

        let found = placement::read(&context, &desired, &observed).await;

        let found = found.unwrap();
        assert!(found.is_forbidden && found.stranded.is_empty(), "{path}");
    }
}

#[tokio::test]
async fn status_warns_that_replace_lost_after_lacks_its_rights() {
    let api = FakeApi::default();
    let mut cluster = cluster();
    cluster["spec"]["replaceLostAfter"] = json!("1m");
    api.has(CLUSTER, cluster);
    api.answer(Method::GET, NODES, 403, failure(403, "Forbidden", "no"));

    ready_after(&api).await.0.unwrap();

    let conditions = written(&api)["conditions"].to_string();
    assert!(conditions.contains("spec.replaceLostAfter has no effect"));
}
