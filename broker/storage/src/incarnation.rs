//! Tells whether the disk of a node is the latest one that the node has had.
//!
//! Consensus holds only as long as a replica never forgets what it has synced. A disk that was
//! restored from a copy has forgotten something. Two files find that out when the node starts:
//!
//! - `DIR/incarnation` has the number of the node's last start, whether that ended in order, and
//!   when the file itself was created. A copy of the file was created at another time.
//! - `DIR/peers` has what this node knows of the others: the last start of each, and how far its
//!   journal was synced.
//!
//! A node sends a `Claim` to the other nodes before it votes, and they check it with
//! `Peers::judge`. `docs/internals/membership.md` has the reasons, and the cases that remain
//! unnoticed.

mod own;
mod peers;
#[cfg(test)]
mod tests;

use millrace_types::Incarnation;

pub use own::OwnIncarnation;
pub use peers::{Draft, Objection, PeerIncarnations};

/// The data that a node sends to the others when it starts, so that they can check its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The incarnation that begins.
    pub next: Incarnation,
    /// The last one that the node's disk knows.
    pub last: Incarnation,
    /// Number of the last batch in the node's journal.
    pub synced: u64,
    /// The node has given up its replicas, so it does not matter what its disk has lost.
    pub is_renewed: bool,
}
