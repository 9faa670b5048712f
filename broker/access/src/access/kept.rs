//! The decisions of the API server in the form that outlasts a restart.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_crds::access::Verb;
use serde::{Deserialize, Serialize};

use super::{Access, Moment, lock};
use crate::accounts::{AccountId, AccountState};
use crate::decisions::Question;
use crate::principal::{PRINCIPALS_MAX, Subject};
use crate::protected::Resource;

/// Upper bound for kept rights, which take about 300 bytes each. The latest confirmations count.
/// A device needs two, `publish` and `consume`.
const RIGHTS_MAX: usize = 2 * PRINCIPALS_MAX;

/// Granted rights and deleted ServiceAccounts. Refusals are not kept: a missing decision grants
/// nothing either.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeptDecisions {
    rights: Vec<KeptRight>,
    deleted_accounts: Vec<AccountId>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeptRight {
    user: String,
    groups: Vec<String>,
    verb: Verb,
    resource: Resource,
    namespace: String,
    name: Option<String>,
    /// Time of the last confirmation, in seconds since 1970.
    confirmed_at: u64,
}

impl KeptDecisions {
    /// True if at least one right is kept.
    #[must_use]
    pub fn has_rights(&self) -> bool {
        !self.rights.is_empty()
    }

    /// Number of kept rights.
    #[must_use]
    pub fn right_count(&self) -> usize {
        self.rights.len()
    }
}

impl KeptRight {
    fn new(question: Question, confirmed: Instant, now: Moment) -> Self {
        // Both directions round towards the past.
        let confirmed_at = match confirmed.checked_duration_since(now.clock) {
            Some(later) => now.wall.saturating_add(later.as_secs()),
            None => now
                .wall
                .saturating_sub((now.clock - confirmed).as_secs() + 1),
        };
        Self {
            user: question.subject.user.clone(),
            groups: question.subject.groups.clone(),
            verb: question.verb,
            resource: question.resource,
            namespace: question.namespace,
            name: question.name,
            confirmed_at,
        }
    }

    fn question(&self) -> Question {
        let (user, groups) = (self.user.clone(), self.groups.clone());
        Question {
            subject: Arc::new(Subject { user, groups }),
            verb: self.verb,
            resource: self.resource,
            namespace: self.namespace.clone(),
            name: self.name.clone(),
        }
    }
}

impl Access {
    /// The decisions to keep, in a fixed order. `now` only relates the two clocks, and may be past.
    #[must_use]
    pub fn kept_decisions(&self, now: Moment) -> KeptDecisions {
        let granted: Vec<(Question, Instant)> = {
            let decisions = lock(&self.0.decisions);
            let mut granted: Vec<_> = decisions.granted().collect();
            if granted.len() > RIGHTS_MAX {
                granted.select_nth_unstable_by_key(RIGHTS_MAX, |(_, at)| Reverse(*at));
            }
            let latest = granted.into_iter().take(RIGHTS_MAX);
            latest.map(|(it, at)| (it.clone(), at)).collect()
        };
        let rights = granted.into_iter();
        let mut kept = KeptDecisions {
            rights: rights.map(|(it, at)| KeptRight::new(it, at, now)).collect(),
            deleted_accounts: lock(&self.0.accounts).deleted().cloned().collect(),
        };
        kept.rights.sort_unstable();
        kept.deleted_accounts.sort_unstable();
        kept
    }

    /// Refuses the tokens of the ServiceAccounts that were deleted before a restart.
    pub fn restore_deleted_accounts(&self, kept: &KeptDecisions, now: Moment) {
        let mut accounts = lock(&self.0.accounts);
        for id in &kept.deleted_accounts {
            accounts.used(id, now.clock);
            accounts.checked(id, AccountState::Deleted);
        }
    }

    /// Takes over the rights from before a restart, and returns their number. The age of one that
    /// was confirmed in the future is unknown, so it is left out.
    pub fn restore_rights(&self, kept: &KeptDecisions, now: Moment) -> usize {
        let limit = self.policy().fail_static_for;
        let restored = kept.rights.iter().filter(|right| {
            let age = now.wall.checked_sub(right.confirmed_at);
            let age = age.map(Duration::from_secs).filter(|age| *age < limit);
            age.is_some_and(|age| {
                // Locked for each right, so that clients need not wait for all of them.
                let question = right.question();
                lock(&self.0.decisions).restore(question, age, now.clock)
            })
        });
        restored.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A full fleet would take seconds in a debug build.
    const DEVICES: usize = 12_000;

    #[test]
    fn every_device_of_a_fleet_keeps_both_its_rights() {
        let now = Moment::now();
        let access = Access::open([7; 32], now.clock);
        for n in 0..DEVICES {
            let (user, groups) = (format!("tls:device-{n}"), Vec::new());
            let subject = Arc::new(Subject { user, groups });
            for verb in [Verb::Publish, Verb::Consume] {
                let question = Question {
                    subject: Arc::clone(&subject),
                    verb,
                    resource: Resource::Topics,
                    namespace: "fleet".to_owned(),
                    name: None,
                };
                access.decide(question, true, now);
            }
        }
        assert_eq!(access.kept_decisions(now).right_count(), 2 * DEVICES);
    }
}
