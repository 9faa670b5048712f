//! Tests `Subscribe` in a group, frame by frame.

use millrace_proto::v1;
use millrace_proto::v1::subscribe_frame::Frame;
use millrace_proto::v1::subscribe_reply::Reply;
use tokio::sync::mpsc;
use tonic::{Request, Status, Streaming};

use crate::access::using;
use crate::support::{Node, by, detail, frames, message, publish_request, seconds, topic, within};

const TOPIC: &str = "topic/test/t";
const USERS: &str = "
users:
- {name: ann, token: of-ann}
- {name: bob, token: of-bob}
- {name: eve, token: of-eve}
rights:
- {users: [ann, bob], verbs: [consume], consumerGroups: ['test/readers']}
- {users: [ann, eve], verbs: [consume], topics: ['test/t']}
- {users: [bob], verbs: [publish], topics: ['test/t']}
";

pub(crate) struct Member {
    sender: mpsc::Sender<v1::SubscribeFrame>,
    replies: Streaming<v1::SubscribeReply>,
}

pub(crate) fn open(member: &str) -> v1::SubscribeOpen {
    v1::SubscribeOpen {
        address: TOPIC.to_owned(),
        credit: Some(v1::ConsumeCredit {
            messages: 4,
            bytes: 0,
        }),
        group: "readers".to_owned(),
        member: member.to_owned(),
        attempt: 1,
        session_timeout: Some(seconds(600)),
        ..Default::default()
    }
}

impl Member {
    pub(crate) async fn open(node: &Node, open: v1::SubscribeOpen) -> Self {
        Self::open_with(node, open, None).await
    }

    async fn open_with(node: &Node, open: v1::SubscribeOpen, token: Option<&str>) -> Self {
        let (sender, outbound) = frames();
        let request = match token {
            Some(token) => by(token, outbound),
            None => Request::new(outbound),
        };
        let replies = node.reader().await.subscribe(request).await.unwrap();
        let replies = replies.into_inner();
        let member = Self { sender, replies };
        member.send(Frame::Open(open)).await;
        member
    }

    async fn send(&self, frame: Frame) {
        // A stream that has ended says why in its status.
        drop(
            self.sender
                .send(v1::SubscribeFrame { frame: Some(frame) })
                .await,
        );
    }

    /// The next reply but `opened` and pings, which are answered.
    async fn next(&mut self) -> Result<Option<Reply>, Status> {
        within(async {
            loop {
                match self.replies.message().await?.and_then(|it| it.reply) {
                    Some(Reply::Ping(_)) => self.send(Frame::Pong(v1::Pong {})).await,
                    Some(Reply::Opened(_)) => {}
                    other => return Ok(other),
                }
            }
        })
        .await
    }

    pub(crate) async fn assigned(&mut self) -> v1::Assigned {
        match self.next().await {
            Ok(Some(Reply::Assigned(assigned))) => assigned,
            other => panic!("no partition but {other:?}"),
        }
    }

    async fn revoked(&mut self) -> v1::Revoke {
        match self.next().await {
            Ok(Some(Reply::Revoke(revoke))) => revoke,
            other => panic!("no revoke but {other:?}"),
        }
    }

    /// Partitions and offsets of the next messages, sorted.
    async fn places(&mut self, count: usize) -> Vec<(u32, u64)> {
        let mut places = Vec::new();
        while places.len() < count {
            let Ok(Some(Reply::Messages(more))) = self.next().await else {
                panic!("no more messages after {places:?}");
            };
            places.extend(more.messages.iter().map(|it| (it.partition, it.offset)));
        }
        places.sort_unstable();
        places
    }

    async fn commit(&self, partition: u32, offset: u64) {
        let cursors = vec![v1::PartitionCursor { partition, offset }];
        self.send(Frame::Commit(v1::Commit { cursors })).await;
    }

    async fn release(&self, partition: u32, offset: u64) {
        let released = v1::Released { partition, offset };
        self.send(Frame::Released(released)).await;
    }

    async fn leave(mut self) {
        self.send(Frame::Leave(v1::Leave {})).await;
        while self.next().await.unwrap().is_some() {}
    }

    async fn refusal(mut self) -> v1::Error {
        loop {
            match self.next().await {
                Ok(reply) => assert!(reply.is_some(), "the stream has ended with OK"),
                Err(status) => return detail(&status),
            }
        }
    }
}

/// A node whose topic has this many messages in each partition.
async fn filled(partitions: u32, messages: usize) -> Node {
    let node = Node::declaring(vec![topic("t", partitions)]).await;
    node.has_every_feature().await;
    for partition in 0..partitions {
        let request = v1::PublishRequest {
            partition: Some(partition),
            ..publish_request(TOPIC, vec![message("m"); messages])
        };
        node.publisher().await.publish(request).await.unwrap();
    }
    node
}

#[tokio::test]
async fn each_partition_has_its_own_window_and_moves_with_its_last_commit() {
    let node = filled(2, 5).await;
    let mut first = Member::open(&node, open("a")).await;
    assert_eq!(first.assigned().await.start, 0);
    assert_eq!(first.assigned().await.partition, 1);
    assert_eq!(first.places(4).await, [(0, 0), (0, 1), (1, 0), (1, 1)]);
    first.commit(1, 2).await;
    assert_eq!(first.places(2).await, [(1, 2), (1, 3)]);

    let mut second = Member::open(&node, open("b")).await;
    let revoke = first.revoked().await;
    assert_eq!((revoke.partition, revoke.lost), (1, false));
    first.release(1, 3).await;
    // The heartbeat that reports the release may wait for the answer to a ping.
    let assigned = tokio::select! {
        assigned = second.assigned() => assigned,
        other = first.next() => panic!("no pings but {other:?}"),
    };
    assert_eq!((assigned.partition, assigned.start), (1, 3));
    assert_eq!(second.places(2).await, [(1, 3), (1, 4)]);

    first.commit(0, 1).await;
    first.leave().await;
    assert_eq!(second.assigned().await.start, 1);
    second.commit(1, 6).await;
    assert_eq!(second.refusal().await.metadata["field"], "offset");
}

#[tokio::test]
async fn a_member_goes_on_after_a_restart_unless_it_has_lost_its_partition() {
    let mut node = filled(1, 3).await;
    let mut member = Member::open(&node, open("a")).await;
    let epoch = member.assigned().await.epoch;
    let again = |member, attempt| v1::SubscribeOpen {
        attempt,
        held: vec![v1::HeldPartition {
            partition: 0,
            epoch,
            next: 2,
        }],
        ..open(member)
    };
    drop(member);
    node.restart().await;
    node.has_every_feature().await;

    let mut member = Member::open(&node, again("a", 2)).await;
    assert_eq!(member.places(1).await, [(0, 2)]);
    member.commit(0, 1).await;
    member.leave().await;

    let mut member = Member::open(&node, again("a", 3)).await;
    assert!(member.revoked().await.lost);
    member.release(0, 2).await;
    assert_eq!(member.assigned().await.start, 1);
}

#[tokio::test]
async fn a_group_begins_at_its_start_and_reads_new_partitions_from_their_beginning() {
    let node = filled(1, 3).await;
    let at = Some(v1::position::At::Latest(v1::position::Latest {}));
    let latest = v1::SubscribeOpen {
        from: Some(v1::Position { at }),
        ..open("a")
    };
    let mut member = Member::open(&node, latest).await;
    assert_eq!(member.assigned().await.start, 3);

    node.declare(vec![topic("t", 2)]).await;

    let added = member.assigned().await;
    assert_eq!((added.partition, added.start), (1, 0));
}

#[tokio::test]
async fn a_wrong_opening_is_refused_with_its_field() {
    let node = filled(1, 1).await;
    type Spoil = fn(&mut v1::SubscribeOpen);
    let cases: [(&str, Spoil); 8] = [
        ("member", |it| it.member.clear()),
        ("attempt", |it| it.attempt = 0),
        ("credit", |it| it.credit = None),
        ("group", |it| it.group = "a\nb".into()),
        ("group", |it| it.group.clear()),
        ("held", |it| it.held = vec![Default::default(); 2]),
        ("partitions", |it| it.partitions = vec![Default::default()]),
        ("session_timeout", |it| {
            it.session_timeout = Some(seconds(1))
        }),
    ];
    for (field, spoil) in cases {
        let mut open = open("a");
        spoil(&mut open);
        let refusal = Member::open(&node, open).await.refusal().await;
        assert_eq!(refusal.metadata["field"], field);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_needs_the_rights_to_its_group_and_its_topic_while_it_stays() {
    let node = filled(1, 1).await;
    using(&node, USERS);
    for token in ["of-bob", "of-eve"] {
        let refused = Member::open_with(&node, open("a"), Some(token)).await;
        assert_eq!(refused.refusal().await.reason, "FORBIDDEN");
    }
    let mut member = Member::open_with(&node, open("a"), Some("of-ann")).await;
    member.assigned().await;
    assert_eq!(member.places(1).await, [(0, 0)]);

    using(&node, &USERS.replace("[ann, bob]", "[bob]"));

    assert_eq!(member.refusal().await.reason, "FORBIDDEN");
}
