//! The reason codes of version 5. The codec translates them for older versions.

use millrace_types::Qos;

macro_rules! reason_codes {
    ($($(#[$attribute:meta])* $name:ident = $number:literal,)*) => {
        /// The outcome of an operation. Each kind of packet allows only some of these, and the
        /// encoder sends `UnspecifiedError` in place of any other failure.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub enum ReasonCode {
            $($(#[$attribute])* $name = $number,)*
        }

        impl ReasonCode {
            /// The code with this byte on the wire.
            #[must_use]
            pub const fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

reason_codes! {
    /// Success; in DISCONNECT a normal end, and in SUBACK QoS 0.
    #[default]
    Success = 0x00,
    /// The subscription has QoS 1.
    GrantedQos1 = 0x01,
    /// The subscription has QoS 2.
    GrantedQos2 = 0x02,
    /// The client leaves, and wants its will to be published.
    DisconnectWithWill = 0x04,
    /// The message was accepted, and matches no subscription or binding.
    NoMatchingSubscribers = 0x10,
    /// The session did not have this filter.
    NoSubscriptionExisted = 0x11,
    /// Authentication needs another step.
    ContinueAuthentication = 0x18,
    /// The client wants to authenticate again.
    ReAuthenticate = 0x19,
    /// No other code fits.
    UnspecifiedError = 0x80,
    /// The packet cannot be parsed.
    MalformedPacket = 0x81,
    /// The packet can be parsed, and breaks a rule.
    ProtocolError = 0x82,
    /// The packet is valid, and this receiver cannot process it.
    ImplementationSpecificError = 0x83,
    /// The server does not speak this version.
    UnsupportedProtocolVersion = 0x84,
    /// The server does not allow this client id.
    ClientIdentifierNotValid = 0x85,
    /// The login has failed.
    BadUserNameOrPassword = 0x86,
    /// The client lacks a right.
    NotAuthorized = 0x87,
    /// The server cannot take the connection now.
    ServerUnavailable = 0x88,
    /// The client should try again later.
    ServerBusy = 0x89,
    /// An administrator has shut this client out.
    Banned = 0x8A,
    /// The server stops.
    ServerShuttingDown = 0x8B,
    /// The server does not have this method of enhanced authentication.
    BadAuthenticationMethod = 0x8C,
    /// The client was silent for 1.5 times its keep-alive.
    KeepAliveTimeout = 0x8D,
    /// Another connection has the same client id.
    SessionTakenOver = 0x8E,
    /// The server does not accept the filter.
    TopicFilterInvalid = 0x8F,
    /// The receiver does not accept the topic.
    TopicNameInvalid = 0x90,
    /// The packet id belongs to an exchange that is not finished.
    PacketIdentifierInUse = 0x91,
    /// The packet id belongs to no open exchange.
    PacketIdentifierNotFound = 0x92,
    /// More publishes are unacknowledged than the receiver allows.
    ReceiveMaximumExceeded = 0x93,
    /// The alias is 0, or above the receiver's maximum.
    TopicAliasInvalid = 0x94,
    /// The packet is above the receiver's Maximum Packet Size.
    PacketTooLarge = 0x95,
    /// The sender is too fast.
    MessageRateTooHigh = 0x96,
    /// A limit of the receiver is reached.
    QuotaExceeded = 0x97,
    /// An administrator has closed the connection.
    AdministrativeAction = 0x98,
    /// The payload does not have the format that it declares.
    PayloadFormatInvalid = 0x99,
    /// The server keeps no retained messages.
    RetainNotSupported = 0x9A,
    /// The QoS is above the server's maximum.
    QosNotSupported = 0x9B,
    /// The client should use another server for now.
    UseAnotherServer = 0x9C,
    /// The client should use another server from now on.
    ServerMoved = 0x9D,
    /// The server has no shared subscriptions.
    SharedSubscriptionsNotSupported = 0x9E,
    /// Too many connections arrive.
    ConnectionRateExceeded = 0x9F,
    /// The connection has lasted as long as it may.
    MaximumConnectTime = 0xA0,
    /// The server has no subscription identifiers.
    SubscriptionIdentifiersNotSupported = 0xA1,
    /// The server has no wildcards.
    WildcardSubscriptionsNotSupported = 0xA2,
}

impl ReasonCode {
    /// The code by which SUBACK grants a QoS.
    #[must_use]
    pub const fn granted(qos: Qos) -> Self {
        match qos {
            Qos::AtMostOnce => Self::Success,
            Qos::AtLeastOnce => Self::GrantedQos1,
            Qos::ExactlyOnce => Self::GrantedQos2,
        }
    }

    /// The byte on the wire.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// True for the codes from 0x80 on.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        self.number() >= 0x80
    }
}
