//! Tests against a fake API server and fake brokers. Each reconciliation has a new context, as
//! after a restart of the operator.

use axum::http::Method;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::jiff::SignedDuration;
use kube::runtime::watcher::Event;
use millrace_crds::BACKUP_REQUEST;
use millrace_proto::v1::{BackupRun, BackupSeries, StartBackupRequest};
use serde_json::Value;

use super::*;
use crate::fakes::{Api as FakeApi, FakeBackups, cluster, context};
use crate::scope::Scope;

const BACKUP: &str = "/apis/millrace.dev/v1alpha1/namespaces/shop/brokerbackups/hourly";
const SECRETS: &str = "/api/v1/namespaces/shop/secrets";
/// Due once a year, so that no test meets a time of it by chance.
const YEARLY: &str = "17 3 9 8 *";
const DAY: i64 = 86_400;

/// The BrokerBackup `hourly` of a cluster of three, of which `main-1` leads least.
struct Scene {
    api: FakeApi,
    brokers: Arc<FakeBackups>,
    cluster: Value,
    backup: Value,
}

fn ago(seconds: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_secs(seconds)
}

impl Scene {
    fn new(schedule: Option<&str>) -> Self {
        let api = FakeApi::default();
        let token = json!({ "metadata": {}, "data": { "token": "c2VjcmV0" } });
        api.has(&format!("{SECRETS}/main-control"), token);
        let pod = |n: u8| {
            let ready = json!([{ "type": "Ready", "status": "True" }]);
            json!({
                "metadata": { "name": format!("main-{n}") },
                "status": { "podIP": format!("127.0.0.{}", n + 1), "conditions": ready },
            })
        };
        let pods = json!({ "metadata": {}, "items": [pod(0), pod(1), pod(2)] });
        api.has("/api/v1/namespaces/shop/pods", pods);
        let node =
            |pod, leads| json!({ "pod": pod, "ready": true, "state": "Serving", "leads": leads });
        let mut cluster = cluster();
        cluster["status"]["nodes"] =
            json!([node("main-0", 3), node("main-1", 0), node("main-2", 2)]);
        cluster["status"]["featureLevel"] = json!(4);
        let backup = json!({
            "apiVersion": "millrace.dev/v1alpha1", "kind": "BrokerBackup",
            "metadata": {
                "namespace": "shop", "name": "hourly", "uid": "uid-1", "generation": 1,
                "creationTimestamp": "2020-01-01T00:00:00Z",
            },
            "spec": {
                "cluster": { "name": "main" }, "schedule": schedule, "keep": { "last": 3 },
                "maxBytesPerSecond": "1Mi", "to": { "url": "s3://b/main", "secretName": "s3" },
            },
        });
        let scene = Self {
            api,
            brokers: Arc::default(),
            cluster,
            backup,
        };
        scene.has_key(FakeBackups::SECRET_KEY);
        scene
    }

    /// A scene whose first backup was taken at this time.
    async fn backed_up(schedule: Option<&str>, at: Timestamp) -> Self {
        let mut scene = Self::new(schedule);
        scene.reconcile().await;
        scene.brokers.book().end(at, None);
        scene
    }

    fn has_key(&self, key: &str) {
        let data = json!({
            "AWS_ACCESS_KEY_ID": STANDARD.encode("me"),
            "AWS_SECRET_ACCESS_KEY": STANDARD.encode(key),
        });
        let version = key.len().to_string();
        let secret = json!({ "metadata": { "resourceVersion": version }, "data": data });
        self.api.has(&format!("{SECRETS}/s3"), secret);
    }

    fn context(&self) -> Arc<Context> {
        let (stores, mut writers) = crate::watches::stores(Scope::All);
        let cluster = serde_json::from_value(self.cluster.clone()).unwrap();
        writers.clusters.apply_watcher_event(&Event::Apply(cluster));
        Arc::new(Context {
            stores,
            backups: self.brokers.clone(),
            ..context(&self.api, 1, &[]).0
        })
    }

    /// Returns status and reason of `Ready`.
    async fn reconcile(&mut self) -> String {
        self.api.has(BACKUP, self.backup.clone());
        let before = self.writes().len();
        let cached = Arc::new(serde_json::from_value(self.backup.clone()).unwrap());
        reconcile(cached, self.context()).await.unwrap();
        if let Some(written) = self.writes().get(before) {
            self.backup["status"] = written["status"].clone();
        }
        let ready = &self.backup["status"]["conditions"][0];
        let text = |field: &str| ready[field].as_str().unwrap_or_default();
        format!("{} {}", text("status"), text("reason"))
    }

    fn writes(&self) -> Vec<Value> {
        let all = self.api.asked(&Method::PATCH).into_iter();
        let own = all.filter(|asked| asked.path.starts_with(BACKUP));
        own.map(|asked| asked.body).collect()
    }

    fn message(&self) -> &str {
        let message = &self.backup["status"]["conditions"][0]["message"];
        message.as_str().unwrap()
    }

    fn orders(&self) -> Vec<(IpAddr, StartBackupRequest)> {
        self.brokers.book().orders.clone()
    }

    fn events(&self) -> Vec<Value> {
        let events = self.api.asked(&Method::POST).into_iter();
        events.map(|asked| asked.body["reason"].clone()).collect()
    }
}

#[tokio::test]
async fn the_broker_that_leads_least_takes_the_first_backup_and_status_tells_its_moment() {
    let mut scene = Scene::new(Some(YEARLY));

    assert_eq!(scene.reconcile().await, "False BackingUp");
    assert_eq!(scene.backup["status"]["summary"]["moment"], "never");
    let (at, order) = scene.orders().remove(0);
    assert_eq!(at, IpAddr::from([127, 0, 0, 2]));
    assert_eq!(order.series, "brokerbackup/hourly");
    assert_eq!((order.keep_last, order.bytes_per_second_max), (3, 1 << 20));

    let moment = Timestamp::from_second(ago(1).as_second()).unwrap();
    scene.brokers.book().end(moment, None);
    assert_eq!(scene.reconcile().await, "True BackedUp");
    let next = Timestamp::from_second(order.next_due.unwrap().seconds).unwrap();
    let columns = json!({ "moment": moment.to_string(), "sent": "3Mi", "next": next.to_string() });
    assert_eq!(scene.backup["status"]["summary"], columns);

    let writes = scene.writes().len();
    scene.reconcile().await;
    assert_eq!((scene.writes().len(), scene.orders().len()), (writes, 1));
    assert_eq!(scene.events(), ["BackedUp"]);
}

#[tokio::test]
async fn an_operator_that_lost_its_status_write_doubles_no_backup() {
    let mut scene = Scene::new(None);
    scene.reconcile().await;

    // A broker that lags does not know the run yet, and gets the same order.
    scene.backup["status"] = json!({});
    scene.brokers.book().status.running = None;
    scene.reconcile().await;
    assert_eq!(scene.orders()[0].1.order_id, scene.orders()[1].1.order_id);

    scene.backup["status"] = json!({});
    assert_eq!(scene.reconcile().await, "False BackingUp");
    scene.backup["status"] = json!({});
    scene.brokers.book().end(ago(0), None);
    assert_eq!(scene.reconcile().await, "True BackedUp");
    assert_eq!(scene.orders().len(), 2);
    assert_eq!(scene.backup["status"]["summary"]["next"], "none");
}

#[tokio::test]
async fn times_that_were_missed_are_made_up_once() {
    let mut scene = Scene::backed_up(Some(YEARLY), ago(1200 * DAY)).await;

    assert_eq!(scene.reconcile().await, "True BackingUp");
    scene.brokers.book().end(ago(0), None);

    assert_eq!(scene.reconcile().await, "True BackedUp");
    assert_eq!(scene.orders().len(), 2);
}

#[tokio::test]
async fn a_failure_is_tried_again_on_another_broker_after_a_pause_that_doubles() {
    let mut scene = Scene::new(None);
    scene.reconcile().await;

    scene.brokers.book().end(ago(20), Some("the disk is full"));
    assert_eq!(scene.reconcile().await, "False BackupFailed");
    let orders = scene.orders();
    assert_ne!(orders[0].0, orders[1].0);
    assert_ne!(orders[0].1.order_id, orders[1].1.order_id);

    let failed_at = ago(20);
    scene
        .brokers
        .book()
        .end(failed_at, Some("the disk is full"));
    assert_eq!(scene.reconcile().await, "False BackupFailed");
    assert_eq!(scene.orders().len(), 2);
    let retry = Timestamp::from_second(failed_at.as_second() + 30).unwrap();
    assert_eq!(scene.backup["status"]["nextAt"], retry.to_string());
    let expected = "attempt 2 failed: the disk is full; there is no backup yet";
    assert_eq!(scene.message(), expected);
}

#[tokio::test]
async fn a_wrong_key_is_named_without_its_value_and_a_mended_secret_is_used_at_once() {
    let mut scene = Scene::new(None);
    scene.has_key("mistaken-key");

    for _ in 0..2 {
        assert_eq!(scene.reconcile().await, "False BucketUnusable");
    }
    assert_eq!(scene.orders().len(), 1);
    let written = [Method::PATCH, Method::POST].map(|it| scene.api.asked(&it));
    assert!(!format!("{written:?}").contains("mistaken-key"));

    scene.has_key(FakeBackups::SECRET_KEY);
    scene.reconcile().await;
    scene.brokers.book().end(ago(0), None);
    assert_eq!(scene.reconcile().await, "True BackedUp");
}

#[tokio::test]
async fn a_secret_that_goes_wrong_is_noticed_before_the_next_backup() {
    let mut scene = Scene::backed_up(Some(YEARLY), ago(0)).await;
    scene.reconcile().await;
    assert_eq!(scene.brokers.book().checks, 0);

    for (key, ready, told) in [
        ("mistaken-key", "False BucketUnusable", "the key is refused"),
        ("", "False SecretUnusable", "key AWS_SECRET_ACCESS_KEY"),
        ("right-key\n", "False SecretUnusable", "line break"),
        ("right-key", "True BackedUp", "has everything before"),
    ] {
        scene.has_key(key);
        assert_eq!(scene.reconcile().await, ready);
        assert!(scene.message().contains(told), "{}", scene.message());
    }
    assert_eq!(scene.orders().len(), 1);
}

#[tokio::test]
async fn what_is_wrong_with_the_spec_is_named_and_nothing_is_ordered() {
    let directory = json!({ "url": "file:///data" });
    let lost = json!({ "url": "s3://b", "secretName": "lost" });
    for (field, value, reason, told) in [
        ("schedule", json!("0 2 30 2 *"), "Invalid", "never comes"),
        ("timeZone", json!("Mars/Olympus"), "Invalid", "Mars/Olympus"),
        ("timeout", json!(7), "Invalid", "integer `7`"),
        ("to", directory, "Invalid", "spec.to.url"),
        ("to", lost, "SecretUnusable", "no Secret lost"),
        ("cluster", json!({ "name": "b" }), "ClusterNotFound", "r b"),
    ] {
        let mut scene = Scene::new(Some(YEARLY));
        scene.backup["spec"][field] = value;

        assert_eq!(scene.reconcile().await, format!("False {reason}"));
        assert!(scene.message().contains(told), "{}", scene.message());
        assert!(scene.orders().is_empty());
    }
}

#[tokio::test]
async fn a_suspended_resource_takes_one_backup_for_each_request_and_no_other() {
    let mut scene = Scene::backed_up(Some(YEARLY), ago(1200 * DAY)).await;
    scene.backup["spec"]["suspend"] = json!(true);
    assert_eq!(scene.reconcile().await, "True Suspended");

    scene.backup["metadata"]["annotations"] = json!({ BACKUP_REQUEST: "a" });
    assert_eq!(scene.reconcile().await, "True BackingUp");
    // This request comes after the moment of the backup that runs.
    scene.backup["metadata"]["annotations"] = json!({ BACKUP_REQUEST: "b" });
    scene.brokers.book().end(ago(1), None);
    assert_eq!(scene.reconcile().await, "True BackingUp");
    scene.brokers.book().end(ago(0), None);

    assert_eq!(scene.reconcile().await, "True Suspended");
    assert_eq!(scene.backup["status"]["lastRequest"], "b");
    assert_eq!(scene.orders().len(), 3);
}

#[tokio::test]
async fn no_order_goes_to_a_cluster_that_restores_is_held_is_busy_or_has_another_operator() {
    let mut scene = Scene::new(None);
    scene.cluster["status"]["operator"] = json!("other/millrace");
    assert_eq!(scene.reconcile().await, " ");

    scene.cluster = cluster();
    scene.cluster["status"]["restore"] = json!({ "state": "Restoring" });
    assert_eq!(scene.reconcile().await, "False Restoring");

    scene.cluster = cluster();
    scene.brokers.book().status.held = true;
    assert_eq!(scene.reconcile().await, "False Held");

    scene.brokers.book().status.held = false;
    scene.brokers.book().status.running = Some(BackupRun::default());
    assert_eq!(scene.reconcile().await, "False BackupWaiting");
    assert!(scene.orders().is_empty());
}

#[tokio::test]
async fn backups_of_an_earlier_cluster_or_resource_of_the_name_do_not_count() {
    let mut scene = Scene::backed_up(Some(YEARLY), ago(0)).await;
    assert_eq!(scene.reconcile().await, "True BackedUp");
    scene.cluster["status"]["clusterID"] = json!("id1");
    scene.brokers.book().status.series.clear();
    assert_eq!(scene.reconcile().await, "False BackingUp");

    let mut scene = Scene::backed_up(None, ago(0)).await;
    scene.backup["metadata"]["uid"] = json!("uid-2");
    scene.backup["status"] = json!({});
    assert_eq!(scene.reconcile().await, "False BackingUp");
}

#[tokio::test]
async fn only_the_series_of_deleted_resources_are_forgotten() {
    let scene = Scene::new(None);
    scene.api.has(BACKUP, scene.backup.clone());
    let names = ["brokerbackup/gone", "brokerbackup/hourly", "default"];
    let series = names.map(|name| BackupSeries {
        name: name.to_owned(),
        ..BackupSeries::default()
    });
    scene.brokers.book().status.series = series.to_vec();
    let cluster = Arc::new(serde_json::from_value(scene.cluster.clone()).unwrap());

    sweep(cluster, scene.context()).await.unwrap();

    assert_eq!(scene.brokers.book().status.series, series[1..]);
}
