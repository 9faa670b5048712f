//! The content that follows a publish or delivery: a header with properties, and body frames.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::fields::{Fields, Malformed, put_short};
use super::frame::{FRAME_OVERHEAD_BYTES, FrameKind, put_frame};
use super::table::Table;

/// The only class of methods that has content.
const BASIC: u16 = 60;

/// The payload of a header frame.
#[derive(Debug)]
pub(crate) struct ContentHeader {
    pub(crate) body_bytes: u64,
    /// Encoded [`Properties`].
    pub(crate) properties: Bytes,
}

/// A message as AMQP carries it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    /// Encoded [`Properties`].
    pub(crate) properties: Bytes,
    pub(crate) body: Bytes,
}

/// The properties of a message. Texts need not be UTF-8, and an empty one is not a missing one.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Properties {
    pub(crate) content_type: Option<Bytes>,
    pub(crate) content_encoding: Option<Bytes>,
    pub(crate) headers: Option<Table>,
    pub(crate) delivery_mode: Option<u8>,
    pub(crate) priority: Option<u8>,
    pub(crate) correlation_id: Option<Bytes>,
    pub(crate) reply_to: Option<Bytes>,
    pub(crate) expiration: Option<Bytes>,
    pub(crate) message_id: Option<Bytes>,
    pub(crate) timestamp: Option<u64>,
    pub(crate) kind: Option<Bytes>,
    pub(crate) user_id: Option<Bytes>,
    pub(crate) app_id: Option<Bytes>,
    pub(crate) cluster_id: Option<Bytes>,
}

impl ContentHeader {
    pub(crate) fn decode(payload: Bytes) -> Result<Self, Malformed> {
        let mut fields = Fields(payload);
        let (class, _weight) = (fields.u16()?, fields.u16()?);
        if class != BASIC {
            return Err(Malformed::ContentClass(class));
        }
        Ok(Self {
            body_bytes: fields.u64()?,
            properties: fields.0,
        })
    }
}

impl Content {
    /// Writes the header frame, and body frames of at most `frame_bytes_max` bytes.
    pub(crate) fn encode(&self, out: &mut BytesMut, channel: u16, frame_bytes_max: usize) {
        let parts = self.body.chunks(frame_bytes_max - FRAME_OVERHEAD_BYTES);
        let framing = (parts.len() + 3) * FRAME_OVERHEAD_BYTES;
        out.reserve(self.properties.len() + self.body.len() + framing);
        put_frame(out, FrameKind::Header, channel, |out| {
            out.put_u16(BASIC);
            out.put_u16(0);
            out.put_u64(self.body.len() as u64);
            out.put_slice(&self.properties);
        });
        for part in parts {
            put_frame(out, FrameKind::Body, channel, |out| out.put_slice(part));
        }
    }
}

impl Properties {
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        let fields = &mut Fields(bytes);
        let flags = fields.u16()?;
        let has = |n: u16| flags & (0x8000 >> n) != 0;
        let properties = Self {
            content_type: has(0).then(|| fields.short()).transpose()?,
            content_encoding: has(1).then(|| fields.short()).transpose()?,
            headers: has(2).then(|| Table::decode(fields)).transpose()?,
            delivery_mode: has(3).then(|| fields.u8()).transpose()?,
            priority: has(4).then(|| fields.u8()).transpose()?,
            correlation_id: has(5).then(|| fields.short()).transpose()?,
            reply_to: has(6).then(|| fields.short()).transpose()?,
            expiration: has(7).then(|| fields.short()).transpose()?,
            message_id: has(8).then(|| fields.short()).transpose()?,
            timestamp: has(9).then(|| fields.u64()).transpose()?,
            kind: has(10).then(|| fields.short()).transpose()?,
            user_id: has(11).then(|| fields.short()).transpose()?,
            app_id: has(12).then(|| fields.short()).transpose()?,
            cluster_id: has(13).then(|| fields.short()).transpose()?,
        };
        // The lowest bit would announce more flags, and clients fail at a delivery that has it.
        if flags & 1 != 0 {
            return Err(Malformed::Truncated);
        }
        fields.end()?;
        Ok(properties)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let out = &mut BytesMut::zeroed(2);
        let short = |out: &mut BytesMut, field: &Option<Bytes>| {
            field.as_ref().map(|bytes| put_short(out, bytes))
        };
        let written = [
            short(out, &self.content_type),
            short(out, &self.content_encoding),
            self.headers.as_ref().map(|headers| headers.encode(out)),
            self.delivery_mode.map(|mode| out.put_u8(mode)),
            self.priority.map(|priority| out.put_u8(priority)),
            short(out, &self.correlation_id),
            short(out, &self.reply_to),
            short(out, &self.expiration),
            short(out, &self.message_id),
            self.timestamp.map(|seconds| out.put_u64(seconds)),
            short(out, &self.kind),
            short(out, &self.user_id),
            short(out, &self.app_id),
            short(out, &self.cluster_id),
        ];
        let present = written.iter().enumerate().filter(|(_, it)| it.is_some());
        let flags = present.fold(0_u16, |flags, (n, _)| flags | (0x8000 >> n));
        out[..2].copy_from_slice(&flags.to_be_bytes());
        out.split().freeze()
    }
}
