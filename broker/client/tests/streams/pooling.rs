//! Tests the streams that the publishers of a client share when it has many.

use std::time::Duration;

use millrace_client::{Applied, Client, Error, Pending, Publisher, PublisherOptions};
use millrace_proto::v1::publish_reply::Reply;
use millrace_proto::v1::{Drain, PublishFrame};

use crate::fake::Server;
use crate::publishing::{Stream, acknowledged, decide, grant, message, refused_for_now, say};

/// Enough publishers to share, for `queue/a/0` and so on.
fn many(client: &Client, options: &PublisherOptions) -> Vec<Publisher> {
    let publisher = |n| client.publisher(format!("queue/a/{n}"), options.clone());
    (0..17).map(publisher).collect()
}

async fn send(publisher: &Publisher) -> Pending {
    publisher.send(&message("one")).await.expect("it is valid")
}

async fn next_stream(server: &mut Server) -> Stream {
    let stream = server.publish_stream().await;
    grant(&stream, 100).await;
    stream
}

async fn accept(stream: &Stream, frame: &PublishFrame, offset: u64) {
    decide(stream, frame, vec![acknowledged(offset, 1)]).await;
}

#[tokio::test]
async fn many_publishers_share_a_stream_and_each_gets_its_own_decision() {
    let mut server = Server::start().await;
    let publishers = many(&server.client(), &PublisherOptions::default());
    let one = send(&publishers[0]).await;
    let mut stream = next_stream(&mut server).await;
    let first = stream.frame().await;
    let two = send(&publishers[1]).await;
    let second = stream.frame().await;
    assert_eq!((first.sequence, &*first.address), (1, "queue/a/0"));
    assert_eq!((second.sequence, &*second.address), (2, "queue/a/1"));

    accept(&stream, &second, 20).await;
    accept(&stream, &first, 10).await;

    assert_eq!(one.await.unwrap().offset, Some(10));
    assert_eq!(two.await.unwrap().offset, Some(20));
}

#[tokio::test]
async fn the_members_of_a_stream_share_its_credit() {
    let mut server = Server::start().await;
    let publishers = many(&server.client(), &PublisherOptions::default());
    let one = send(&publishers[0]).await;
    let mut stream = server.publish_stream().await;
    grant(&stream, 1).await;
    let first = stream.frame().await;
    let two = send(&publishers[1]).await;
    accept(&stream, &first, 0).await;
    one.await.unwrap();
    assert!(futures::FutureExt::now_or_never(stream.frame()).is_none());

    grant(&stream, 1).await;

    let second = stream.frame().await;
    accept(&stream, &second, 0).await;
    two.await.unwrap();
}

#[tokio::test]
async fn after_a_lost_stream_all_members_send_their_batches_again_on_one_new_stream() {
    let mut server = Server::start().await;
    let publishers = many(&server.client(), &PublisherOptions::default());
    let (one, two) = (send(&publishers[0]).await, send(&publishers[1]).await);
    let mut stream = next_stream(&mut server).await;
    let lost = [stream.frame().await, stream.frame().await];
    drop(stream);

    let mut stream = next_stream(&mut server).await;
    for _ in &lost {
        let frame = stream.frame().await;
        let before = lost.iter().find(|it| it.address == frame.address).unwrap();
        assert_eq!(frame.batches[0].producer, before.batches[0].producer);
        accept(&stream, &frame, 0).await;
    }

    one.await.unwrap();
    two.await.unwrap();
}

#[tokio::test]
async fn a_stream_that_drains_decides_its_frames_and_gets_no_new_ones() {
    let mut server = Server::start().await;
    let publishers = many(&server.client(), &PublisherOptions::default());
    let one = send(&publishers[0]).await;
    let mut old = next_stream(&mut server).await;
    let frame = old.frame().await;
    say(&old, Reply::Drain(Drain::default())).await;
    accept(&old, &frame, 0).await;
    one.await.unwrap();

    let _two = send(&publishers[0]).await;

    let mut new = next_stream(&mut server).await;
    assert_eq!(new.frame().await.sequence, 1);
}

#[tokio::test]
async fn a_member_that_is_refused_moves_to_its_own_stream_and_the_others_stay() {
    let mut server = Server::start().await;
    let publishers = many(&server.client(), &PublisherOptions::default());
    let _other = send(&publishers[0]).await;
    let mut pooled = next_stream(&mut server).await;
    pooled.frame().await;
    let refused = send(&publishers[1]).await;
    let frame = pooled.frame().await;

    decide(&pooled, &frame, vec![refused_for_now("OVERLOADED")]).await;

    let mut own = next_stream(&mut server).await;
    let frame = own.frame().await;
    accept(&own, &frame, 5).await;
    assert_eq!(refused.await.unwrap().offset, Some(5));
    let _other = send(&publishers[0]).await;
    assert_eq!(pooled.frame().await.address, "queue/a/0");
}

#[tokio::test]
async fn a_member_with_much_to_send_moves_to_its_own_stream() {
    let mut server = Server::start().await;
    let publishers = many(&server.client(), &PublisherOptions::default());
    let _small = send(&publishers[0]).await;
    let mut pooled = next_stream(&mut server).await;
    let frame = pooled.frame().await;
    let large = message(&"x".repeat(100_000));
    let _large = publishers[0].send(&large).await.unwrap();

    accept(&pooled, &frame, 0).await;

    let mut own = next_stream(&mut server).await;
    assert!(own.frame().await.batches[0].records.len() > 100_000);
}

#[tokio::test]
async fn a_message_with_a_key_is_not_sent_on_a_pooled_stream() {
    let mut server = Server::start().await;
    let publishers = many(&server.client(), &PublisherOptions::default());
    let _plain = send(&publishers[0]).await;
    let mut pooled = next_stream(&mut server).await;
    let frame = pooled.frame().await;
    let mut keyed = message("two");
    keyed.key = "order-7".into();
    let _keyed = publishers[0].send(&keyed).await.unwrap();

    accept(&pooled, &frame, 0).await;

    let mut own = next_stream(&mut server).await;
    assert_eq!(own.frame().await.address, "queue/a/0");
}

#[tokio::test]
async fn other_namespaces_topics_and_publishers_that_cannot_repeat_do_not_join() {
    let mut server = Server::start().await;
    let client = server.client();
    let publishers = many(&client, &PublisherOptions::default());
    let _member = send(&publishers[0]).await;
    let mut pooled = next_stream(&mut server).await;
    pooled.frame().await;
    let mut kept = Vec::new();

    for (address, dedup, retry_unknown) in [
        ("queue/b/0", true, true),
        ("topic/a/0", true, true),
        ("queue/a/0", false, true),
        ("queue/a/0", true, false),
    ] {
        let options = PublisherOptions {
            dedup,
            retry_unknown,
            ..PublisherOptions::default()
        };
        let pending = send(&client.publisher(address, options)).await;
        let mut stream = next_stream(&mut server).await;
        assert_eq!(stream.frame().await.address, address);
        kept.push((pending, stream));
    }
}

#[tokio::test]
async fn a_pooled_stream_that_cannot_be_opened_leaves_no_message_in_doubt() {
    let client = Client::connect("http://127.0.0.1:1").unwrap();
    let options = PublisherOptions {
        give_up_after: Some(Duration::from_millis(100)),
        ..PublisherOptions::default()
    };
    let publishers = many(&client, &options);

    let error = send(&publishers[0]).await.await.unwrap_err();

    assert_eq!(
        (error.reason.as_str(), error.applied),
        (Error::UNREACHABLE, Applied::No)
    );
}
