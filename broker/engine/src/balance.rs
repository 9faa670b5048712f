//! The balance of a shard: for each namespace, the messages that have entered are held or have left
//! with a cause. A message counts once for each queue, topic, inbox or outbox that takes it, and
//! once if none does.
//!
//! Only what has entered and left is stored. What is held is counted in the state itself, so a
//! message that vanishes without a cause shows as a difference.

mod book;
mod change;
mod fate;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::fmt;

use millrace_types::{Address, LogId, Offset, Wall};
use serde::{Deserialize, Serialize};

use crate::group::GroupName;

pub(crate) use book::Book;
pub use book::{BALANCE_NAMESPACES_MAX, BALANCE_OBJECTS_MAX};
pub use change::{BalanceChange, BalanceReport, MissedRange, REPORT_SHARD, UnstoredMessages};
pub use fate::{Fate, FateClass, HeldIn, Intake};

/// The balances of all namespaces in a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balances {
    pub(crate) since: Option<Wall>,
    /// While an entry is applied, its `Changes` have the book.
    pub(crate) book: Option<Arc<Book>>,
}

/// The balance of one namespace, or a shard's part of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balance {
    /// The messages that have entered.
    pub entered: BTreeMap<Intake, Total>,
    /// The messages that have left. Those of `FateClass::Missed` are no part of the sum.
    pub left: BTreeMap<Fate, Total>,
    /// The objects that have lost or missed messages. They may have been deleted since.
    pub objects: Arc<ObjectBalances>,
    /// Computed by `Shard::balance`, not stored.
    #[serde(skip)]
    pub held: BTreeMap<HeldIn, u64>,
}

/// What the objects of a namespace have lost or missed.
pub type ObjectBalances = BTreeMap<BalanceObject, ObjectBalance>;

/// Something that can lose or miss messages. An exchange stands for its inboxes too.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BalanceObject {
    /// A queue, topic or exchange.
    Address(Address),
    /// A consumer group.
    Group(GroupName),
}

/// What one object has lost or missed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectBalance {
    /// Only fates of the classes `Lost` and `Missed`.
    pub fates: BTreeMap<Fate, Total>,
    /// By partition: the messages below this offset that it has missed are counted.
    marks: BTreeMap<LogId, Offset>,
}

/// A number of messages, with the times of day of the first and the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Total {
    /// Never decreases.
    pub messages: u64,
    /// When the first one was counted.
    pub first: Wall,
    /// When the last one was counted.
    pub last: Wall,
}

impl Balances {
    /// True if the shard counts, which it does from feature level 6 on.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.since.is_some()
    }

    /// When the shard began to count.
    #[must_use]
    pub const fn since(&self) -> Option<Wall> {
        self.since
    }

    /// The objects that have lost or missed messages, for each namespace that has some.
    pub fn objects(&self) -> impl Iterator<Item = &Arc<ObjectBalances>> {
        let all = self.book.iter().flat_map(|it| it.namespaces.values());
        all.map(|it| &it.objects).filter(|it| !it.is_empty())
    }
}

impl Balance {
    /// Number of the messages that have entered.
    #[must_use]
    pub fn entered_sum(&self) -> u64 {
        sum(self.entered.values().map(|it| it.messages))
    }

    /// Number of the messages that have left.
    #[must_use]
    pub fn left_sum(&self) -> u64 {
        let left = self.left.iter();
        let left = left.filter(|(fate, _)| fate.class() != FateClass::Missed);
        sum(left.map(|(_, it)| it.messages))
    }

    /// The messages that have entered, and are neither held nor have left. Always 0.
    #[must_use]
    pub fn unaccounted(&self) -> i64 {
        let explained = self
            .left_sum()
            .saturating_add(sum(self.held.values().copied()));
        self.entered_sum().wrapping_sub(explained).cast_signed()
    }

    /// Number of the messages that have entered in one way.
    #[must_use]
    pub fn entered_by(&self, intake: Intake) -> u64 {
        self.entered.get(&intake).map_or(0, |it| it.messages)
    }

    /// Number of the messages with one fate.
    #[must_use]
    pub fn left_by(&self, fate: Fate) -> u64 {
        self.left.get(&fate).map_or(0, |it| it.messages)
    }

    /// Adds the part of another shard.
    pub fn add(&mut self, part: &Self) {
        add_totals(&mut self.entered, &part.entered);
        add_totals(&mut self.left, &part.left);
        for (place, messages) in &part.held {
            let held = self.held.entry(*place).or_default();
            *held = held.saturating_add(*messages);
        }
        for (object, own) in part.objects.iter() {
            let known = Arc::make_mut(&mut self.objects).entry(object.clone());
            add_totals(&mut known.or_default().fates, &own.fates);
        }
    }
}

impl BalanceObject {
    /// The namespace whose balance has the object.
    #[must_use]
    pub fn namespace(&self) -> &str {
        match self {
            Self::Address(address) => address.namespace(),
            Self::Group(group) => group.namespace(),
        }
    }
}

impl fmt::Display for BalanceObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Group(group) => write!(f, "group/{}/{}", group.namespace(), group.name()),
        }
    }
}

impl Total {
    /// Adds other messages.
    #[inline]
    pub fn add(&mut self, more: Self) {
        self.first = match self.messages {
            0 => more.first,
            _ => self.first.min(more.first),
        };
        self.last = self.last.max(more.last);
        self.messages = self.messages.saturating_add(more.messages);
    }

    pub(crate) const fn at(now: Wall, messages: u64) -> Self {
        Self {
            messages,
            first: now,
            last: now,
        }
    }
}

fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

fn add_totals<K: Copy + Ord>(sums: &mut BTreeMap<K, Total>, more: &BTreeMap<K, Total>) {
    for (key, total) in more {
        sums.entry(*key).or_default().add(*total);
    }
}
