//! Gives the fuzz target access to the codec, and to the conversions of what it decodes.

use bytes::{Bytes, BytesMut};

use crate::arguments::{ConsumerArguments, QueueSettings};
use crate::message::{self, Outbound};
use crate::wire::{Content, ContentHeader, Frame, FrameKind, Method, Properties};

pub use crate::v1::fuzz::amqp1_frames;

/// Decodes all frames of a stream.
///
/// # Panics
/// If a message that AMQP allows breaks a native limit, or reaches a consumer with a change.
pub fn frames(stream: &[u8]) {
    let mut buffer = BytesMut::from(stream);
    while let Ok(Some(frame)) = Frame::split(&mut buffer, 4096) {
        payload(frame.kind, frame.payload);
    }
    // Most mutations break the length of a frame, so the bytes also count as a payload.
    for kind in [FrameKind::Method, FrameKind::Header] {
        payload(kind, Bytes::copy_from_slice(stream));
    }
}

fn payload(kind: FrameKind, payload: Bytes) {
    if kind == FrameKind::Header {
        if let Ok(header) = ContentHeader::decode(payload) {
            properties(header.properties);
        }
        return;
    }
    match Method::decode(payload) {
        Ok((_, Method::DeclareQueue(it))) => drop(QueueSettings::parse(&it, "shop", "queue")),
        Ok((_, Method::Consume(it))) => drop(ConsumerArguments::parse(&it.arguments, "queue")),
        _ => {}
    }
}

fn properties(encoded: Bytes) {
    let Ok(decoded) = Properties::decode(encoded.clone()) else {
        return;
    };
    let again = Properties::decode(decoded.encode()).map(|it| it.encode());
    assert_eq!(again, Ok(decoded.encode()));
    let content = Content {
        properties: encoded,
        body: Bytes::new(),
    };
    let Ok(mut stored) = message::stored(&content, &decoded, "key", "shop") else {
        return;
    };
    assert_eq!(millrace_cluster::check_message(&stored), Ok(()));
    assert_eq!(Outbound::of(stored.clone(), "shop", None).content, content);
    stored.origin = None;
    let translated = Outbound::of(stored, "shop", Some(1)).content;
    assert!(Properties::decode(translated.properties).is_ok());
}
