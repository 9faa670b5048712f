//! The packet that carries a message.

use bytes::Bytes;
use millrace_types::Qos;

use super::UserProperties;

/// One message on its way from a client to the server, or back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// Without wildcards. Empty only together with a topic alias.
    pub topic: String,
    /// The QoS of this hop.
    pub qos: Qos,
    /// 0 if and only if the QoS is 0.
    pub packet_id: u16,
    /// The DUP flag; never set with QoS 0.
    pub is_repeat: bool,
    /// The RETAIN flag.
    pub retain: bool,
    /// Never 0.
    pub topic_alias: Option<u16>,
    /// Only a server sends these.
    pub subscription_ids: Vec<u32>,
    /// The properties that subscribers get.
    pub properties: MessageProperties,
    /// After decoding, a part of the read buffer, which stays allocated as long as this does.
    pub payload: Bytes,
}

/// The properties that travel from the publisher to each subscriber.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageProperties {
    /// The codec does not check that the payload has this format.
    pub payload_format: Option<PayloadFormat>,
    /// The Message Expiry Interval.
    pub expiry_s: Option<u32>,
    /// Usually a MIME type.
    pub content_type: Option<String>,
    /// Not empty, and without wildcards.
    pub response_topic: Option<String>,
    /// At most 65 535 bytes.
    pub correlation_data: Option<Bytes>,
    /// The application's own.
    pub user_properties: UserProperties,
}

/// The Payload Format Indicator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadFormat {
    /// Any bytes.
    Unspecified = 0,
    /// Text.
    Utf8 = 1,
}

impl Publish {
    /// A message with QoS 0, and without flags or properties.
    #[must_use]
    pub fn new(topic: impl Into<String>, payload: impl Into<Bytes>) -> Self {
        Self {
            topic: topic.into(),
            qos: Qos::AtMostOnce,
            packet_id: 0,
            is_repeat: false,
            retain: false,
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties: MessageProperties::default(),
            payload: payload.into(),
        }
    }
}
