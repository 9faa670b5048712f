//! A message as selectors see it.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Texts that differ only after this many bytes have the same hash.
const HASHED_BYTES_MAX: usize = 256;

/// Gives selectors the values of a message. A value must not change while the message is stored.
pub trait MessageFields {
    /// `Null` if the message has no such field.
    fn value(&self, name: &FieldName) -> FieldValue<'_>;
}

/// A message without fields.
impl MessageFields for () {
    fn value(&self, _: &FieldName) -> FieldValue<'_> {
        FieldValue::Null
    }
}

/// A message with nothing but these headers.
impl<const N: usize> MessageFields for [(&str, FieldValue<'_>); N] {
    fn value(&self, name: &FieldName) -> FieldValue<'_> {
        let is_named = |own: &str| matches!(name, FieldName::Header(name) if **name == *own);
        let found = self.iter().find(|header| is_named(header.0));
        found.map_or(FieldValue::Null, |header| header.1.borrowed())
    }
}

/// The meaning of a name in a selector.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FieldName {
    /// The header with this name.
    Header(Box<str>),
    /// A field of the message itself.
    Jms(JmsField),
}

/// The fields of a message for which JMS has names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum JmsField {
    /// `JMSMessageID`.
    MessageId,
    /// `JMSCorrelationID`.
    CorrelationId,
    /// `JMSType`.
    Type,
    /// `JMSPriority`.
    Priority,
    /// `JMSTimestamp`, in milliseconds since 1970.
    Timestamp,
    /// `JMSDeliveryMode`: `PERSISTENT` or `NON_PERSISTENT`.
    DeliveryMode,
    /// `JMSXGroupID`.
    GroupId,
    /// `JMSXUserID`.
    UserId,
    /// `JMSXAppID`.
    AppId,
}

/// The value of a field, or of a part of a selector.
#[derive(Clone, Debug)]
pub enum FieldValue<'a> {
    /// Missing or unknown.
    Null,
    /// A truth value.
    Boolean(bool),
    /// An integer of any width.
    Integer(i64),
    /// A floating-point number.
    Decimal(f64),
    /// Never equals a number.
    Text(Cow<'a, str>),
    /// Equals nothing; `ANY` looks at its elements.
    List(Vec<FieldValue<'a>>),
    /// A value of another type, which equals nothing.
    Other,
}

impl FieldName {
    /// The meaning of a name without quotes. `None` for a field of JMS that changes with
    /// deliveries, or that JMS does not allow in selectors.
    pub(super) fn of(word: &str) -> Option<Self> {
        Some(Self::Jms(match word {
            "JMSMessageID" => JmsField::MessageId,
            "JMSCorrelationID" => JmsField::CorrelationId,
            "JMSType" => JmsField::Type,
            "JMSPriority" => JmsField::Priority,
            "JMSTimestamp" => JmsField::Timestamp,
            "JMSDeliveryMode" => JmsField::DeliveryMode,
            "JMSXGroupID" => JmsField::GroupId,
            "JMSXUserID" => JmsField::UserId,
            "JMSXAppID" => JmsField::AppId,
            "JMSXDeliveryCount" | "JMSRedelivered" | "JMSDestination" | "JMSReplyTo"
            | "JMSExpiration" | "JMSDeliveryTime" => return None,
            _ => return Some(Self::Header(word.into())),
        }))
    }
}

impl FieldValue<'_> {
    /// The hash of the value, or those of a list's elements, each once. Values that a selector
    /// finds equal have the same hash.
    #[must_use]
    pub fn hashes(&self) -> Vec<u64> {
        let mut hashes: Vec<u64> = self.elements().iter().filter_map(Self::digest).collect();
        hashes.sort_unstable();
        hashes.dedup();
        hashes
    }

    pub(super) fn digest(&self) -> Option<u64> {
        let fnv = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        match self {
            Self::Boolean(flag) => Some(u64::from(*flag)),
            Self::Text(text) => Some(text.bytes().take(HASHED_BYTES_MAX).fold(1, fnv)),
            // The sum turns -0 into 0.
            other => Some((other.decimal()? + 0.0).to_bits()),
        }
    }

    /// A single value counts as a list with one element.
    pub(super) fn elements(&self) -> &[Self] {
        match self {
            Self::Null => &[],
            Self::List(elements) => elements,
            single => core::slice::from_ref(single),
        }
    }

    pub(super) const fn decimal(&self) -> Option<f64> {
        match self {
            Self::Integer(number) => Some(*number as f64),
            Self::Decimal(number) => Some(*number),
            _ => None,
        }
    }

    pub(super) fn borrowed(&self) -> FieldValue<'_> {
        match self {
            Self::Text(text) => FieldValue::Text(Cow::Borrowed(text)),
            other => other.clone(),
        }
    }
}
