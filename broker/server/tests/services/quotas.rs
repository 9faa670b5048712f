//! Tests the quotas of namespaces: in the whole cluster, whichever node a client calls, and while
//! they change.

use std::fs;

use millrace_access::Moment;
use millrace_access::issuer::TestKey;
use millrace_cluster::{NamespaceQuotas, QuotaLimits};
use millrace_proto::v1;
use millrace_proto::v1::publisher_client::PublisherClient;
use millrace_proto::v1::settlement::Outcome;
use millrace_server::config::AccessSource;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;
use tonic::transport::Channel;

use crate::access::{accepting, bind, declare, using};
use crate::elsewhere::{QUEUE, TOPIC, leader, three};
use crate::exchanges::binding;
use crate::overview::overview;
use crate::sqs::{ORDERS, ask, json_head, listening};
use crate::support::*;
use crate::verdicts::{named, shown};

const DEAD: &str = "queue/test/orders/dead";
pub(crate) const NONE: QuotaLimits = QuotaLimits {
    bytes: None,
    messages_per_second: None,
    connections: None,
};

/// Sets the quotas of the namespace `test`, and waits until they hold.
pub(crate) async fn limit(nodes: &[Node], limits: QuotaLimits) {
    for node in nodes {
        let named = [("test".to_owned(), limits)];
        let cluster = node.running().cluster();
        cluster.set_quotas(NamespaceQuotas::new(NONE, named));
        eventually("the quotas hold", || async {
            !cluster.quota_use().is_empty()
        })
        .await;
    }
}

/// Publishes messages in one call. All have the same result.
async fn send(
    publisher: &mut PublisherClient<Channel>,
    token: &str,
    request: v1::PublishRequest,
) -> Result<(), Box<v1::Error>> {
    let answer = within(publisher.publish(by(token, request))).await;
    match answer.unwrap().into_inner().results.remove(0).outcome {
        Some(v1::publish_result::Outcome::Acknowledged(_)) => Ok(()),
        Some(v1::publish_result::Outcome::Refused(error)) => Err(error.into()),
        None => panic!("a result says nothing"),
    }
}

async fn publish(node: &Node, address: &str, payload: &str) -> Result<(), Box<v1::Error>> {
    let request = publish_request(address, vec![message(payload)]);
    send(&mut node.publisher().await, "", request).await
}

async fn settle(node: &Node, address: &str, outcome: Outcome, deliveries: &[v1::Delivery]) {
    let request = v1::SettleRequest {
        address: address.to_owned(),
        settlements: vec![settlement(outcome, deliveries)],
    };
    let settled = within(node.consumer().await.settle(request)).await;
    assert_eq!(settled.unwrap().into_inner().refused, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_keeps_no_more_than_its_quota_whichever_node_takes_its_messages() {
    let mut nodes = three().await;
    let bytes = |bytes| QuotaLimits {
        bytes: Some(bytes),
        ..NONE
    };
    limit(&nodes, bytes(100_000)).await;
    let (mut kept, letter) = (0, "x".repeat(10_000));
    let error = loop {
        let address = [QUEUE, TOPIC][kept % 2];
        match publish(&nodes[kept % 3], address, &letter).await {
            Ok(()) => kept += 1,
            Err(error) => break error,
        }
    };
    assert!((9..=11).contains(&kept), "{kept}");
    assert_eq!(error.reason, "QUOTA_EXCEEDED", "{error:?}");
    assert_eq!(error.applied(), v1::Applied::NotApplied);
    assert_eq!(error.retry_after, None);
    let facts = ["namespace", "what", "limit"].map(|key| &*error.metadata[key]);
    assert_eq!(facts, ["test", "bytes", "100000"]);

    // The leader of the queue goes away. What it kept still counts.
    let leading = leader(&nodes, QUEUE).await;
    let mut gone = nodes.remove(leading);
    gone.stop().await;
    for node in &nodes {
        let error = publish(node, TOPIC, &letter).await.unwrap_err();
        assert_eq!(error.reason, "QUOTA_EXCEEDED", "{error:?}");
    }

    // What the broker itself moves is not refused.
    let taken = nodes[0].receive(QUEUE, 1).await;
    settle(&nodes[0], QUEUE, Outcome::Reject, &taken).await;
    let dead = nodes[1].receive(DEAD, 1).await;
    assert_eq!(payloads(&dead).concat(), letter);

    // There is room as soon as messages are settled, and as soon as the quota is raised.
    settle(&nodes[1], DEAD, Outcome::Accept, &dead).await;
    let taken = nodes[0].receive(QUEUE, 3).await;
    settle(&nodes[0], QUEUE, Outcome::Accept, &taken).await;
    publish(&nodes[1], TOPIC, &letter).await.unwrap();
    limit(&nodes, bytes(1_000_000)).await;
    for _ in 0..10 {
        publish(&nodes[0], TOPIC, &letter).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_quota_stops_no_worker_that_commits() {
    let nodes = [Node::declaring(vec![queue("orders"), queue("results")]).await];
    let (node, orders) = (&nodes[0], "queue/test/orders");
    node.has_every_feature().await;
    node.publish(orders, vec![message(&"x".repeat(10_000)); 10])
        .await;
    let taken = node.receive(orders, 10).await;
    let client = v1::committer_client::CommitterClient::new(node.clients().await);
    let mut count = 0;
    let mut commit = async |inputs: &[v1::Delivery], bytes: usize| {
        count += 1;
        let settlements = (!inputs.is_empty()).then(|| settlement(Outcome::Accept, inputs));
        let request = v1::CommitRequest {
            id: format!("commit {count}").into(),
            settlements: Vec::from_iter(settlements),
            publishes: vec![v1::CommitPublish {
                address: "queue/test/results".into(),
                message: Some(message(&"r".repeat(bytes))),
                ..Default::default()
            }],
            ..Default::default()
        };
        let answer = within(client.clone().commit(request)).await;
        answer.err().map(|status| detail(&status).reason)
    };
    let (full, bytes) = (Some("QUOTA_EXCEEDED".to_owned()), |it| QuotaLimits {
        bytes: Some(it),
        ..NONE
    });

    // Results may be larger than their inputs, up to an eighth beyond the quota.
    limit(&nodes, bytes(100_000)).await;
    assert_eq!(commit(&[], 1_000).await, full);
    assert_eq!(commit(&taken[..1], 30_000).await, full);
    assert_eq!(commit(&taken[..1], 15_000).await, None);

    // However far a namespace is beyond its quota, a commit may free space.
    limit(&nodes, bytes(20_000)).await;
    assert_eq!(commit(&taken[1..2], 15_000).await, full);
    assert_eq!(commit(&taken[1..3], 15_000).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_from_another_namespace_wait_at_the_quota_if_its_owner_wants_that() {
    const FOREIGN: &str = "topic/other/events";
    let mut foreign = v1::TopologyObject {
        address: FOREIGN.to_owned(),
        ..topic("foreign", 1)
    };
    if let Some(v1::topology_object::Spec::Topic(spec)) = &mut foreign.spec {
        spec.subscriber_namespaces = vec!["test".to_owned()];
    }
    let copies = queue_with("orders", |spec| spec.bindings.push(binding(FOREIGN, "#")));
    let nodes = [Node::start().await];
    let (node, orders) = (&nodes[0], "queue/test/orders");
    node.has_every_feature().await;
    node.declare(vec![foreign, copies]).await;
    let bytes = Some(45_000);
    let limits = QuotaLimits { bytes, ..NONE };
    limit(&nodes, limits).await;
    let letters = || vec![message(&"x".repeat(10_000)); 20];
    let name = named(orders);
    let drain = async |mut left: usize| {
        while left > 0 {
            let taken = node.receive(orders, 10).await;
            if !taken.is_empty() {
                settle(node, orders, Outcome::Accept, &taken).await;
            }
            left -= taken.len();
        }
    };

    // Without the option, all is copied.
    node.publish(FOREIGN, letters()).await;
    let has_all = |it: &v1::Inflow| it.copied == 20 && it.lag == Some(0);
    shown(node, &name, |it| it.inflows.iter().any(has_all)).await;
    within(drain(20)).await;

    let quotas = NamespaceQuotas::new(NONE, [("test".to_owned(), limits)]);
    let cluster = node.running().cluster();
    cluster.set_quotas(quotas.pausing_bindings());
    node.publish(FOREIGN, letters()).await;
    let waits = |it: &v1::Inflow| it.copied >= 25 && it.stalled.contains("quota");
    let paused = shown(node, &name, |it| it.inflows.iter().any(waits)).await;
    // Five fill the quota. A measurement can miss those that are on their way.
    assert!(paused.inflows[0].copied <= 30, "{paused:?}");
    let raised = QuotaLimits {
        bytes: Some(1_000_000),
        ..NONE
    };
    cluster
        .set_quotas(NamespaceQuotas::new(NONE, [("test".to_owned(), raised)]).pausing_bindings());
    within(drain(20)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_that_topics_use_up_is_a_finding_of_its_namespace() {
    let nodes = [Node::declaring(vec![topic("events", 1)]).await];
    nodes[0].has_every_feature().await;
    nodes[0]
        .publish(TOPIC, vec![message(&"x".repeat(10_000))])
        .await;
    let bytes = Some(1_000);
    limit(&nodes, QuotaLimits { bytes, ..NONE }).await;
    let full = async |scope: &str| {
        overview(&nodes[0], "", scope)
            .await
            .unwrap()
            .full_namespaces
    };
    eventually("it is a finding", || async { full("").await == ["test"] }).await;
    assert!(full("other").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_that_publishes_too_fast_learns_when_to_go_on() {
    let other = v1::TopologyObject {
        address: "queue/other/orders".to_owned(),
        uid: "other".to_owned(),
        ..queue("orders")
    };
    let nodes = [Node::declaring(vec![queue("orders"), other]).await];
    let fast = |messages_per_second| QuotaLimits {
        messages_per_second: Some(messages_per_second),
        ..NONE
    };
    limit(&nodes, fast(1)).await;
    let [node] = &nodes;
    let too_many = publish_request(QUEUE, vec![message("a"); 11]);
    let error = send(&mut node.publisher().await, "", too_many).await;
    assert_eq!(error.unwrap_err().reason, "INVALID_ARGUMENT");
    let many = publish_request(QUEUE, vec![message("a"); 10]);
    send(&mut node.publisher().await, "", many).await.unwrap();

    let error = publish(node, QUEUE, "b").await.unwrap_err();
    assert_eq!(error.reason, "QUOTA_EXCEEDED", "{error:?}");
    let retry_after = error.retry_after.unwrap().seconds;
    assert!((5..=9).contains(&retry_after), "{retry_after}");
    publish(node, "queue/other/orders", "b").await.unwrap();

    // Nothing overtakes a message that its publisher sends again.
    let (sender, stream) = frames();
    let mut publisher = node.publisher().await;
    let replies = within(publisher.publish_stream(stream)).await;
    let frame = |sequence| v1::PublishFrame {
        sequence,
        address: QUEUE.to_owned(),
        messages: vec![message("c")],
        ..Default::default()
    };
    sender.send(frame(1)).await.unwrap();
    let status = ending(&mut replies.unwrap().into_inner()).await;
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(detail(&status).reason, "NOT_LEADER");

    limit(&nodes, fast(100_000)).await;
    publish(node, QUEUE, "d").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_frame_waits_for_its_turn_and_lets_other_clients_pass() {
    let nodes = [Node::declaring(vec![queue("orders")]).await];
    let fast = |messages_per_second| QuotaLimits {
        messages_per_second: Some(messages_per_second),
        ..NONE
    };
    limit(&nodes, fast(8)).await;
    let [node] = &nodes;
    let (sender, stream) = frames();
    let replies = within(node.publisher().await.publish_stream(stream)).await;
    let mut replies = replies.unwrap().into_inner();
    let frame = v1::PublishFrame {
        sequence: 1,
        address: QUEUE.to_owned(),
        messages: vec![message("a"); 1000],
        ..Default::default()
    };
    sender.send(frame).await.unwrap();
    eventually("the frame pays", || async {
        node.running().cluster().quota_use()[0].messages_per_second > 0
    })
    .await;

    publish(node, QUEUE, "b").await.unwrap();

    limit(&nodes, fast(100_000)).await;
    let results = loop {
        if let Some(v1::publish_reply::Reply::Decision(decision)) = next(&mut replies).await.reply {
            break decision.results;
        }
    };
    let Some(v1::publish_result::Outcome::Acknowledged(first)) = &results[0].outcome else {
        panic!("{:?}", results[0]);
    };
    assert_eq!(
        first.offsets.unwrap().first,
        1,
        "the single message came first"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_above_its_quota_gets_no_new_binding() {
    let all = millrace_server::config::ClientQuotas::everywhere(10);
    let nodes = [Node::with(|config| config.client_quotas = all).await];
    let [node] = &nodes;
    node.declare(vec![topic("events", 1)]).await;
    let (old, new) = ("queue/test/old", "queue/test/new");
    let mut admin = node.admin().await;
    for address in [old, new] {
        admin.declare(declare("", address)).await.unwrap();
    }
    admin.bind(bind("", old)).await.unwrap();
    publish(node, TOPIC, &"x".repeat(2_000)).await.unwrap();
    limit(
        &nodes,
        QuotaLimits {
            bytes: Some(1_000),
            ..NONE
        },
    )
    .await;

    let refused = admin.bind(bind("", new)).await;
    assert_refused(refused, Code::ResourceExhausted, "QUOTA_EXCEEDED");
    admin.bind(bind("", old)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_that_are_made_below_a_quota_do_not_multiply_it() {
    let all = millrace_server::config::ClientQuotas::everywhere(10);
    let nodes = [Node::with(|config| config.client_quotas = all).await];
    let [node] = &nodes;
    let bound = |name: String, topic: &str, pattern: &str| {
        queue_with(&name, |spec| spec.bindings.push(binding(topic, pattern)))
    };
    let mut objects = vec![topic("events", 1), topic("wide", 1), topic("narrow", 1)];
    for number in 0..10 {
        objects.push(bound(format!("w{number}"), "topic/test/wide", "#"));
        objects.push(bound(format!("n{number}"), "topic/test/narrow", "other"));
    }
    node.declare(objects).await;
    let bytes = Some(10_000);
    limit(&nodes, QuotaLimits { bytes, ..NONE }).await;

    let letter = "x".repeat(2_000);
    let refused = publish(node, "topic/test/wide", &letter).await.unwrap_err();
    assert_eq!(refused.reason, "QUOTA_EXCEEDED");
    for address in ["topic/test/narrow", TOPIC] {
        publish(node, address, &letter).await.unwrap();
    }

    let (mut admin, mut made) = (node.admin().await, 0);
    for number in 0..8 {
        let address = format!("queue/test/c{number}");
        admin.declare(declare("", &address)).await.unwrap();
        made += u32::from(admin.bind(bind("", &address)).await.is_ok());
    }
    assert!((1..=4).contains(&made), "{made} bindings");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_connections_of_a_namespace_count_in_the_whole_cluster() {
    let (nodes, key) = (three().await, TestKey::elliptic("a"));
    nodes
        .iter()
        .for_each(|node| using(node, &accepting(&key, "")));
    let connections = Some(2);
    let limits = QuotaLimits {
        connections,
        ..NONE
    };
    limit(&nodes, limits).await;
    let token = key.token("test", "worker", Moment::now().wall);
    let request = || publish_request(QUEUE, vec![message("a")]);
    let mut publishers = Vec::new();
    for node in &nodes {
        publishers.push(node.publisher().await);
    }
    for publisher in &mut publishers[..2] {
        for _ in 0..2 {
            send(publisher, &token, request()).await.unwrap();
        }
    }
    let mut last = publishers.pop().unwrap();
    let error = send(&mut last, &token, request()).await.unwrap_err();
    assert_eq!(error.reason, "QUOTA_EXCEEDED", "{error:?}");
    assert_eq!(error.metadata["what"], "connections");

    drop(publishers);
    eventually("the others are gone", || {
        let mut last = last.clone();
        let (token, request) = (token.clone(), request());
        async move { send(&mut last, &token, request).await.is_ok() }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_in_the_access_file_hold_without_a_restart_and_people_see_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.yaml");
    fs::write(&path, "mode: Open\n").unwrap();
    let source = AccessSource::Person(path.clone());
    let node = Node::with(|config| config.access = Some(source)).await;
    node.declare(vec![queue("orders")]).await;
    let half = "x".repeat(600_000);
    publish(&node, QUEUE, &half).await.unwrap();
    let shown = || async {
        let request = v1::QuotasRequest::default();
        let quotas = node.admin().await.quotas(request).await.unwrap();
        quotas.into_inner().namespaces
    };
    assert_eq!(shown().await, []);

    fs::write(&path, "mode: Open\nquotas: {default: {bytes: 1Mi}}\n").unwrap();
    eventually("the quota holds", || async { !shown().await.is_empty() }).await;
    let error = publish(&node, QUEUE, &half).await.unwrap_err();
    assert_eq!(error.reason, "QUOTA_EXCEEDED", "{error:?}");
    let quotas = &shown().await[0];
    assert_eq!(quotas.namespace, "test");
    let bytes = quotas.bytes.unwrap();
    assert_eq!(bytes.limit, Some(1 << 20));
    assert!(bytes.used >= 600_000, "{bytes:?}");
    let (_, metrics) = node.get("/metrics").await;
    let series = r#"millrace_quota_used_ratio{tenant="test",what="bytes"} 0.57"#;
    assert!(metrics.contains(series), "{metrics}");

    fs::write(&path, "mode: Open\n").unwrap();
    eventually("there is no quota", || async { shown().await.is_empty() }).await;
    publish(&node, QUEUE, &half).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_batch_uses_nothing_of_the_quota() {
    let nodes = [Node::declaring(vec![queue("orders")]).await];
    let limits = QuotaLimits {
        messages_per_second: Some(100),
        ..NONE
    };
    limit(&nodes, limits).await;
    let [node] = &nodes;
    let mut request = publish_request(QUEUE, Vec::new());
    request.batches.push(v1::RecordBatch {
        count: u32::MAX,
        ..batch(&[message("a")])
    });
    let refused = send(&mut node.publisher().await, "", request).await;
    assert_ne!(refused.unwrap_err().reason, "QUOTA_EXCEEDED");

    publish(node, QUEUE, "b").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_sqs_client_is_throttled_while_its_namespace_has_too_many_connections() {
    let (nodes, key) = ([Node::with(listening).await], TestKey::elliptic("a"));
    let [node] = &nodes;
    node.declare(vec![queue("orders")]).await;
    // In this mode connections count, and requests need no signature.
    using(node, &accepting(&key, "mode: Audit\n"));
    let limits = QuotaLimits {
        connections: Some(1),
        ..NONE
    };
    limit(&nodes, limits).await;
    let token = key.token("test", "worker", Moment::now().wall);
    let head = json_head("SendMessage");
    let head = format!("{head}\r\nx-amz-security-token: {token}");
    let body = json!({"QueueUrl": ORDERS, "MessageBody": "a"}).to_string();

    let address = node.running().addresses().listeners["sqs"];
    let mut first = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!("{head}\r\nhost: a\r\ncontent-length: {length}\r\n\r\n{body}");
    first.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0_u8; 12];
    within(first.read_exact(&mut status)).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200");

    let refused = ask(node, &head, &body).await.body;
    assert!(refused.contains("RequestThrottled"), "{refused}");
    assert!(refused.contains("connections"), "{refused}");

    drop(first);
    eventually("the first connection is gone", || async {
        let answer = ask(node, &head, &body).await;
        answer.head.starts_with("http/1.1 200")
    })
    .await;
}
