//! Fakes for tests: an API server with prepared answers that records the requests, and brokers.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use axum::{Router, routing::any};
use kube::Client;
use kube::runtime::watcher;
use millrace_crds::FoundingStatus;
use serde_json::{Value, json};

use crate::access::Access;
use crate::bells::{Listeners, bells};
use crate::brokers::facts::{
    Act, Answer, BrokerCertificate, ClusterId, Question, Reply, Said, View,
};
use crate::brokers::{BrokerNeeds, Brokers, Ruling, Unanswered};
use crate::certificate::Certificate;
use crate::context::Context;
use crate::events::EventPublisher;
use crate::metrics::Metrics;
use crate::scope::Scope;
use crate::stores::Guarded;
use crate::token::Token;
use crate::topology::Departures;
use crate::watches::stores;

mod backups;
mod broker;

pub(crate) use backups::FakeBackups;
pub(crate) use broker::FakeBroker;

pub(crate) const CLUSTER_ID: &str = "id0";
/// Name of the operator under test.
pub(crate) const US: &str = "system/millrace";
pub(crate) const CLUSTER_UID: &str = "cluster-uid";
/// Upper bound of a request's body in tests.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A request that the API server has received.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Asked {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) body: Value,
    pub(crate) is_dry_run: bool,
}

/// Answers by method and path, in order. The last one is repeated.
type Answers = HashMap<(Method, String), VecDeque<(StatusCode, Value)>>;

/// A fake API server.
#[derive(Clone, Default)]
pub(crate) struct Api {
    answers: Arc<Mutex<Answers>>,
    asked: Arc<Mutex<Vec<Asked>>>,
}

impl Api {
    /// Sets the answer to a request. Without one, a read finds nothing and a write succeeds.
    pub(crate) fn answer(&self, method: Method, path: &str, code: u16, body: Value) {
        let code = StatusCode::from_u16(code).unwrap();
        let mut answers = self.answers.lock().unwrap();
        answers.insert((method, path.to_owned()), [(code, body)].into());
    }

    /// Adds an answer that is given once, before those that were set earlier.
    pub(crate) fn answer_first(&self, method: Method, path: &str, code: u16, body: Value) {
        let code = StatusCode::from_u16(code).unwrap();
        let mut answers = self.answers.lock().unwrap();
        let answers = answers.entry((method, path.to_owned())).or_default();
        answers.push_front((code, body));
    }

    /// Sets the object that a read of this path returns.
    pub(crate) fn has(&self, path: &str, body: Value) {
        self.answer(Method::GET, path, 200, body);
    }

    /// The received requests with this method, in order.
    pub(crate) fn asked(&self, method: &Method) -> Vec<Asked> {
        let asked = self.asked.lock().unwrap();
        asked
            .iter()
            .filter(|asked| asked.method == method)
            .cloned()
            .collect()
    }

    /// A Kubernetes client that is connected to this server.
    pub(crate) fn client(&self) -> Client {
        let router = Router::new().fallback(any(serve)).with_state(self.clone());
        Client::new(router, "default")
    }
}

async fn serve(State(api): State<Api>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, BODY_BYTES_MAX).await.unwrap();
    let body = serde_json::from_slice(&body).unwrap_or_default();
    let (method, path) = (parts.method, parts.uri.path().to_owned());
    let key = (method.clone(), path.clone());
    let told = {
        let mut answers = api.answers.lock().unwrap();
        answers
            .get_mut(&key)
            .and_then(|answers| match answers.len() {
                1 => answers.front().cloned(),
                _ => answers.pop_front(),
            })
    };
    let (code, answer) = told.unwrap_or_else(|| match method {
        Method::GET => (StatusCode::NOT_FOUND, failure(404, "NotFound", "not found")),
        _ => (StatusCode::OK, body_or_object(&body)),
    });
    let is_dry_run = parts.uri.query().is_some_and(|it| it.contains("dryRun"));
    api.asked.lock().unwrap().push(Asked {
        method,
        path,
        body,
        is_dry_run,
    });
    Response::builder()
        .status(code)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(answer.to_string()))
        .unwrap()
}

fn body_or_object(body: &Value) -> Value {
    if body.is_object() {
        body.clone()
    } else {
        json!({ "metadata": {} })
    }
}

/// An error as the API server formats it.
pub(crate) fn failure(code: u16, reason: &str, message: &str) -> Value {
    json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure",
        "code": code, "reason": reason, "message": message,
    })
}

/// The BrokerCluster `shop/main`, with id, image and operator in its status.
pub(crate) fn cluster() -> Value {
    json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": "BrokerCluster",
        "metadata": {
            "namespace": "shop", "name": "main", "uid": CLUSTER_UID, "generation": 1,
        },
        "spec": {},
        "status": { "clusterID": CLUSTER_ID, "image": "millrace:1", "operator": US },
    })
}

/// A Queue in the namespace `shop`.
pub(crate) fn queue(name: &str) -> Value {
    json!({
        "apiVersion": "millrace.dev/v1alpha1",
        "kind": "Queue",
        "metadata": {
            "namespace": "shop", "name": name, "uid": format!("uid-{name}"), "generation": 1,
        },
        "spec": {},
    })
}

/// A context whose watch caches contain the cluster `shop/main` and these queues.
pub(crate) fn context(api: &Api, control_port: u16, queues: &[Value]) -> (Context, Listeners) {
    let (stores, mut writers) = stores(Scope::All);
    let (bells, listeners) = bells();
    let clusters = [cluster()];
    fill(&clusters, |event| {
        writers.clusters.apply_watcher_event(&event)
    });
    fill(queues, |event| writers.queues.apply_watcher_event(&event));
    fill(&[], |event| writers.topics.apply_watcher_event(&event));
    let client = api.client();
    let context = Context {
        brokers: Arc::new(Nobody),
        backups: Arc::new(FakeBackups::default()),
        wire: Arc::new(crate::brokers::Wire::new(control_port)),
        access: Access::new(client.clone(), Arc::new(Nobody), Scope::All),
        events: EventPublisher::new(client.clone(), "test"),
        client,
        metrics: Arc::new(Metrics::new()),
        us: US.to_owned(),
        default_image: "millrace:1".to_owned(),
        cluster_domain: None,
        control_port,
        stores,
        bells,
        notices: Default::default(),
        verifiers: Default::default(),
        reports: Default::default(),
        refusals: Default::default(),
        samples: Default::default(),
        allowance: Default::default(),
        departures: Departures::after(Duration::ZERO),
        backoffs: Default::default(),
    };
    (context, listeners)
}

fn fill<K>(objects: &[Value], mut apply: impl FnMut(watcher::Event<Guarded<K>>))
where
    Guarded<K>: serde::de::DeserializeOwned,
{
    apply(watcher::Event::Init);
    for object in objects {
        apply(watcher::Event::InitApply(
            serde_json::from_value(object.clone()).unwrap(),
        ));
    }
    apply(watcher::Event::InitDone);
}

/// Brokers that never answer.
pub(crate) struct Nobody;

impl Nobody {
    fn answers<T>() -> Result<T, Unanswered> {
        Err(Unanswered("nobody is there".to_owned()))
    }
}

#[tonic::async_trait]
impl Brokers for Nobody {
    async fn identify(&self, _: IpAddr, _: &Token) -> Result<Said, Unanswered> {
        Self::answers()
    }

    async fn bootstrap(
        &self,
        _: IpAddr,
        _: &Token,
        _: &ClusterId,
        _: &FoundingStatus,
    ) -> Result<(), Unanswered> {
        Self::answers()
    }

    async fn view(&self, _: IpAddr, _: &Token) -> Result<View, Unanswered> {
        Self::answers()
    }

    async fn ask(&self, _: IpAddr, _: &Token, _: &Question) -> Result<Answer, Unanswered> {
        Self::answers()
    }

    async fn act(&self, _: IpAddr, _: &Token, _: Act, _: &str) -> Result<(), Unanswered> {
        Self::answers()
    }

    async fn recover(&self, _: IpAddr, _: &Token, _: &str) -> Result<Reply, Unanswered> {
        Self::answers()
    }

    async fn restore(&self, _: IpAddr, _: &Token) -> Result<Reply, Unanswered> {
        Self::answers()
    }

    async fn decide(
        &self,
        _: IpAddr,
        _: &Token,
        _: &[Ruling],
        _: Duration,
    ) -> Result<BrokerNeeds, Unanswered> {
        Self::answers()
    }
}

/// Brokers of one cluster that can have certificates, and remember what they get.
#[derive(Default)]
pub(crate) struct Certifiable {
    installed: Mutex<Vec<Installed>>,
}

/// What a broker got: its address, its certificate, and the authorities that it has to trust.
pub(crate) type Installed = (IpAddr, Option<Certificate>, Vec<Certificate>);

impl Certifiable {
    /// What the brokers got, in order.
    pub(crate) fn installed(&self) -> Vec<Installed> {
        self.installed.lock().unwrap().clone()
    }
}

#[tonic::async_trait]
impl Brokers for Certifiable {
    async fn identify(&self, at: IpAddr, _: &Token) -> Result<Said, Unanswered> {
        Ok(Said::Member {
            node_id: format!("node-{at}"),
            cluster_id: CLUSTER_ID.to_owned(),
            room: None,
            outdated: Vec::new(),
            applied: Default::default(),
        })
    }

    async fn certificate(&self, at: IpAddr, _: &Token) -> Result<BrokerCertificate, Unanswered> {
        let key = rcgen::KeyPair::generate().unwrap();
        let request = rcgen::CertificateParams::default().serialize_request(&key);
        let installed = self.installed();
        let last = installed.into_iter().rev().find(|(of, ..)| *of == at);
        let (_, certificate, trusted) = last.unwrap_or((at, None, Vec::new()));
        Ok(BrokerCertificate::Supported {
            request: request.unwrap().der().to_vec(),
            certificate,
            trusted: trusted.iter().map(Certificate::fingerprint).collect(),
            peers: Default::default(),
        })
    }

    async fn certify(
        &self,
        at: IpAddr,
        _: &Token,
        certificate: Option<&Certificate>,
        authorities: &[Certificate],
    ) -> Result<(), Unanswered> {
        let installed = (at, certificate.cloned(), authorities.to_vec());
        self.installed.lock().unwrap().push(installed);
        Ok(())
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

/// Brokers with empty disks, which can be founded.
#[derive(Default)]
pub(crate) struct Empty {
    told: Mutex<Vec<(IpAddr, FoundingStatus)>>,
    calls_max: Mutex<usize>,
}

impl Empty {
    /// Sets how many brokers can be founded. All others do not answer.
    pub(crate) fn is_deaf_after(&self, calls: usize) {
        *self.calls_max.lock().unwrap() = calls;
    }

    /// The founding records that were sent, each with the address of the broker, in order.
    pub(crate) fn told(&self) -> Vec<(IpAddr, FoundingStatus)> {
        self.told.lock().unwrap().clone()
    }
}

#[tonic::async_trait]
impl Brokers for Empty {
    async fn identify(&self, at: IpAddr, _: &Token) -> Result<Said, Unanswered> {
        let node_id = format!("node at {at}");
        let told = self.told.lock().unwrap();
        Ok(match told.iter().any(|(who, _)| *who == at) {
            true => Said::Member {
                node_id,
                cluster_id: CLUSTER_ID.to_owned(),
                room: None,
                outdated: Vec::new(),
                applied: Default::default(),
            },
            false => Said::Empty { node_id },
        })
    }

    async fn bootstrap(
        &self,
        at: IpAddr,
        _: &Token,
        _: &ClusterId,
        founding: &FoundingStatus,
    ) -> Result<(), Unanswered> {
        let mut told = self.told.lock().unwrap();
        if told.len() >= *self.calls_max.lock().unwrap() {
            return Nobody::answers();
        }
        told.push((at, founding.clone()));
        Ok(())
    }

    async fn view(&self, _: IpAddr, _: &Token) -> Result<View, Unanswered> {
        Nobody::answers()
    }

    async fn ask(&self, _: IpAddr, _: &Token, _: &Question) -> Result<Answer, Unanswered> {
        Nobody::answers()
    }

    async fn act(&self, _: IpAddr, _: &Token, _: Act, _: &str) -> Result<(), Unanswered> {
        Nobody::answers()
    }

    async fn recover(&self, _: IpAddr, _: &Token, _: &str) -> Result<Reply, Unanswered> {
        Nobody::answers()
    }

    async fn restore(&self, _: IpAddr, _: &Token) -> Result<Reply, Unanswered> {
        Nobody::answers()
    }

    async fn decide(
        &self,
        _: IpAddr,
        _: &Token,
        _: &[Ruling],
        _: Duration,
    ) -> Result<BrokerNeeds, Unanswered> {
        Nobody::answers()
    }
}

/// Brokers whose disks were all restored from copies. They have no leaders, and accept orders to
/// recover.
#[derive(Default)]
pub(crate) struct Restored {
    ordered: Mutex<Vec<(IpAddr, Option<String>)>>,
}

impl Restored {
    /// The orders to recover, each with the address of the broker, and with the id of the node if
    /// only one is to continue.
    pub(crate) fn ordered(&self) -> Vec<(IpAddr, Option<String>)> {
        self.ordered.lock().unwrap().clone()
    }
}

#[tonic::async_trait]
impl Brokers for Restored {
    async fn identify(&self, at: IpAddr, _: &Token) -> Result<Said, Unanswered> {
        Ok(Said::Member {
            node_id: format!("node at {at}"),
            cluster_id: CLUSTER_ID.to_owned(),
            room: None,
            outdated: vec![0, 1],
            applied: Default::default(),
        })
    }

    async fn bootstrap(
        &self,
        _: IpAddr,
        _: &Token,
        _: &ClusterId,
        _: &FoundingStatus,
    ) -> Result<(), Unanswered> {
        Nobody::answers()
    }

    async fn view(&self, _: IpAddr, _: &Token) -> Result<View, Unanswered> {
        Nobody::answers()
    }

    async fn ask(&self, _: IpAddr, _: &Token, _: &Question) -> Result<Answer, Unanswered> {
        Nobody::answers()
    }

    async fn act(&self, _: IpAddr, _: &Token, _: Act, _: &str) -> Result<(), Unanswered> {
        Nobody::answers()
    }

    async fn recover(&self, at: IpAddr, _: &Token, node: &str) -> Result<Reply, Unanswered> {
        let node = Some(node.to_owned());
        self.ordered.lock().unwrap().push((at, node));
        Ok(Reply::Accepted("the rest is lost".to_owned()))
    }

    async fn restore(&self, at: IpAddr, _: &Token) -> Result<Reply, Unanswered> {
        self.ordered.lock().unwrap().push((at, None));
        Ok(Reply::Accepted("the rest is lost".to_owned()))
    }

    async fn decide(
        &self,
        _: IpAddr,
        _: &Token,
        _: &[Ruling],
        _: Duration,
    ) -> Result<BrokerNeeds, Unanswered> {
        Nobody::answers()
    }
}
