//! Addresses for answers: opened by one client, published to by others, on one node and on three.

use std::time::{Duration, Instant};

use futures::future::join_all;
use millrace_cluster::Caller;
use millrace_proto::v1;
use millrace_proto::v1::answers_client::AnswersClient;
use millrace_proto::v1::answers_reply::Reply;
use tonic::{Code, Streaming};

use crate::elsewhere::three;
use crate::support::*;

/// The stream of a client that waits for answers.
struct Requester {
    replies: Streaming<v1::AnswersReply>,
    opened: v1::AnswersOpened,
}

impl Requester {
    async fn open(node: &Node) -> Self {
        node.has_every_feature().await;
        Self::resume(node, Default::default()).await.unwrap()
    }

    async fn resume(node: &Node, session: bytes::Bytes) -> Result<Self, tonic::Status> {
        let mut answers = AnswersClient::new(node.clients().await);
        let opened = within(answers.open(v1::OpenAnswersRequest { session })).await;
        let mut replies = opened?.into_inner();
        match next(&mut replies).await.reply {
            Some(Reply::Opened(opened)) => Ok(Self { replies, opened }),
            other => panic!("the first reply opens: {other:?}"),
        }
    }

    async fn answer(&mut self) -> v1::Message {
        match next(&mut self.replies).await.reply {
            Some(Reply::Answer(answer)) => answer.message.unwrap(),
            other => panic!("no answer: {other:?}"),
        }
    }

    fn address(&self) -> &str {
        &self.opened.address
    }
}

/// Opens an address whose client is away. A client that drops its stream would not do: until the
/// broker has noticed that, it writes answers into the stream, and they are lost.
async fn deserted(node: &Node) -> v1::AnswersOpened {
    node.has_every_feature().await;
    let (cluster, anyone) = (node.running().cluster(), Caller::anyone());
    let stream = cluster.answers(&anyone, &[]).await.unwrap();
    v1::AnswersOpened {
        address: stream.address().to_owned(),
        session: stream.session().clone(),
        session_ttl: None,
    }
}

fn answer(id: &str) -> v1::Message {
    v1::Message {
        correlation_id: id.to_owned(),
        ..message("1.08")
    }
}

async fn publish(node: &Node, address: &str, messages: Vec<v1::Message>) -> v1::PublishResult {
    let request = publish_request(address, messages);
    let answer = within(node.publisher().await.publish(request)).await;
    answer.unwrap().into_inner().results.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_reaches_the_client_whose_address_it_names() {
    let node = Node::start().await;
    let (mut asking, other) = (Requester::open(&node).await, Requester::open(&node).await);
    assert_ne!(asking.address(), other.address());
    let result = publish(&node, asking.address(), vec![answer("1")]).await;
    let acknowledged = acknowledged(&result);
    assert_eq!(acknowledged.durability(), v1::Durability::Received);
    assert_eq!(asking.answer().await, answer("1"));

    let request = v1::PublishRequest {
        address: asking.address().to_owned(),
        batches: vec![batch(&[answer("2"), answer("3")])],
        ..Default::default()
    };
    let results = node.publisher().await.publish(request).await.unwrap();
    assert_eq!(results.into_inner().results.len(), 1);
    assert_eq!(asking.answer().await, answer("2"));
    assert_eq!(asking.answer().await, answer("3"));
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_in_a_stream_keep_their_order_beside_other_publishes() {
    let node = Node::declaring(vec![queue("q")]).await;
    let mut asking = Requester::open(&node).await;
    let (frames, sent) = frames();
    let opened = node.publisher().await.publish_stream(sent).await.unwrap();
    let mut replies = opened.into_inner();
    for sequence in 1..=20 {
        let is_answer = sequence % 2 == 0;
        let address = if is_answer {
            asking.address()
        } else {
            "queue/test/q"
        };
        let frame = v1::PublishFrame {
            sequence,
            address: address.to_owned(),
            messages: vec![answer(&sequence.to_string())],
            ..Default::default()
        };
        frames.send(frame).await.unwrap();
    }
    let mut decided = 0;
    while decided < 20 {
        let reply: v1::PublishReply = next(&mut replies).await;
        if let Some(v1::publish_reply::Reply::Decision(decision)) = reply.reply {
            acknowledged(&decision.results[0]);
            decided += 1;
        }
    }
    for sequence in 1..=10 {
        let id = (2 * sequence).to_string();
        assert_eq!(asking.answer().await.correlation_id, id);
    }
    assert_eq!(node.receive("queue/test/q", 100).await.len(), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_wait_for_a_client_that_has_lost_its_connection() {
    let node = Node::start().await;
    let opened = deserted(&node).await;
    let result = publish(&node, &opened.address, vec![answer("1")]).await;
    acknowledged(&result);
    let resumed = Requester::resume(&node, opened.session.clone()).await;
    let mut resumed = resumed.unwrap();
    assert_eq!(resumed.address(), opened.address);
    assert_eq!(resumed.answer().await, answer("1"));

    let mut other = Requester::resume(&node, opened.session.clone())
        .await
        .unwrap();
    let ended = ending(&mut resumed.replies).await;
    assert_eq!(detail(&ended).reason, "SESSION_EXPIRED");
    publish(&node, &opened.address, vec![answer("2")]).await;
    assert_eq!(other.answer().await, answer("2"));

    let wrong = opened.session.iter().rev().copied().collect();
    let refused = Requester::resume(&node, wrong).await.map(|_| ());
    assert_refused(refused, Code::FailedPrecondition, "SESSION_EXPIRED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_to_an_address_that_does_not_exist_is_refused_at_once() {
    let node = Node::start().await;
    let mut address = Requester::open(&node).await.address().to_owned();
    let last = if address.ends_with('0') { "1" } else { "0" };
    address.replace_range(address.len() - 1.., last);
    let begun = Instant::now();
    let result = publish(&node, &address, vec![answer("1")]).await;
    let error = refused(&result);
    assert_eq!(error.reason, "NO_SUCH_QUEUE");
    assert_eq!(error.metadata["address"], address);
    // A publish that waits is refused after 5 s.
    assert!(
        begun.elapsed() < Duration::from_secs(4),
        "it was tried again"
    );

    let nowhere = format!("reply/{:016x}/{:032x}", 7, 7);
    let result = publish(&node, &nowhere, vec![answer("1")]).await;
    assert_eq!(refused(&result).reason, "NO_SUCH_QUEUE");
    let request = publish_request("reply/me", vec![answer("1")]);
    let refused = node.publisher().await.publish(request).await;
    assert_refused(refused, Code::InvalidArgument, "INVALID_ARGUMENT");
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_forwards_answers_until_the_node_with_the_address_stops() {
    let mut nodes = three().await;
    let opened = deserted(&nodes[0]).await;
    let address = opened.address;
    acknowledged(&publish(&nodes[1], &address, vec![answer("1")]).await);
    // Another node than the one with the address resumes it, too.
    let mut asking = Requester::resume(&nodes[2], opened.session).await.unwrap();
    assert_eq!(asking.answer().await, answer("1"));

    let stopping = nodes[0].take();
    let stopping = tokio::spawn(stopping.stop());
    let told = next(&mut asking.replies).await.reply;
    assert!(matches!(told, Some(Reply::Drain(_))), "{told:?}");
    // The answers that are awaited still arrive.
    acknowledged(&publish(&nodes[1], &address, vec![answer("2")]).await);
    assert_eq!(asking.answer().await, answer("2"));
    drop(asking);
    within(stopping).await.unwrap();

    let begun = Instant::now();
    let result = publish(&nodes[1], &address, vec![answer("3")]).await;
    assert_eq!(refused(&result).reason, "NO_SUCH_QUEUE");
    assert!(
        begun.elapsed() < Duration::from_secs(5),
        "{:?}",
        begun.elapsed()
    );
    join_all(nodes.iter_mut().map(Node::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_arrive_at_the_rate_that_the_quota_of_their_requester_allows() {
    let node = Node::declaring(vec![queue("q")]).await;
    node.has_every_feature().await;
    let mut limits = crate::quotas::NONE;
    limits.messages_per_second = Some(50);
    crate::quotas::limit(std::slice::from_ref(&node), limits).await;
    let channel = node.clients().await;
    let opened = AnswersClient::new(channel.clone())
        .open(v1::OpenAnswersRequest::default())
        .await;
    let mut replies = opened.unwrap().into_inner();
    let Some(Reply::Opened(opened)) = next(&mut replies).await.reply else {
        panic!("the first reply opens");
    };
    let request = publish_request("queue/test/q", vec![message("request")]);
    v1::publisher_client::PublisherClient::new(channel)
        .publish(request)
        .await
        .unwrap();
    let began = std::time::Instant::now();

    acknowledged(&publish(&node, &opened.address, vec![answer("1"); 110]).await);

    for _ in 0..110 {
        next(&mut replies).await;
    }
    assert!(began.elapsed().as_secs() >= 1, "{:?}", began.elapsed());
}
