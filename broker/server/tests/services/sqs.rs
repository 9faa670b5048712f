//! Tests the port for clients of Amazon SQS, over HTTP as the SDKs use it.

use futures::future::join_all;
use millrace_crds::listeners::ListenerKind;
use millrace_proto::v1;
use millrace_proto::v1::header::Value as Header;
use millrace_proto::v1::queue_rules::Ordering;
use millrace_proto::v1::settlement::Outcome;
use millrace_server::config::ListenerConfig;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::elsewhere;
use crate::support::*;

pub(crate) const ORDERS: &str = "http://any/test/orders";

pub(crate) fn listening(config: &mut millrace_server::Config) {
    let mut listener = ListenerConfig::local(ListenerKind::named("sqs").unwrap());
    listener.settings.namespace = "test".into();
    config.listeners.push(listener);
}

pub(crate) async fn node(objects: Vec<v1::TopologyObject>) -> Node {
    let node = Node::with(listening).await;
    node.has_every_feature().await;
    node.declare(objects).await;
    node
}

pub(crate) fn fifo(name: &str) -> v1::TopologyObject {
    queue_with(name, |spec| {
        spec.rules = Some(v1::QueueRules {
            ordering: Ordering::Key.into(),
            ..v1::QueueRules::default()
        });
    })
}

/// An answer: status, headers in lower case, and body.
pub(crate) struct Answer {
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap()
    }
}

/// Sends a request on a connection of its own.
async fn open(node: &Node, head: &str, body: &str) -> TcpStream {
    let address = node.running().addresses().listeners["sqs"];
    let mut socket = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!(
        "{head}\r\nhost: queues.example:9\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n\
         {body}"
    );
    socket.write_all(request.as_bytes()).await.unwrap();
    socket
}

pub(crate) async fn ask(node: &Node, head: &str, body: &str) -> Answer {
    let mut socket = open(node, head, body).await;
    let mut text = String::new();
    within(socket.read_to_string(&mut text)).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    Answer {
        head: head.to_lowercase(),
        body: body.to_owned(),
    }
}

pub(crate) fn json_head(action: &str) -> String {
    format!(
        "POST / HTTP/1.1\r\ncontent-type: application/x-amz-json-1.0\r\n\
         x-amz-target: AmazonSQS.{action}"
    )
}

pub(crate) async fn call(node: &Node, action: &str, body: Value) -> Answer {
    ask(node, &json_head(action), &body.to_string()).await
}

/// Makes a call that must succeed, and returns its answer.
pub(crate) async fn done(node: &Node, action: &str, body: Value) -> Value {
    let answer = call(node, action, body).await;
    assert!(
        answer.head.starts_with("http/1.1 200"),
        "{action}: {}",
        answer.body
    );
    answer.json()
}

pub(crate) async fn receive(node: &Node, url: &str, more: Value) -> Vec<Value> {
    let mut request = json!({"QueueUrl": url, "WaitTimeSeconds": 10, "MaxNumberOfMessages": 10});
    request
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    let answer = done(node, "ReceiveMessage", request).await;
    answer["Messages"].as_array().cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_go_between_sqs_and_other_clients_with_their_attributes() {
    let mut node = node(vec![queue("orders")]).await;
    let attributes = json!({
        "count": {"DataType": "Number", "StringValue": "7"},
        "kind": {"DataType": "String", "StringValue": "new"},
    });
    let sent = json!({"QueueUrl": ORDERS, "MessageBody": "one", "MessageAttributes": attributes});
    let sent = done(&node, "SendMessage", sent).await;
    assert_eq!(sent["MD5OfMessageBody"], "f97c5d29941bfb1b2fdab0874906ab82");

    let taken = node.receive("queue/test/orders", 10).await;
    let message = taken[0].message.clone().unwrap();
    assert_eq!(
        (payload(&taken[0].message).as_str(), &message.id),
        ("one", &text(&sent["MessageId"]))
    );
    let values: Vec<_> = message
        .headers
        .iter()
        .map(|it| it.value.clone().unwrap())
        .collect();
    assert_eq!(values, [Header::Integer(7), Header::Text("new".into())]);

    node.publish(
        "queue/test/orders",
        vec![v1::Message {
            id: String::new(),
            ..message
        }],
    )
    .await;
    // Celery's spelling.
    let all = json!({"MessageAttributeNames": ["ALL"], "MessageSystemAttributeNames": ["ALL"]});
    let found = receive(&node, ORDERS, all).await;
    assert_eq!(found[0]["Body"], "one");
    assert_eq!(found[0]["Attributes"]["ApproximateReceiveCount"], "1");
    assert_eq!(found[0]["MessageAttributes"], attributes);
    assert_eq!(
        found[0]["MD5OfMessageAttributes"],
        sent["MD5OfMessageAttributes"]
    );

    for protocol in ["sqs", "grpc"] {
        assert_eq!(crate::listeners::metered(&node, protocol).await, [1.0, 1.0]);
    }

    let handle = &found[0]["ReceiptHandle"];
    done(
        &node,
        "DeleteMessage",
        json!({"QueueUrl": ORDERS, "ReceiptHandle": handle}),
    )
    .await;
    let names = json!({"QueueUrl": ORDERS, "AttributeNames": ["All"]});
    let known = done(&node, "GetQueueAttributes", names).await;
    assert_eq!(
        known["Attributes"]["ApproximateNumberOfMessagesNotVisible"],
        "1"
    );
    node.stop().await;
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_protocol_says_the_same_in_xml() {
    let mut node = node(vec![queue("orders")]).await;
    let form = |path: &str| {
        format!("POST {path} HTTP/1.1\r\ncontent-type: application/x-www-form-urlencoded")
    };
    let found = ask(&node, &form("/"), "Action=GetQueueUrl&QueueName=orders").await;
    let url = "<QueueUrl>http://queues.example:9/test/orders</QueueUrl>";
    assert!(found.body.contains(url), "{}", found.body);
    let sent = "Action=SendMessage&MessageBody=a%3Cb&MessageAttribute.1.Name=n\
                &MessageAttribute.1.Value.DataType=String&MessageAttribute.1.Value.StringValue=v";
    ask(&node, &form("/test/orders"), sent).await;
    let wanted = "Action=ReceiveMessage&MessageAttributeName.1=All&WaitTimeSeconds=10";
    let found = ask(&node, &form("/test/orders"), wanted).await;
    for part in [
        "<Body>a&lt;b</Body>",
        "<Name>n</Name><Value>",
        "<StringValue>v</StringValue>",
    ] {
        assert!(found.body.contains(part), "{}", found.body);
    }
    // No client could read an answer with this character.
    let strange = v1::Message {
        headers: vec![v1::Header {
            name: "strange".into(),
            value: Some(Header::Text("\u{1}".into())),
        }],
        ..message("next")
    };
    node.publish("queue/test/orders", vec![strange]).await;
    let found = ask(&node, &form("/test/orders"), wanted).await;
    let value = "<BinaryValue>AQ==</BinaryValue>";
    assert!(found.body.contains(value), "{}", found.body);
    let missing = ask(&node, &form("/test/other"), "Action=PurgeQueue").await;
    assert!(missing.head.starts_with("http/1.1 400"));
    let code = "<Code>AWS.SimpleQueueService.NonExistentQueue</Code>";
    assert!(missing.body.contains(code), "{}", missing.body);
    node.stop().await;
}

/// The header in which SDKs look for the error's code of the older protocol.
fn query_error(answer: &Answer) -> &str {
    let mut headers = answer.head.lines();
    let found = headers.find(|line| line.starts_with("x-amzn-query-error"));
    found.expect("an error has this header")
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_have_the_type_and_the_code_that_sdks_look_for() {
    let mut node = node(vec![queue("orders")]).await;
    let no_handle = json!({"QueueUrl": ORDERS, "ReceiptHandle": "none of ours"});
    let table = [
        (
            "GetQueueUrl",
            json!({"QueueName": "x"}),
            "QueueDoesNotExist",
            "NonExistentQueue",
        ),
        (
            "DeleteMessage",
            no_handle,
            "ReceiptHandleIsInvalid",
            "ReceiptHandleIsInvalid",
        ),
        (
            "SendMessage",
            json!({"QueueUrl": ORDERS}),
            "MissingRequired",
            "MissingParameter",
        ),
        (
            "AddPermission",
            json!({"QueueUrl": ORDERS}),
            "UnsupportedOperation",
            "UnsupportedOperation",
        ),
        (
            "PurgeQueue",
            json!({"Color": "red"}),
            "UnsupportedOperation",
            "UnsupportedOperation",
        ),
        ("Nonsense", json!({}), "InvalidAction", "InvalidAction"),
        (
            "PurgeQueue",
            json!({"QueueUrl": format!("http://any/test/{}", "x".repeat(1 << 20))}),
            "QueueDoesNotExist",
            "NonExistentQueue",
        ),
        (
            "CreateQueue",
            json!({"QueueName": "orders", "Attributes": {"x".repeat(1 << 20): ""}}),
            "InvalidAttributeName",
            "InvalidAttributeName",
        ),
        (
            "PurgeQueue",
            json!("text"),
            "InvalidParameterValue",
            "InvalidParameterValue",
        ),
    ];
    for (action, body, kind, code) in table {
        let answer = call(&node, action, body).await;
        let found = text(&answer.json()["__type"]);
        assert!(
            found.starts_with(&format!("com.amazonaws.sqs#{kind}")),
            "{}",
            answer.body
        );
        assert!(answer.body.len() < 2000, "the error repeats the request");
        let expected = format!("{};sender", code.to_lowercase());
        assert!(query_error(&answer).ends_with(&expected), "{}", answer.head);
    }
    let get = ask(&node, "GET / HTTP/1.1", "").await;
    assert!(get.head.starts_with("http/1.1 400"), "{}", get.head);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_during_a_long_poll_takes_no_message_along() {
    let mut node = node(vec![queue("orders")]).await;
    let poll = json!({"QueueUrl": ORDERS, "WaitTimeSeconds": 20}).to_string();
    let socket = open(&node, &json_head("ReceiveMessage"), &poll).await;
    drop(socket);
    node.publish("queue/test/orders", vec![message("kept")])
        .await;
    let found = receive(&node, ORDERS, json!({"AttributeNames": ["All"]})).await;
    assert_eq!(found[0]["Body"], "kept");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_ends_long_polls_at_once() {
    let patient = |config: &mut millrace_server::Config| {
        listening(config);
        config.drain_timeout = std::time::Duration::from_secs(60);
    };
    let mut node = Node::with(patient).await;
    node.declare(vec![queue("orders")]).await;
    let poll = json!({"QueueUrl": ORDERS, "WaitTimeSeconds": 20}).to_string();
    let mut socket = open(&node, &json_head("ReceiveMessage"), &poll).await;
    // A node that stops resets the connections that it has not accepted yet.
    eventually("the node has read the request", || async {
        let metrics = node.get("/metrics").await.1;
        metrics.contains(r#"millrace_requests_total{protocol="sqs"} 1"#)
    })
    .await;
    let idle = TcpStream::connect(node.running().addresses().listeners["sqs"])
        .await
        .unwrap();
    let start = std::time::Instant::now();
    let (mut answer, running) = (String::new(), node.take());
    let (read, ()) = tokio::join!(socket.read_to_string(&mut answer), running.stop());
    read.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    let waited = start.elapsed();
    assert!(waited < std::time::Duration::from_secs(15), "{waited:?}");
    drop(idle);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fifo_queue_keeps_the_order_of_groups_and_stores_nothing_twice() {
    let mut node = node(vec![fifo("orders")]).await;
    let found = done(&node, "GetQueueUrl", json!({"QueueName": "orders.fifo"})).await;
    let url = text(&found["QueueUrl"]);
    fn entry(id: &str, group: &str, body: &str) -> Value {
        json!({"Id": id, "MessageGroupId": group, "MessageBody": body})
    }
    let entries = [
        entry("1", "a", "a1"),
        entry("2", "a", "a2"),
        entry("3", "b", "b1"),
    ];
    let batch = json!({"QueueUrl": url, "Entries": entries});
    let first = done(&node, "SendMessageBatch", batch.clone()).await;
    let again = done(&node, "SendMessageBatch", batch).await;
    assert_eq!(
        first, again,
        "the same messages have the same ids and numbers"
    );

    let taken = receive(&node, &url, json!({"AttributeNames": ["MessageGroupId"]})).await;
    let bodies: Vec<_> = taken.iter().map(|it| text(&it["Body"])).collect();
    assert_eq!(bodies, ["a1", "a2", "b1"], "a group comes together");
    let handle = &taken[0]["ReceiptHandle"];
    let deleted = json!({"QueueUrl": url, "ReceiptHandle": handle});
    done(&node, "DeleteMessage", deleted.clone()).await;
    // SDKs repeat a request whose answer was lost.
    done(&node, "DeleteMessage", deleted).await;

    let handle = &taken[1]["ReceiptHandle"];
    let show = json!({"QueueUrl": url, "ReceiptHandle": handle, "VisibilityTimeout": 0});
    done(&node, "ChangeMessageVisibility", show).await;
    let visible = receive(&node, &url, json!({"VisibilityTimeout": 0})).await;
    assert_eq!(visible[0]["Body"], "a2");
    assert_eq!(receive(&node, &url, json!({})).await[0]["Body"], "a2");
    let outdated = json!({"QueueUrl": url, "ReceiptHandle": visible[0]["ReceiptHandle"]});
    let expired = call(&node, "DeleteMessage", outdated).await;
    assert!(
        expired.body.contains("The receipt handle has expired"),
        "{}",
        expired.body
    );

    let alone = json!({"QueueUrl": url, "MessageBody": "x"});
    assert!(
        call(&node, "SendMessage", alone)
            .await
            .body
            .contains("MessageGroupId")
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_are_moved_back_to_where_they_died() {
    let mut node = node(vec![queue("orders")]).await;
    node.publish("queue/test/orders", vec![message("a"), message("b")])
        .await;
    let taken = node.receive("queue/test/orders", 2).await;
    let mut consumer = node.consumer().await;
    let request = v1::SettleRequest {
        settlements: vec![settlement(Outcome::Reject, &taken)],
        ..v1::SettleRequest::default()
    };
    consumer.settle(request).await.unwrap();
    let dead = "http://any/test/orders--dead";
    eventually("both are dead letters", || async {
        let names = json!({"QueueUrl": dead, "AttributeNames": ["All"]});
        let known = done(&node, "GetQueueAttributes", names).await;
        known["Attributes"]["ApproximateNumberOfMessages"] == "2"
    })
    .await;
    let arn = "arn:aws:sqs:eu-west-1:test:orders--dead";
    let started = done(&node, "StartMessageMoveTask", json!({"SourceArn": arn})).await;
    assert!(started["TaskHandle"].is_string());
    let back = receive(&node, ORDERS, json!({})).await;
    assert!(!back.is_empty());
    eventually("the task has ended", || async {
        let tasks = done(&node, "ListMessageMoveTasks", json!({"SourceArn": arn})).await;
        let task = &tasks["Results"][0];
        task["Status"] == "COMPLETED" && task["ApproximateNumberOfMessagesMoved"] == 2
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_wait_for_their_group_are_counted_and_moved() {
    let mut node = node(vec![fifo("orders"), fifo("other")]).await;
    let messages = vec![keyed("a", "1"), keyed("a", "2"), keyed("a", "3")];
    node.publish("queue/test/orders", messages).await;
    let (orders, other) = ("http://any/test/orders.fifo", "http://any/test/other.fifo");
    let visible = async |url: &str| {
        let names = json!({"QueueUrl": url, "AttributeNames": ["All"]});
        let known = done(&node, "GetQueueAttributes", names).await;
        known["Attributes"]["ApproximateNumberOfMessages"].clone()
    };
    let one = json!({"VisibilityTimeout": 600, "MaxNumberOfMessages": 1});
    let held = receive(&node, orders, one).await;
    assert_eq!(held.len(), 1);
    assert_eq!(visible(orders).await, "2");
    let handle = &held[0]["ReceiptHandle"];
    let show = json!({"QueueUrl": orders, "ReceiptHandle": handle, "VisibilityTimeout": 0});
    done(&node, "ChangeMessageVisibility", show).await;

    let order = json!({
        "SourceArn": "arn:aws:sqs:any:test:orders.fifo",
        "DestinationArn": "arn:aws:sqs:any:test:other.fifo",
    });
    done(&node, "StartMessageMoveTask", order).await;

    eventually("all have moved", || async { visible(other).await == "3" }).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_serves_any_queue() {
    let mut nodes = elsewhere::declared(elsewhere::founders(listening).await).await;
    for (n, node) in nodes.iter().enumerate() {
        let sent = json!({"QueueUrl": ORDERS, "MessageBody": n.to_string()});
        done(node, "SendMessage", sent).await;
        let other = &nodes[(n + 1) % nodes.len()];
        let taken = receive(other, ORDERS, json!({})).await;
        assert_eq!(taken[0]["Body"], n.to_string());
        let last = &nodes[(n + 2) % nodes.len()];
        let handle = &taken[0]["ReceiptHandle"];
        done(
            last,
            "DeleteMessage",
            json!({"QueueUrl": ORDERS, "ReceiptHandle": handle}),
        )
        .await;
    }
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn polls_at_all_nodes_end_without_an_error_when_the_leader_stops() {
    let mut nodes = elsewhere::declared(elsewhere::founders(listening).await).await;
    let poll = json!({"QueueUrl": ORDERS, "WaitTimeSeconds": 5}).to_string();
    let (leader, mut sockets) = (
        elsewhere::leader(&nodes, elsewhere::QUEUE).await,
        Vec::new(),
    );
    for node in &nodes {
        sockets.push(open(node, &json_head("ReceiveMessage"), &poll).await);
        eventually("the node has read the request", || async {
            let metrics = node.get("/metrics").await.1;
            metrics.contains(r#"millrace_requests_total{protocol="sqs"} 1"#)
        })
        .await;
    }
    nodes[leader].stop().await;
    for mut socket in sockets {
        let mut answer = String::new();
        within(socket.read_to_string(&mut answer)).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    join_all(nodes.iter_mut().map(Node::stop)).await;
}
