//! Slows down a client that guesses secrets: its refusals come late. Pure. A right secret is never
//! delayed, because other clients can have the same address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Time that each wrong secret costs its address.
const COST: Duration = Duration::from_millis(100);
/// What an address may owe without a delay: 20 mistakes.
const FREE: Duration = Duration::from_secs(2);
/// Upper bound of a delay, because a waiting call holds its request in memory.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// Upper bound for remembered addresses. While it is reached, all others get the longest delay.
const ADDRESSES_MAX: usize = 1_000;

/// For each address, the time at which its wrong secrets are paid for.
#[derive(Debug, Default)]
pub(crate) struct FailedLogins(HashMap<IpAddr, Instant>);

impl FailedLogins {
    /// Notes a wrong secret, and returns how long its refusal has to wait.
    pub(crate) fn add(&mut self, address: IpAddr, now: Instant) -> Duration {
        if self.0.len() >= ADDRESSES_MAX && !self.0.contains_key(&address) {
            self.0.retain(|_, paid| *paid > now);
            if self.0.len() >= ADDRESSES_MAX {
                return DELAY_MAX;
            }
        }
        let paid = self.0.entry(address).or_insert(now);
        let owed = (paid.saturating_duration_since(now) + COST).min(FREE + DELAY_MAX);
        *paid = now + owed;
        owed.saturating_sub(FREE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_gets_twenty_quick_refusals_and_then_ten_a_second() {
        let (mut failed, start) = (FailedLogins::default(), Instant::now());
        let (guesser, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut now = start;
        for _ in 0..120 {
            now += failed.add(guesser, now);
        }
        assert_eq!(now - start, Duration::from_secs(10));
        assert_eq!(failed.add(other, now), Duration::ZERO);

        let at_once = (0..100).map(|_| failed.add(guesser, now));
        assert_eq!(at_once.max(), Some(DELAY_MAX));
        assert_eq!(failed.add(guesser, now + FREE), Duration::ZERO);
    }

    #[test]
    fn many_addresses_take_bounded_memory_and_gain_nothing() {
        let (mut failed, now) = (FailedLogins::default(), Instant::now());
        let delays = (0..=1_000_u32).map(|n| failed.add(n.to_be_bytes().into(), now));
        assert_eq!(delays.last(), Some(DELAY_MAX));
        assert_eq!(failed.0.len(), ADDRESSES_MAX);
    }
}
