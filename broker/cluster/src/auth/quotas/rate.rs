//! How fast clients may publish to one namespace at this node. Pure.
//!
//! The nodes share the limit by what clients send to each of them. As long as all together stay
//! below the limit, each node may use what the others leave. After a pause, a burst as large as
//! what the limit allows in a second is free.

use std::time::{Duration, Instant};

/// A burst after a pause may be as large as what is allowed in this time.
const BURST: Duration = Duration::from_secs(1);
/// Upper bound of the time that a publish waits for its turn. So a namespace has no more messages
/// waiting than it may publish in this time.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);
/// Time over which messages are counted.
const WINDOW: Duration = Duration::from_secs(1);
/// A node always gets the limit divided by this, so that its clients are heard at all.
const SHARE_PARTS_MAX: u64 = 100;

/// The speed of one namespace.
#[derive(Clone, Copy, Debug)]
pub(super) struct PublishRate {
    /// Messages a second that clients send to this node, averaged over some windows.
    average: u64,
    /// Messages in the present window.
    count: u64,
    /// Begin of the present window.
    since: Instant,
    /// Messages a second that clients send to other nodes.
    elsewhere: u64,
    /// When everything that was admitted has had its time.
    paid_until: Instant,
}

impl PublishRate {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            average: 0,
            count: 0,
            since: now,
            elsewhere: 0,
            paid_until: now.checked_sub(BURST).unwrap_or(now),
        }
    }

    /// Messages a second that clients send to this node.
    pub(super) fn here(&mut self, now: Instant) -> u64 {
        let passed = now.saturating_duration_since(self.since);
        if passed >= WINDOW {
            let millis = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
            let last = self.count.saturating_mul(1000) / millis;
            self.average = match passed >= 2 * WINDOW {
                true => last,
                false => self.average.midpoint(last),
            };
            (self.count, self.since) = (0, now);
        }
        self.average.max(self.count)
    }

    /// Messages a second that clients send to all nodes.
    pub(super) fn everywhere(&mut self, now: Instant) -> u64 {
        self.here(now).saturating_add(self.elsewhere)
    }

    /// Sets what clients send to other nodes.
    pub(super) const fn set_elsewhere(&mut self, messages_per_second: u64) {
        self.elsewhere = messages_per_second;
    }

    /// Forgets what was admitted ahead of time. For a limit that has changed.
    pub(super) fn forgive(&mut self, now: Instant) {
        self.paid_until = self.paid_until.min(now);
    }

    /// Whether nothing of the past matters any more.
    pub(super) fn is_idle(&mut self, now: Instant) -> bool {
        self.everywhere(now) == 0 && self.paid_until + BURST <= now
    }

    /// Admits messages, and returns how long they have to wait for their turn. The error is the
    /// time after which it is their turn, if that is longer than `wait_max`.
    pub(super) fn admit(
        &mut self,
        messages: u64,
        limit: u64,
        (now, wait_max): (Instant, Duration),
    ) -> Result<Duration, Duration> {
        self.here(now);
        self.count = self.count.saturating_add(messages);
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let from = self.paid_until.max(earliest);
        let wait = from.saturating_duration_since(now);
        if wait > wait_max {
            return Err(wait);
        }
        let share = self.share(limit, now);
        let micros = messages.saturating_mul(1_000_000) / share;
        self.paid_until = from + Duration::from_micros(micros);
        Ok(wait)
    }

    /// Messages a second that this node may admit; at least 1.
    fn share(&mut self, limit: u64, now: Instant) -> u64 {
        let (here, all) = (self.here(now), self.everywhere(now));
        let share = match all <= limit {
            true => limit - self.elsewhere,
            false => {
                let share = u128::from(limit) * u128::from(here) / u128::from(all);
                u64::try_from(share).unwrap_or(limit)
            }
        };
        share.max(limit / SHARE_PARTS_MAX).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Publishes as fast as a node lets a client that waits, and returns how much that was.
    fn publish(rate: &mut PublishRate, (from, to): (Instant, Instant), limit: u64) -> u64 {
        let (mut now, mut admitted) = (from, 0);
        while now < to {
            let (messages, pause) = (10, Duration::from_millis(1));
            match rate.admit(messages, limit, (now, WAIT_MAX)) {
                Ok(wait) => {
                    admitted += messages;
                    now += wait.max(pause);
                }
                Err(wait) => now += wait,
            }
        }
        admitted
    }

    #[test]
    fn a_client_that_stays_below_the_limit_never_waits() {
        let mut now = Instant::now();
        let mut rate = PublishRate::new(now);
        for _ in 0..100 {
            assert_eq!(rate.admit(90, 100, (now, WAIT_MAX)), Ok(Duration::ZERO));
            now += Duration::from_secs(1);
        }
    }

    #[test]
    fn a_greedy_client_gets_the_limit_and_a_burst() {
        let now = Instant::now();
        let mut rate = PublishRate::new(now);
        let admitted = publish(&mut rate, (now, now + Duration::from_secs(20)), 1000);
        assert!((20_000..=21_100).contains(&admitted), "{admitted}");
    }

    #[test]
    fn nodes_share_the_limit() {
        let mut now = Instant::now();
        let mut nodes = [PublishRate::new(now); 3];
        let mut admitted = [0; 3];
        for _ in 0..30 {
            let next = now + Duration::from_secs(1);
            for (rate, admitted) in nodes.iter_mut().zip(&mut admitted) {
                *admitted += publish(rate, (now, next), 1000);
            }
            now = next;
            let here = nodes.map(|mut rate| rate.here(now));
            let all: u64 = here.iter().sum();
            for (rate, here) in nodes.iter_mut().zip(here) {
                rate.set_elsewhere(all - here);
            }
        }
        let all: u64 = admitted.iter().sum();
        assert!((25_000..=40_000).contains(&all), "{admitted:?}");
        assert!(admitted.iter().all(|some| *some > 3_000), "{admitted:?}");
    }

    #[test]
    fn a_batch_above_the_limit_is_taken_and_the_next_one_told_when() {
        let now = Instant::now();
        let mut rate = PublishRate::new(now);
        assert_eq!(rate.admit(1000, 100, (now, WAIT_MAX)), Ok(Duration::ZERO));
        assert_eq!(
            rate.admit(1, 100, (now, WAIT_MAX)),
            Err(Duration::from_secs(9))
        );
        let later = now + Duration::from_secs(9);
        assert_eq!(rate.admit(1, 100, (later, WAIT_MAX)), Ok(Duration::ZERO));

        rate.admit(1000, 100, (later, WAIT_MAX)).unwrap();
        rate.forgive(later);
        assert_eq!(rate.admit(1, 1000, (later, WAIT_MAX)), Ok(Duration::ZERO));
    }
}
