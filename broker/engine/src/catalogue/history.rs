//! When each binding of a queue was declared and removed, from feature level 4 on. A queue gets
//! what its topic stored between these times, however far it is behind.
//!
//! A *period* lasts from the first binding of a queue to a topic until the last one is removed. The
//! bindings of a period share their cursors. A queue finishes one period before it begins the next,
//! so it gets the same messages in the same order as a queue that was never behind.
//!
//! The catalogue does not know the cursors. It keeps the last [`REMOVED_BINDINGS_MAX`] removed
//! bindings, and the queue's shard knows which periods it has finished.

use alloc::vec::Vec;

use millrace_types::Wall;
use serde::{Deserialize, Serialize};

use super::declared::{BindingStart, DeclaredBinding};
use super::placed::Placed;
use crate::spec::FilterTimes;

/// Upper bound of the removed bindings that a queue remembers. Beyond it, the oldest one ends.
pub const REMOVED_BINDINGS_MAX: usize = 64;

/// The present and the removed bindings of a queue. Empty until its bindings change at feature
/// level 4.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    /// The number of a period that begins now. It grows whenever a period ends.
    next_period: u64,
    /// The removed bindings in the order of their removal, then the present ones.
    bindings: Vec<Dated>,
}

/// A binding with its times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Dated {
    /// Its `start` is not stored: `since` says what has become of it.
    pub(super) binding: DeclaredBinding,
    pub(super) period: u64,
    /// The binding copies nothing that was stored before this time.
    pub(super) since: Option<Wall>,
    /// True if the binding asked for a start time, and got the cursors of other bindings instead.
    pub(super) is_start_ignored: bool,
    declared: Wall,
    removed: Option<Wall>,
}

impl Dated {
    /// The stored times of the messages that the binding copies. A removed binding does not go on
    /// with messages from before its declaration.
    pub(super) fn times(&self) -> FilterTimes {
        FilterTimes {
            since: self.since.max(self.removed.map(|_| self.declared)),
            until: self.removed,
        }
    }

    const fn is_present(&self) -> bool {
        self.removed.is_none()
    }
}

impl History {
    /// The history of a queue that has these bindings from `now` on; `None` if it has had exactly
    /// these before. `old` is the queue as it was.
    pub(super) fn after(
        old: Option<&Placed>,
        bindings: &[&DeclaredBinding],
        now: Wall,
    ) -> Option<Self> {
        let mut history = old.map(Self::of).unwrap_or_default();
        let mut added: Vec<Dated> = Vec::new();
        for binding in bindings {
            let is_added = added.iter().any(|it| it.binding.is_like(binding));
            if !is_added && history.present(binding).is_none() {
                added.push(history.date(binding, now));
            }
        }
        let (mut removed, mut present): (Vec<Dated>, Vec<Dated>) = (Vec::new(), Vec::new());
        let mut ended = Vec::new();
        for mut dated in history.bindings {
            if !dated.is_present() {
                removed.push(dated);
            } else if bindings.iter().any(|it| it.is_like(&dated.binding)) {
                present.push(dated);
            } else {
                dated.removed = Some(now);
                ended.push(dated);
            }
        }
        if added.is_empty() && ended.is_empty() {
            return None;
        }
        let is_last = |dated: &Dated| bindings.iter().all(|it| it.topic != dated.binding.topic);
        history.next_period = history
            .next_period
            .saturating_add(ended.iter().any(is_last).into());
        removed.append(&mut ended);
        removed.drain(..removed.len().saturating_sub(REMOVED_BINDINGS_MAX));
        history.bindings = removed.into_iter().chain(present).chain(added).collect();
        Some(history)
    }

    /// The history of a queue. Bindings from before feature level 4 count as declared at time 0.
    pub(super) fn of(placed: &Placed) -> Self {
        let mut history = placed.history.clone();
        for binding in placed.all_bindings() {
            if history.present(binding).is_none() {
                history.bindings.push(Dated {
                    binding: without_start(binding),
                    period: 0,
                    since: placed.starts.get(&binding.topic).copied(),
                    is_start_ignored: false,
                    declared: Wall::default(),
                    removed: None,
                });
            }
        }
        history
    }

    /// Gives a new binding its period and its start.
    fn date(&self, binding: &DeclaredBinding, now: Wall) -> Dated {
        let to_topic = || self.iter().filter(|it| it.binding.topic == binding.topic);
        let joined = to_topic().find(|it| it.is_present()).map(|it| it.period);
        let others = to_topic().filter(|it| Some(it.period) == joined);
        let since = match (binding.start, others.map(|it| it.since).min()) {
            (BindingStart::Now, _) => Some(now),
            (BindingStart::Earliest, None) => None,
            (BindingStart::At(at), None) => Some(at),
            // The binding begins where the queue is, which is not before the start of the others.
            (BindingStart::Earliest, Some(first)) => first.min(Some(now)),
            (BindingStart::At(at), Some(first)) => first.min(Some(at.max(now))),
        };
        Dated {
            binding: without_start(binding),
            period: joined.unwrap_or(self.next_period),
            since,
            is_start_ignored: matches!(binding.start, BindingStart::At(at) if since != Some(at)),
            declared: now,
            removed: None,
        }
    }

    /// The times of a binding that the queue has now.
    pub(super) fn present(&self, binding: &DeclaredBinding) -> Option<&Dated> {
        let mut present = self.iter().filter(|it| it.is_present());
        present.find(|it| it.binding.is_like(binding))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Dated> {
        self.bindings.iter()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.bindings.is_empty()
    }
}

pub(super) fn without_start(binding: &DeclaredBinding) -> DeclaredBinding {
    DeclaredBinding {
        start: BindingStart::default(),
        ..binding.clone()
    }
}
