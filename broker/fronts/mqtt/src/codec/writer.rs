//! Writes the data types of MQTT. What it writes is well-formed whatever the values are: a string
//! loses the character U+0000, and strings and binary data are cut to 65 535 bytes.

use bytes::{BufMut as _, BytesMut};

const FIELD_BYTES_MAX: usize = u16::MAX as usize;

/// The number of bytes of a Variable Byte Integer.
pub(super) const fn varint_len(value: usize) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}

pub(super) fn varint(value: usize, out: &mut BytesMut) {
    out.put_slice(&varint_bytes(value)[..varint_len(value)]);
}

fn varint_bytes(value: usize) -> [u8; 4] {
    let last = varint_len(value) - 1;
    std::array::from_fn(|index| {
        let digit = (value >> (7 * index)).to_le_bytes()[0] & 0x7f;
        if index < last { digit | 0x80 } else { digit }
    })
}

/// True if [`text`] writes the string as it is.
pub(super) fn is_text(text: &str) -> bool {
    is_binary(text.as_bytes()) && !text.as_bytes().contains(&0)
}

/// True if [`binary`] writes the bytes as they are.
pub(super) const fn is_binary(bytes: &[u8]) -> bool {
    bytes.len() <= FIELD_BYTES_MAX
}

pub(super) fn text(text: &str, out: &mut BytesMut) {
    let text = &text[..text.floor_char_boundary(FIELD_BYTES_MAX)];
    match is_text(text) {
        true => binary(text.as_bytes(), out),
        false => binary(text.replace('\0', "").as_bytes(), out),
    }
}

pub(super) fn binary(bytes: &[u8], out: &mut BytesMut) {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    out.put_u16(length);
    out.put_slice(&bytes[..length.into()]);
}

/// Writes a part with its length in front, as a Variable Byte Integer.
pub(super) fn with_length(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let at = out.len();
    out.put_u8(0);
    write(out);
    let (start, end) = (at + 1, out.len());
    let bytes = varint_len(end - start);
    if bytes > 1 {
        out.put_bytes(0, bytes - 1);
        out.copy_within(start..end, at + bytes);
    }
    out[at..at + bytes].copy_from_slice(&varint_bytes(end - start)[..bytes]);
}
