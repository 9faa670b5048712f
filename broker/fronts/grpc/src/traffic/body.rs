//! The bodies of requests and answers, with their memory limits. A request gets memory before it is
//! decoded. An answer is passed to the transport in pieces, so that its unread part stays here,
//! where it is counted.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::http::Extensions;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream;
use http_body::{Frame, SizeHint};
use millrace_cluster::Handover;
use millrace_front::{Backlog, Link, Portion, Reservation};
use millrace_types::{ErrorCode, Refusal};
use tokio::time::timeout;

use super::login::{BeforeLogin, Charged};
use super::meter::{Excess, GROWTH_BYTES_MAX, Meter, REQUEST_BYTES_MAX};
use crate::status::status;

/// Upper bound for a pause in the middle of a message. It is longer than the recovery from some
/// lost packets, and short enough to release the memory for other requests.
const SILENCE_MAX: Duration = Duration::from_secs(20);
const RETRY_AFTER_MS: u64 = 100;
/// Size of the pieces of an answer: several HTTP/2 frames.
const PIECE_BYTES: usize = 64 << 10;

/// Body of a request.
pub(super) struct Incoming {
    pub(super) data: BodyDataStream,
    pub(super) meter: Meter,
    pub(super) place: Arc<Reservation>,
    /// Memory of the call, which lasts as long as either of its bodies.
    pub(super) _call: Option<Arc<Reservation>>,
    /// `None` unless the call has arrived at the client port.
    pub(super) link: Option<Link>,
    /// Set while the transport may have bytes that this body has not read.
    pub(super) backlog: Option<Backlog>,
    pub(super) before_login: Option<Arc<BeforeLogin>>,
    /// True if the client sends a stream. The memory of a message is then released when the next
    /// one is read. The request of a unary call is kept until it is answered.
    pub(super) is_stream: bool,
}

impl Incoming {
    pub(super) fn into_body(self) -> Body {
        Body::from_stream(stream::unfold(self, |mut incoming| async move {
            let data = incoming.next().await?;
            Some((data, incoming))
        }))
    }

    async fn next(&mut self) -> Option<Result<Bytes, axum::Error>> {
        if self.is_stream {
            self.meter.forget_arrived();
            self.place.shrink(self.meter.bytes());
        }
        let data = if self.meter.is_within() {
            match timeout(SILENCE_MAX, self.read()).await {
                Ok(data) => data?,
                Err(_) => return Some(Err(refused(silent()))),
            }
        } else {
            self.read().await?
        };
        Some(match data {
            Ok(data) => self.admit(&data).await.map(|()| data).map_err(refused),
            broken @ Err(_) => broken,
        })
    }

    /// Takes the next piece from the transport.
    fn read(&mut self) -> impl Future<Output = Option<Result<Bytes, axum::Error>>> {
        poll_fn(|context| {
            let polled = self.data.poll_next_unpin(context);
            if !matches!(polled, Poll::Ready(Some(Ok(_)))) {
                self.backlog = None;
            } else if self.backlog.is_none() {
                self.backlog = self.link.as_ref().and_then(Link::backlog);
            }
            polled
        })
    }

    /// Waits until there is memory for the data.
    async fn admit(&mut self, data: &[u8]) -> Result<(), Refusal> {
        self.meter.take(data).map_err(excessive)?;
        let bytes = self.meter.bytes();
        if let Some(call) = &self.before_login
            // The future is large, and most calls never need it.
            && Box::pin(call.admit(bytes)).await? == Charged::Nothing
        {
            self.before_login = None;
        }
        if self.before_login.is_none() {
            Link::grow(self.link.as_ref(), &self.place, bytes).await?;
        }
        if let Some(link) = &self.link {
            link.consumed(data.len());
        }
        Ok(())
    }
}

fn refused(refusal: Refusal) -> axum::Error {
    axum::Error::new(status(refusal))
}

fn silent() -> Refusal {
    let text = format!("nothing arrived for {SILENCE_MAX:?} in the middle of a request");
    Refusal::new(ErrorCode::Overloaded, text).retry_after_millis(RETRY_AFTER_MS)
}

fn excessive(excess: Excess) -> Refusal {
    match excess {
        Excess::Bytes(bytes) => {
            let text = format!(
                "the request is too large: it has {bytes} bytes; want at most {REQUEST_BYTES_MAX}"
            );
            Refusal::new(ErrorCode::MessageTooLarge, text)
                .with("limit", REQUEST_BYTES_MAX.to_string())
                .with("actual", bytes.to_string())
        }
        Excess::Growth => {
            let text = format!(
                "the request has so many parts that it would take more than {GROWTH_BYTES_MAX} \
                 bytes of memory; send fewer at once"
            );
            Refusal::new(ErrorCode::MessageTooLarge, text)
                .with("limit", GROWTH_BYTES_MAX.to_string())
        }
    }
}

/// Body of an answer.
pub(super) struct Outgoing {
    body: Body,
    /// Part of the last frame that the transport has not taken.
    rest: Bytes,
    /// Memory of the answer, which is released together with the body.
    _portion: Option<Arc<Portion>>,
    _call: Option<Arc<Reservation>>,
    /// Returns the messages in the answer to their queue if the answer is not sent completely.
    handover: Option<Arc<Handover>>,
}

impl Outgoing {
    /// Creates the body of an answer. Takes the memory and the messages to guard from the
    /// `extensions`, where the service has put them.
    pub(super) fn new(
        body: Body,
        extensions: &mut Extensions,
        call: Option<Arc<Reservation>>,
    ) -> Self {
        Self {
            body,
            rest: Bytes::new(),
            _call: call,
            _portion: extensions.remove::<Arc<Portion>>(),
            handover: extensions.remove::<Arc<Handover>>(),
        }
    }

    /// Notes that the transport has taken the whole answer.
    fn ended(&self) {
        if let Some(handover) = &self.handover {
            handover.sent();
        }
    }
}

impl HttpBody for Outgoing {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.rest = data,
                    // Trailers end an answer.
                    Err(frame) => {
                        self.ended();
                        return Poll::Ready(Some(Ok(frame)));
                    }
                },
                None => {
                    self.ended();
                    return Poll::Ready(None);
                }
                broken => return Poll::Ready(broken),
            }
        }
        let piece = self.rest.len().min(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.rest.is_empty() {
            self.body.size_hint()
        } else {
            SizeHint::default()
        }
    }
}
