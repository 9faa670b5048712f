//! Reads the fields of a request or response. No length or count in it makes the reader allocate
//! more than its own bytes justify, as the decoders of `kafka-protocol` would.

#![expect(missing_docs, reason = "the names are those of Kafka's types")]

use std::io;

use bytes::{Buf as _, Bytes};
use kafka_protocol::protocol::StrBytes;
use thiserror::Error;
use uuid::Uuid;

/// Upper bound for the elements of all arrays of one request. Each takes far more memory in the
/// response than in the request.
const ELEMENTS_MAX: usize = 100_000;
/// Longest string in bytes. Kafka has this limit in flexible versions, too.
const STRING_BYTES_MAX: usize = i16::MAX as usize;
const CUT_OFF: Malformed = Malformed("a field is cut off");
const NULL: Malformed = Malformed("a required field is null");

/// The reason why a request cannot be read. The protocol has no response for that, so the
/// connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the request is malformed: {0}")]
pub struct Malformed(pub &'static str);

/// How lengths are encoded, and whether structures end with tagged fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Fixed,
    Flexible,
}

/// The unread part of a request. Strings and bytes are slices, which keep all of it in memory.
#[derive(Debug)]
pub struct Reader {
    rest: Bytes,
    encoding: Encoding,
    elements_left: usize,
}

impl From<Malformed> for io::Error {
    fn from(malformed: Malformed) -> Self {
        Self::new(io::ErrorKind::InvalidData, malformed)
    }
}

impl Reader {
    pub const fn new(rest: Bytes, encoding: Encoding) -> Self {
        Self {
            rest,
            encoding,
            elements_left: ELEMENTS_MAX,
        }
    }

    /// For a response, which can list all partitions of a cluster.
    pub(crate) fn of_response(rest: Bytes, encoding: Encoding) -> Self {
        Self {
            elements_left: 40 * ELEMENTS_MAX,
            ..Self::new(rest, encoding)
        }
    }

    pub(crate) fn into_rest(self) -> Bytes {
        self.rest
    }

    /// Continues in another encoding.
    pub fn encoded_as(self, encoding: Encoding) -> Self {
        Self { encoding, ..self }
    }

    /// True if a compact array with one element comes next.
    pub fn is_at_one_element(&self) -> bool {
        self.rest.first() == Some(&2)
    }

    pub fn i8(&mut self) -> Result<i8, Malformed> {
        self.rest.try_get_i8().map_err(|_| CUT_OFF)
    }

    pub fn i16(&mut self) -> Result<i16, Malformed> {
        self.rest.try_get_i16().map_err(|_| CUT_OFF)
    }

    pub fn i32(&mut self) -> Result<i32, Malformed> {
        self.rest.try_get_i32().map_err(|_| CUT_OFF)
    }

    pub fn i64(&mut self) -> Result<i64, Malformed> {
        self.rest.try_get_i64().map_err(|_| CUT_OFF)
    }

    pub fn bool(&mut self) -> Result<bool, Malformed> {
        Ok(self.i8()? != 0)
    }

    pub fn uuid(&mut self) -> Result<Uuid, Malformed> {
        let bits = self.rest.try_get_u128().map_err(|_| CUT_OFF)?;
        Ok(Uuid::from_u128(bits))
    }

    pub fn string(&mut self) -> Result<StrBytes, Malformed> {
        self.nullable_string()?.ok_or(NULL)
    }

    pub fn nullable_string(&mut self) -> Result<Option<StrBytes>, Malformed> {
        let Some(length) = self.length(|reader| reader.i16().map(i32::from))? else {
            return Ok(None);
        };
        if length > STRING_BYTES_MAX {
            return Err(Malformed("a string has more than 32767 bytes"));
        }
        let text = StrBytes::from_utf8(self.rest.split_to(length));
        text.map(Some)
            .map_err(|_| Malformed("a string is no UTF-8"))
    }

    pub fn bytes(&mut self) -> Result<Bytes, Malformed> {
        self.nullable_bytes()?.ok_or(NULL)
    }

    pub fn nullable_bytes(&mut self) -> Result<Option<Bytes>, Malformed> {
        let length = self.length(Self::i32)?;
        Ok(length.map(|length| self.rest.split_to(length)))
    }

    pub fn array<T>(
        &mut self,
        element: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        self.nullable_array(element)?.ok_or(NULL)
    }

    pub fn nullable_array<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<Vec<T>>, Malformed> {
        let Some(count) = self.length(Self::i32)? else {
            return Ok(None);
        };
        let left = self.elements_left.checked_sub(count);
        self.elements_left = left.ok_or(Malformed("its arrays have more than 100000 elements"))?;
        let elements: Result<_, _> = (0..count).map(|_| element(self)).collect();
        elements.map(Some)
    }

    /// Skips the tagged fields that end a structure in flexible versions.
    pub fn tags(&mut self) -> Result<(), Malformed> {
        self.tagged(|_, _| {})
    }

    /// Calls `visit` with the tag and the bytes of each of them.
    pub(crate) fn tagged(&mut self, mut visit: impl FnMut(u32, &[u8])) -> Result<(), Malformed> {
        if self.encoding == Encoding::Fixed {
            return Ok(());
        }
        for _ in 0..self.varint()? {
            let (tag, length) = (self.varint()?, self.varint()? as usize);
            visit(tag, self.rest.get(..length).ok_or(CUT_OFF)?);
            self.rest.advance(length);
        }
        Ok(())
    }

    /// A length or count that is not above the bytes that are left; `None` for null.
    fn length(
        &mut self,
        fixed: impl FnOnce(&mut Self) -> Result<i32, Malformed>,
    ) -> Result<Option<usize>, Malformed> {
        let length = match self.encoding {
            Encoding::Fixed => usize::try_from(fixed(self)?).ok(),
            Encoding::Flexible => (self.varint()? as usize).checked_sub(1),
        };
        match length {
            Some(length) if length > self.rest.len() => Err(CUT_OFF),
            length => Ok(length),
        }
    }

    fn varint(&mut self) -> Result<u32, Malformed> {
        let number = prost::encoding::decode_varint(&mut self.rest).map_err(|_| CUT_OFF)?;
        u32::try_from(number).map_err(|_| Malformed("a length has more than 32 bits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(bytes: &[u8], encoding: Encoding) -> Reader {
        Reader::new(Bytes::copy_from_slice(bytes), encoding)
    }

    #[test]
    fn a_count_is_bounded_by_the_request_and_by_a_limit_for_all_arrays() {
        let mut huge = reader(&[0x7f, 0xff, 0xff, 0xff, 1], Encoding::Fixed);
        assert_eq!(huge.array(Reader::i8), Err(CUT_OFF));
        let mut huge = reader(&[0xff, 0xff, 0xff, 0xff, 0x0f, 1], Encoding::Flexible);
        assert_eq!(huge.array(Reader::i8), Err(CUT_OFF));

        let array = [&60_000_i32.to_be_bytes()[..], &[0; 60_000]].concat();
        let mut twice = reader(&array.repeat(2), Encoding::Fixed);
        assert_eq!(twice.array(Reader::i8).unwrap().len(), 60_000);
        assert!(twice.array(Reader::i8).unwrap_err().0.contains("100000"));
    }

    #[test]
    fn unknown_tagged_fields_are_skipped_and_null_differs_from_empty() {
        let mut flexible = reader(&[2, 7, 1, 9, 8, 0, 0, 1, 2, b'a'], Encoding::Flexible);
        flexible.tags().unwrap();
        assert_eq!(flexible.nullable_bytes(), Ok(None));
        assert_eq!(flexible.nullable_bytes(), Ok(Some(Bytes::new())));
        assert_eq!(flexible.string().unwrap().as_str(), "a");
        assert_eq!(flexible.tags(), Err(CUT_OFF));
    }
}
