//! The `StreamReader` service: reads topics. Reading removes no messages, and the broker stores
//! positions only for readers in a group.

pub(super) mod member;
mod subscription;

use millrace_cluster::Read;
use millrace_cluster::argument::{self, Bounded};
use millrace_proto::encoded::stream_reader_server::StreamReader;
use millrace_proto::{encoded, v1};
use millrace_types::Refusal;
use prost::Message as _;
use tonic::{Request, Response, Status, Streaming};

use super::Front;
use super::consumer::{Client, answer_bytes};
use super::outbox::{Replies, outbox};
use super::serve::serve;
use crate::convert;
use crate::status::status;
use crate::traffic::holding;

/// Upper bound for the messages of one `Read`, the same as for one batch.
const READ_MESSAGES_MAX: u32 = millrace_types::BATCH_MESSAGES_MAX;
/// Default number of messages for `Read`.
const READ_MESSAGES_DEFAULT: u32 = 100;

/// Implements `StreamReader`.
#[derive(Clone, Debug)]
pub(super) struct StreamReaderService(pub(super) Front);

serve! {
    impl StreamReader for StreamReaderService {
        type SubscribeStream = Replies<encoded::SubscribeReply>;
        fn read(v1::ReadRequest) -> encoded::ReadResponse;
        fn subscribe(Streaming<v1::SubscribeFrame>) -> Replies<encoded::SubscribeReply>;
    }
}

impl StreamReaderService {
    async fn read(
        &self,
        request: Request<v1::ReadRequest>,
    ) -> Result<Response<encoded::ReadResponse>, Status> {
        self.0.admit()?;
        let client = self.0.client(&request);
        let Client { caller, unread, .. } = &client;
        let mut wanted = read(request.into_inner()).map_err(status)?;
        let partition = wanted.partition;
        let room = unread.take(wanted.bytes_max).await.map_err(status)?;
        wanted.bytes_max = room.bytes();
        let answer = self.0.cluster.read(caller, wanted).await;
        let mut answer = answer.map_err(status)?;
        client.count_delivered(answer.records.len());
        convert::detach(answer.records.iter_mut().map(|one| &mut one.message));
        let records = answer.records.into_iter();
        let messages = records.map(|record| convert::stream_message(partition, record));
        let answer = encoded::ReadResponse {
            messages: messages.collect(),
            next: answer.next.get(),
            available: Some(convert::offsets(&answer.available)),
        };
        Ok(holding(room.fit(answer.encoded_len() as u64), answer))
    }

    async fn subscribe(
        &self,
        request: Request<Streaming<v1::SubscribeFrame>>,
    ) -> Result<Response<Replies<encoded::SubscribeReply>>, Status> {
        self.0.admit()?;
        let (outbox, replies) = outbox();
        let client = self.0.client(&request);
        let connection = request.extensions().get().cloned();
        let (cluster, frames) = (self.0.cluster.clone(), request.into_inner());
        let serving = Box::pin(subscription::serve(cluster, client, frames, outbox));
        self.0.run_stream(connection, "subscription", serving);
        Ok(Response::new(replies))
    }
}

fn read(request: v1::ReadRequest) -> Result<Read, Refusal> {
    let messages_max = Bounded {
        field: "messages_max",
        default: READ_MESSAGES_DEFAULT,
        max: READ_MESSAGES_MAX,
    };
    Ok(Read {
        address: argument::address(&request.address)?,
        partition: request.partition,
        from: convert::position("from", request.from)?,
        messages_max: messages_max.check(request.messages_max)?,
        bytes_max: answer_bytes(request.bytes_max)?,
    })
}
