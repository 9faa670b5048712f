//! Tests that requests get their answers, or a clear error, whatever happens to the address.

use std::time::Duration;

use millrace_client::{Client, Error, Message};
use millrace_proto::v1::answers_reply::Reply;
use millrace_proto::v1::publish_reply::Reply as PublishReplyKind;
use millrace_proto::v1::publish_result::Outcome;
use millrace_proto::v1::{
    self, Acknowledgement, Answer, AnswersOpened, PublishCredit, PublishDecision, PublishFrame,
    PublishReply, PublishResult,
};
use prost::Message as _;
use tonic::{Code, Status};

use crate::fake::{AnswersCall, Call, Server};

const LONG: Duration = Duration::from_secs(20);
const QUEUE: &str = "queue/a/rates";

pub(crate) fn request(client: &Client) -> tokio::task::JoinHandle<Result<Message, Error>> {
    let client = client.clone();
    tokio::spawn(async move { client.request(QUEUE, Message::default(), LONG).await })
}

pub(crate) async fn open(call: &AnswersCall, address: &str) {
    let opened = AnswersOpened {
        address: address.to_owned(),
        session: address.to_owned().into(),
        session_ttl: Some(prost_types::Duration {
            seconds: 30,
            nanos: 0,
        }),
    };
    call.say(Reply::Opened(opened)).await;
}

pub(crate) async fn answer(call: &AnswersCall, request: &Message) {
    let message = Some(Message {
        payload: "1.08".into(),
        correlation_id: request.correlation_id.clone(),
        ..Message::default()
    });
    call.say(Reply::Answer(Answer { message })).await;
}

/// The requests that clients publish to the fake server.
pub(crate) struct Requests(Call<PublishFrame, PublishReply>);

impl Requests {
    pub(crate) async fn open(server: &mut Server) -> Self {
        let call = server.publish_stream().await;
        let credit = PublishCredit {
            messages: 100,
            bytes: 1 << 20,
        };
        let reply = Some(PublishReplyKind::Credit(credit));
        call.say(PublishReply { reply }).await;
        Self(call)
    }

    /// Stores the next request.
    pub(crate) async fn next(&mut self) -> Message {
        let frame = self.0.frame().await;
        let acknowledged = Acknowledgement {
            offsets: Some(v1::OffsetRange { first: 0, end: 1 }),
            durability: v1::Durability::MajoritySynced.into(),
            ..Acknowledgement::default()
        };
        let outcome = Some(Outcome::Acknowledged(acknowledged));
        let decision = PublishDecision {
            sequence: frame.sequence,
            results: vec![PublishResult { outcome }],
        };
        let reply = Some(PublishReplyKind::Decision(decision));
        self.0.say(PublishReply { reply }).await;
        let records = frame.batches[0].records.clone();
        Message::decode_length_delimited(records).expect("the batch has a message")
    }
}

#[tokio::test]
async fn requests_of_one_client_share_an_address_and_get_their_own_answers() {
    let mut server = Server::start().await;
    let client = server.client();
    let first = request(&client);
    let call = server.answers().await;
    open(&call, "reply/1/a").await;
    let mut requests = Requests::open(&mut server).await;
    let one = requests.next().await;
    let second = request(&client.clone());
    let other = requests.next().await;
    assert_eq!([&*one.reply_to, &*other.reply_to], ["reply/1/a"; 2]);
    assert_ne!(one.correlation_id, other.correlation_id);
    assert_eq!(one.ttl.unwrap().seconds, 20);
    assert_eq!(one.headers[0].name, "millrace-deadline");

    answer(&call, &other).await;
    let answered = second.await.unwrap().unwrap();
    assert_eq!(answered.correlation_id, other.correlation_id);
    answer(&call, &one).await;
    assert_eq!(first.await.unwrap().unwrap().payload, "1.08");
}

#[tokio::test]
async fn after_a_lost_connection_the_address_is_resumed_and_answers_still_come() {
    let mut server = Server::start().await;
    let asked = request(&server.client());
    let call = server.answers().await;
    assert!(call.session.is_empty());
    open(&call, "reply/1/a").await;
    let request = Requests::open(&mut server).await.next().await;
    drop(call);
    let call = server.answers().await;
    assert_eq!(call.session, b"reply/1/a");
    open(&call, "reply/1/a").await;
    answer(&call, &request).await;
    assert!(asked.await.unwrap().is_ok());
}

#[tokio::test]
async fn a_request_fails_clearly_when_its_address_is_lost_and_the_next_one_gets_another() {
    let mut server = Server::start().await;
    let client = server.client();
    let lost = request(&client);
    let call = server.answers().await;
    open(&call, "reply/1/a").await;
    let mut requests = Requests::open(&mut server).await;
    requests.next().await;
    drop(call);
    let gone = v1::Error {
        reason: "SESSION_EXPIRED".to_owned(),
        ..v1::Error::default()
    };
    server.answers().await.fail(refusal(&gone)).await;
    let error = lost.await.unwrap().unwrap_err();
    assert_eq!(error.reason, Error::NO_ANSWER);
    assert_eq!(error.applied, millrace_client::Applied::Unknown);

    let asked = request(&client);
    let call = server.answers().await;
    assert!(call.session.is_empty(), "the lost address was tried again");
    open(&call, "reply/2/b").await;
    let request = requests.next().await;
    assert_eq!(request.reply_to, "reply/2/b");
    answer(&call, &request).await;
    assert!(asked.await.unwrap().is_ok());
}

#[tokio::test]
async fn a_broker_that_stops_still_delivers_the_answers_that_are_awaited() {
    let mut server = Server::start().await;
    let client = server.client();
    let before = request(&client);
    let old = server.answers().await;
    open(&old, "reply/1/a").await;
    let mut requests = Requests::open(&mut server).await;
    let first = requests.next().await;
    old.say(Reply::Drain(v1::Drain::default())).await;
    let new = server.answers().await;
    assert!(new.session.is_empty(), "the client goes to another address");
    open(&new, "reply/2/b").await;
    let after = request(&client);
    let second = requests.next().await;
    assert_eq!(second.reply_to, "reply/2/b");

    answer(&old, &first).await;
    assert!(before.await.unwrap().is_ok());
    old.left().await;
    answer(&new, &second).await;
    assert!(after.await.unwrap().is_ok());
}

#[tokio::test]
async fn a_request_without_an_answer_ends_in_time_and_says_so() {
    let mut server = Server::start().await;
    let client = server.client();
    let short = Duration::from_millis(500);
    let asked = tokio::spawn(async move { client.request(QUEUE, Message::default(), short).await });
    let call = server.answers().await;
    open(&call, "reply/1/a").await;
    Requests::open(&mut server).await.next().await;
    let error = asked.await.unwrap().unwrap_err();
    assert_eq!(
        (&*error.reason, error.code),
        (Error::NO_ANSWER, Code::DeadlineExceeded)
    );
}

#[tokio::test]
async fn a_server_that_refuses_an_address_is_asked_again_by_the_next_request_only() {
    let mut server = Server::start().await;
    let client = server.client();
    for _ in 0..2 {
        let asked = request(&client);
        let refused = server.answers().await;
        refused.fail(Status::unauthenticated("who is there?")).await;
        assert_eq!(
            asked.await.unwrap().unwrap_err().code,
            Code::Unauthenticated
        );
    }
}

pub(crate) fn refusal(error: &v1::Error) -> Status {
    let detail = prost_types::Any {
        type_url: "type.googleapis.com/millrace.v1.Error".to_owned(),
        value: error.encode_to_vec(),
    };
    let rich = tonic_types::pb::Status {
        details: vec![detail],
        ..tonic_types::pb::Status::default()
    };
    let details = rich.encode_to_vec().into();
    Status::with_details(Code::FailedPrecondition, "gone", details)
}

#[tokio::test]
async fn an_answer_is_published_again_after_a_lost_connection() {
    let server = Server::start().await;
    let request = Message {
        reply_to: "reply/a".to_owned(),
        ..Message::default()
    };
    let replied = server.client().reply(&request, Message::default()).await;
    assert_eq!(replied, Ok(true));
}
