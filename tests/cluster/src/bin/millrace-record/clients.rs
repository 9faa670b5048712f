//! Steps in which clients declare queues, topics and bindings, over gRPC and as clients of SQS.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use millrace_proto::v1::binding::Start;
use millrace_proto::v1::topology_object::Spec;
use millrace_proto::v1::{
    BindRequest, DeclareRequest, DeleteRequest, PublishRequest, QueueBinding, TopicSpec,
    TopologyObject,
};
use millrace_test_kit::broker::Broker;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::first_levels::binding;
use crate::story::{DAY, LATER, Story, queue_spec};

/// Upper bound of the attempts to publish between the two checks of a deletion.
const RACES_MAX: u32 = 50;

pub(crate) async fn run(story: &mut Story, broker: &Broker) -> Result<()> {
    declarations(story).await?;
    interrupted_deletion(story).await?;
    let sqs = broker.addresses().sqs.context("the port for SQS")?;
    standard_queue(sqs).await?;
    fifo_queue(sqs).await
}

pub(crate) async fn declare(story: &Story, short: &str) -> Result<()> {
    let spec = match short.starts_with("queue/") {
        true => Spec::Queue(queue_spec()),
        false => Spec::Topic(TopicSpec::default()),
    };
    let objects = vec![TopologyObject {
        address: story.address(short),
        spec: Some(spec),
        ..TopologyObject::default()
    }];
    let admin = story.client.admin();
    Ok(admin.declare(DeclareRequest { objects }).await?)
}

/// Objects of clients are bound, unbound, deleted and adopted by a resource.
async fn declarations(story: &mut Story) -> Result<()> {
    for name in ["own", "adopted", "empty", "forced"] {
        declare(story, &format!("queue/{name}")).await?;
    }
    declare(story, "topic/own").await?;
    story.queue("queue/bound-by-client", |_| ()).await?;
    let bound = |queue: &str, pattern: &str, start: Start| {
        let mut binding = binding(story, "topic/own", pattern);
        binding.set_start(start);
        QueueBinding {
            queue: story.address(queue),
            binding: Some(binding),
        }
    };
    let unwanted = bound("queue/own", "unwanted", Start::Earliest);
    let made = vec![
        unwanted.clone(),
        bound("queue/own", "#", Start::Earliest),
        bound("queue/bound-by-client", "#", Start::Now),
    ];
    let admin = story.client.admin();
    for (bindings, removed) in [(made, Vec::new()), (Vec::new(), vec![unwanted])] {
        admin.bind(BindRequest { bindings, removed }).await?;
    }
    for short in ["topic/own", "queue/adopted", "queue/forced"] {
        story.fill(short, 2).await?;
    }
    story.queue("queue/adopted", |_| ()).await?;
    for (queue, force) in [("queue/empty", false), ("queue/forced", true)] {
        let addresses = vec![story.address(queue)];
        let request = DeleteRequest {
            addresses,
            force,
            ..Default::default()
        };
        admin.delete(request).await?;
    }
    story.counts("queue/own", |it| it.ready == 2).await
}

/// A message arrives while an empty queue is being deleted, so the broker freezes the queue and
/// thaws it again. This is a race, which is repeated with other delays until it is won.
async fn interrupted_deletion(story: &mut Story) -> Result<()> {
    let address = story.address("queue/thawed");
    for attempt in 0..RACES_MAX {
        declare(story, "queue/thawed").await?;
        story.client.purge(&address).await?;
        let publish = PublishRequest {
            address: address.clone(),
            messages: vec![story.message()],
            ..PublishRequest::default()
        };
        let delete = DeleteRequest {
            addresses: vec![address.clone()],
            ..Default::default()
        };
        let before = catalogue_entries(story).await?;
        let late = async {
            tokio::time::sleep(Duration::from_millis((attempt % 5).into())).await; // polls
            story.send(publish).await
        };
        let admin = story.client.admin();
        let (deleted, _maybe_refused) = tokio::join!(admin.delete(delete), late);
        if deleted.is_err() && catalogue_entries(story).await? >= before + 2 {
            return Ok(());
        }
    }
    bail!("no message arrived during a deletion")
}

async fn catalogue_entries(story: &Story) -> Result<u64> {
    let shards = story.control.shards().await?.shards;
    Ok(shards.first().context("the metadata shard")?.last)
}

/// A queue with tags and changed attributes, and messages that are invisible, delayed and deleted.
async fn standard_queue(sqs: SocketAddr) -> Result<()> {
    let later = LATER.as_secs();
    let attributes = json!({"VisibilityTimeout": later.to_string()});
    let create = json!({"QueueName": "Standard", "Attributes": attributes, "tags": {"a": "1"}});
    let url = &call(sqs, "CreateQueue", create).await?["QueueUrl"];
    call(
        sqs,
        "TagQueue",
        json!({"QueueUrl": url, "Tags": {"b": "2"}}),
    )
    .await?;
    let attributes = json!({
        "MessageAttributes": {
            "text": {"DataType": "String.custom", "StringValue": "text"},
            "number": {"DataType": "Number", "StringValue": "1.50"},
            "binary": {"DataType": "Binary", "BinaryValue": "AP8="},
        },
    });
    for (number, delay) in [0, 0, 0, 0, later].into_iter().enumerate() {
        let mut send = attributes.clone();
        send["QueueUrl"] = url.clone();
        send["MessageBody"] = format!("standard {number}").into();
        send["DelaySeconds"] = delay.into();
        call(sqs, "SendMessage", send).await?;
    }
    for (action, timeout) in [
        ("DeleteMessage", None),
        ("ChangeMessageVisibility", Some(later / 2)),
        ("ChangeMessageVisibility", Some(0)),
    ] {
        let received = call(sqs, "ReceiveMessage", json!({"QueueUrl": url})).await?;
        let handle = &received["Messages"][0]["ReceiptHandle"];
        let mut settle = json!({"QueueUrl": url, "ReceiptHandle": handle});
        if let Some(timeout) = timeout {
            settle["VisibilityTimeout"] = timeout.into();
        }
        call(sqs, action, settle).await?;
    }
    let attributes = json!({"MessageRetentionPeriod": DAY.as_secs().to_string()});
    let change = json!({"QueueUrl": url, "Attributes": attributes});
    call(sqs, "SetQueueAttributes", change).await.map(drop)
}

/// Two groups, of which one waits for an invisible message, and a duplicate.
async fn fifo_queue(sqs: SocketAddr) -> Result<()> {
    let attributes = json!({
        "FifoQueue": "true",
        "ContentBasedDeduplication": "true",
        "VisibilityTimeout": LATER.as_secs().to_string(),
    });
    let create = json!({"QueueName": "Steps.fifo", "Attributes": attributes});
    let url = &call(sqs, "CreateQueue", create).await?["QueueUrl"];
    for (group, body) in [("a", "a 1"), ("a", "a 2"), ("a", "a 2"), ("b", "b 1")] {
        let send = json!({"QueueUrl": url, "MessageBody": body, "MessageGroupId": group});
        call(sqs, "SendMessage", send).await?;
    }
    let receive = json!({"QueueUrl": url});
    call(sqs, "ReceiveMessage", receive).await.map(drop)
}

/// Calls an action in the JSON protocol, without a signature.
async fn call(sqs: SocketAddr, action: &str, input: Value) -> Result<Value> {
    let body = input.to_string();
    let request = format!(
        "POST / HTTP/1.1\r\nHost: {sqs}\r\nConnection: close\r\n\
         X-Amz-Target: AmazonSQS.{action}\r\nContent-Type: application/x-amz-json-1.0\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(sqs).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "{action}: {answer}");
    let (_head, body) = answer.split_once("\r\n\r\n").context("a body")?;
    Ok(serde_json::from_str(body)?)
}
