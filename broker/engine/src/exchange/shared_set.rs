//! An ordered set that is copied in constant time. Its values lie in parts which copies share, so
//! a change copies one part and the list of parts.

use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Upper bound of the values in a part.
const PART_MAX: usize = 256;

/// No part is empty.
#[derive(Clone, Debug)]
pub(crate) struct SharedSet<T>(Arc<Vec<Arc<Vec<T>>>>);

impl<T> Default for SharedSet<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: PartialEq> PartialEq for SharedSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T> SharedSet<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|part| part.len()).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flat_map(|part| part.iter())
    }

    /// The values from the first one on for which `is_before` is false.
    pub(crate) fn seek<F>(&self, is_before: F) -> impl Iterator<Item = &T> + use<'_, T, F>
    where
        F: Fn(&T) -> bool,
    {
        let (part, at) = self.position(is_before);
        let mut parts = self.0.get(part..).unwrap_or_default().iter();
        let first = parts.next().and_then(|first| first.get(at..));
        let later = parts.flat_map(|part| part.iter());
        first.unwrap_or_default().iter().chain(later)
    }

    /// Number of values at the beginning for which `is_before` is true.
    pub(crate) fn rank(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (part, at) = self.position(is_before);
        let before = self.0.iter().take(part);
        before.map(|part| part.len()).sum::<usize>() + at
    }

    /// Part and index of the first value for which `is_before` is false; the end of the last part
    /// if there is none.
    fn position(&self, is_before: impl Fn(&T) -> bool) -> (usize, usize) {
        let ends_before = |part: &Arc<Vec<T>>| part.last().is_some_and(&is_before);
        let last = self.0.len().saturating_sub(1);
        let part = self.0.partition_point(ends_before).min(last);
        let values = self.0.get(part);
        (part, values.map_or(0, |it| it.partition_point(&is_before)))
    }

    /// Number of values that this set does not share with another one.
    #[cfg(test)]
    pub(crate) fn unshared(&self, other: &Self) -> usize {
        let is_shared = |part: &&Arc<Vec<T>>| other.0.iter().any(|it| Arc::ptr_eq(it, part));
        let own = self.0.iter().filter(|part| !is_shared(part));
        own.map(|part| part.len()).sum()
    }
}

impl<T: Clone + Ord> SharedSet<T> {
    pub(crate) fn contains(&self, value: &T) -> bool {
        self.seek(|it| it < value).next() == Some(value)
    }

    /// Returns false if the set has the value already.
    pub(crate) fn insert(&mut self, value: T) -> bool {
        if self.contains(&value) {
            return false;
        }
        let (part, at) = self.position(|it| *it < value);
        let parts = Arc::make_mut(&mut self.0);
        let Some(values) = parts.get_mut(part).map(Arc::make_mut) else {
            parts.push(Arc::new(Vec::from([value])));
            return true;
        };
        values.insert(at, value);
        if values.len() > PART_MAX {
            let upper = values.split_off(PART_MAX / 2);
            values.shrink_to_fit();
            parts.insert(part + 1, Arc::new(upper));
        }
        true
    }

    /// Returns false if the set does not have the value.
    pub(crate) fn remove(&mut self, value: &T) -> bool {
        if !self.contains(value) {
            return false;
        }
        let (part, at) = self.position(|it| it < value);
        let parts = Arc::make_mut(&mut self.0);
        let values = Arc::make_mut(&mut parts[part]);
        values.remove(at);
        if values.is_empty() {
            parts.remove(part);
        }
        true
    }
}

impl<T: Serialize> Serialize for SharedSet<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.len()))?;
        for value in self.iter() {
            list.serialize_element(value)?;
        }
        list.end()
    }
}

impl<'de, T: Clone + Ord + Deserialize<'de>> Deserialize<'de> for SharedSet<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut set = Self::default();
        for value in Vec::<T>::deserialize(deserializer)? {
            set.insert(value);
        }
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    fn numbers(count: usize, below: u32) -> impl Iterator<Item = u32> {
        let next = |x: &u32| Some(x.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
        let all = core::iter::successors(Some(7), next);
        all.map(move |x| (x >> 8) % below).take(count)
    }

    #[test]
    fn the_set_holds_what_an_ordinary_one_holds() {
        let (mut set, mut naive) = (SharedSet::default(), BTreeSet::new());
        for (turn, number) in numbers(9_000, 2_000).enumerate() {
            match turn % 3 {
                0 => assert_eq!(set.remove(&number), naive.remove(&number)),
                _ => assert_eq!(set.insert(number), naive.insert(number)),
            }
        }
        assert!(set.iter().eq(&naive));
        for from in (0..=2_000).step_by(50) {
            assert!(set.seek(|it| *it < from).eq(naive.range(from..)));
            assert_eq!(set.rank(|it| *it < from), naive.range(..from).count());
        }
        naive.iter().for_each(|number| assert!(set.remove(number)));
        assert_eq!(set, SharedSet::default());
    }

    #[test]
    fn a_change_copies_one_part_however_large_the_set_is() {
        let mut set = SharedSet::default();
        for (turn, number) in numbers(10_000, u32::MAX >> 8).enumerate() {
            let view = set.clone();
            set.insert(number);
            if turn % 100 == 0 {
                assert!(set.unshared(&view) <= PART_MAX + 1);
            }
        }
        assert!(set.0.len() <= 10_000 / (PART_MAX / 2));
    }
}
