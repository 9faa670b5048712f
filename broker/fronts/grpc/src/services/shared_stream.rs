//! The private call that carries the streams of consumers and publishers which another node
//! forwards. Only the peer port has it.

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::routing::post;
use bytes::Bytes;
use futures::future::{Ready, ready};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _, TryFutureExt as _};
use millrace_cluster::{
    CONSUME_METHOD, Inbound, PARCEL_BYTES_MAX, PUBLISH_METHOD, Parcel, SHARED_STREAM_PATH,
    SubstreamCall, SubstreamReader, SubstreamSource,
};
use millrace_front::{Link, Reservation, Share, Unread};
use tonic::server::{Grpc, StreamingService};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

use super::consumer::Client;
use super::outbox::Replies;
use super::{Front, consumer, publisher};
use crate::status::status;

/// Adds the call to the services of a port. Its substreams take their memory one by one, so the
/// layers of other calls must not apply to it.
pub(super) fn add(mut routes: Routes, front: &Front) -> Routes {
    let service = SharedStreamService(front.clone());
    let serve = move |request: HttpRequest| async move {
        let codec = ProstCodec::<Parcel, Parcel>::default();
        let mut grpc = Grpc::new(codec).max_decoding_message_size(PARCEL_BYTES_MAX);
        grpc.streaming(service, request).await.map(Body::new)
    };
    let router = routes.axum_router_mut();
    *router = std::mem::take(router).route(SHARED_STREAM_PATH, post(serve));
    routes
}

#[derive(Clone)]
struct SharedStreamService(Front);

impl StreamingService<Parcel> for SharedStreamService {
    type Response = Parcel;
    type ResponseStream = BoxStream<'static, Result<Parcel, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Parcel>>) -> Self::Future {
        let (front, cluster) = (self.0.clone(), &self.0.cluster);
        let checked = cluster.recipient().check(request.metadata().as_ref());
        ready(checked.map_err(status).and_then(|()| {
            front.admit()?;
            let accept = move |call| accept(&front, call);
            let parcels = cluster.serve_shared_stream(request.into_inner(), accept);
            Ok(Response::new(parcels.map(Ok).boxed()))
        }))
    }
}

fn accept(front: &Front, call: SubstreamCall) -> Result<SubstreamSource, Status> {
    front.admit()?;
    let account = front.traffic.forwarded();
    let caller = call.caller.charged_to(Some(&account));
    match call.method.as_str() {
        CONSUME_METHOD => {
            let unread = Unread::new(&account);
            let frames = Inbound::shared(counted(call.requests, account.enter(Share::Requests, 0)));
            let client = Client {
                caller,
                unread,
                meter: None,
            };
            Ok(consumer::start(front, None, client, frames).into_source())
        }
        PUBLISH_METHOD => {
            let frames =
                Inbound::shared(counted(call.requests, account.enter(Share::Publishes, 0)));
            let (front, needs_offsets) = (front.clone(), false);
            let started =
                async move { publisher::start(&front, None, &caller, frames, needs_offsets).await };
            let replies = started.map_ok(Replies::into_source);
            Ok(replies.try_flatten_stream().boxed())
        }
        method => Err(Status::unimplemented(format!("unknown method {method:?}"))),
    }
}

/// Takes memory for each request, until the next one is read.
fn counted(
    requests: SubstreamReader,
    memory: Reservation,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + use<> {
    let state = (requests, memory);
    stream::unfold(state, |(mut requests, memory)| async move {
        memory.shrink(0);
        let mut request = requests.next().await?;
        let bytes = request.as_ref().map_or(0, |encoded| encoded.len() as u64);
        // The future is large, and few requests have to wait.
        if bytes > 0
            && !memory.try_grow(bytes)
            && let Err(refusal) = Box::pin(Link::grow(None, &memory, bytes)).await
        {
            request = Err(status(refusal));
        }
        Some((request, (requests, memory)))
    })
}
