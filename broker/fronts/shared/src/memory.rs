//! The one memory budget of all fronts. Its shares are by purpose and not by protocol, so another
//! front takes no memory from stored messages.
//!
//! Bytes count from the moment they are read from a socket ([`buffered`]). A client that has to log
//! in and has not done so uses only the share `unauthenticated`, and nothing is set aside for bytes
//! that it has only announced.

mod buffered;
mod share;
mod unread;

use std::sync::Arc;

use millrace_cluster::LentMemory;

pub use buffered::{Backlog, Charge};
pub(crate) use buffered::{Buffered, Throttle};
pub use share::{Reservation, Share};
pub use unread::{Portion, Unread};

/// The size of each share in bytes. A message that is larger than a share still passes alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// For publishes that arrive.
    pub publishes: u64,
    /// For other requests, so that settlements do not wait for publishes.
    pub requests: u64,
    /// For replies that clients have not read.
    pub replies: u64,
    /// For bytes that were read from sockets, and that no request has taken yet.
    pub transport: u64,
    /// For everything that clients send before they have logged in.
    pub unauthenticated: u64,
}

/// The shares of a node, and how much of each is taken. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Budget {
    /// See [`Shares::publishes`].
    pub publishes: Arc<Share>,
    /// See [`Shares::requests`].
    pub requests: Arc<Share>,
    /// See [`Shares::replies`].
    pub replies: Arc<Share>,
    pub(crate) transport: Arc<Share>,
    /// See [`Shares::unauthenticated`].
    pub unauthenticated: Arc<Share>,
}

impl Shares {
    /// The parts of a node's memory limit. The rest is for stored messages.
    #[must_use]
    pub const fn of(limit: u64) -> Self {
        Self {
            publishes: limit / 8,
            requests: limit / 16,
            replies: limit / 8,
            transport: limit / 16,
            unauthenticated: limit / 32,
        }
    }

    /// The sum of all shares.
    #[must_use]
    pub const fn total(self) -> u64 {
        self.publishes + self.requests + self.replies + self.transport + self.unauthenticated
    }
}

impl Budget {
    /// Creates the budget, with nothing taken.
    #[must_use]
    pub fn new(shares: Shares) -> Self {
        Self {
            publishes: Share::new(shares.publishes),
            requests: Share::new(shares.requests),
            replies: Share::new(shares.replies),
            transport: Share::new(shares.transport),
            unauthenticated: Share::new(shares.unauthenticated),
        }
    }

    /// Takes memory for queues in memory. Their messages wait for clients as replies do, and get at
    /// most half of that share.
    pub fn lender(&self) -> impl Fn(u64) -> Option<LentMemory> + Send + Sync + use<> {
        let replies = Arc::clone(&self.replies);
        move |bytes| {
            let has_room = replies.taken() + bytes <= replies.limit() / 2;
            has_room.then(|| Box::new(replies.enter(bytes)) as LentMemory)
        }
    }

    /// Each share with its name in metrics.
    #[must_use]
    pub fn named(&self) -> [(&'static str, &Share); 5] {
        [
            ("publishes", &self.publishes),
            ("requests", &self.requests),
            ("replies", &self.replies),
            ("transport", &self.transport),
            ("unauthenticated", &self.unauthenticated),
        ]
    }
}
