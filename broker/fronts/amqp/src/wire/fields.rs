//! Reads and writes the simple fields of a frame. All numbers are big-endian.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use thiserror::Error;

/// Upper bound for a short text, whose length is one byte.
const SHORT_BYTES_MAX: usize = 255;

/// Why bytes are not AMQP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum Malformed {
    #[error("a field is longer than its frame")]
    Truncated,
    #[error("{0} bytes follow the last field")]
    Trailing(usize),
    #[error("a name, routing key or consumer tag is not UTF-8")]
    NotText,
    #[error("a table has a value of the unknown type {0:#04x}")]
    ValueType(u8),
    #[error("tables and arrays have more than {0} levels")]
    TooDeep(usize),
    #[error("method {0}.{1} is not known")]
    Method(u16, u16),
    #[error("a content header is of class {0}, and not of class 60")]
    ContentClass(u16),
    #[error("frame type {0} is not known")]
    FrameType(u8),
    #[error("a frame has {bytes} bytes, and the limit is {bytes_max}")]
    FrameSize { bytes: u64, bytes_max: usize },
    #[error("a frame ends with {0:#04x}, and not with 0xce")]
    FrameEnd(u8),
}

/// The fields of a frame that are not read yet.
#[derive(Debug)]
pub(crate) struct Fields(pub(crate) Bytes);

impl Fields {
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let array = *self.0.first_chunk().ok_or(Malformed::Truncated)?;
        self.0.advance(N);
        Ok(array)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    /// Up to eight flags, which share one byte. The first is the lowest bit.
    pub(crate) fn flags<const N: usize>(&mut self) -> Result<[bool; N], Malformed> {
        let bits = self.u8()?;
        Ok(std::array::from_fn(|n| bits & (1 << n) != 0))
    }

    /// Bytes after a length of one byte.
    pub(crate) fn short(&mut self) -> Result<Bytes, Malformed> {
        let length = self.u8()?;
        self.take(length.into())
    }

    /// Bytes after a length of four bytes.
    pub(crate) fn long(&mut self) -> Result<Bytes, Malformed> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    /// A short field that has to be UTF-8.
    pub(crate) fn text(&mut self) -> Result<String, Malformed> {
        let bytes = self.short()?;
        let text = std::str::from_utf8(&bytes).map_err(|_| Malformed::NotText)?;
        Ok(text.to_owned())
    }

    /// Checks that all fields are read.
    pub(crate) fn end(&self) -> Result<(), Malformed> {
        match self.0.len() {
            0 => Ok(()),
            left => Err(Malformed::Trailing(left)),
        }
    }

    fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        if length > self.0.len() {
            return Err(Malformed::Truncated);
        }
        Ok(self.0.split_to(length))
    }
}

/// Writes a short field. A longer value is cut.
pub(super) fn put_short(out: &mut BytesMut, bytes: &[u8]) {
    let length = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    out.put_u8(length);
    out.put_slice(&bytes[..length.into()]);
}

/// Writes a short text. A longer one is cut between two characters.
pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    let end = text.floor_char_boundary(SHORT_BYTES_MAX);
    put_short(out, &text.as_bytes()[..end]);
}

/// Writes a length of four bytes, followed by what `content` writes.
pub(super) fn put_long(out: &mut BytesMut, content: impl FnOnce(&mut BytesMut)) {
    out.put_u32(0);
    let start = out.len();
    content(out);
    let length = u32::try_from(out.len() - start).expect("messages are far smaller than 4 GiB");
    out[start - 4..start].copy_from_slice(&length.to_be_bytes());
}
