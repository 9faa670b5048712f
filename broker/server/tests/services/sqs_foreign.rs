//! Messages of other protocols and queues from YAML, as Spring Cloud AWS needs them.

use std::collections::BTreeSet;

use millrace_proto::v1;
use serde_json::{Value, json};

use crate::exchanges::binding;
use crate::sqs::{ORDERS, ask, call, done, fifo, json_head, node, receive};
use crate::sqs_habits::sns;
use crate::sqs_queues::attribute;
use crate::support::*;

const STEPS: &str = "http://any/test/steps.fifo";

/// The different values of a system attribute.
fn values<'a>(messages: &'a [Value], name: &str) -> BTreeSet<&'a str> {
    let values = messages.iter().map(|it| it["Attributes"][name].as_str());
    values.flatten().collect()
}

/// Spring sends no deduplication id if the queue says that it needs none.
#[tokio::test(flavor = "multi_thread")]
async fn a_fifo_queue_from_yaml_asks_for_deduplication_ids_and_takes_messages_without() {
    let node = node(vec![fifo("steps")]).await;
    let by_content = attribute(&node, &json!(STEPS), "ContentBasedDeduplication").await;
    assert_eq!(by_content, "false");
    let without = json!({"QueueUrl": STEPS, "MessageBody": "paid", "MessageGroupId": "a"});
    done(&node, "SendMessage", without).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_of_a_fifo_queue_has_a_group_and_a_deduplication_id_also_as_a_dead_letter() {
    let mut steps = fifo("steps");
    if let Some(v1::topology_object::Spec::Queue(spec)) = &mut steps.spec {
        spec.delivery.as_mut().unwrap().max_deliveries = 1;
    }
    let node = node(vec![steps, queue("plain")]).await;
    for address in ["queue/test/steps", "queue/test/plain"] {
        node.publish(address, vec![message("same"); 2]).await;
    }
    let failing = json!({"AttributeNames": ["All"], "VisibilityTimeout": 0});
    for (name, count) in [("steps.fifo", 2), ("steps--dead", 2), ("plain", 0)] {
        let url = format!("http://any/test/{name}");
        eventually("both messages are there", || async {
            attribute(&node, &json!(url), "ApproximateNumberOfMessages").await == "2"
        })
        .await;
        let found = receive(&node, &url, failing.clone()).await;
        for id in ["MessageGroupId", "MessageDeduplicationId"] {
            assert_eq!(values(&found, id).len(), count, "{name}: {found:?}");
        }
        receive(&node, &url, json!({"WaitTimeSeconds": 0})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn spring_gets_a_uuid_for_any_message_id_and_other_clients_the_id() {
    let node = node(vec![queue("orders")]).await;
    let uuid = "0b9f6c1e-7a52-4d0c-9f3e-5d1b2c3a4e5f";
    let ids = ["order-1", "order-1", "order-2", uuid];
    let messages = ids.map(|id| v1::Message {
        id: id.into(),
        ..message("a")
    });
    node.publish("queue/test/orders", messages.into()).await;
    let request = json!({
        "QueueUrl": "/test/orders",
        "MaxNumberOfMessages": 10,
        "VisibilityTimeout": 0,
        "MessageAttributeNames": ["All"],
    });
    let read = async |agent: &str| {
        let head = format!("{}\r\nuser-agent: {agent}", json_head("ReceiveMessage"));
        ask(&node, &head, &request.to_string()).await.json()["Messages"].take()
    };

    let plain = read("aws-sdk-java/2.31.54 md/io#sync").await;
    assert_eq!(plain[0]["MessageId"], "order-1");
    for agent in [
        "aws-sdk-java/2.31.54 md/io#async",
        "aws-sdk-java/1.12.1 spring-cloud-aws/2.4.4",
    ] {
        let found = read(agent).await;
        let id = |index: usize| found[index]["MessageId"].as_str().unwrap();
        let lengths: Vec<_> = id(0).split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12], "{found}");
        assert!(id(0) == id(1) && id(0) != id(2) && id(3) == uuid, "{found}");
        let own = &found[0]["MessageAttributes"]["MillraceId"];
        assert_eq!(own["StringValue"], "order-1");
    }
}

/// Many clients take the message ids as the ids of a batch's entries.
#[tokio::test(flavor = "multi_thread")]
async fn message_ids_of_any_form_name_the_entries_of_a_batch_also_if_they_repeat() {
    let node = node(vec![queue("orders")]).await;
    let messages = ["ID:1:1-2", "same", "same"].map(|id| v1::Message {
        id: id.into(),
        ..message("a")
    });
    node.publish("queue/test/orders", messages.into()).await;
    let found = receive(&node, ORDERS, json!({})).await;
    let entry = |it: &Value| json!({"Id": it["MessageId"], "ReceiptHandle": it["ReceiptHandle"]});
    let batch = |entries: Vec<Value>| json!({"QueueUrl": ORDERS, "Entries": entries});

    let twice = call(
        &node,
        "DeleteMessageBatch",
        batch(vec![entry(&found[0]); 2]),
    )
    .await;
    let all = batch(found.iter().map(entry).collect());
    let deleted = done(&node, "DeleteMessageBatch", all).await;

    assert!(twice.body.contains("IdsNotDistinct"), "{}", twice.body);
    assert_eq!(deleted["Successful"].as_array().map(Vec::len), Some(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_without_ids_get_other_ones_in_each_queue() {
    let all = binding("topic/test/amq.fanout", "#");
    let bound = ["a", "b"].map(|name| queue_with(name, |it| it.bindings.push(all.clone())));
    let node = node(bound.into()).await;
    node.publish(&all.topic, vec![message("a")]).await;

    let a = receive(&node, "/test/a", json!({})).await;
    let b = receive(&node, "/test/b", json!({})).await;

    assert_ne!(a[0]["MessageId"], b[0]["MessageId"]);
}

fn resource(kind: &str, name: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: millrace.dev/v1alpha1, kind: {kind}, metadata: {{name: {name}, namespace: \
         test}}, spec: {{{spec}, dedup: {{perMessageGroup: true}}}}}}"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn fifo_queues_and_topics_from_yaml_can_deduplicate_within_each_group() {
    let bound = "ordering: Key, bindings: [{topic: {name: t.fifo}}]";
    let yaml = [
        resource("Queue", "steps", bound),
        resource("Topic", "t", "name: t.fifo, storage: None, type: Fanout"),
    ];
    let node = node(millrace_crds::load(&yaml.join("\n---\n")).unwrap()).await;

    for group in ["a", "b", "a"] {
        let sent = json!({"QueueUrl": STEPS, "MessageBody": "on", "MessageGroupId": group});
        done(&node, "SendMessage", sent).await;
        let topic = "TopicArn=arn:aws:sns:us-east-1:test:t.fifo";
        let publish = format!("Action=Publish&{topic}&Message=on&MessageGroupId={group}");
        sns(&node, &publish).await;
    }

    let count = attribute(&node, &json!(STEPS), "ApproximateNumberOfMessages").await;
    assert_eq!(count, "4");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_that_have_created_a_queue_and_a_topic_work_after_their_export() {
    let yaml = [
        resource(
            "Queue",
            "steps",
            "ordering: Key, limits: {maxMessageBytes: 320Ki}",
        ),
        resource("Topic", "t", "name: t.fifo, storage: None, type: Fanout"),
    ];
    let node = node(millrace_crds::load(&yaml.join("\n---\n")).unwrap()).await;
    let create = |size: &str| {
        json!({"QueueName": "steps.fifo", "Attributes": {
            "DeduplicationScope": "messageGroup",
            "FifoThroughputLimit": "perMessageGroupId",
            "MaximumMessageSize": size,
            "RedriveAllowPolicy": r#"{"redrivePermission":"allowAll"}"#,
        }})
    };
    let attributes = [
        ("FifoTopic", "true"),
        ("ContentBasedDeduplication", "false"),
        ("DisplayName", "News"),
    ];
    let fields = (1..).zip(attributes).map(|(n, (key, value))| {
        format!("Attributes.entry.{n}.key={key}&Attributes.entry.{n}.value={value}")
    });
    let fields = Vec::from_iter(fields).join("&");

    done(&node, "CreateQueue", create("262144")).await;
    sns(&node, &format!("Action=CreateTopic&Name=t.fifo&{fields}")).await;

    let other = call(&node, "CreateQueue", create("262145")).await;
    assert!(other.body.contains("QueueNameExists"), "{}", other.body);
    let topic = "TopicArn=arn:aws:sns:us-east-1:test:t.fifo";
    let large = "x".repeat(500_000);
    sns(
        &node,
        &format!("Action=Publish&{topic}&MessageGroupId=a&Message={large}"),
    )
    .await;
}
