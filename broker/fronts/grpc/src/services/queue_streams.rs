//! Routes the calls of which a client has one for each of its queues. They are served as the
//! generated services would, but with small buffers, because a node may have tens of thousands.

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::routing::{MethodRouter, any};
use futures::future::BoxFuture;
use millrace_http2::CompactCodec;
use millrace_proto::encoded::consumer_server::Consumer;
use millrace_proto::v1::publisher_server::Publisher;
use prost::Message;
use tonic::server::{Grpc, StreamingService};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::Front;
use super::consumer::ConsumerService;
use super::outbox::Replies;
use super::publisher::PublisherService;
use crate::transport::GRPC_MESSAGE_BYTES_MAX;

type Opening<R> = BoxFuture<'static, Result<Response<Replies<R>>, Status>>;
type Open<F, R> = fn(Front, Request<Streaming<F>>) -> Opening<R>;

/// Adds the routes, which take precedence over those of the whole services.
pub(super) fn add(mut routes: Routes, front: &Front) -> Routes {
    let publish = route(front, |front, request| {
        Box::pin(async move { Publisher::publish_stream(&PublisherService(front), request).await })
    });
    let consume = route(front, |front, request| {
        Box::pin(async move { Consumer::consume(&ConsumerService(front), request).await })
    });
    let router = routes.axum_router_mut();
    *router = std::mem::take(router)
        .route("/millrace.v1.Publisher/PublishStream", publish)
        .route("/millrace.v1.Consumer/Consume", consume);
    routes
}

fn route<F, R>(front: &Front, open: Open<F, R>) -> MethodRouter
where
    F: Message + Default + 'static,
    R: Message + 'static,
{
    let front = front.clone();
    any(move |request: HttpRequest| async move {
        let codec = CompactCodec::<R, F>::default();
        let mut grpc = Grpc::new(codec).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let service = QueueStream { front, open };
        grpc.streaming(service, request).await.map(Body::new)
    })
}

struct QueueStream<F, R> {
    front: Front,
    open: Open<F, R>,
}

impl<F, R> StreamingService<F> for QueueStream<F, R> {
    type Response = R;
    type ResponseStream = Replies<R>;
    type Future = Opening<R>;

    fn call(&mut self, request: Request<Streaming<F>>) -> Opening<R> {
        (self.open)(self.front.clone(), request)
    }
}
