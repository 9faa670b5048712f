//! Encodes the selectors of bindings. Bindings lie inside many values that cannot have numbered
//! fields, so a selector is a new variant of the binding's last field. A binding without one keeps
//! its bytes, no container can drop one, and an older broker refuses the unknown variant.

use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{Expression, SELECTORS_LEVEL};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::fields::Needs;
use crate::catalogue::{CatalogueCommand, Declared, ExchangeCommand};
use crate::exchange::{Condition, Matching, Selector};
use crate::spec::{Filter, HeaderCondition};

impl Needs {
    /// The level of a selector, in a binding or a consumer.
    pub const SELECTOR: Self = Self {
        level: SELECTORS_LEVEL,
        field: "selector",
    };
}

/// The first two variants have the bytes of `false` and `true`.
#[derive(Serialize, Deserialize)]
enum StoredAny {
    All,
    Any,
    Selecting(bool, Expression),
}

/// The first five variants are those of `Matching`.
#[derive(Serialize, Deserialize)]
enum StoredMatching {
    All,
    Any,
    AllButX,
    AnyButX,
    NotCompared,
    Selecting(Matching, Expression),
}

impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let last = match (self.any, &self.selector) {
            (false, None) => StoredAny::All,
            (true, None) => StoredAny::Any,
            (any, Some(selector)) => StoredAny::Selecting(any, selector.clone()),
        };
        (&self.pattern, &self.headers, last).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (pattern, headers, last) =
            <(String, Vec<HeaderCondition>, StoredAny)>::deserialize(from)?;
        let (any, selector) = match last {
            StoredAny::All => (false, None),
            StoredAny::Any => (true, None),
            StoredAny::Selecting(any, selector) => (any, Some(selector)),
        };
        Ok(Self {
            pattern,
            headers,
            any,
            selector,
        })
    }
}

impl Serialize for Selector {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let (key, conditions, matching) = (&self.key, self.conditions(), self.matching());
        match self.expression.clone() {
            None => (key, conditions, matching).serialize(to),
            Some(it) => (key, conditions, StoredMatching::Selecting(matching, it)).serialize(to),
        }
    }
}

impl<'de> Deserialize<'de> for Selector {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (key, conditions, last) =
            <(String, Vec<Condition>, StoredMatching)>::deserialize(from)?;
        let (matching, expression) = match last {
            StoredMatching::All => (Matching::All, None),
            StoredMatching::Any => (Matching::Any, None),
            StoredMatching::AllButX => (Matching::AllButX, None),
            StoredMatching::AnyButX => (Matching::AnyButX, None),
            StoredMatching::NotCompared => (Matching::NotCompared, None),
            StoredMatching::Selecting(matching, expression) => (matching, Some(expression)),
        };
        Ok(Self::new(key, conditions, matching).with(expression))
    }
}

impl Declared {
    pub(crate) fn has_selector(&self) -> bool {
        (self.spec.bindings().iter()).any(|it| it.filter.selector.is_some())
    }
}

impl CatalogueCommand {
    /// True if a command that older brokers know has a binding with a selector.
    pub(crate) fn has_selector(&self) -> bool {
        match self {
            Self::ApplyTopology {
                upserts: objects, ..
            }
            | Self::Declare { objects, .. } => objects.iter().any(Declared::has_selector),
            Self::Redeclare { object, .. } => object.has_selector(),
            Self::Bind { made, removed } => {
                (made.iter().chain(removed)).any(|it| it.binding.filter.selector.is_some())
            }
            Self::Exchange {
                exchange: Some(ExchangeCommand::Bind { made, removed }),
            } => (made.iter().chain(removed)).any(|it| it.selector.expression.is_some()),
            _ => false,
        }
    }
}
