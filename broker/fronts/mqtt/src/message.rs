//! Converts messages between MQTT and the broker's own form. Pure.
//!
//! `origin` keeps the sender's PUBLISH without topic and payload, and MQTT subscribers get its
//! properties back. For other consumers, the native fields are filled as far as their limits allow.

mod replies;
#[cfg(test)]
mod tests;

use std::mem::take;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use millrace_cluster::{MessageEdit, fitted_dedup_id};
use millrace_proto::v1;
use millrace_proto::v1::header::Value;
use millrace_types::{
    Address, HEADER_NAME_BYTES_MAX, HEADERS_MAX, PROPERTY_BYTES_MAX, Qos, TEXT_BYTES_MAX,
    swap_separators,
};

use crate::codec::{self, PublishBody};
use crate::packet::{MessageProperties, Packet, Publish, Version};

pub(crate) use replies::reply_inbox;

/// The protocol's name in `origin`.
const PROTOCOL: &str = "mqtt-5";
/// Stands for the topic in `origin`, since the subject has it.
const NO_TOPIC: &str = "-";
const DEDUP_ID: &str = "x-dedup-id";
const TRACEPARENT: &str = "traceparent";

/// A message as all of its subscribers get it.
#[derive(Clone, Debug)]
pub(crate) struct Outbound {
    pub(crate) body: PublishBody,
    /// The body with the topic as it was published, if that has disallowed characters.
    pub(crate) verbatim: Option<Box<PublishBody>>,
    /// The publisher's QoS; 1 for other protocols.
    pub(crate) qos: Qos,
    pub(crate) retain: bool,
}

/// The message of a publish to `exchange`.
pub(crate) fn native(mut publish: Publish, exchange: &Address) -> v1::Message {
    let subject = swap_separators(&publish.topic);
    let properties = &mut publish.properties;
    let ttl = properties.expiry_s.take();
    let user_property = |name: &str| {
        let found = properties.user_properties.iter().find(|it| it.0 == name);
        found.map(|it| it.1.clone())
    };
    let correlation_id = properties.correlation_data.as_deref();
    let response_topic = properties.response_topic.as_deref();
    let mut message = v1::Message {
        payload: take(&mut publish.payload),
        // Queues that order by key, and topics with partitions, then keep the order of each topic.
        key: subject.clone(),
        subject,
        headers: headers(&properties.user_properties),
        content_type: short(properties.content_type.clone(), PROPERTY_BYTES_MAX),
        correlation_id: short(correlation_id.map(replies::id_of), PROPERTY_BYTES_MAX),
        reply_to: response_topic.map_or_else(String::new, |it| replies::address_of(it, exchange)),
        traceparent: short(user_property(TRACEPARENT), TEXT_BYTES_MAX),
        dedup_id: fitted_dedup_id(user_property(DEDUP_ID).unwrap_or_default().as_bytes()),
        ttl: ttl.and_then(|seconds| Duration::from_secs(seconds.into()).try_into().ok()),
        ..v1::Message::default()
    };
    message.origin = Some(origin(publish));
    message
}

/// The [`millrace_cluster::OriginEditor`] of MQTT.
#[must_use]
pub fn edited_origin(kept: &v1::Origin, edit: MessageEdit<'_>) -> Option<Bytes> {
    let mut publish = sent(kept)?;
    let properties = &mut publish.properties;
    if let Some(text) = edit.content_type() {
        properties.content_type = (!text.is_empty()).then(|| text.to_owned());
    }
    for header in edit.headers {
        header.apply(
            &mut properties.user_properties,
            |it| (it.0.as_bytes(), Some(it.1.as_bytes())),
            |name, text| (name.to_owned(), text.to_owned()),
        );
    }
    Some(origin(publish).header)
}

impl Outbound {
    /// `None` if the subject is no legal topic and there is no `other_topic`.
    pub(crate) fn of(
        message: &v1::Message,
        exchange: &Address,
        other_topic: Option<&str>,
    ) -> Option<Self> {
        let (qos, retain, mut properties) = match message.origin.as_ref().and_then(sent) {
            Some(sent) => (sent.qos, sent.retain, sent.properties),
            None => (Qos::AtLeastOnce, false, translated(message, exchange)),
        };
        // Rights are checked for `reply_to`, and a client of another protocol can write `origin`.
        if let Some(topic) = &properties.response_topic
            && replies::address_of(topic, exchange) != message.reply_to
        {
            properties.response_topic = replies::topic_of(&message.reply_to, exchange);
        }
        sanitize(&mut properties);
        let mut topic = swap_separators(&message.subject);
        let body = |topic: &str| PublishBody::new(topic, &properties, message.payload.clone());
        let mut verbatim = None;
        if topic.contains(is_disallowed) {
            verbatim = body(&topic).map(Box::new);
            blank_out(&mut topic, is_disallowed);
        }
        let body = body(&topic).or_else(|| body(other_topic?))?;
        Some(Self {
            body,
            verbatim,
            qos,
            retain,
        })
    }
}

/// True for control characters and noncharacters, for which a client may close its connection
/// (MQTT 5, section 1.5.4). A stored message would then end each of its later connections too.
/// The codec deals with U+0000.
pub(crate) fn is_disallowed(character: char) -> bool {
    let code = u32::from(character);
    matches!(code, 0x01..=0x1f | 0x7f..=0x9f | 0xfdd0..=0xfdef) || (code & 0xfffe) == 0xfffe
}

fn sanitize(properties: &mut MessageProperties) {
    /// In properties, paho-mqtt also rejects a byte order mark.
    fn is_rejected(character: char) -> bool {
        is_disallowed(character) || character == '\u{feff}'
    }
    for (name, value) in &mut properties.user_properties {
        blank_out(name, is_rejected);
        blank_out(value, is_rejected);
    }
    if let Some(content_type) = &mut properties.content_type {
        blank_out(content_type, is_rejected);
    }
    // With spaces it would be another topic, for which no permission was checked.
    let response_topic = properties.response_topic.take();
    properties.response_topic = response_topic.filter(|it| !it.contains(is_rejected));
}

fn blank_out(text: &mut String, is_unwanted: impl Fn(char) -> bool + Copy) {
    if text.contains(is_unwanted) {
        *text = text.replace(is_unwanted, " ");
    }
}

fn short(text: Option<String>, bytes_max: usize) -> String {
    text.filter(|it| it.len() <= bytes_max).unwrap_or_default()
}

fn headers(user_properties: &[(String, String)]) -> Vec<v1::Header> {
    let all = user_properties.iter();
    let legal = all.filter(|(name, _)| (1..=HEADER_NAME_BYTES_MAX).contains(&name.len()));
    let header = |(name, value): &(String, String)| v1::Header {
        name: name.clone(),
        value: Some(Value::Text(value.clone())),
    };
    legal.take(HEADERS_MAX).map(header).collect()
}

/// `publish` has no payload any more.
fn origin(mut publish: Publish) -> v1::Origin {
    NO_TOPIC.clone_into(&mut publish.topic);
    publish.packet_id = u16::from(publish.qos != Qos::AtMostOnce);
    (publish.is_repeat, publish.topic_alias) = (false, None);
    let mut header = BytesMut::new();
    codec::encode(&Packet::Publish(publish), Version::V5, &mut header);
    v1::Origin {
        protocol: PROTOCOL.to_owned(),
        header: header.freeze(),
    }
}

/// The packet in `origin`. A client of another protocol can write anything there.
fn sent(origin: &v1::Origin) -> Option<Publish> {
    if origin.protocol != PROTOCOL {
        return None;
    }
    let mut header = BytesMut::from(&origin.header[..]);
    match codec::decode(&mut header, Version::V5, origin.header.len()) {
        Ok(Some(Packet::Publish(publish))) => Some(publish),
        _ => None,
    }
}

/// The properties of a message from another protocol.
fn translated(message: &v1::Message, exchange: &Address) -> MessageProperties {
    let pair = |header: &v1::Header| Some((header.name.clone(), text(header.value.as_ref()?)?));
    let mut user_properties: Vec<_> = message.headers.iter().filter_map(pair).collect();
    if !message.traceparent.is_empty() && !user_properties.iter().any(|it| it.0 == TRACEPARENT) {
        user_properties.push((TRACEPARENT.to_owned(), message.traceparent.clone()));
    }
    MessageProperties {
        content_type: Some(message.content_type.clone()).filter(|it| !it.is_empty()),
        response_topic: replies::topic_of(&message.reply_to, exchange),
        correlation_data: replies::data_of(&message.correlation_id),
        user_properties,
        ..MessageProperties::default()
    }
}

/// `None` for values that have no text.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) => Some(text.clone()),
        Value::Binary(bytes) => String::from_utf8(bytes.to_vec()).ok(),
        Value::Integer(number) => Some(number.to_string()),
        Value::Decimal(number) => Some(number.to_string()),
        Value::Boolean(truth) => Some(truth.to_string()),
        Value::Time(time) => Some(time.to_string()),
        Value::List(_) | Value::Table(_) => None,
    }
}
