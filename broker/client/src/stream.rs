//! A bidirectional gRPC call: the client sends frames and receives replies.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status, Streaming};

use crate::error::{Applied, Error};

/// Upper bound for frames that wait for the transport: few, so that later messages form large
/// batches.
const FRAMES_WAITING_MAX: usize = 4;
/// Time limit for opening a stream. A server that accepts the connection but not the stream in this
/// time does not work.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// An open call.
pub(crate) struct Duplex<F, R> {
    /// Frames to the server.
    pub(crate) frames: mpsc::Sender<F>,
    /// Replies of the server.
    pub(crate) replies: Streaming<R>,
}

impl<F: Send + 'static, R> Duplex<F, R> {
    /// Opens the call; `first` is sent before all other frames.
    pub(crate) async fn open<A>(
        first: Option<F>,
        call: impl FnOnce(ReceiverStream<F>) -> A,
    ) -> Result<Self, Error>
    where
        A: Future<Output = Result<Response<Streaming<R>>, Status>>,
    {
        Self::open_buffered(FRAMES_WAITING_MAX, first, call).await
    }

    /// As `open`, with another upper bound for the frames that wait for the transport.
    pub(crate) async fn open_buffered<A>(
        frames_max: usize,
        first: Option<F>,
        call: impl FnOnce(ReceiverStream<F>) -> A,
    ) -> Result<Self, Error>
    where
        A: Future<Output = Result<Response<Streaming<R>>, Status>>,
    {
        let (frames, outgoing) = mpsc::channel(frames_max);
        if let Some(first) = first {
            // Cannot fail: the channel is empty, and its receiver exists.
            drop(frames.try_send(first));
        }
        match tokio::time::timeout(OPEN_TIMEOUT, call(ReceiverStream::new(outgoing))).await {
            Ok(answer) => Ok(Self {
                frames,
                replies: answer?.into_inner(),
            }),
            Err(_) => Err(Error::local(
                Error::UNREACHABLE,
                Code::DeadlineExceeded,
                Applied::No,
                format!("the server did not open the stream within {OPEN_TIMEOUT:?}"),
            )),
        }
    }
}

/// Whether another attempt would fail in the same way, because the server refuses the call itself.
pub(crate) fn is_final(error: &Error) -> bool {
    // The token file gets a new token, and sessions wait for that.
    if error.reason == Error::CREDENTIAL_EXPIRED {
        return false;
    }
    match error.code {
        Code::InvalidArgument
        | Code::NotFound
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Unauthenticated => true,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::AlreadyExists
        | Code::ResourceExhausted
        | Code::Aborted
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss => false,
    }
}
