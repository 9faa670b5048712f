//! Sums up the backlog of the shared subscriptions of MQTT for the status of their cluster. Pure.

use std::cmp::Reverse;

use millrace_crds::{
    Quantity, SHARED_NAMED_MAX, SharedSubscriptionStatus, SharedSubscriptionsStatus,
};
use millrace_proto::v1::Summary;
use millrace_proto::v1::summary::Stats;

use super::rounded::count;
use super::worth::is_far;

/// Beginning of the name of a shared subscription's queue. No resource can have such a name.
const NAME_PREFIX: &str = "share:";

/// Reads the brokers' list; `None` if the backlog of a subscription is unknown, because the total
/// would be too low.
pub(crate) fn backlog(listed: &[Summary]) -> Option<SharedSubscriptionsStatus> {
    let (mut total, mut waiting) = (0_u64, Vec::new());
    for summary in listed.iter().filter(|it| is_shared(it)) {
        let Some(Stats::Queue(stats)) = &summary.stats else {
            return None;
        };
        total = total.saturating_add(stats.ready);
        if stats.ready > 0 {
            // Ordered by the rounded number, so that changes which do not show keep the order.
            let shown = count(stats.ready);
            let rounded = Quantity::parse(&shown).and_then(Quantity::whole);
            waiting.push((Reverse(rounded), &summary.address, shown));
        }
    }
    waiting.sort_unstable();
    let largest = waiting.into_iter().take(SHARED_NAMED_MAX);
    let largest = largest.map(|(_, address, backlog)| SharedSubscriptionStatus {
        address: address.clone(),
        backlog,
    });
    Some(SharedSubscriptionsStatus {
        backlog: count(total),
        largest: largest.collect(),
    })
}

fn is_shared(summary: &Summary) -> bool {
    let path = summary.address.strip_prefix("queue/");
    let name = path.and_then(|path| path.split_once('/'));
    !summary.orphaned && name.is_some_and(|(_, name)| name.starts_with(NAME_PREFIX))
}

/// Whether status is to be replaced. As for queues, figures that have stopped changing are written
/// exactly, and others only when one is far from what is shown.
pub(super) fn is_worth(
    shown: Option<&SharedSubscriptionsStatus>,
    before: Option<&SharedSubscriptionsStatus>,
    now: &SharedSubscriptionsStatus,
) -> bool {
    let Some(shown) = shown else { return true };
    let has_moved = |it: &SharedSubscriptionStatus| {
        let old = shown.largest.iter().find(|old| old.address == it.address);
        old.is_none_or(|old| is_far(&old.backlog, &it.backlog))
    };
    shown != now
        && (before == Some(now)
            || is_far(&shown.backlog, &now.backlog)
            || shown.largest.len() != now.largest.len()
            || now.largest.iter().any(has_moved))
}

#[cfg(test)]
mod tests {
    use millrace_proto::v1::QueueStats;

    use super::*;

    fn queue(name: &str, ready: u64) -> Summary {
        let stats = QueueStats {
            ready,
            ..QueueStats::default()
        };
        Summary {
            address: format!("queue/shop/{name}"),
            stats: Some(Stats::Queue(stats)),
            ..Summary::default()
        }
    }

    fn pair(a: u64, b: u64) -> SharedSubscriptionsStatus {
        backlog(&[queue("share:a:x", a), queue("share:b:x", b)]).unwrap()
    }

    #[test]
    fn all_shared_subscriptions_count_and_the_largest_are_named() {
        let shared = (1..=12).map(|it| queue(&format!("share:g{it}:jobs.*"), it * 100));
        let mut listed: Vec<Summary> = shared.collect();
        listed.extend([queue("orders", 50_000), queue("a/share:b", 50_000)]);

        let status = backlog(&listed).unwrap();

        assert_eq!(status.backlog, "7.8k");
        assert_eq!(status.largest.len(), SHARED_NAMED_MAX);
        assert_eq!(status.largest[0].address, "queue/shop/share:g12:jobs.*");
        assert_eq!(status.largest[0].backlog, "1.2k");
        assert_eq!(status.largest[9].backlog, "300");
        assert_eq!(pair(0, 0).backlog, "0");
        assert_eq!(pair(0, 5).largest.len(), 1);
    }

    #[test]
    fn a_subscription_without_figures_gives_no_total() {
        let silent = |name| Summary {
            stats: None,
            ..queue(name, 0)
        };

        assert_eq!(backlog(&[queue("share:a:x", 1), silent("share:b:x")]), None);
        assert!(backlog(&[queue("share:a:x", 1), silent("orders")]).is_some());
    }

    #[test]
    fn a_backlog_is_written_when_it_is_far_off_or_rests() {
        let (shown, near) = (pair(1_210, 1_220), pair(1_300, 1_220));

        assert!(is_worth(None, None, &shown));
        assert!(!is_worth(Some(&shown), Some(&shown), &pair(1_220, 1_210)));
        assert!(!is_worth(Some(&shown), Some(&shown), &near));
        assert!(is_worth(Some(&shown), Some(&near), &near));
        assert!(is_worth(Some(&shown), None, &pair(2_000, 430)));
        assert!(is_worth(Some(&pair(90, 0)), None, &pair(0, 90)));
    }
}
