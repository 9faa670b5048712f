//! What Produce stores and refuses.

use bytes::Bytes;
use kafka_protocol::messages::InitProducerIdRequest;
use kafka_protocol::records::Record;
use millrace_proto::v1;

use super::wire::{batch, batch_of, produce, produced, record, records};
use super::{connect, node};
use crate::support::{payloads, queue, queue_with, topic};

#[tokio::test(flavor = "multi_thread")]
async fn records_come_back_unchanged_in_every_version() {
    let node = node(vec![topic("events", 2)]).await;
    let mut wire = connect(&node).await;
    let many = (0..70).map(|it| (format!("h{it}").into(), Some(Bytes::from_static(b"\xff"))));
    let sent = vec![
        Record {
            key: Some(Bytes::new()),
            value: None,
            headers: [("b".into(), None), ("a".into(), Some(Bytes::new()))].into(),
            ..record("")
        },
        Record {
            key: Some(vec![0xff; 300].into()),
            headers: many.collect(),
            ..record("")
        },
    ];
    let content = |it: &Record| {
        let headers: Vec<_> = it.headers.clone().into_iter().collect();
        (it.key.clone(), it.value.clone(), it.timestamp, headers)
    };
    for (version, offset) in (3..=12).zip((0..).step_by(2)) {
        let request = produce("events", 1, batch_of(sent.clone()));
        assert_eq!(produced(&wire.call(version, &request).await), (0, offset));
        let request = super::wire::fetch("events", &[(1, offset)]);
        let fetched = wire.call(version.max(4), &request).await;
        let found = records(&fetched.responses[0].partitions[0]);
        assert!(found.iter().map(content).eq(sent.iter().map(content)));
        assert_eq!(found[1].offset, offset + 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_reaches_a_bound_queue_by_its_subject_and_a_queue_by_its_name() {
    let binding = v1::Binding {
        topic: "topic/test/events".into(),
        pattern: "eu.*".into(),
        ..Default::default()
    };
    let bound = queue_with("europe", |spec| spec.bindings = vec![binding]);
    let node = node(vec![topic("events", 1), bound, queue("jobs")]).await;
    let mut wire = connect(&node).await;
    let about = |subject: &'static str| Record {
        headers: [("millrace-subject".into(), Some(subject.into()))].into(),
        ..record(subject)
    };
    let both = batch_of(vec![about("us.paid"), about("eu.paid")]);
    assert_eq!(wire.produce("events", 0, both).await, (0, 0));
    assert_eq!(
        payloads(&node.receive("queue/test/europe", 5).await),
        ["eu.paid"]
    );

    assert_eq!(wire.produce("jobs", 0, batch(&["a"])).await, (0, 0));
    assert_eq!(wire.produce("jobs", 1, batch(&["b"])).await, (3, -1));
    assert_eq!(payloads(&node.receive("queue/test/jobs", 5).await), ["a"]);
    assert_eq!(wire.fetch("jobs", 0, 0).await.error_code, 29);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_batch_stores_nothing_and_leaves_the_connection_open() {
    let node = node(vec![topic("events", 1)]).await;
    let mut wire = connect(&node).await;
    let mut damaged = batch(&["a"]).to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let transactional = Record {
        transactional: true,
        ..record("a")
    };
    let large = "x".repeat((1 << 20) + 1);
    for (refused, code) in [
        (batch(&["a", &large]), 10),
        (damaged.into(), 2),
        (batch_of(vec![transactional]), 87),
        (Bytes::new(), 87),
    ] {
        assert_eq!(wire.produce("events", 0, refused).await, (code, -1));
    }
    let acks = produce("events", 0, batch(&["a"])).with_acks(2);
    assert_eq!(produced(&wire.call(12, &acks).await), (21, -1));
    assert_eq!(
        wire.produce("events", 0, batch(&[&large[1..]])).await,
        (0, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn producers_get_different_ids() {
    let node = node(vec![]).await;
    let mut wire = connect(&node).await;
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let (first, second) = (wire.call(0, &request).await, wire.call(5, &request).await);
    assert_eq!((first.error_code, first.producer_epoch), (0, 0));
    assert!(first.producer_id.0 >= 0 && first.producer_id != second.producer_id);
}
