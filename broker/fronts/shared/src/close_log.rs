//! Logs the connections that a listener or its front closes, at a limited rate.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use millrace_cluster::OpenConnection;
use parking_lot::Mutex;
use tracing::{debug, info};

/// After a burst, a listener logs one line in this time. The others are at the level `debug`.
const LINE_EVERY: Duration = Duration::from_secs(1);
const BURST_LINES: u32 = 20;
/// Reasons are cut at this length, because they can quote the client.
const REASON_CHARS_MAX: usize = 400;

/// The log of one listener.
#[derive(Debug)]
pub(crate) struct CloseLog {
    listener: String,
    rate: Mutex<LineRate>,
}

#[derive(Debug, Default)]
struct LineRate {
    /// When all lines so far would have been logged without bursts.
    paid_until: Option<Instant>,
    skipped: u64,
}

impl CloseLog {
    pub(crate) fn new(listener: String) -> Self {
        let rate = Mutex::default();
        Self { listener, rate }
    }

    pub(crate) fn write(
        &self,
        address: SocketAddr,
        row: Option<&OpenConnection>,
        reason: &dyn fmt::Display,
    ) {
        let listener = self.listener.as_str();
        let client = row.and_then(OpenConnection::client_name);
        let user = row.and_then(OpenConnection::user);
        let reason = || String::from_iter(reason.to_string().chars().take(REASON_CHARS_MAX));
        let mut rate = self.rate.lock();
        let admitted = rate.admit(Instant::now());
        drop(rate);
        let Some(skipped) = admitted else {
            debug!(listener, %address, client, user, reason = reason(), "closing a connection");
            return;
        };
        let (reason, skipped) = (reason(), (skipped > 0).then_some(skipped));
        info!(listener, %address, client, user, reason, skipped, "closing a connection");
    }
}

impl LineRate {
    /// If a line may be logged: the number of those that were skipped since the last one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let until = self.paid_until.map_or(now, |it| it.max(now)) + LINE_EVERY;
        if until > now + LINE_EVERY * BURST_LINES {
            self.skipped += 1;
            return None;
        }
        self.paid_until = Some(until);
        Some(std::mem::take(&mut self.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_one_line_a_second_counts_the_skipped_ones() {
        let (mut rate, now) = (LineRate::default(), Instant::now());
        assert_eq!((0..100).filter_map(|_| rate.admit(now)).count(), 20);
        assert_eq!(rate.admit(now + LINE_EVERY), Some(80));
        assert_eq!(rate.admit(now + LINE_EVERY), None);
    }
}
