//! Decides which namespaces may use a cluster, by `spec.tenancy.allowedNamespaces`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{PoisonError, RwLock};

use kube::core::{Expression, Selector, SelectorExt as _};
use millrace_crds::{
    AllowedFrom, AllowedNamespaces, BrokerClusterSpec, LabelExpression, LabelOperator,
};
use tokio::sync::watch;

use crate::scope::Scope;

/// Labels of a namespace.
type Labels = BTreeMap<String, String>;

/// Whether a cluster accepts the queues and topics of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// The cluster accepts them.
    Given,
    /// The cluster does not accept them.
    Refused,
    /// It depends on the labels of the namespace, which are unknown.
    Unknown,
}

/// Decides whether a cluster in the namespace `own` accepts the resources of the namespace `other`,
/// which has these labels. Pure.
#[must_use]
pub fn consent(
    allowed: &AllowedNamespaces,
    own: &str,
    other: &str,
    labels: Option<&Labels>,
) -> Consent {
    let given = |is_given| match is_given {
        true => Consent::Given,
        false => Consent::Refused,
    };
    match allowed.from {
        _ if own == other => Consent::Given,
        AllowedFrom::Same => Consent::Refused,
        AllowedFrom::All => Consent::Given,
        AllowedFrom::Selector => match (&allowed.selector, labels) {
            (None, _) => Consent::Refused,
            (Some(_), None) => Consent::Unknown,
            (Some(wanted), Some(labels)) => {
                let equal = wanted.match_labels.clone().into_iter();
                let equal = equal.map(|(key, value)| Expression::Equal(key, value));
                let others = wanted.match_expressions.iter().map(expression);
                let selector: Selector = equal.chain(others).collect();
                given(selector.matches(labels))
            }
        },
    }
}

fn expression(wanted: &LabelExpression) -> Expression {
    let key = wanted.key.clone();
    let values = wanted.values.iter().cloned().collect();
    match wanted.operator {
        LabelOperator::In => Expression::In(key, values),
        LabelOperator::NotIn => Expression::NotIn(key, values),
        LabelOperator::Exists => Expression::Exists(key),
        LabelOperator::DoesNotExist => Expression::DoesNotExist(key),
    }
}

/// The known labels of namespaces.
#[derive(Debug, Default)]
pub(crate) struct Namespaces {
    labels: RwLock<BTreeMap<String, Labels>>,
    /// True once the labels of all namespaces were asked for.
    are_read: watch::Sender<bool>,
}

impl Namespaces {
    /// Stores the labels of a namespace; `None` if it is gone or cannot be read. Returns whether
    /// they have changed.
    pub(crate) fn set(&self, namespace: &str, new: Option<Labels>) -> bool {
        let mut labels = self.labels.write().unwrap_or_else(PoisonError::into_inner);
        if labels.get(namespace) == new.as_ref() {
            return false;
        }
        match new {
            Some(new) => labels.insert(namespace.to_owned(), new),
            None => labels.remove(namespace),
        };
        true
    }

    /// Notes that the labels of all namespaces were asked for.
    pub(crate) fn note_read(&self) {
        self.are_read.send_replace(true);
    }

    /// Waits for the first [`Namespaces::note_read`].
    pub(crate) async fn read(&self) {
        let mut are_read = self.are_read.subscribe();
        // The sender is a field of `self`, so the channel is open.
        drop(are_read.wait_for(|are_read| *are_read).await);
    }

    /// The namespaces whose labels are known.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        let labels = self.labels.read().unwrap_or_else(PoisonError::into_inner);
        labels.keys().cloned().collect()
    }

    /// The namespaces of a scope whose labels are not known; `None` if not even their names are.
    pub(crate) fn unread(&self, scope: &Scope) -> Option<BTreeSet<String>> {
        match scope {
            Scope::All => self.are_read.borrow().then(BTreeSet::new),
            Scope::Only(names) => Some(names - &self.names()),
        }
    }

    /// Like [`consent`], with the stored labels of the namespace `other`.
    pub(crate) fn consent(&self, allowed: &AllowedNamespaces, own: &str, other: &str) -> Consent {
        let labels = self.labels.read().unwrap_or_else(PoisonError::into_inner);
        consent(allowed, own, other, labels.get(other))
    }
}

/// True if the quotas depend on the labels of namespaces.
pub(crate) fn lists_tenants(spec: &BrokerClusterSpec) -> bool {
    closes_others(spec) && spec.tenancy.allowed_namespaces.from == AllowedFrom::Selector
}

/// True if the brokers have to know the admitted namespaces. Clients of MQTT store sessions and
/// messages in an exchange that every namespace has without a declaration.
pub(crate) fn closes_others(spec: &BrokerClusterSpec) -> bool {
    has_default(spec) || spec.listeners.any(|kind| kind.is_for_mqtt())
}

pub(crate) fn has_default(spec: &BrokerClusterSpec) -> bool {
    spec.tenancy.client_objects.is_none() && spec.listeners.any(|kind| kind.clients_declare)
}

#[cfg(test)]
mod tests {
    use millrace_crds::NamespaceSelector;

    use super::*;

    #[test]
    fn a_cluster_takes_its_own_namespace_and_those_it_allows() {
        let team = |value: &str| Labels::from([("team".to_owned(), value.to_owned())]);
        let selector = |operator, values: &[&str]| NamespaceSelector {
            match_labels: Labels::new(),
            match_expressions: vec![LabelExpression {
                key: "team".to_owned(),
                operator,
                values: values.iter().map(|value| (*value).to_owned()).collect(),
            }],
        };
        let exact = NamespaceSelector {
            match_labels: team("shop"),
            ..NamespaceSelector::default()
        };
        let (shop, none) = (Some(team("shop")), Some(Labels::new()));
        use {AllowedFrom as From, LabelOperator as Is};
        for (from, selector, labels, expected) in [
            (From::Same, None, shop.clone(), Consent::Refused),
            (From::All, None, None, Consent::Given),
            (From::Selector, None, shop.clone(), Consent::Refused),
            (From::Selector, Some(exact.clone()), None, Consent::Unknown),
            (
                From::Selector,
                Some(exact.clone()),
                shop.clone(),
                Consent::Given,
            ),
            (From::Selector, Some(exact), none.clone(), Consent::Refused),
            (
                From::Selector,
                Some(selector(Is::In, &["shop"])),
                shop.clone(),
                Consent::Given,
            ),
            (
                From::Selector,
                Some(selector(Is::NotIn, &["shop"])),
                shop,
                Consent::Refused,
            ),
            (
                From::Selector,
                Some(selector(Is::Exists, &[])),
                none.clone(),
                Consent::Refused,
            ),
            (
                From::Selector,
                Some(selector(Is::DoesNotExist, &[])),
                none,
                Consent::Given,
            ),
        ] {
            let allowed = AllowedNamespaces { from, selector };
            let found = consent(&allowed, "infra", "shop", labels.as_ref());
            assert_eq!(found, expected, "{allowed:?}");
            assert_eq!(consent(&allowed, "infra", "infra", None), Consent::Given);
        }
    }

    #[test]
    fn a_namespace_is_unread_until_its_labels_or_all_names_are_known() {
        let namespaces = Namespaces::default();
        let some = Scope::Only(["a".to_owned(), "b".to_owned()].into());
        namespaces.set("a", Some(Labels::new()));

        assert_eq!(namespaces.unread(&some), Some(["b".to_owned()].into()));
        assert_eq!(namespaces.unread(&Scope::All), None);
        namespaces.note_read();
        assert_eq!(namespaces.unread(&Scope::All), Some(BTreeSet::new()));
    }

    #[test]
    fn labels_are_news_when_they_change() {
        let namespaces = Namespaces::default();
        let some = Some(Labels::new());

        assert!(namespaces.set("a", some.clone()));
        assert!(!namespaces.set("a", some));
        assert!(namespaces.set("a", None));
        assert!(!namespaces.set("a", None));
    }
}
