//! Tests the rights of clients over gRPC: on one node, and on three nodes when another one leads.

use std::time::Duration;

use futures::future::join_all;
use millrace_access::issuer::{AUDIENCE, ISSUER, TestKey};
use millrace_access::{AccessFile, Author, Moment};
use millrace_proto::v1;
use millrace_proto::v1::access_client::AccessClient;
use millrace_proto::v1::answers_client::AnswersClient;
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::v1::{answers_reply, consume_reply::Reply};
use millrace_server::Config;
use millrace_server::config::{AccessSource, ClientQuotas};
use serde_json::json;
use tokio::sync::mpsc;
use tonic::{Code, Request, Streaming};

use crate::elsewhere::{QUEUE, formed, founders, leader_of};
use crate::support::*;

const RIGHTS: &str = "
users:
- {name: ann, token: of-ann}
- {name: bob, token: of-bob, groups: [readers]}
- {name: eve, token: of-eve}
rights:
- {users: [ann], verbs: [publish], queues: ['test/*'], topics: ['test/*']}
- {groups: [readers], verbs: [consume, browse], queues: [test/orders]}
";

/// Replaces the access file of a node, and makes the node use it at once.
pub(crate) fn using(node: &Node, file: &str) {
    let access = node.running().cluster().access();
    let file = AccessFile::read(file, Author::Person).unwrap();
    let (policy, complaints) = access.prepare(&file);
    assert_eq!(complaints, []);
    access.replace(policy);
}

pub(crate) async fn enforcing(file: &str) -> Node {
    let node = Node::declaring(vec![queue("orders"), queue("other"), topic("events", 1)]).await;
    using(&node, file);
    node
}

pub(crate) async fn publish(node: &Node, token: &str, address: &str) -> Result<(), (Code, String)> {
    let request = by(token, publish_request(address, vec![message("a")]));
    match node.publisher().await.publish(request).await {
        Ok(answer) => match &answer.into_inner().results[0].outcome {
            Some(v1::publish_result::Outcome::Acknowledged(_)) => Ok(()),
            Some(v1::publish_result::Outcome::Refused(error)) => {
                Err((Code::Ok, error.reason.clone()))
            }
            None => panic!("a result says nothing"),
        },
        Err(status) => Err((status.code(), detail(&status).reason)),
    }
}

fn refused_as(reason: &str) -> Result<(), (Code, String)> {
    Err((Code::Ok, reason.to_owned()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_may_do_what_the_file_says_and_sees_nothing_else() {
    let node = enforcing(RIGHTS).await;
    assert_eq!(publish(&node, "of-ann", QUEUE).await, Ok(()));
    assert_eq!(
        publish(&node, "of-bob", QUEUE).await,
        refused_as("FORBIDDEN")
    );
    assert_eq!(
        publish(&node, "of-eve", QUEUE).await,
        refused_as("NO_SUCH_QUEUE")
    );
    let absent = publish(&node, "of-eve", "queue/test/absent").await;
    assert_eq!(absent, refused_as("NO_SUCH_QUEUE"));
    assert_eq!(
        publish(&node, "nobody", QUEUE).await,
        refused_as("UNAUTHENTICATED")
    );

    let mut consumer = node.consumer().await;
    let taken = consumer
        .receive(by("of-bob", receive_request(QUEUE, 1)))
        .await;
    assert_eq!(payloads(&taken.unwrap().into_inner().deliveries), ["a"]);
    let refused = consumer
        .receive(by("of-ann", receive_request(QUEUE, 1)))
        .await;
    let error = assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
    assert_eq!(error.metadata["verb"], "consume");
    assert_eq!(error.metadata["object"], QUEUE);
    assert_eq!(error.metadata["principal"], "ann");
    let refused = consumer.receive(receive_request(QUEUE, 1)).await;
    let error = assert_refused(refused, Code::Unauthenticated, "UNAUTHENTICATED");
    assert_eq!(error.metadata["cause"], "missing");

    let mut queues = v1::queues_client::QueuesClient::new(node.clients().await);
    let purge = |token| {
        let address = QUEUE.to_owned();
        by(
            token,
            v1::PurgeRequest {
                address,
                ..Default::default()
            },
        )
    };
    let refused = queues.purge(purge("of-bob")).await;
    assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_for_answers_needs_a_known_client_and_an_answer_only_the_address() {
    let node = Node::start().await;
    node.has_every_feature().await;
    using(&node, RIGHTS);
    let mut answers = AnswersClient::new(node.clients().await);
    let refused = answers.open(v1::OpenAnswersRequest::default()).await;
    assert_refused(refused, Code::Unauthenticated, "UNAUTHENTICATED");
    let open = by("of-eve", v1::OpenAnswersRequest::default());
    let mut replies = answers.open(open).await.unwrap().into_inner();
    let Some(answers_reply::Reply::Opened(opened)) = next(&mut replies).await.reply else {
        panic!("the first reply opens");
    };
    assert_eq!(publish(&node, "nobody", &opened.address).await, Ok(()));
}

pub(crate) fn declare(token: &str, address: &str) -> Request<v1::DeclareRequest> {
    let object = v1::TopologyObject {
        address: address.to_owned(),
        ..Default::default()
    };
    let objects = vec![object];
    by(token, v1::DeclareRequest { objects })
}

/// Binds a queue to the topic `events`.
pub(crate) fn bind(token: &str, queue: &str) -> Request<v1::BindRequest> {
    let binding = v1::Binding {
        topic: "topic/test/events".to_owned(),
        ..Default::default()
    };
    let binding = v1::QueueBinding {
        queue: queue.to_owned(),
        binding: Some(binding),
    };
    let request = v1::BindRequest {
        bindings: vec![binding],
        ..Default::default()
    };
    by(token, request)
}

#[tokio::test(flavor = "multi_thread")]
async fn declaring_binding_and_deleting_are_part_of_the_right_to_manage() {
    let node = Node::with(|config| config.client_quotas = ClientQuotas::everywhere(10)).await;
    node.declare(vec![topic("events", 1)]).await;
    using(
        &node,
        "
users: [{name: ann, token: of-ann}, {name: bob, token: of-bob}]
rights:
- {users: [ann], verbs: [manage, consume], queues: ['test/*'], topics: ['test/*']}
- {users: [bob], verbs: [manage], queues: [test/own]}
",
    );
    let mut admin = node.admin().await;
    let refused = admin.declare(declare("of-bob", "queue/test/new")).await;
    let error = assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
    assert_eq!(error.metadata["verb"], "declare");
    admin
        .declare(declare("of-ann", "queue/test/new"))
        .await
        .unwrap();
    admin
        .declare(declare("of-bob", "queue/test/own"))
        .await
        .unwrap();

    let refused = admin.bind(bind("of-bob", "queue/test/own")).await;
    assert_refused(refused, Code::NotFound, "NO_SUCH_TOPIC");
    admin.bind(bind("of-ann", "queue/test/new")).await.unwrap();

    let delete = |token| {
        let addresses = vec!["queue/test/new".to_owned()];
        by(
            token,
            v1::DeleteRequest {
                addresses,
                force: true,
                ..Default::default()
            },
        )
    };
    let refused = admin.delete(delete("of-bob")).await;
    assert_refused(refused, Code::PermissionDenied, "FORBIDDEN");
    admin.delete(delete("of-ann")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_has_what_its_reader_may_browse() {
    let node = enforcing(RIGHTS).await;
    for (token, seen) in [
        ("of-bob", vec![QUEUE]),
        ("of-ann", vec![]),
        ("of-eve", vec![]),
    ] {
        let list = by(token, v1::ListRequest::default());
        let items = node
            .admin()
            .await
            .list(list)
            .await
            .unwrap()
            .into_inner()
            .items;
        let items: Vec<_> = items.iter().map(|item| &*item.address).collect();
        assert_eq!(items, seen, "{token}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_audit_nothing_is_refused_and_what_would_be_is_counted() {
    let node = enforcing(&format!("mode: Audit\n{RIGHTS}")).await;
    node.publish(QUEUE, vec![message("a")]).await;
    assert_eq!(publish(&node, "of-eve", QUEUE).await, Ok(()));
    assert_eq!(publish(&node, "of-ann", QUEUE).await, Ok(()));
    let (_, metrics) = node.get("/metrics").await;
    let line = "millrace_access_would_refuse_total{tenant=\"test\"} 2.0";
    assert!(metrics.contains(line), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_control_token_opens_the_client_port_too() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("token");
    std::fs::write(&path, "control").unwrap();
    let mut node = Node::with(|config| config.control_token_file = Some(path)).await;
    using(&node, "{}");
    eventually("a caller with the control token gets a list", || async {
        let request = by("control", v1::ListRequest::default());
        node.admin().await.list(request).await.is_ok()
    })
    .await;
    let mut admin = node.admin().await;
    let refused = admin.list(by("contro", v1::ListRequest::default())).await;
    assert_refused(refused, Code::Unauthenticated, "UNAUTHENTICATED");
    node.stop().await;
}

/// Opens a session, and returns its replies after the first one.
pub(crate) async fn consume(
    node: &Node,
    token: &str,
    session: Vec<u8>,
) -> (
    mpsc::Sender<v1::ConsumeFrame>,
    Vec<u8>,
    Streaming<v1::ConsumeReply>,
) {
    let (frames, sent) = frames();
    let open = v1::ConsumeOpen {
        address: QUEUE.to_owned(),
        session: session.into(),
        ..Default::default()
    };
    let open = v1::ConsumeFrame {
        frame: Some(Frame::Open(open)),
        ..Default::default()
    };
    frames.send(open).await.unwrap();
    let mut consumer = node.consumer().await;
    let mut replies = within(consumer.consume(by(token, sent)))
        .await
        .unwrap()
        .into_inner();
    match next(&mut replies).await.reply {
        Some(Reply::Opened(opened)) => (frames, opened.session.to_vec(), replies),
        other => panic!("not opened: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_stream_ends_with_its_right_and_another_one_goes_on() {
    let node = enforcing(RIGHTS).await;
    let (_frames, session, mut bob) = consume(&node, "of-bob", Vec::new()).await;
    let mut reader = node.publisher().await;
    let (frames, sent) = frames();
    let mut ann = reader
        .publish_stream(by("of-ann", sent))
        .await
        .unwrap()
        .into_inner();

    using(&node, &RIGHTS.replace("[readers]}", "[]}"));
    let status = ending(&mut bob).await;
    assert_eq!(detail(&status).reason, "FORBIDDEN");
    let frame = v1::PublishFrame {
        sequence: 1,
        address: QUEUE.to_owned(),
        messages: vec![message("a")],
        ..Default::default()
    };
    frames.send(frame).await.unwrap();
    decided(&mut ann).await.unwrap();

    using(&node, RIGHTS);
    let (_frames, resumed, _bob) = consume(&node, "of-bob", session.clone()).await;
    assert_eq!(resumed, session, "the session was still there");
    using(&node, &format!("deny: [ann]\n{RIGHTS}"));
    assert_eq!(detail(&ending(&mut ann).await).metadata["cause"], "denied");
}

/// Waits for the result of the next message. The error is the reason of the refusal.
async fn decided(replies: &mut Streaming<v1::PublishReply>) -> Result<(), String> {
    loop {
        if let Some(v1::publish_reply::Reply::Decision(decision)) = next(replies).await.reply {
            return match &decision.results[0].outcome {
                Some(v1::publish_result::Outcome::Refused(error)) => Err(error.reason.clone()),
                _ => Ok(()),
            };
        }
    }
}

pub(crate) fn accepting(key: &TestKey, more: &str) -> String {
    let accounts = json!({
        "audiences": [AUDIENCE],
        "issuers": [{ "issuer": ISSUER, "keys": { "keys": [key.public()] } }],
    });
    format!("serviceAccounts: {accounts}\n{more}")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_ends_ends_its_stream_and_not_its_session() {
    let key = TestKey::elliptic("a");
    let node = enforcing(&accepting(&key, "")).await;
    let now = Moment::now().wall;
    // The token has expired, but is accepted for a minute longer, of which two seconds are left.
    let token = key.token("test", "worker", now - 3_600 - 58);
    let (_frames, session, mut replies) = consume(&node, &token, Vec::new()).await;
    let status = ending(&mut replies).await;
    assert_eq!(status.code(), Code::Unauthenticated);
    assert_eq!(detail(&status).reason, "CREDENTIAL_EXPIRED");
    let refused = publish(&node, &token, QUEUE).await;
    assert_eq!(refused, refused_as("CREDENTIAL_EXPIRED"));
    let token = key.token("test", "worker", now);
    let (_frames, resumed, _replies) = consume(&node, &token, session.clone()).await;
    assert_eq!(resumed, session);
}

/// Acts as the operator: answers all questions about rights with a function, until the test ends.
pub(crate) async fn operator(
    node: &Node,
    decide: impl Fn(&v1::AccessQuestion) -> bool + Send + 'static,
) {
    let control = node.running().addresses().control.to_string();
    let mut access = AccessClient::new(channel(control).await);
    tokio::spawn(async move {
        let mut decisions = Vec::new();
        loop {
            let wait = Some(seconds(10));
            let request = v1::DecideRequest {
                decisions,
                wait,
                ..Default::default()
            };
            let Ok(answer) = access.decide(request).await else {
                return;
            };
            let questions = answer.into_inner().questions.into_iter();
            let decided = questions.map(|question| v1::AccessDecision {
                allowed: decide(&question),
                question: Some(question),
                reason: String::new(),
            });
            decisions = decided.collect();
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_that_the_file_does_not_have_are_decided_by_the_operator() {
    let key = TestKey::elliptic("a");
    let node = enforcing(&accepting(&key, "decisions: Operator\n")).await;
    let token = key.token("shop", "billing", Moment::now().wall);
    let request = || {
        let mut request = by(&token, publish_request(QUEUE, vec![message("a")]));
        // The node waits for the operator for half of this time.
        request.set_timeout(Duration::from_secs(3));
        request
    };
    let answer = node
        .publisher()
        .await
        .publish(request())
        .await
        .unwrap()
        .into_inner();
    let error = refused(&answer.results[0]);
    assert_eq!(error.reason, "AUTHORIZATION_UNAVAILABLE");
    assert!(error.retry_after.is_some());

    operator(&node, |question| {
        assert_eq!(question.user, "system:serviceaccount:shop:billing");
        assert_eq!(
            (&*question.resource, &*question.namespace),
            ("queues", "test")
        );
        question.verb == "publish" && question.name == "orders"
    })
    .await;
    assert_eq!(publish(&node, &token, QUEUE).await, Ok(()));
    let other = publish(&node, &token, "queue/test/other").await;
    assert_eq!(other, refused_as("NO_SUCH_QUEUE"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_with_a_new_key_waits_until_the_operator_has_brought_that() {
    let (old, new) = (TestKey::elliptic("old"), TestKey::elliptic("new"));
    let node = enforcing(&accepting(&old, "decisions: Operator\n")).await;
    let token = new.token("test", "worker", Moment::now().wall);
    let (_, reason) = publish(&node, &token, QUEUE).await.unwrap_err();
    assert_eq!(
        reason, "AUTHORIZATION_UNAVAILABLE",
        "no operator has called"
    );

    let control = node.running().addresses().control.to_string();
    let mut access = AccessClient::new(channel(control).await);
    let issuer = v1::TokenIssuer {
        issuer: ISSUER.to_owned(),
        keys: json!({ "keys": [new.public()] }).to_string(),
    };
    let decide = |wait, issuers| v1::DecideRequest {
        wait: Some(seconds(wait)),
        issuers,
        ..Default::default()
    };
    // The broker knows from the first call that there is an operator.
    assert!(
        !access
            .decide(decide(0, Vec::new()))
            .await
            .unwrap()
            .into_inner()
            .misses_key
    );
    let operator = async {
        let needs = access.decide(decide(10, Vec::new())).await.unwrap();
        assert!(needs.into_inner().misses_key);
        access.decide(decide(0, vec![issuer])).await.unwrap();
    };
    let (published, ()) = tokio::join!(publish(&node, &token, QUEUE), operator);
    assert_eq!(published, Ok(()));
}

async fn three(change: impl Fn(&mut Config) + Copy) -> Vec<Node> {
    let nodes = founders(change).await;
    formed(&nodes).await;
    eventually("it is declared", || async {
        let mut cluster = nodes[0].cluster().await;
        let state = cluster
            .metadata(control(v1::MetadataRequest::default()))
            .await;
        let revision = state
            .unwrap()
            .into_inner()
            .topology
            .unwrap_or_default()
            .revision;
        let request = v1::ApplyTopologyRequest {
            base_revision: revision,
            upserts: vec![queue("orders")],
            ..Default::default()
        };
        cluster.apply_topology(control(request)).await.is_ok()
    })
    .await;
    nodes
}

fn control<T>(message: T) -> Request<T> {
    by("control", message)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_elsewhere_believes_a_node_and_no_client() {
    let dir = tempfile::tempdir().unwrap();
    let (token, file) = (dir.path().join("token"), dir.path().join("access"));
    std::fs::write(&token, "control").unwrap();
    std::fs::write(&file, RIGHTS).unwrap();
    let mut nodes = three(|config| {
        config.control_token_file = Some(token.clone());
        config.access = Some(AccessSource::Person(file.clone()));
    })
    .await;
    for node in &nodes {
        eventually("ann publishes through each node", || async {
            publish(node, "of-ann", QUEUE).await.is_ok()
        })
        .await;
        assert_eq!(
            publish(node, "of-bob", QUEUE).await,
            refused_as("FORBIDDEN")
        );
    }
    let leader = leader_of(&nodes, QUEUE, "control").await;
    // The leader does not know this user any more, but the node that forwards the call vouches for
    // her.
    using(&nodes[leader], "users: [{name: bob, token: of-bob}]");
    let near = &nodes[(leader + 1) % 3];
    assert_eq!(publish(near, "of-ann", QUEUE).await, Ok(()));
    assert_eq!(
        publish(&nodes[leader], "of-ann", QUEUE).await,
        refused_as("UNAUTHENTICATED")
    );

    let mut forged = Request::new(publish_request(QUEUE, vec![message("a")]));
    for (name, value) in [
        ("millrace-hops", "1"),
        ("millrace-principal", "ann"),
        ("millrace-decided", "Enforce"),
        ("millrace-caller-authorization", "Bearer of-ann"),
    ] {
        forged.metadata_mut().insert(name, value.parse().unwrap());
    }
    let answer = near
        .publisher()
        .await
        .publish(forged)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(refused(&answer.results[0]).reason, "UNAUTHENTICATED");
    join_all(nodes.iter_mut().map(Node::stop)).await;
}
