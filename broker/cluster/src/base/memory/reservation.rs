//! Memory that an account has taken from one share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use millrace_types::{ErrorCode, Refusal};
use tokio::time::{Instant, timeout_at};

use super::occupancy::Occupancy;
use super::{MemoryAccount, Share};

/// Memory taken from a share. It is released when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    account: MemoryAccount,
    share: Share,
    bytes: AtomicU64,
}

impl MemoryAccount {
    /// Takes memory without checking a limit.
    #[must_use]
    pub fn enter(&self, share: Share, bytes: u64) -> Reservation {
        let reservation = Reservation {
            account: self.clone(),
            share,
            bytes: AtomicU64::new(0),
        };
        reservation.add(bytes);
        reservation
    }

    /// Takes memory of [`Share::Subscriptions`] for `what`, such as "a consumer".
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub fn keep(&self, what: &str, bytes: u64) -> Result<Reservation, Refusal> {
        let reservation = self.enter(Share::Subscriptions, 0);
        reservation.keep(what, bytes).map(|()| reservation)
    }

    /// Says what this connection and its tenant hold, for a refusal.
    #[must_use]
    pub fn describe(&self, share: Share) -> String {
        let (held, tenant) = (self.occupancy(share), self.tenant());
        format!(
            "of the {} bytes that --memory-limit gives to {}, {} count for {tenant}, and {} for \
             this connection; that tenant holds {} in other shares",
            held.limit,
            Share::ALL[share as usize].1,
            held.tenant,
            held.connection,
            held.elsewhere
        )
    }
}

impl Reservation {
    /// The size that is taken now.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// As [`MemoryAccount::describe`].
    pub fn describe(&self) -> String {
        self.account.describe(self.share)
    }

    /// Bytes that the tenant's other connections hold of the share.
    pub fn of_others(&self) -> u64 {
        let held = self.account.occupancy(self.share);
        held.tenant.saturating_sub(held.connection)
    }

    /// Releases the bytes above `bytes`.
    pub fn shrink(&self, bytes: u64) {
        if self.bytes() > bytes {
            let before = self.bytes.fetch_min(bytes, Relaxed);
            (self.account).give_back(self.share, before.saturating_sub(bytes));
        }
    }

    /// Releases up to `less` bytes.
    pub fn subtract(&self, less: u64) {
        let rest = |bytes: u64| Some(bytes.saturating_sub(less));
        let (Ok(before) | Err(before)) = self.bytes.try_update(Relaxed, Relaxed, rest);
        self.account.give_back(self.share, before.min(less));
    }

    /// Adjusts the memory to what is really used, without checking a limit.
    #[must_use]
    pub fn fit(self, bytes: u64) -> Self {
        self.shrink(bytes);
        self.add(bytes - self.bytes());
        self
    }

    /// Grows a buffer to `bytes`, and returns whether its connection may be read further.
    pub fn grow_unless_others_fill(&self, bytes: u64) -> bool {
        let more = bytes.saturating_sub(self.bytes());
        self.add_if(more, &|it| it.admits_read(more))
    }

    /// Adds `more` bytes as if they were a request of their own, if there is memory now.
    pub fn try_add(&self, more: u64) -> bool {
        self.add_if(more, &|it| it.admits_request(0, more))
    }

    /// Grows a request to `bytes` if there is memory now, and returns whether there was.
    pub fn try_grow(&self, bytes: u64) -> bool {
        let had = self.bytes();
        bytes <= had || self.add_if(bytes - had, &|it| it.admits_request(had, bytes - had))
    }

    /// As `try_grow`, but waits for at most `patience` that the tenant releases memory.
    #[crate::boxed]
    pub async fn grow(&self, bytes: u64, patience: Duration) -> bool {
        let (until, tenant) = (Instant::now() + patience, self.account.tenant_memory());
        loop {
            let freed = tenant.freed[self.share as usize].notified();
            if self.try_grow(bytes) {
                return true;
            }
            if timeout_at(until, freed).await.is_err() {
                return false;
            }
        }
    }

    /// Adds to what [`MemoryAccount::keep`] has taken.
    pub(crate) fn keep(&self, what: &str, more: u64) -> Result<(), Refusal> {
        if self.add_if(more, &|it| {
            it.connection + more <= it.subscription_bytes_max()
        }) {
            return Ok(());
        }
        let limit = self.account.occupancy(self.share).subscription_bytes_max();
        let text = format!("there is no memory for {what}: {}", self.describe());
        Err(Refusal::new(ErrorCode::LimitReached, text).with("limit", limit.to_string()))
    }

    fn add(&self, more: u64) {
        if more > 0 {
            self.add_if(more, &|_| true);
        }
    }

    fn add_if(&self, more: u64, admits: &dyn Fn(Occupancy) -> bool) -> bool {
        let is_taken = self.account.take(self.share, more, admits);
        if is_taken {
            self.bytes.fetch_add(more, Relaxed);
        }
        is_taken
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.account.give_back(self.share, self.bytes());
    }
}
