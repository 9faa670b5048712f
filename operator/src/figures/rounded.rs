//! Rounds figures for status, so that they rarely change. Pure.

use k8s_openapi::jiff::Timestamp;
use millrace_crds::{QueueBacklog, TopicContent};
use millrace_proto::v1::summary::Stats;
use millrace_proto::v1::{QueueStats, Summary, TopicStats};
use serde::Serialize;

use super::lags::{GroupLags, TopicLag};
use crate::topology::declared::ResourceKind;

/// Steps to which ages are rounded down, in seconds, with their names: users of `kubectl get` need
/// only the order of magnitude.
const AGES: [(i64, &str); 8] = [
    (0, "0s"),
    (60, "1m"),
    (600, "10m"),
    (3_600, "1h"),
    (21_600, "6h"),
    (86_400, "24h"),
    (604_800, "168h"),
    (2_592_000, "720h"),
];
/// Shown instead of an age if a queue has no message.
const NO_AGE: &str = "none";

/// The figures in the status of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Figures {
    /// Figures of a Queue.
    Backlog(QueueBacklog),
    /// Figures of a Topic.
    Content(TopicContent),
}

impl Figures {
    /// Figures while no broker has reported any.
    pub(crate) fn unknown(kind: ResourceKind) -> Self {
        match kind {
            ResourceKind::Queue => Self::Backlog(QueueBacklog::default()),
            ResourceKind::Topic => Self::Content(TopicContent::default()),
        }
    }

    /// Figures of a queue or topic that was just created.
    pub(crate) fn nothing(kind: ResourceKind) -> Self {
        match kind {
            ResourceKind::Queue => backlog(&QueueStats::default(), Timestamp::UNIX_EPOCH),
            ResourceKind::Topic => content(&TopicStats::default(), TopicLag::NoGroup),
        }
    }

    /// Rounds a broker's figures; `None` if the broker cannot tell at the moment.
    pub(super) fn of(summary: &Summary, lags: &GroupLags, now: Timestamp) -> Option<Self> {
        Some(match summary.stats.as_ref()? {
            Stats::Queue(stats) => backlog(stats, now),
            Stats::Topic(stats) => content(stats, lags.in_topic(&summary.address)),
        })
    }

    pub(super) fn is_unknown(&self) -> bool {
        match self {
            Self::Backlog(backlog) => *backlog == QueueBacklog::default(),
            Self::Content(content) => *content == TopicContent::default(),
        }
    }

    /// Whether a queue is empty, apart from dead letters; `None` if unknown.
    pub(crate) fn is_drained(&self) -> Option<bool> {
        match self {
            Self::Backlog(backlog) if *backlog != QueueBacklog::default() => {
                Some(backlog.oldest == NO_AGE)
            }
            _ => None,
        }
    }

    /// All figures in a fixed order, for comparing them one by one.
    pub(super) fn texts(&self) -> Vec<&str> {
        match self {
            Self::Backlog(it) => vec![
                &it.ready,
                &it.in_flight,
                &it.delayed,
                &it.parked,
                &it.dead_lettered,
                &it.bytes,
                &it.oldest,
                &it.consumers,
            ],
            Self::Content(it) => vec![&it.messages, &it.bytes, &it.lag],
        }
    }
}

fn backlog(stats: &QueueStats, now: Timestamp) -> Figures {
    let oldest = stats.oldest.map(|oldest| now.as_second() - oldest.seconds);
    Figures::Backlog(QueueBacklog {
        ready: count(stats.ready),
        in_flight: count(stats.in_flight),
        delayed: count(stats.delayed),
        parked: count(stats.parked),
        dead_lettered: count(stats.dead_lettered.saturating_add(stats.dying)),
        bytes: bytes(stats.bytes),
        oldest: oldest.map_or(NO_AGE, age).to_owned(),
        consumers: count(stats.consumers.into()),
    })
}

fn content(stats: &TopicStats, lag: TopicLag) -> Figures {
    Figures::Content(TopicContent {
        messages: count(stats.messages),
        bytes: bytes(stats.bytes),
        lag: match lag {
            TopicLag::NoGroup => "none".to_owned(),
            TopicLag::Messages(messages) => count(messages),
            TopicLag::Unknown => TopicContent::default().lag,
        },
    })
}

fn age(seconds: i64) -> &'static str {
    let reached = AGES.iter().rev().find(|(from, _)| seconds >= *from);
    // A negative age comes from clocks that differ, and counts as 0.
    reached.map_or(AGES[0].1, |(_, name)| name)
}

pub(super) fn count(number: u64) -> String {
    quantity(number, 1000, &["", "k", "M", "G", "T", "P", "E"])
}

/// A number of bytes as a quantity with two digits.
pub(crate) fn bytes(number: u64) -> String {
    quantity(number, 1024, &["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"])
}

/// Formats a Kubernetes quantity with two digits, rounded down.
fn quantity(number: u64, unit: u64, suffixes: &[&str]) -> String {
    let (mut size, mut suffix) = (1, 0);
    while suffix + 1 < suffixes.len() && number / size >= unit {
        size *= unit;
        suffix += 1;
    }
    let whole = number / size;
    let rounded = match whole {
        // One digit before the point: show tenths unless they are 0.
        0..10 => match (number % size) * 10 / size {
            0 => whole.to_string(),
            tenths => format!("{whole}.{tenths}"),
        },
        10..100 => whole.to_string(),
        100..1000 => (whole / 10 * 10).to_string(),
        _ => (whole / 100 * 100).to_string(),
    };
    format!("{rounded}{}", suffixes[suffix])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_two_digits_and_are_quantities() {
        for (number, shown, stored) in [
            (0, "0", "0"),
            (99, "99", "99"),
            (129, "120", "120"),
            (1_000, "1k", "1000"),
            (1_023, "1k", "1000"),
            (1_999, "1.9k", "1.9Ki"),
            (12_345, "12k", "12Ki"),
            (1_048_575, "1M", "1000Ki"),
            (u64::MAX, "18E", "15Ei"),
        ] {
            assert_eq!(count(number), shown);
            assert_eq!(bytes(number), stored);
            assert!(millrace_crds::Quantity::parse(shown).is_some(), "{shown}");
            assert!(millrace_crds::Quantity::parse(stored).is_some(), "{stored}");
        }
    }

    #[test]
    fn an_age_is_told_by_its_order_of_magnitude() {
        for (seconds, name) in [
            (-5, "0s"),
            (59, "0s"),
            (60, "1m"),
            (3_599, "10m"),
            (90_000, "24h"),
            (i64::MAX, "720h"),
        ] {
            assert_eq!(age(seconds), name);
        }
    }

    #[test]
    fn a_queue_is_drained_when_nothing_but_dead_letters_is_left() {
        let holding = |oldest| QueueStats {
            dead_lettered: 3,
            oldest,
            ..QueueStats::default()
        };
        let now = Timestamp::UNIX_EPOCH;

        assert_eq!(backlog(&holding(None), now).is_drained(), Some(true));
        let some = backlog(&holding(Some(Default::default())), now);
        assert_eq!(some.is_drained(), Some(false));
        assert_eq!(Figures::unknown(ResourceKind::Queue).is_drained(), None);
        assert_eq!(Figures::nothing(ResourceKind::Topic).is_drained(), None);
    }
}
