//! Which reason codes each kind of packet may have, and their form before version 5.

use super::{Kind, Malformed};
use crate::packet::{ReasonCode, Version};

/// The return codes of CONNACK before version 5; the index is the byte.
const RETURN_CODES: [ReasonCode; 6] = [
    ReasonCode::Success,
    ReasonCode::UnsupportedProtocolVersion,
    ReasonCode::ClientIdentifierNotValid,
    ReasonCode::ServerUnavailable,
    ReasonCode::BadUserNameOrPassword,
    ReasonCode::NotAuthorized,
];

pub(super) fn decode(kind: Kind, version: Version, number: u8) -> Result<ReasonCode, Malformed> {
    let reason = match (kind, version) {
        (_, Version::V5) => ReasonCode::from_number(number).filter(|_| is_allowed(kind, number)),
        (Kind::ConnAck, _) => RETURN_CODES.get(usize::from(number)).copied(),
        _ => ReasonCode::from_number(number).filter(|_| matches!(number, 0..=2 | 0x80)),
    };
    reason.ok_or(Malformed::protocol("the packet has no such reason code"))
}

/// The byte for a reason, or for the nearest one that the packet allows.
pub(super) fn encode(kind: Kind, version: Version, reason: ReasonCode) -> u8 {
    let number = reason.number();
    match (kind, version) {
        (_, Version::V5) if is_allowed(kind, number) => number,
        (Kind::ConnAck, Version::V31 | Version::V311) => return_code(reason),
        (Kind::SubAck, _) if number <= 2 => number,
        // These have no code for a general failure.
        (Kind::PubRel | Kind::PubComp | Kind::Auth, _) => 0,
        _ if reason.is_failure() => ReasonCode::UnspecifiedError.number(),
        _ => 0,
    }
}

const fn return_code(reason: ReasonCode) -> u8 {
    match reason {
        ReasonCode::Success => 0,
        ReasonCode::UnsupportedProtocolVersion => 1,
        ReasonCode::ClientIdentifierNotValid => 2,
        ReasonCode::BadUserNameOrPassword | ReasonCode::BadAuthenticationMethod => 4,
        ReasonCode::NotAuthorized | ReasonCode::Banned => 5,
        _ => 3,
    }
}

const fn is_allowed(kind: Kind, number: u8) -> bool {
    match kind {
        Kind::ConnAck => {
            matches!(number, 0 | 0x80..=0x8A | 0x8C | 0x90 | 0x95 | 0x97 | 0x99..=0x9D | 0x9F)
        }
        Kind::PubAck | Kind::PubRec => {
            matches!(
                number,
                0 | 0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99
            )
        }
        Kind::PubRel | Kind::PubComp => matches!(number, 0 | 0x92),
        Kind::SubAck => {
            matches!(
                number,
                0..=2 | 0x80 | 0x83 | 0x87 | 0x8F | 0x91 | 0x97 | 0x9E | 0xA1 | 0xA2
            )
        }
        Kind::UnsubAck => matches!(number, 0 | 0x11 | 0x80 | 0x83 | 0x87 | 0x8F | 0x91),
        Kind::Disconnect => {
            matches!(number, 0 | 4 | 0x80..=0x83 | 0x87 | 0x89 | 0x8B..=0x90 | 0x93..=0xA2)
        }
        Kind::Auth => matches!(number, 0 | 0x18 | 0x19),
        _ => false,
    }
}
