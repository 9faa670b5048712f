//! Filters that choose subjects by MQTT's rules. Unlike the pattern of a binding, a filter has
//! "all further words" only at its end, its words may be empty or look like wildcards, and a
//! wildcard in the first place does not match a word that begins with `$`.

mod index;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::SUBJECT_BYTES_MAX;

pub use index::FilterIndex;

/// One word of a filter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FilterWord {
    /// Matches this word only. It has no dot, and may be empty.
    Text(String),
    /// Matches any one word.
    One,
    /// Matches all further words, also none.
    Rest,
}

/// Why a text or a list of words is no filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// There is no word, or only an empty one.
    #[error("is empty")]
    Empty,
    /// The filter is longer than any subject.
    #[error("is longer than {SUBJECT_BYTES_MAX} bytes")]
    TooLong,
    /// A word follows `#`.
    #[error("has `#` before its last word")]
    RestNotLast,
    /// A level of an MQTT filter has a wildcard and other characters.
    #[error("has a wildcard that is only a part of a level")]
    WildcardInWord,
    /// A word has a dot, which divides words.
    #[error("has a dot within a word")]
    DotInWord,
}

/// A valid filter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<FilterWord>")]
pub struct SubjectFilter(Vec<FilterWord>);

impl SubjectFilter {
    /// Checks the words.
    ///
    /// # Errors
    /// See [`FilterError`].
    pub fn new(words: Vec<FilterWord>) -> Result<Self, FilterError> {
        let (_, before_last) = words.split_last().ok_or(FilterError::Empty)?;
        if before_last.contains(&FilterWord::Rest) {
            return Err(FilterError::RestNotLast);
        }
        let mut bytes = before_last.len();
        for word in &words {
            bytes += match word {
                FilterWord::Text(text) if text.contains('.') => return Err(FilterError::DotInWord),
                FilterWord::Text(text) => text.len(),
                FilterWord::One | FilterWord::Rest => 1,
            };
        }
        match bytes {
            0 => Err(FilterError::Empty),
            1..=SUBJECT_BYTES_MAX => Ok(Self(words)),
            _ => Err(FilterError::TooLong),
        }
    }

    /// Reads the form of bindings, such as `devices.*.#`.
    ///
    /// # Errors
    /// See [`FilterError`].
    pub fn parse_pattern(pattern: &str) -> Result<Self, FilterError> {
        if pattern.len() > SUBJECT_BYTES_MAX {
            return Err(FilterError::TooLong);
        }
        let words = pattern.split('.').map(|word| match word {
            "*" => FilterWord::One,
            "#" => FilterWord::Rest,
            text => FilterWord::Text(text.into()),
        });
        Self::new(words.collect())
    }

    /// Reads a topic filter of MQTT, such as `devices/+/#`.
    ///
    /// # Errors
    /// See [`FilterError`].
    pub fn from_mqtt(filter: &str) -> Result<Self, FilterError> {
        if filter.len() > SUBJECT_BYTES_MAX {
            return Err(FilterError::TooLong);
        }
        let words = filter.split('/').map(|level| match level {
            "+" => Ok(FilterWord::One),
            "#" => Ok(FilterWord::Rest),
            text if text.contains(['+', '#']) => Err(FilterError::WildcardInWord),
            text => Ok(FilterWord::Text(swap_separators(text))),
        });
        Self::new(words.collect::<Result<_, _>>()?)
    }

    /// The filter as a client of MQTT writes it.
    #[must_use]
    pub fn to_mqtt(&self) -> String {
        swap_separators(&self.spelled("+"))
    }

    /// At least one word.
    #[must_use]
    pub fn words(&self) -> &[FilterWord] {
        &self.0
    }

    /// True if the filter chooses the subject.
    #[must_use]
    pub fn matches(&self, subject: &str) -> bool {
        if subject.starts_with('$') && self.begins_with_wildcard() {
            return false;
        }
        let mut words = subject.split('.');
        for own in &self.0 {
            match (own, words.next()) {
                (FilterWord::Rest, _) => return true,
                (FilterWord::One, Some(_)) => {}
                (FilterWord::Text(text), Some(word)) if text == word => {}
                _ => return false,
            }
        }
        words.next().is_none()
    }

    /// True if this filter matches every subject that `other` matches.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        use FilterWord::{One, Rest, Text};
        match (self.words(), other.words()) {
            ([One | Rest, ..], [Text(first), ..]) if first.starts_with('$') => return false,
            // Every subject has a first word.
            ([One, Rest], [Rest]) => return true,
            _ => {}
        }
        let mut others = other.0.iter();
        for own in &self.0 {
            match (own, others.next()) {
                (Rest, _) => return true,
                (One, Some(One | Text(_))) => {}
                (Text(text), Some(Text(word))) if text == word => {}
                _ => return false,
            }
        }
        others.next().is_none()
    }

    /// The only subject that matches; `None` if the filter has a wildcard.
    #[must_use]
    pub fn exact(&self) -> Option<String> {
        let is_exact = self.0.iter().all(|it| matches!(it, FilterWord::Text(_)));
        is_exact.then(|| self.prefix())
    }

    /// The words before the first wildcard, without a dot after them. Every subject that matches
    /// begins with this text.
    #[must_use]
    pub fn prefix(&self) -> String {
        let texts = self.0.iter().map_while(|word| match word {
            FilterWord::Text(text) => Some(text.as_str()),
            FilterWord::One | FilterWord::Rest => None,
        });
        texts.collect::<Vec<_>>().join(".")
    }

    fn begins_with_wildcard(&self) -> bool {
        !matches!(self.0.first(), Some(FilterWord::Text(_)))
    }

    fn spelled(&self, one: &str) -> String {
        let words = self.0.iter().map(|word| match word {
            FilterWord::Text(text) => text.as_str(),
            FilterWord::One => one,
            FilterWord::Rest => "#",
        });
        words.collect::<Vec<_>>().join(".")
    }
}

impl TryFrom<Vec<FilterWord>> for SubjectFilter {
    type Error = FilterError;

    fn try_from(words: Vec<FilterWord>) -> Result<Self, FilterError> {
        Self::new(words)
    }
}

/// The form of bindings, for people: a word `*` looks like the wildcard there.
impl fmt::Display for SubjectFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.spelled("*"))
    }
}

/// Turns a topic of MQTT into a subject, and back: `/` and `.` change places.
#[must_use]
pub fn swap_separators(text: &str) -> String {
    let mut swapped = String::with_capacity(text.len());
    swapped.extend(text.chars().map(|it| match it {
        '/' => '.',
        '.' => '/',
        other => other,
    }));
    swapped
}
