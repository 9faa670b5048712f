//! Marks: the properties of single messages that change how a queue delivers them. A mark holds a
//! priority, a due time, an expiry and the hash of an order key. The node that builds a batch
//! computes its marks from the messages; the engine never sees the messages.
//!
//! If no message of a batch has such a property, the marks take no bytes in the command and no
//! allocation. Neighbours with the same priority or time share one entry.

mod details;

use alloc::boxed::Box;
use alloc::vec::Vec;

use millrace_types::{Count, Wall};
use serde::{Deserialize, Serialize};

use crate::rules::PRIORITIES_MAX;

pub use details::{Details, StreamId};

/// The delivery properties that one message requests. The default requests none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Messages with a higher priority are delivered first; 0 to `PRIORITIES_MAX`.
    pub priority: u8,
    /// The message is not delivered before this time.
    pub due: Option<Wall>,
    /// The message is not delivered from this time on.
    pub expires: Option<Wall>,
    /// The key within which the message keeps its order; `None` if the message has no key.
    pub key: Option<OrderKey>,
}

/// Hash of the key by which a queue orders its messages. Messages of two keys with the same hash
/// wait for each other, which is slower but does no harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderKey(u32);

impl OrderKey {
    /// The hash of a message's key: 64-bit FNV-1a, folded. It must never change, because messages
    /// that were stored before the change would lose their order with those stored after it.
    #[must_use]
    pub fn of(key: &[u8]) -> Self {
        let hash = key.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        let (low, high) = (hash & u64::from(u32::MAX), hash >> 32);
        let folded = u32::try_from(low ^ high).unwrap_or_default();
        // 0 stands for a message without a key.
        Self(folded.max(1))
    }

    pub(crate) fn from_stored(hash: u32) -> Option<Self> {
        (hash > 0).then_some(Self(hash))
    }
}

/// The marks of all messages in a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks(Option<Box<Columns>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Columns {
    priorities: Vec<Run<u8>>,
    due: Vec<Run<Wall>>,
    expires: Vec<Run<Wall>>,
    /// The order key of each message, 0 for a message without one; `None` if the
    /// keys were not read.
    keys: Option<Vec<u32>>,
}

/// Neighbouring messages with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run<T> {
    /// Position of the first message in the batch, from 0.
    first: Count,
    count: Count,
    value: T,
}

impl Marks {
    /// The marks of a batch for a queue that does not order messages by key; keys are ignored.
    pub fn new(messages: impl IntoIterator<Item = Mark>) -> Self {
        let mut columns = Columns::default();
        for (at, mark) in (0..).zip(messages) {
            columns.push(at, &mark);
        }
        let is_empty = columns == Columns::default();
        Self((!is_empty).then(|| Box::new(columns)))
    }

    /// The marks of a batch for a queue that orders messages by key. They say for every message
    /// whether it has a key; such a queue refuses batches that do not say it.
    pub fn with_keys(messages: impl IntoIterator<Item = Mark>) -> Self {
        let (mut columns, mut keys) = (Columns::default(), Vec::new());
        for (at, mark) in (0..).zip(messages) {
            columns.push(at, &mark);
            keys.push(mark.key.map_or(0, |OrderKey(hash)| hash));
        }
        columns.keys = Some(keys);
        Self(Some(Box::new(columns)))
    }

    /// Whether the marks are empty: no message requests anything, and it is not recorded which
    /// messages have keys.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the marks record for every message whether it has a key.
    #[must_use]
    pub fn has_keys(&self) -> bool {
        self.keys().is_some()
    }

    /// The order key of each message, 0 for a message without one.
    pub(crate) fn keys(&self) -> Option<&[u32]> {
        self.0.as_ref()?.keys.as_deref()
    }

    /// Whether a message has a priority.
    #[must_use]
    pub fn has_priorities(&self) -> bool {
        let columns = self.0.as_ref();
        columns.is_some_and(|marks| !marks.priorities.is_empty())
    }

    /// Lowers the priorities above `max`, which has to be at least 1.
    pub fn limit_priorities(&mut self, max: u8) {
        if let Some(columns) = &mut self.0 {
            for run in &mut columns.priorities {
                run.value = run.value.min(max);
            }
        }
    }

    /// Whether a message has a due time.
    #[must_use]
    pub fn has_due_times(&self) -> bool {
        self.0.as_ref().is_some_and(|marks| !marks.due.is_empty())
    }

    /// The mark of the message at a position in the batch, from 0.
    #[must_use]
    pub fn get(&self, at: Count) -> Mark {
        let Some(columns) = &self.0 else {
            return Mark::default();
        };
        let index = usize::try_from(at).unwrap_or(usize::MAX);
        let key = columns.keys.as_ref().and_then(|keys| keys.get(index));
        Mark {
            priority: find(&columns.priorities, at).unwrap_or_default(),
            due: find(&columns.due, at),
            expires: find(&columns.expires, at),
            key: key.and_then(|hash| OrderKey::from_stored(*hash)),
        }
    }

    /// Checks marks that were decoded from a command: whether they fit a batch of `count` messages.
    ///
    /// # Errors
    /// What is wrong with them.
    pub(crate) fn check(&self, count: Count) -> Result<(), &'static str> {
        let Some(columns) = &self.0 else {
            return Ok(());
        };
        let keys = columns.keys.as_ref().map(Vec::len);
        if keys.is_some_and(|keys| u64::from(count) != keys as u64) {
            return Err("a batch has as many order keys as messages");
        }
        let fit = fit(&columns.priorities, count)
            && fit(&columns.due, count)
            && fit(&columns.expires, count);
        if !fit {
            return Err("marks are in order, and belong to messages of the batch");
        }
        let priorities = columns.priorities.iter();
        match priorities.map(|run| run.value).max() {
            Some(highest) if highest > PRIORITIES_MAX => Err("a priority is 0 to 31"),
            _ => Ok(()),
        }
    }
}

impl Columns {
    fn push(&mut self, at: Count, mark: &Mark) {
        let priority = (mark.priority > 0).then_some(mark.priority);
        push(&mut self.priorities, at, priority);
        push(&mut self.due, at, mark.due);
        push(&mut self.expires, at, mark.expires);
    }
}

/// Adds the value of the message at `at`, which follows all messages added so far.
fn push<T: PartialEq>(runs: &mut Vec<Run<T>>, at: Count, value: Option<T>) {
    let Some(value) = value else {
        return;
    };
    if let Some(last) = runs.last_mut()
        && last.first + last.count == at
        && last.value == value
    {
        last.count += 1;
        return;
    }
    let (first, count) = (at, 1);
    runs.push(Run {
        first,
        count,
        value,
    });
}

fn find<T: Copy>(runs: &[Run<T>], at: Count) -> Option<T> {
    let after = runs.partition_point(|run| run.first <= at);
    let run = runs.get(after.checked_sub(1)?)?;
    (at - run.first < run.count).then_some(run.value)
}

/// Whether runs are in order, do not overlap, and end within a batch of `count` messages.
fn fit<T>(runs: &[Run<T>], count: Count) -> bool {
    let mut end = Some(0);
    for run in runs {
        end = end
            .filter(|end| run.first >= *end && run.count > 0)
            .and_then(|_| run.first.checked_add(run.count));
    }
    end.is_some_and(|end| end <= count)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;

    fn mark() -> impl Strategy<Value = Mark> {
        let wall = || prop::option::of((0..3_u64).prop_map(Wall::from_millis));
        let key = prop::option::of((0..3_u8).prop_map(|key| OrderKey::of(&[key])));
        let priority = prop_oneof![3 => Just(0), 1 => 0..=PRIORITIES_MAX];
        (priority, wall(), wall(), key).prop_map(|(priority, due, expires, key)| Mark {
            priority,
            due,
            expires,
            key,
        })
    }

    proptest! {
        #[test]
        fn each_message_keeps_its_mark(
            messages in prop::collection::vec(mark(), 0..20),
            bytes in prop::collection::vec(0..4_u8, 0..20),
        ) {
            let count = Count::try_from(messages.len()).unwrap();
            let with_keys = Marks::with_keys(messages.clone());
            let without = Marks::new(messages.clone());
            for marks in [&with_keys, &without] {
                let encoded = postcard::to_vec(marks).unwrap();
                prop_assert_eq!(&postcard::from_bytes::<Marks>(&encoded).unwrap(), marks);
                prop_assert_eq!(marks.check(count), Ok(()));
            }
            for (at, mark) in (0..).zip(&messages) {
                prop_assert_eq!(with_keys.get(at), *mark);
                prop_assert_eq!(without.get(at), Mark { key: None, ..*mark });
            }
            prop_assert_eq!(with_keys.get(count), Mark::default());
            let is_plain = (0..count).all(|n| without.get(n) == Mark::default());
            prop_assert_eq!(without.is_empty(), is_plain);
            // Marks that were decoded from random bytes can be checked and read without a panic.
            if let Ok(any) = postcard::from_bytes::<Marks>(&bytes) {
                let _read = (any.check(count), any.get(3));
            }
        }
    }

    #[test]
    fn neighbours_share_an_entry_and_a_plain_batch_has_none() {
        let due = Some(Wall::from_millis(1_700_000_000_000));
        let late = Mark {
            due,
            ..Mark::default()
        };
        let marks = Marks::new(vec![late; 10_000]);
        assert!(postcard::to_vec(&marks).unwrap().len() < 20);
        assert_eq!(Marks::new(vec![Mark::default(); 10_000]), Marks::default());
        let keyed = Marks::with_keys(vec![Mark::default(); 2]);
        assert!(keyed.has_keys() && !Marks::default().has_keys());
    }

    #[test]
    fn marks_of_other_batches_are_refused() {
        let first = Mark {
            priority: 1,
            ..Mark::default()
        };
        let marks = Marks::new([Mark::default(), first]);
        assert_eq!(marks.check(2), Ok(()));
        assert!(marks.check(1).is_err(), "a mark without a message");
        assert!(Marks::with_keys([first]).check(2).is_err(), "too few keys");
        let high = Mark {
            priority: PRIORITIES_MAX + 1,
            ..first
        };
        assert!(Marks::new([high]).check(1).is_err(), "too high a priority");
        let run = |first| Run {
            first,
            count: 1,
            value: 1,
        };
        let twice = Columns {
            priorities: vec![run(0), run(0)],
            ..Columns::default()
        };
        assert!(Marks(Some(Box::new(twice))).check(2).is_err(), "overlap");
    }

    #[test]
    fn the_hash_of_a_key_stays_what_it_is() {
        let keys = [&b""[..], b"a", b"customer-4711"];
        let hashes = keys.map(|key| OrderKey::of(key).0);
        assert_eq!(hashes, [0x4fd0_bfc1, 0x2962_30c0, 0x9bb6_f6f1]);
    }
}
