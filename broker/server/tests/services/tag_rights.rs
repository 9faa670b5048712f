//! Tests that a delivery tag or the id of a session, as a log may show them, gives nobody a right.

use futures::future::join_all;
use millrace_proto::v1;
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::v1::consume_reply::Reply;
use millrace_proto::v1::settlement::Outcome;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::access::using;
use crate::elsewhere::{QUEUE, three};
use crate::support::*;

const OTHER: &str = "queue/test/other";
const RIGHTS: &str = "
users:
- {name: ann, token: of-ann}
- {name: bob, token: of-bob}
- {name: eve, token: of-eve}
rights:
- {users: [ann, bob], verbs: [consume], queues: [test/orders]}
- {users: [eve], verbs: [consume], queues: [test/other]}
";

/// A node that enforces rights, and a delivery of each of its two queues.
async fn delivered() -> (Node, Vec<v1::Delivery>) {
    let node = Node::declaring(vec![queue("orders"), queue("other")]).await;
    let mut held = Vec::new();
    for address in [QUEUE, OTHER] {
        node.publish(address, vec![message("a")]).await;
        held.extend(node.receive(address, 1).await);
    }
    using(&node, RIGHTS);
    (node, held)
}

async fn settle(node: &Node, token: &str, held: &[v1::Delivery]) -> v1::SettleResponse {
    let request = v1::SettleRequest {
        address: String::new(),
        settlements: vec![settlement(Outcome::Accept, held)],
    };
    let answer = node.consumer().await.settle(by(token, request)).await;
    answer.unwrap().into_inner()
}

struct Session {
    id: Vec<u8>,
    frames: mpsc::Sender<v1::ConsumeFrame>,
    replies: Streaming<v1::ConsumeReply>,
}

fn frame(frame: Frame) -> v1::ConsumeFrame {
    v1::ConsumeFrame {
        frame: Some(frame),
        ..Default::default()
    }
}

async fn open(node: &Node, token: &str, address: &str, id: &[u8]) -> Result<Session, Status> {
    let (frames, sent) = frames();
    let open = v1::ConsumeOpen {
        address: address.to_owned(),
        session: id.to_vec().into(),
        ..Default::default()
    };
    frames.send(frame(Frame::Open(open))).await.unwrap();
    let mut consumer = node.consumer().await;
    let mut replies = consumer.consume(by(token, sent)).await?.into_inner();
    let Some(Reply::Opened(opened)) = within(replies.message()).await?.unwrap().reply else {
        panic!("the first reply opens");
    };
    Ok(Session {
        id: opened.session.to_vec(),
        frames,
        replies,
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_address_each_tag_needs_the_right_to_its_queue() {
    let (node, held) = delivered().await;

    let answer = settle(&node, "of-eve", &held).await;

    assert_eq!((answer.settled, answer.refused.len()), (1, 1));
    assert_eq!(answer.refused[0].tag, held[0].tag);
    let error = answer.refused[0].error.as_ref().unwrap();
    assert_eq!(error.reason, "FORBIDDEN");
    assert!(!format!("{error:?}").contains("orders"), "{error:?}");
    assert_eq!(settle(&node, "of-ann", &held[..1]).await.settled, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_settles_no_tag_of_another_queue() {
    let (node, held) = delivered().await;
    let mut session = open(&node, "of-eve", OTHER, &[]).await.unwrap();

    let batch = frame(Frame::Settle(v1::SettleBatch {
        sequence: 1,
        settlements: vec![settlement(Outcome::Accept, &held[..1])],
    }));
    session.frames.send(batch).await.unwrap();

    let results = loop {
        if let Some(Reply::Results(results)) = next(&mut session.replies).await.reply {
            break results;
        }
    };
    assert_eq!(results.settled, 0);
    assert_eq!(
        results.refused[0].error.as_ref().unwrap().reason,
        "INVALID_TAG"
    );
    assert_eq!(settle(&node, "of-ann", &held[..1]).await.settled, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_own_user_resumes_a_session_through_any_node() {
    let mut nodes = three().await;
    for node in &nodes {
        node.has_every_feature().await;
    }
    for node in &nodes {
        using(node, RIGHTS);
    }
    // The leaders of a new cluster still move.
    let opened = async |node: &Node, token: &str, id: &[u8]| loop {
        match open(node, token, QUEUE, id).await {
            Err(status) if detail(&status).reason == "NOT_LEADER" => {}
            opened => return opened.map_err(|status| detail(&status).reason),
        }
    };
    for (at, node) in nodes.iter().enumerate() {
        let session = within(opened(node, "of-ann", &[])).await.unwrap();
        let other = &nodes[(at + 1) % 3];
        let stolen = within(opened(other, "of-bob", &session.id)).await;
        assert_eq!(stolen.err().as_deref(), Some("SESSION_EXPIRED"));
        within(opened(other, "of-ann", &session.id)).await.unwrap();
    }
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_part_of_a_commit_needs_its_right_and_ids_belong_to_their_users() {
    let (node, held) = delivered().await;
    let mut client = v1::committer_client::CommitterClient::new(node.clients().await);
    let accepting = |held: &[v1::Delivery]| v1::CommitRequest {
        id: "the same".into(),
        settlements: vec![settlement(Outcome::Accept, held)],
        sender: "one home".into(),
        ..Default::default()
    };
    let (mut publishing, mut moving) = (accepting(&held[..1]), accepting(&held[..1]));
    publishing.publishes.push(v1::CommitPublish {
        address: QUEUE.into(),
        ..Default::default()
    });
    let cursor = v1::CommitCursor {
        topic: "topic/test/events".into(),
        next: 1,
        ..Default::default()
    };
    moving.cursors = Some(v1::CommitCursors {
        group: "workers".into(),
        cursors: vec![cursor],
        ..Default::default()
    });

    for (request, part) in [
        (accepting(&held), "tags[1]"),
        (publishing, "publishes[0]"),
        (moving, "cursors"),
    ] {
        let status = client.commit(by("of-ann", request)).await.unwrap_err();
        let error = millrace_cluster::detail(&status).unwrap();
        assert_eq!(
            (&*error.reason, &*error.metadata["part"]),
            ("FORBIDDEN", part)
        );
    }
    assert_eq!(settle(&node, "of-ann", &held[..1]).await.settled, 1);
    for (token, duplicate) in [("of-ann", false), ("of-bob", false), ("of-ann", true)] {
        let answer = client.commit(by(token, accepting(&[]))).await.unwrap();
        assert_eq!(answer.get_ref().duplicate, duplicate);
    }
}
