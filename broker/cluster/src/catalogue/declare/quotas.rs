//! How many queues and topics clients may declare, by namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

/// The word in a list that closes the namespaces which the list does not name.
const ONLY: &str = "only";

/// Upper bounds of the queues and topics that clients may have, by namespace. By default, they may
/// have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientQuotas {
    by_namespace: BTreeMap<String, u32>,
    /// Quota of the namespaces that have none of their own.
    others: u32,
    /// True if the queues and topics of those namespaces are closed to clients.
    closes_others: bool,
}

/// A text does not describe quotas.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is neither a number nor a list like shop=1000,billing=50")]
pub struct QuotasError(String);

impl ClientQuotas {
    /// The same quota for every namespace.
    #[must_use]
    pub const fn everywhere(quota: u32) -> Self {
        Self {
            by_namespace: BTreeMap::new(),
            others: quota,
            closes_others: false,
        }
    }

    /// The quota of a namespace; 0 if clients may declare nothing there.
    #[must_use]
    pub fn of(&self, namespace: &str) -> u32 {
        let quota = self.by_namespace.get(namespace).copied();
        quota.unwrap_or(self.others)
    }

    /// The namespaces whose queues and topics clients may use; `None` for all.
    pub(crate) fn admitted(&self) -> Option<BTreeSet<String>> {
        let names = || self.by_namespace.keys().cloned().collect();
        self.closes_others.then(names)
    }
}

/// Parses `1000`, which holds for every namespace, or `shop=1000,billing=50`. A list may contain
/// one number without a namespace, for all others, or the word `only`, which closes them. An empty
/// text allows nothing.
impl FromStr for ClientQuotas {
    type Err = QuotasError;

    fn from_str(text: &str) -> Result<Self, QuotasError> {
        let wrong = || QuotasError(text.to_owned());
        let mut quotas = Self::default();
        for part in text
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
        {
            if part == ONLY {
                quotas.closes_others = true;
                continue;
            }
            let (namespace, quota) = match part.split_once('=') {
                Some((namespace, quota)) => (Some(namespace), quota),
                None => (None, part),
            };
            let quota = quota.parse().map_err(|_| wrong())?;
            match namespace {
                Some("") => return Err(wrong()),
                Some(namespace) => {
                    quotas.by_namespace.insert(namespace.to_owned(), quota);
                }
                None => quotas.others = quota,
            }
        }
        match quotas.closes_others && quotas.others > 0 {
            true => Err(wrong()),
            false => Ok(quotas),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_are_for_every_namespace_or_for_some() {
        for (text, shop, other) in [
            ("", 0, 0),
            ("7", 7, 7),
            ("shop=5", 5, 0),
            ("shop=5,only", 5, 0),
            ("shop=0, 9", 0, 9),
            ("billing=1,shop=2,3", 2, 3),
        ] {
            let quotas: ClientQuotas = text.parse().unwrap();
            assert_eq!(
                (quotas.of("shop"), quotas.of("other")),
                (shop, other),
                "{text}"
            );
        }
        for wrong in ["x", "shop=", "=5", "shop=5=6", "-1", "5,only"] {
            assert!(
                wrong.parse::<ClientQuotas>().is_err(),
                "{wrong:?} was taken"
            );
        }
    }
}
