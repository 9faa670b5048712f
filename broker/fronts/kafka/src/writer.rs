//! Writes the responses that the library `kafka-protocol` cannot: it copies all records, and lacks
//! the oldest versions. Strings and arrays come from a request, or are bounded otherwise.

use bytes::{Buf as _, BufMut as _, BytesMut};
use prost::encoding::encode_varint;

use crate::reader::Encoding;
use crate::slices::Slices;

/// A response that is being written.
#[derive(Debug)]
pub(crate) struct Writer {
    out: Slices,
    encoding: Encoding,
}

impl Writer {
    /// Begins a response with its header.
    pub(crate) fn new(correlation_id: i32, encoding: Encoding) -> Self {
        let out = Slices::default();
        let mut writer = Self { out, encoding };
        writer.numbers().put_i32(correlation_id);
        writer.tags();
        writer
    }

    /// The buffer for numbers, which are the same in both encodings.
    pub(crate) const fn numbers(&mut self) -> &mut BytesMut {
        self.out.tail()
    }

    /// The length of an array or of bytes.
    pub(crate) fn length(&mut self, length: usize) {
        match self.encoding {
            Encoding::Fixed => self.numbers().put_uint(length as u64, size_of::<i32>()),
            Encoding::Flexible => encode_varint(length as u64 + 1, self.numbers()),
        }
    }

    pub(crate) fn string(&mut self, text: Option<&str>) {
        let length = text.map_or(-1, |it| i64::try_from(it.len()).unwrap_or(i64::MAX));
        match self.encoding {
            Encoding::Fixed => self.numbers().put_int(length, size_of::<i16>()),
            Encoding::Flexible => encode_varint((length + 1).cast_unsigned(), self.numbers()),
        }
        self.numbers()
            .put_slice(text.unwrap_or_default().as_bytes());
    }

    pub(crate) fn bytes(&mut self, bytes: Slices) {
        self.length(bytes.remaining());
        self.out.append(bytes);
    }

    /// Ends a structure without tagged fields.
    pub(crate) fn tags(&mut self) {
        if matches!(self.encoding, Encoding::Flexible) {
            self.numbers().put_u8(0);
        }
    }

    /// The response with its length before it.
    pub(crate) fn finish(self) -> Slices {
        let (mut framed, length) = (Slices::default(), self.out.remaining());
        framed.tail().put_uint(length as u64, size_of::<i32>());
        framed.append(self.out);
        framed
    }
}
