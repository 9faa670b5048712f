//! What a ledger computes from the entries of its touched messages, to find them by state.

use millrace_types::{Elapsed, Offset};

use super::exception::{DeliveryState, Exception};
use crate::chunks::{ChunkSet, Chunks};
use crate::marks::OrderKey;
use crate::queue::aside::{Place, Rank, rank};

/// The deadline of a lease that does not end by time.
const NEVER: Elapsed = Elapsed::from_millis(u64::MAX);

/// Sets and counts that are computed from the entries, not stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LedgerIndex {
    /// Messages that are ready for delivery again, without suspects.
    pub(super) returned: ChunkSet<(Rank, Offset)>,
    /// Suspects that are ready for delivery.
    pub(super) suspects: ChunkSet<Offset>,
    /// Messages that have failed and wait for a person.
    pub(super) parked: ChunkSet<Offset>,
    /// Number of all suspects.
    pub(super) suspects_all: u64,
    /// Number of leased suspects.
    pub(super) suspects_leased: u64,
    /// When each lease and each delay ends.
    pub(super) timers: ChunkSet<(Elapsed, Offset)>,
    pub(super) leased: u64,
    pub(super) leased_bytes: u64,
    /// Messages that wait for their next delivery until a time.
    pub(super) backoff: ChunkSet<Offset>,
    pub(super) dying: u64,
    pub(super) dying_bytes: u64,
    /// For each order key: how many touched messages later ones have to wait for.
    pub(super) busy: Chunks<OrderKey, u32>,
    /// The first blocked message of each key that is not busy: it is ready.
    pub(super) heads: ChunkSet<Offset>,
    /// The messages in `Aside::joined` by key, in their order.
    pub(super) joined: Chunks<(OrderKey, Place), Offset>,
    /// Joined messages that are first in a key that is not busy, by their place.
    pub(super) joined_heads: ChunkSet<(Place, Offset)>,
}

impl LedgerIndex {
    pub(super) fn add(&mut self, offset: Offset, exception: &Exception) {
        let suspect = u64::from(exception.is_suspect);
        self.suspects_all = self.suspects_all.saturating_add(suspect);
        match exception.state {
            DeliveryState::Returned if exception.is_parked => {
                self.parked.add(offset);
            }
            DeliveryState::Returned if exception.is_suspect => {
                self.suspects.add(offset);
            }
            DeliveryState::Returned => {
                self.returned.add((rank(exception.priority), offset));
            }
            DeliveryState::Delayed { until } => {
                self.timers.add((until, offset));
                self.backoff.add(offset);
            }
            DeliveryState::Leased(lease) => {
                if lease.deadline != NEVER {
                    self.timers.add((lease.deadline, offset));
                }
                self.leased = self.leased.saturating_add(1);
                self.leased_bytes = self.leased_bytes.wrapping_add(lease.weight);
                self.suspects_leased = self.suspects_leased.saturating_add(suspect);
            }
            DeliveryState::Dying => {
                self.dying = self.dying.saturating_add(1);
                self.dying_bytes = self
                    .dying_bytes
                    .wrapping_add(exception.leaving_bytes.into());
            }
        }
    }

    pub(super) fn take(&mut self, offset: Offset, exception: &Exception) {
        let suspect = u64::from(exception.is_suspect);
        self.suspects_all = self.suspects_all.saturating_sub(suspect);
        match exception.state {
            DeliveryState::Returned if exception.is_parked => {
                self.parked.remove(&offset);
            }
            DeliveryState::Returned => {
                self.suspects.remove(&offset);
                self.returned.remove(&(rank(exception.priority), offset));
            }
            DeliveryState::Delayed { until } => {
                self.timers.remove(&(until, offset));
                self.backoff.remove(&offset);
            }
            DeliveryState::Leased(lease) => {
                self.timers.remove(&(lease.deadline, offset));
                self.leased = self.leased.saturating_sub(1);
                self.leased_bytes = self.leased_bytes.wrapping_sub(lease.weight);
                self.suspects_leased = self.suspects_leased.saturating_sub(suspect);
            }
            DeliveryState::Dying => {
                self.dying = self.dying.saturating_sub(1);
                self.dying_bytes = self
                    .dying_bytes
                    .wrapping_sub(exception.leaving_bytes.into());
            }
        }
    }
}
