//! One end of a substream: a reader of the messages that have arrived, and a writer that takes
//! messages from a source while it has credit.
//!
//! Messages that wait for a slow reader stay in their sender's memory budget, except for the first
//! [`UNCOUNTED_BYTES`].

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use parking_lot::Mutex;
use tonic::Status;

use super::parcel::{ParcelPiece, SubstreamEnd, SubstreamOpen};

/// A writer waits while the reader has not reported this many bytes. One message may exceed it.
pub(super) const WINDOW_BYTES: u64 = 2 << 20;
/// A reader reports what it has taken when that is this much.
const REPORT_BYTES: u64 = 16 << 10;
/// Unreported bytes whose memory is released all the same. A reader that has taken everything has
/// fewer, so no memory waits for a report that never comes.
const UNCOUNTED_BYTES: u64 = 2 * REPORT_BYTES;
/// Each message costs this many bytes more than its length.
const OVERHEAD_BYTES: u64 = 64;

/// The messages that one end sends. An error ends the substream with this status.
pub type SubstreamSource = BoxStream<'static, Result<SubstreamMessage, Status>>;

/// An encoded message of a substream.
pub struct SubstreamMessage {
    encoded: Vec<u8>,
    memory: Option<Box<dyn Send>>,
}

/// The messages that arrive at one end. When the caller drops its reader, the substream is reset.
#[derive(Debug)]
pub struct SubstreamReader(Arc<Substream>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// The node that has opened the substream.
    Caller,
    Callee,
}

/// The state that reader and writer share with the shared stream.
pub(super) struct Substream {
    id: u64,
    side: Side,
    state: Mutex<SubstreamState>,
}

#[derive(Default)]
struct SubstreamState {
    received: VecDeque<Bytes>,
    /// Follows the received messages.
    end: Option<Result<(), Status>>,
    /// The cost of the messages that the reader has taken, and the writer has not reported.
    taken: u64,
    /// The sum of the other end's reports.
    credited: u64,
    has_lost_reader: bool,
    /// True if the other end has forgotten the substream.
    is_over: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

pub(super) struct SubstreamWriter {
    substream: Arc<Substream>,
    open: Option<Box<SubstreamOpen>>,
    /// `None` after its end.
    source: Option<SubstreamSource>,
    /// The cost of all messages so far.
    sent: u64,
    /// Memory of messages, each with the value of `sent` after it.
    held: VecDeque<(u64, Box<dyn Send>)>,
    is_done: bool,
}

/// A piece that a writer has made.
pub(super) struct Written {
    pub(super) piece: ParcelPiece,
    pub(super) is_last: bool,
}

impl SubstreamMessage {
    /// `memory` is dropped when the other end has taken the message, or has few others waiting.
    pub fn new(message: &impl prost::Message, memory: Option<Box<dyn Send>>) -> Self {
        let encoded = message.encode_to_vec();
        Self { encoded, memory }
    }
}

impl Substream {
    pub(super) fn new(id: u64, side: Side) -> Arc<Self> {
        let state = Mutex::default();
        Arc::new(Self { id, side, state })
    }

    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn reader(self: &Arc<Self>) -> SubstreamReader {
        SubstreamReader(Arc::clone(self))
    }

    pub(super) fn writer(
        self: &Arc<Self>,
        open: Option<SubstreamOpen>,
        source: SubstreamSource,
    ) -> SubstreamWriter {
        SubstreamWriter {
            substream: Arc::clone(self),
            open: open.map(Box::new),
            source: Some(source),
            sent: 0,
            held: VecDeque::new(),
            is_done: false,
        }
    }

    pub(super) fn receive(&self, piece: ParcelPiece) {
        let state = &mut *self.state.lock();
        if let Some(message) = piece.message.filter(|_| !state.has_lost_reader) {
            state.received.push_back(message.into());
            wake(&mut state.reader);
        }
        state.credited = state.credited.saturating_add(piece.credit);
        if let Some(end) = piece.end {
            state.end.get_or_insert(end.into_result());
            state.is_over |= self.side == Side::Caller;
            wake(&mut state.reader);
        }
        if piece.is_reset {
            state.end.get_or_insert(Ok(()));
            state.is_over = true;
            wake(&mut state.reader);
        }
        if piece.credit > 0 || state.is_over {
            wake(&mut state.writer);
        }
    }

    pub(super) fn fail(&self, status: &Status) {
        let state = &mut *self.state.lock();
        state.end.get_or_insert_with(|| Err(status.clone()));
        state.is_over = true;
        wake(&mut state.reader);
        wake(&mut state.writer);
    }
}

impl SubstreamReader {
    /// Polls until the other end has sent or ended anything. Fails if that is only an error.
    pub(super) fn poll_begun(&self, context: &Context<'_>) -> Poll<Result<(), Status>> {
        let state = &mut *self.0.state.lock();
        match &state.end {
            _ if !state.received.is_empty() => Poll::Ready(Ok(())),
            Some(end) => Poll::Ready(end.clone()),
            None => {
                register(&mut state.reader, context);
                Poll::Pending
            }
        }
    }
}

impl Stream for SubstreamReader {
    type Item = Result<Bytes, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let state = &mut *self.0.state.lock();
        if let Some(message) = state.received.pop_front() {
            state.taken += cost(message.len());
            if state.taken >= REPORT_BYTES {
                wake(&mut state.writer);
            }
            return Poll::Ready(Some(Ok(message)));
        }
        match &mut state.end {
            Some(end) => Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err)),
            None => {
                register(&mut state.reader, context);
                Poll::Pending
            }
        }
    }
}

impl Drop for SubstreamReader {
    fn drop(&mut self) {
        let state = &mut *self.0.state.lock();
        state.has_lost_reader = true;
        state.received.clear();
        wake(&mut state.writer);
    }
}

impl SubstreamWriter {
    /// Fills in what there is to send, and returns true if nothing follows it.
    fn write(&mut self, piece: &mut ParcelPiece, context: &mut Context<'_>) -> bool {
        let side = self.substream.side;
        let (credited, has_lost_reader) = {
            let state = &mut *self.substream.state.lock();
            if state.is_over {
                return true;
            }
            register(&mut state.writer, context);
            if state.taken >= REPORT_BYTES {
                piece.credit = std::mem::take(&mut state.taken);
            }
            (state.credited, state.has_lost_reader)
        };
        piece.open = self.open.take();
        let has_credit = self.sent.saturating_sub(credited) < WINDOW_BYTES;
        let source = self.source.as_mut().filter(|_| has_credit);
        match source.map_or(Poll::Pending, |it| it.poll_next_unpin(context)) {
            Poll::Ready(Some(Ok(message))) => {
                self.sent += cost(message.encoded.len());
                self.held.extend(message.memory.map(|it| (self.sent, it)));
                piece.message = Some(message.encoded);
            }
            Poll::Ready(end) => {
                let status = end.and_then(Result::err);
                let end = status.as_ref().map(SubstreamEnd::of).unwrap_or_default();
                (piece.end, self.source) = (Some(Box::new(end)), None);
            }
            // As with HTTP/2, a reset follows the messages that were ready.
            Poll::Pending => piece.is_reset = has_lost_reader && side == Side::Caller,
        }
        let released = credited.saturating_add(UNCOUNTED_BYTES);
        while self.held.front().is_some_and(|(end, _)| *end <= released) {
            self.held.pop_front();
        }
        piece.is_reset || side == Side::Callee && self.source.is_none()
    }
}

impl Stream for SubstreamWriter {
    type Item = Written;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Written>> {
        let this = self.get_mut();
        if this.is_done {
            return Poll::Ready(None);
        }
        let mut piece = ParcelPiece {
            substream: this.substream.id,
            ..ParcelPiece::default()
        };
        let is_last = this.write(&mut piece, context);
        this.is_done = is_last;
        match piece.is_empty() && !is_last {
            true => Poll::Pending,
            false => Poll::Ready(Some(Written { piece, is_last })),
        }
    }
}

impl fmt::Debug for Substream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Substream({})", self.id)
    }
}

impl fmt::Debug for SubstreamMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SubstreamMessage({} bytes)", self.encoded.len())
    }
}

const fn cost(length: usize) -> u64 {
    length as u64 + OVERHEAD_BYTES
}

fn register(waker: &mut Option<Waker>, context: &Context<'_>) {
    if !waker
        .as_ref()
        .is_some_and(|it| it.will_wake(context.waker()))
    {
        *waker = Some(context.waker().clone());
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}
