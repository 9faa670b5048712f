//! Connects both ends of a shared stream to gRPC. Each connection to a node has at most one shared
//! stream, which begins with its first substream and ends with its last one.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use tokio::time::sleep;
use tonic::client::Grpc;
use tonic::codegen::http::HeaderMap;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::parcel::SubstreamOpen;
use super::{
    Inbound, PARCEL_BYTES_MAX, Parcel, Parcels, SHARED_STREAM_PATH, SharedStream, SubstreamMessage,
    SubstreamReader, SubstreamSource, ended,
};
use crate::base::caller::{Caller, headers};
use crate::base::tasks::{Kind, Tasks};
use crate::forward::ForwardLayer;
use crate::forward::pool::Line;

/// The gRPC method of a consumer's stream.
pub const CONSUME_METHOD: &str = "/millrace.v1.Consumer/Consume";
/// The gRPC method of a publisher's stream.
pub const PUBLISH_METHOD: &str = "/millrace.v1.Publisher/PublishStream";
/// Time that the last parcels get to arrive, before their stream is reset.
const LINGER: Duration = Duration::from_secs(1);

/// A substream that another node has opened.
#[derive(Debug)]
pub struct SubstreamCall {
    /// [`CONSUME_METHOD`], [`PUBLISH_METHOD`], or one of a later version.
    pub method: String,
    /// The client whose stream the node forwards.
    pub caller: Caller,
    /// The encoded requests.
    pub requests: SubstreamReader,
}

/// The shared stream of one connection, if it has one.
#[derive(Debug, Default)]
pub(crate) struct SharedSlot(Mutex<Weak<SharedStream>>);

impl Line {
    /// Opens a gRPC stream on behalf of a caller, and waits until the node has accepted it. With
    /// `tasks` it is a substream, and does not count as a call afterwards.
    pub(crate) async fn open_stream<T, R>(
        &self,
        method: &'static str,
        request: Request<impl Stream<Item = T> + Send + 'static>,
        tasks: Option<&Tasks>,
    ) -> Result<Inbound<R>, Status>
    where
        T: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let Some(tasks) = tasks else {
            return Ok(call(self.channel.clone(), method, request).await?.into());
        };
        let open = SubstreamOpen::new(method, request.metadata().as_ref());
        let encode = |message: T| Ok(SubstreamMessage::new(&message, None));
        let replies = self.open_substream(open, request.into_inner().map(encode).boxed(), tasks)?;
        poll_fn(|context| replies.poll_begun(context)).await?;
        self.end_call();
        Ok(Inbound::shared(replies))
    }

    fn open_substream(
        &self,
        open: SubstreamOpen,
        source: SubstreamSource,
        tasks: &Tasks,
    ) -> Result<SubstreamReader, Status> {
        let mut slot = self.shared.0.lock();
        let opened = match slot.upgrade() {
            Some(shared) => shared.open(open, source),
            None => Err((open, source)),
        };
        let (open, source) = match opened {
            Ok(replies) => return Ok(replies),
            Err(parts) => parts,
        };
        let shared = Arc::new(SharedStream::default());
        let replies = shared.open(open, source).map_err(|_| ended())?;
        shared.end_when_idle();
        *slot = Arc::downgrade(&shared);
        let request = self.request(&Caller::anyone(), shared.parcels());
        let (channel, stop) = (self.channel.clone(), tasks.stop().clone());
        tasks.spawn(Kind::Stream, "shared stream to a node", async move {
            let refuse = |_, _| Err(Status::unimplemented("only the caller opens substreams"));
            let receiving = async {
                match call(channel, SHARED_STREAM_PATH, request).await {
                    Ok(parcels) => shared.receive_all(parcels, refuse).await,
                    Err(status) => status,
                }
            };
            let lingered = async {
                shared.closed.cancelled().await;
                sleep(LINGER).await;
            };
            let status = tokio::select! {
                biased;
                () = stop.ended() => ended(),
                status = receiving => status,
                () = lingered => ended(),
            };
            shared.fail(&status);
            Ok::<(), Infallible>(())
        });
        Ok(replies)
    }
}

impl ForwardLayer {
    /// Serves the shared stream of another node, and returns the parcels for it. `accept` returns
    /// the replies of a substream. Only for calls that have shown the cluster's token at the peer
    /// port; each substream has to show it again, because the token can change.
    pub fn serve_shared_stream(
        &self,
        parcels: Streaming<Parcel>,
        accept: impl Fn(SubstreamCall) -> Result<SubstreamSource, Status> + Send + Sync + 'static,
    ) -> Parcels {
        let (shared, cluster) = (Arc::new(SharedStream::default()), self.clone());
        let replies = shared.parcels();
        let serve = async move {
            let accept = |open: SubstreamOpen, requests| {
                let caller = cluster.caller_of(open.headers())?;
                let method = open.method;
                accept(SubstreamCall {
                    method,
                    caller,
                    requests,
                })
            };
            let stop = cluster.tasks().stop();
            let drained = async {
                stop.draining().await;
                shared.end_when_idle();
                shared.closed.cancelled().await;
            };
            let status = tokio::select! {
                biased;
                () = stop.ended() => ended(),
                () = drained => ended(),
                status = shared.receive_all(parcels, accept) => status,
            };
            shared.fail(&status);
            Ok::<(), Infallible>(())
        };
        let tasks = self.tasks();
        tasks.spawn(Kind::Stream, "shared stream of a node", serve);
        replies
    }

    fn caller_of(&self, headers: Option<HeaderMap>) -> Result<Caller, Status> {
        let headers = headers.ok_or_else(|| Status::invalid_argument("a header is malformed"))?;
        match self.pool().accepts(headers::token(&headers)) {
            true => Ok(headers::of_peer(&headers)),
            false => Err(Status::unauthenticated("the token is missing or wrong")),
        }
    }
}

impl SharedStream {
    /// Reads parcels to their end, and returns the status for the substreams that are left.
    async fn receive_all(
        &self,
        mut parcels: Streaming<Parcel>,
        accept: impl Fn(SubstreamOpen, SubstreamReader) -> Result<SubstreamSource, Status>,
    ) -> Status {
        loop {
            match parcels.message().await {
                Ok(Some(parcel)) => self.receive(parcel, &accept),
                Ok(None) => return ended(),
                Err(status) => return status,
            }
            // The transport can have parcels ready for a long time.
            tokio::task::coop::consume_budget().await;
        }
    }
}

/// Makes a gRPC call with a stream in both directions.
async fn call<T, R>(
    channel: Channel,
    method: &'static str,
    request: Request<impl Stream<Item = T> + Send + 'static>,
) -> Result<Streaming<R>, Status>
where
    T: prost::Message + 'static,
    R: prost::Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel).max_decoding_message_size(PARCEL_BYTES_MAX);
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::from_error(error.into()))?;
    let path = PathAndQuery::from_static(method);
    let replies = grpc.streaming(request, path, ProstCodec::default()).await?;
    Ok(replies.into_inner())
}
