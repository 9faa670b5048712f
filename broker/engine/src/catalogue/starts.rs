//! Decides when the bindings of a queue start. Below feature level 4, only the first bindings to a
//! topic decide, and the others go on where the cursors are. From that level on, `History` does.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use millrace_types::{Address, Wall};

use super::declared::{BindingStart, DeclaredBinding};
use super::history::History;
use super::placed::Placed;
use crate::semantics::Semantics;

/// By topic: the queue gets no message that was stored before this time.
pub(super) type Starts = BTreeMap<Address, Wall>;

/// The times of a queue with these bindings, which are declared at the time `now`. `old` is the
/// queue as it was before.
pub(super) fn times<'a>(
    semantics: Semantics,
    old: Option<&Placed>,
    bindings: impl Iterator<Item = &'a DeclaredBinding>,
    now: Wall,
) -> (Starts, History) {
    if semantics == Semantics::Legacy {
        return (legacy_starts(old, bindings, now), History::default());
    }
    let bindings: Vec<_> = bindings.collect();
    match (History::after(old, &bindings, now), old) {
        (None, Some(old)) => (old.starts.clone(), old.history.clone()),
        (history, _) => (Starts::new(), history.unwrap_or_default()),
    }
}

fn legacy_starts<'a>(
    old: Option<&Placed>,
    bindings: impl Iterator<Item = &'a DeclaredBinding>,
    now: Wall,
) -> Starts {
    // `None` stands for the earliest message, and is less than any time.
    let mut starts: BTreeMap<&Address, Option<Wall>> = BTreeMap::new();
    for binding in bindings {
        let topic = &binding.topic;
        let bound = old.filter(|old| old.topics().any(|bound| bound == topic));
        let start = match (bound, binding.start) {
            (Some(old), _) => old.starts.get(topic).copied(),
            (None, BindingStart::Earliest) => None,
            (None, BindingStart::Now) => Some(now),
            (None, BindingStart::At(at)) => Some(at),
        };
        let first = starts.entry(topic).or_insert(start);
        *first = start.min(*first);
    }
    let later = starts.into_iter();
    let later = later.filter_map(|(topic, start)| Some((topic.clone(), start?)));
    later.collect()
}
