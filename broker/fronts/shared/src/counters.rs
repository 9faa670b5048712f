//! Counts connections, requests and refusals for each protocol, at the node that the client is
//! connected to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use millrace_types::ErrorCode;
use parking_lot::Mutex;

use crate::meter::{Meter, MeterReading};

/// The counters of all protocols. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Counters(Arc<Mutex<BTreeMap<&'static str, Arc<ProtocolCounters>>>>);

/// Number of refused messages and calls of one protocol, by reason. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Refusals(Arc<[AtomicU64; ErrorCode::ALL.len()]>);

/// The counters of one protocol at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProtocolCounts {
    /// Name of the protocol.
    pub protocol: &'static str,
    /// Connections that are open.
    pub open: u64,
    /// Connections that were given to the front.
    pub accepted: u64,
    /// Connections that this layer has closed, by reason.
    pub dropped: Vec<(&'static str, u64)>,
    /// Calls or requests. A stream counts once.
    pub requests: u64,
    /// Refused messages and calls, by reason. Reasons without refusals are included, so that rates
    /// can be computed from the first refusal on.
    pub refusals: Vec<(&'static str, u64)>,
    /// What the clients have published and got.
    pub messages: MeterReading,
}

#[derive(Debug, Default)]
pub(crate) struct ProtocolCounters {
    pub(crate) accepted: AtomicU64,
    pub(crate) ended: AtomicU64,
    pub(crate) requests: AtomicU64,
    pub(crate) refusals: Refusals,
    pub(crate) meter: Meter,
    dropped: [AtomicU64; Dropped::ALL.len()],
}

/// Why a connection was closed below its front.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dropped {
    /// The listener had its highest number of connections.
    Full,
    /// The client had not logged in, and others needed its place or its memory.
    Evicted,
    /// The client did not finish its greeting in time.
    Silent,
    /// The client did not use TLS, or the node has no certificate.
    TlsRequired,
    TlsFailed,
    /// The node reached no majority of its cluster.
    NoMajority,
}

impl Dropped {
    const ALL: [Self; 6] = [
        Self::Full,
        Self::Evicted,
        Self::Silent,
        Self::TlsRequired,
        Self::TlsFailed,
        Self::NoMajority,
    ];

    const fn label(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Evicted => "evicted",
            Self::Silent => "silent",
            Self::TlsRequired => "tls_required",
            Self::TlsFailed => "tls_failed",
            Self::NoMajority => "no_majority",
        }
    }
}

impl Counters {
    /// The refusals of a protocol, for its front to add to.
    #[must_use]
    pub fn refusals(&self, protocol: &'static str) -> Refusals {
        self.of(protocol).refusals.clone()
    }

    /// The meter of a protocol, for its front to add to.
    #[must_use]
    pub fn meter(&self, protocol: &'static str) -> Meter {
        self.of(protocol).meter.clone()
    }

    /// Reads the counters of all protocols that have a listener, in the order of their names.
    #[must_use]
    pub fn counts(&self) -> Vec<ProtocolCounts> {
        let protocols = self.0.lock();
        let all = protocols.iter();
        all.map(|(name, counters)| counters.read(name)).collect()
    }

    pub(crate) fn of(&self, protocol: &'static str) -> Arc<ProtocolCounters> {
        let mut protocols = self.0.lock();
        Arc::clone(protocols.entry(protocol).or_default())
    }
}

impl ProtocolCounters {
    pub(crate) fn count_dropped(&self, reason: Dropped) {
        self.dropped[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    fn read(&self, protocol: &'static str) -> ProtocolCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (ended, accepted) = (read(&self.ended), read(&self.accepted));
        let dropped = Dropped::ALL.map(|it| (it.label(), read(&self.dropped[it as usize])));
        let refusals = ErrorCode::ALL.map(|code| (code.reason(), self.refusals.count(code)));
        ProtocolCounts {
            protocol,
            open: accepted.saturating_sub(ended),
            accepted,
            dropped: dropped.into(),
            requests: read(&self.requests),
            refusals: refusals.into(),
            messages: self.meter.read(),
        }
    }
}

impl Default for Refusals {
    fn default() -> Self {
        Self(Arc::new(std::array::from_fn(|_| AtomicU64::default())))
    }
}

impl Refusals {
    /// Counts refused messages, or one refused call that has none.
    pub fn add(&self, reason: ErrorCode, count: u64) {
        self.0[reason as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// The sum of all that was added for a reason.
    #[must_use]
    pub fn count(&self, reason: ErrorCode) -> u64 {
        self.0[reason as usize].load(Ordering::Relaxed)
    }
}
