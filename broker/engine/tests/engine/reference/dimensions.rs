//! The dimensions of the table, their values, and the declaration that a row stands for.

use std::fmt;

use millrace_engine::spec::{Ordering, Overflow, Paused, QueueRules, QueueSpec};

use super::world::PARTITIONS;
use crate::support::bound;

const DAY: u64 = 86_400_000;

macro_rules! dimensions {
    ($($name:ident: $values:expr,)+) => {
        /// Something in which rows differ. The first value of each is the plain one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Dimension { $($name,)+ }

        impl Dimension {
            pub(super) const ALL: &[Self] = &[$(Self::$name,)+];

            pub(super) const fn values(self) -> &'static [&'static str] {
                match self { $(Self::$name => &$values,)+ }
            }
        }
    };
}

dimensions! {
    Partitions: ["1", "2"],
    Lease: ["long", "short"],
    InFlight: ["100", "3", "1"],
    Deliveries: ["unlimited", "2", "1"],
    Backoff: ["none", "constant", "growing"],
    Messages: ["unlimited", "5"],
    Bytes: ["unlimited", "600"],
    Counted: ["all", "not in flight"],
    MessageBytes: ["large", "100"],
    Dedup: ["no ids", "short", "long"],
    Pause: ["nothing", "publishing", "delivery", "everything"],
    Delay: ["none", "10"],
    Expiry: ["none", "20"],
    ExpiryAction: ["drop", "dead letter"],
    Full: ["reject", "drop oldest", "dead letter"],
    Oldest: ["0", "50"],
    Single: ["no", "yes"],
    Sharing: ["equal", "exclusive", "preferred", "cancelled"],
    Selector: ["none", "some"],
    Order: ["none", "key", "key and park"],
    DeadQueue: ["unlimited", "small", "displacing", "missing", "drop"],
    Priorities: ["9", "0", "31"],
    Life: ["kept", "auto-delete", "unused"],
    Priority: ["none", "some"],
    DeliverAt: ["none", "some"],
    Ttl: ["none", "some"],
    Key: ["none", "some"],
    Sizes: ["equal", "mixed"],
    Policy: ["suspect", "count", "requeue", "mixed"],
    Gone: ["nobody", "client", "broker", "leader"],
    Clock: ["right", "jumps", "ahead and proven", "ahead and corrected"],
    Change: ["none", "times", "limits", "order", "consumers"],
}

/// A dimension and the index of one of its values.
pub(super) type Value = (Dimension, usize);

/// False if two values cannot be declared together, or if one leaves the other nothing to decide.
pub(super) fn go_together(one: Value, other: Value) -> bool {
    use Dimension::{Full, Key, Oldest, Order, Priorities, Priority};
    let excludes = |pair| {
        matches!(
            pair,
            ((Order, 1..), (Full | Oldest | Priorities, 1..) | (Key, 0))
                | ((Oldest | Priorities, 1..), (Priority, 0))
                | ((Oldest, 1..), (Priorities, 1))
        )
    };
    !excludes((one, other)) && !excludes((other, one))
}

/// One value of each dimension.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Row(pub(super) [usize; Dimension::ALL.len()]);

impl Row {
    pub(super) const PLAIN: Self = Self([0; Dimension::ALL.len()]);

    pub(super) const fn value(&self, dimension: Dimension) -> usize {
        self.0[dimension as usize]
    }

    pub(super) const fn has(&self, dimension: Dimension) -> bool {
        self.value(dimension) > 0
    }

    pub(super) fn values(&self) -> impl Iterator<Item = Value> {
        Dimension::ALL.iter().copied().zip(self.0)
    }

    /// The meaning of the row's value, given the meanings of all values of the dimension.
    pub(super) fn pick<T: Copy>(&self, dimension: Dimension, meanings: &[T]) -> T {
        assert_eq!(meanings.len(), dimension.values().len());
        meanings[self.value(dimension)]
    }

    /// The pause that the row switches on and off.
    pub(super) fn pause(&self) -> Paused {
        use Paused::{Delivery, Everything, Nothing, Publishing};
        self.pick(
            Dimension::Pause,
            &[Nothing, Publishing, Delivery, Everything],
        )
    }

    /// The dimensions that change while the queue has messages.
    pub(super) fn changing(&self) -> &'static [Dimension] {
        use Dimension as D;
        let times = [D::Delay, D::Delay, D::Expiry, D::ExpiryAction].as_slice();
        let limits = &[D::Messages, D::Bytes, D::Full, D::MessageBytes];
        let order = &[D::Order, D::Order, D::Oldest, D::Priorities];
        let consumers = &[D::Single, D::InFlight, D::Deliveries, D::Lease, D::Backoff];
        self.pick(D::Change, &[&[], times, limits, order, consumers])
    }

    /// Names every field, so that a new one does not compile until it has a dimension.
    pub(super) fn spec(&self, paused: Paused) -> QueueSpec {
        use Dimension as D;
        let overflows = [Overflow::Reject, Overflow::DropOldest, Overflow::DeadLetter];
        QueueSpec {
            bindings: vec![bound(&PARTITIONS[..self.pick(D::Partitions, &[1, 2])])],
            lease_ms: self.pick(D::Lease, &[2000, 1000]),
            in_flight_max: self.pick(D::InFlight, &[100, 3, 1]),
            deliveries_max: self.pick(D::Deliveries, &[u32::MAX, 2, 1]),
            backoff_initial_ms: self.pick(D::Backoff, &[0, 6, 3]),
            backoff_max_ms: self.pick(D::Backoff, &[0, 9, 9]),
            backoff_factor_milli: self.pick(D::Backoff, &[1000, 1000, 2000]),
            messages_max: self.pick(D::Messages, &[None, Some(5)]),
            bytes_max: self.pick(D::Bytes, &[None, Some(600)]),
            message_bytes_max: self.pick(D::MessageBytes, &[1 << 20, 100]),
            dedup_ms: self.pick(D::Dedup, &[DAY, 1000, DAY]),
            rules: QueueRules {
                paused,
                delay_ms: self.pick(D::Delay, &[0, 10]),
                ttl_ms: self.pick(D::Expiry, &[None, Some(20)]),
                buries_expired: self.has(D::ExpiryAction),
                overflow: self.pick(D::Full, &overflows),
                oldest_percent: self.pick(D::Oldest, &[0, 50]),
                single_consumer: self.has(D::Single),
                ordering: self.pick(D::Order, &[Ordering::None, Ordering::Key, Ordering::Key]),
                parks_failed: self.pick(D::Order, &[false, false, true]),
                drops_dead: self.pick(D::DeadQueue, &[false, false, false, false, true]),
                priorities: self.pick(D::Priorities, &[None, Some(0), Some(31)]),
                excludes_in_flight: self.has(D::Counted),
                auto_delete: self.pick(D::Life, &[false, true, false]),
                unused_ttl_ms: self.pick(D::Life, &[None, None, Some(15)]),
                // A data shard decides nothing by these.
                owner: None,
                alerts: Default::default(),
                observability: Default::default(),
                drops_if_missing: None,
                // Only for routed dead letters, which the model does not have.
                sheds_dead: false,
                takes_policies: false,
                // The habits of RabbitMQ have their stories in `ways.rs`.
                counts_bodies: false,
                requeues_last: false,
                displaces_newest: false,
                buries_overdue: false,
                default_priority: 0,
                prolongs: false,
            },
        }
    }
}

pub(super) fn name((dimension, value): Value) -> String {
    format!("{dimension:?}: {}", dimension.values()[value])
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let special = self.values().filter(|(_, value)| *value > 0);
        f.write_str(&special.map(name).collect::<Vec<_>>().join(", "))
    }
}
