//! The body of an answer. Messages in it return to their queue unless the whole answer is sent.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use millrace_cluster::Handover;
use millrace_front::Portion;

/// Size of the pieces that the transport gets. What it has not taken yet is counted as memory.
const PIECE_BYTES: usize = 64 << 10;

/// An encoded answer.
#[derive(Debug)]
pub(crate) struct Outgoing {
    rest: Bytes,
    handover: Option<Handover>,
    /// Memory of the answer, which is free again when the body is dropped.
    _memory: Option<Portion>,
}

impl Outgoing {
    pub(crate) fn new(bytes: impl Into<Bytes>) -> Self {
        Self {
            rest: bytes.into(),
            handover: None,
            _memory: None,
        }
    }

    /// Attaches the messages and the memory of the answer: the messages return to their queue if
    /// the body is not sent completely, and the memory is released with the body.
    pub(crate) fn guard(&mut self, handover: Option<Handover>, memory: Option<Portion>) {
        self.handover = handover;
        self._memory = memory.map(|memory| memory.fit(self.rest.len() as u64));
    }
}

impl Body for Outgoing {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.rest.is_empty() {
            return Poll::Ready(None);
        }
        let piece = self.rest.len().min(PIECE_BYTES);
        let piece = self.rest.split_to(piece);
        if self.rest.is_empty()
            && let Some(handover) = &self.handover
        {
            handover.sent();
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
