//! The `StreamReader` service: reads topics. Reading removes no messages, and the broker stores
//! positions only for readers in a group.

pub(super) mod lender;
pub(super) mod member;
mod replies;
mod subscription;

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::response::Response as HttpResponse;
use axum::routing::any;
use millrace_cluster::Read;
use millrace_cluster::argument::{self, Bounded};
use millrace_http2::CompactCodec;
use millrace_proto::{encoded, v1};
use millrace_types::Refusal;
use prost::Message as _;
use tonic::metadata::MetadataValue;
use tonic::server::{Grpc, UnaryService};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::Front;
use super::consumer::{Client, answer_bytes};
use super::outbox::outbox;
use super::serve::ServiceCall;
use crate::convert;
use crate::status::status;
use crate::traffic::holding;

/// Upper bound for the messages of one `Read`, the same as for one batch.
const READ_MESSAGES_MAX: u32 = millrace_types::BATCH_MESSAGES_MAX;
/// Default number of messages for `Read`.
const READ_MESSAGES_DEFAULT: u32 = 100;

/// Adds the two calls of the service.
pub(super) fn add(mut routes: Routes, front: &Front) -> Routes {
    let service = StreamReaderService(front.clone());
    let read = move |request: HttpRequest| async move {
        let mut grpc = Grpc::new(CompactCodec::<encoded::ReadResponse, v1::ReadRequest>::default());
        grpc.unary(service, request).await.map(Body::new)
    };
    let service = StreamReaderService(front.clone());
    let subscribe = move |request: HttpRequest| async move {
        service.subscribe(request).unwrap_or_else(Status::into_http)
    };
    let router = routes.axum_router_mut();
    *router = std::mem::take(router)
        .route("/millrace.v1.StreamReader/Read", any(read))
        .route("/millrace.v1.StreamReader/Subscribe", any(subscribe));
    routes
}

#[derive(Clone, Debug)]
struct StreamReaderService(Front);

impl UnaryService<v1::ReadRequest> for StreamReaderService {
    type Response = encoded::ReadResponse;
    type Future = ServiceCall<'static, encoded::ReadResponse>;

    fn call(&mut self, request: Request<v1::ReadRequest>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move { service.read(request).await })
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

    fn subscribe(&self, request: HttpRequest) -> Result<HttpResponse, Status> {
        let encoding = request.headers().get("grpc-encoding");
        if encoding.is_some_and(|it| it != "identity") {
            let mut refusal = Status::unimplemented("compressed frames are not supported");
            let known = MetadataValue::from_static("identity");
            refusal.metadata_mut().insert("grpc-accept-encoding", known);
            return Err(refusal);
        }
        self.0.admit()?;
        let decoder = CompactCodec::<(), v1::SubscribeFrame>::default();
        let request = request.map(|body| Streaming::new_request(decoder, body, None, None));
        let request = Request::from_http(request);
        let (outbox, replies) = outbox();
        let client = self.0.client(&request);
        let connection = request.extensions().get().cloned();
        let (cluster, frames) = (self.0.cluster.clone(), request.into_inner());
        let lender = self.0.lender.clone();
        let serving = Box::pin(subscription::serve(cluster, client, lender, frames, outbox));
        self.0.run_stream(connection, "subscription", serving);
        Ok(replies::response(replies))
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
