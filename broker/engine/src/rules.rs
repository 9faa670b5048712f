//! Rules of a queue: optional behaviour beyond the delivery of messages in order of arrival.

use millrace_types::rabbitmq::RABBITMQ_LEVEL;
use millrace_types::{
    DELETED_OUTBOX_LEVEL, JMS_LEVEL, NodeId, PATTERNS_LEVEL, PRIORITY_MAX, RULES_LEVEL, Wall,
};
use serde::{Deserialize, Serialize};

use crate::codec::fields::numbered;
use crate::marks::Mark;

/// A delay or time to live that the queue sets for all its messages may be longer by one part in
/// this many, so that neighbours share an entry of the calendar.
const ROUNDING_PARTS: u64 = 64;
/// Upper bound of this extension in milliseconds.
const ROUNDING_MS_MAX: u64 = 1_000;

/// Upper bound of `QueueRules::priorities`, which is that of RabbitMQ's quorum queues.
pub const PRIORITIES_MAX: u8 = 31;

/// The rules of a queue; the default is a plain queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueRules {
    /// What the declaration pauses.
    pub paused: Paused,
    /// Each message waits this long before its first delivery.
    pub delay_ms: u64,
    /// A message that has not been accepted is removed after this time; `None`: never.
    pub ttl_ms: Option<u64>,
    /// Whether expired messages become dead letters instead of being dropped.
    pub buries_expired: bool,
    /// What happens to a publish when the queue is full.
    pub overflow: Overflow,
    /// Percentage of deliveries for which the oldest message is chosen, whatever its priority; 0
    /// delivers strictly by priority.
    pub oldest_percent: u32,
    /// Only one consumer at a time gets messages.
    pub single_consumer: bool,
    /// Which messages have to wait for each other.
    pub ordering: Ordering,
    /// Whether a message stays in the queue and holds back its key when it would otherwise become a
    /// dead letter because of its consumers.
    pub parks_failed: bool,
    /// Whether messages that would become dead letters are dropped.
    pub drops_dead: bool,
    /// The highest priority that the queue tells apart; `None` stands for `PRIORITY_MAX`.
    pub priorities: Option<u8>,
    /// The priority of messages without one. The leader puts it into their marks.
    pub default_priority: u8,
    /// Whether the limits of the queue leave out the messages in flight.
    pub excludes_in_flight: bool,
    /// Whether the queue is abandoned when its last consumer goes.
    pub auto_delete: bool,
    /// The queue is abandoned after this much shard time without use; `None`: never.
    pub unused_ttl_ms: Option<u64>,
    /// The only connection that may use the queue. The engine only keeps it.
    pub owner: Option<ConnectionId>,
    /// Limits for the verdicts of the queue. The engine only keeps them.
    pub alerts: AlertRules,
    /// Whether the queue has metrics of its own. The engine only keeps it.
    pub observability: MetricsChoice,
    /// Whether the catalogue may set `sheds_dead`; `None`: if the queue was created at feature
    /// level 6.
    pub drops_if_missing: Option<bool>,
    /// True while the queue has a limit and its dead-letter exchange is missing. Its dead letters
    /// then take no room, and the oldest are dropped at `LEAVING_MAX` or `LEAVING_BYTES_MAX`.
    pub sheds_dead: bool,
    /// Whether the limit of bytes counts only bodies; see `BatchHeader::overheads`.
    pub counts_bodies: bool,
    /// Whether a message that a client of RabbitMQ requeues goes behind those that are there.
    pub requeues_last: bool,
    /// Whether a full queue displaces the messages that arrive, instead of its oldest.
    pub displaces_newest: bool,
    /// Whether policies govern the queue although YAML declares it.
    pub takes_policies: bool,
    /// Whether expired messages become dead letters also while the clock is not proven.
    pub buries_overdue: bool,
    /// Whether a change to a longer `ttl_ms`, or to none, also holds for the messages in the queue.
    pub prolongs: bool,
}

/// Changes when a queue gets a verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AlertRules {
    /// The queue falls behind if a message has waited for longer; 0: no limit.
    pub oldest_ms: u64,
    /// The queue falls behind if more messages wait; 0: no limit.
    pub backlog: u64,
    /// One bit for each verdict that the queue never gets, at its number in the protocol.
    pub disabled: u32,
}

/// Whether a queue has time series of its own in the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MetricsChoice {
    /// If it is in use, and as far as the limit of series allows.
    #[default]
    Auto,
    /// Also while it is idle.
    Always,
    /// It counts only in sums.
    Never,
}

/// Names the connection of a client in the whole cluster, and for all time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConnectionId {
    /// The node to which the client is connected.
    pub node: NodeId,
    /// A random number that differs for each start of the node.
    pub start: u64,
    /// Number of the connection since that start.
    pub number: u64,
}

numbered! { struct QueueRules {
    1: paused since PATTERNS_LEVEL,
    2: delay_ms since PATTERNS_LEVEL,
    3: ttl_ms since PATTERNS_LEVEL,
    4: buries_expired since PATTERNS_LEVEL,
    5: overflow since PATTERNS_LEVEL,
    6: oldest_percent since PATTERNS_LEVEL,
    7: single_consumer since PATTERNS_LEVEL,
    8: ordering since PATTERNS_LEVEL,
    9: parks_failed since PATTERNS_LEVEL,
    100: drops_dead since RULES_LEVEL,
    101: priorities since RULES_LEVEL,
    102: auto_delete since RULES_LEVEL,
    103: unused_ttl_ms since RULES_LEVEL,
    104: owner since RULES_LEVEL,
    105: excludes_in_flight since RULES_LEVEL,
    200: alerts since RULES_LEVEL,
    201: observability since RULES_LEVEL,
    830: default_priority since JMS_LEVEL,
    850: counts_bodies since RABBITMQ_LEVEL,
    851: requeues_last since RABBITMQ_LEVEL,
    852: displaces_newest since RABBITMQ_LEVEL,
    853: takes_policies since RABBITMQ_LEVEL,
    854: buries_overdue since RABBITMQ_LEVEL,
    860: drops_if_missing since DELETED_OUTBOX_LEVEL,
    861: sheds_dead since DELETED_OUTBOX_LEVEL,
    930: prolongs since JMS_LEVEL,
} }

/// What is paused in a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Paused {
    /// The queue accepts and delivers messages.
    #[default]
    Nothing,
    /// The queue accepts no messages.
    Publishing,
    /// The queue delivers no messages.
    Delivery,
    /// The queue neither accepts nor delivers messages.
    Everything,
}

impl Paused {
    /// Whether the queue accepts no messages.
    #[must_use]
    pub const fn stops_publishing(self) -> bool {
        matches!(self, Self::Publishing | Self::Everything)
    }

    /// Whether the queue delivers no messages.
    #[must_use]
    pub const fn stops_delivery(self) -> bool {
        matches!(self, Self::Delivery | Self::Everything)
    }

    /// Combines two pauses: the result stops what either of them stops.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        let publishing = self.stops_publishing() || other.stops_publishing();
        let delivery = self.stops_delivery() || other.stops_delivery();
        match (publishing, delivery) {
            (false, false) => Self::Nothing,
            (true, false) => Self::Publishing,
            (false, true) => Self::Delivery,
            (true, true) => Self::Everything,
        }
    }
}

/// What happens to a publish when the queue is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Overflow {
    /// The publish is refused.
    #[default]
    Reject,
    /// The publish is accepted, and the oldest messages that no consumer holds are dropped.
    DropOldest,
    /// The publish is accepted, and the oldest messages that no consumer holds become dead letters.
    DeadLetter,
}

/// Which messages of a queue have to wait for each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ordering {
    /// Messages do not wait for each other.
    #[default]
    None,
    /// Messages with the same key: the next one is delivered once the one before is settled.
    Key,
}

impl QueueRules {
    /// True if a message above the limit of bytes overflows like any other, as in RabbitMQ.
    pub(crate) const fn takes_oversized(&self) -> bool {
        self.counts_bodies && !matches!(self.overflow, Overflow::Reject)
    }

    /// True if the queue ends with its consumers or its connection.
    #[must_use]
    pub const fn is_temporary(&self) -> bool {
        self.auto_delete || self.owner.is_some()
    }

    /// The highest priority that the queue tells apart.
    #[must_use]
    pub fn priority_max(&self) -> u8 {
        self.priorities.unwrap_or(PRIORITY_MAX)
    }

    /// Whether the rules give a due time or an expiry to messages without marks.
    pub(crate) const fn set_times(&self) -> bool {
        self.delay_ms > 0 || self.ttl_ms.is_some()
    }

    /// Combines the mark that a message requests with the queue's rules. The message enters `now`,
    /// and was first stored at `stored`: earlier if it is a copy. The result has a due time only if
    /// that is after `now`.
    pub(crate) fn mark(&self, asked: Mark, stored: Wall, now: Wall) -> Mark {
        let due = asked.due.max(self.delayed(now)).filter(|due| *due > now);
        let lived = self.ttl_ms.map(|ttl_ms| later(due.unwrap_or(now), ttl_ms));
        // The message's own time to live was counted from this time. The queue's delay does not use
        // it up.
        let counted_from = asked.due.unwrap_or(stored);
        let waited_ms = self
            .delayed(stored)
            .map_or(0, |it| it.millis_since(counted_from));
        let own = asked.expires.map(|expires| expires.plus_millis(waited_ms));
        Mark {
            priority: match self.ordering {
                Ordering::Key => 0,
                Ordering::None => asked.priority.min(self.priority_max()),
            },
            due,
            expires: own.into_iter().chain(lived).min(),
            key: asked.key,
        }
    }

    /// When the queue's own delay ends for a message that enters at this time.
    pub(crate) fn delayed(&self, entered: Wall) -> Option<Wall> {
        (self.delay_ms > 0).then(|| later(entered, self.delay_ms))
    }
}

/// The time `millis` after `start` or slightly later, rounded so that neighbours get the same time.
pub(crate) fn later(start: Wall, millis: u64) -> Wall {
    let step = (millis / ROUNDING_PARTS).clamp(1, ROUNDING_MS_MAX);
    let end = start.plus_millis(millis).as_millis();
    Wall::from_millis(end.div_ceil(step).saturating_mul(step))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Wall = Wall::from_millis(1_000_000);

    fn at(millis: u64) -> Option<Wall> {
        Some(NOW.plus_millis(millis))
    }

    #[test]
    fn the_later_due_time_and_the_earlier_expiry_count() {
        let rules = QueueRules {
            delay_ms: 10,
            ttl_ms: Some(50),
            ..QueueRules::default()
        };
        let plain = rules.mark(Mark::default(), NOW, NOW);
        assert_eq!((plain.due, plain.expires), (at(10), at(60)));
        let asked = Mark {
            due: at(30),
            expires: at(70),
            ..Mark::default()
        };
        let mark = rules.mark(asked, NOW, NOW);
        assert_eq!((mark.due, mark.expires), (at(30), at(70)));
        let past = Mark {
            due: at(0),
            ..Mark::default()
        };
        assert_eq!(QueueRules::default().mark(past, NOW, NOW), Mark::default());
    }

    #[test]
    fn long_times_are_rounded_up_by_at_most_a_second() {
        for millis in [1, 63, 64, 1_000, 65_000, 86_400_000] {
            for start in 0..2_000 {
                let start = NOW.plus_millis(start);
                let late = later(start, millis).millis_since(start.plus_millis(millis));
                assert!(late <= (millis / 64).min(999), "{millis} ms: {late} late");
            }
        }
    }

    #[test]
    fn order_by_key_leaves_out_the_priority() {
        let rules = QueueRules {
            ordering: Ordering::Key,
            ..QueueRules::default()
        };
        let asked = Mark {
            priority: 3,
            due: at(5),
            ..Mark::default()
        };
        let priority = 0;
        assert_eq!(rules.mark(asked, NOW, NOW), Mark { priority, ..asked });
    }

    #[test]
    fn two_pauses_stop_what_either_stops() {
        let all = [
            Paused::Nothing,
            Paused::Publishing,
            Paused::Delivery,
            Paused::Everything,
        ];
        for (a, b) in all.iter().flat_map(|a| all.map(|b| (*a, b))) {
            let both = a.or(b);
            let publishing = a.stops_publishing() || b.stops_publishing();
            assert_eq!(both.stops_publishing(), publishing);
            assert_eq!(
                both.stops_delivery(),
                a.stops_delivery() || b.stops_delivery()
            );
        }
    }
}
