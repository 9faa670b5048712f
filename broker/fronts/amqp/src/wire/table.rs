//! Tables and their values. A value keeps its type and width, so it is written as it was read.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::fields::{Fields, Malformed, put_long, put_short};

/// Upper bound for tables and arrays inside each other, which bounds the recursion.
pub(super) const DEPTH_MAX: usize = 64;

/// Names with values, in their order. Names may repeat.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Table(pub(crate) Vec<(Bytes, Value)>);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Void,
    Bool(bool),
    I8(i8),
    U8(u8),
    I16(i16),
    U16(u16),
    I32(i32),
    U32(u32),
    I64(i64),
    F32(f32),
    F64(f64),
    /// `digits` divided by ten to the power of `scale`.
    Decimal {
        scale: u8,
        digits: i32,
    },
    /// Seconds since 1970.
    Time(u64),
    /// Usually UTF-8, but nothing enforces that.
    Text(Bytes),
    Binary(Bytes),
    Array(Vec<Value>),
    Table(Table),
}

impl Table {
    /// Reads a table with its length.
    pub(crate) fn decode(fields: &mut Fields) -> Result<Self, Malformed> {
        Self::decode_entries(fields.long()?)
    }

    /// Reads a table without its length.
    pub(crate) fn decode_entries(bytes: Bytes) -> Result<Self, Malformed> {
        Self::entries(Fields(bytes), DEPTH_MAX)
    }

    fn entries(mut fields: Fields, levels: usize) -> Result<Self, Malformed> {
        let mut entries = Vec::new();
        while !fields.0.is_empty() {
            entries.push((fields.short()?, Value::decode(&mut fields, levels)?));
        }
        Ok(Self(entries))
    }

    /// Writes the table with its length.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_long(out, |out| {
            for (name, value) in &self.0 {
                put_short(out, name);
                value.encode(out);
            }
        });
    }

    /// The first value with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        let found = self.0.iter().find(|(own, _)| own == name.as_bytes());
        found.map(|(_, value)| value)
    }

    /// Removes all values with this name, and returns the first.
    pub(crate) fn remove(&mut self, name: &str) -> Option<Value> {
        let first = self.get(name).cloned()?;
        self.0.retain(|(own, _)| own != name.as_bytes());
        Some(first)
    }

    /// Adds a value in place of those with the same name.
    pub(crate) fn set(&mut self, name: &'static str, value: Value) {
        self.remove(name);
        self.0.push((name.into(), value));
    }
}

impl<const N: usize> From<[(&'static str, Value); N]> for Table {
    fn from(entries: [(&'static str, Value); N]) -> Self {
        Self(entries.map(|(name, value)| (name.into(), value)).into())
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl Value {
    /// The number, if this is an integer of any width.
    pub(crate) fn integer(&self) -> Option<i64> {
        Some(match *self {
            Self::I8(number) => number.into(),
            Self::U8(number) => number.into(),
            Self::I16(number) => number.into(),
            Self::U16(number) => number.into(),
            Self::I32(number) => number.into(),
            Self::U32(number) => number.into(),
            Self::I64(number) => number,
            _ => return None,
        })
    }

    /// The text, if this is one in UTF-8.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Text(bytes) => std::str::from_utf8(bytes).ok(),
            _ => None,
        }
    }

    /// The name of the type in RabbitMQ's error texts.
    pub(crate) const fn type_name(&self) -> &'static str {
        match self {
            Self::Void => "void",
            Self::Bool(_) => "bool",
            Self::I8(_) => "byte",
            Self::U8(_) => "unsignedbyte",
            Self::I16(_) => "short",
            Self::U16(_) => "unsignedshort",
            Self::I32(_) => "signedint",
            Self::U32(_) => "unsignedint",
            Self::I64(_) => "long",
            Self::F32(_) => "float",
            Self::F64(_) => "double",
            Self::Decimal { .. } => "decimal",
            Self::Time(_) => "timestamp",
            Self::Text(_) => "longstr",
            Self::Binary(_) => "binary",
            Self::Array(_) => "array",
            Self::Table(_) => "table",
        }
    }

    fn decode(fields: &mut Fields, levels: usize) -> Result<Self, Malformed> {
        let deeper = || levels.checked_sub(1).ok_or(Malformed::TooDeep(DEPTH_MAX));
        Ok(match fields.u8()? {
            b'V' => Self::Void,
            b't' => Self::Bool(fields.u8()? != 0),
            b'b' => Self::I8(i8::from_be_bytes(fields.array()?)),
            b'B' => Self::U8(fields.u8()?),
            b's' => Self::I16(i16::from_be_bytes(fields.array()?)),
            b'u' => Self::U16(fields.u16()?),
            b'I' => Self::I32(i32::from_be_bytes(fields.array()?)),
            b'i' => Self::U32(fields.u32()?),
            b'l' | b'L' => Self::I64(i64::from_be_bytes(fields.array()?)),
            b'f' => Self::F32(f32::from_be_bytes(fields.array()?)),
            b'd' => Self::F64(f64::from_be_bytes(fields.array()?)),
            b'D' => Self::Decimal {
                scale: fields.u8()?,
                digits: i32::from_be_bytes(fields.array()?),
            },
            b'T' => Self::Time(fields.u64()?),
            b'S' => Self::Text(fields.long()?),
            b'x' => Self::Binary(fields.long()?),
            b'F' => Self::Table(Table::entries(Fields(fields.long()?), deeper()?)?),
            b'A' => {
                let (mut inner, levels) = (Fields(fields.long()?), deeper()?);
                let mut values = Vec::new();
                while !inner.0.is_empty() {
                    values.push(Self::decode(&mut inner, levels)?);
                }
                Self::Array(values)
            }
            other => return Err(Malformed::ValueType(other)),
        })
    }

    fn encode(&self, out: &mut BytesMut) {
        let mut put = |kind: u8, bytes: &[u8]| {
            out.put_u8(kind);
            out.put_slice(bytes);
        };
        match self {
            Self::Void => put(b'V', &[]),
            Self::Bool(truth) => put(b't', &[u8::from(*truth)]),
            Self::I8(number) => put(b'b', &number.to_be_bytes()),
            Self::U8(number) => put(b'B', &number.to_be_bytes()),
            Self::I16(number) => put(b's', &number.to_be_bytes()),
            Self::U16(number) => put(b'u', &number.to_be_bytes()),
            Self::I32(number) => put(b'I', &number.to_be_bytes()),
            Self::U32(number) => put(b'i', &number.to_be_bytes()),
            Self::I64(number) => put(b'l', &number.to_be_bytes()),
            Self::F32(number) => put(b'f', &number.to_be_bytes()),
            Self::F64(number) => put(b'd', &number.to_be_bytes()),
            Self::Time(seconds) => put(b'T', &seconds.to_be_bytes()),
            Self::Decimal { scale, digits } => {
                put(b'D', &[*scale]);
                out.put_i32(*digits);
            }
            Self::Text(bytes) => {
                put(b'S', &[]);
                put_long(out, |out| out.put_slice(bytes));
            }
            Self::Binary(bytes) => {
                put(b'x', &[]);
                put_long(out, |out| out.put_slice(bytes));
            }
            Self::Array(values) => {
                put(b'A', &[]);
                put_long(out, |out| values.iter().for_each(|value| value.encode(out)));
            }
            Self::Table(table) => {
                put(b'F', &[]);
                table.encode(out);
            }
        }
    }
}
