//! Behaviour of Amazon SQS on which its users rely: receipt handles, dead letters and attributes.

use millrace_proto::v1;
use serde_json::{Value, json};

use crate::sqs::{ask, call, done, json_head, receive};
use crate::sqs_queues::{allow, attribute};
use crate::support::*;

async fn node() -> Node {
    let node = crate::sqs_queues::node().await;
    allow(&node);
    node
}

async fn create(node: &Node, name: &str, attributes: Value) -> String {
    let request = json!({"QueueName": name, "Attributes": attributes});
    let created = done(node, "CreateQueue", request).await;
    created["QueueUrl"].as_str().unwrap().to_owned()
}

async fn send(node: &Node, url: &str, body: &str) {
    let request = json!({"QueueUrl": url, "MessageBody": body, "MessageGroupId": "g"});
    done(node, "SendMessage", request).await;
}

pub(crate) async fn sns(node: &Node, fields: &str) -> String {
    let head = "POST / HTTP/1.1\r\ncontent-type: application/x-www-form-urlencoded";
    let answer = ask(node, head, &format!("Version=2010-03-31&{fields}")).await;
    assert!(answer.head.starts_with("http/1.1 200"), "{}", answer.body);
    answer.body
}

/// The messages that are visible now, with all their attributes.
async fn visible(node: &Node, url: &str) -> Vec<Value> {
    receive(
        node,
        url,
        json!({"WaitTimeSeconds": 0, "AttributeNames": ["All"]}),
    )
    .await
}

fn about(url: &str, message: &Value) -> Value {
    json!({"QueueUrl": url, "ReceiptHandle": message["ReceiptHandle"]})
}

fn hiding(url: &str, message: &Value, seconds: u32) -> Value {
    let mut request = about(url, message);
    request["VisibilityTimeout"] = seconds.into();
    request
}

fn arn(name: &str) -> String {
    format!("arn:aws:sqs:us-east-1:test:{name}")
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_visibility_timeout_of_0_the_latest_handle_still_hides_and_deletes() {
    let node = node().await;
    let url = create(&node, "jobs", json!({"VisibilityTimeout": "0"})).await;
    assert_eq!(
        attribute(&node, &json!(url), "VisibilityTimeout").await,
        "0"
    );
    send(&node, &url, "job").await;
    let (first, second) = (visible(&node, &url).await, visible(&node, &url).await);
    let time = |got: &[Value]| got[0]["Attributes"]["ApproximateFirstReceiveTimestamp"].clone();
    assert!(time(&first).is_string() && time(&first) == time(&second));

    let change = "ChangeMessageVisibility";
    let old = call(&node, change, hiding(&url, &first[0], 60)).await;
    assert!(old.body.contains("MessageNotInflight"), "{}", old.body);
    done(&node, change, hiding(&url, &second[0], 60)).await;
    assert!(visible(&node, &url).await.is_empty());
    done(&node, change, hiding(&url, &second[0], 0)).await;
    done(&node, "DeleteMessage", about(&url, &second[0])).await;
    assert!(visible(&node, &url).await.is_empty());
    let gone = call(&node, change, hiding(&url, &second[0], 60)).await;
    assert!(
        gone.body.contains("Message does not exist"),
        "{}",
        gone.body
    );

    let longer = json!({"QueueUrl": url, "Attributes": {"VisibilityTimeout": "1"}});
    done(&node, "SetQueueAttributes", longer).await;
    assert_eq!(
        attribute(&node, &json!(url), "VisibilityTimeout").await,
        "1"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_comes_in_one_call_and_an_old_handle_fails_only_while_its_message_is_there() {
    let node = node().await;
    let fifo = json!({"FifoQueue": "true", "ContentBasedDeduplication": "true"});
    let url = create(&node, "steps.fifo", fifo).await;
    for body in ["1", "2"] {
        send(&node, &url, body).await;
    }
    let first = visible(&node, &url).await;
    for held in &first {
        done(&node, "ChangeMessageVisibility", hiding(&url, held, 0)).await;
    }
    let second = visible(&node, &url).await;
    assert_eq!([&second[0]["Body"], &second[1]["Body"]], ["1", "2"]);

    let old = call(&node, "DeleteMessage", about(&url, &first[1])).await;
    assert!(old.body.contains("has expired"), "{}", old.body);
    for _repeated in 0..2 {
        done(&node, "DeleteMessage", about(&url, &second[1])).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_keeps_its_times_and_its_count() {
    let node = node().await;
    let dead = create(&node, "dead", json!({})).await;
    let policy = json!({"deadLetterTargetArn": arn("dead"), "maxReceiveCount": 1}).to_string();
    let url = create(
        &node,
        "jobs",
        json!({"VisibilityTimeout": "0", "RedrivePolicy": policy}),
    )
    .await;
    send(&node, &url, "job").await;
    let before = visible(&node, &url).await;
    assert!(visible(&node, &url).await.is_empty());

    let after = receive(&node, &dead, json!({"AttributeNames": ["All"]})).await;
    let (before, after) = (&before[0]["Attributes"], &after[0]["Attributes"]);
    for name in ["SentTimestamp", "ApproximateFirstReceiveTimestamp"] {
        assert_eq!(before[name], after[name], "{name}");
    }
    assert_eq!(after["ApproximateReceiveCount"], "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fifo_dead_letter_that_is_sent_back_with_its_ids_is_no_duplicate() {
    let node = node().await;
    let mut fifo = json!({"FifoQueue": "true", "ContentBasedDeduplication": "true"});
    let dead = create(&node, "dead.fifo", fifo.clone()).await;
    let policy = json!({"deadLetterTargetArn": arn("dead.fifo"), "maxReceiveCount": 1});
    fifo["RedrivePolicy"] = policy.to_string().into();
    let url = create(&node, "steps.fifo", fifo).await;
    send(&node, &url, "step").await;
    let held = visible(&node, &url).await;
    done(&node, "ChangeMessageVisibility", hiding(&url, &held[0], 0)).await;
    assert!(visible(&node, &url).await.is_empty());

    let letters = receive(&node, &dead, json!({"AttributeNames": ["All"]})).await;
    let id = &letters[0]["Attributes"]["MessageDeduplicationId"];
    assert_eq!(*id, held[0]["MessageId"]);
    let mut back = json!({"QueueUrl": url, "MessageBody": "step", "MessageGroupId": "g"});
    back["MessageDeduplicationId"] = id.clone();
    done(&node, "SendMessage", back).await;
    assert_eq!(receive(&node, &url, json!({})).await[0]["Body"], "step");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_longer_retention_period_also_holds_for_the_messages_that_wait() {
    let node = node().await;
    let brief = json!({"MessageRetentionPeriod": "600", "VisibilityTimeout": "1"});
    let url = create(&node, "jobs", brief).await;
    send(&node, &url, "job").await;
    let longer = json!({"QueueUrl": url, "Attributes": {"MessageRetentionPeriod": "86400"}});
    done(&node, "SetQueueAttributes", longer).await;
    eventually("the message has a day left", || async {
        let got = node.receive("queue/test/jobs", 1).await;
        (got.iter().filter_map(|it| it.time_left)).any(|it| it.seconds > 86_000)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_longer_retention_in_an_exported_queue_also_holds_for_the_messages_that_wait() {
    let node = node().await;
    let brief = json!({"MessageRetentionPeriod": "600", "VisibilityTimeout": "1"});
    send(&node, &create(&node, "jobs", brief).await, "job").await;
    let address = "queue/test/jobs";
    let declared = crate::topics::described(&node, address).await.declared;
    let Some(v1::topology_object::Spec::Queue(spec)) = declared.unwrap().spec else {
        panic!("no queue is declared");
    };
    let mut spec = json!(millrace_crds::spec::queue(&spec));
    spec["expiry"]["after"] = json!("24h");
    let resource = json!({"apiVersion": "millrace.dev/v1alpha1", "kind": "Queue", "spec": spec,
        "metadata": {"name": "jobs", "namespace": "test"}});

    node.declare(millrace_crds::load(&resource.to_string()).unwrap())
        .await;

    eventually("the message has a day left", || async {
        let got = node.receive(address, 1).await;
        (got.iter().filter_map(|it| it.time_left)).any(|it| it.seconds > 86_000)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_queue_allows_only_the_sources_in_its_policy() {
    let node = node().await;
    let allowed = json!({"redrivePermission": "byQueue", "sourceQueueArns": [arn("jobs")]});
    let attributes =
        json!({"RedriveAllowPolicy": allowed.to_string(), "SqsManagedSseEnabled": "true"});
    let dead = json!(create(&node, "dead", attributes.clone()).await);
    create(&node, "dead", attributes.clone()).await;
    create(&node, "dead", json!({"MessageRetentionPeriod": "345600"})).await;
    for (name, value) in attributes.as_object().unwrap() {
        assert_eq!(attribute(&node, &dead, name).await, *value);
    }
    assert_eq!(
        done(&node, "ListQueueTags", json!({"QueueUrl": dead})).await,
        json!({})
    );

    let policy = json!({"deadLetterTargetArn": arn("dead")}).to_string();
    let other = json!({"QueueName": "other", "Attributes": {"RedrivePolicy": policy}});
    let refused = call(&node, "CreateQueue", other).await;
    assert!(refused.body.contains("does not allow"), "{}", refused.body);
    let jobs = json!(create(&node, "jobs", json!({"RedrivePolicy": policy})).await);
    let kept = attribute(&node, &jobs, "RedrivePolicy").await;
    assert!(
        kept.as_str().unwrap().contains(r#""maxReceiveCount":10"#),
        "{kept}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_may_be_a_get_and_may_bring_a_trace_header() {
    let node = node().await;
    let get = async |query: &str| {
        ask(&node, &format!("GET /test/orders?{query} HTTP/1.1"), "")
            .await
            .body
    };
    let sent = get("Action=SendMessage&MessageBody=a+b%21&Signature=old").await;
    assert!(sent.contains("<SendMessageResponse"), "{sent}");
    let got = get("Action=ReceiveMessage").await;
    assert!(got.contains("<Body>a b!</Body>"), "{got}");
    for (query, text) in [
        (
            "Action=GetQueueUrl&QueueName=orders",
            "/test/orders</QueueUrl>",
        ),
        ("Action=ListQueues", "<Code>InvalidAction</Code>"),
        ("Action=SendMessageBatch&Entries=", "EmptyBatchRequest"),
    ] {
        let answer = get(query).await;
        assert!(answer.contains(text), "{answer}");
    }

    let head = format!(
        "{}\r\nx-amzn-trace-id: Root=1-2-3",
        json_head("SendMessage")
    );
    let request = json!({"QueueUrl": "orders", "MessageBody": "traced"});
    ask(&node, &head, &request.to_string()).await;
    let traced = visible(&node, "orders").await;
    assert_eq!(traced[0]["Attributes"]["AWSTraceHeader"], "Root=1-2-3");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_delay_of_a_message_replaces_that_of_its_queue() {
    let node = node().await;
    let url = create(&node, "slow", json!({"DelaySeconds": "900"})).await;
    let entries = json!([
        {"Id": "a", "MessageBody": "usual"},
        {"Id": "b", "MessageBody": "soon", "DelaySeconds": 1},
        {"Id": "c", "MessageBody": "now", "DelaySeconds": 0},
    ]);
    let batch = json!({"QueueUrl": url, "Entries": entries});
    done(&node, "SendMessageBatch", batch).await;
    for body in ["now", "soon"] {
        let one = json!({"WaitTimeSeconds": 20, "MaxNumberOfMessages": 1});
        assert_eq!(receive(&node, &url, one).await[0]["Body"], body);
    }
    assert!(visible(&node, &url).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_that_is_too_large_for_a_subscribed_queue_fails_alone() {
    let node = node().await;
    let url = create(&node, "small", json!({"MaximumMessageSize": "1024"})).await;
    let topic = "TopicArn=arn:aws:sns:us-east-1:test:news";
    let queue = "Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:test:small";
    sns(&node, "Action=CreateTopic&Name=news").await;
    sns(&node, &format!("Action=Subscribe&{topic}&{queue}")).await;
    let large = "x".repeat(100_000);
    let mut request = format!("Action=PublishBatch&{topic}");
    for (number, text) in (1..).zip([&large, "first", &large, "second"]) {
        let entry = format!("&PublishBatchRequestEntries.member.{number}");
        request += &[
            &entry,
            ".Id=",
            &number.to_string(),
            &entry,
            ".Message=",
            text,
        ]
        .concat();
    }

    let answer = sns(&node, &request).await;

    let (_, failed) = answer.split_once("<Failed>").unwrap();
    let (failed, _) = failed.split_once("</Failed>").unwrap();
    let has_failed = [1, 2, 3, 4].map(|id| failed.contains(&format!("<Id>{id}</Id>")));
    assert_eq!(has_failed, [true, false, true, false], "{answer}");
    assert!(failed.contains("<Code>InvalidParameter</Code>"), "{failed}");
    for text in ["first", "second"] {
        let got = receive(&node, &url, json!({"MaxNumberOfMessages": 1})).await;
        let envelope: Value = serde_json::from_str(got[0]["Body"].as_str().unwrap()).unwrap();
        assert_eq!(envelope["Message"], text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_copy_of_a_notification_has_its_own_id_and_keeps_it_as_a_dead_letter() {
    let node = node().await;
    let retry = create(&node, "retry", json!({})).await;
    let dead = create(&node, "dead", json!({"VisibilityTimeout": "0"})).await;
    let policy = json!({"deadLetterTargetArn": arn("dead"), "maxReceiveCount": 1}).to_string();
    let attributes = json!({"VisibilityTimeout": "0", "RedrivePolicy": policy});
    let (topic, mut urls) = ("TopicArn=arn:aws:sns:us-east-1:test:news", Vec::new());
    sns(&node, "Action=CreateTopic&Name=news").await;
    for name in ["a", "b"] {
        urls.push(create(&node, name, attributes.clone()).await);
        let queue = format!("Protocol=sqs&Endpoint={}", arn(name));
        sns(&node, &format!("Action=Subscribe&{topic}&{queue}")).await;
    }
    sns(&node, &format!("Action=Publish&{topic}&Message=hello")).await;

    let mut ids = Vec::new();
    for url in &urls {
        let id = receive(&node, url, json!({})).await[0]["MessageId"].take();
        assert!(visible(&node, url).await.is_empty());
        assert_eq!(receive(&node, &dead, json!({})).await[0]["MessageId"], id);
        let task = json!({"SourceArn": arn("dead"), "DestinationArn": arn("retry")});
        done(&node, "StartMessageMoveTask", task).await;
        assert_eq!(receive(&node, &retry, json!({})).await[0]["MessageId"], id);
        eventually("the task has ended", || async {
            let tasks = json!({"SourceArn": arn("dead")});
            done(&node, "ListMessageMoveTasks", tasks).await["Results"][0]["Status"] == "COMPLETED"
        })
        .await;
        ids.push(id);
    }
    assert_ne!(ids[0], ids[1]);
}
