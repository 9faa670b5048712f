//! Tests against a fake API server and fake brokers.

use std::sync::Mutex;

use axum::http::Method;
use millrace_crds::FoundingStatus;
use serde_json::json;
use tokio::sync::Notify;

use super::*;
use crate::brokers::facts::{Act, Answer, ClusterId, Question, Reply, Said, View};
use crate::fakes::{Api, Asked, Nobody, failure};
use crate::scope::Scope;

const REVIEWS: &str = "/apis/authorization.k8s.io/v1/namespaces/shop/localsubjectaccessreviews";

/// Brokers that repeat their questions until they are decided, and remember all decisions.
#[derive(Default)]
struct Curious {
    /// Questions with the address of the broker that has them.
    questions: Mutex<Vec<(IpAddr, RightQuestion)>>,
    decisions: Mutex<Vec<(IpAddr, RightQuestion, bool)>>,
    /// A broker that answers only after another one has got a decision.
    slow: Option<IpAddr>,
    changed: Notify,
}

impl Curious {
    fn asks(&self, at: IpAddr, question: &RightQuestion) {
        let mut questions = self.questions.lock().unwrap();
        questions.push((at, question.clone()));
        self.changed.notify_waiters();
    }

    /// Waits until the brokers have this many decisions, and returns them in order.
    async fn decided(&self, count: usize) -> Vec<(IpAddr, RightQuestion, bool)> {
        loop {
            let changed = self.changed.notified();
            let mut decisions = self.decisions.lock().unwrap().clone();
            if decisions.len() >= count {
                decisions.sort();
                return decisions;
            }
            changed.await;
        }
    }

    fn open(&self, at: IpAddr) -> Vec<RightQuestion> {
        let questions = self.questions.lock().unwrap();
        let own = questions.iter().filter(|(of, _)| *of == at);
        own.map(|(_, question)| question.clone()).collect()
    }
}

#[tonic::async_trait]
impl Brokers for Curious {
    async fn decide(
        &self,
        at: IpAddr,
        _: &Token,
        rulings: &[Ruling],
        wait: Duration,
    ) -> Result<BrokerNeeds, Unanswered> {
        if self.slow == Some(at) {
            self.decided(1).await;
        }
        for ruling in rulings {
            let decision = (at, ruling.question.clone(), ruling.is_allowed);
            self.decisions.lock().unwrap().push(decision);
            let mut questions = self.questions.lock().unwrap();
            questions.retain(|(of, question)| *of != at || *question != ruling.question);
        }
        self.changed.notify_waiters();
        let asked = async {
            loop {
                let changed = self.changed.notified();
                let needs = BrokerNeeds {
                    questions: self.open(at),
                    misses_key: false,
                };
                if needs != BrokerNeeds::default() {
                    return needs;
                }
                changed.await;
            }
        };
        Ok(tokio::time::timeout(wait, asked).await.unwrap_or_default())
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
}

fn broker(last: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, last])
}

fn may(verb: &str, namespace: &str) -> RightQuestion {
    RightQuestion {
        user: "system:serviceaccount:shop:billing".to_owned(),
        groups: vec!["system:serviceaccounts".to_owned()],
        verb: verb.to_owned(),
        resource: "queues".to_owned(),
        namespace: namespace.to_owned(),
        name: String::new(),
    }
}

/// An API server that has the control token and gives this answer to every question.
fn api(allowed: bool) -> Api {
    let api = Api::default();
    let secret = json!({ "metadata": {}, "data": { "token": "c2VjcmV0" } });
    api.has("/api/v1/namespaces/shop/secrets/main-control", secret);
    let status = json!({ "allowed": allowed, "reason": "RBAC" });
    let decision = json!({ "metadata": {}, "spec": {}, "status": status });
    api.answer(Method::POST, REVIEWS, 201, decision);
    api
}

/// Starts a desk for two brokers. Dropping the sender ends it.
fn desk(api: &Api, brokers: &Arc<Curious>, scope: Scope) -> watch::Sender<BTreeSet<IpAddr>> {
    let key = ClusterKey::new("shop", "main");
    let brokers: Arc<dyn Brokers> = Arc::clone(brokers) as _;
    let sources = (Arc::new(Office::new(scope)), Arc::default());
    let desk = Desk::new(key, api.client(), brokers, sources);
    let (sender, receiver) = watch::channel([broker(1), broker(2)].into());
    tokio::spawn(desk.run(receiver));
    sender
}

#[tokio::test]
async fn equal_questions_are_asked_once_and_every_broker_learns_the_decision() {
    let (api, brokers) = (api(true), Arc::new(Curious::default()));
    brokers.asks(broker(1), &may("publish", "shop"));
    brokers.asks(broker(2), &may("publish", "shop"));
    let _desk = desk(&api, &brokers, Scope::All);

    let decided = brokers.decided(2).await;

    let question = may("publish", "shop");
    assert_eq!(
        decided,
        [
            (broker(1), question.clone(), true),
            (broker(2), question, true)
        ]
    );
    let asked = api.asked(&Method::POST);
    assert_eq!(asked.len(), 1);
    let right = json!({
        "group": "millrace.dev", "resource": "queues", "subresource": "messages",
        "verb": "publish", "namespace": "shop",
    });
    assert_eq!(asked[0].body["spec"]["resourceAttributes"], right);
    assert_eq!(asked[0].body["spec"]["groups"][0], "system:serviceaccounts");

    brokers.asks(broker(2), &may("consume", "shop"));
    assert_eq!(brokers.decided(4).await.len(), 4);
}

#[tokio::test]
async fn only_a_broker_that_has_asked_about_groups_learns_such_decisions() {
    let (api, brokers) = (api(true), Arc::new(Curious::default()));
    let group = RightQuestion {
        resource: "groups".to_owned(),
        ..may("declare", "shop")
    };
    brokers.asks(broker(1), &group);
    let _desk = desk(&api, &brokers, Scope::All);
    brokers.decided(1).await;

    let publish = may("publish", "shop");
    brokers.asks(broker(2), &publish);
    let decided = brokers.decided(3).await;

    let to_second = decided.iter().filter(|(at, ..)| *at == broker(2));
    assert_eq!(to_second.map(|it| &it.1).collect::<Vec<_>>(), [&publish]);
    let right = json!({
        "group": "millrace.dev", "resource": "groups", "subresource": "members",
        "verb": "declare", "namespace": "shop",
    });
    let asked = api.asked(&Method::POST);
    assert_eq!(asked[0].body["spec"]["resourceAttributes"], right);
}

#[tokio::test]
async fn a_question_is_not_asked_again_while_its_decision_is_on_the_way() {
    let brokers = Curious {
        slow: Some(broker(2)),
        ..Curious::default()
    };
    let (api, brokers) = (api(true), Arc::new(brokers));
    brokers.asks(broker(1), &may("publish", "shop"));
    brokers.asks(broker(2), &may("publish", "shop"));
    let _desk = desk(&api, &brokers, Scope::All);
    brokers.decided(2).await;

    // The API server gets this question after any repetition of the first one.
    brokers.asks(broker(1), &may("consume", "shop"));
    brokers.decided(4).await;

    let asked = api.asked(&Method::POST);
    let verb = |asked: &Asked| asked.body["spec"]["resourceAttributes"]["verb"].clone();
    let verbs: Vec<_> = asked.iter().map(verb).collect();
    assert_eq!(verbs, ["publish", "consume"]);
}

#[tokio::test]
async fn a_question_that_the_api_server_does_not_answer_is_repeated_and_not_decided() {
    let (api, brokers) = (api(true), Arc::new(Curious::default()));
    let away = failure(503, "ServiceUnavailable", "no etcd");
    api.answer_first(Method::POST, REVIEWS, 503, away);
    brokers.asks(broker(1), &may("publish", "shop"));
    let _desk = desk(&api, &brokers, Scope::All);

    let decided = brokers.decided(2).await;

    assert_eq!(api.asked(&Method::POST).len(), 2);
    let allowed = decided.iter().filter(|(_, _, allowed)| *allowed);
    assert_eq!((decided.len(), allowed.count()), (2, 2));
}

#[tokio::test]
async fn the_api_server_is_asked_about_messages_in_managed_namespaces_only() {
    let (api, brokers) = (api(true), Arc::new(Curious::default()));
    let elsewhere = may("publish", "elsewhere");
    let secrets = RightQuestion {
        resource: "secrets".to_owned(),
        ..may("publish", "shop")
    };
    brokers.asks(broker(1), &secrets);
    brokers.asks(broker(1), &elsewhere);
    let _desk = desk(&api, &brokers, Scope::Only(["shop".to_owned()].into()));

    let decided = brokers.decided(2).await;

    assert_eq!(decided[0], (broker(1), elsewhere, false));
    assert_eq!(api.asked(&Method::POST), []);
}
