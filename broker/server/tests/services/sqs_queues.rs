//! Queues that clients of Amazon SQS create, change and delete.

use std::time::Instant;

use futures::future::join_all;
use millrace_proto::v1;
use serde_json::{Value, json};

use crate::sqs::{ORDERS, call, done, fifo, listening, receive};
use crate::sqs_habits::sns;
use crate::support::*;

/// A node on which clients may declare queues.
pub(crate) async fn node() -> Node {
    let node = Node::with(listening).await;
    node.has_every_feature().await;
    let wait = prost_types::Duration {
        seconds: 1,
        nanos: 0,
    };
    let patient = queue_with("orders", |spec| spec.receive_wait = Some(wait));
    node.declare(vec![patient]).await;
    node
}

pub(crate) fn allow(node: &Node) {
    let quotas = millrace_cluster::ClientQuotas::everywhere(5);
    node.running().cluster().allow_clients(quotas);
}

/// An attribute of a queue.
pub(crate) async fn attribute(node: &Node, url: &Value, name: &str) -> Value {
    let request = json!({"QueueUrl": url, "AttributeNames": [name]});
    done(node, "GetQueueAttributes", request).await["Attributes"][name].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_create_and_delete_queues_where_they_may() {
    let mut node = node().await;
    let attributes = json!({
        "VisibilityTimeout": "7",
        "FifoQueue": "true",
        "ContentBasedDeduplication": "true",
    });
    let request = json!({"QueueName": "My_Steps.fifo", "Attributes": attributes});
    let refused = call(&node, "CreateQueue", request.clone()).await;
    assert!(refused.body.contains("AccessDenied"), "{}", refused.body);

    allow(&node);
    let created = done(&node, "CreateQueue", request.clone()).await;
    assert_eq!(done(&node, "CreateQueue", request).await, created);
    let url = &created["QueueUrl"];
    let names = json!({"QueueUrl": url, "AttributeNames": ["All"]});
    let known = done(&node, "GetQueueAttributes", names).await;
    for (name, value) in [
        ("VisibilityTimeout", "7"),
        ("FifoQueue", "true"),
        ("MaximumMessageSize", "1048576"),
    ] {
        assert_eq!(known["Attributes"][name], value);
    }
    let body = "x".repeat(1 << 20);
    let sent = json!({"QueueUrl": url, "MessageBody": body, "MessageGroupId": "a"});
    done(&node, "SendMessage", sent).await;

    let other = json!({"QueueName": "My_Steps.fifo", "Attributes": {"VisibilityTimeout": "8"}});
    let exists = call(&node, "CreateQueue", other).await;
    assert!(exists.body.contains("QueueNameExists"), "{}", exists.body);
    done(&node, "DeleteQueue", json!({ "QueueUrl": url })).await;
    let gone = call(&node, "PurgeQueue", json!({ "QueueUrl": url })).await;
    assert!(gone.body.contains("QueueDoesNotExist"), "{}", gone.body);
    let fixed = call(&node, "DeleteQueue", json!({"QueueUrl": ORDERS})).await;
    assert!(fixed.body.contains("AccessDenied"), "{}", fixed.body);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fifo_queue_recognises_messages_as_its_creator_says() {
    let mut node = node().await;
    allow(&node);
    let attributes = json!({"FifoQueue": "true", "DeduplicationScope": "messageGroup"});
    let request = json!({"QueueName": "a.fifo", "Attributes": attributes});
    let created = join_all([request.clone(), request].map(|it| done(&node, "CreateQueue", it)));
    let created = created.await;
    let url = &created[0]["QueueUrl"];
    for (name, value) in [
        ("ContentBasedDeduplication", "false"),
        ("DeduplicationScope", "messageGroup"),
    ] {
        assert_eq!(attribute(&node, url, name).await, value);
    }
    assert!(attribute(&node, url, "CreatedTimestamp").await.is_string());
    let tags = done(&node, "ListQueueTags", json!({ "QueueUrl": url })).await;
    assert_eq!(tags, json!({}));

    let entry = |id: &str, group: &str| {
        json!({"Id": id, "MessageBody": "x", "MessageGroupId": group,
               "MessageDeduplicationId": "7"})
    };
    let entries = [entry("1", "a"), entry("2", "b"), entry("3", "a")];
    let batch = json!({"QueueUrl": url, "Entries": entries});
    done(&node, "SendMessageBatch", batch).await;
    let wanted = json!({"AttributeNames": ["All"]});
    let found = receive(&node, url.as_str().unwrap(), wanted).await;
    let own = |it: &Value| {
        let attributes = &it["Attributes"];
        let names = ["MessageGroupId", "MessageDeduplicationId"];
        names.map(|name| attributes[name].as_str().unwrap().to_owned())
    };
    let found: Vec<_> = found.iter().map(own).collect();
    assert_eq!(found, [["a", "7"], ["b", "7"]]);

    let without = json!({"QueueUrl": url, "MessageBody": "x", "MessageGroupId": "a"});
    let refused = call(&node, "SendMessage", without).await;
    let text = "ContentBasedDeduplication";
    assert!(refused.body.contains(text), "{}", refused.body);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_changes_under_its_messages() {
    let mut node = node().await;
    allow(&node);
    let created = done(&node, "CreateQueue", json!({"QueueName": "own"})).await;
    let url = &created["QueueUrl"];
    done(
        &node,
        "SendMessage",
        json!({"QueueUrl": url, "MessageBody": "kept"}),
    )
    .await;
    let policy = json!({"deadLetterTargetArn": "arn:aws:sqs:eu:test:orders", "maxReceiveCount": 3});
    let attributes = json!({
        "VisibilityTimeout": "7",
        "ReceiveMessageWaitTimeSeconds": "20",
        "RedrivePolicy": policy.to_string(),
    });
    let request = json!({"QueueUrl": url, "Attributes": attributes});
    done(&node, "SetQueueAttributes", request).await;
    for (name, value) in [
        ("VisibilityTimeout", "7"),
        ("ReceiveMessageWaitTimeSeconds", "20"),
    ] {
        assert_eq!(attribute(&node, url, name).await, value);
    }
    let policy = attribute(&node, url, "RedrivePolicy").await;
    assert!(policy.as_str().unwrap().contains("\"maxReceiveCount\":3"));
    assert_eq!(
        receive(&node, url.as_str().unwrap(), json!({})).await[0]["Body"],
        "kept"
    );

    for (name, value, expected) in [
        ("VisibilityTimeout", "x", "InvalidAttributeValue"),
        ("Color", "red", "InvalidAttributeName"),
        ("FifoQueue", "true", "InvalidAttributeName"),
    ] {
        let request = json!({"QueueUrl": url, "Attributes": {name: value}});
        let refused = call(&node, "SetQueueAttributes", request).await;
        assert!(refused.body.contains(expected), "{}", refused.body);
    }
    // What YAML declares is changed there.
    let request = json!({"QueueUrl": ORDERS, "Attributes": {"VisibilityTimeout": "7"}});
    let refused = call(&node, "SetQueueAttributes", request).await;
    let field = "set spec.delivery.ackDeadline of its Queue";
    assert!(refused.body.contains(field), "{}", refused.body);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tags_come_and_go() {
    let mut node = node().await;
    allow(&node);
    let request = json!({"QueueName": "own", "tags": {"team": "shop", "stage": "test"}});
    let created = done(&node, "CreateQueue", request).await;
    let url = &created["QueueUrl"];
    let tags = async || done(&node, "ListQueueTags", json!({"QueueUrl": url})).await;
    assert_eq!(
        tags().await["Tags"],
        json!({"team": "shop", "stage": "test"})
    );
    let request = json!({"QueueUrl": url, "Tags": {"stage": "live", "cost": ""}});
    done(&node, "TagQueue", request).await;
    let request = json!({"QueueUrl": url, "TagKeys": ["team", "none"]});
    done(&node, "UntagQueue", request).await;
    assert_eq!(tags().await["Tags"], json!({"stage": "live", "cost": ""}));

    let many: serde_json::Map<_, _> = (0..50).map(|n| (n.to_string(), "".into())).collect();
    let refused = call(&node, "TagQueue", json!({"QueueUrl": url, "Tags": many})).await;
    assert!(refused.body.contains("Too many tags"), "{}", refused.body);
    let refused = call(
        &node,
        "TagQueue",
        json!({"QueueUrl": ORDERS, "Tags": {"a": "b"}}),
    )
    .await;
    assert!(refused.body.contains("metadata.labels"), "{}", refused.body);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_does_not_say_how_long_waits_as_long_as_the_queue_says() {
    let mut node = node().await;
    let start = Instant::now();
    let request = json!({"QueueUrl": ORDERS});
    assert_eq!(done(&node, "ReceiveMessage", request).await, json!({}));
    let after_sqs = start.elapsed();
    let request = v1::ReceiveRequest {
        address: "queue/test/orders".into(),
        ..v1::ReceiveRequest::default()
    };
    node.consumer().await.receive(request).await.unwrap();
    let after_grpc = start.elapsed();
    let second = std::time::Duration::from_secs(1);
    assert!(
        after_sqs >= second && after_grpc >= second * 2,
        "{after_sqs:?}, {after_grpc:?}"
    );

    let slow = queue_with("slow", |spec| spec.receive_wait = Some(seconds(15)));
    node.declare(vec![slow]).await;
    let at_once = json!({"QueueUrl": "http://any/test/slow", "WaitTimeSeconds": 0});
    let start = Instant::now();
    done(&node, "ReceiveMessage", at_once).await;
    assert!(start.elapsed() < second * 15);
    node.stop().await;
}

/// Says why a change of the YAML is refused.
async fn refused(node: &Node, upserts: Vec<v1::TopologyObject>) -> String {
    let mut cluster = node.cluster().await;
    let request = v1::ApplyTopologyRequest {
        base_revision: topology(&mut cluster).await.revision,
        upserts,
        ..Default::default()
    };
    let refusal = cluster.apply_topology(request).await.unwrap_err();
    refusal.message().to_owned()
}

/// Spring creates its queues at the start, which may be before their YAML is applied.
#[tokio::test(flavor = "multi_thread")]
async fn yaml_takes_over_a_fifo_queue_by_its_whole_name_and_is_refused_beside_it() {
    let node = node().await;
    allow(&node);
    let request = json!({"QueueName": "orders.fifo", "Attributes": {"FifoQueue": "true"}});
    done(&node, "CreateQueue", request).await;

    let beside = refused(&node, vec![fifo("orders")]).await;
    let together = refused(&node, vec![fifo("a"), fifo("a.fifo")]).await;

    assert!(beside.contains("add `name: orders.fifo`"), "{beside}");
    assert!(together.contains("the same name in SQS"), "{together}");
    node.declare(vec![fifo("orders.fifo")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fifo_queue_does_not_come_back_under_a_name_that_its_subscriptions_miss() {
    let node = node().await;
    allow(&node);
    let request = json!({"QueueName": "steps.fifo", "Attributes": {"FifoQueue": "true"}});
    let created = done(&node, "CreateQueue", request).await;
    let fifo_topic = "Attributes.entry.1.key=FifoTopic&Attributes.entry.1.value=true";
    sns(
        &node,
        &format!("Action=CreateTopic&Name=t.fifo&{fifo_topic}"),
    )
    .await;
    let topic = "TopicArn=arn:aws:sns:us-east-1:test:t.fifo";
    let queue = "Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:test:steps.fifo";
    sns(&node, &format!("Action=Subscribe&{topic}&{queue}")).await;
    done(&node, "DeleteQueue", created).await;

    let why = refused(&node, vec![fifo("steps")]).await;

    assert!(why.contains("wait for queue/test/steps.fifo"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphan_hides_no_queue_that_has_its_sqs_name_and_does_not_return_beside_it() {
    let node = node().await;
    let old = fifo("steps.fifo");
    node.declare(vec![old.clone()]).await;
    let mut cluster = node.cluster().await;
    let request = v1::ApplyTopologyRequest {
        base_revision: topology(&mut cluster).await.revision,
        removals: vec![v1::Removal {
            address: old.address,
            uid: old.uid,
        }],
        ..Default::default()
    };
    cluster.apply_topology(request).await.unwrap();
    node.declare(vec![fifo("steps")]).await;

    node.publish("queue/test/steps", vec![message("a")]).await;

    assert_eq!(receive(&node, "/test/steps.fifo", json!({})).await.len(), 1);
    let why = refused(&node, vec![fifo("steps.fifo")]).await;
    assert!(why.contains("the same name in SQS"), "{why}");
}
