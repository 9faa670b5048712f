//! For `#[serde(with)]`: encodes a value with its numbered fields, inside one that has none.

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::fields::{Numbered, Parts};

pub(crate) fn serialize<T: Serialize + Numbered, S: Serializer>(
    value: &T,
    to: S,
) -> Result<S::Ok, S::Error> {
    (value, Bytes::from(Parts::of(value).into_bytes())).serialize(to)
}

pub(crate) fn deserialize<'de, T: Deserialize<'de> + Numbered, D: Deserializer<'de>>(
    from: D,
) -> Result<T, D::Error> {
    let (mut value, fields) = <(T, Bytes)>::deserialize(from)?;
    value.read(&fields).map_err(D::Error::custom)?;
    Ok(value)
}
