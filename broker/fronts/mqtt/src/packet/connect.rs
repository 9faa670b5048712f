//! The packets that open a connection.

use std::fmt;

use bytes::Bytes;
use millrace_types::Qos;

use super::{Authentication, Diagnostics, MessageProperties, ReasonCode, UserProperties, Version};

/// CONNECT. Its `Debug` form has no credentials.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Connect {
    /// The version of this and all later packets.
    pub version: Version,
    /// The client is another broker, and has set the top bit of the protocol level as Mosquitto
    /// does. Only before version 5.
    pub is_bridge: bool,
    /// May be empty.
    pub client_id: String,
    /// Clean Start, or Clean Session before version 5.
    pub clean_start: bool,
    /// 0 turns the keep-alive off.
    pub keep_alive_s: u16,
    /// The message for a connection that ends without a normal DISCONNECT.
    pub will: Option<Will>,
    /// The User Name.
    pub user: Option<String>,
    /// Only version 5 allows it without a user.
    pub password: Option<Bytes>,
    /// Absent means 0; `u32::MAX` means for ever.
    pub session_expiry_s: Option<u32>,
    /// Never 0. Absent means 65 535.
    pub receive_max: Option<u16>,
    /// The largest packet that the client takes; never 0.
    pub packet_bytes_max: Option<u32>,
    /// The highest topic alias that the client takes. Absent means 0.
    pub topic_alias_max: Option<u16>,
    /// Request Response Information. Absent means false.
    pub wants_response_information: Option<bool>,
    /// Request Problem Information. Absent means true. If false, only PUBLISH, CONNACK and
    /// DISCONNECT may have diagnostics.
    pub wants_problem_information: Option<bool>,
    /// They have no meaning in the protocol.
    pub user_properties: UserProperties,
    /// Begins enhanced authentication.
    pub authentication: Option<Authentication>,
}

/// The will of a CONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    /// Not empty, and without wildcards.
    pub topic: String,
    /// The QoS of its publish.
    pub qos: Qos,
    /// True if it becomes the retained message of its topic.
    pub retain: bool,
    /// The Will Delay Interval. Absent means 0.
    pub delay_s: Option<u32>,
    /// The properties that subscribers get.
    pub properties: MessageProperties,
    /// At most 65 535 bytes.
    pub payload: Bytes,
}

/// CONNACK. A property that is `None` is not sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnAck {
    /// Not sent with a failure, nor in version 3.1.
    pub session_present: bool,
    /// Older versions get the nearest of their five return codes.
    pub reason: ReasonCode,
    /// Replaces the interval that the client has asked for.
    pub session_expiry_s: Option<u32>,
    /// Never 0. Absent means 65 535.
    pub receive_max: Option<u16>,
    /// Absent means 2, and 2 is never sent.
    pub qos_max: Option<Qos>,
    /// Absent means true.
    pub retain_available: Option<bool>,
    /// The largest packet that the server takes; never 0.
    pub packet_bytes_max: Option<u32>,
    /// For a client that has sent an empty id.
    pub assigned_client_id: Option<String>,
    /// The highest topic alias that the server takes. Absent means 0.
    pub topic_alias_max: Option<u16>,
    /// Absent means true.
    pub wildcards_available: Option<bool>,
    /// Absent means true.
    pub subscription_ids_available: Option<bool>,
    /// Absent means true.
    pub shared_available: Option<bool>,
    /// Replaces the keep-alive that the client has asked for.
    pub server_keep_alive_s: Option<u16>,
    /// The basis for response topics; only for a client that has asked for it.
    pub response_information: Option<String>,
    /// Another server that the client should use.
    pub server_reference: Option<String>,
    /// Ends enhanced authentication.
    pub authentication: Option<Authentication>,
    /// Explains the reason.
    pub diagnostics: Diagnostics,
}

impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect")
            .field("version", &self.version)
            .field("client_id", &self.client_id)
            .field("clean_start", &self.clean_start)
            .field("keep_alive_s", &self.keep_alive_s)
            .field("will", &self.will)
            .field("user", &self.user)
            .field("session_expiry_s", &self.session_expiry_s)
            .finish_non_exhaustive()
    }
}
