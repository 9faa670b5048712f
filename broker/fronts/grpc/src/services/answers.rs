//! The `Answers` service: sends a client the answers to its requests, in the order in which they
//! arrive.

use millrace_cluster::{AnswerEvent, AnswerStream, Kind, Stop, draining};
use millrace_proto::encoded::answers_reply::Reply;
use millrace_proto::encoded::answers_server::Answers;
use millrace_proto::{encoded, v1};
use millrace_types::Refusal;
use tonic::{Request, Response, Status};

use super::Front;
use super::consumer::Client;
use super::outbox::{Gone, Outbox, Replies, outbox};
use super::serve::serve;
use crate::convert::time::duration;
use crate::status::status;

/// Implements `Answers`.
#[derive(Clone, Debug)]
pub(super) struct AnswersService(pub(super) Front);

serve! {
    impl Answers for AnswersService {
        type OpenStream = Replies<encoded::AnswersReply>;
        fn open(v1::OpenAnswersRequest) -> Replies<encoded::AnswersReply>;
    }
}

impl AnswersService {
    async fn open(
        &self,
        request: Request<v1::OpenAnswersRequest>,
    ) -> Result<Response<Replies<encoded::AnswersReply>>, Status> {
        self.0.admit()?;
        let client = self.0.client(&request);
        let session = request.into_inner().session;
        let answers = self.0.cluster.answers(&client.caller, &session).await;
        let answers = answers.map_err(status)?;
        let (outbox, replies) = outbox();
        let tasks = self.0.cluster.tasks();
        let stop = tasks.stop().clone();
        tasks.spawn(Kind::Stream, "answers", async move {
            if let Ok(refusal) = serve(answers, &client, &outbox, &stop).await {
                outbox.fail(refusal).await;
            }
            Ok::<(), Refusal>(())
        });
        Ok(Response::new(replies))
    }
}

/// Serves a stream until it has to end, and returns the reason.
async fn serve(
    mut answers: AnswerStream,
    client: &Client,
    outbox: &Outbox<encoded::AnswersReply>,
    stop: &Stop,
) -> Result<Refusal, Gone> {
    let reply = |reply| encoded::AnswersReply { reply: Some(reply) };
    let opened = v1::AnswersOpened {
        address: answers.address().to_owned(),
        session: answers.session().clone(),
        session_ttl: Some(duration(answers.session_ttl())),
    };
    outbox.send(reply(Reply::Opened(opened))).await?;
    loop {
        let has_room = client.unread.has_room();
        let event = tokio::select! {
            biased;
            () = stop.ended() => return Ok(draining()),
            () = outbox.closed() => return Err(Gone),
            // Until the client has read earlier answers, further ones wait in its mailbox.
            () = client.unread.roomy(), if !has_room => continue,
            event = answers.next(), if has_room => event,
        };
        match event {
            AnswerEvent::Answer(message) => {
                let portion = client.unread.enter(message.len() as u64);
                let message = Some(message);
                let answer = reply(Reply::Answer(encoded::Answer { message }));
                outbox.send_large(answer, portion).await?;
            }
            AnswerEvent::Drain => {
                let reason = "the node is going down".to_owned();
                outbox
                    .send(reply(Reply::Drain(v1::Drain { reason })))
                    .await?;
            }
            AnswerEvent::Ended(refusal) => return Ok(refusal),
        }
    }
}
