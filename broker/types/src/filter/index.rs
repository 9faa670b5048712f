//! Finds the filters that match a subject, in a time that does not depend on the other filters.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::mem;
use core::str::Split;

use super::{FilterWord, SubjectFilter};

/// A set of pairs of a filter and a value, as a tree of words. Equal sets are equal values. The
/// length of a filter bounds the depth at 256.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterIndex<T> {
    /// The values of the filters that end here.
    ending: BTreeSet<T>,
    /// The values of the filters whose next word is `Rest`.
    rest: BTreeSet<T>,
    one: Option<Box<Self>>,
    texts: Branches<T>,
}

/// The levels below one level, by their words. Most have one, and a map reserves memory for eleven.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Branches<T> {
    One(Box<str>, Box<FilterIndex<T>>),
    /// Never has exactly one entry.
    Map(BTreeMap<Box<str>, Box<FilterIndex<T>>>),
}

impl<T> Branches<T> {
    const fn new() -> Self {
        Self::Map(BTreeMap::new())
    }

    fn is_empty(&self) -> bool {
        matches!(self, Self::Map(map) if map.is_empty())
    }

    fn get(&self, word: &str) -> Option<&FilterIndex<T>> {
        match self {
            Self::One(only, next) => (**only == *word).then_some(&**next),
            Self::Map(map) => map.get(word).map(|next| &**next),
        }
    }

    fn get_mut(&mut self, word: &str) -> Option<&mut FilterIndex<T>> {
        match self {
            Self::One(only, next) => (**only == *word).then_some(&mut **next),
            Self::Map(map) => map.get_mut(word).map(|next| &mut **next),
        }
    }

    fn get_or_insert(&mut self, word: &str) -> &mut FilterIndex<T> {
        *self = match mem::replace(self, Self::new()) {
            Self::Map(map) if map.is_empty() => Self::One(word.into(), Box::default()),
            Self::One(only, next) if *only != *word => Self::Map(BTreeMap::from([(only, next)])),
            same => same,
        };
        match self {
            Self::One(_, next) => next,
            Self::Map(map) => map.entry(word.into()).or_default(),
        }
    }

    /// Removes a word that is there.
    fn remove(&mut self, word: &str) {
        let Self::Map(mut map) = mem::replace(self, Self::new()) else {
            return;
        };
        map.remove(word);
        if map.len() > 1 {
            *self = Self::Map(map);
        } else if let Some((only, next)) = map.pop_first() {
            *self = Self::One(only, next);
        }
    }
}

impl<T> Default for FilterIndex<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> FilterIndex<T> {
    /// An index without filters.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            ending: BTreeSet::new(),
            rest: BTreeSet::new(),
            one: None,
            texts: Branches::new(),
        }
    }

    /// True if there is no pair.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ending.is_empty()
            && self.rest.is_empty()
            && self.one.is_none()
            && self.texts.is_empty()
    }

    /// Calls `found` once for each pair whose filter matches the subject.
    pub fn visit<'a>(&'a self, subject: &str, mut found: impl FnMut(&'a T)) {
        let mut words = subject.split('.');
        if !subject.starts_with('$') {
            self.walk(words, &mut found);
        } else if let Some(next) = words.next().and_then(|first| self.texts.get(first)) {
            next.walk(words, &mut found);
        }
    }

    fn walk<'a>(&'a self, mut words: Split<'_, char>, found: &mut impl FnMut(&'a T)) {
        self.rest.iter().for_each(&mut *found);
        let Some(word) = words.next() else {
            return self.ending.iter().for_each(found);
        };
        if let Some(next) = &self.one {
            next.walk(words.clone(), found);
        }
        if let Some(next) = self.texts.get(word) {
            next.walk(words, found);
        }
    }
}

impl<T: Ord> FilterIndex<T> {
    /// Adds a pair. True if it is new.
    pub fn insert(&mut self, filter: &SubjectFilter, value: T) -> bool {
        let mut level = self;
        for word in filter.words() {
            level = match word {
                FilterWord::Text(text) => level.texts.get_or_insert(text),
                FilterWord::One => level.one.get_or_insert_default(),
                FilterWord::Rest => return level.rest.insert(value),
            };
        }
        level.ending.insert(value)
    }

    /// Removes a pair. True if it was there.
    pub fn remove(&mut self, filter: &SubjectFilter, value: &T) -> bool {
        self.remove_below(filter.words(), value)
    }

    fn remove_below(&mut self, words: &[FilterWord], value: &T) -> bool {
        match words {
            [] => self.ending.remove(value),
            [FilterWord::Rest, ..] => self.rest.remove(value),
            [FilterWord::One, further @ ..] => {
                let next = self.one.as_mut();
                let was_there = next.is_some_and(|next| next.remove_below(further, value));
                self.one.take_if(|next| next.is_empty());
                was_there
            }
            [FilterWord::Text(text), further @ ..] => {
                let Some(next) = self.texts.get_mut(text.as_str()) else {
                    return false;
                };
                let was_there = next.remove_below(further, value);
                if next.is_empty() {
                    self.texts.remove(text.as_str());
                }
                was_there
            }
        }
    }
}
