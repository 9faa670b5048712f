//! The confirmed messages that a queue or exchange has dropped, by cause. What somebody has asked
//! for is no loss: a purge, a cancellation, or the rejection by a consumer. Pure.

use std::collections::BTreeMap;

use millrace_node::Counted;
use millrace_proto::v1;
use millrace_types::Wall;

use super::elsewhere::ReportedLosses;
use super::observation::{ObjectRole, Observation, SampleTime};
use super::unrouted::RouteHistory;
use super::words::{counted, number};

/// The name of each cause in the protocol and in metrics, and its words.
const CAUSES: [(&str, &str); 7] = [
    ("overflow", "made way for newer ones in the full queue"),
    ("expired", "expired unread"),
    (
        "max_deliveries",
        "failed too often and had no dead-letter queue",
    ),
    ("dead_letter_unroutable", "found no route as dead letters"),
    ("unroutable", "matched no binding"),
    (
        "inbox_full",
        "did not fit into the inbox of an MQTT session",
    ),
    ("inbox_expired", "expired in the inbox of an MQTT session"),
];

/// The losses of one object with less than an hour between them.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentLosses {
    /// In the order of [`CAUSES`].
    messages: [u64; CAUSES.len()],
    pub(super) last: Option<Wall>,
    /// Dropped messages whose rejection may only be counted in the next sample.
    unexplained: u64,
    routes: Option<Box<RouteHistory>>,
}

impl RecentLosses {
    pub(super) fn add(&mut self, seen: &Observation, time: &SampleTime) {
        let (now, timing, counts) = (time.now, time.timing, &seen.counts);
        if seen.is_standby || seen.is_disabled(v1::verdict::Kind::Dropping) {
            *self = Self::default();
            return;
        }
        if let Some(earlier) = &seen.earlier_losses {
            self.last = Some(Wall::from_millis(earlier.last_ms));
            self.messages = std::array::from_fn(|at| *earlier.messages.get(at).unwrap_or(&0));
        }
        if !timing.is_within(timing.missed, self.last, now) {
            (self.messages, self.last) = Default::default();
        }
        let [displaced, expired, dropped] = seen.dropped;
        let (failed, strayed) = match seen.drops_dead {
            true => (self.not_rejected(dropped, counts[Counted::Rejected]), 0),
            false => (0, dropped),
        };
        let unrouted = match seen.role {
            ObjectRole::Topic => self.routes.get_or_insert_default().add(seen, time),
            _ => 0,
        };
        let (full, stale) = (counts[Counted::InboxFull], counts[Counted::InboxExpired]);
        let lost = [displaced, expired, failed, strayed, unrouted, full, stale];
        for (sum, lost) in self.messages.iter_mut().zip(lost).filter(|it| it.1 > 0) {
            (*sum, self.last) = (sum.saturating_add(lost), Some(now));
        }
    }

    pub(super) fn reported(&self) -> Option<ReportedLosses> {
        self.last.map(|last| ReportedLosses {
            messages: self.messages.to_vec(),
            last_ms: last.as_millis(),
        })
    }

    pub(super) fn wire(&self) -> Vec<v1::Loss> {
        let some = CAUSES.into_iter().zip(self.messages).filter(|it| it.1 > 0);
        some.map(|((cause, _), messages)| v1::Loss {
            cause: cause.to_owned(),
            messages,
        })
        .collect()
    }

    /// A sample takes the events a moment before it reads the totals, so the result is one late.
    const fn not_rejected(&mut self, dropped: u64, rejected: u64) -> u64 {
        let before = self.unexplained;
        self.unexplained = dropped.saturating_sub(rejected.saturating_sub(before));
        before.saturating_sub(rejected)
    }
}

pub(super) fn sentence(losses: &[v1::Loss]) -> String {
    let part = |loss: &v1::Loss| {
        let known = CAUSES.iter().find(|it| it.0 == loss.cause);
        format!(
            "{} {}",
            number(loss.messages),
            known.map_or("for another cause", |it| it.1)
        )
    };
    let all = counted(
        losses.iter().map(|it| it.messages).sum(),
        ["message", "messages"],
    );
    let parts: Vec<String> = losses.iter().map(part).collect();
    format!("It has dropped {all}: {}.", parts.join(", "))
}

/// Notes the totals of an object, and returns by how much they have grown. Totals of 0 have no
/// entry.
pub(super) fn increase<K: Ord, const N: usize>(
    known: &mut BTreeMap<K, [u64; N]>,
    key: K,
    totals: [u64; N],
) -> [u64; N] {
    let before = match totals == [0; N] {
        true => known.remove(&key),
        false => known.insert(key, totals),
    };
    let before = before.unwrap_or([0; N]);
    std::array::from_fn(|at| totals[at].saturating_sub(before[at]))
}
