//! Tests that a consumer's session continues across streams.

use std::time::Duration;

use bytes::Bytes;
use millrace_client::{Applied, ConsumerOptions, Delivery};
use millrace_proto::v1::consume_frame::Frame;
use millrace_proto::v1::consume_reply::Reply;
use millrace_proto::v1::settlement::Outcome;
use millrace_proto::v1::{
    self, ConsumeFrame, ConsumeOpen, ConsumeOpened, ConsumeReply, Deliveries, SettleBatch,
    SettleRefusal, SettleResults,
};
use tonic::{Code, Status};

use crate::fake::{Call, Server};

pub(crate) const QUEUE: &str = "queue/a/b";

pub(crate) type Stream = Call<ConsumeFrame, ConsumeReply>;

pub(crate) async fn say(stream: &Stream, reply: Reply) {
    stream.say(ConsumeReply { reply: Some(reply) }).await;
}

pub(crate) async fn opened(stream: &mut Stream, session: &'static [u8]) -> ConsumeOpen {
    let Some(Frame::Open(open)) = stream.frame().await.frame else {
        panic!("the first frame opens");
    };
    let opened = ConsumeOpened {
        session: Bytes::from_static(session),
        ..ConsumeOpened::default()
    };
    say(stream, Reply::Opened(opened)).await;
    open
}

pub(crate) async fn deliver(stream: &Stream, tags: &[&'static str]) {
    deliver_for(stream, tags, Duration::from_secs(30)).await;
}

/// Delivers messages with leases of this length.
async fn deliver_for(stream: &Stream, tags: &[&'static str], lease: Duration) {
    let deliveries = tags.iter().map(|tag| v1::Delivery {
        message: Some(v1::Message {
            payload: Bytes::from_static(tag.as_bytes()),
            ..v1::Message::default()
        }),
        tag: Bytes::from_static(tag.as_bytes()),
        acquired: 1,
        lease: Some(lease.try_into().expect("a short time")),
        ..v1::Delivery::default()
    });
    let deliveries = Deliveries {
        deliveries: deliveries.collect(),
    };
    say(stream, Reply::Deliveries(deliveries)).await;
}

/// The next frame of the client that is not a request for credit.
pub(crate) async fn said(stream: &mut Stream) -> Frame {
    loop {
        match stream.frame().await.frame {
            Some(Frame::Credit(_)) => {}
            frame => return frame.expect("a frame says something"),
        }
    }
}

pub(crate) async fn settlement(stream: &mut Stream) -> SettleBatch {
    let Frame::Settle(batch) = said(stream).await else {
        panic!("a settlement is due");
    };
    batch
}

pub(crate) async fn answer(stream: &Stream, batch: &SettleBatch, refused: &[(&'static str, &str)]) {
    let refused = refused.iter().map(|(tag, reason)| SettleRefusal {
        tag: Bytes::from_static(tag.as_bytes()),
        error: Some(v1::Error {
            reason: (*reason).to_owned(),
            applied: v1::Applied::NotApplied.into(),
            ..v1::Error::default()
        }),
    });
    let results = SettleResults {
        sequence: batch.sequence,
        refused: refused.collect(),
        settled: 0,
    };
    say(stream, Reply::Results(results)).await;
}

pub(crate) async fn next(consumer: &mut millrace_client::Consumer) -> Delivery {
    consumer
        .next()
        .await
        .expect("a delivery")
        .expect("no error")
}

#[tokio::test]
async fn a_delivery_is_settled_when_the_server_says_so() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    assert_eq!(opened(&mut stream, b"s").await.address, QUEUE);
    deliver(&stream, &["a", "b"]).await;
    let (a, b) = (next(&mut consumer).await, next(&mut consumer).await);
    let (a, b) = (a.accept(), b.accept());

    let mut batch = settlement(&mut stream).await;
    if batch.settlements[0].tags.len() == 1 {
        answer(&stream, &batch, &[]).await;
        batch = settlement(&mut stream).await;
        answer(&stream, &batch, &[("b", "STALE_DELIVERY")]).await;
    } else {
        answer(&stream, &batch, &[("b", "STALE_DELIVERY")]).await;
    }

    a.await.unwrap();
    let error = b.await.unwrap_err();
    assert_eq!(
        (error.reason.as_str(), error.applied),
        ("STALE_DELIVERY", Applied::No)
    );
}

#[tokio::test]
async fn a_message_that_has_expired_in_the_buffer_is_released_and_not_begun() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    let left = [("expired", 0), ("fresh", 3600)];
    let deliveries = left.map(|(tag, seconds)| v1::Delivery {
        tag: Bytes::from_static(tag.as_bytes()),
        time_left: Duration::from_secs(seconds).try_into().ok(),
        ..v1::Delivery::default()
    });
    let deliveries = deliveries.into();
    say(&stream, Reply::Deliveries(Deliveries { deliveries })).await;

    let fresh = next(&mut consumer).await;
    assert_eq!(fresh.tag, "fresh");
    let released = &settlement(&mut stream).await.settlements[0];
    assert_eq!(released.tags, ["expired"]);
    assert_eq!(released.outcome(), v1::settlement::Outcome::Release);
}

#[tokio::test]
async fn after_a_lost_stream_the_session_goes_on_with_what_is_held() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    let open = opened(&mut stream, b"s").await;
    assert!(open.session.is_empty() && open.held.is_empty());
    deliver(&stream, &["held"]).await;
    let held = next(&mut consumer).await;
    drop(stream);

    let mut stream = server.consume().await;
    let open = opened(&mut stream, b"s").await;

    assert_eq!(open.session, "s");
    assert_eq!(open.held, ["held"]);
    // The server sends a message that is held already, and a new one. Only the new one is handed
    // out.
    deliver(&stream, &["held", "new"]).await;
    assert_eq!(next(&mut consumer).await.message.payload, "new");
    let settled = held.accept();
    let batch = settlement(&mut stream).await;
    answer(&stream, &batch, &[]).await;
    settled.await.unwrap();
}

#[tokio::test]
async fn a_settlement_whose_answer_was_lost_is_sent_again() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["a"]).await;
    let settled = next(&mut consumer).await.accept();
    settlement(&mut stream).await;
    drop(stream);

    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    let batch = settlement(&mut stream).await;
    answer(&stream, &batch, &[("a", "STALE_DELIVERY")]).await;

    // The first attempt may have settled the message.
    assert_eq!(settled.await.unwrap_err().applied, Applied::Unknown);
}

#[tokio::test]
async fn a_settlement_that_is_refused_for_now_is_sent_again() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["a", "b"]).await;
    let (a, b) = (next(&mut consumer).await, next(&mut consumer).await);
    let a = a.accept();
    let batch = settlement(&mut stream).await;
    // Another node leads the queue now. If the client gave the settlement up, the lease would run
    // out, which counts as a failure.
    answer(&stream, &batch, &[("a", "NOT_LEADER")]).await;

    let again = settlement(&mut stream).await;
    assert_eq!(again.settlements[0].tags, ["a"]);
    answer(&stream, &again, &[]).await;
    a.await.unwrap();

    // The settlement also survives the end of the stream.
    let b = b.accept();
    let batch = settlement(&mut stream).await;
    answer(&stream, &batch, &[("b", "NOT_LEADER")]).await;
    drop(stream);
    let mut stream = server.consume().await;
    assert_eq!(opened(&mut stream, b"s").await.held, ["b"]);
    let again = settlement(&mut stream).await;
    answer(&stream, &again, &[]).await;
    b.await.unwrap();
}

#[tokio::test]
async fn a_session_that_has_expired_is_replaced_and_its_leases_are_lost() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"old").await;
    deliver(&stream, &["a"]).await;
    let held = next(&mut consumer).await;
    let settled = held.accept();
    settlement(&mut stream).await;
    drop(stream);
    let stream = server.consume().await;
    stream.fail(expired()).await;

    let mut stream = server.consume().await;
    let open = opened(&mut stream, b"new").await;

    assert!(open.session.is_empty() && open.held.is_empty());
    let error = settled.await.unwrap_err();
    assert_eq!(
        (error.reason.as_str(), error.applied),
        ("SESSION_EXPIRED", Applied::Unknown)
    );
    deliver(&stream, &["a2"]).await;
    assert_eq!(next(&mut consumer).await.message.payload, "a2");
}

#[tokio::test]
async fn a_session_that_another_stream_has_taken_over_is_taken_back() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["a", "b"]).await;
    let a = next(&mut consumer).await.accept();
    settlement(&mut stream).await;
    stream.fail(expired()).await;

    let mut stream = server.consume().await;
    let open = opened(&mut stream, b"s").await;

    assert_eq!((&open.session[..], open.held.len()), (&b"s"[..], 2));
    let batch = settlement(&mut stream).await;
    answer(&stream, &batch, &[]).await;
    a.await.unwrap();
    assert_eq!(next(&mut consumer).await.message.payload, "b");
}

fn expired() -> Status {
    use prost::Message as _;
    let error = v1::Error {
        reason: "SESSION_EXPIRED".to_owned(),
        applied: v1::Applied::NotApplied.into(),
        ..v1::Error::default()
    };
    let details = tonic_types::pb::Status {
        details: vec![prost_types::Any {
            type_url: "type.googleapis.com/millrace.v1.Error".to_owned(),
            value: error.encode_to_vec(),
        }],
        ..Default::default()
    };
    Status::with_details(Code::FailedPrecondition, "", details.encode_to_vec().into())
}

#[tokio::test]
async fn what_is_taken_is_asked_for_again_and_never_more_than_allowed() {
    let mut server = Server::start().await;
    let options = ConsumerOptions {
        prefetch_messages: 3,
        ..ConsumerOptions::default()
    };
    let mut consumer = server.client().consumer(QUEUE, options).with_prefetch(3);
    let mut stream = server.consume().await;
    let open = opened(&mut stream, b"s").await;
    let mut credit = open.credit.unwrap().messages;
    for tag in ["a", "b", "c", "d", "e", "f"] {
        while credit == 0 {
            credit += asked(&mut stream).await;
        }
        assert!(credit <= 3, "{credit}");
        deliver(&stream, &[tag]).await;
        credit -= 1;
        next(&mut consumer).await;
    }
}

#[tokio::test]
async fn no_more_messages_are_asked_for_than_are_wanted() {
    let mut server = Server::start().await;
    let options = ConsumerOptions {
        messages_max: Some(3),
        prefetch_messages: 2,
        ..ConsumerOptions::default()
    };
    let mut consumer = server.client().consumer(QUEUE, options).with_prefetch(2);
    let mut stream = server.consume().await;
    assert_eq!(opened(&mut stream, b"s").await.credit.unwrap().messages, 2);
    deliver(&stream, &["a", "b"]).await;
    next(&mut consumer).await;

    assert_eq!(asked(&mut stream).await, 1);
}

/// The next credit that the client grants.
async fn asked(stream: &mut Stream) -> u32 {
    let Some(Frame::Credit(credit)) = stream.frame().await.frame else {
        panic!("credit is due");
    };
    credit.messages
}

#[tokio::test]
async fn a_message_that_is_lost_before_it_was_taken_is_asked_for_again() {
    let mut server = Server::start().await;
    let options = ConsumerOptions {
        messages_max: Some(2),
        ..ConsumerOptions::default()
    };
    let _consumer = server.client().consumer(QUEUE, options).with_prefetch(2);
    let mut stream = server.consume().await;
    assert_eq!(opened(&mut stream, b"s").await.credit.unwrap().messages, 2);
    deliver(&stream, &["a", "b"]).await;
    let lost = v1::LeasesLost {
        tags: vec![Bytes::from_static(b"b")],
    };
    say(&stream, Reply::Lost(lost)).await;

    assert_eq!(asked(&mut stream).await, 1);
}

#[tokio::test]
async fn a_message_that_comes_twice_uses_up_no_credit() {
    let mut server = Server::start().await;
    let options = ConsumerOptions {
        prefetch_messages: 1,
        ..ConsumerOptions::default()
    };
    let mut consumer = server.client().consumer(QUEUE, options).with_prefetch(1);
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["held"]).await;
    next(&mut consumer).await;
    drop(stream);
    let mut stream = server.consume().await;
    assert_eq!(opened(&mut stream, b"s").await.credit.unwrap().messages, 1);
    deliver(&stream, &["held"]).await;

    assert_eq!(asked(&mut stream).await, 1);
}

#[tokio::test]
async fn a_lease_that_is_lost_is_not_handed_out_any_more() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["a", "b", "c"]).await;
    let lost = v1::LeasesLost {
        tags: vec![Bytes::from_static(b"c")],
    };
    say(&stream, Reply::Lost(lost)).await;
    // Replies are handled in order: once the pong has arrived, the client knows of the lost lease.
    say(&stream, Reply::Ping(v1::Ping {})).await;
    let Frame::Pong(_) = said(&mut stream).await else {
        panic!("a pong is due");
    };
    deliver(&stream, &["d"]).await;

    let mut taken = Vec::new();
    for _ in 0..3 {
        taken.push(next(&mut consumer).await.message.payload.clone());
    }
    assert_eq!(taken, ["a", "b", "d"]);
}

#[tokio::test]
async fn closing_settles_what_waits_and_says_goodbye() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["a"]).await;
    let settled = next(&mut consumer).await.accept();
    let closed = tokio::spawn(consumer.close());

    let batch = settlement(&mut stream).await;
    answer(&stream, &batch, &[]).await;

    assert!(matches!(said(&mut stream).await, Frame::Close(_)));
    assert!(stream.is_ended().await);
    drop(stream);
    settled.await.unwrap();
    closed.await.unwrap();
}

#[tokio::test]
async fn a_queue_that_does_not_exist_ends_the_consumer_with_that_word() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let stream = server.consume().await;
    stream.fail(Status::not_found("no queue/a/b")).await;

    let error = consumer.next().await.expect("a word").unwrap_err();

    assert_eq!(error.code, Code::NotFound);
    assert!(consumer.next().await.is_none());
}

/// The tags of the next settlement, and their common outcome.
async fn settled(stream: &mut Stream) -> (Vec<Bytes>, Outcome) {
    let mut batch = settlement(stream).await;
    answer(stream, &batch, &[]).await;
    assert_eq!(batch.settlements.len(), 1, "{batch:?}");
    let settlement = batch.settlements.remove(0);
    let outcome = settlement.outcome();
    let mut tags = settlement.tags;
    tags.sort_unstable();
    (tags, outcome)
}

#[tokio::test]
async fn leases_are_extended_until_their_deliveries_are_settled_or_dropped() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver_for(&stream, &["a", "b", "c"], Duration::from_millis(300)).await;
    let a = next(&mut consumer).await;
    let (b, c) = (next(&mut consumer).await, next(&mut consumer).await);

    let all: Vec<Bytes> = ["a", "b", "c"].map(Bytes::from).into();
    assert_eq!(settled(&mut stream).await, (all.clone(), Outcome::Extend));
    assert_eq!(settled(&mut stream).await, (all, Outcome::Extend));

    drop(a);
    let accepted = b.accept();
    let mut next = settled(&mut stream).await;
    while next.1 == Outcome::Extend {
        next = settled(&mut stream).await;
    }
    assert_eq!(next, (vec!["b".into()], Outcome::Accept));
    accepted.await.unwrap();
    for _ in 0..3 {
        assert_eq!(
            settled(&mut stream).await,
            (vec!["c".into()], Outcome::Extend)
        );
    }
    drop(c);
}

#[tokio::test]
async fn a_message_that_waits_for_half_its_lease_is_left_to_consumers_that_are_free() {
    let mut server = Server::start().await;
    let mut consumer = server
        .client()
        .consumer(QUEUE, ConsumerOptions::default())
        .with_prefetch(1);
    let mut stream = server.consume().await;
    assert_eq!(opened(&mut stream, b"s").await.credit.unwrap().messages, 2);
    deliver(&stream, &["long"]).await;
    let long = next(&mut consumer).await;
    deliver_for(&stream, &["waits"], Duration::from_millis(40)).await;

    let mut outcome = settled(&mut stream).await;
    while outcome.1 == Outcome::Extend {
        outcome = settled(&mut stream).await;
    }
    assert_eq!(outcome, (vec!["waits".into()], Outcome::Release));

    // The handler is busy: the client requests no message, and only answers the ping.
    say(&stream, Reply::Ping(v1::Ping {})).await;
    assert!(matches!(stream.frame().await.frame, Some(Frame::Pong(_))));
    // When the handler is free again, the client requests messages.
    let accepted = long.accept();
    assert_eq!(settled(&mut stream).await.1, Outcome::Accept);
    accepted.await.unwrap();
    let free = tokio::spawn(async move { next(&mut consumer).await.message.payload.clone() });
    assert_eq!(asked(&mut stream).await, 2);
    deliver(&stream, &["again"]).await;
    assert_eq!(free.await.unwrap(), "again");
}

#[tokio::test]
async fn a_consumer_ends_after_as_many_messages_as_it_was_to_take() {
    let mut server = Server::start().await;
    let options = ConsumerOptions {
        messages_max: Some(2),
        ..ConsumerOptions::default()
    };
    let mut consumer = server.client().consumer(QUEUE, options);
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["a", "b"]).await;
    let (a, b) = (next(&mut consumer).await, next(&mut consumer).await);

    assert!(consumer.next().await.is_none());

    // Messages that were taken before can still be settled.
    let (a, b) = (a.accept(), b.accept());
    assert_eq!(settled(&mut stream).await.1, Outcome::Accept);
    a.await.unwrap();
    drop(b);
}

#[tokio::test]
async fn a_consumer_leaves_a_server_that_goes_down_as_soon_as_it_holds_nothing() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"old").await;
    deliver(&stream, &["a"]).await;
    let a = next(&mut consumer).await;
    say(&stream, Reply::Drain(v1::Drain::default())).await;
    // Replies are handled in order, so the client receives this one before it settles.
    say(&stream, Reply::Ping(v1::Ping {})).await;
    assert!(matches!(said(&mut stream).await, Frame::Pong(_)));

    let accepted = a.accept();
    assert_eq!(settled(&mut stream).await.1, Outcome::Accept);
    accepted.await.unwrap();

    assert!(matches!(said(&mut stream).await, Frame::Close(_)));
    assert!(stream.is_ended().await);
    drop(stream);
    let mut stream = server.consume().await;
    assert!(opened(&mut stream, b"new").await.session.is_empty());
    deliver(&stream, &["b"]).await;
    assert_eq!(next(&mut consumer).await.message.payload, "b");
}

#[tokio::test]
async fn what_nobody_can_take_any_more_is_released_at_once() {
    let mut server = Server::start().await;
    let mut consumer = server.client().consumer(QUEUE, ConsumerOptions::default());
    let mut stream = server.consume().await;
    opened(&mut stream, b"s").await;
    deliver(&stream, &["held", "waits"]).await;
    let held = next(&mut consumer).await;

    drop(consumer);

    let expected = (vec!["waits".into()], Outcome::Release);
    assert_eq!(settled(&mut stream).await, expected);
    let accepted = held.accept();
    assert_eq!(settled(&mut stream).await.1, Outcome::Accept);
    accepted.await.unwrap();
}
