//! Keeps the order of messages when a paused connection returns those that it has not sent.
//! Commands that were under way can still lease it later ones. These go back too, and the window
//! stays closed until the queue has them all.

use std::time::{Duration, Instant};

use millrace_engine::command::LeaseId;
use millrace_engine::outcome::Delivery;

use super::{Connection, ConnectionState, DrainStage};

/// Upper bound for that wait, because a shard may refuse the release.
const RETURN_MAX: Duration = Duration::from_secs(5);

/// A lease of the latest release, and when that was proposed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Returning(LeaseId, Instant);

impl Connection {
    /// Notes that the caller releases these deliveries, behind a command that closes the window.
    pub(crate) fn begin_return(&self, unsent: &[Delivery], now: Instant) {
        let mut state = self.lock();
        if let Some(&Delivery {
            offset, acquired, ..
        }) = unsent.last()
        {
            state.returning = Some(Returning(LeaseId { offset, acquired }, now));
            state.open = 0;
        }
    }

    /// Like `deliver`. Returns the deliveries that the caller has to release instead.
    pub(crate) fn deliver_in_order(&self, deliveries: &[Delivery], now: Instant) -> Vec<Delivery> {
        let mut state = self.lock();
        if state.returning.is_none() {
            drop(state);
            self.deliver(deliveries, now);
            return Vec::new();
        }
        state.leases.add(deliveries, now);
        let unsent = state.leases.return_all();
        drop(state);
        self.begin_return(&unsent, now);
        unsent
    }

    pub(crate) fn is_returning(&self) -> bool {
        self.lock().returning.is_some()
    }

    /// Lets the window open again if the release is applied, or overdue at `now`.
    pub(super) fn end_return(&self, state: &mut ConnectionState, now: Option<Instant>) {
        let is_over = |Returning(held, since)| {
            !state.leases.has(&held) || now.is_some_and(|now| now >= since + RETURN_MAX)
        };
        if state.returning.is_some_and(is_over) {
            state.returning = None;
            if state.drain == Some(DrainStage::Leasing) {
                state.widen();
            }
            self.changed.notify_one();
            self.wake_dispatcher();
        }
    }
}
