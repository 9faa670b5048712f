//! Tests how a worker settles the messages of its handlers, and what `health` counts.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use millrace_client::{
    BatchOptions, Client, ConsumerOptions, Delivery, Error, Failure, Value, WorkOptions, header,
};
use millrace_proto::v1;
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::v1::consume_reply::Reply;
use millrace_proto::v1::settlement::Outcome;
use tokio::sync::Notify;

use crate::consuming::{QUEUE, Stream, answer, deliver, next, opened, said, say, settlement};
use crate::fake::Server;

/// Confirms settlements until the client closes its session. Returns outcome and note by tag.
async fn settled_until_close(mut stream: Stream) -> BTreeMap<String, (Outcome, String)> {
    let mut settled = BTreeMap::new();
    while let Frame::Settle(batch) = said(&mut stream).await {
        for settlement in &batch.settlements {
            for tag in &settlement.tags {
                let tag = String::from_utf8_lossy(tag).into_owned();
                settled.insert(tag, (settlement.outcome(), settlement.note.clone()));
            }
        }
        answer(&stream, &batch, &[]).await;
    }
    settled
}

async fn do_as_told(order: Arc<Delivery>) -> Result<(), Failure> {
    match &order.message.payload[..] {
        b"reject" => Err(Failure::reject("empty")),
        b"fail" => Err("€".repeat(400).into()),
        b"panic" => panic!("a defect"),
        b"release" => Ok(order.release().await?),
        _ => Ok(()),
    }
}

#[tokio::test]
async fn the_result_of_a_handler_settles_its_message() {
    let mut server = Server::start().await;
    let client = server.client();
    let mut options = WorkOptions::default();
    options.consumer.messages_max = Some(7);
    let serving = async {
        let mut stream = server.consume().await;
        opened(&mut stream, b"s").await;
        deliver(&stream, &["reject", "fail", "panic", "release", "accept"]).await;
        deliver(&stream, &["early panic", "unsent"]).await;
        settled_until_close(stream).await
    };

    let handler = |order: Arc<Delivery>| {
        assert_ne!(order.message.payload, "early panic");
        if order.message.payload == "unsent" {
            client.commit().accept(&order);
        }
        do_as_told(order)
    };

    let working = client.work(QUEUE, handler, options, pending::<()>());
    let (worked, settled) = tokio::join!(working, serving);

    worked.unwrap();
    assert_eq!(settled["accept"].0, Outcome::Accept);
    assert_eq!(settled["release"].0, Outcome::Release);
    assert_eq!(settled["reject"], (Outcome::Reject, "empty".to_owned()));
    assert_eq!(settled["fail"], (Outcome::Retry, "€".repeat(341)));
    assert_eq!(settled["panic"].0, Outcome::Retry);
    assert!(settled["panic"].1.contains("a defect"));
    assert_eq!(settled["early panic"].0, Outcome::Retry);
    assert_eq!(settled["unsent"].0, Outcome::Retry);
    assert!(settled["unsent"].1.contains("commit has not succeeded"));
}

#[tokio::test]
async fn the_result_of_a_batch_settles_the_messages_that_its_handler_has_left() {
    let mut server = Server::start().await;
    let (client, done) = (server.client(), Notify::new());
    let serving = async {
        let mut stream = server.consume().await;
        assert_eq!(opened(&mut stream, b"s").await.credit.unwrap().messages, 3);
        deliver(
            &stream,
            &["a", "own", "unsent", "panic", "b", "c", "reject"],
        )
        .await;
        settled_until_close(stream).await
    };
    let handler = |batch: Vec<Arc<Delivery>>| {
        for order in &batch {
            match &order.message.payload[..] {
                b"own" => drop(order.reject("itself")),
                b"unsent" => {
                    client.commit().accept(order);
                }
                // Its batch is not full.
                b"reject" => done.notify_one(),
                _ => {}
            }
        }
        do_as_told(Arc::clone(&batch[0]))
    };
    let batches = BatchOptions {
        size: 3,
        ..BatchOptions::default()
    };

    let options = WorkOptions::default();
    let working = client.work_batches(QUEUE, handler, batches, options, done.notified());
    let (worked, settled) = tokio::join!(working, serving);

    worked.unwrap();
    assert_eq!(settled["a"].0, Outcome::Accept);
    assert_eq!(settled["own"], (Outcome::Reject, "itself".to_owned()));
    assert!(settled["unsent"].1.contains("commit has not succeeded"));
    for tag in ["panic", "b", "c"] {
        assert_eq!(settled[tag].0, Outcome::Retry, "{tag}");
    }
    assert_eq!(settled["reject"].0, Outcome::Reject);
}

#[tokio::test]
async fn a_full_target_of_one_commit_is_no_failure_for_the_rest_of_its_batch() {
    let mut server = Server::start().await;
    let client = server.client();
    let serving = async {
        let mut stream = server.consume().await;
        opened(&mut stream, b"s").await;
        deliver(&stream, &["refused", "untouched"]).await;
        settled_until_close(stream).await
    };
    let handler = |batch: Vec<Arc<Delivery>>| {
        let client = client.clone();
        async move {
            client.commit().accept(&batch[0]).send().await?;
            Ok(())
        }
    };
    let (size, wait) = (2, Duration::from_mins(1));
    let (batches, mut options) = (BatchOptions { size, wait }, WorkOptions::default());
    options.consumer.messages_max = Some(2);

    let working = client.work_batches(QUEUE, handler, batches, options, pending::<()>());
    let (worked, settled) = tokio::join!(working, serving);

    worked.unwrap();
    assert_eq!(settled["refused"].0, Outcome::Release);
    assert_eq!(settled["untouched"].0, Outcome::Release);
}

#[tokio::test]
async fn a_worker_can_have_a_selector_and_a_fixed_buffer() {
    let mut server = Server::start().await;
    server.report(v1::RoutingState {
        feature_level: Some(5),
        ..v1::RoutingState::default()
    });
    let worker = server.client().worker(QUEUE, WorkOptions::default());
    let (worker, done) = (
        worker.with_selector("n > 1").with_prefetch(7),
        Notify::new(),
    );
    let serving = async {
        let mut stream = server.consume().await;
        let open = opened(&mut stream, b"s").await;
        done.notify_one();
        settled_until_close(stream).await;
        open
    };

    let (worked, open) = tokio::join!(worker.run(do_as_told, done.notified()), serving);

    worked.unwrap();
    assert_eq!(open.selector, "n > 1");
    assert_eq!(open.credit.unwrap().messages, 1 + 7);
}

#[tokio::test]
async fn a_worker_asks_only_for_its_free_handlers_at_first() {
    let mut server = Server::start().await;
    let (client, begun, done) = (server.client(), Notify::new(), Notify::new());
    let hang = |_| {
        begun.notify_one();
        pending()
    };
    let options = WorkOptions {
        grace: Duration::ZERO,
        ..WorkOptions::default()
    };
    let serving = async {
        let mut stream = server.consume().await;
        assert_eq!(opened(&mut stream, b"s").await.credit.unwrap().messages, 1);
        deliver(&stream, &["long"]).await;
        begun.notified().await;
        // Credit would be sent before the pong.
        say(&stream, Reply::Ping(v1::Ping {})).await;
        assert!(matches!(stream.frame().await.frame, Some(Frame::Pong(_))));
        done.notify_one();
        settled_until_close(stream).await
    };

    let (worked, _) = tokio::join!(client.work(QUEUE, hang, options, done.notified()), serving);

    worked.unwrap();
}

#[tokio::test]
async fn only_a_request_that_was_stored_late_is_left_to_expire_whatever_the_clocks_say() {
    for skew in [-36_000, 0, 36_000] {
        let mut server = Server::start().await;
        let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
        let mut stream = server.consume().await;
        opened(&mut stream, b"s").await;
        let (ttl, deadline) = (Duration::from_secs(600), (100_600 + skew) * 1000);
        let delays = [("first", 0), ("late", 700), ("slow", 100)];
        let deliveries = delays.map(|(tag, delay)| v1::Delivery {
            tag: tag.into(),
            time_left: ttl.try_into().ok(),
            enqueued_at: Some((UNIX_EPOCH + Duration::from_secs(100_000 + delay)).into()),
            message: Some(v1::Message {
                reply_to: "reply/1/a".to_owned(),
                ttl: ttl.try_into().ok(),
                headers: vec![header("millrace-deadline", Value::Integer(deadline))],
                ..v1::Message::default()
            }),
            ..v1::Delivery::default()
        });
        let deliveries = deliveries.into();
        say(&stream, Reply::Deliveries(v1::Deliveries { deliveries })).await;

        let (first, slow) = (next(&mut consumer).await, next(&mut consumer).await);
        assert_eq!(first.tag, "first");
        assert_eq!(slow.tag, "slow");
        let released = &settlement(&mut stream).await.settlements[0];
        assert_eq!(released.tags, ["late"]);
        assert_eq!(released.outcome(), Outcome::Release);
        assert!(released.delay.unwrap().seconds > 500);
    }
}

#[tokio::test]
async fn a_stopped_worker_releases_its_buffer_at_once_and_lets_its_handler_finish() {
    let mut server = Server::start().await;
    let (client, begun, go_on) = (server.client(), Notify::new(), Arc::new(Notify::new()));
    let handler = |_| {
        begun.notify_one();
        let go_on = Arc::clone(&go_on);
        async move {
            go_on.notified().await;
            Ok(())
        }
    };
    let serving = async {
        let mut stream = server.consume().await;
        opened(&mut stream, b"s").await;
        deliver(&stream, &["slow", "buffered"]).await;
        let batch = settlement(&mut stream).await;
        assert_eq!(batch.settlements[0].outcome(), Outcome::Release);
        assert_eq!(batch.settlements[0].tags, ["buffered"]);
        answer(&stream, &batch, &[]).await;
        go_on.notify_one();
        settled_until_close(stream).await
    };

    let working = client.work(QUEUE, handler, WorkOptions::default(), begun.notified());
    let (worked, settled) = tokio::join!(working, serving);

    worked.unwrap();
    assert_eq!(settled["slow"].0, Outcome::Accept);
}

#[tokio::test]
async fn a_handler_that_outlasts_the_grace_period_leaves_its_message_to_the_end_of_the_session() {
    let mut server = Server::start().await;
    let (client, begun) = (server.client(), Notify::new());
    let hang = |_| {
        begun.notify_one();
        pending()
    };
    let options = WorkOptions {
        grace: Duration::from_millis(10),
        ..WorkOptions::default()
    };
    let serving = async {
        let mut stream = server.consume().await;
        opened(&mut stream, b"s").await;
        deliver(&stream, &["hangs"]).await;
        settled_until_close(stream).await
    };

    let working = client.work(QUEUE, hang, options, begun.notified());
    let (worked, settled) = tokio::join!(working, serving);

    worked.unwrap();
    assert_eq!(settled, BTreeMap::new());
}

#[tokio::test]
async fn a_worker_without_handlers_is_refused() {
    let client = Client::connect("http://127.0.0.1:1").unwrap();
    let options = WorkOptions {
        concurrency: 0,
        ..WorkOptions::default()
    };
    let working = client.work(QUEUE, do_as_told, options, pending::<()>());
    assert_eq!(working.await.unwrap_err().reason, Error::INVALID_OPTION);
}

#[tokio::test]
async fn health_counts_deliveries_until_they_are_settled_or_dropped() {
    let mut server = Server::start().await;
    let client = server.client();
    let mut consumer = client.consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["settled", "dropped", "buffered"]).await;
    let (settled, dropped) = (next(&mut consumer).await, next(&mut consumer).await);

    let health = client.health().await;
    assert_eq!(health.in_hand, 2);
    assert!(health.oldest > Duration::ZERO);

    drop((settled.accept(), settled.accept()));
    assert_eq!(client.health().await.in_hand, 1);
    drop((settled, dropped));
    let health = client.health().await;
    assert_eq!((health.in_hand, health.oldest), (0, Duration::ZERO));
}
