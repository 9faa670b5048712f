//! The control packets of MQTT, with the fields of version 5. Older versions have a subset: what
//! they lack has its default after decoding, and is left out when a packet is encoded.

mod connect;
mod publish;
mod reason_code;

use bytes::Bytes;
use millrace_types::Qos;

pub use connect::{ConnAck, Connect, Will};
pub use publish::{MessageProperties, PayloadFormat, Publish};
pub use reason_code::ReasonCode;

/// A version of the protocol. A connection keeps that of its CONNECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Version {
    /// 3.1, whose protocol name is `MQIsdp`.
    V31,
    /// 3.1.1.
    #[default]
    V311,
    /// 5.0.
    V5,
}

/// Pairs of name and value. They keep their order, and a name may repeat.
pub type UserProperties = Vec<(String, String)>;

/// A control packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// The first packet of a client.
    Connect(Box<Connect>),
    /// The reply to CONNECT.
    ConnAck(Box<ConnAck>),
    /// A message, in either direction.
    Publish(Publish),
    /// The reply to a PUBLISH with QoS 1.
    PubAck(Ack),
    /// The reply to a PUBLISH with QoS 2.
    PubRec(Ack),
    /// The reply to PUBREC.
    PubRel(Ack),
    /// The reply to PUBREL.
    PubComp(Ack),
    /// Adds or replaces subscriptions.
    Subscribe(Subscribe),
    /// The reply to SUBSCRIBE.
    SubAck(SubAck),
    /// Removes subscriptions.
    Unsubscribe(Unsubscribe),
    /// The reply to UNSUBSCRIBE. Before version 5 it has no reason codes.
    UnsubAck(SubAck),
    /// A client's sign of life.
    PingReq,
    /// The reply to PINGREQ.
    PingResp,
    /// The last packet. Before version 5 only clients may send it.
    Disconnect(Disconnect),
    /// A step of enhanced authentication, in version 5 only.
    Auth(Box<Auth>),
}

/// The properties that explain a reason code. A receiver may ignore them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnostics {
    /// The Reason String, for people.
    pub reason_string: Option<String>,
    /// Further details.
    pub user_properties: UserProperties,
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ack {
    /// That of the PUBLISH; never 0.
    pub packet_id: u16,
    /// Older versions cannot report a failure.
    pub reason: ReasonCode,
    /// Explains the reason.
    pub diagnostics: Diagnostics,
}

/// A client's request for the messages that match some filters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscribe {
    /// Never 0.
    pub packet_id: u16,
    /// The Subscription Identifier of all filters: 1 to 268 435 455.
    pub subscription_id: Option<u32>,
    /// They have no meaning in the protocol.
    pub user_properties: UserProperties,
    /// At least one.
    pub filters: Vec<SubscribeFilter>,
}

/// One topic filter of a SUBSCRIBE, with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeFilter {
    /// As the client wrote it. The codec does not check its wildcards.
    pub filter: String,
    /// The highest QoS that the client wants.
    pub qos: Qos,
    /// True if the client does not want its own messages.
    pub no_local: bool,
    /// True if live messages keep the RETAIN flag of their publisher.
    pub retain_as_published: bool,
    /// When retained messages are sent.
    pub retain_handling: RetainHandling,
}

/// Whether a subscription gets retained messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RetainHandling {
    /// With each SUBSCRIBE.
    #[default]
    Always = 0,
    /// Only if the subscription did not exist.
    IfNew = 1,
    /// Not at all.
    Never = 2,
}

/// A client's request to end subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unsubscribe {
    /// Never 0.
    pub packet_id: u16,
    /// They have no meaning in the protocol.
    pub user_properties: UserProperties,
    /// At least one, as the client wrote them.
    pub filters: Vec<String>,
}

/// SUBACK or UNSUBACK.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubAck {
    /// That of the request.
    pub packet_id: u16,
    /// One for each filter, in their order. In older versions all failures look the same.
    pub reasons: Vec<ReasonCode>,
    /// Explains the reasons.
    pub diagnostics: Diagnostics,
}

/// The reason why one side ends the connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disconnect {
    /// `Success` is a normal disconnection, which discards the will.
    pub reason: ReasonCode,
    /// Replaces the Session Expiry Interval of CONNECT. Only a client may send it.
    pub session_expiry_s: Option<u32>,
    /// Another server that the client should use.
    pub server_reference: Option<String>,
    /// Explains the reason.
    pub diagnostics: Diagnostics,
}

/// A challenge or a response of enhanced authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    /// `Success`, `ContinueAuthentication` or `ReAuthenticate`.
    pub reason: ReasonCode,
    /// Absent only in the short form of `Success`.
    pub authentication: Option<Authentication>,
    /// Explains the reason.
    pub diagnostics: Diagnostics,
}

/// The properties of enhanced authentication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authentication {
    /// Usually the name of a SASL mechanism.
    pub method: String,
    /// The method defines its content.
    pub data: Option<Bytes>,
}

impl Version {
    /// The number by which people know the version.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::V31 => "3.1",
            Self::V311 => "3.1.1",
            Self::V5 => "5",
        }
    }
}

impl Ack {
    /// An acknowledgement without diagnostics.
    #[must_use]
    pub fn new(packet_id: u16, reason: ReasonCode) -> Self {
        Self {
            packet_id,
            reason,
            diagnostics: Diagnostics::default(),
        }
    }
}

impl Diagnostics {
    /// Only a Reason String.
    #[must_use]
    pub fn text(reason_string: impl Into<String>) -> Self {
        Self {
            reason_string: Some(reason_string.into()),
            user_properties: Vec::new(),
        }
    }

    /// True if there is nothing to send.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reason_string.is_none() && self.user_properties.is_empty()
    }
}

impl SubscribeFilter {
    /// A filter with the options that versions before 5 imply.
    #[must_use]
    pub fn new(filter: impl Into<String>, qos: Qos) -> Self {
        Self {
            filter: filter.into(),
            qos,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Always,
        }
    }
}

impl Packet {
    /// The diagnostics, in the kinds of packets that have them.
    pub fn diagnostics_mut(&mut self) -> Option<&mut Diagnostics> {
        match self {
            Self::ConnAck(it) => Some(&mut it.diagnostics),
            Self::PubAck(it) | Self::PubRec(it) | Self::PubRel(it) | Self::PubComp(it) => {
                Some(&mut it.diagnostics)
            }
            Self::SubAck(it) | Self::UnsubAck(it) => Some(&mut it.diagnostics),
            Self::Disconnect(it) => Some(&mut it.diagnostics),
            Self::Auth(it) => Some(&mut it.diagnostics),
            Self::Connect(_)
            | Self::Publish(_)
            | Self::Subscribe(_)
            | Self::Unsubscribe(_)
            | Self::PingReq
            | Self::PingResp => None,
        }
    }
}
