//! Remembers the ServiceAccounts whose tokens are in use, and which of them were deleted. Pure.
//!
//! Promises: the operator is asked about an account at its first use, and then every 30 seconds
//! while it is in use. Only an answer of the operator ends a token, so that clients go on without
//! the API server.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// Interval at which all accounts in use are checked.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// An account is forgotten if it was not used for this long. An open stream uses it every minute.
const IDLE_AFTER: Duration = Duration::from_secs(180);
/// Upper bound of the time that the first calls of an account wait for its check.
const FIRST_CHECK_WITHIN: Duration = Duration::from_secs(2);
/// Upper bound for remembered accounts. The operator gets all of them in one reply.
const ACCOUNTS_MAX: usize = 10_000;

/// A ServiceAccount as its tokens name it. A new account of the same name has another uid.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AccountId {
    /// Namespace of the ServiceAccount.
    pub namespace: String,
    /// Its `metadata.uid`.
    pub uid: String,
}

/// What is known of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccountState {
    /// The operator was not asked yet. Calls may wait for its answer until this time.
    New(Instant),
    /// The operator was asked for the first time.
    Asked(Instant),
    Valid,
    Deleted,
}

/// The accounts in use, each with its state and its last use.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    known: HashMap<AccountId, (AccountState, Instant)>,
    /// When the operator last got all accounts.
    round: Option<Instant>,
    /// When the operator last called for accounts. One of version 0.2.0 never does.
    heard: Option<Instant>,
}

impl Accounts {
    /// Notes the use of an account.
    pub(crate) fn used(&mut self, id: &AccountId, now: Instant) -> AccountState {
        if let Some((state, used)) = self.known.get_mut(id) {
            *used = now;
            return *state;
        }
        if self.known.len() >= ACCOUNTS_MAX {
            let mut uses: Vec<Instant> = self.known.values().map(|(_, used)| *used).collect();
            let limit = *uses.select_nth_unstable(ACCOUNTS_MAX / 16).1;
            self.known.retain(|_, (_, used)| *used > limit);
        }
        let state = AccountState::New(now + FIRST_CHECK_WITHIN);
        self.known.insert(id.clone(), (state, now));
        state
    }

    /// Until when a call has to wait for the first check of its account; `None` if it need not.
    pub(crate) fn wait_until(&self, id: &AccountId, now: Instant) -> Option<Instant> {
        self.heard.filter(|heard| now < *heard + CHECK_EVERY)?;
        match self.known.get(id)?.0 {
            AccountState::New(until) | AccountState::Asked(until) if now < until => Some(until),
            _ => None,
        }
    }

    /// The accounts that the operator has to check now, and when all of them are due again.
    pub(crate) fn take_due(&mut self, now: Instant) -> (Vec<AccountId>, Instant) {
        self.heard = Some(now);
        let running = self.round.filter(|round| now < *round + CHECK_EVERY);
        let round = *self.round.insert(running.unwrap_or(now));
        let mut due = Vec::new();
        self.known.retain(|id, (state, used)| {
            let is_in_use = now < *used + IDLE_AFTER;
            if let AccountState::New(until) = *state {
                *state = AccountState::Asked(until);
                due.push(id.clone());
            } else if running.is_none() && is_in_use {
                due.push(id.clone());
            }
            is_in_use || *state == AccountState::Deleted
        });
        (due, round + CHECK_EVERY)
    }

    /// The accounts that the operator has reported as deleted.
    pub(crate) fn deleted(&self) -> impl Iterator<Item = &AccountId> {
        let known = self.known.iter();
        known.filter_map(|(id, (state, _))| (*state == AccountState::Deleted).then_some(id))
    }

    /// Notes an answer of the operator. Returns true if the state has changed.
    pub(crate) fn checked(&mut self, id: &AccountId, state: AccountState) -> bool {
        let known = self.known.get_mut(id);
        known.is_some_and(|(known, _)| std::mem::replace(known, state) != state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: usize) -> AccountId {
        AccountId {
            namespace: "shop".to_owned(),
            uid: n.to_string(),
        }
    }

    #[test]
    fn an_account_is_checked_at_its_first_use_and_then_while_it_is_in_use() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut accounts = Accounts::default();
        assert_eq!(accounts.take_due(at(0)), (vec![], at(30)));

        accounts.used(&id(1), at(1));
        assert_eq!(accounts.wait_until(&id(1), at(1)), Some(at(3)));
        assert_eq!(accounts.take_due(at(1)).0, [id(1)]);
        accounts.checked(&id(1), AccountState::Valid);
        assert_eq!(accounts.wait_until(&id(1), at(1)), None);
        assert_eq!(accounts.take_due(at(29)).0, []);
        assert_eq!(accounts.take_due(at(30)), (vec![id(1)], at(60)));

        assert!(accounts.checked(&id(1), AccountState::Deleted));
        assert_eq!(accounts.take_due(at(900)).0, []);
        assert_eq!(accounts.used(&id(1), at(901)), AccountState::Deleted);
    }

    #[test]
    fn nobody_waits_without_an_operator_and_memory_is_bounded() {
        let start = Instant::now();
        let mut accounts = Accounts::default();
        for n in 0..=ACCOUNTS_MAX {
            let now = start + Duration::from_millis(n as u64);
            accounts.used(&id(n), now);
            assert_eq!(accounts.wait_until(&id(n), now), None);
        }
        assert!(accounts.known.len() < ACCOUNTS_MAX);
    }
}
