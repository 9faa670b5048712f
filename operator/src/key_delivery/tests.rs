//! Tests the rules for Secrets, and the controller against a fake API server and fake brokers.

use std::net::IpAddr;
use std::sync::Mutex;

use axum::http::Method;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::runtime::reflector::store::Writer;
use kube::runtime::watcher::Event;
use millrace_crds::FoundingStatus;
use millrace_crds::scram::ScramVerifier;
use serde_json::{Value, json};

use super::*;
use crate::access_keys::reduce;
use crate::access_keys::secret::{KEYS_MAX, NAMESPACE_KEYS_MAX};
use crate::brokers::facts::{Act, Answer, ClusterId, Question, Reply, Said, View};
use crate::brokers::{BrokerNeeds, Brokers, Ruling, Unanswered};
use crate::fakes::{self, Nobody, failure};
use crate::token::Token;
use crate::{hash, labels};

mod connections;

/// The secret in the examples of AWS.
const PASSWORD: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
const ACCOUNTS: &str = "/api/v1/namespaces/shop/serviceaccounts";

/// A Secret for the cluster `shop/main` and the ServiceAccount `partner`, as the cache has it.
fn secret(namespace: &str, name: &str, change: impl FnOnce(&mut Value)) -> Arc<Secret> {
    let mut secret = json!({
        "metadata": {
            "namespace": namespace, "name": name, "uid": format!("{namespace}-{name}"),
            "creationTimestamp": "2020-01-01T00:00:00Z",
            "labels": { labels::CREDENTIALS: "shop.main" },
            "annotations": { labels::SERVICE_ACCOUNT: "partner" },
        },
        "data": { "password": STANDARD.encode(format!("{PASSWORD}\n")) },
    });
    change(&mut secret);
    let mut secret = serde_json::from_value(secret).unwrap();
    reduce(&mut secret);
    Arc::new(secret)
}

fn with_data(name: &str, value: &str) -> Arc<Secret> {
    let value = STANDARD.encode(value);
    secret("shop", "key", |it| it["data"][name] = json!(value))
}

fn rules(namespaces: impl IntoIterator<Item = String>) -> KeyRules {
    let partner = |namespace| (namespace, BTreeSet::from(["partner".to_owned()]));
    KeyRules {
        accounts: namespaces.into_iter().map(partner).collect(),
    }
}

fn judged(secret: Arc<Secret>) -> Result<SigningKeys, Unusable> {
    let now = "2012-02-15T23:59:59Z".parse().unwrap();
    let mut verdicts = rules(["shop".to_owned()]).judge(vec![secret], now);
    verdicts.remove(0).1
}

#[test]
fn brokers_get_keys_from_yesterday_until_a_week_from_today_for_both_passwords() {
    let key = judged(secret("shop", "key", |_| {})).unwrap();

    assert_eq!((&*key.id, &*key.service_account), ("shop.key", "partner"));
    let dates: Vec<&str> = key.days.iter().map(|(date, _)| &**date).collect();
    assert_eq!(dates.len(), 9);
    assert_eq!([dates[0], dates[8]], ["20120214", "20120222"]);
    // By `printf 20120215 | openssl dgst -sha256 -hmac AWS4$PASSWORD`.
    let expected = "969fbb94feb542b71ede6f87fe4d5fa29c789342b0f407474670f0c2489e0a0d";
    assert_eq!(hash::hex(&key.days[1].1), expected);
    for (previous, days) in [("twenty-characters-00", 18), ("", 9)] {
        let key = judged(with_data("previous-password", previous)).unwrap();
        assert_eq!(key.days.len(), days);
    }
}

#[test]
fn a_secret_needs_a_good_password_and_a_service_account_of_its_own_namespace() {
    let naming = |account: &str| {
        let annotations = json!({ labels::SERVICE_ACCOUNT: account });
        secret("shop", "key", |it| {
            it["metadata"]["annotations"] = annotations;
        })
    };
    let unnamed = secret("shop", "key", |it| {
        it["metadata"]["annotations"] = json!({});
    });
    let bad = || Unusable::Password("password");
    for (secret, expected) in [
        (secret("other", "key", |_| {}), Unusable::Namespace),
        (unnamed, Unusable::Unnamed),
        (naming("absent"), Unusable::NoAccount),
        (naming("ops/partner"), Unusable::NoAccount),
        (secret("shop", "key", |it| it["data"] = json!(null)), bad()),
        (with_data("password", &"a".repeat(19)), bad()),
        (with_data("password", &"a".repeat(257)), bad()),
        (with_data("password", &"a".repeat(100_000)), bad()),
        (with_data("password", "twenty and more characters"), bad()),
        (
            with_data("previous-password", "short"),
            Unusable::Password("previous-password"),
        ),
    ] {
        assert_eq!(judged(secret).err(), Some(expected));
    }
}

#[test]
fn the_label_names_a_cluster_of_the_same_namespace_unless_it_names_another() {
    for (label, namespace) in [("main", "team"), ("shop.main", "shop")] {
        let labelled = secret("team", "key", |it| {
            it["metadata"]["labels"][labels::CREDENTIALS] = json!(label);
        });
        let expected = ClusterKey::new(namespace, "main");
        assert_eq!(cluster_of(&labelled), Some(expected));
    }
    let leaving = secret("shop", "key", |it| {
        it["metadata"]["deletionTimestamp"] = json!("2020-01-02T00:00:00Z");
    });
    assert_eq!(cluster_of(&leaving), None);
}

#[test]
fn at_a_limit_the_newest_secrets_are_refused() {
    let namespaces = (0..=KEYS_MAX / NAMESPACE_KEYS_MAX).map(|n| format!("n{n}"));
    let newer = |namespace| {
        secret(namespace, "a", |it| {
            it["metadata"]["creationTimestamp"] = json!("2021-01-01T00:00:00Z");
        })
    };
    let mut secrets = vec![newer("n0"), newer("n1")];
    for namespace in namespaces.clone().skip(1) {
        let names = (0..NAMESPACE_KEYS_MAX).map(|n| format!("k{n}"));
        secrets.extend(names.map(|name| secret(&namespace, &name, |_| {})));
    }

    let verdicts = rules(namespaces).judge(secrets, Timestamp::UNIX_EPOCH);

    let refused = verdicts.into_iter();
    let refused = refused.filter_map(|(secret, key)| Some((secret.name_any(), key.err()?)));
    let expected = [Unusable::ClusterFull, Unusable::NamespaceFull];
    let expected = expected.map(|why| ("a".to_owned(), why));
    assert_eq!(refused.collect::<Vec<_>>(), expected);
}

/// Brokers that remember the keys in each call.
#[derive(Default)]
struct KeyTakers(Mutex<Vec<Vec<SigningKeys>>>);

#[tonic::async_trait]
impl Brokers for KeyTakers {
    async fn set_access_keys(
        &self,
        _: IpAddr,
        _: &Token,
        keys: &[SigningKeys],
    ) -> Result<(), Unanswered> {
        self.0.lock().unwrap().push(keys.to_vec());
        Ok(())
    }

    async fn identify(&self, at: IpAddr, token: &Token) -> Result<Said, Unanswered> {
        Nobody.identify(at, token).await
    }

    async fn bootstrap(
        &self,
        at: IpAddr,
        token: &Token,
        cluster: &ClusterId,
        founding: &FoundingStatus,
    ) -> Result<(), Unanswered> {
        Nobody.bootstrap(at, token, cluster, founding).await
    }

    async fn view(&self, at: IpAddr, token: &Token) -> Result<View, Unanswered> {
        Nobody.view(at, token).await
    }

    async fn ask(&self, at: IpAddr, token: &Token, what: &Question) -> Result<Answer, Unanswered> {
        Nobody.ask(at, token, what).await
    }

    async fn act(&self, at: IpAddr, token: &Token, act: Act, node: &str) -> Result<(), Unanswered> {
        Nobody.act(at, token, act, node).await
    }

    async fn recover(&self, at: IpAddr, token: &Token, node: &str) -> Result<Reply, Unanswered> {
        Nobody.recover(at, token, node).await
    }

    async fn restore(&self, at: IpAddr, token: &Token) -> Result<Reply, Unanswered> {
        Nobody.restore(at, token).await
    }

    async fn decide(
        &self,
        at: IpAddr,
        token: &Token,
        rulings: &[Ruling],
        wait: Duration,
    ) -> Result<BrokerNeeds, Unanswered> {
        Nobody.decide(at, token, rulings, wait).await
    }
}

/// The cluster `shop/main` with a port for SQS and one ready broker.
struct KeyedCluster {
    api: fakes::Api,
    brokers: Arc<KeyTakers>,
    ctx: Arc<Context>,
    secrets: Writer<Secret>,
    cluster: Value,
}

impl KeyedCluster {
    fn new() -> Self {
        let api = fakes::Api::default();
        let token = json!({ "metadata": {}, "data": { "token": "c2VjcmV0" } });
        api.has("/api/v1/namespaces/shop/secrets/main-control", token);
        let ready = json!([{ "type": "Ready", "status": "True" }]);
        let status = json!({ "podIP": "127.0.0.1", "conditions": ready });
        let pod = json!({ "metadata": { "name": "main-0" }, "status": status });
        let list = |item| json!({ "metadata": {}, "items": [item] });
        api.has("/api/v1/namespaces/shop/pods", list(pod));
        api.has(ACCOUNTS, list(json!({ "metadata": { "name": "partner" } })));
        let (brokers, secrets) = (Arc::new(KeyTakers::default()), Writer::default());
        let (mut ctx, _listeners) = fakes::context(&api, 1, &[]);
        ctx.brokers = Arc::<KeyTakers>::clone(&brokers);
        ctx.stores.access_keys = secrets.as_reader();
        let mut cluster = fakes::cluster();
        cluster["spec"]["listeners"] = json!({ "sqs": { "port": 9324 } });
        Self {
            api,
            brokers,
            ctx: Arc::new(ctx),
            secrets,
            cluster,
        }
    }

    fn has(&mut self, secret: &Secret) {
        let applied = Event::Apply(secret.clone());
        self.secrets.apply_watcher_event(&applied);
    }

    async fn reconcile(&self) -> kube::Result<Action> {
        let cluster = serde_json::from_value(self.cluster.clone()).unwrap();
        reconcile(Arc::new(cluster), Arc::clone(&self.ctx)).await
    }

    fn delivered(&self) -> Vec<Vec<String>> {
        let ids = |keys: &Vec<SigningKeys>| keys.iter().map(|key| key.id.clone()).collect();
        self.brokers.0.lock().unwrap().iter().map(ids).collect()
    }

    /// Each event as `SECRET REASON`.
    fn events(&self) -> Vec<String> {
        let event = |asked: fakes::Asked| {
            assert!(!asked.body.to_string().contains(&PASSWORD[..12]));
            let text = |value: &Value| value.as_str().unwrap().to_owned();
            text(&asked.body["regarding"]["name"]) + " " + &text(&asked.body["reason"])
        };
        let written = [Method::POST, Method::PATCH].map(|method| self.api.asked(&method));
        written.into_iter().flatten().map(event).collect()
    }
}

#[tokio::test]
async fn a_bad_secret_gets_one_event_and_costs_no_other_its_key() {
    let mut it = KeyedCluster::new();
    let good = secret("shop", "good", |_| {});
    it.has(&good);
    it.has(&with_data("password", &PASSWORD[..12]));
    it.has(&secret("team", "foreign", |_| {}));

    assert_eq!(it.reconcile().await.unwrap(), Action::requeue(SOON));
    assert_eq!(it.reconcile().await.unwrap(), Action::requeue(EVERY));
    let deleted = Event::Delete(Secret::clone(&good));
    it.secrets.apply_watcher_event(&deleted);
    it.reconcile().await.unwrap();

    let delivered = [vec!["shop.good"], vec!["shop.good"], vec![]];
    assert_eq!(it.delivered(), delivered);
    let events = [
        "good AccessKeyAccepted",
        "key AccessKeyUnusable",
        "foreign AccessKeyUnusable",
    ];
    assert_eq!(it.events(), events);
}

#[tokio::test]
async fn every_listener_gets_the_keys_and_those_for_kafka_get_verifiers_of_the_passwords() {
    const OLD: &str = "twenty-characters-00";
    let mut it = KeyedCluster::new();
    for (listener, previous, expected) in [
        ("amqp", OLD, &[][..]),
        ("kafka", OLD, &[PASSWORD, OLD]),
        ("kafka", "", &[PASSWORD]),
    ] {
        it.cluster["spec"]["listeners"] = json!({ listener: { "port": 1 } });
        it.has(&with_data("previous-password", previous));

        it.reconcile().await.unwrap();

        let keys = it.brokers.0.lock().unwrap().pop().unwrap();
        let verifiers = |it: &&str| ScramVerifier::all("shop.key", it.as_bytes());
        let expected: Vec<_> = expected.iter().flat_map(verifiers).collect();
        assert!(keys[0].scram == expected, "{listener} {previous}");
    }
}

#[tokio::test]
async fn brokers_keep_their_keys_while_the_operator_does_not_know_enough() {
    let mut it = KeyedCluster::new();
    it.has(&secret("shop", "good", |_| {}));
    let away = failure(500, "InternalError", "no etcd");
    it.api.answer_first(Method::GET, ACCOUNTS, 500, away);
    it.reconcile().await.unwrap_err();

    let allowed = json!({ "from": "Selector", "selector": { "matchLabels": { "a": "b" } } });
    it.cluster["spec"]["tenancy"] = json!({ "allowedNamespaces": allowed });
    it.has(&secret("team", "foreign", |_| {}));
    assert_eq!(it.reconcile().await.unwrap(), Action::requeue(SOON));

    assert_eq!((it.delivered().len(), it.events().len()), (0, 0));
}

#[tokio::test]
async fn a_cluster_with_grpc_only_gets_keys_and_loses_the_last_one() {
    let mut it = KeyedCluster::new();
    it.cluster["spec"] = json!({});
    it.cluster["status"]["authMode"] = json!("Open");
    assert_eq!(it.reconcile().await.unwrap(), Action::await_change());
    assert_eq!(it.api.asked(&Method::GET), []);

    it.cluster["status"]["authMode"] = json!("Enforce");
    let good = secret("shop", "good", |_| {});
    it.has(&good);
    it.reconcile().await.unwrap();
    it.secrets
        .apply_watcher_event(&Event::Delete((*good).clone()));
    it.reconcile().await.unwrap();

    assert_eq!(it.events(), ["good AccessKeyAccepted"]);
    assert_eq!(it.delivered(), [vec!["shop.good"], vec![]]);
}
