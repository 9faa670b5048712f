//! Tests of exchanges: publishing to them, their bindings, and the rights that these need.

use millrace_cluster::{Caller, ExchangeBind, ExchangeDeletion, ExchangeOwner};
use millrace_proto::v1;
use millrace_proto::v1::exchange::Type;
use millrace_proto::v1::header::Value;
use millrace_proto::v1::publish_reply::Reply;
use millrace_proto::v1::topology_object::Spec;
use millrace_server::config::ClientQuotas;
use millrace_types::{Address, ErrorCode};
use tonic::Code;

use crate::access::using;
use crate::elsewhere::three;
use crate::support::*;

pub(crate) const X: &str = "topic/test/x";
pub(crate) const A: &str = "queue/test/a";
pub(crate) const B: &str = "queue/test/b";

pub(crate) async fn node(objects: Vec<v1::TopologyObject>) -> Node {
    let node = Node::with(|config| config.client_quotas = ClientQuotas::everywhere(10)).await;
    node.has_every_feature().await;
    node.declare(objects).await;
    node
}

pub(crate) fn exchange(name: &str, kind: Type) -> v1::TopologyObject {
    exchange_with(name, |exchange| exchange.set_type(kind))
}

pub(crate) fn exchange_with(
    name: &str,
    change: impl FnOnce(&mut v1::Exchange),
) -> v1::TopologyObject {
    let mut object = topic(name, 0);
    if let Some(Spec::Topic(spec)) = &mut object.spec {
        change(spec.exchange.insert(v1::Exchange::default()));
    }
    object
}

pub(crate) fn binding(topic: &str, pattern: &str) -> v1::Binding {
    v1::Binding {
        topic: topic.to_owned(),
        pattern: pattern.to_owned(),
        ..v1::Binding::default()
    }
}

pub(crate) fn bound(name: &str, pattern: &str) -> v1::TopologyObject {
    queue_with(name, |spec| spec.bindings.push(binding(X, pattern)))
}

/// A message with its subject as its payload.
pub(crate) fn about(subject: &str) -> v1::Message {
    v1::Message {
        subject: subject.to_owned(),
        ..message(subject)
    }
}

fn at(text: &str) -> Address {
    text.parse().unwrap()
}

pub(crate) fn bind(source: &str, key: &str, destination: &str) -> ExchangeBind {
    ExchangeBind {
        source: at(source),
        destination: at(destination),
        key: key.to_owned(),
        arguments: Vec::new(),
    }
}

pub(crate) fn header(name: &str, value: Value) -> v1::Header {
    let (name, value) = (name.to_owned(), Some(value));
    v1::Header { name, value }
}

async fn results(node: &Node, request: v1::PublishRequest) -> Vec<v1::PublishResult> {
    let response = node.publisher().await.publish(request).await;
    response.unwrap().into_inner().results
}

async fn taken(node: &Node, queue: &str) -> Vec<String> {
    payloads(&node.receive(queue, 100).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_tells_how_many_targets_have_each_message() {
    let all = vec![
        exchange("x", Type::Topic),
        bound("a", "a.#"),
        bound("b", "*.b"),
    ];
    let node = node(all).await;
    let request = publish_request(X, ["a.b", "a", "c"].map(about).into());
    let answers = results(&node, request.clone()).await;
    let routed: Vec<_> = answers.iter().map(|it| acknowledged(it).routed).collect();
    assert_eq!(routed, [Some(2), Some(1), Some(0)]);
    assert_eq!(taken(&node, A).await, ["a.b", "a"]);
    let copies = node.receive(B, 10).await;
    assert_eq!(copies[0].message.as_ref().unwrap().published_to, X);

    let strict = v1::PublishRequest {
        require_route: true,
        ..request
    };
    let answers = results(&node, strict).await;
    assert_eq!(acknowledged(&answers[1]).routed, Some(1));
    assert_eq!(refused(&answers[2]).reason, "UNROUTABLE");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_is_repeated_at_any_node_is_stored_once_in_each_queue() {
    let nodes = three().await;
    let all = vec![exchange("x", Type::Topic), bound("a", "a"), bound("b", "#")];
    nodes[0].declare(all).await;
    let mut sent = batch(&["a", "b", "a"].map(about));
    sent.producer = Some(v1::Producer {
        id: vec![7; 16].into(),
        sequence: 1,
        ..v1::Producer::default()
    });
    for node in &nodes {
        eventually("a node confirms the batch", || async {
            let (sender, frames) = frames();
            let replies = node.publisher().await.publish_stream(frames).await;
            let mut replies = replies.unwrap().into_inner();
            next(&mut replies).await;
            let frame = v1::PublishFrame {
                sequence: 1,
                address: X.to_owned(),
                batches: vec![sent.clone()],
                ..v1::PublishFrame::default()
            };
            sender.send(frame).await.unwrap();
            loop {
                if let Some(Reply::Decision(decision)) = next(&mut replies).await.reply {
                    let outcome = &decision.results[0].outcome;
                    return matches!(outcome, Some(v1::publish_result::Outcome::Acknowledged(_)));
                }
            }
        })
        .await;
    }
    assert_eq!(taken(&nodes[1], A).await, ["a", "a"]);
    assert_eq!(taken(&nodes[2], B).await, ["a", "b", "a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_refuses_the_publish_and_the_others_keep_their_copies() {
    let small = queue_with("a", |spec| {
        spec.bindings.push(binding(X, "#"));
        spec.limits.as_mut().unwrap().max_messages = 1;
    });
    let node = node(vec![exchange("x", Type::Fanout), small, bound("b", "#")]).await;
    node.publish(X, vec![about("1")]).await;
    let answers = results(&node, publish_request(X, vec![about("2")])).await;
    assert_eq!(refused(&answers[0]).reason, "QUEUE_FULL");
    assert_ne!(refused(&answers[0]).applied(), v1::Applied::NotApplied);
    assert_eq!(taken(&node, B).await, ["1", "2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exchange_is_not_read_and_an_internal_one_takes_no_publish() {
    let node = node(vec![exchange_with("x", |it| it.internal = true)]).await;
    let answers = results(&node, publish_request(X, vec![about("a")])).await;
    assert_eq!(refused(&answers[0]).reason, "NOT_ALLOWED");
    let request = v1::ReadRequest {
        address: X.to_owned(),
        ..v1::ReadRequest::default()
    };
    let status = node.reader().await.read(request).await.unwrap_err();
    assert!(status.message().contains("keeps no messages"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_binds_by_typed_headers_and_a_dry_run_shows_the_targets() {
    let node = node(vec![queue("a"), topic("kept", 1)]).await;
    let (cluster, anyone) = (node.running().cluster(), &Caller::anyone());
    let (x, kept) = (at(X), "topic/test/kept");
    let mut wanted = v1::Exchange::default();
    wanted.set_type(Type::Headers);
    wanted.alternate = kept.to_owned();
    let declared = cluster.declare_exchange(anyone, &x, wanted.clone()).await;
    assert_eq!(declared.unwrap().owner, ExchangeOwner::Client);
    let again = cluster.declare_exchange(anyone, &x, v1::Exchange::default());
    assert_eq!(again.await.unwrap().exchange, Some(wanted));
    let by_number = ExchangeBind {
        arguments: vec![header("n", Value::Integer(1))],
        ..bind(X, "", A)
    };
    cluster
        .bind_exchange(anyone, by_number.clone())
        .await
        .unwrap();

    let targets = async |value| {
        let request = v1::RouteRequest {
            address: X.to_owned(),
            message: Some(v1::Message {
                headers: vec![header("n", value)],
                ..v1::Message::default()
            }),
            explain: false,
        };
        let response = node.admin().await.route(request).await;
        response.map(|response| response.into_inner().targets)
    };
    assert_eq!(targets(Value::Integer(1)).await.unwrap(), [A]);
    assert_eq!(targets(Value::Text("1".into())).await.unwrap(), [kept]);
    assert!(node.receive_none(A).await);
    cluster.unbind_exchange(anyone, by_number).await.unwrap();
    assert_eq!(targets(Value::Integer(1)).await.unwrap(), [kept]);
    let deleted = cluster.delete_exchange(anyone, &x, ExchangeDeletion::IfUnused);
    deleted.await.unwrap();
    let gone = targets(Value::Integer(1)).await;
    assert_refused(gone, Code::NotFound, "NO_SUCH_TOPIC");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_topic_is_a_destination_and_a_source_from_now_on() {
    let node = node(vec![
        exchange("x", Type::Topic),
        topic("kept", 2),
        queue("a"),
    ])
    .await;
    let (cluster, anyone) = (node.running().cluster(), &Caller::anyone());
    let kept = "topic/test/kept";
    cluster
        .bind_exchange(anyone, bind(X, "#", kept))
        .await
        .unwrap();
    node.publish(X, vec![about("before")]).await;
    cluster
        .bind_exchange(anyone, bind(kept, "", A))
        .await
        .unwrap();
    node.publish(X, vec![about("after")]).await;
    assert_eq!(taken(&node, A).await, ["after"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_repeating_publisher_routes_by_further_keys_and_takes_stored_topics() {
    let all = vec![
        exchange("x", Type::Direct),
        bound("a", "a"),
        bound("b", "b"),
        topic("kept", 1),
    ];
    let node = node(all).await;
    let cluster = node.running().cluster();
    let publisher = cluster
        .repeating_publisher(&Caller::anyone())
        .await
        .unwrap();
    let send = async |to: &str, subject: &str, more: &[&str]| {
        let more: Vec<String> = more.iter().map(ToString::to_string).collect();
        let confirm = publisher.send_routed(&at(to), about(subject), &more).await;
        within(confirm).await.map_err(|refusal| refusal.code)
    };
    assert_eq!(send(X, "a", &["a", "b"]).await, Ok(2));
    assert_eq!(send(X, "c", &[]).await, Ok(0));
    assert_eq!(send("topic/test/kept", "c", &[]).await, Ok(1));
    let missing = send("topic/test/missing", "a", &[]).await;
    assert_eq!(missing, Err(ErrorCode::NoSuchTopic));
    assert_eq!(taken(&node, A).await, ["a"]);
    assert_eq!(taken(&node, B).await, ["a"]);
}

const RIGHTS: &str = "
users: [{name: team, token: of-team}]
rights:
- {users: [team], verbs: [manage, consume], queues: [test/a]}
- {users: [team], verbs: [publish], topics: [test/x]}
- {users: [team], verbs: [consume], topics: [test/amq.topic]}
- {users: [team], verbs: [manage], topics: [test/own]}
";

#[tokio::test(flavor = "multi_thread")]
async fn a_right_to_an_exchange_reaches_its_queues_and_no_declaration_reaches_further() {
    let node = node(vec![
        exchange("x", Type::Topic),
        queue("a"),
        bound("b", "#"),
    ])
    .await;
    using(&node, RIGHTS);
    let request = by("of-team", publish_request(X, vec![about("a")]));
    let response = node.publisher().await.publish(request).await.unwrap();
    assert_eq!(acknowledged(&response.get_ref().results[0]).routed, Some(1));

    let cluster = node.running().cluster();
    let team = &Caller::anyone().showing("Bearer of-team".into());
    let code = async |bind| {
        cluster
            .bind_exchange(team, bind)
            .await
            .map_err(|it| it.code)
    };
    let readable = "topic/test/amq.topic";
    assert_eq!(code(bind(X, "#", A)).await, Err(ErrorCode::Forbidden));
    assert!(code(bind(readable, "#", B)).await.is_err());
    assert_eq!(code(bind(readable, "#", A)).await, Ok(()));

    let passing_to = async |target: &str| {
        let exchange = v1::Exchange {
            alternate: target.to_owned(),
            ..v1::Exchange::default()
        };
        let own = at("topic/test/own");
        let declared = cluster.declare_exchange(team, &own, exchange).await;
        declared.map(drop).map_err(|refusal| refusal.code)
    };
    assert_eq!(passing_to(readable).await, Err(ErrorCode::Forbidden));
    assert_eq!(passing_to(X).await, Ok(()));
}
