//! The messages that a binding of an exchange selects, and the comparison of headers.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use millrace_types::{Expression, MessageFields};
use serde::{Deserialize, Serialize};

use crate::spec::Filter;

/// Beginning of the names that AMQP keeps for extensions.
const EXTENSION_PREFIX: &str = "x-";
/// The argument of an AMQP binding that names its `Matching`, and is never a condition.
const MATCH_ARGUMENT: &str = "x-match";

/// Selects messages by key and headers. Two bindings are the same if all of this is equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selector {
    /// Any text; the type of the exchange gives it its meaning.
    pub key: String,
    /// Sorted and without duplicates.
    conditions: Vec<Condition>,
    matching: Matching,
    /// Has to hold besides the key and the conditions, in every type of exchange.
    pub expression: Option<Expression>,
}

/// Which conditions of a binding have to hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Matching {
    /// All conditions; `x-match: all-with-x` of AMQP.
    #[default]
    All,
    /// At least one condition; `any-with-x`.
    Any,
    /// All conditions whose names do not begin with `x-`; `all`.
    AllButX,
    /// At least one condition whose name does not begin with `x-`; `any`.
    AnyButX,
    /// The conditions only tell bindings apart, as arguments do outside of a headers exchange.
    NotCompared,
}

/// A condition on one header.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Condition {
    /// Name of the header.
    pub name: String,
    /// What one of the headers with this name has to be.
    pub expected: Expected,
}

/// The value that a condition asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Expected {
    /// Any value, or none.
    Present,
    /// A text, an integer or a boolean that reads like this, as in bindings to stored topics.
    Written(String),
    /// This value with this type: a text never equals a number.
    Equal(HeaderValue),
}

/// The value of a header, as far as exchanges compare it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HeaderValue {
    /// The header has no value.
    Void,
    /// Equals binary data with the same bytes.
    Text(String),
    /// Equals a text with the same bytes.
    Binary(Vec<u8>),
    /// An integer of any width.
    Integer(i64),
    /// A truth value.
    Boolean(bool),
    /// A value of any other type, as an encoded `millrace.v1.Header` without a name.
    Encoded(Vec<u8>),
}

impl Selector {
    /// The order of the conditions does not matter.
    #[must_use]
    pub fn new(key: String, mut conditions: Vec<Condition>, matching: Matching) -> Self {
        conditions.sort_unstable();
        conditions.dedup();
        let is_plain =
            conditions.is_empty() && !matches!(matching, Matching::Any | Matching::AnyButX);
        Self {
            key,
            matching: if is_plain { Matching::All } else { matching },
            conditions,
            expression: None,
        }
    }

    /// The same with this expression.
    #[must_use]
    pub fn with(self, expression: Option<Expression>) -> Self {
        Self { expression, ..self }
    }

    /// True if there is no expression, or it selects the message.
    pub fn selects(&self, message: &dyn MessageFields) -> bool {
        self.expression
            .as_ref()
            .is_none_or(|it| it.selects(message))
    }

    /// The conditions, in order of their names.
    #[must_use]
    pub fn conditions(&self) -> &[Condition] {
        &self.conditions
    }

    /// Which conditions have to hold.
    #[must_use]
    pub const fn matching(&self) -> Matching {
        self.matching
    }

    /// Whether the headers of a message fit. `values` returns those of all headers with a name.
    pub fn accepts(&self, values: &dyn Fn(&str) -> Vec<HeaderValue>) -> bool {
        let holds = |it: &Condition| values(&it.name).iter().any(|one| it.expected.is(one));
        let all = self.conditions.iter();
        let mut with_x = all.clone().filter(|it| it.name != MATCH_ARGUMENT);
        let mut but_x = all.filter(|it| !it.name.starts_with(EXTENSION_PREFIX));
        match self.matching {
            Matching::All => with_x.all(holds),
            Matching::Any => with_x.any(holds),
            Matching::AllButX => but_x.all(holds),
            Matching::AnyButX => but_x.any(holds),
            Matching::NotCompared => true,
        }
    }
}

impl From<&Filter> for Selector {
    fn from(filter: &Filter) -> Self {
        let conditions = filter.headers.iter().map(|header| Condition {
            name: header.name.clone(),
            expected: (header.value.clone()).map_or(Expected::Present, Expected::Written),
        });
        let matching = match filter.any && !filter.headers.is_empty() {
            true => Matching::Any,
            false => Matching::All,
        };
        Self::new(filter.pattern.clone(), conditions.collect(), matching)
            .with(filter.selector.clone())
    }
}

impl Expected {
    fn is(&self, value: &HeaderValue) -> bool {
        use HeaderValue::{Binary, Boolean, Integer, Text};
        match (self, value) {
            (Self::Present, _) => true,
            (Self::Written(wanted), Text(text)) => wanted == text,
            (Self::Written(wanted), Integer(number)) => *wanted == number.to_string(),
            (Self::Written(wanted), Boolean(flag)) => *wanted == flag.to_string(),
            (Self::Written(_), _) => false,
            (Self::Equal(Text(text)), Binary(bytes)) | (Self::Equal(Binary(bytes)), Text(text)) => {
                text.as_bytes() == bytes
            }
            (Self::Equal(wanted), _) => wanted == value,
        }
    }

    /// Size of the value, without that of numbers.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Written(text) | Self::Equal(HeaderValue::Text(text)) => text.len(),
            Self::Equal(HeaderValue::Binary(bytes) | HeaderValue::Encoded(bytes)) => bytes.len(),
            Self::Present | Self::Equal(_) => 0,
        }
    }
}
