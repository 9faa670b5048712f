//! Finds the last values that match a filter, a bounded number at a time. The search jumps over
//! subjects that cannot match, so `devices.*.state` costs a step or two for each device, however
//! many other subjects the device has.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{FilterWord, Offset, SubjectFilter, Wall};
use serde::{Deserialize, Serialize};

use super::{ExchangeLife, LastValueTable};
use crate::held::HeldBodies;

/// Upper bound of the values that one search returns.
pub const FOUND_MAX: usize = 128;
/// Upper bound of the subjects that one search looks at, which takes less than a millisecond.
const EXAMINED_MAX: usize = 1_024;

/// A search in one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueSearch {
    /// The exchange whose values are wanted.
    pub exchange: Arc<ExchangeLife>,
    /// Chooses the subjects.
    pub filter: SubjectFilter,
    /// Subjects before this one are left out.
    pub from: String,
    /// Values that have expired at this time of day are left out.
    pub now: Wall,
    /// Upper bound of the size of the values; the first one may exceed it.
    pub bytes_max: u64,
}

/// The result of a search, which may be empty before its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundValues {
    /// Subject and body of each value, in the order of the subjects.
    pub values: Vec<(Arc<str>, Offset)>,
    /// Where the search goes on; `None` at the end.
    pub next: Option<String>,
}

impl LastValueTable {
    /// Finds the next values. `held` belongs to the same shard.
    #[must_use]
    pub fn find(&self, search: &ValueSearch, held: &HeldBodies) -> FoundValues {
        let mut found = FoundValues::default();
        let Some(exchange) = self.exchanges.get(&search.exchange) else {
            return found;
        };
        let mut entries = exchange.values.from(search.from.as_str().into());
        let (mut examined, mut bytes) = (0, 0);
        while let Some((subject, value)) = entries.next() {
            examined += 1;
            let is_match = search.filter.matches(subject);
            let is_alive = value.expires.is_none_or(|end| search.now <= end);
            let body = value.body.filter(|_| is_match && is_alive);
            bytes += body.and_then(|it| held.size(it)).map_or(0, u64::from);
            let is_full = body.is_some()
                && !found.values.is_empty()
                && (bytes > search.bytes_max || found.values.len() == FOUND_MAX);
            if is_full || examined > EXAMINED_MAX {
                found.next = Some(String::from(&**subject));
                break;
            }
            found
                .values
                .extend(body.map(|it| (Arc::clone(subject), it)));
            if !is_match {
                let Some(next) = next_candidate(&search.filter, subject) else {
                    break;
                };
                entries = exchange.values.from(next.into());
            }
        }
        found
    }
}

/// For a subject that does not match: a later text such that no subject before it matches either.
/// `None` if no later subject matches.
fn next_candidate(filter: &SubjectFilter, subject: &str) -> Option<String> {
    let (mut words, mut start) = (subject.split('.'), 0);
    for own in filter.words() {
        let Some(word) = words.next() else {
            return Some([subject, "\0"].concat());
        };
        match own {
            FilterWord::Text(text) if text != word => {
                let head = &subject[..start];
                let candidates = [[head, text].concat(), [head, text, "."].concat()];
                let later = candidates.into_iter().find(|it| it.as_str() > subject);
                return later.or_else(|| past(head));
            }
            FilterWord::One | FilterWord::Rest if start == 0 && word.starts_with('$') => {
                return Some("%".into());
            }
            _ => start += word.len() + 1,
        }
    }
    // The subject has more words than the filter.
    past(subject.get(..start)?)
}

/// The first text after all that begin with these words and their dot; `None` without words.
fn past(head: &str) -> Option<String> {
    Some([head.strip_suffix('.')?, "/"].concat())
}
