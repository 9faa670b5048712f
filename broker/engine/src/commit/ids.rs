//! The outcomes of recent commits, by which a home answers their retries. Times are the shard's.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use millrace_types::{DedupKey, Elapsed, ErrorCode, Refusal};
use serde::{Deserialize, Serialize};

use crate::chunks::Chunks;
use crate::limits::{DEDUP_IDS_OF_SHARD_MAX, FORGOTTEN_MAX};

/// How long an outcome is remembered. Retries are taken for half of that.
pub const COMMIT_ID_MS: u64 = 10 * 60_000;
/// The same for an account that has reached its limit.
const CROWDED_ID_MS: u64 = 60_000;
/// Upper bound of the outcomes of one account: about 25 MB.
pub const ACCOUNT_IDS_MAX: usize = 500_000;

/// Identifies a commit in all its attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitId {
    /// Hash of the user and of the id that the client chose.
    pub key: DedupKey,
    /// The namespace or user against whose limit the outcome counts.
    pub account: String,
    /// Time since the first attempt with an unknown outcome; `None` if there was none.
    pub age_ms: Option<u64>,
}

/// True for a refusal that the home has recorded, so that no attempt can commit.
#[must_use]
pub fn is_final(refusal: &Refusal) -> bool {
    refusal.metadata.contains_key("outcome")
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CommitIds {
    /// The reason of each refusal; `None` for success.
    outcomes: Chunks<DedupKey, Option<ErrorCode>>,
    accounts: BTreeMap<String, Chunks<(Elapsed, DedupKey), ()>>,
    /// Time of the latest outcome that was forgotten early.
    evicted: Option<Elapsed>,
    /// When `forget` has to be called next.
    due: Option<Elapsed>,
}

impl CommitIds {
    /// True if an earlier attempt has committed, false if the id is new.
    ///
    /// # Errors
    /// If the commit was refused, if its outcome may be forgotten, or if there is no room for it.
    pub(crate) fn look(&self, id: &CommitId, now: Elapsed) -> Result<bool, Refusal> {
        match self.outcomes.get(&id.key) {
            Some(None) => return Ok(true),
            Some(Some(code)) => {
                let text = "an earlier attempt of this commit was refused; nothing was applied";
                return Err(Refusal::new(*code, text).with("outcome", "refused"));
            }
            None => {}
        }
        let known_ms = self.evicted.map_or(u64::MAX, |at| now.millis_since(at));
        let limit_ms = known_ms.min(COMMIT_ID_MS) / 2;
        if let Some(age_ms) = id.age_ms.filter(|age_ms| *age_ms > limit_ms) {
            let text = format!(
                "this is a retry after {age_ms} ms; the outcome of a commit is known for \
                 {limit_ms} ms"
            );
            return Err(Refusal::new(ErrorCode::RetryTooLate, text).unknown());
        }
        let oldest = self.accounts.get(&id.account).and_then(Chunks::first_key);
        if self.is_full(id) && oldest.is_some_and(|(at, _)| now.millis_since(at) < CROWDED_ID_MS) {
            let text = format!(
                "a shard remembers at most {ACCOUNT_IDS_MAX} commits of the last minute for {}, \
                 and {DEDUP_IDS_OF_SHARD_MAX} in all",
                id.account
            );
            return Err(Refusal::new(ErrorCode::LimitReached, text).retry_after_millis(1_000));
        }
        Ok(false)
    }

    /// Records the outcome of an id that `look` has found to be new.
    pub(crate) fn note(&mut self, id: &CommitId, refused: Option<ErrorCode>, now: Elapsed) {
        let is_full = self.is_full(id);
        let account = self.accounts.entry(id.account.clone()).or_default();
        if let Some((at, key)) = account.first_key().filter(|_| is_full) {
            account.remove(&(at, key));
            self.outcomes.remove(&key);
            self.evicted = self.evicted.max(Some(at));
        }
        account.add((now, id.key));
        self.outcomes.insert(id.key, refused);
        self.due.get_or_insert(due_of(now));
    }

    pub(crate) const fn next_deadline(&self) -> Option<Elapsed> {
        self.due
    }

    /// Drops a bounded number of expired outcomes.
    #[cold]
    pub(crate) fn forget(&mut self, now: Elapsed) {
        let mut budget = FORGOTTEN_MAX;
        self.accounts.retain(|_, account| {
            while budget > 0
                && let Some((at, key)) = account.first_key()
                && now.millis_since(at) >= COMMIT_ID_MS
            {
                budget -= 1;
                account.remove(&(at, key));
                self.outcomes.remove(&key);
            }
            !account.is_empty()
        });
        let oldest = self.accounts.values().filter_map(Chunks::first_key).min();
        self.due = oldest.map(|(at, _)| due_of(at));
    }

    /// In a full shard, an account can still grow to its equal part.
    fn is_full(&self, id: &CommitId) -> bool {
        let own = self.accounts.get(&id.account).map_or(0, Chunks::len);
        let part = DEDUP_IDS_OF_SHARD_MAX / self.accounts.len().max(1);
        own >= ACCOUNT_IDS_MAX || self.outcomes.len() >= DEDUP_IDS_OF_SHARD_MAX && own >= part
    }
}

/// A minute after the expiry, so that an idle shard is seldom woken.
fn due_of(decided: Elapsed) -> Elapsed {
    decided.plus_millis(COMMIT_ID_MS + 60_000)
}
