//! Encodes a message once for all its subscribers, whatever their versions. For each of them only
//! the flags, the packet id, and a few properties are written.

use bytes::{BufMut as _, Bytes, BytesMut};
use millrace_types::Qos;

use super::properties::{ListWriter, MESSAGE_EXPIRY, TOPIC_ALIAS};
use super::writer::{self, varint_len};
use super::{Head, Kind, is_topic_name};
use crate::packet::{MessageProperties, Publish, Version};

/// The parts of a PUBLISH that are the same for each subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishBody {
    /// The topic with its length, and then the properties.
    encoded: Box<[u8]>,
    topic_bytes: usize,
    payload: Bytes,
}

/// The parts of a PUBLISH that belong to one subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishHeader<'a> {
    /// The QoS of this delivery.
    pub qos: Qos,
    /// Ignored with QoS 0.
    pub packet_id: u16,
    /// The DUP flag; ignored with QoS 0.
    pub is_repeat: bool,
    /// The RETAIN flag.
    pub retain: bool,
    /// What is left of the Message Expiry Interval.
    pub expiry_s: Option<u32>,
    /// One identifier for each matching subscription that has one.
    pub subscription_ids: &'a [u32],
    /// Ignored before version 5.
    pub alias: Option<TopicAlias>,
}

/// A number that stands for a topic within one connection; never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicAlias {
    /// The packet has the topic, and gives it this number.
    Set(u16),
    /// The packet has only the number.
    Use(u16),
}

impl PublishBody {
    /// Returns `None` if the topic is empty or has wildcards, which a subject from another protocol
    /// can. Properties that MQTT cannot carry are left out, and so is the expiry.
    #[must_use]
    pub fn new(topic: &str, properties: &MessageProperties, payload: Bytes) -> Option<Self> {
        if !is_topic_name(topic) {
            return None;
        }
        let topic_bytes = 2 + topic.len();
        let mut encoded = BytesMut::with_capacity(topic_bytes);
        writer::binary(topic.as_bytes(), &mut encoded);
        ListWriter(&mut encoded).message(properties);
        Some(Self {
            encoded: Vec::from(encoded).into(),
            topic_bytes,
            payload,
        })
    }

    /// The name as it was given, whatever alias a subscriber has for it.
    #[must_use]
    pub fn topic(&self) -> &str {
        str::from_utf8(&self.encoded[2..self.topic_bytes]).expect("it was written from a string")
    }

    /// The bytes that follow [`Self::encode_head`].
    #[must_use]
    pub const fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// The size of the whole packet, which a subscriber's Maximum Packet Size bounds.
    #[must_use]
    pub fn packet_len(&self, header: &PublishHeader<'_>, version: Version) -> usize {
        let remaining = self.remaining_len(header, version);
        1 + varint_len(remaining) + remaining
    }

    /// Appends the whole packet.
    pub fn encode(&self, header: &PublishHeader<'_>, version: Version, out: &mut BytesMut) {
        self.encode_head(header, version, out);
        out.put_slice(&self.payload);
    }

    /// Appends the packet up to its payload, for a caller that writes a large one without a copy.
    pub fn encode_head(&self, header: &PublishHeader<'_>, version: Version, out: &mut BytesMut) {
        out.put_u8(first_byte(header));
        writer::varint(self.remaining_len(header, version), out);
        out.put_slice(self.topic_field(header, version));
        if header.qos != Qos::AtMostOnce {
            out.put_u16(header.packet_id);
        }
        if version == Version::V5 {
            writer::varint(self.properties_len(header), out);
            let mut own = ListWriter(out);
            let alias = header
                .alias
                .map(|(TopicAlias::Set(it) | TopicAlias::Use(it))| it);
            own.short(TOPIC_ALIAS, alias);
            own.long(MESSAGE_EXPIRY, header.expiry_s);
            own.subscription_ids(header.subscription_ids);
            out.put_slice(&self.encoded[self.topic_bytes..]);
        }
    }

    fn topic_field(&self, header: &PublishHeader<'_>, version: Version) -> &[u8] {
        match (header.alias, version) {
            (Some(TopicAlias::Use(_)), Version::V5) => &[0, 0],
            _ => &self.encoded[..self.topic_bytes],
        }
    }

    fn remaining_len(&self, header: &PublishHeader<'_>, version: Version) -> usize {
        let packet_id = if header.qos == Qos::AtMostOnce { 0 } else { 2 };
        let properties = (version == Version::V5).then(|| self.properties_len(header));
        let properties = properties.map_or(0, |bytes| varint_len(bytes) + bytes);
        self.topic_field(header, version).len() + packet_id + properties + self.payload.len()
    }

    fn properties_len(&self, header: &PublishHeader<'_>) -> usize {
        let ids = header.subscription_ids.iter();
        let ids: usize = ids.map(|id| 1 + varint_len(*id as usize)).sum();
        let own = header.alias.map_or(0, |_| 3) + header.expiry_s.map_or(0, |_| 5) + ids;
        own + self.encoded.len() - self.topic_bytes
    }
}

impl<'a> PublishHeader<'a> {
    /// The header of a packet.
    #[must_use]
    pub fn of(publish: &'a Publish) -> Self {
        Self {
            qos: publish.qos,
            packet_id: publish.packet_id,
            is_repeat: publish.is_repeat,
            retain: publish.retain,
            expiry_s: publish.properties.expiry_s,
            subscription_ids: &publish.subscription_ids,
            alias: publish.topic_alias.map(match publish.topic.is_empty() {
                true => TopicAlias::Use,
                false => TopicAlias::Set,
            }),
        }
    }
}

pub(super) fn first_byte(header: &PublishHeader<'_>) -> u8 {
    let is_repeat = header.is_repeat && header.qos != Qos::AtMostOnce;
    Kind::Publish.first_byte()
        | (u8::from(is_repeat) * Head::DUP)
        | (header.qos.number() << 1)
        | (u8::from(header.retain) * Head::RETAIN)
}
