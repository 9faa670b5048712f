//! The properties of version 5: which packet may have which, and which values they may take.

use bytes::{BufMut as _, Bytes, BytesMut};
use millrace_types::Qos;

use super::reader::Reader;
use super::{Malformed, USER_PROPERTIES_MAX, is_topic_name, writer};
use crate::packet::{
    Authentication, Diagnostics, MessageProperties, PayloadFormat, ReasonCode, UserProperties,
    Version,
};

pub(super) const PAYLOAD_FORMAT: u8 = 0x01;
pub(super) const MESSAGE_EXPIRY: u8 = 0x02;
pub(super) const CONTENT_TYPE: u8 = 0x03;
pub(super) const RESPONSE_TOPIC: u8 = 0x08;
pub(super) const CORRELATION_DATA: u8 = 0x09;
pub(super) const SUBSCRIPTION_ID: u8 = 0x0B;
pub(super) const SESSION_EXPIRY: u8 = 0x11;
pub(super) const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub(super) const SERVER_KEEP_ALIVE: u8 = 0x13;
pub(super) const AUTHENTICATION_METHOD: u8 = 0x15;
pub(super) const AUTHENTICATION_DATA: u8 = 0x16;
pub(super) const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
pub(super) const WILL_DELAY: u8 = 0x18;
pub(super) const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
pub(super) const RESPONSE_INFORMATION: u8 = 0x1A;
pub(super) const SERVER_REFERENCE: u8 = 0x1C;
pub(super) const REASON_STRING: u8 = 0x1F;
pub(super) const RECEIVE_MAX: u8 = 0x21;
pub(super) const TOPIC_ALIAS_MAX: u8 = 0x22;
pub(super) const TOPIC_ALIAS: u8 = 0x23;
pub(super) const QOS_MAX: u8 = 0x24;
pub(super) const RETAIN_AVAILABLE: u8 = 0x25;
pub(super) const USER_PROPERTY: u8 = 0x26;
pub(super) const PACKET_BYTES_MAX: u8 = 0x27;
pub(super) const WILDCARDS_AVAILABLE: u8 = 0x28;
pub(super) const SUBSCRIPTION_IDS_AVAILABLE: u8 = 0x29;
pub(super) const SHARED_AVAILABLE: u8 = 0x2A;

/// The identifiers that a list of properties may have, as bits. Every list may have user
/// properties.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowed(u64);

/// The values of a list. Those that [`Allowed`] excludes stay empty.
#[derive(Debug, Default)]
pub(super) struct Properties {
    /// Has the user properties of any kind of packet.
    pub(super) message: MessageProperties,
    pub(super) subscription_ids: Vec<u32>,
    pub(super) session_expiry_s: Option<u32>,
    pub(super) assigned_client_id: Option<String>,
    pub(super) server_keep_alive_s: Option<u16>,
    authentication_method: Option<String>,
    authentication_data: Option<Bytes>,
    pub(super) wants_problem_information: Option<bool>,
    pub(super) will_delay_s: Option<u32>,
    pub(super) wants_response_information: Option<bool>,
    pub(super) response_information: Option<String>,
    pub(super) server_reference: Option<String>,
    reason_string: Option<String>,
    pub(super) receive_max: Option<u16>,
    pub(super) topic_alias_max: Option<u16>,
    pub(super) topic_alias: Option<u16>,
    pub(super) qos_max: Option<Qos>,
    pub(super) retain_available: Option<bool>,
    pub(super) packet_bytes_max: Option<u32>,
    pub(super) wildcards_available: Option<bool>,
    pub(super) subscription_ids_available: Option<bool>,
    pub(super) shared_available: Option<bool>,
}

/// Appends properties to a list. Each method writes nothing for `None`.
#[derive(Debug)]
pub(super) struct ListWriter<'a>(pub(super) &'a mut BytesMut);

impl Allowed {
    pub(super) const UNSUBSCRIBE: Self = Self(1 << USER_PROPERTY);
    pub(super) const SUBSCRIBE: Self = Self::UNSUBSCRIBE.and(&[SUBSCRIPTION_ID]);
    pub(super) const ACK: Self = Self::UNSUBSCRIBE.and(&[REASON_STRING]);
    pub(super) const DISCONNECT: Self = Self::ACK.and(&[SESSION_EXPIRY, SERVER_REFERENCE]);
    pub(super) const AUTH: Self = Self::ACK.and(&[AUTHENTICATION_METHOD, AUTHENTICATION_DATA]);
    const MESSAGE: Self = Self::UNSUBSCRIBE.and(&[
        PAYLOAD_FORMAT,
        MESSAGE_EXPIRY,
        CONTENT_TYPE,
        RESPONSE_TOPIC,
        CORRELATION_DATA,
    ]);
    pub(super) const PUBLISH: Self = Self::MESSAGE.and(&[TOPIC_ALIAS, SUBSCRIPTION_ID]);
    pub(super) const WILL: Self = Self::MESSAGE.and(&[WILL_DELAY]);
    const OPENING: Self = Self::UNSUBSCRIBE.and(&[
        SESSION_EXPIRY,
        AUTHENTICATION_METHOD,
        AUTHENTICATION_DATA,
        RECEIVE_MAX,
        TOPIC_ALIAS_MAX,
        PACKET_BYTES_MAX,
    ]);
    pub(super) const CONNECT: Self =
        Self::OPENING.and(&[REQUEST_PROBLEM_INFORMATION, REQUEST_RESPONSE_INFORMATION]);
    pub(super) const CONNACK: Self = Self::OPENING.and(&[
        ASSIGNED_CLIENT_ID,
        SERVER_KEEP_ALIVE,
        RESPONSE_INFORMATION,
        SERVER_REFERENCE,
        REASON_STRING,
        QOS_MAX,
        RETAIN_AVAILABLE,
        WILDCARDS_AVAILABLE,
        SUBSCRIPTION_IDS_AVAILABLE,
        SHARED_AVAILABLE,
    ]);

    const fn and(mut self, mut ids: &[u8]) -> Self {
        while let [id, rest @ ..] = ids {
            self.0 |= 1 << *id;
            ids = rest;
        }
        self
    }

    const fn has(self, id: u8) -> bool {
        id < 64 && self.0 & (1 << id) != 0
    }
}

impl Properties {
    /// Reads a list with its length. Older versions have none.
    pub(super) fn read(
        body: &mut Reader,
        version: Version,
        allowed: Allowed,
    ) -> Result<Self, Malformed> {
        let mut properties = Self::default();
        if version != Version::V5 {
            return Ok(properties);
        }
        let length = body.varint()? as usize;
        let (mut list, mut seen) = (Reader::new(body.take(length)?), Allowed(0));
        while !list.is_empty() {
            // An identifier is a Variable Byte Integer, and all that exist take one byte.
            let id = list.byte()?;
            if !allowed.has(id) {
                return Err(Malformed::packet("the packet has no such property"));
            }
            // The caller knows how many subscription identifiers its packet may have.
            if seen.has(id) && !matches!(id, USER_PROPERTY | SUBSCRIPTION_ID) {
                return Err(Malformed::protocol("a property occurs twice"));
            }
            seen = seen.and(&[id]);
            properties.read_value(id, &mut list)?;
        }
        Ok(properties)
    }

    fn read_value(&mut self, id: u8, list: &mut Reader) -> Result<(), Malformed> {
        let message = &mut self.message;
        match id {
            PAYLOAD_FORMAT => {
                let formats = [PayloadFormat::Unspecified, PayloadFormat::Utf8];
                message.payload_format = Some(formats[usize::from(flag(list)?)]);
            }
            MESSAGE_EXPIRY => message.expiry_s = Some(list.long()?),
            CONTENT_TYPE => message.content_type = Some(list.text()?),
            RESPONSE_TOPIC => {
                let wrong = Malformed::protocol("the response topic is empty or has wildcards");
                let topic = Some(list.text()?).filter(|it| is_topic_name(it));
                message.response_topic = Some(topic.ok_or(wrong)?);
            }
            CORRELATION_DATA => message.correlation_data = Some(list.binary()?),
            USER_PROPERTY if message.user_properties.len() == USER_PROPERTIES_MAX => {
                let text = "the packet has too many user properties";
                return Err(Malformed::new(ReasonCode::QuotaExceeded, text));
            }
            USER_PROPERTY => message.user_properties.push((list.text()?, list.text()?)),
            SUBSCRIPTION_ID if self.subscription_ids.len() == super::FILTERS_MAX => {
                return Err(Malformed::protocol("a property occurs too often"));
            }
            SUBSCRIPTION_ID => self.subscription_ids.push(positive(list.varint()?)?),
            SESSION_EXPIRY => self.session_expiry_s = Some(list.long()?),
            ASSIGNED_CLIENT_ID => self.assigned_client_id = Some(list.text()?),
            SERVER_KEEP_ALIVE => self.server_keep_alive_s = Some(list.short()?),
            AUTHENTICATION_METHOD => self.authentication_method = Some(list.text()?),
            AUTHENTICATION_DATA => self.authentication_data = Some(list.binary()?),
            REQUEST_PROBLEM_INFORMATION => self.wants_problem_information = Some(flag(list)?),
            WILL_DELAY => self.will_delay_s = Some(list.long()?),
            REQUEST_RESPONSE_INFORMATION => self.wants_response_information = Some(flag(list)?),
            RESPONSE_INFORMATION => self.response_information = Some(list.text()?),
            SERVER_REFERENCE => self.server_reference = Some(list.text()?),
            REASON_STRING => self.reason_string = Some(list.text()?),
            RECEIVE_MAX => self.receive_max = Some(positive(list.short()?)?),
            TOPIC_ALIAS_MAX => self.topic_alias_max = Some(list.short()?),
            TOPIC_ALIAS => {
                let wrong = Malformed::new(ReasonCode::TopicAliasInvalid, "the topic alias is 0");
                self.topic_alias = Some(positive(list.short()?).or(Err(wrong))?);
            }
            QOS_MAX => self.qos_max = Qos::from_number(flag(list)?.into()),
            RETAIN_AVAILABLE => self.retain_available = Some(flag(list)?),
            PACKET_BYTES_MAX => self.packet_bytes_max = Some(positive(list.long()?)?),
            WILDCARDS_AVAILABLE => self.wildcards_available = Some(flag(list)?),
            SUBSCRIPTION_IDS_AVAILABLE => self.subscription_ids_available = Some(flag(list)?),
            SHARED_AVAILABLE => self.shared_available = Some(flag(list)?),
            _ => return Err(Malformed::packet("the packet has no such property")),
        }
        Ok(())
    }

    pub(super) fn take_diagnostics(&mut self) -> Diagnostics {
        Diagnostics {
            reason_string: self.reason_string.take(),
            user_properties: std::mem::take(&mut self.message.user_properties),
        }
    }

    pub(super) fn take_authentication(&mut self) -> Result<Option<Authentication>, Malformed> {
        let data = self.authentication_data.take();
        match self.authentication_method.take() {
            None if data.is_some() => Err(Malformed::protocol("authentication lacks its method")),
            method => Ok(method.map(|method| Authentication { method, data })),
        }
    }
}

fn flag(list: &mut Reader) -> Result<bool, Malformed> {
    match list.byte()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed::protocol("a property has to be 0 or 1")),
    }
}

fn positive<T: Copy + Into<u32>>(value: T) -> Result<T, Malformed> {
    match value.into() {
        0 => Err(Malformed::protocol("a property must not be 0")),
        _ => Ok(value),
    }
}

/// Writes a list with its length, unless the version has none.
pub(super) fn write(version: Version, out: &mut BytesMut, fill: impl FnOnce(&mut ListWriter<'_>)) {
    if version == Version::V5 {
        writer::with_length(out, |out| fill(&mut ListWriter(out)));
    }
}

impl ListWriter<'_> {
    fn put<T>(&mut self, id: u8, value: Option<T>, write: impl FnOnce(T, &mut BytesMut)) {
        if let Some(value) = value {
            self.0.put_u8(id);
            write(value, self.0);
        }
    }

    pub(super) fn byte(&mut self, id: u8, value: Option<impl Into<u8>>) {
        self.put(id, value, |value, out| out.put_u8(value.into()));
    }

    pub(super) fn short(&mut self, id: u8, value: Option<u16>) {
        self.put(id, value, |value, out| out.put_u16(value));
    }

    pub(super) fn long(&mut self, id: u8, value: Option<u32>) {
        self.put(id, value, |value, out| out.put_u32(value));
    }

    pub(super) fn text(&mut self, id: u8, value: Option<&str>) {
        self.put(id, value, writer::text);
    }

    pub(super) fn subscription_ids(&mut self, ids: &[u32]) {
        for id in ids {
            self.put(SUBSCRIPTION_ID, Some(*id as usize), writer::varint);
        }
    }

    /// Leaves out the pairs that MQTT cannot carry unchanged.
    pub(super) fn user_properties(&mut self, pairs: &UserProperties) {
        for (name, value) in pairs {
            if writer::is_text(name) && writer::is_text(value) {
                self.text(USER_PROPERTY, Some(name));
                writer::text(value, self.0);
            }
        }
    }

    pub(super) fn diagnostics(&mut self, diagnostics: &Diagnostics) {
        self.text(REASON_STRING, diagnostics.reason_string.as_deref());
        self.user_properties(&diagnostics.user_properties);
    }

    pub(super) fn authentication(&mut self, authentication: Option<&Authentication>) {
        if let Some(Authentication { method, data }) = authentication {
            self.text(AUTHENTICATION_METHOD, Some(method));
            self.put(AUTHENTICATION_DATA, data.as_deref(), writer::binary);
        }
    }

    /// Writes all but the expiry, which counts down. Leaves out the values that MQTT cannot carry
    /// unchanged, as messages from other protocols may have them.
    pub(super) fn message(&mut self, message: &MessageProperties) {
        self.byte(PAYLOAD_FORMAT, message.payload_format.map(|it| it as u8));
        let content_type = message.content_type.as_deref();
        self.text(CONTENT_TYPE, content_type.filter(|it| writer::is_text(it)));
        let response_topic = message.response_topic.as_deref();
        self.text(
            RESPONSE_TOPIC,
            response_topic.filter(|it| is_topic_name(it)),
        );
        let correlation = message.correlation_data.as_deref();
        let correlation = correlation.filter(|it| writer::is_binary(it));
        self.put(CORRELATION_DATA, correlation, writer::binary);
        self.user_properties(&message.user_properties);
    }
}
