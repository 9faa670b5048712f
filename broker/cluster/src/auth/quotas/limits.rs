//! The quotas as they are declared.

use std::collections::BTreeMap;

/// Upper bounds for what one namespace uses of the cluster. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaLimits {
    /// Size of the messages that its queues, dead-letter queues and topics keep, in bytes.
    pub bytes: Option<u64>,
    /// Messages that clients publish to its queues and topics in a second.
    pub messages_per_second: Option<u64>,
    /// Open connections of its ServiceAccounts.
    pub connections: Option<u64>,
}

impl QuotaLimits {
    const NONE: Self = Self {
        bytes: None,
        messages_per_second: None,
        connections: None,
    };

    fn or(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.or(other.bytes),
            messages_per_second: self.messages_per_second.or(other.messages_per_second),
            connections: self.connections.or(other.connections),
        }
    }
}

/// The quotas of all namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceQuotas {
    default: QuotaLimits,
    by_name: BTreeMap<String, QuotaLimits>,
    pauses_bindings: bool,
}

impl NamespaceQuotas {
    /// Every namespace has the limits of `default`. One that is named has its own instead, as far
    /// as it says any.
    #[must_use]
    pub fn new(
        default: QuotaLimits,
        named: impl IntoIterator<Item = (String, QuotaLimits)>,
    ) -> Self {
        let named = named.into_iter();
        let by_name = named.map(|(name, limits)| (name, limits.or(default)));
        Self {
            default,
            by_name: by_name.collect(),
            pauses_bindings: false,
        }
    }

    /// Makes the limits of bytes also stop the copies from topics of other namespaces.
    #[must_use]
    pub const fn pausing_bindings(mut self) -> Self {
        self.pauses_bindings = true;
        self
    }

    /// The limit of bytes that stops copies from other namespaces.
    pub(super) fn for_copies(&self, namespace: &str) -> Option<u64> {
        self.of(namespace).bytes.filter(|_| self.pauses_bindings)
    }

    /// The limits of a namespace.
    #[must_use]
    pub fn of(&self, namespace: &str) -> QuotaLimits {
        let named = self.by_name.get(namespace).copied();
        named.unwrap_or(self.default)
    }

    /// The namespaces that are named.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    /// Whether no namespace has a limit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let mut all = self.by_name.values().chain([&self.default]);
        all.all(|limits| *limits == QuotaLimits::NONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_namespace_has_the_default_where_it_says_nothing() {
        let default = QuotaLimits {
            bytes: Some(10),
            connections: Some(5),
            ..QuotaLimits::default()
        };
        let shop = QuotaLimits {
            bytes: Some(50),
            messages_per_second: Some(7),
            ..QuotaLimits::default()
        };
        let quotas = NamespaceQuotas::new(default, [("shop".to_owned(), shop)]);

        assert_eq!(quotas.of("other"), default);
        assert_eq!(
            quotas.of("shop"),
            QuotaLimits {
                connections: Some(5),
                ..shop
            }
        );
        assert!(!quotas.is_empty());
        let unlimited = [("shop".to_owned(), QuotaLimits::default())];
        assert!(NamespaceQuotas::new(QuotaLimits::default(), unlimited).is_empty());
    }
}
