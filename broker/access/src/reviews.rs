//! Remembers the API server's verdicts on tokens for which the broker has no key. Pure.
//!
//! Promises: only a verdict on a token that was asked about makes it valid. Anybody can invent
//! tokens, so few are asked about at a time, and refused ones displace no valid ones.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use millrace_crds::access::Sensitive;

use crate::fingerprint::Fingerprint;
use crate::principal::PRINCIPALS_MAX;

/// A valid token that is in use is reviewed again after this time. It counts meanwhile.
const REVIEW_AGAIN_AFTER: Duration = Duration::from_secs(600);
/// How long a question stays open, and how long a refusal counts.
const OPEN_FOR: Duration = Duration::from_secs(10);
/// The operator counts as gone if it has not called for this long. Its calls wait for 20 seconds.
const ATTENDED_FOR: Duration = Duration::from_secs(30);
/// Upper bound for open questions and refusals together.
const OPEN_MAX: usize = 1_000;
/// Upper bound for the tokens that the operator gets at once.
const TAKEN_MAX: usize = 20;
/// Upper bound for valid tokens: as many as verified ones.
const VALID_MAX: usize = PRINCIPALS_MAX;

/// What is known of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Review {
    /// The API server accepts the token.
    Valid,
    /// The API server refuses the token, or this broker has no way to ask it.
    Refused,
    /// There is no verdict yet.
    Pending,
}

/// Verdicts and open questions.
pub(crate) struct Reviews {
    /// With the time of the verdict.
    valid: HashMap<Fingerprint, Instant>,
    /// Open questions and refusals, with the time of the question.
    open: HashMap<Fingerprint, (Review, Instant)>,
    /// Tokens that the operator has not got yet.
    waiting: VecDeque<(Fingerprint, Sensitive)>,
    /// When the operator last called for tokens, or the broker started.
    heard: Instant,
}

impl Reviews {
    /// The operator needs some seconds to find a new broker. Clients give up after a refusal, so
    /// their tokens wait for it.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            valid: HashMap::new(),
            open: HashMap::new(),
            waiting: VecDeque::new(),
            heard: now,
        }
    }

    pub(crate) fn is_valid(&self, id: &Fingerprint) -> bool {
        self.valid.contains_key(id)
    }

    /// The verdict on a token. Opens a question if that is missing or old.
    pub(crate) fn verdict(&mut self, id: Fingerprint, token: &str, now: Instant) -> Review {
        let valid = self.valid.get(&id).copied();
        if valid.is_some_and(|at| now < at + REVIEW_AGAIN_AFTER) {
            return Review::Valid;
        }
        let asked = self.ask(id, token, now);
        valid.map_or(asked, |_| Review::Valid)
    }

    fn ask(&mut self, id: Fingerprint, token: &str, now: Instant) -> Review {
        match self.open.get(&id) {
            Some((review, asked)) if now < *asked + OPEN_FOR => return *review,
            _ if now >= self.heard + ATTENDED_FOR => return Review::Refused,
            _ => {}
        }
        if self.open.len() >= OPEN_MAX {
            self.open.retain(|_, (_, asked)| now < *asked + OPEN_FOR);
        }
        if self.open.len() < OPEN_MAX && self.waiting.len() < OPEN_MAX {
            self.open.insert(id, (Review::Pending, now));
            self.waiting.push_back((id, Sensitive::new(token)));
        }
        Review::Pending
    }

    /// True if [`Reviews::take`] may have something now.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The tokens that the operator has to review next.
    pub(crate) fn take(&mut self, now: Instant) -> Vec<Sensitive> {
        self.heard = now;
        self.waiting.retain(|(id, _)| self.open.contains_key(id));
        let taken = self.waiting.drain(..self.waiting.len().min(TAKEN_MAX));
        taken.map(|(_, token)| token).collect()
    }

    /// Notes a verdict. Returns true if it ends a token that was valid.
    pub(crate) fn decide(&mut self, id: Fingerprint, review: Review, now: Instant) -> bool {
        if self.open.remove(&id).is_none() {
            return false;
        }
        if review != Review::Valid {
            self.open.insert(id, (Review::Refused, now));
            return self.valid.remove(&id).is_some();
        }
        if self.valid.len() >= VALID_MAX {
            let mut times: Vec<Instant> = self.valid.values().copied().collect();
            let limit = *times.select_nth_unstable(VALID_MAX / 16).1;
            self.valid.retain(|_, at| *at > limit);
        }
        self.valid.insert(id, now);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fingerprint::Fingerprints;

    fn id(n: usize) -> Fingerprint {
        Fingerprints::new([7; 32]).of(&n.to_be_bytes())
    }

    #[test]
    fn a_token_counts_from_one_verdict_until_another() {
        let opened = Instant::now();
        let (mut reviews, start) = (Reviews::new(opened), opened + ATTENDED_FOR);
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(reviews.verdict(id(1), "t", at(0)), Review::Refused);
        reviews.decide(id(1), Review::Valid, at(0));
        assert!(!reviews.is_valid(&id(1)), "nobody has asked");

        assert!(reviews.take(at(0)).is_empty());
        assert_eq!(reviews.verdict(id(1), "t", at(1)), Review::Pending);
        assert_eq!(reviews.verdict(id(1), "t", at(1)), Review::Pending);
        assert_eq!(reviews.take(at(1)).len(), 1);
        reviews.decide(id(1), Review::Valid, at(1));
        assert_eq!(reviews.verdict(id(1), "t", at(9_000)), Review::Valid);

        assert!(reviews.take(at(9_000)).is_empty());
        assert_eq!(reviews.verdict(id(1), "t", at(9_001)), Review::Valid);
        assert_eq!(reviews.take(at(9_001)).len(), 1);
        assert!(reviews.decide(id(1), Review::Refused, at(9_001)));
        assert_eq!(reviews.verdict(id(1), "t", at(9_002)), Review::Refused);
    }

    #[test]
    fn invented_tokens_cause_a_bounded_number_of_reviews() {
        let now = Instant::now();
        let mut reviews = Reviews::new(now);
        for n in 0..2 * OPEN_MAX {
            reviews.verdict(id(n), "t", now);
            reviews.decide(id(n), Review::Refused, now);
        }
        assert_eq!(
            (reviews.open.len(), reviews.waiting.len()),
            (OPEN_MAX, OPEN_MAX)
        );
        assert_eq!(reviews.take(now).len(), TAKEN_MAX);
    }
}
