//! The numbers and byte strings that records consist of. Numbers are zigzag varints, and a length
//! of -1 stands for null.

use bytes::{Buf, BufMut as _, Bytes};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use crate::error::BatchError;

pub(crate) const NULL: BatchError = BatchError::Malformed("a record or a header name is null");

pub(crate) fn take_number(rest: &mut impl Buf) -> Result<i64, BatchError> {
    let zigzag = decode_varint(rest).map_err(|_| BatchError::Malformed("a number has no end"))?;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

/// Takes a length, of which at least that many bytes are left.
pub(crate) fn take_length(rest: &mut impl Buf) -> Result<Option<usize>, BatchError> {
    let length = take_number(rest)?;
    match usize::try_from(length) {
        Ok(length) if length <= rest.remaining() => Ok(Some(length)),
        Err(_) if length == -1 => Ok(None),
        _ => Err(BatchError::Malformed("a length is beyond the end")),
    }
}

pub(crate) fn take_nullable(rest: &mut Bytes) -> Result<Option<Bytes>, BatchError> {
    Ok(take_length(rest)?.map(|length| rest.split_to(length)))
}

pub(crate) fn take_bytes(rest: &mut Bytes) -> Result<Bytes, BatchError> {
    take_nullable(rest)?.ok_or(NULL)
}

pub(crate) fn put_number(out: &mut Vec<u8>, number: i64) {
    encode_varint(zigzag(number), out);
}

/// Size of what `put_number` writes.
pub(crate) fn number_bytes(number: i64) -> usize {
    encoded_len_varint(zigzag(number))
}

/// Size of what `put_nullable` writes for a byte string of this length.
pub(crate) fn nullable_bytes(length: Option<usize>) -> usize {
    let number = length.map_or(-1, |length| i64::try_from(length).unwrap_or(i64::MAX));
    number_bytes(number) + length.unwrap_or(0)
}

const fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

pub(crate) fn put_length(out: &mut Vec<u8>, length: usize) {
    put_number(out, i64::try_from(length).unwrap_or(i64::MAX));
}

pub(crate) fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => {
            put_length(out, bytes.len());
            out.put_slice(bytes);
        }
        None => put_number(out, -1),
    }
}
