//! Remembers the figures that each cluster reported last, and chooses the resources whose status is
//! updated.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use millrace_crds::SharedSubscriptionsStatus;

use super::door::Door;
use super::findings::Findings;
use super::rounded::Figures;
use super::shared;
use super::worth::write_reason;
use crate::names::ClusterKey;
use crate::topology::declared::ResourceKind;

/// The last figures of one queue or topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    /// The findings as the cluster reported them, unless it was in doubt for the first time.
    pub(crate) findings: Findings,
    /// Whether the cluster could not tell.
    is_doubtful: bool,
    /// Whether these figures are to be written to status.
    pub(crate) is_due: bool,
}

/// The last figures of all clusters.
#[derive(Default)]
pub(crate) struct Samples {
    by_cluster: Mutex<BTreeMap<ClusterKey, Sampled>>,
}

#[derive(Default)]
struct Sampled {
    door: Option<Door>,
    looked: Option<Instant>,
    objects: BTreeMap<String, Sample>,
    /// Address of the last resource that was chosen for a write; the next choice continues after
    /// it.
    turn: String,
    /// The last backlog of shared subscriptions.
    shared: Option<SharedSubscriptionsStatus>,
    /// Whether `shared` is to be written to status.
    is_shared_due: bool,
}

impl Samples {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ClusterKey, Sampled>> {
        self.by_cluster
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The last figures of the queue or topic at `address`.
    pub(crate) fn of(&self, key: &ClusterKey, address: &str) -> Option<Sample> {
        self.lock().get(key)?.objects.get(address).cloned()
    }

    /// Remembers a broker that has answered. Returns true if it is the first one known of this
    /// cluster.
    pub(crate) fn open(&self, key: &ClusterKey, door: Door) -> bool {
        let mut samples = self.lock();
        let sampled = samples.entry(key.clone()).or_default();
        sampled.door.replace(door).is_none()
    }

    /// The broker to ask; `None` if none has answered yet.
    pub(crate) fn door(&self, key: &ClusterKey) -> Option<Door> {
        self.lock().get(key)?.door.clone()
    }

    /// How long to wait before a cluster is asked again; `None` if that is allowed now.
    pub(crate) fn too_early(
        &self,
        key: &ClusterKey,
        now: Instant,
        every: Duration,
    ) -> Option<Duration> {
        let looked = self.lock().get(key)?.looked?;
        let since = now.saturating_duration_since(looked);
        every.checked_sub(since).filter(|left| !left.is_zero())
    }

    /// Records queues or topics that a cluster has just created, and that are therefore empty.
    pub(crate) fn made(&self, key: &ClusterKey, objects: impl Iterator<Item = (String, Findings)>) {
        let mut samples = self.lock();
        let sampled = samples.entry(key.clone()).or_default();
        let sample = |findings| Sample {
            findings,
            is_doubtful: false,
            is_due: false,
        };
        let objects = objects.map(|(address, findings)| (address, sample(findings)));
        sampled.objects.extend(objects);
    }

    /// Unknown findings for all objects of a cluster, for a look that has got no answer.
    pub(crate) fn unanswered(&self, key: &ClusterKey) -> BTreeMap<String, Findings> {
        let samples = self.lock();
        let objects = samples.get(key).into_iter().flat_map(|it| &it.objects);
        let unknown = objects.map(|(address, sample)| {
            let kind = match sample.findings.figures {
                Figures::Backlog(_) => ResourceKind::Queue,
                Figures::Content(_) => ResourceKind::Topic,
            };
            (address.clone(), Findings::unknown(kind))
        });
        unknown.collect()
    }

    /// Stores the findings that a cluster reports now, and returns the addresses whose status is to
    /// be written. `shown` returns the findings in a status, `allow` the number of writes that are
    /// granted. Changes of severity come first, and then the resources that got no write before.
    pub(crate) fn look(
        &self,
        key: &ClusterKey,
        now: Instant,
        said: BTreeMap<String, Findings>,
        shown: impl Fn(&str) -> Option<Findings>,
        allow: impl FnOnce(usize) -> usize,
    ) -> Vec<String> {
        let mut samples = self.lock();
        let sampled = samples.entry(key.clone()).or_default();
        let (mut objects, mut worth) = (BTreeMap::<String, Sample>::new(), Vec::new());
        for (address, mut findings) in said {
            let (before, is_doubtful) = (sampled.objects.get(&address), findings.is_doubtful());
            if let Some(shown) = shown(&address) {
                // A doubt counts at the second look, so that an election changes no status.
                if is_doubtful && !before.is_some_and(|it| it.is_doubtful) {
                    findings = findings.or_earlier(shown.clone());
                }
                let before = before.map(|sample| &sample.findings);
                if let Some(reason) = write_reason(&shown, before, &findings) {
                    worth.push((reason, address <= sampled.turn, address.clone()));
                }
            }
            let sample = Sample {
                findings,
                is_doubtful,
                is_due: false,
            };
            objects.insert(address, sample);
        }
        worth.sort_unstable();
        worth.truncate(allow(worth.len()));
        let due: Vec<String> = worth.into_iter().map(|(_, _, address)| address).collect();
        if let Some(last) = due.last() {
            sampled.turn.clone_from(last);
        }
        for address in &due {
            objects
                .entry(address.clone())
                .and_modify(|it| it.is_due = true);
        }
        (sampled.looked, sampled.objects) = (Some(now), objects);
        due
    }

    /// Stores the backlog of shared subscriptions that a cluster reports now, and returns whether
    /// it is to replace `shown`. `allow` returns whether a write is granted.
    pub(crate) fn look_at_shared(
        &self,
        key: &ClusterKey,
        said: Option<SharedSubscriptionsStatus>,
        shown: Option<&SharedSubscriptionsStatus>,
        allow: impl FnOnce() -> bool,
    ) -> bool {
        let mut samples = self.lock();
        let sampled = samples.entry(key.clone()).or_default();
        let before = sampled.shared.as_ref();
        let is_worth = |now| shared::is_worth(shown, before, now);
        let is_due = said.as_ref().is_some_and(is_worth) && allow();
        (sampled.shared, sampled.is_shared_due) = (said, is_due);
        is_due
    }

    /// The backlog of shared subscriptions, if it is to be written to status.
    pub(super) fn due_shared(&self, key: &ClusterKey) -> Option<SharedSubscriptionsStatus> {
        let samples = self.lock();
        let sampled = samples.get(key).filter(|it| it.is_shared_due)?;
        sampled.shared.clone()
    }

    /// Removes the figures of a cluster that is gone or does not report any more.
    pub(crate) fn forget(&self, key: &ClusterKey) {
        self.lock().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::verdict::Kind;

    use super::*;
    use crate::figures::named;

    fn said(addresses: &[&str]) -> BTreeMap<String, Findings> {
        let nothing = || Findings::nothing(ResourceKind::Queue);
        let said = addresses.iter().map(|it| ((*it).to_owned(), nothing()));
        said.collect()
    }

    #[test]
    fn who_has_to_wait_for_a_write_comes_first_the_next_time() {
        let samples = Samples::default();
        let key = ClusterKey::new("shop", "main");
        let unknown = |_: &str| Some(Findings::unknown(ResourceKind::Queue));
        let look = |allowed: usize| {
            let said = said(&["a", "b", "c"]);
            samples.look(&key, Instant::now(), said, unknown, |wanted| {
                wanted.min(allowed)
            })
        };

        assert_eq!(look(2), ["a", "b"]);
        assert!(samples.of(&key, "a").unwrap().is_due);
        assert!(!samples.of(&key, "c").unwrap().is_due);
        assert_eq!(look(2), ["c", "a"]);
        assert_eq!(look(0), [""; 0]);
        assert_eq!(look(9), ["b", "c", "a"]);
    }

    #[test]
    fn a_missing_leader_is_written_at_the_second_look_and_before_mere_figures() {
        let samples = Samples::default();
        let key = ClusterKey::new("shop", "main");
        let (idle, unknown) = (Findings::nothing, Findings::unknown);
        let look = || {
            let mut said = said(&["a", "b"]);
            let mut leaderless = unknown(ResourceKind::Queue);
            leaderless.verdict = named(Kind::NoLeader);
            said.insert("b".to_owned(), leaderless);
            let shown = |address: &str| {
                let mut shown = idle(ResourceKind::Queue);
                if address == "a" {
                    shown.figures = unknown(ResourceKind::Queue).figures;
                }
                Some(shown)
            };
            samples.look(&key, Instant::now(), said, shown, |wanted| wanted)
        };

        assert_eq!(look(), ["a"]);
        let kept = samples.of(&key, "b").unwrap().findings;
        assert_eq!(kept, idle(ResourceKind::Queue));
        assert_eq!(look(), ["b", "a"]);
        let written = samples.of(&key, "b").unwrap().findings;
        assert!(written.figures.is_unknown());
        assert_eq!(written.verdict.name, "NoLeader");
        assert!(samples.unanswered(&key)["a"].is_doubtful());
    }

    #[test]
    fn a_shared_backlog_is_due_only_if_it_is_known_new_and_granted() {
        let samples = Samples::default();
        let key = ClusterKey::new("shop", "main");
        let empty = shared::backlog(&[]);

        assert!(!samples.look_at_shared(&key, empty.clone(), None, || false));
        assert_eq!(samples.due_shared(&key), None);
        assert!(samples.look_at_shared(&key, empty.clone(), None, || true));
        assert_eq!(samples.due_shared(&key), empty);
        assert!(!samples.look_at_shared(&key, empty.clone(), empty.as_ref(), || true));
        assert!(!samples.look_at_shared(&key, None, empty.as_ref(), || true));
        assert_eq!(samples.due_shared(&key), None);
    }

    #[test]
    fn what_has_no_resource_is_not_written() {
        let samples = Samples::default();
        let key = ClusterKey::new("shop", "main");

        let due = samples.look(
            &key,
            Instant::now(),
            said(&["a"]),
            |_| None,
            |wanted| wanted,
        );

        assert_eq!(due, [""; 0]);
    }
}
