//! Keeps searches from slowing a node: few run at a time, together they read at a limited rate, and
//! each stops at a bound.

use std::time::Duration;

use millrace_node::{Browser, PageSize, Peeked};
use millrace_types::{ErrorCode, Refusal};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout};

use super::half_of;
use super::tally::SharedTallies;
use crate::base::caller::Caller;

/// Upper bound for the scans that run on a node. Each holds a page and its findings.
const RUNNING_MAX: usize = 4;
/// Upper bound for the scans that wait for a place.
const WAITING_MAX: usize = 256;
/// How long a scan waits for a place.
const WAIT_MAX: Duration = Duration::from_secs(5);
const RETRY_AFTER_MS: u64 = 1_000;
/// The rate at which all scans of a node read together: a small part of one core and of a disk.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// A message counts at least this much against the rate, for the work of decoding it.
const MESSAGE_BYTES_MIN: u64 = 256;
/// Reading that was left out for this long can be made up for at once.
const BURST: Duration = Duration::from_millis(100);
/// A page counts as at least this many messages, for its question to the shard.
const PAGE_MESSAGES_MIN: u64 = 16;
/// Upper bound for the size of a page, so that other tasks get their turn every millisecond.
pub(super) const PAGE_BYTES_MAX: u64 = 1 << 20;
/// The bound of time applies only after this part of the other bounds. So a small queue is read
/// whole, however busy the machine is.
const CERTAIN_PARTS: u64 = 8;

/// The limits that all searches, counts of causes and route tests of a node share.
#[derive(Debug)]
pub(crate) struct SearchLimits {
    running: Semaphore,
    waiting: Semaphore,
    /// When everything that was read so far is paid for.
    paid: Mutex<Instant>,
    pub(super) tallies: SharedTallies,
}

/// How much a scan may read. It ends with the page that reaches one of the bounds.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ScanBound {
    #[prost(uint64, tag = "1")]
    pub(super) messages: u64,
    #[prost(uint64, tag = "2")]
    pub(super) bytes: u64,
    #[prost(uint64, tag = "3")]
    pub(super) time_ms: u64,
}

/// A running scan, which has one of the node's places.
pub(super) struct ScanTurn<'a> {
    limits: &'a SearchLimits,
    _place: SemaphorePermit<'a>,
    bound: ScanBound,
    began: Instant,
    messages: u64,
    bytes: u64,
}

impl Default for SearchLimits {
    fn default() -> Self {
        Self {
            running: Semaphore::new(RUNNING_MAX),
            waiting: Semaphore::new(WAITING_MAX),
            paid: Mutex::new(Instant::now()),
            tallies: SharedTallies::default(),
        }
    }
}

impl SearchLimits {
    /// Waits for a place, in the order of arrival.
    ///
    /// # Errors
    /// `OVERLOADED`.
    pub(crate) async fn enter(&self, caller: &Caller) -> Result<SemaphorePermit<'_>, Refusal> {
        let place = self.wait_for(caller, self.running.acquire()).await?;
        Ok(place.expect("the semaphore is never closed"))
    }

    /// Waits for something that other scans use, within the limits for waiting.
    ///
    /// # Errors
    /// `OVERLOADED`.
    pub(super) async fn wait_for<T>(
        &self,
        caller: &Caller,
        turn: impl Future<Output = T>,
    ) -> Result<T, Refusal> {
        let busy = || {
            let text = format!("the broker is busy with other searches; {RUNNING_MAX} may run");
            Refusal::new(ErrorCode::Overloaded, text)
                .with("limit", RUNNING_MAX.to_string())
                .retry_after_millis(RETRY_AFTER_MS)
        };
        let _waiting = self.waiting.try_acquire().map_err(|_| busy())?;
        let waited = timeout(half_of(caller.left(), WAIT_MAX), turn).await;
        waited.map_err(|_| busy())
    }

    pub(super) async fn begin(
        &self,
        caller: &Caller,
        bound: ScanBound,
    ) -> Result<ScanTurn<'_>, Refusal> {
        let place = self.enter(caller).await?;
        Ok(ScanTurn {
            limits: self,
            _place: place,
            bound,
            began: Instant::now(),
            messages: 0,
            bytes: 0,
        })
    }

    /// Counts work against the rate, and returns when it is paid for.
    pub(crate) async fn pay(&self, messages: u64, bytes: u64) {
        let cost = bytes.max(messages * MESSAGE_BYTES_MIN);
        let cost = Duration::from_micros(cost.saturating_mul(1_000_000) / BYTES_PER_SECOND);
        let now = Instant::now();
        let paid = {
            let mut paid = self.paid.lock();
            *paid = (*paid).max(now.checked_sub(BURST).unwrap_or(now)) + cost;
            *paid
        };
        if paid > now {
            sleep_until(paid).await;
        } else {
            tokio::task::yield_now().await;
        }
    }
}

impl ScanBound {
    /// The bound for a caller that has this much time left.
    pub(super) fn within(self, left: Option<Duration>) -> Self {
        let time = half_of(left, Duration::from_millis(self.time_ms));
        let time_ms = u64::try_from(time.as_millis()).unwrap_or(self.time_ms);
        Self { time_ms, ..self }
    }

    /// The share of one of several scans, which run in some rounds.
    pub(super) fn divided(self, scans: usize, rounds: usize) -> Self {
        let (scans, rounds) = (scans.max(1) as u64, rounds.max(1) as u64);
        Self {
            messages: self.messages / scans,
            bytes: self.bytes / scans,
            time_ms: self.time_ms / rounds,
        }
    }
}

impl ScanTurn<'_> {
    /// Reads a page, and counts it against the bound and the rate.
    pub(super) async fn read(
        &mut self,
        browser: &mut Browser,
        size: PageSize,
    ) -> Result<Vec<Peeked>, Refusal> {
        let page = browser.next_page(size).await?;
        let messages = PAGE_MESSAGES_MIN.max(page.len() as u64);
        let bytes: u64 = page.iter().map(|one| one.message.len() as u64).sum();
        self.messages += messages;
        self.bytes += bytes;
        self.limits.pay(messages, bytes).await;
        Ok(page)
    }

    /// Begins to count anew.
    pub(super) fn restart(&mut self) {
        (self.began, self.messages, self.bytes) = (Instant::now(), 0, 0);
    }

    pub(super) fn is_over(&self) -> bool {
        let bound = self.bound;
        let has_read = |parts: u64| {
            self.messages >= bound.messages / parts || self.bytes >= bound.bytes / parts
        };
        let is_late = self.began.elapsed() >= Duration::from_millis(bound.time_ms);
        has_read(1) || (is_late && has_read(CERTAIN_PARTS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_scan_without_a_place_is_refused_and_gets_the_next_free_one() {
        let (limits, patient) = (SearchLimits::default(), Caller::anyone());
        let mut places = Vec::new();
        for _ in 0..RUNNING_MAX {
            places.push(limits.enter(&patient).await.unwrap());
        }
        let hasty = Caller::anyone().within(Duration::ZERO);
        let refusal = limits.enter(&hasty).await.unwrap_err();
        assert_eq!(refusal.code, ErrorCode::Overloaded);
        places.pop();
        assert!(limits.enter(&patient).await.is_ok());
    }

    #[tokio::test]
    async fn reading_beyond_the_burst_takes_its_time() {
        let (began, limits) = (Instant::now(), SearchLimits::default());
        limits.pay(1, BYTES_PER_SECOND / 10).await;
        limits
            .pay(BYTES_PER_SECOND / 10 / MESSAGE_BYTES_MIN, 0)
            .await;
        assert!(began.elapsed() >= Duration::from_millis(199));
    }
}
