//! Reads the data types of MQTT from the body of one packet.

use bytes::{Buf as _, Bytes};

use super::Malformed;

const SHORT: Malformed = Malformed::packet("the packet ends within a field");

/// The part of a packet that has not been read.
#[derive(Debug)]
pub(super) struct Reader(Bytes);

/// A Variable Byte Integer, and the number of bytes that it took.
#[derive(Clone, Copy, Debug)]
pub(super) struct Varint {
    pub(super) value: u32,
    pub(super) bytes: usize,
}

/// The integer at the start of `bytes`; `None` if it is not complete.
pub(super) fn varint(bytes: &[u8]) -> Result<Option<Varint>, Malformed> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            let bytes = index + 1;
            return Ok(Some(Varint { value, bytes }));
        }
    }
    match bytes.len() < 4 {
        true => Ok(None),
        false => Err(Malformed::packet("an integer has more than four bytes")),
    }
}

impl Varint {
    /// The value, if no shorter form of it exists.
    pub(super) fn minimal(self) -> Result<u32, Malformed> {
        match self.bytes == super::writer::varint_len(self.value as usize) {
            true => Ok(self.value),
            false => Err(Malformed::packet("an integer has more bytes than it needs")),
        }
    }
}

impl Reader {
    pub(super) const fn new(body: Bytes) -> Self {
        Self(body)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn byte(&mut self) -> Result<u8, Malformed> {
        self.0.try_get_u8().map_err(|_| SHORT)
    }

    pub(super) fn short(&mut self) -> Result<u16, Malformed> {
        self.0.try_get_u16().map_err(|_| SHORT)
    }

    pub(super) fn long(&mut self) -> Result<u32, Malformed> {
        self.0.try_get_u32().map_err(|_| SHORT)
    }

    pub(super) fn varint(&mut self) -> Result<u32, Malformed> {
        let found = varint(&self.0)?.ok_or(SHORT)?;
        self.0.advance(found.bytes);
        found.minimal()
    }

    pub(super) fn packet_id(&mut self) -> Result<u16, Malformed> {
        match self.short()? {
            0 => Err(Malformed::protocol("the packet identifier is 0")),
            id => Ok(id),
        }
    }

    /// The next bytes, without a copy.
    pub(super) fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        match length <= self.0.len() {
            true => Ok(self.0.split_to(length)),
            false => Err(SHORT),
        }
    }

    /// Binary Data as a copy, so that a value which is kept does not hold the read buffer.
    pub(super) fn binary(&mut self) -> Result<Bytes, Malformed> {
        let length = self.short()?.into();
        let copy = Bytes::copy_from_slice(self.0.get(..length).ok_or(SHORT)?);
        self.0.advance(length);
        Ok(copy)
    }

    pub(super) fn text(&mut self) -> Result<String, Malformed> {
        let length = self.short()?.into();
        let bytes = self.0.get(..length).ok_or(SHORT)?;
        let text = str::from_utf8(bytes).map_err(|_| Malformed::packet("a string is not UTF-8"))?;
        if bytes.contains(&0) {
            return Err(Malformed::packet("a string has the character U+0000"));
        }
        let text = text.to_owned();
        self.0.advance(length);
        Ok(text)
    }

    /// All that is left, without a copy.
    pub(super) fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.0)
    }
}
