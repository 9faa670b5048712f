//! Asks the operator whether the ServiceAccounts of tokens still exist.

use std::time::{Duration, Instant};

use tokio::time::{sleep_until, timeout_at};

use super::{Access, lock};
use crate::accounts::{AccountId, AccountState};
use crate::principal::Principal;

/// The operator's answer about some ServiceAccounts.
#[derive(Debug, Default)]
pub struct CheckedAccounts {
    /// Accounts whose tokens count.
    pub valid: Vec<AccountId>,
    /// Accounts that do not exist any more.
    pub deleted: Vec<AccountId>,
}

impl Access {
    /// Notes the use of an account. Returns true if the operator has reported it as deleted.
    pub(super) fn is_deleted(&self, id: &AccountId, now: Instant) -> bool {
        let state = lock(&self.0.accounts).used(id, now);
        if matches!(state, AccountState::New(_)) {
            self.0.account_used.notify_one();
        }
        state == AccountState::Deleted
    }

    /// Waits up to two seconds for the first check of a principal's ServiceAccount. Returns true if
    /// it has waited, so that [`Access::is_over`] has to be called again.
    pub async fn first_check(&self, principal: &Principal) -> bool {
        let Some(id) = &principal.account else {
            return false;
        };
        let mut has_waited = false;
        loop {
            let checked = self.0.accounts_checked.notified();
            let Some(until) = lock(&self.0.accounts).wait_until(id, Instant::now()) else {
                return has_waited;
            };
            has_waited = true;
            if timeout_at(until.into(), checked).await.is_err() {
                return true;
            }
        }
    }

    /// Notes the operator's answer. Open streams of deleted accounts end.
    pub fn note_accounts(&self, checked: &CheckedAccounts) {
        let mut is_withdrawn = false;
        let mut accounts = lock(&self.0.accounts);
        for id in &checked.valid {
            accounts.checked(id, AccountState::Valid);
        }
        for id in &checked.deleted {
            is_withdrawn |= accounts.checked(id, AccountState::Deleted);
        }
        drop(accounts);
        self.0.accounts_checked.notify_waiters();
        if is_withdrawn {
            self.0.changes.send_modify(|changes| *changes += 1);
        }
    }

    /// The accounts that the operator has to check next. Waits for up to `wait` while there are
    /// none.
    pub async fn accounts_to_check(&self, wait: Duration) -> Vec<AccountId> {
        let until = Instant::now() + wait;
        loop {
            let (due, again_at) = lock(&self.0.accounts).take_due(Instant::now());
            if !due.is_empty() || Instant::now() >= until {
                return due;
            }
            tokio::select! {
                () = self.0.account_used.notified() => {}
                () = sleep_until(until.min(again_at).into()) => {}
            }
        }
    }
}
