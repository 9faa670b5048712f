//! The messages that have come back, as consumers with different failure policies see them.

use alloc::collections::BTreeSet;

use millrace_types::{Offset, SessionId};

use super::{DeliveryState, Ledger};

/// Upper bound of the touched messages that are examined to count the callers.
const LOOKED_AT_MAX: usize = 10_000;

impl Ledger {
    /// True if a message is ready that was delivered before.
    pub(crate) const fn has_returned(&self) -> bool {
        !self.index.returned.is_empty() || !self.index.suspects.is_empty()
    }

    /// Number of suspects that are ready for delivery.
    pub(crate) fn suspects_ready(&self) -> u64 {
        self.index.suspects.len() as u64
    }

    /// Like `front`, with suspects as any other message.
    pub(crate) fn front_of_all(&self) -> Option<Offset> {
        let all = [self.front_ranked(), self.index.suspects_ranked.first_key()];
        all.into_iter().flatten().min().map(|(_, offset)| offset)
    }

    /// Like `oldest`, with suspects as any other message.
    pub(crate) fn oldest_of_all(&self) -> Option<Offset> {
        let all = [self.oldest(), self.front_suspect()];
        all.into_iter().flatten().min()
    }

    /// The first of the ready messages that a single consumer has left behind.
    pub(crate) fn front_handed_over(&self) -> Option<Offset> {
        let first = self.index.handed_over.first_key();
        first.map(|(_, offset)| offset)
    }

    pub(crate) fn is_suspect(&self, offset: Offset) -> bool {
        self.exceptions.get(&offset).is_some_and(|it| it.is_suspect)
    }

    /// Number of `Receive` calls that hold leases, counted up to `enough`.
    pub(crate) fn callers(&self, enough: u64, is_call: impl Fn(SessionId) -> bool) -> u64 {
        let (mut callers, mut last) = (BTreeSet::new(), None);
        for exception in self.exceptions.values().take(LOOKED_AT_MAX) {
            if callers.len() as u64 >= enough {
                break;
            }
            if let DeliveryState::Leased(lease) = exception.state
                && last.replace(lease.owner) != Some(lease.owner)
                && is_call(lease.owner)
            {
                callers.insert(lease.owner);
            }
        }
        callers.len() as u64
    }
}
