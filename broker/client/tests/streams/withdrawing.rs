//! Tests that a message whose caller has given up is not sent later.

use futures::FutureExt as _;
use millrace_client::PublisherOptions;

use crate::fake::Server;
use crate::publishing::{acknowledged, decide, grant, message};

#[tokio::test]
async fn a_dropped_publish_is_withdrawn_and_a_dropped_handle_of_send_is_not() {
    let mut server = Server::start().await;
    let options = PublisherOptions::default();
    let publisher = server.client().publisher("queue/a/b", options);
    let given_up = publisher.publish(message("given up")).now_or_never();
    assert!(given_up.is_none());
    drop(publisher.send(&message("sent")).await.unwrap());

    let mut stream = server.publish_stream().await;
    grant(&stream, 100).await;

    let frame = stream.frame().await;
    assert_eq!(frame.batches[0].count, 1);
    assert!(frame.batches[0].records.ends_with(b"sent"));
    decide(&stream, &frame, vec![acknowledged(0, 1)]).await;
    publisher.flush().await;
}
