//! Frames: a type, a channel, a length, the payload, and an end marker.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::fields::{Malformed, put_long};

/// The first bytes of a client, and the answer to a client that sends others.
pub(crate) const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\x00\x00\x09\x01";
pub(crate) const HEARTBEAT: &[u8] = &[FrameKind::Heartbeat as u8, 0, 0, 0, 0, 0, 0, END];
/// Bytes of a frame beside its payload.
pub(crate) const FRAME_OVERHEAD_BYTES: usize = HEAD_BYTES + 1;

const HEAD_BYTES: usize = 7;
const END: u8 = 0xce;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    Method = 1,
    Header = 2,
    Body = 3,
    Heartbeat = 8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: FrameKind,
    pub(crate) channel: u16,
    pub(crate) payload: Bytes,
}

impl Frame {
    /// Takes the first frame out of a buffer; `None` if it is not complete. As in RabbitMQ, the
    /// payload alone may have `bytes_max` bytes, because some clients do not count the rest.
    pub(crate) fn split(
        buffer: &mut BytesMut,
        bytes_max: usize,
    ) -> Result<Option<Self>, Malformed> {
        let Some(&[kind, high, low, ref length @ ..]) = buffer.first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        let kind = match kind {
            1 => FrameKind::Method,
            2 => FrameKind::Header,
            3 => FrameKind::Body,
            8 => FrameKind::Heartbeat,
            other => return Err(Malformed::FrameType(other)),
        };
        let length = u32::from_be_bytes(*length) as usize;
        if length > bytes_max {
            let bytes = length as u64 + FRAME_OVERHEAD_BYTES as u64;
            return Err(Malformed::FrameSize { bytes, bytes_max });
        }
        match buffer.get(HEAD_BYTES + length) {
            None => return Ok(None),
            Some(&END) => {}
            Some(&other) => return Err(Malformed::FrameEnd(other)),
        }
        buffer.advance(HEAD_BYTES);
        let payload = buffer.split_to(length).freeze();
        buffer.advance(1);
        Ok(Some(Self {
            kind,
            channel: u16::from_be_bytes([high, low]),
            payload,
        }))
    }
}

/// Writes a frame around what `payload` writes.
pub(super) fn put_frame(
    out: &mut BytesMut,
    kind: FrameKind,
    channel: u16,
    payload: impl FnOnce(&mut BytesMut),
) {
    out.put_u8(kind as u8);
    out.put_u16(channel);
    put_long(out, payload);
    out.put_u8(END);
}
