//! Has the API server review tokens for which the broker has no key. Some clusters sign with keys
//! that they do not publish, or have several issuers.

use std::time::{Duration, Instant};

use millrace_crds::access::Sensitive;
use tokio::time::timeout_at;

use super::{Access, Moment, lock};
use crate::fingerprint::Fingerprint;
use crate::policy::Policy;
use crate::reviews::Review;
use crate::verifier::{TOLERANCE, Unproven, Verified};

impl Access {
    /// What a token says, if the API server has accepted it.
    pub(super) fn reviewed(
        &self,
        policy: &Policy,
        id: Fingerprint,
        token: &[u8],
        now: Moment,
    ) -> Option<Result<Verified, Unproven>> {
        if !policy.asks_operator || !lock(&self.0.reviews).is_valid(&id) {
            return None;
        }
        // Renews an old verdict.
        self.verdict(id, str::from_utf8(token).ok()?, now.clock);
        Some(policy.verifier().claimed(token, now.wall))
    }

    fn verdict(&self, id: Fingerprint, token: &str, now: Instant) -> Review {
        let mut reviews = lock(&self.0.reviews);
        let review = reviews.verdict(id, token, now);
        if reviews.has_waiting() {
            self.0.review_wanted.notify_one();
        }
        review
    }

    /// Waits up to `wait` for the API server's verdict on a token. Asks only about a token that
    /// would count if its signature were right.
    pub async fn review(&self, token: &[u8], wait: Duration) -> Review {
        let (policy, now) = (self.policy(), Moment::now());
        let claimed = policy.verifier().claimed(token, now.wall).ok();
        let until = claimed.and_then(|it| it.principal.until).unwrap_or(0);
        let is_current = now.wall < until.saturating_add(TOLERANCE.as_secs());
        let (Ok(text), true) = (str::from_utf8(token), is_current && policy.asks_operator) else {
            return Review::Refused;
        };
        let id = self.0.fingerprints.of(token);
        loop {
            let reviewed = self.0.reviewed.notified();
            let review = self.verdict(id, text, Instant::now());
            if review != Review::Pending
                || timeout_at((now.clock + wait).into(), reviewed)
                    .await
                    .is_err()
            {
                return review;
            }
        }
    }

    /// Notes the user that the API server has recognised in a token; empty if it refuses the token.
    /// The token counts only if it names that user itself.
    pub fn note_review(&self, token: &Sensitive, user: &str, now: Moment) {
        let token = token.reveal().as_bytes();
        let review = match self.policy().verifier().claimed(token, now.wall) {
            Ok(claimed) if claimed.principal.user() == user => Review::Valid,
            _ => Review::Refused,
        };
        if review == Review::Valid {
            self.0.logins.add(&["token_review", "accepted"]);
        }
        let id = self.0.fingerprints.of(token);
        if lock(&self.0.reviews).decide(id, review, now.clock) {
            self.0.changes.send_modify(|changes| *changes += 1);
        }
        self.0.reviewed.notify_waiters();
    }

    /// The tokens that the operator has to review next. Waits up to `wait` while there are none.
    pub async fn tokens_to_review(&self, wait: Duration) -> Vec<Sensitive> {
        let until = tokio::time::Instant::now() + wait;
        loop {
            let tokens = lock(&self.0.reviews).take(Instant::now());
            let wanted = self.0.review_wanted.notified();
            if !tokens.is_empty() || timeout_at(until, wanted).await.is_err() {
                return tokens;
            }
        }
    }
}
