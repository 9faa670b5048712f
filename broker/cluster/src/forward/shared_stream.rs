//! One gRPC stream between two nodes that carries any number of forwarded streams of clients: its
//! substreams. Both ends always read the shared stream. Each substream has credit of its own in
//! each direction, so one whose reader is slow stops no other.
//!
//! A substream behaves like a gRPC stream: it begins with a method and headers, keeps the order of
//! its messages, and ends with a status. If the shared stream breaks, all its substreams fail.

mod inbound;
mod opening;
mod parcel;
mod substream;
#[cfg(test)]
mod tests;
mod when_woken;

use std::collections::HashMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::stream::SelectAll;
use futures::{Stream, StreamExt as _};
use millrace_types::BATCH_BYTES_MAX;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::Status;

pub use inbound::Inbound;
pub(crate) use opening::SharedSlot;
pub use opening::{CONSUME_METHOD, PUBLISH_METHOD, SubstreamCall};
pub use parcel::Parcel;
use parcel::{ParcelPiece, SubstreamOpen};
use substream::{Side, Substream, SubstreamWriter};

pub use substream::{SubstreamMessage, SubstreamReader, SubstreamSource};

/// The gRPC method of the shared stream, which has parcels in both directions.
pub const SHARED_STREAM_PATH: &str = "/millrace.peer.v1.Operations/Share";
/// Upper bound for an encoded parcel: the largest message of a forwarded stream fits.
pub const PARCEL_BYTES_MAX: usize = 4 * BATCH_BYTES_MAX as usize;
/// Pieces that are ready are put into one parcel until it has this size.
const PARCEL_BYTES_TARGET: usize = 256 << 10;
/// Upper bound for the substreams of one shared stream.
const SUBSTREAMS_MAX: usize = 1 << 18;

/// One end of a shared stream.
#[derive(Default)]
struct SharedStream {
    table: Mutex<SubstreamTable>,
    /// Cancelled when no more parcels are sent.
    closed: CancellationToken,
}

#[derive(Default)]
struct SubstreamTable {
    open: HashMap<u64, Arc<Substream>>,
    /// Writers that the stream of parcels has not taken yet.
    added: Vec<SubstreamWriter>,
    sender: Option<Waker>,
    last_id: u64,
    /// True if the shared stream ends with its last substream.
    ends_when_idle: bool,
    is_closed: bool,
}

/// The parcels that one end of a shared stream sends.
pub struct Parcels {
    shared: Arc<SharedStream>,
    writers: SelectAll<SubstreamWriter>,
}

impl SharedStream {
    fn parcels(self: &Arc<Self>) -> Parcels {
        Parcels {
            shared: Arc::clone(self),
            writers: SelectAll::new(),
        }
    }

    /// Begins a substream. Returns its parts if the shared stream takes no more.
    fn open(
        &self,
        open: SubstreamOpen,
        source: SubstreamSource,
    ) -> Result<SubstreamReader, (SubstreamOpen, SubstreamSource)> {
        let mut table = self.table.lock();
        if table.is_closed {
            return Err((open, source));
        }
        table.last_id += 1;
        let substream = Substream::new(table.last_id, Side::Caller);
        table.add(&substream, Some(open), source);
        Ok(substream.reader())
    }

    /// Passes the pieces of a parcel to their substreams. `accept` serves those that begin.
    fn receive(
        &self,
        parcel: Parcel,
        accept: &impl Fn(SubstreamOpen, SubstreamReader) -> Result<SubstreamSource, Status>,
    ) {
        for mut piece in parcel.pieces {
            if let Some(open) = piece.open.take() {
                let substream = Substream::new(piece.substream, Side::Callee);
                let has_room = self.table.lock().open.len() < SUBSTREAMS_MAX;
                let accepted = match has_room {
                    true => accept(*open, substream.reader()),
                    false => Err(too_many()),
                };
                let refused = |status| futures::stream::iter([Err(status)]).boxed();
                let source = accepted.unwrap_or_else(refused);
                self.table.lock().add(&substream, None, source);
            }
            // The pieces of a substream that has ended at this end are dropped.
            let substream = self.table.lock().open.get(&piece.substream).cloned();
            if let Some(substream) = substream {
                substream.receive(piece);
            }
        }
    }

    fn end_when_idle(&self) {
        let mut table = self.table.lock();
        table.ends_when_idle = true;
        table.wake();
    }

    /// Ends the shared stream, and fails its substreams.
    fn fail(&self, status: &Status) {
        let mut table = self.table.lock();
        table.is_closed = true;
        let (open, added) = (
            std::mem::take(&mut table.open),
            std::mem::take(&mut table.added),
        );
        table.wake();
        drop((table, added));
        open.values().for_each(|substream| substream.fail(status));
        self.closed.cancel();
    }
}

impl SubstreamTable {
    fn add(
        &mut self,
        substream: &Arc<Substream>,
        open: Option<SubstreamOpen>,
        source: SubstreamSource,
    ) {
        if self.is_closed {
            return substream.fail(&ended());
        }
        self.open.insert(substream.id(), Arc::clone(substream));
        self.added.push(substream.writer(open, source));
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(sender) = self.sender.take() {
            sender.wake();
        }
    }
}

impl Parcels {
    /// Takes the pieces that are ready, as far as they fit into a parcel.
    fn gather(&mut self, context: &mut Context<'_>) -> Vec<ParcelPiece> {
        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while bytes < PARCEL_BYTES_TARGET
            && let Poll::Ready(Some(written)) = self.writers.poll_next_unpin(context)
        {
            if written.is_last {
                self.shared
                    .table
                    .lock()
                    .open
                    .remove(&written.piece.substream);
            }
            if !written.piece.is_empty() {
                bytes += prost::Message::encoded_len(&written.piece);
                pieces.push(written.piece);
            }
        }
        pieces
    }
}

impl Stream for Parcels {
    type Item = Parcel;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Parcel>> {
        let this = self.get_mut();
        let mut table = this.shared.table.lock();
        if table.is_closed {
            drop(table);
            this.writers.clear();
            return Poll::Ready(None);
        }
        table.sender = Some(context.waker().clone());
        this.writers.extend(table.added.drain(..));
        drop(table);
        let pieces = this.gather(context);
        if !pieces.is_empty() {
            return Poll::Ready(Some(Parcel { pieces }));
        }
        let mut table = this.shared.table.lock();
        if !(table.ends_when_idle && table.open.is_empty()) {
            return Poll::Pending;
        }
        table.is_closed = true;
        this.shared.closed.cancel();
        Poll::Ready(None)
    }
}

impl fmt::Debug for SharedStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedStream").finish_non_exhaustive()
    }
}

impl fmt::Debug for Parcels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Parcels").finish_non_exhaustive()
    }
}

fn ended() -> Status {
    Status::unavailable("the shared stream has ended")
}

fn too_many() -> Status {
    Status::resource_exhausted(format!("a shared stream carries {SUBSTREAMS_MAX} others"))
}
