//! Tests against a fake API server.

use axum::http::Method;

use super::*;
use crate::brokers::Brokers;
use crate::cluster::build;
use crate::cluster::desired::ClusterId;
use crate::cluster::facts::{References, TokenKeys};
use crate::fakes::{
    Api as FakeApi, CLUSTER_ID, Certifiable, Empty, Restored, US, cluster, context, failure,
};
use crate::labels;

mod access;
mod nodes;
mod refusals;

const CLUSTER: &str = "/apis/millrace.dev/v1alpha1/namespaces/shop/brokerclusters/main";
const SERVICE: &str = "/api/v1/namespaces/shop/services/main";

fn no_references() -> References {
    References {
        claims: Vec::new(),
        stateful_set_id: None,
        running: None,
        shards_setting: None,
        fresh_id: ClusterId::parse("unused").unwrap(),
        default_image: "millrace:1".to_owned(),
        keys: TokenKeys::default(),
        client_authorities: Vec::new(),
        tenants: [].into(),
        undecided: None,
        platform: Default::default(),
        restore_secret: Default::default(),
    }
}

/// Reconciles the cluster; returns reason and message of each `Ready` condition that was written.
async fn ready_after(api: &FakeApi) -> (Result<Action, ReconcileError>, Vec<(String, String)>) {
    let pods = serde_json::json!({ "metadata": {}, "items": [] });
    api.has("/api/v1/namespaces/shop/pods", pods);
    let (context, _listeners) = context(api, 1, &[]);
    let key = ClusterKey::new("shop", "main");
    let cached = context.stores.clusters.get(&key.object_ref()).unwrap();
    let result = reconcile(cached, Arc::new(context)).await;
    let written = api.asked(&Method::PATCH).into_iter();
    let statuses = written.filter(|asked| asked.path == format!("{CLUSTER}/status"));
    let ready = statuses.map(|asked| {
        let conditions = asked.body["status"]["conditions"]
            .as_array()
            .unwrap()
            .clone();
        let ready = conditions
            .into_iter()
            .find(|c| c["type"] == "Ready")
            .unwrap();
        let text = |field: &str| ready[field].as_str().unwrap().to_owned();
        (text("reason"), text("message"))
    });
    (result, ready.collect())
}

#[test]
fn disks_of_many_clusters_are_looked_at_less_often() {
    assert_eq!(disks_every(false, 1), FULL);
    assert_eq!(disks_every(false, 100), Duration::from_secs(150));
    assert_eq!(disks_every(false, 100_000), RESYNC);
    assert_eq!(disks_every(true, 100_000), FILLING);
}

#[tokio::test]
async fn status_says_what_failed_when_a_step_fails() {
    let api = FakeApi::default();
    api.has(CLUSTER, cluster());
    api.answer(
        Method::PATCH,
        SERVICE,
        503,
        failure(503, "Unavailable", "shutting down"),
    );

    let (result, ready) = ready_after(&api).await;

    assert!(result.is_err());
    let (reason, message) = ready.last().unwrap();
    assert_eq!(reason, reasons::API_FAILED);
    assert_eq!(message, "cannot apply Service main: shutting down");
}

#[tokio::test]
async fn what_is_wrong_with_an_object_is_told_also_when_merging_it_fails() {
    let api = FakeApi::default();
    api.has(CLUSTER, cluster());
    let invalid = failure(422, "Invalid", "a name must start with a letter");
    let absent = failure(404, "NotFound", "not found");
    api.answer(Method::PATCH, SERVICE, 404, absent);
    api.answer_first(Method::PATCH, SERVICE, 422, invalid);

    let (_, ready) = ready_after(&api).await;

    let (reason, message) = ready.last().unwrap();
    assert_eq!(reason, reasons::OBJECT_INVALID);
    assert!(
        message.contains("a name must start with a letter"),
        "{message}"
    );
}

#[tokio::test]
async fn status_says_what_failed_when_reading_fails() {
    let api = FakeApi::default();
    api.has(CLUSTER, cluster());
    api.answer(
        Method::GET,
        SERVICE,
        500,
        failure(500, "InternalError", "etcd is away"),
    );

    let (result, ready) = ready_after(&api).await;

    assert!(result.is_err());
    let (reason, message) = ready.last().unwrap();
    assert_eq!(reason, reasons::API_FAILED);
    assert!(message.ends_with("etcd is away"), "{message}");
}

#[tokio::test]
async fn a_cluster_that_cannot_be_read_gets_a_status_all_the_same() {
    let api = FakeApi::default();
    let mut broken = cluster();
    broken["spec"]["replicas"] = serde_json::json!("many");
    api.has(CLUSTER, broken);

    let (result, ready) = ready_after(&api).await;

    assert!(result.is_ok());
    assert_eq!(ready.last().unwrap().0, reasons::INVALID);
    let written = api.asked(&Method::PATCH).pop().unwrap();
    assert_eq!(written.body["status"]["image"], "millrace:1");
}

#[tokio::test]
async fn a_cluster_being_deleted_is_left_alone() {
    let api = FakeApi::default();
    let mut leaving = cluster();
    leaving["metadata"]["deletionTimestamp"] = serde_json::json!("2026-01-01T00:00:00Z");
    api.has(CLUSTER, leaving);

    let (result, _) = ready_after(&api).await;

    assert!(result.is_ok());
    assert_eq!(api.asked(&Method::PATCH), []);
    assert_eq!(api.asked(&Method::POST), []);
}

#[tokio::test]
async fn a_status_that_cannot_be_read_loses_neither_id_nor_image() {
    let api = FakeApi::default();
    let mut broken = cluster();
    broken["status"]["nodes"] = serde_json::json!("none");
    api.has(CLUSTER, broken);

    let (result, _) = ready_after(&api).await;

    assert!(result.is_ok());
    let written = api.asked(&Method::PATCH).pop().unwrap();
    assert_eq!(
        written.body["status"]["clusterID"],
        crate::fakes::CLUSTER_ID
    );
    assert_eq!(written.body["status"]["image"], "millrace:1");
}

#[tokio::test]
async fn a_status_that_was_not_taken_is_written_again() {
    let conflict = failure(409, "Conflict", "the object has been modified");
    let api = FakeApi::default();
    api.has(CLUSTER, cluster());
    let status = format!("{CLUSTER}/status");
    api.answer(Method::PATCH, &status, 409, conflict);

    let (result, _) = ready_after(&api).await;

    assert!(
        matches!(result, Err(ReconcileError::Status(_))),
        "{result:?}"
    );
}

#[tokio::test]
async fn nothing_is_made_while_the_id_could_not_be_written_down() {
    let api = FakeApi::default();
    let mut new = cluster();
    new["status"] = serde_json::json!({ "operator": US });
    api.has(CLUSTER, new);
    let conflict = failure(409, "Conflict", "the object has been modified");
    api.answer(Method::PATCH, &format!("{CLUSTER}/status"), 409, conflict);

    let (result, _) = ready_after(&api).await;

    assert!(
        matches!(result, Err(ReconcileError::Apply(_))),
        "{result:?}"
    );
    let made = api.asked(&Method::PATCH).into_iter();
    let made: Vec<String> = made.map(|asked| asked.path).collect();
    assert!(
        made.iter().all(|path| path.starts_with(CLUSTER)),
        "{made:?}"
    );
    assert_eq!(api.asked(&Method::POST), []);
}

#[tokio::test]
async fn a_new_cluster_is_taken_before_anything_is_made_and_only_as_it_was_read() {
    let api = FakeApi::default();
    let mut new = cluster();
    new["status"] = serde_json::json!({});
    new["metadata"]["resourceVersion"] = serde_json::json!("7");
    api.has(CLUSTER, new);

    ready_after(&api).await.0.unwrap();

    let first = api.asked(&Method::PATCH).remove(0);
    assert_eq!(first.path, format!("{CLUSTER}/status"));
    assert_eq!(first.body["status"]["operator"], US);
    assert_eq!(first.body["metadata"]["resourceVersion"], "7");
}

#[tokio::test]
async fn a_cluster_of_another_operator_gets_an_event_and_one_that_was_handed_over_nothing() {
    let api = FakeApi::default();
    let mut foreign = cluster();
    foreign["status"]["operator"] = serde_json::json!("other/millrace");
    api.has(CLUSTER, foreign);

    ready_after(&api).await.0.unwrap();

    assert_eq!(api.asked(&Method::PATCH), []);
    let events = api.asked(&Method::POST);
    assert_eq!(events.len(), 1);
    assert_eq!(events[0].body["reason"], reasons::OWNED_BY_ANOTHER);

    let api = FakeApi::default();
    let mut handed_over = cluster();
    let heir = serde_json::json!({ labels::OPERATOR: "other/millrace" });
    handed_over["metadata"]["annotations"] = heir;
    api.has(CLUSTER, handed_over);

    ready_after(&api).await.0.unwrap();

    assert_eq!(api.asked(&Method::PATCH), []);
    assert_eq!(api.asked(&Method::POST), []);
}

/// An API server with all objects of a cluster with three brokers. The pods have the addresses
/// 127.0.0.1 to 127.0.0.3.
fn three_pods(status: &serde_json::Value) -> FakeApi {
    let api = FakeApi::default();
    let mut three = cluster();
    three["spec"]["replicas"] = serde_json::json!(3);
    three["status"] = status.clone();
    let parsed: BrokerCluster = serde_json::from_value(three.clone()).unwrap();
    api.has(CLUSTER, three);
    let desired = validate(&parsed, no_references()).unwrap();
    for object in build::objects(&desired) {
        let resource = object.kind.api_resource();
        let prefix = match resource.group.as_str() {
            "" => "/api/v1".to_owned(),
            group => format!("/apis/{group}/{}", resource.version),
        };
        let path = format!(
            "{prefix}/namespaces/shop/{}/{}",
            resource.plural, object.name
        );
        api.has(&path, object.body);
    }
    let secret = serde_json::json!({ "metadata": {}, "data": { "token": "c2VjcmV0" } });
    api.has("/api/v1/namespaces/shop/secrets/main-control", secret);
    let hash = build::template_hash(&desired);
    let pod = |ordinal: u32| {
        let claim = serde_json::json!({ "metadata": {
            "name": format!("data-main-{ordinal}"), "uid": format!("claim-{ordinal}"),
            "annotations": { labels::CLUSTER_ID: CLUSTER_ID },
        } });
        let claims = "/api/v1/namespaces/shop/persistentvolumeclaims";
        api.has(&format!("{claims}/data-main-{ordinal}"), claim);
        serde_json::json!({
            "metadata": {
                "name": format!("main-{ordinal}"), "uid": format!("uid-{ordinal}"),
                "annotations": { labels::TEMPLATE_HASH: hash },
                "ownerReferences": [{
                    "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "main", "uid": "u",
                    "controller": true,
                }],
            },
            "status": { "podIP": format!("127.0.0.{}", ordinal + 1) },
        })
    };
    let pods: Vec<serde_json::Value> = (0..3).map(pod).collect();
    let pods = serde_json::json!({ "metadata": {}, "items": pods });
    api.has("/api/v1/namespaces/shop/pods", pods);
    api
}

#[tokio::test]
async fn a_cluster_without_pods_says_what_only_events_say() {
    let pinned = cluster()["status"].clone();
    let api = three_pods(&pinned);
    let event = serde_json::json!({
        "metadata": {}, "type": "Warning", "reason": "FailedCreate",
        "involvedObject": { "kind": "StatefulSet", "name": "main" },
        "message": "create Pod main-0 in StatefulSet main failed error: exceeded quota",
    });
    let events = serde_json::json!({ "metadata": {}, "items": [event] });
    api.has("/api/v1/namespaces/shop/events", events);

    let (result, ready) = ready_after(&api).await;

    assert!(result.is_ok(), "{result:?}");
    let (reason, message) = ready.last().unwrap();
    assert_eq!(reason, reasons::POD_NOT_CREATED);
    let expected = "Kubernetes does not create pod main-0: exceeded quota";
    assert_eq!(message, expected);
}

/// Reconciles the cluster once, with these brokers.
async fn with_brokers<B: Brokers + 'static>(
    api: &FakeApi,
    brokers: &Arc<B>,
) -> Result<Action, ReconcileError> {
    let (context, _listeners) = context(api, 1, &[]);
    let context = Context {
        brokers: Arc::<B>::clone(brokers),
        ..context
    };
    let key = ClusterKey::new("shop", "main");
    let cached = context.stores.clusters.get(&key.object_ref()).unwrap();
    reconcile(cached, Arc::new(context)).await
}

fn written(api: &FakeApi) -> serde_json::Value {
    let mut patches = api.asked(&Method::PATCH).into_iter().rev();
    let status = format!("{CLUSTER}/status");
    let last = patches.find(|asked| asked.path == status);
    last.unwrap().body["status"].clone()
}

#[tokio::test]
async fn no_broker_is_told_of_a_founding_that_could_not_be_written_down() {
    let pinned = cluster()["status"].clone();
    let api = three_pods(&pinned);
    let conflict = failure(409, "Conflict", "the object has been modified");
    api.answer(Method::PATCH, &format!("{CLUSTER}/status"), 409, conflict);
    let brokers = Arc::new(Empty::default());

    let result = with_brokers(&api, &brokers).await;

    assert!(
        matches!(result, Err(ReconcileError::Apply(_))),
        "{result:?}"
    );
    assert_eq!(brokers.told(), []);
}

#[tokio::test]
async fn a_broker_that_was_not_reached_is_told_the_same_by_the_next_operator() {
    let pinned = cluster()["status"].clone();
    let api = three_pods(&pinned);
    let brokers = Arc::new(Empty::default());
    brokers.is_deaf_after(1);

    let failed = with_brokers(&api, &brokers).await;
    assert!(
        matches!(failed, Err(ReconcileError::Apply(_))),
        "{failed:?}"
    );
    let recorded = written(&api);
    assert_eq!(
        recorded["founding"]["founders"].as_array().map(Vec::len),
        Some(3)
    );

    brokers.is_deaf_after(9);
    let again = with_brokers(&three_pods(&recorded), &brokers).await;
    assert!(again.is_ok(), "{again:?}");
    let told = brokers.told();
    assert_eq!(told.len(), 3);
    assert!(told.windows(2).all(|two| two[0].1 == two[1].1));

    let api = three_pods(&recorded);
    with_brokers(&api, &brokers).await.unwrap();
    let named = api.asked(&Method::PATCH).into_iter();
    let named = named.filter(|asked| asked.path.contains("persistentvolumeclaims"));
    let has = |key: &str| {
        named
            .clone()
            .filter(|it| it.body.to_string().contains(key))
            .count()
    };
    assert_eq!([labels::NODE_ID, "Prune=false"].map(has), [3, 3]);
    assert_eq!(brokers.told().len(), 3);
}

#[tokio::test]
async fn pods_are_told_their_claims_and_a_role_without_that_right_stops_nothing() {
    let pinned = cluster()["status"].clone();
    let api = three_pods(&pinned);
    let pods = "/api/v1/namespaces/shop/pods";
    let forbidden = failure(403, "Forbidden", "no right to pods");
    api.answer(Method::PATCH, &format!("{pods}/main-0"), 403, forbidden);
    let brokers = Arc::new(Empty::default());
    brokers.is_deaf_after(9);

    with_brokers(&api, &brokers).await.unwrap();

    let told = api.asked(&Method::PATCH).into_iter();
    let told = told.filter(|asked| asked.path.starts_with(pods));
    let told: Vec<serde_json::Value> = told.map(|asked| asked.body["metadata"].clone()).collect();
    let expected = [0, 1, 2].map(|ordinal| {
        let claim = format!("claim-{ordinal}");
        serde_json::json!({
            "uid": format!("uid-{ordinal}"), "annotations": { labels::VOLUME_ID: claim },
        })
    });
    assert_eq!(told, expected);
    assert_eq!(
        brokers.told().len(),
        3,
        "the cluster is founded all the same"
    );
}

/// An API server with a founded cluster of three brokers, and with this order in `spec.recover`.
fn with_order(order: &serde_json::Value) -> FakeApi {
    let mut founded = cluster();
    founded["spec"] = serde_json::json!({ "replicas": 3, "recover": order });
    founded["status"]["founding"] = serde_json::json!({
        "shards": 4, "replication": 3, "founders": [], "done": true,
    });
    let api = three_pods(&founded["status"]);
    api.has(CLUSTER, founded);
    api
}

#[tokio::test]
async fn a_recovery_waits_for_an_order_and_is_written_down_before_the_broker_gets_it() {
    let brokers = Arc::new(Restored::default());
    let api = with_order(&serde_json::Value::Null);
    with_brokers(&api, &brokers).await.unwrap();
    let status: BrokerClusterStatus = serde_json::from_value(written(&api)).unwrap();
    let ready = find(&status.conditions, condition::READY).unwrap();
    assert_eq!(ready.reason, reasons::RECOVERY_NEEDED);
    let (_, confirm) = ready.message.split_once("\"confirm\": \"").unwrap();
    let (confirm, _) = confirm.split_once('"').unwrap();
    let order = serde_json::json!({ "confirm": confirm });

    let api = with_order(&order);
    let conflict = failure(409, "Conflict", "the object has been modified");
    api.answer(Method::PATCH, &format!("{CLUSTER}/status"), 409, conflict);
    let failed = with_brokers(&api, &brokers).await;
    assert!(
        matches!(failed, Err(ReconcileError::Apply(_))),
        "{failed:?}"
    );
    assert_eq!(brokers.ordered(), []);

    let api = with_order(&order);
    with_brokers(&api, &brokers).await.unwrap();
    let any: std::net::IpAddr = "127.0.0.1".parse().unwrap();
    assert_eq!(brokers.ordered(), [(any, None)]);
    let status = written(&api);
    assert_eq!(status["operation"]["type"], "Recover");
    assert_eq!(status["recovery"]["state"], "Accepted");
    assert_eq!(status["recovery"]["confirm"], confirm);
}

#[tokio::test]
async fn only_the_broker_that_is_to_be_gone_on_from_gets_the_order() {
    let brokers = Arc::new(Restored::default());
    let api = with_order(&serde_json::Value::Null);
    with_brokers(&api, &brokers).await.unwrap();
    let asked = written(&api)["conditions"].to_string();
    let (_, confirm) = asked.split_once(r#"confirm\": \""#).unwrap();
    let order = serde_json::json!({ "from": "main-1", "confirm": confirm[..16] });

    with_brokers(&with_order(&order), &brokers).await.unwrap();

    let one: std::net::IpAddr = "127.0.0.2".parse().unwrap();
    let node = Some("node at 127.0.0.2".to_owned());
    assert_eq!(brokers.ordered(), [(one, node)]);
}

#[tokio::test]
async fn brokers_get_certificates_of_the_authority_that_is_in_the_secret() {
    const SECRETS: &str = "/api/v1/namespaces/shop/secrets";
    let api = with_order(&serde_json::Value::Null);
    let brokers = Arc::new(Certifiable::default());

    with_brokers(&api, &brokers).await.unwrap();
    assert_eq!(
        brokers.installed(),
        [],
        "the authority is kept before it signs"
    );
    let created = api.asked(&Method::POST).into_iter();
    let mut created = created.filter(|asked| asked.path == SECRETS);
    let mut secret = created.next().unwrap().body;
    assert_eq!(secret["metadata"]["name"], "main-authority");
    let owners = &secret["metadata"]["ownerReferences"];
    assert!(owners.is_null(), "it would go with the cluster: {owners}");

    secret["metadata"]["uid"] = serde_json::json!("authority-uid");
    api.has(&format!("{SECRETS}/main-authority"), secret);
    with_brokers(&api, &brokers).await.unwrap();

    let installed = brokers.installed();
    assert_eq!(installed.len(), 3);
    for (at, certificate, trusted) in &installed {
        assert_eq!(trusted.len(), 1, "{at}");
        assert!(certificate.as_ref().unwrap().is_signed_by(&trusted[0]));
    }
    let authority = &written(&api)["authority"];
    let fingerprint = installed[0].2[0].fingerprint_text();
    assert_eq!(authority["fingerprint"], fingerprint.as_str());
    let published = api.asked(&Method::PATCH).into_iter();
    let mut published = published.filter(|asked| asked.path.ends_with("/configmaps/main-ca"));
    let published = published.next().unwrap().body["data"]["ca.crt"].clone();
    assert_eq!(published, installed[0].2[0].pem().as_str());
}
