//! The entry of a touched message: one that was delivered and is not settled.

use millrace_types::{Elapsed, PATTERNS_LEVEL, RULES_LEVEL, SUSPECTS_LEVEL, SessionId};
use serde::{Deserialize, Serialize};

use crate::codec::fields::numbered;
use crate::command::Blame;

/// An unsettled message that was delivered at least once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exception {
    /// Number of failed deliveries.
    pub(crate) attempts: u32,
    /// How often the message has been delivered.
    pub(crate) acquired: u32,
    pub(crate) state: DeliveryState,
    /// The message may have killed its consumer, and is delivered alone.
    #[serde(skip)]
    pub(crate) is_suspect: bool,
    /// What the end of the present lease means.
    #[serde(skip)]
    pub(crate) blame: Blame,
    /// Owner of the latest lease, if that ended without a settlement. Until the next lease begins,
    /// its client can still accept or reject the message.
    #[serde(skip)]
    pub(crate) lapsed: Option<SessionId>,
    #[serde(skip)]
    pub(crate) priority: u8,
    /// The message expired while a consumer held it; it ends if it comes back unsettled.
    #[serde(skip)]
    pub(crate) is_expired: bool,
    /// The message has failed and is not delivered until a person retries it.
    #[serde(skip)]
    pub(crate) is_parked: bool,
    /// Size of the message when it began to leave the queue; counts only while it is `Dying`.
    #[serde(skip)]
    pub(crate) leaving_bytes: u32,
}

numbered! { struct Exception {
    1: is_suspect since SUSPECTS_LEVEL,
    2: blame since SUSPECTS_LEVEL,
    3: lapsed since SUSPECTS_LEVEL,
    4: priority since PATTERNS_LEVEL,
    5: is_expired since PATTERNS_LEVEL,
    6: is_parked since PATTERNS_LEVEL,
    20: leaving_bytes since RULES_LEVEL,
} }

impl Exception {
    /// The first entry of a message, before its first delivery.
    pub(super) const fn new(priority: u8) -> Self {
        Self {
            attempts: 0,
            acquired: 0,
            state: DeliveryState::Returned,
            is_suspect: false,
            blame: Blame::Undecided,
            lapsed: None,
            priority,
            is_expired: false,
            is_parked: false,
            leaving_bytes: 0,
        }
    }

    /// Whether later messages with the same key have to wait for this one.
    pub(super) fn holds_key(&self) -> bool {
        let yields = self.is_parked && millrace_types::mutant!(ParkedYields);
        self.state != DeliveryState::Dying && !yields
    }
}

/// The state of a message that was delivered at least once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DeliveryState {
    /// Ready for delivery, before messages that were never delivered, unless it is parked.
    Returned,
    /// Ready for delivery again at this time.
    Delayed { until: Elapsed },
    /// In flight.
    Leased(Lease),
    /// A dead letter in the outbox.
    Dying,
}

/// The right of a consumer to a message for a limited time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) owner: SessionId,
    pub(crate) deadline: Elapsed,
    /// Full length of the lease, which starts anew when the lease is extended.
    pub(crate) lease_ms: u64,
    /// Bytes charged to the owner's window.
    pub(crate) weight: u64,
    pub(crate) sent: Sent,
}

/// Whether the message is known to have been sent to the client. Only then does the end of the
/// lease count as a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Sent {
    No,
    Yes,
}
