//! Tests that a consumer holds no more messages than it can begin.

use std::time::Duration;

use millrace_client::ConsumerOptions;
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::v1::consume_reply::Reply;
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::{self, RoutingState};
use tokio::time::timeout;

use crate::consuming::{QUEUE, Stream, answer, deliver, next, opened, said, say, settlement};
use crate::fake::Server;

async fn assert_no_credit(stream: &mut Stream) {
    // Credit would be sent before the pong.
    say(stream, Reply::Ping(v1::Ping {})).await;
    assert!(matches!(stream.frame().await.frame, Some(Frame::Pong(_))));
}

#[tokio::test]
async fn a_busy_consumer_requests_nothing() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    assert_eq!(opened(&mut stream, b"s").await.credit.unwrap().messages, 1);
    deliver(&stream, &["long"]).await;
    let _long = next(&mut consumer).await;
    assert_no_credit(&mut stream).await;
}

#[tokio::test]
async fn a_consumer_that_has_stopped_asking_returns_its_buffer_until_it_asks_again() {
    let mut server = Server::start().await;
    server.report(RoutingState {
        feature_level: Some(5),
        ..RoutingState::default()
    });
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    timeout(Duration::ZERO, consumer.next()).await.unwrap_err();
    deliver(&stream, &["waits"]).await;

    assert!(matches!(said(&mut stream).await, Frame::Drain(_)));
    say(&stream, Reply::CaughtUp(Default::default())).await;
    let batch = settlement(&mut stream).await;
    assert_eq!(batch.settlements[0].outcome(), Outcome::Release);
    answer(&stream, &batch, &[]).await;
    assert_no_credit(&mut stream).await;

    timeout(Duration::ZERO, consumer.next()).await.unwrap_err();
    let credit = stream.frame().await.frame;
    assert!(matches!(credit, Some(Frame::Credit(it)) if it.messages == 1));
}
