//! The messages that arrive on a gRPC stream, whether or not it is a substream.

use std::fmt;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use tonic::{Status, Streaming};

use super::when_woken::WhenWoken;

/// The receiving half of a stream.
pub struct Inbound<T>(Carrier<T>);

enum Carrier<T> {
    Own(Box<WhenWoken<Streaming<T>>>),
    Shared(BoxStream<'static, Result<Bytes, Status>>),
}

impl<T: prost::Message + Default> Inbound<T> {
    /// Decodes the messages of a substream.
    pub fn shared(encoded: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Self {
        Self(Carrier::Shared(encoded.boxed()))
    }

    /// True if another node sends the messages, within a shared stream.
    #[must_use]
    pub const fn is_shared(&self) -> bool {
        matches!(self.0, Carrier::Shared(_))
    }

    /// The next message; `None` at the end. Cancel-safe.
    ///
    /// # Errors
    /// The status with which the stream has failed.
    pub fn message(&mut self) -> impl Future<Output = Result<Option<T>, Status>> {
        std::future::poll_fn(|cx| match &mut self.0 {
            Carrier::Own(stream) => stream.poll_item(cx).map(Option::transpose),
            Carrier::Shared(stream) => stream.poll_next_unpin(cx).map(|next| {
                let decoded = next.transpose()?.map(T::decode).transpose();
                decoded.map_err(|error| Status::internal(error.to_string()))
            }),
        })
    }
}

impl<T> From<Streaming<T>> for Inbound<T> {
    fn from(stream: Streaming<T>) -> Self {
        Self(Carrier::Own(Box::new(WhenWoken::new(stream))))
    }
}

impl<T> fmt::Debug for Inbound<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbound").finish_non_exhaustive()
    }
}
