//! Tests that access changes while the rest of a cluster does not.

use serde_json::Value;

use super::*;

const STOLEN: &str = "system:serviceaccount:shop:stolen";
const CONFIG: &str = "/api/v1/namespaces/shop/configmaps/main-config";

/// Denies a credential and sets `Enforce`, along with other changes. Returns the last access file
/// that was written, and the paths of all writes.
async fn denied_with(mut spec: Value, prepare: impl FnOnce(&FakeApi)) -> (Value, Vec<String>) {
    let mut changed = cluster();
    let api = three_pods(&changed["status"]);
    spec["auth"] = json!({ "mode": "Enforce", "deny": [STOLEN] });
    changed["spec"] = spec;
    api.has(CLUSTER, changed);
    prepare(&api);
    let _either = with_brokers(&api, &Arc::new(Empty::default())).await;
    let writes = api.asked(&Method::PATCH);
    let file = writes.iter().rfind(|it| it.path == CONFIG);
    let file = file.and_then(|it| it.body["data"]["access"].as_str());
    let file = serde_json::from_str(file.unwrap_or("null")).unwrap();
    (file, writes.into_iter().map(|it| it.path).collect())
}

#[tokio::test]
async fn an_invalid_field_holds_back_everything_but_access() {
    for spec in [
        json!({ "listeners": { "amqp": { "port": 1 }, "mqtt": { "port": 1 } } }),
        json!({ "tenancy": { "quotas": { "default": { "bytes": "much" } } } }),
    ] {
        let (file, paths) = denied_with(spec, |_| {}).await;

        assert_eq!(
            json!([file["deny"], file["mode"], file["quotas"]]),
            json!([[STOLEN], "Enforce", null])
        );
        let names: Vec<&str> = paths
            .iter()
            .filter_map(|it| it.rsplit('/').next())
            .collect();
        assert_eq!(
            names,
            ["main-config", "main-0", "main-1", "main-2", "status"]
        );
    }
}

#[tokio::test]
async fn a_paused_or_unreadable_cluster_gets_only_the_additions_to_deny() {
    for spec in [
        json!({ "reconcile": "Paused" }),
        json!({ "reconcile": "DryRun" }),
        json!({ "replicas": "many" }),
    ] {
        let (file, _) = denied_with(spec, |_| {}).await;

        assert_eq!(
            json!([file["deny"], file["mode"]]),
            json!([[STOLEN], "Open"])
        );
    }
}

#[tokio::test]
async fn a_name_that_is_taken_holds_back_access_only_if_it_is_that_of_the_settings() {
    let foreign = json!({ "metadata": {}, "data": { "access": r#"{"mode":"Open"}"# } });
    for (path, expected) in [(SERVICE, json!([STOLEN])), (CONFIG, Value::Null)] {
        let (file, _) = denied_with(json!({}), |api| {
            api.answer(Method::GET, path, 200, foreign.clone());
        })
        .await;

        assert_eq!(file["deny"], expected);
    }
}
