//! Tests `Read` and `Subscribe`, which replay topics.

use millrace_proto::v1;
use millrace_proto::v1::position::At;
use millrace_proto::v1::subscribe_frame::Frame;
use millrace_proto::v1::subscribe_reply::Reply;
use tokio::sync::mpsc;
use tonic::{Code, Streaming};

use crate::support::{
    Node, assert_refused, batch, detail, ending, frames, message, next, payload, publish_request,
    queue, topic, topology, within,
};

const TOPIC: &str = "topic/test/t";

fn at(at: At) -> Option<v1::Position> {
    Some(v1::Position { at: Some(at) })
}

fn read(partition: u32, from: Option<v1::Position>) -> v1::ReadRequest {
    v1::ReadRequest {
        address: TOPIC.to_owned(),
        partition,
        from,
        ..Default::default()
    }
}

fn numbered(range: std::ops::Range<u32>) -> Vec<v1::Message> {
    range.map(|n| message(&n.to_string())).collect()
}

struct Subscription {
    sender: mpsc::Sender<v1::SubscribeFrame>,
    replies: Streaming<v1::SubscribeReply>,
}

impl Subscription {
    async fn open(node: &Node, open: v1::SubscribeOpen) -> Self {
        let (sender, outbound) = frames();
        let replies = node
            .reader()
            .await
            .subscribe(outbound)
            .await
            .unwrap()
            .into_inner();
        let mut subscription = Self { sender, replies };
        subscription.send(Frame::Open(open)).await;
        subscription
    }

    async fn send(&mut self, frame: Frame) {
        let frame = v1::SubscribeFrame { frame: Some(frame) };
        within(self.sender.send(frame)).await.unwrap();
    }

    async fn opened(&mut self) -> v1::SubscribeOpened {
        match next(&mut self.replies).await.reply.unwrap() {
            Reply::Opened(opened) => opened,
            other => panic!("the first reply is {other:?}"),
        }
    }

    async fn messages(&mut self, count: usize) -> Vec<v1::StreamMessage> {
        let mut all = Vec::new();
        while all.len() < count {
            match next(&mut self.replies).await.reply.unwrap() {
                Reply::Messages(more) => all.extend(more.messages),
                Reply::Ping(_) => {}
                other => panic!("no messages but {other:?}"),
            }
        }
        assert_eq!(all.len(), count);
        all
    }
}

fn open(messages: u32) -> v1::SubscribeOpen {
    v1::SubscribeOpen {
        address: TOPIC.to_owned(),
        credit: Some(credit(messages)),
        ..Default::default()
    }
}

const fn credit(messages: u32) -> v1::ConsumeCredit {
    v1::ConsumeCredit {
        messages,
        bytes: 1 << 20,
    }
}

#[tokio::test]
async fn a_partition_is_read_from_any_position() {
    let node = Node::declaring(vec![topic("t", 1)]).await;
    node.publish(TOPIC, numbered(0..10)).await;
    let mut reader = node.reader().await;
    let mut from = async |position| reader.read(read(0, position)).await.unwrap().into_inner();

    let all = from(None).await;
    assert_eq!(all.messages.len(), 10);
    assert_eq!(all.next, 10);
    assert_eq!(
        all.available.unwrap(),
        v1::OffsetRange { first: 0, end: 10 }
    );
    let stored_at = all.messages[0].stored_at.unwrap();

    let later = from(at(At::Offset(7))).await;
    assert_eq!(payload(&later.messages[0].message), "7");
    assert_eq!(
        from(at(At::Latest(v1::position::Latest {}))).await.messages,
        []
    );
    assert_eq!(from(at(At::Time(stored_at))).await.messages.len(), 10);
    let tomorrow = prost_types::Timestamp {
        seconds: stored_at.seconds + 86_400,
        nanos: 0,
    };
    assert_eq!(from(at(At::Time(tomorrow))).await.messages, []);
    assert_eq!(from(at(At::Offset(10))).await.next, 10);
}

#[tokio::test]
async fn wrong_reads_are_refused() {
    let node = Node::declaring(vec![topic("t", 1), queue("q")]).await;
    let mut reader = node.reader().await;
    let beyond = reader.read(read(0, at(At::Offset(1)))).await;
    assert_refused(beyond, Code::OutOfRange, "OFFSET_OUT_OF_RANGE");
    assert_refused(
        reader.read(read(1, None)).await,
        Code::NotFound,
        "NO_SUCH_PARTITION",
    );
    let to = |address: &str| v1::ReadRequest {
        address: address.to_owned(),
        ..read(0, None)
    };
    assert_refused(
        reader.read(to("topic/test/none")).await,
        Code::NotFound,
        "NO_SUCH_TOPIC",
    );
    assert_refused(
        reader.read(to("queue/test/q")).await,
        Code::InvalidArgument,
        "WRONG_KIND",
    );
    let many = v1::ReadRequest {
        messages_max: 10_001,
        ..read(0, None)
    };
    let error = assert_refused(
        reader.read(many).await,
        Code::InvalidArgument,
        "INVALID_ARGUMENT",
    );
    assert_eq!(error.metadata["field"], "messages_max");
}

#[tokio::test]
async fn a_subscription_reads_all_partitions_and_goes_on_as_messages_come() {
    let node = Node::declaring(vec![topic("t", 3)]).await;
    let keyed = |range: std::ops::Range<u32>| -> Vec<v1::Message> {
        range
            .map(|n| crate::support::keyed(&n.to_string(), &n.to_string()))
            .collect()
    };
    node.publish(TOPIC, keyed(0..30)).await;
    let mut subscription = Subscription::open(&node, open(1000)).await;
    assert_eq!(subscription.opened().await.partitions.len(), 3);
    let mut seen = subscription.messages(30).await;
    node.publish(TOPIC, keyed(30..60)).await;
    seen.extend(subscription.messages(30).await);

    for partition in 0..3 {
        let offsets: Vec<u64> = seen
            .iter()
            .filter(|message| message.partition == partition)
            .map(|message| message.offset)
            .collect();
        let dense: Vec<u64> = (0..offsets.len() as u64).collect();
        assert_eq!(offsets, dense, "partition {partition}");
    }
    let mut numbers: Vec<u32> = seen
        .iter()
        .map(|message| payload(&message.message).parse().unwrap())
        .collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..60).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_subscription_sends_no_more_than_its_credit() {
    let node = Node::declaring(vec![topic("t", 1)]).await;
    node.publish(TOPIC, numbered(0..10)).await;
    let mut subscription = Subscription::open(&node, open(3)).await;
    subscription.opened().await;
    assert_eq!(subscription.messages(3).await.last().unwrap().offset, 2);
    subscription.send(Frame::Credit(credit(4))).await;
    assert_eq!(subscription.messages(4).await.last().unwrap().offset, 6);

    // When the client ends its side, the stream ends as soon as the credit is used up.
    let Subscription {
        sender,
        mut replies,
    } = subscription;
    drop(sender);
    assert!(within(replies.message()).await.unwrap().is_none());
}

#[tokio::test]
async fn a_named_partition_starts_where_it_is_told() {
    let node = Node::declaring(vec![topic("t", 2)]).await;
    let start = v1::PartitionStart {
        partition: 1,
        from: at(At::Latest(v1::position::Latest {})),
    };
    let named = |start: v1::PartitionStart| v1::SubscribeOpen {
        partitions: vec![start],
        ..open(10)
    };
    let mut subscription = Subscription::open(&node, named(start)).await;
    let opened = subscription.opened().await;
    assert_eq!(
        opened.partitions,
        [v1::PartitionOpened {
            partition: 1,
            start: 0
        }]
    );

    let missing = v1::PartitionStart {
        partition: 2,
        from: None,
    };
    let mut wrong = Subscription::open(&node, named(missing)).await;
    let status = ending(&mut wrong.replies).await;
    assert_eq!(detail(&status).reason, "NO_SUCH_PARTITION");
}

#[tokio::test]
async fn a_subscription_takes_on_partitions_that_are_added() {
    let node = Node::declaring(vec![topic("t", 1)]).await;
    let mut subscription = Subscription::open(&node, open(100)).await;
    subscription.opened().await;
    let resuming = |partition| v1::SubscribeOpen {
        partitions: vec![v1::PartitionStart {
            partition,
            from: at(At::Offset(0)),
        }],
        from: at(At::Latest(v1::position::Latest {})),
        all_partitions: true,
        ..open(100)
    };
    let mut resumed_before = Subscription::open(&node, resuming(0)).await;
    resumed_before.opened().await;
    let mut grown = topic("t", 4);
    grown.generation = 2;
    node.declare(vec![grown]).await;
    let messages = (0..40)
        .map(|n| crate::support::keyed(&n.to_string(), "x"))
        .collect();
    node.publish(TOPIC, messages).await;
    let seen = subscription.messages(40).await;
    let partitions: std::collections::BTreeSet<u32> =
        seen.iter().map(|message| message.partition).collect();
    assert_eq!(partitions.len(), 4);

    resumed_before.messages(40).await;
    let mut resumed_after = Subscription::open(&node, resuming(2)).await;
    resumed_after.opened().await;
    resumed_after.messages(40).await;
}

#[tokio::test]
async fn a_reader_does_not_go_on_in_a_new_topic_of_the_same_name() {
    let mut deletable = topic("t", 1);
    if let Some(v1::topology_object::Spec::Topic(spec)) = &mut deletable.spec {
        spec.deletion_policy = v1::DeletionPolicy::Delete.into();
    }
    let node = Node::declaring(vec![deletable.clone()]).await;
    node.publish(TOPIC, numbered(0..3)).await;
    let resuming = |offset, topic_id: &str| v1::SubscribeOpen {
        partitions: vec![v1::PartitionStart {
            partition: 0,
            from: at(At::Offset(offset)),
        }],
        topic_id: topic_id.to_owned(),
        ..open(1)
    };
    let mut slow = Subscription::open(&node, resuming(0, "")).await;
    let old = slow.opened().await.topic_id;
    slow.messages(1).await;
    let mut again = Subscription::open(&node, resuming(1, &old)).await;
    assert_eq!(again.opened().await.topic_id, old);

    let mut cluster = node.cluster().await;
    let removal = v1::ApplyTopologyRequest {
        base_revision: topology(&mut cluster).await.revision,
        removals: vec![v1::Removal {
            address: TOPIC.to_owned(),
            uid: deletable.uid,
        }],
        ..Default::default()
    };
    cluster.apply_topology(removal).await.unwrap();
    node.declare(vec![topic("t", 1)]).await;
    node.publish(TOPIC, numbered(10..12)).await;

    let more = Some(Frame::Credit(credit(1)));
    // The stream may have ended already.
    drop(slow.sender.try_send(v1::SubscribeFrame { frame: more }));
    let within_log = Subscription::open(&node, resuming(1, &old)).await;
    let beyond_log = Subscription::open(&node, resuming(3, &old)).await;
    let mut reasons = Vec::new();
    for mut reader in [slow, within_log, beyond_log] {
        let reply = within(reader.replies.message()).await;
        reasons.push(reply.err().map(|status| detail(&status).reason));
    }
    assert_eq!(reasons, vec![Some("NO_SUCH_TOPIC".to_owned()); 3]);

    // Older clients send no id, and after a promotion it is that of another cluster.
    for id in [String::new(), format!("other-{old}")] {
        let mut reader = Subscription::open(&node, resuming(1, &id)).await;
        assert_ne!(reader.opened().await.topic_id, old);
        assert_eq!(payload(&reader.messages(1).await[0].message), "11");
    }
}

#[tokio::test]
async fn trimmed_messages_are_reported_as_a_gap() {
    let node = Node::declaring(vec![{
        let mut topic = topic("t", 1);
        if let Some(v1::topology_object::Spec::Topic(spec)) = &mut topic.spec {
            spec.retention = Some(v1::topic_spec::Retention {
                messages: 5,
                ..Default::default()
            });
        }
        topic
    }])
    .await;
    node.publish(TOPIC, numbered(0..20)).await;
    let mut reader = node.reader().await;
    crate::support::eventually("retention has trimmed", || {
        let mut reader = reader.clone();
        async move {
            let answer = reader.read(read(0, None)).await.unwrap().into_inner();
            answer.available.unwrap().first > 0
        }
    })
    .await;
    let first = reader
        .read(read(0, None))
        .await
        .unwrap()
        .into_inner()
        .available
        .unwrap()
        .first;

    let open = v1::SubscribeOpen {
        from: at(At::Offset(0)),
        ..open(100)
    };
    let mut subscription = Subscription::open(&node, open).await;
    subscription.opened().await;
    let gap = match next(&mut subscription.replies).await.reply.unwrap() {
        Reply::Gap(gap) => gap,
        other => panic!("no gap but {other:?}"),
    };
    assert_eq!(gap.missing.unwrap().first, 0);
    assert!(gap.missing.unwrap().end >= first);
    let end = gap.missing.unwrap().end;
    let messages = subscription
        .messages(usize::try_from(20 - end).unwrap())
        .await;
    assert_eq!(messages[0].offset, end);
}

#[tokio::test]
async fn a_drain_ends_a_subscription_cleanly() {
    let mut node = Node::declaring(vec![topic("t", 1)]).await;
    let mut subscription = Subscription::open(&node, open(10)).await;
    subscription.opened().await;
    let stopping = tokio::spawn(node.take().stop());
    assert!(matches!(
        next(&mut subscription.replies).await.reply,
        Some(Reply::Drain(_))
    ));
    assert!(
        within(subscription.replies.message())
            .await
            .unwrap()
            .is_none()
    );
    within(stopping).await.unwrap();
}

#[tokio::test]
async fn a_reader_that_asks_gets_the_part_of_a_stored_batch_that_its_credit_allows() {
    let node = Node::declaring(vec![topic("t", 1)]).await;
    node.publish(TOPIC, numbered(0..1)).await;
    let large: Vec<_> = (1..9)
        .map(|n| message(&n.to_string().repeat(9_000)))
        .collect();
    let request = v1::PublishRequest {
        batches: vec![batch(&large)],
        ..publish_request(TOPIC, Vec::new())
    };
    node.publisher().await.publish(request).await.unwrap();
    let wanted = |stored_batches| v1::SubscribeOpen {
        from: at(At::Offset(3)),
        stored_batches,
        ..open(4)
    };

    let mut asking = Subscription::open(&node, wanted(true)).await;
    asking.opened().await;
    let Some(Reply::StoredBatch(stored)) = next(&mut asking.replies).await.reply else {
        panic!("no stored batch");
    };
    assert_eq!(
        (stored.offset, stored.records),
        (3, batch(&large[2..6]).records)
    );

    let mut other = Subscription::open(&node, wanted(false)).await;
    other.opened().await;
    assert_eq!(other.messages(4).await[0].stored_at, stored.stored_at);
}
