//! Numbered fields: what commands and states got after format version 2 was frozen. The fields of
//! version 2 are encoded by position, so none can be added to them. A numbered field follows behind
//! them, and only if it differs from its default. So equal values have equal bytes, and a value
//! without numbered fields is encoded as it was before they existed.
//!
//! `numbered!` lists the numbered fields of a type. Encoded, each one is a *part*: its number, the
//! length of its content, and the content. Parts come in the order of their numbers. A number that
//! the reader does not know is an error, because the field changes what the value means.

use alloc::sync::Arc;
use alloc::vec::Vec;

use postcard::take_from_bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::DecodeError;
use crate::chunks::Chunks;

/// A type that has numbered fields, or contains values that have some.
pub(crate) trait Numbered {
    /// Writes the fields that differ from their defaults.
    fn write(&self, to: &mut Parts);
    /// Sets the fields that `write` has written.
    fn read(&mut self, bytes: &[u8]) -> Result<(), DecodeError>;
}

/// A field that brokers of earlier versions do not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Needs {
    /// The feature level that the cluster must have before the field may be used.
    pub level: u32,
    /// Name of the field.
    pub field: &'static str,
}

/// Numbered fields as they are encoded.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    bytes: Vec<u8>,
    /// The field that needs the highest feature level.
    needs: Option<Needs>,
}

impl Parts {
    /// The numbered fields of a value.
    pub(crate) fn of(value: &impl Numbered) -> Self {
        Self::after(Vec::new(), value)
    }

    /// Appends the numbered fields of a value to `bytes`, without a second copy of them.
    pub(crate) fn after(bytes: Vec<u8>, value: &impl Numbered) -> Self {
        let mut parts = Self { bytes, needs: None };
        value.write(&mut parts);
        parts
    }

    pub(crate) const fn needs(&self) -> Option<Needs> {
        self.needs
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Adds a part with the content that `write` writes; adds none if the content is empty.
    pub(crate) fn part<K: Serialize>(&mut self, key: &K, write: impl FnOnce(&mut Self)) {
        let start = self.bytes.len();
        write(self);
        let length = self.bytes.len() - start;
        if length > 0 {
            let head = postcard::to_vec(&(key, length)).expect("a vector grows");
            self.bytes.splice(start..start, head);
        }
    }

    /// Adds a field, unless it has its default value.
    pub(crate) fn value<T>(&mut self, number: u32, needs: Needs, value: &T)
    where
        T: Default + PartialEq + Serialize,
    {
        if *value == T::default() {
            return;
        }
        self.needs = self.needs.max(Some(needs));
        self.part(&number, |to| {
            let bytes = core::mem::take(&mut to.bytes);
            to.bytes = postcard::serialize_with_flavor(value, bytes)
                .expect("a vector grows and every collection knows its length");
        });
    }
}

/// Calls `read` with the key and the content of each part.
pub(crate) fn each_part<K: Copy + Ord + DeserializeOwned>(
    mut bytes: &[u8],
    mut read: impl FnMut(K, &[u8]) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let mut last = None;
    while !bytes.is_empty() {
        let part = take_from_bytes::<(K, &[u8])>(bytes).map_err(DecodeError::Malformed)?;
        let ((key, content), rest) = part;
        if content.is_empty() || last >= Some(key) {
            let message = "numbered fields are empty or not in order";
            return Err(DecodeError::Inconsistent(message));
        }
        read(key, content)?;
        (last, bytes) = (Some(key), rest);
    }
    Ok(())
}

/// Lists the numbered fields of a struct, or of the variants of an enum:
///
/// ```text
/// numbered! { struct Session { 1: lease_ms since 3 } }
/// numbered! { enum Command { ConfigureQueue { 1: spec }, OpenSession { 1: lease_ms since 3 } } }
/// ```
///
/// `since` names the feature level that brings the field. The field itself has `#[serde(skip)]`, so
/// that it is not encoded by position. An entry without `since` is a field of version 2 whose value
/// has numbered fields. A number is never used for another field of the same struct or variant.
macro_rules! numbered {
    (struct $type:ident {}) => {
        impl $crate::codec::fields::Numbered for $type {
            fn write(&self, _: &mut $crate::codec::fields::Parts) {}

            fn read(&mut self, bytes: &[u8]) -> Result<(), $crate::codec::DecodeError> {
                $crate::codec::fields::each_part(bytes, |number, _| {
                    Err($crate::codec::DecodeError::field(stringify!($type), number))
                })
            }
        }
    };
    (struct $type:ident { $($number:literal: $field:ident $(since $level:tt)?),+ $(,)? }) => {
        impl $crate::codec::fields::Numbered for $type {
            fn write(&self, to: &mut $crate::codec::fields::Parts) {
                let Self { $($field,)+ .. } = self;
                $(numbered!(@write to, $number, $field $(, $level)?);)+
            }

            fn read(&mut self, bytes: &[u8]) -> Result<(), $crate::codec::DecodeError> {
                let Self { $($field,)+ .. } = self;
                $crate::codec::fields::each_part(bytes, |number, content| match number {
                    $($number => numbered!(@read content, $field $(, $level)?),)+
                    _ => Err($crate::codec::DecodeError::field(stringify!($type), number)),
                })
            }
        }
    };
    (enum $type:ident {
        $($variant:ident {
            $($number:literal: $field:ident $(since $level:tt)?),+ $(,)?
        }),+ $(,)?
    }) => {
        impl $crate::codec::fields::Numbered for $type {
            fn write(&self, to: &mut $crate::codec::fields::Parts) {
                match self {
                    $(Self::$variant { $($field,)+ .. } => {
                        $(numbered!(@write to, $number, $field $(, $level)?);)+
                    })+
                    _ => {}
                }
            }

            fn read(&mut self, bytes: &[u8]) -> Result<(), $crate::codec::DecodeError> {
                let read = |number, content: &[u8]| match (&mut *self, number) {
                    $($((Self::$variant { $field, .. }, $number) => {
                        numbered!(@read content, $field $(, $level)?)
                    })+)+
                    _ => Err($crate::codec::DecodeError::field(stringify!($type), number)),
                };
                $crate::codec::fields::each_part(bytes, read)
            }
        }
    };
    (@write $to:ident, $number:literal, $field:ident) => {
        $to.part::<u32>(&$number, |to| $crate::codec::fields::Numbered::write($field, to))
    };
    (@write $to:ident, $number:literal, $field:ident, $level:tt) => {{
        let (level, field) = ($level, stringify!($field));
        $to.value($number, $crate::codec::fields::Needs { level, field }, $field)
    }};
    (@read $content:ident, $field:ident) => {
        $crate::codec::fields::Numbered::read($field, $content)
    };
    (@read $content:ident, $field:ident, $level:tt) => {{
        *$field = $crate::codec::whole(postcard::take_from_bytes($content))?;
        Ok(())
    }};
}
pub(crate) use numbered;

fn missing() -> DecodeError {
    DecodeError::Inconsistent("numbered fields belong to a value that does not exist")
}

impl<T: Numbered + Clone> Numbered for Arc<T> {
    fn write(&self, to: &mut Parts) {
        T::write(self, to);
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        Self::make_mut(self).read(bytes)
    }
}

impl<T: Numbered> Numbered for Option<T> {
    fn write(&self, to: &mut Parts) {
        if let Some(value) = self {
            value.write(to);
        }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        self.as_mut().ok_or_else(missing)?.read(bytes)
    }
}

/// Each value is a part, and its index is the key.
impl<T: Numbered> Numbered for Vec<T> {
    fn write(&self, to: &mut Parts) {
        for (index, value) in self.iter().enumerate() {
            to.part(&index, |to| value.write(to));
        }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        each_part(bytes, |index: usize, content| {
            self.get_mut(index).ok_or_else(missing)?.read(content)
        })
    }
}

/// Each value is a part, and its key is that of the map.
impl<K, V> Numbered for Chunks<K, V>
where
    K: Copy + Ord + Serialize + DeserializeOwned,
    V: Numbered + Clone,
{
    fn write(&self, to: &mut Parts) {
        for (key, value) in self.iter() {
            to.part(key, |to| value.write(to));
        }
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), DecodeError> {
        each_part(bytes, |key: K, content| {
            self.get_mut(&key).ok_or_else(missing)?.read(content)
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;

    /// A type with fields of two feature levels, and with a field of version 2 whose value has
    /// numbered fields.
    #[derive(Clone, Debug, Default, PartialEq)]
    struct Outer {
        inner: Vec<Arc<Inner>>,
        one: Option<Inner>,
        by_key: Chunks<u64, Inner>,
        name: alloc::string::String,
    }

    #[derive(Clone, Debug, Default, PartialEq)]
    struct Inner {
        small: u8,
        list: Vec<u64>,
    }

    numbered! { struct Outer { 1: inner, 2: one, 3: name since 4, 7: by_key } }
    numbered! { struct Inner { 1: small since 3, 300: list since 5 } }

    impl Outer {
        /// The value as format version 2 encodes it, without its numbered fields.
        fn plain(&self) -> Self {
            Self {
                inner: vec![Arc::default(); self.inner.len()],
                one: self.one.as_ref().map(|_| Inner::default()),
                by_key: self
                    .by_key
                    .keys()
                    .map(|key| (*key, Inner::default()))
                    .collect(),
                name: Default::default(),
            }
        }
    }

    fn inner() -> impl Strategy<Value = Inner> {
        let list = prop_oneof![Just(Vec::new()), prop::collection::vec(any::<u64>(), 1..40)];
        (0..3_u8, list).prop_map(|(small, list)| Inner { small, list })
    }

    fn outer() -> impl Strategy<Value = Outer> {
        let inners = prop::collection::vec(inner().prop_map(Arc::new), 0..5);
        let by_key = prop::collection::btree_map(any::<u64>(), inner(), 0..5);
        let parts = (inners, prop::option::of(inner()), by_key, "[a-z]{0,3}");
        parts.prop_map(|(inner, one, by_key, name)| Outer {
            inner,
            one,
            by_key: by_key.into_iter().collect(),
            name,
        })
    }

    proptest! {
        #[test]
        fn fields_are_read_as_they_were_written(value in outer()) {
            let parts = Parts::of(&value);
            let mut read = value.plain();
            prop_assert_eq!(parts.needs().is_none(), read == value);
            prop_assert_eq!(parts.needs().is_none(), parts.bytes.is_empty());
            prop_assert_eq!(read.read(&parts.bytes), Ok(()));
            prop_assert_eq!(read, value);
        }

        #[test]
        fn no_bytes_make_reading_panic(bytes in prop::collection::vec(0..9_u8, 0..60)) {
            let mut value = Outer { inner: vec![Arc::default(); 3], ..Outer::default() };
            drop(value.read(&bytes));
        }
    }

    #[test]
    fn the_highest_feature_level_counts() {
        let inner = |small, list| Arc::new(Inner { small, list });
        let mut value = Outer::default();
        let needs = |value: &Outer| {
            Parts::of(value)
                .needs()
                .map(|needs| (needs.level, needs.field))
        };
        assert_eq!(needs(&value), None);
        value.inner = vec![inner(1, vec![]), inner(0, vec![1])];
        assert_eq!(needs(&value), Some((5, "list")));
        value.inner.pop();
        assert_eq!(needs(&value), Some((3, "small")));
        value.name = "n".into();
        assert_eq!(needs(&value), Some((4, "name")));
    }

    #[test]
    fn unknown_and_misplaced_fields_are_refused() {
        let mut value = Outer::default();
        let of = |of, number| Err(DecodeError::Field { of, number });
        assert_eq!(value.read(&[4, 1, 0]), of("Outer", 4));
        value.one = Some(Inner::default());
        assert_eq!(value.read(&[2, 3, 9, 1, 0]), of("Inner", 9));
        assert_eq!(value.read(&[2, 3, 1, 1, 8]), Ok(()));
        for (bytes, why) in [
            (&[2, 0][..], "an empty part"),
            (&[2, 3, 1, 1, 8, 1, 0], "a lower number after a higher one"),
            (
                &[1, 5, 0, 3, 1, 1, 8],
                "a field of an element that does not exist",
            ),
        ] {
            let error = value.read(bytes).unwrap_err();
            assert!(
                matches!(error, DecodeError::Inconsistent(_)),
                "{why}: {error}"
            );
        }
        let cut = value.read(&[2, 3, 1]).unwrap_err();
        assert!(matches!(cut, DecodeError::Malformed(_)), "{cut}");
        assert_eq!(
            value.read(&[2, 4, 1, 2, 8, 8]),
            Err(DecodeError::Trailing(1))
        );
    }
}
