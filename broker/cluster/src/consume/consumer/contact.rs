//! Tells whether the leader may have ended a session for its silence, because this node was frozen
//! or could not reach it. Pure.

use std::time::{Duration, Instant};

#[derive(Debug)]
pub(super) struct Contact {
    /// The time to live of the session.
    ttl: Duration,
    touched: Instant,
    /// The end of the latest long silence. The leader's verdict arrives soon after it.
    resumed: Option<Instant>,
}

impl Contact {
    pub(super) const fn new(ttl: Duration, now: Instant) -> Self {
        Self {
            ttl,
            touched: now,
            resumed: None,
        }
    }

    /// Notes a sign of life that is sent to the leader.
    pub(super) fn touch(&mut self, now: Instant) {
        if self.is_silent(now) {
            self.resumed = Some(now);
        }
        self.touched = now;
    }

    /// Notes that the leader has attached the session, so it has outlasted any silence.
    pub(super) const fn confirm(&mut self, now: Instant) {
        *self = Self::new(self.ttl, now);
    }

    pub(super) fn was_cut_off(&self, now: Instant) -> bool {
        self.is_silent(now) || self.resumed.is_some_and(|resumed| now < resumed + self.ttl)
    }

    /// Half of the time counts, because the node notices a lost connection some seconds late.
    fn is_silent(&self, now: Instant) -> bool {
        now >= self.touched + self.ttl / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silence_counts_until_the_session_has_outlasted_it() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut contact = Contact::new(Duration::from_secs(10), start);
        contact.touch(at(4));
        assert!(!contact.was_cut_off(at(8)) && contact.was_cut_off(at(9)));

        contact.touch(at(20));
        assert!(contact.was_cut_off(at(21)));
        contact.touch(at(24));
        contact.touch(at(28));
        assert!(!contact.was_cut_off(at(30)));

        contact.touch(at(50));
        contact.confirm(at(51));
        assert!(!contact.was_cut_off(at(52)));
    }
}
