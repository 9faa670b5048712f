//! A memory limit that many requests or answers share. Each may take half of the free bytes, so
//! that large ones wait for each other and leave memory for small ones. Small ones wait only when
//! twice the limit is taken, so that one sender that has used up its share does not stop all
//! others. A request that is larger than half of the limit is accepted while the others take
//! little. It does not wait until nothing is taken, which could be long, because some calls wait a
//! minute for a message.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Upper bound for a small request or answer.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// A large request is accepted if the others take at most this fraction of the limit.
const LITTLE_PARTS: u64 = 4;

/// A memory limit, and how much of it is taken.
#[derive(Debug)]
pub struct Share {
    limit: u64,
    taken: AtomicU64,
    /// Notified when memory is released.
    freed: Notify,
}

/// Memory taken from a share. It is released when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    share: Arc<Share>,
    bytes: AtomicU64,
}

impl Share {
    pub(crate) fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self {
            limit,
            taken: AtomicU64::new(0),
            freed: Notify::new(),
        })
    }

    /// The size in bytes.
    pub const fn limit(&self) -> u64 {
        self.limit
    }

    /// Number of free bytes.
    pub fn free(&self) -> u64 {
        self.limit.saturating_sub(self.taken())
    }

    /// Whether even small requests have to wait.
    pub(crate) fn is_crowded(&self) -> bool {
        self.taken() / 2 >= self.limit
    }

    /// Number of bytes that are taken. This can be above the limit.
    pub fn taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }

    /// Takes memory without checking the limit.
    pub fn enter(self: &Arc<Self>, bytes: u64) -> Reservation {
        self.taken.fetch_add(bytes, Ordering::Relaxed);
        Reservation {
            share: Arc::clone(self),
            bytes: AtomicU64::new(bytes),
        }
    }

    /// Takes `more` bytes for a place that already has `had`, if the rules above allow it.
    fn try_take(&self, more: u64, had: u64) -> bool {
        let fits = |taken: u64| {
            let fits = taken.saturating_sub(had) <= self.limit / LITTLE_PARTS
                || more <= self.limit.saturating_sub(taken) / 2
                || had + more <= SMALL_BYTES_MAX && taken / 2 < self.limit;
            fits.then(|| taken.saturating_add(more))
        };
        let (set, read) = (Ordering::Relaxed, Ordering::Relaxed);
        self.taken.fetch_update(set, read, fits).is_ok()
    }

    fn give_back(&self, bytes: u64) {
        if bytes > 0 {
            self.taken.fetch_sub(bytes, Ordering::Relaxed);
            self.freed.notify_waiters();
        }
    }
}

impl Reservation {
    /// The size that is taken now.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Releases the bytes above `bytes`.
    pub fn shrink(&self, bytes: u64) {
        if self.bytes() <= bytes {
            return;
        }
        let before = self.bytes.fetch_min(bytes, Ordering::Relaxed);
        self.share.give_back(before.saturating_sub(bytes));
    }

    pub(crate) fn share(&self) -> &Share {
        &self.share
    }

    /// Bytes that all other reservations have taken from the share.
    pub(crate) fn of_others(&self) -> u64 {
        self.share.taken().saturating_sub(self.bytes())
    }

    /// Grows to `bytes`, however many that are, if the others leave anything of the share.
    pub(crate) fn grow_unless_others_fill(&self, bytes: u64) -> bool {
        let (had, limit) = (self.bytes(), self.share.limit);
        let more = bytes.saturating_sub(had);
        let fits = |taken: u64| (taken.saturating_sub(had) <= limit).then_some(taken + more);
        let (set, read) = (Ordering::Relaxed, Ordering::Relaxed);
        let has_grown = self.share.taken.fetch_update(set, read, fits).is_ok();
        if has_grown {
            self.bytes.fetch_add(more, Ordering::Relaxed);
        }
        has_grown
    }

    /// Adds `more` bytes as if they were a reservation of their own, if there is memory now.
    pub(crate) fn try_add(&self, more: u64) -> bool {
        let has_grown = self.share.try_take(more, 0);
        if has_grown {
            self.bytes.fetch_add(more, Ordering::Relaxed);
        }
        has_grown
    }

    /// Releases up to `less` bytes.
    pub(crate) fn subtract(&self, less: u64) {
        let (set, read) = (Ordering::Relaxed, Ordering::Relaxed);
        let rest = |bytes: u64| Some(bytes.saturating_sub(less));
        let (Ok(before) | Err(before)) = self.bytes.fetch_update(set, read, rest);
        self.share.give_back(before.min(less));
    }

    /// Grows to `bytes` if there is memory now, and returns whether there was.
    pub fn try_grow(&self, bytes: u64) -> bool {
        let had = self.bytes();
        let more = bytes.saturating_sub(had);
        let has_grown = more == 0 || self.share.try_take(more, had);
        if has_grown {
            self.bytes.fetch_add(more, Ordering::Relaxed);
        }
        has_grown
    }

    /// Grows to `bytes`. Waits for free memory for at most `patience`, and returns whether there
    /// was enough.
    pub(crate) async fn grow(&self, bytes: u64, patience: Duration) -> bool {
        let until = Instant::now() + patience;
        loop {
            let mut freed = pin!(self.share.freed.notified());
            freed.as_mut().enable();
            if self.try_grow(bytes) {
                return true;
            }
            if timeout_at(until, freed).await.is_err() {
                return false;
            }
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.share.give_back(self.bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const MOMENT: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn large_ones_leave_room_for_small_ones() {
        let share = Share::new(16 * MIB);
        let places: Vec<Reservation> = (0..5).map(|_| share.enter(0)).collect();
        assert!(places[0].grow(10 * MIB, MOMENT).await, "the only one");
        assert!(!places[1].grow(4 * MIB, MOMENT).await);
        assert!(places[1].grow(3 * MIB, MOMENT).await, "half of the rest");
        assert!(!places[2].grow(2 * MIB, MOMENT).await);
        assert!(places[2].grow(MIB, MOMENT).await);
        assert_eq!(share.free(), 2 * MIB);
        drop(places);
        assert_eq!(share.free(), 16 * MIB);
    }

    #[tokio::test]
    async fn one_larger_than_the_room_passes_alone_and_does_not_stop_small_ones() {
        let share = Share::new(2 * MIB);
        let large = share.enter(0);
        assert!(large.grow(3 * MIB, MOMENT).await);
        assert!(!share.enter(0).grow(MIB, MOMENT).await);
        assert!(share.enter(0).grow(1_000, MOMENT).await);
        // Even small requests have to wait when twice the limit is taken.
        let more = share.enter(MIB);
        assert!(!share.enter(0).grow(1_000, MOMENT).await);
        drop((large, more));
        assert!(share.enter(0).grow(MIB, MOMENT).await);
    }

    #[tokio::test]
    async fn a_large_one_does_not_wait_for_small_ones_that_stay() {
        let share = Share::new(4 * MIB);
        let small: Vec<Reservation> = (0..100).map(|_| share.enter(1_000)).collect();
        let large = share.enter(0);
        assert!(large.grow(10 * MIB, MOMENT).await);
        assert!(!share.enter(0).grow(MIB, MOMENT).await, "a second one");
        drop((small, large));
        assert_eq!(share.taken(), 0);
    }

    #[tokio::test]
    async fn one_that_waits_gets_the_room_that_another_gives_back() {
        let share = Share::new(MIB);
        let (first, second) = (share.enter(MIB), share.enter(0));
        let waiting = tokio::spawn(async move {
            let has_grown = second.grow(MIB / 2, Duration::from_secs(20)).await;
            (has_grown, second)
        });
        tokio::task::yield_now().await;
        first.shrink(0);
        let (has_grown, second) = waiting.await.unwrap();
        assert!(has_grown);
        assert_eq!((second.bytes(), share.taken()), (MIB / 2, MIB / 2));
    }
}
