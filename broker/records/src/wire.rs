//! The numbers and byte strings that records consist of. Numbers are zigzag varints, and a length
//! of -1 stands for null.

use bytes::{BufMut as _, Bytes};
use prost::encoding::{decode_varint, encode_varint};

use crate::error::BatchError;

pub(crate) fn take_number(rest: &mut Bytes) -> Result<i64, BatchError> {
    let zigzag = decode_varint(rest).map_err(|_| BatchError::Malformed("a number has no end"))?;
    Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

pub(crate) fn take_nullable(rest: &mut Bytes) -> Result<Option<Bytes>, BatchError> {
    let length = take_number(rest)?;
    match usize::try_from(length) {
        Ok(length) if length <= rest.len() => Ok(Some(rest.split_to(length))),
        Err(_) if length == -1 => Ok(None),
        _ => Err(BatchError::Malformed("a length is beyond the end")),
    }
}

pub(crate) fn take_bytes(rest: &mut Bytes) -> Result<Bytes, BatchError> {
    take_nullable(rest)?.ok_or(BatchError::Malformed("a record or a header name is null"))
}

pub(crate) fn put_number(out: &mut Vec<u8>, number: i64) {
    encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), out);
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
