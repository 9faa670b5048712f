//! Ordered producers over gRPC.

use std::time::Duration;

use millrace_proto::v1;
use millrace_proto::v1::publish_reply::Reply;
use millrace_proto::v1::publish_result::Outcome;

use crate::elsewhere::{QUEUE, TOPIC, leader, three};
use crate::support::*;

/// A batch of two messages.
pub(crate) fn numbered(epoch: u32, sequence: u64) -> v1::RecordBatch {
    let producer = v1::Producer {
        id: "producer".into(),
        sequence,
        floor: 0,
        order: Some(v1::ProducerOrder {
            transaction: Default::default(),
            epoch,
            continues: false,
        }),
    };
    v1::RecordBatch {
        producer: Some(producer),
        ..batch(&[keyed("a", "1"), keyed("b", "2")])
    }
}

pub(crate) fn request(address: &str, batch: v1::RecordBatch) -> v1::PublishRequest {
    v1::PublishRequest {
        address: address.to_owned(),
        batches: vec![batch],
        partition: Some(0),
        ignore_keys: true,
        ..v1::PublishRequest::default()
    }
}

/// Publishes as a producer does: again and again, until the shard has decided.
async fn decided(node: &Node, request: v1::PublishRequest) -> v1::PublishResult {
    let mut publisher = node.publisher().await;
    let mut look = tokio::time::interval(Duration::from_millis(10));
    let passing = ["NOT_LEADER", "SHARD_UNAVAILABLE", "DRAINING"];
    within(async {
        loop {
            let answer = publisher.publish(request.clone()).await.unwrap();
            let result = answer.into_inner().results.remove(0);
            match &result.outcome {
                Some(Outcome::Refused(error)) if passing.contains(&&*error.reason) => {}
                _ => return result,
            }
            look.tick().await;
        }
    })
    .await
}

/// Publishes a batch in a stream of its own.
async fn streamed(node: &Node, address: &str, batch: v1::RecordBatch) -> v1::PublishResult {
    let (sender, frames) = frames();
    let replies = node.publisher().await.publish_stream(frames).await;
    let mut replies = replies.unwrap().into_inner();
    next(&mut replies).await;
    let frame = v1::PublishFrame {
        sequence: 1,
        address: address.to_owned(),
        batches: vec![batch],
        partition: Some(0),
        ignore_keys: true,
        ..v1::PublishFrame::default()
    };
    sender.send(frame).await.unwrap();
    loop {
        if let Some(Reply::Decision(mut decision)) = next(&mut replies).await.reply {
            return decision.results.remove(0);
        }
    }
}

fn first(result: &v1::PublishResult) -> u64 {
    acknowledged(result).offsets.unwrap().first
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_stored_once_at_any_node_and_with_any_leader() {
    let mut nodes = three().await;
    for address in [TOPIC, QUEUE] {
        for node in &nodes {
            let result = decided(node, request(address, numbered(1, 0))).await;
            assert_eq!(first(&result), 0);
            eventually("a stream recognises the retry", || async {
                let result = streamed(node, address, numbered(1, 0)).await;
                matches!(result.outcome, Some(Outcome::Acknowledged(it)) if it.duplicate)
            })
            .await;
        }
    }

    let gone = leader(&nodes, TOPIC).await;
    nodes.remove(gone).stop().await;

    for address in [TOPIC, QUEUE] {
        for node in &nodes {
            let send = |epoch, sequence| decided(node, request(address, numbered(epoch, sequence)));
            let again = send(1, 0).await;
            assert!(acknowledged(&again).duplicate && first(&again) == 0);
            assert_eq!(first(&send(1, 2).await), 2);
            let early = send(1, 6).await;
            assert_eq!(refused(&early).reason, "OUT_OF_SEQUENCE");
            assert_eq!(refused(&early).metadata["expected"], "4");
            assert_eq!(refused(&send(0, 4).await).reason, "STALE_PRODUCER");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_producer_names_its_partition_and_stays_within_its_numbers() {
    let node = Node::declaring(vec![topic("events", 1)]).await;
    node.has_every_feature().await;
    let mut with_floor = numbered(0, 5);
    with_floor.producer.as_mut().unwrap().floor = 1;
    let by_key = v1::PublishRequest {
        ignore_keys: false,
        ..request(TOPIC, numbered(0, 0))
    };
    for (request, field) in [
        (by_key, "order"),
        (request(TOPIC, with_floor), "floor"),
        (request(TOPIC, numbered(0, 1 << 31)), "sequence"),
    ] {
        let result = decided(&node, request).await;
        let field = format!("batches[0].producer.{field}");
        assert_eq!(refused(&result).metadata["field"], field);
    }
}
