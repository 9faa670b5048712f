//! Decides when the brokers may remove queues and topics whose resources were deleted: after a
//! pause in the deletions, and only with a user's confirmation if there are many. An open
//! confirmation holds back only the namespaces that it is about. Keeps its records in memory, by
//! cluster: after a restart, the operator waits anew.
//!
//! Does not check whether a resource was really deleted; `removal` does.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::declared::resource_of;
use super::delta::Candidate;
use crate::hash;
use crate::names::ClusterKey;

/// Length of the pause without another deletion. Tools such as `kubectl apply --prune` delete one
/// resource after the other, and deletions that belong together must be judged together.
const LULL: Duration = Duration::from_secs(3);
/// Upper bound of the wait if deletions never pause: the brokers should follow within a minute.
const LULL_WAIT_MAX: Duration = Duration::from_secs(15);
/// How long a resource must be missing if the operator may not read CustomResourceDefinitions. If
/// the definition is being deleted, it is gone by then, and listing its resources fails.
const ABSENCE_MIN: Duration = Duration::from_secs(15);
/// Deletions within this time count as one event.
const AT_ONCE: Duration = Duration::from_secs(60);
/// Fewer deletions than this never need a confirmation, so that users can clear a small namespace.
const MANY: usize = 10;
/// Up to this percentage of all queues and topics can be deleted without a confirmation.
const SHARE_PERCENT: usize = 10;

/// Too many queues and topics were deleted to remove them without a confirmation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Many {
    /// Number of deleted queues and topics.
    pub gone: usize,
    /// Number of queues and topics that the brokers serve.
    pub of: usize,
    /// Value of the annotation that confirms the deletion.
    pub word: String,
}

/// Which deletions the brokers may follow.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Judged {
    pub(crate) gone: Vec<Candidate>,
    /// The other deletions, which wait for a confirmation.
    pub(crate) many: Option<Many>,
}

/// The recent deletions of all clusters.
#[derive(Debug)]
pub(crate) struct Departures {
    lull: Duration,
    by_cluster: Mutex<HashMap<ClusterKey, Ledger>>,
}

/// The recent deletions of one cluster.
#[derive(Debug, Default)]
struct Ledger {
    /// When each resource was first found missing.
    absent: HashMap<Candidate, Instant>,
    /// When the brokers were allowed to remove each object without a confirmation.
    let_go: HashMap<Candidate, Instant>,
    /// The deletions for which the operator has asked a user to confirm.
    asked: Option<OpenConfirmation>,
    /// When the next reconciliation has to follow.
    due: Option<Instant>,
}

#[derive(Debug)]
struct OpenConfirmation {
    about: HashSet<Candidate>,
    word: String,
}

impl Default for Departures {
    fn default() -> Self {
        Self::after(LULL)
    }
}

impl Departures {
    /// Uses a pause of another length, for tests.
    pub(crate) fn after(lull: Duration) -> Self {
        Self {
            lull,
            by_cluster: Mutex::default(),
        }
    }

    fn ledgers(&self) -> MutexGuard<'_, HashMap<ClusterKey, Ledger>> {
        self.by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the list of missing resources, and returns whether the deletions have paused for
    /// long enough.
    pub(crate) fn is_lull(&self, key: &ClusterKey, gone: &[Candidate], now: Instant) -> bool {
        let mut ledgers = self.ledgers();
        let ledger = ledgers.entry(key.clone()).or_default();
        ledger.note(gone, now);
        let since = ledger.absent.values();
        let (Some(first), Some(last)) = (since.clone().min(), since.max()) else {
            return true;
        };
        let over = (*last + self.lull).min(*first + LULL_WAIT_MAX);
        ledger.due = (now < over).then_some(over);
        now >= over
    }

    /// Returns the resources that have been missing for [`ABSENCE_MIN`], for an operator that may
    /// not read CustomResourceDefinitions.
    pub(crate) fn long(
        &self,
        key: &ClusterKey,
        gone: &[Candidate],
        now: Instant,
    ) -> Vec<Candidate> {
        let mut ledgers = self.ledgers();
        let ledger = ledgers.entry(key.clone()).or_default();
        ledger.note(gone, now);
        let over = |gone: &&Candidate| ledger.absent.get(*gone).map(|since| *since + ABSENCE_MIN);
        let (long, short): (Vec<&Candidate>, Vec<_>) = gone
            .iter()
            .partition(|gone| over(gone).is_some_and(|over| over <= now));
        ledger.due = short.iter().filter_map(over).min();
        long.into_iter().cloned().collect()
    }

    /// Decides whether the brokers may remove objects whose resources were certainly deleted.
    /// `held` is the number of objects that they serve. `word` is the value of the annotation that
    /// confirms a deletion; it applies only to the deletions that the operator asked about.
    pub(crate) fn judge(
        &self,
        key: &ClusterKey,
        gone: Vec<Candidate>,
        held: usize,
        word: Option<&str>,
        now: Instant,
    ) -> Judged {
        let mut ledgers = self.ledgers();
        let ledger = ledgers.entry(key.clone()).or_default();
        ledger.judge(gone, held, word, now)
    }

    /// Time until the next reconciliation has to follow; `None` if no deletion is pending. A time
    /// that has come counts once: the next reconciliation may find no deletion to judge, or no
    /// broker to ask.
    pub(crate) fn due(&self, key: &ClusterKey, now: Instant) -> Option<Duration> {
        let mut ledgers = self.ledgers();
        let ledger = ledgers.get_mut(key)?;
        let due = ledger.due?;
        ledger.due = (now < due).then_some(due);
        Some(due.saturating_duration_since(now))
    }

    /// Removes the records of a cluster.
    pub(crate) fn forget(&self, key: &ClusterKey) {
        self.ledgers().remove(key);
    }
}

impl Ledger {
    fn note(&mut self, gone: &[Candidate], now: Instant) {
        let before = std::mem::take(&mut self.absent);
        let since = |gone: &Candidate| before.get(gone).copied().unwrap_or(now);
        self.absent = gone
            .iter()
            .map(|gone| (gone.clone(), since(gone)))
            .collect();
    }

    fn judge(
        &mut self,
        gone: Vec<Candidate>,
        held: usize,
        word: Option<&str>,
        now: Instant,
    ) -> Judged {
        self.due = None;
        if let Some(asked) = &self.asked {
            let (meant, rest): (Vec<_>, Vec<_>) = gone
                .iter()
                .cloned()
                .partition(|gone| asked.about.contains(gone));
            if meant.is_empty() {
                self.asked = None;
            } else if word == Some(asked.word.as_str()) {
                // The other deletions are judged by the next reconciliation, which follows at once.
                self.due = (!rest.is_empty()).then_some(now);
                return Judged {
                    gone: meant,
                    many: None,
                };
            }
        }
        for still in &gone {
            self.let_go.remove(still);
        }
        self.let_go
            .retain(|_, at| now.saturating_duration_since(*at) < AT_ONCE);
        let is_many = |count: usize| {
            let (all, of) = (count + self.let_go.len(), held + self.let_go.len());
            all >= MANY && all * 100 > of * SHARE_PERCENT
        };
        let (kept, mut gone) = self.split(gone, held, is_many);
        self.let_go
            .extend(gone.iter().map(|gone| (gone.clone(), now)));
        if kept.is_empty() {
            self.asked = None;
            return Judged { gone, many: None };
        }
        let asked = self
            .asked
            .get_or_insert_with(|| OpenConfirmation::about(&kept));
        if word == Some(asked.word.as_str()) {
            gone.extend(kept);
            return Judged { gone, many: None };
        }
        let many = Some(Many {
            gone: kept.len(),
            of: held,
            word: asked.word.clone(),
        });
        Judged { gone, many }
    }

    /// Returns the deletions that need a confirmation, and the others. Namespaces that have many
    /// deletions of their own, or that were asked about, are set aside; the rest counts together.
    fn split(
        &self,
        gone: Vec<Candidate>,
        held: usize,
        is_many: impl Fn(usize) -> bool,
    ) -> (Vec<Candidate>, Vec<Candidate>) {
        if !is_many(gone.len()) {
            return (Vec::new(), gone);
        }
        let mut counts: HashMap<&str, usize> = HashMap::new();
        for gone in &gone {
            *counts.entry(namespace(gone)).or_default() += 1;
        }
        counts.retain(|_, count| *count >= MANY && *count * 100 > held * SHARE_PERCENT);
        let asked = self.asked.iter().flat_map(|asked| &asked.about);
        let aside: HashSet<&str> = asked.map(namespace).chain(counts.into_keys()).collect();
        let all = gone.iter().cloned();
        let (kept, rest): (Vec<_>, Vec<_>) = all.partition(|it| aside.contains(namespace(it)));
        match is_many(rest.len()) {
            true => (gone, Vec::new()),
            false => (kept, rest),
        }
    }
}

fn namespace(gone: &Candidate) -> &str {
    resource_of(&gone.address).map_or("", |home| home.namespace)
}

impl OpenConfirmation {
    /// The value depends only on the deleted resources. So a confirmation is still valid after a
    /// restart of the operator, and never applies to other resources.
    fn about(gone: &[Candidate]) -> Self {
        let mut uids: Vec<&str> = gone.iter().map(|gone| gone.uid.as_str()).collect();
        uids.sort_unstable();
        Self {
            about: gone.iter().cloned().collect(),
            word: hash::of_json(&uids),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gone(names: std::ops::Range<usize>) -> Vec<Candidate> {
        let candidate = |n| Candidate {
            address: format!("queue/a/{n}"),
            uid: format!("u{n}"),
        };
        names.map(candidate).collect()
    }

    impl Judged {
        fn all(self) -> Result<Vec<Candidate>, Many> {
            self.many.map_or(Ok(self.gone), Err)
        }
    }

    #[test]
    fn a_deleted_namespace_holds_back_no_other_but_a_deletion_across_many_is_held() {
        let of = |namespace: &str, count| {
            let candidate = |n| Candidate {
                address: format!("queue/{namespace}/{n}"),
                uid: format!("{namespace}{n}"),
            };
            (0..count).map(candidate).collect::<Vec<_>>()
        };
        let (departures, start) = (Departures::default(), Instant::now());
        let judge = |parts: &[Vec<Candidate>], after| {
            let judged = departures.judge(&key(), parts.concat(), 60, None, start + seconds(after));
            (judged.gone, judged.many.map(|many| (many.gone, many.word)))
        };

        let (gone, asked) = judge(&[of("a", 20), of("b", 2)], 0);
        assert_eq!((gone, asked.as_ref().unwrap().0), (of("b", 2), 20));
        assert_eq!(judge(&[of("a", 20), of("c", 1)], 100), (of("c", 1), asked));
        let (gone, asked) = judge(&[of("a", 20), of("b", 6), of("c", 6)], 200);
        assert_eq!((gone.len(), asked.unwrap().0), (0, 32));
    }

    fn key() -> ClusterKey {
        ClusterKey::new("a", "c")
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn nothing_goes_while_more_goes_but_not_for_ever() {
        let departures = Departures::default();
        let start = Instant::now();
        let look =
            |count, after: Duration| departures.is_lull(&key(), &gone(0..count), start + after);

        assert!(!look(1, seconds(0)));
        assert_eq!(departures.due(&key(), start), Some(LULL));
        assert!(!look(2, seconds(2)));
        assert!(!look(2, seconds(4)));
        assert!(look(2, seconds(5)));
        assert_eq!(departures.due(&key(), start + seconds(5)), None);

        // One resource is deleted each second.
        let other = ClusterKey::new("a", "busy");
        let look = |second: usize| {
            let now = start + seconds(second as u64);
            departures.is_lull(&other, &gone(0..second + 1), now)
        };
        assert_eq!((0..20).find(|second| look(*second)), Some(15));
    }

    #[test]
    fn a_queue_that_is_made_again_during_the_pause_causes_one_more_reconciliation() {
        let (departures, start) = (Departures::default(), Instant::now());
        assert!(!departures.is_lull(&key(), &gone(0..1), start));
        assert!(departures.is_lull(&key(), &[], start + seconds(1)));

        let due = |after| departures.due(&key(), start + seconds(after));

        assert_eq!(due(1), Some(seconds(2)));
        assert_eq!(due(3), Some(Duration::ZERO));
        assert_eq!(due(3), None);
    }

    #[test]
    fn without_the_right_to_see_definitions_an_absence_has_to_last() {
        let departures = Departures::default();
        let start = Instant::now();
        let later = start + ABSENCE_MIN;

        assert_eq!(departures.long(&key(), &gone(0..2), start), []);
        assert_eq!(departures.due(&key(), start), Some(ABSENCE_MIN));
        // The second resource returned in the meantime and was deleted again.
        assert_eq!(departures.long(&key(), &gone(0..1), start), []);
        assert_eq!(departures.long(&key(), &gone(0..2), later), gone(0..1));
        assert_eq!(departures.due(&key(), later), Some(ABSENCE_MIN));
    }

    #[test]
    fn more_than_a_tenth_and_at_least_ten_need_a_word() {
        for (count, held, goes) in [
            (9, 9, true),
            (10, 10, false),
            (10, 100, true),
            (11, 100, false),
            (1_000, 10_000, true),
            (1_001, 10_000, false),
        ] {
            let departures = Departures::default();

            let judged = departures
                .judge(&key(), gone(0..count), held, None, Instant::now())
                .all();

            assert_eq!(judged.is_ok(), goes, "{count} of {held}");
        }
    }

    #[test]
    fn what_goes_bit_by_bit_within_a_minute_went_at_once() {
        let departures = Departures::default();
        let start = Instant::now();
        let judge = |names, held, after: Duration| {
            let judged = departures.judge(&key(), gone(names), held, None, start + after);
            judged.all().map(|gone| gone.len())
        };

        assert_eq!(judge(0..6, 60, seconds(0)), Ok(6));
        // The brokers have not removed them yet: the same resources are not counted twice.
        assert_eq!(judge(0..6, 60, seconds(1)), Ok(6));
        assert!(judge(6..12, 54, seconds(20)).is_err());
        assert_eq!(judge(6..12, 54, seconds(70)), Ok(6));
    }

    #[test]
    fn a_word_is_for_what_was_asked_about() {
        let departures = Departures::default();
        let now = Instant::now();
        let judge = |names, held, word: Option<&str>| {
            departures.judge(&key(), gone(names), held, word, now).all()
        };

        let asked = judge(0..20, 40, None).unwrap_err();
        assert_eq!((asked.gone, asked.of), (20, 40));
        // Further deletions do not change the value that confirms the first ones.
        let word = judge(0..25, 40, None).unwrap_err().word;
        assert_eq!(word, asked.word);
        assert!(judge(0..25, 40, Some("another word")).is_err());
        assert_eq!(judge(0..25, 40, Some(&word)), Ok(gone(0..20)));
        assert_eq!(departures.due(&key(), now), Some(Duration::ZERO));
        assert_eq!(judge(20..25, 20, Some(&word)), Ok(gone(20..25)));
        // The confirmation does not apply to later deletions.
        assert!(judge(25..36, 15, Some(&word)).is_err());

        // The confirmation is still valid after a restart of the operator.
        let another = Departures::default();
        let judged = another.judge(&key(), gone(0..20), 40, Some(&word), now);
        assert_eq!(judged.all(), Ok(gone(0..20)));
    }
}
