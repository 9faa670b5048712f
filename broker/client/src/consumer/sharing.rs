//! The steps by which a consumer whose jobs have turned long returns its buffer to the queue.
//!
//! The consumer first withdraws its credit with a drain. Otherwise the server would deliver the
//! released messages to it again at once, or later ones before them.

use bytes::Bytes;

/// How far the return has come. The consumer grants credit only when there is none.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    No,
    /// The drain has to be sent.
    Due,
    /// The server has not ended the drain yet.
    Draining,
    /// The release of this message, the last of the buffer, is not confirmed yet.
    Releasing(Bytes),
}
