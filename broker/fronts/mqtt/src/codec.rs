//! Turns bytes into packets and back. The decoder refuses all that the standard calls malformed,
//! and each protocol error that shows in a single packet. Rules that need the state of a
//! connection, and the syntax of topic filters, are left to the caller.

mod connect;
mod decode;
mod encode;
mod properties;
mod publish_body;
mod reader;
mod reasons;
#[cfg(test)]
mod tests;
mod writer;

use bytes::{Buf as _, BytesMut};

use self::reader::Reader;
use crate::packet::{Packet, ReasonCode, Version};

pub use encode::{encode, encode_within};
pub use publish_body::{PublishBody, PublishHeader, TopicAlias};

/// The largest packet that the protocol can express, with its fixed header.
pub const PACKET_BYTES_MAX: usize = 5 + 268_435_455;
/// Upper bound for the user properties of a packet. Each takes ten times its bytes in memory.
pub const USER_PROPERTIES_MAX: usize = 1_024;
/// Upper bound for the filters of one SUBSCRIBE or UNSUBSCRIBE, for the same reason.
pub const FILTERS_MAX: usize = 4_096;

/// A packet after which the connection has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Malformed {
    /// For DISCONNECT or CONNACK.
    pub reason: ReasonCode,
    /// The rule that was broken. It quotes nothing from the packet.
    pub text: &'static str,
    /// If the packet is a CONNECT that names MQTT: the version in which to refuse it. An unknown
    /// version is refused in 3.1.1, which all clients can read.
    pub connect_version: Option<Version>,
}

/// The upper four bits of a packet's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Connect = 1,
    ConnAck,
    Publish,
    PubAck,
    PubRec,
    PubRel,
    PubComp,
    Subscribe,
    SubAck,
    Unsubscribe,
    UnsubAck,
    PingReq,
    PingResp,
    Disconnect,
    Auth,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    Client,
    Server,
}

/// The first byte of a packet, and what follows from the connection.
#[derive(Clone, Copy, Debug)]
struct Head {
    kind: Kind,
    flags: u8,
    version: Version,
    sender: Sender,
}

/// Takes the next packet of a client from the buffer; `None` if it is not complete. Nothing is
/// reserved for the rest. A CONNECT is read in the version that it names, so before it any
/// `version` will do.
///
/// # Errors
/// If the packet breaks a rule. A wrong first byte, or a length above `bytes_max`, is refused as
/// soon as it is in the buffer. The limit includes the fixed header.
pub fn decode(
    buffer: &mut BytesMut,
    version: Version,
    bytes_max: usize,
) -> Result<Option<Packet>, Malformed> {
    split(buffer, version, bytes_max, Sender::Client)
}

/// The same as [`decode`] for the packets of a server, for clients in tests and load generators.
///
/// # Errors
/// As for [`decode`].
pub fn decode_from_server(
    buffer: &mut BytesMut,
    version: Version,
    bytes_max: usize,
) -> Result<Option<Packet>, Malformed> {
    split(buffer, version, bytes_max, Sender::Server)
}

/// The length of the whole packet that begins here; `None` while its fixed header is incomplete,
/// or if that is malformed.
#[must_use]
pub fn announced_len(bytes: &[u8]) -> Option<usize> {
    let length = reader::varint(bytes.get(1..)?).ok()??;
    Some(1 + length.bytes + length.value as usize)
}

/// True if a PUBLISH may have this topic.
#[must_use]
pub fn is_topic_name(topic: &str) -> bool {
    let is_forbidden = |byte| matches!(byte, b'+' | b'#' | 0);
    (1..=usize::from(u16::MAX)).contains(&topic.len()) && !topic.bytes().any(is_forbidden)
}

fn split(
    buffer: &mut BytesMut,
    version: Version,
    bytes_max: usize,
    sender: Sender,
) -> Result<Option<Packet>, Malformed> {
    let Some((&first, rest)) = buffer.split_first() else {
        return Ok(None);
    };
    let mut head = Head::parse(first, version, sender)?;
    let Some(length) = reader::varint(rest)? else {
        return Ok(None);
    };
    let body_bytes = length.value as usize;
    let connect_version = match head.kind {
        Kind::Connect => connect::peek_version(&rest[length.bytes..]),
        _ => None,
    };
    let of_connect = |error| Malformed {
        connect_version,
        ..error
    };
    if 1 + length.bytes + body_bytes > bytes_max {
        let text = "the packet is larger than the receiver allows";
        return Err(of_connect(Malformed::new(ReasonCode::PacketTooLarge, text)));
    }
    if rest.len() < length.bytes + body_bytes {
        return Ok(None);
    }
    head.version = connect_version.unwrap_or(version);
    // Older versions do not ask for the shortest form.
    if head.version == Version::V5 {
        length.minimal().map_err(of_connect)?;
    }
    buffer.advance(1 + length.bytes);
    let body = Reader::new(buffer.split_to(body_bytes).freeze());
    decode::packet(head, body).map(Some).map_err(of_connect)
}

impl Malformed {
    const fn new(reason: ReasonCode, text: &'static str) -> Self {
        Self {
            reason,
            text,
            connect_version: None,
        }
    }

    const fn packet(text: &'static str) -> Self {
        Self::new(ReasonCode::MalformedPacket, text)
    }

    const fn protocol(text: &'static str) -> Self {
        Self::new(ReasonCode::ProtocolError, text)
    }
}

impl Kind {
    const ALL: [Self; 15] = [
        Self::Connect,
        Self::ConnAck,
        Self::Publish,
        Self::PubAck,
        Self::PubRec,
        Self::PubRel,
        Self::PubComp,
        Self::Subscribe,
        Self::SubAck,
        Self::Unsubscribe,
        Self::UnsubAck,
        Self::PingReq,
        Self::PingResp,
        Self::Disconnect,
        Self::Auth,
    ];

    /// The first byte with the flags that the kind prescribes. PUBLISH adds its own.
    const fn first_byte(self) -> u8 {
        match self {
            Self::PubRel | Self::Subscribe | Self::Unsubscribe => (self as u8) << 4 | 0b0010,
            _ => (self as u8) << 4,
        }
    }

    fn is_sent_by(self, sender: Sender, version: Version) -> bool {
        match self {
            Self::Connect | Self::Subscribe | Self::Unsubscribe | Self::PingReq => {
                sender == Sender::Client
            }
            Self::ConnAck | Self::SubAck | Self::UnsubAck | Self::PingResp => {
                sender == Sender::Server
            }
            Self::Disconnect => sender == Sender::Client || version == Version::V5,
            _ => true,
        }
    }
}

impl Head {
    const DUP: u8 = 0b1000;
    const RETAIN: u8 = 0b0001;

    fn parse(first: u8, version: Version, sender: Sender) -> Result<Self, Malformed> {
        let index = usize::from(first >> 4).checked_sub(1);
        let kind = index.map(|index| Kind::ALL[index]);
        let kind = kind.filter(|kind| *kind != Kind::Auth || version == Version::V5);
        let kind = kind.ok_or(Malformed::packet("the packet type is reserved"))?;
        let free = match kind {
            Kind::Publish => 0b1111,
            // Version 3.1 marks these as repeated, too.
            Kind::PubRel | Kind::Subscribe | Kind::Unsubscribe if version == Version::V31 => {
                Self::DUP
            }
            _ => 0,
        };
        if first & !free != kind.first_byte() {
            return Err(Malformed::packet("reserved flags of the packet are wrong"));
        }
        if !kind.is_sent_by(sender, version) {
            return Err(Malformed::protocol("only the other side sends this packet"));
        }
        Ok(Self {
            kind,
            flags: first & 0b1111,
            version,
            sender,
        })
    }
}
