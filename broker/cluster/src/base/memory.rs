//! The one memory budget for clients. Its shares are by purpose and not by protocol, so another
//! front takes no memory from stored messages.
//!
//! Each byte belongs to a connection, and each connection to a tenant ([`account`]). Neither gets
//! all that the others leave ([`occupancy`]), so those that hold little can always go on. The
//! shares add up to more than the limit, so a tenant's use of all of them is bounded too, and
//! stored messages get what the tenants leave.

mod account;
mod occupancy;
mod reservation;
#[cfg(test)]
mod tests;
mod unread;

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

pub use account::{MemoryAccount, Tenant};
pub use reservation::Reservation;
pub use unread::{Portion, Unread};

/// Lower bound of [`Share::Subscriptions`], so that a small broker still serves its consumers.
const SUBSCRIPTIONS_BYTES_MIN: u64 = 32 << 20;
/// The limit divided by this is left for what no share counts: the program's own data, connections,
/// and the allocator's waste.
const UNCOUNTED_PARTS: u64 = 8;

/// A part of the budget. A message that is larger than its share still passes alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Publishes from their arrival to their result.
    Publishes,
    /// Other requests, so that settlements do not wait for publishes.
    Requests,
    /// Replies that clients have not read.
    Replies,
    /// The first bytes that were read from each socket, and that no request has taken yet.
    Buffers,
    /// Further such bytes, so that small requests do not wait for large ones.
    Transport,
    /// Everything that clients send before they have logged in. They all count as one tenant.
    Unauthenticated,
    /// What stays as long as its client likes: subscriptions, consumers, channels and calls.
    Subscriptions,
}

type ByShare<T> = [T; Share::ALL.len()];

/// The shares of a node, and each tenant's use of them. Cheap to clone.
#[derive(Clone)]
pub struct Budget(Arc<BudgetState>);

struct BudgetState {
    memory_limit: u64,
    totals: ByShare<ShareTotal>,
    tenants: Mutex<HashMap<Tenant, Weak<account::TenantMemory>>>,
}

#[derive(Default)]
struct ShareTotal {
    /// Held to change a figure of the share, also that of a tenant.
    changing: Mutex<()>,
    taken: AtomicU64,
    /// The same without what tenants hold beyond their upper bound, which must not harm others.
    capped: AtomicU64,
}

impl Share {
    /// Each share with its name in metrics.
    pub const ALL: [(Self, &str); 7] = [
        (Self::Publishes, "publishes"),
        (Self::Requests, "requests"),
        (Self::Replies, "replies"),
        (Self::Buffers, "buffers"),
        (Self::Transport, "transport"),
        (Self::Unauthenticated, "unauthenticated"),
        (Self::Subscriptions, "subscriptions"),
    ];

    fn part_of(self, memory_limit: u64) -> u64 {
        match self {
            Self::Publishes | Self::Replies => memory_limit / 8,
            Self::Requests | Self::Transport | Self::Buffers => memory_limit / 16,
            Self::Unauthenticated => memory_limit / 32,
            Self::Subscriptions => SUBSCRIPTIONS_BYTES_MIN.max(memory_limit / 2),
        }
    }
}

impl Budget {
    /// Creates the budget of a node, with nothing taken.
    #[must_use]
    pub fn new(memory_limit: u64) -> Self {
        Self(Arc::new(BudgetState {
            memory_limit,
            totals: Default::default(),
            tenants: Mutex::default(),
        }))
    }

    /// The most that a memory limit leaves for stored messages. Buffers and subscriptions take from
    /// it only while they are in use; see [`Self::left_by_clients`].
    #[must_use]
    pub fn left_for_messages(memory_limit: u64) -> u64 {
        let shares = Share::ALL.into_iter().map(|(share, _)| share);
        let within = shares.filter(|it| !matches!(it, Share::Buffers | Share::Subscriptions));
        memory_limit - within.map(|it| it.part_of(memory_limit)).sum::<u64>()
    }

    /// What the clients leave of the limit at present.
    #[must_use]
    pub fn left_by_clients(&self) -> u64 {
        let limit = self.0.memory_limit;
        let held = self.0.totals.iter().map(|it| it.capped.load(Relaxed));
        (limit - limit / UNCOUNTED_PARTS).saturating_sub(held.sum())
    }

    /// Size of a share in bytes.
    #[must_use]
    pub fn limit(&self, share: Share) -> u64 {
        share.part_of(self.0.memory_limit)
    }

    /// Number of bytes that are taken. This can be above the limit.
    #[must_use]
    pub fn taken(&self, share: Share) -> u64 {
        self.0.totals[share as usize].taken.load(Relaxed)
    }

    /// True if no byte of a share is free.
    #[must_use]
    pub fn is_full(&self, share: Share) -> bool {
        self.taken(share) >= self.limit(share)
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Budget").field(&self.0.memory_limit).finish()
    }
}
