//! Translates refusals into reason codes. Pure.

use millrace_cluster::SessionEnd;
use millrace_types::{Applied, ErrorCode, Refusal};

use crate::codec::Malformed;
use crate::packet::ReasonCode;

/// Why the broker refuses a request or closes a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) reason: ReasonCode,
    /// The Reason String.
    pub(crate) text: String,
    /// The reason in metrics; `None` if the fault refuses nothing, or is counted already.
    pub(crate) counts_as: Option<ErrorCode>,
}

impl Fault {
    pub(crate) fn new(reason: ReasonCode, text: impl Into<String>) -> Self {
        let text = text.into();
        let counts_as = match reason {
            ReasonCode::AdministrativeAction | ReasonCode::KeepAliveTimeout => None,
            ReasonCode::BadAuthenticationMethod => Some(ErrorCode::Unauthenticated),
            ReasonCode::PacketTooLarge => Some(ErrorCode::MessageTooLarge),
            ReasonCode::ReceiveMaximumExceeded | ReasonCode::ServerBusy => {
                Some(ErrorCode::LimitReached)
            }
            _ => Some(ErrorCode::InvalidArgument),
        };
        Self {
            reason,
            text,
            counts_as,
        }
    }

    pub(crate) fn protocol(text: &str) -> Self {
        Self::new(ReasonCode::ProtocolError, text)
    }

    /// Marks a fault that refuses nothing, or whose refusal is counted already.
    pub(crate) fn uncounted(mut self) -> Self {
        self.counts_as = None;
        self
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        let is_routine = matches!(
            refusal.code,
            ErrorCode::Draining | ErrorCode::SessionTakenOver
        );
        Self {
            reason: reason_of(&refusal),
            counts_as: (!is_routine).then_some(refusal.code),
            text: refusal.message,
        }
    }
}

impl From<Malformed> for Fault {
    fn from(malformed: Malformed) -> Self {
        Self::new(malformed.reason, malformed.text)
    }
}

impl From<SessionEnd> for Fault {
    fn from(end: SessionEnd) -> Self {
        let (reason, text) = match end {
            SessionEnd::TakenOver => (
                ReasonCode::SessionTakenOver,
                "another connection has this client id",
            ),
            SessionEnd::Deleted => (ReasonCode::AdministrativeAction, "the session was deleted"),
            SessionEnd::CutOff => (
                ReasonCode::ServerBusy,
                "the broker has lost contact with its cluster; connect again",
            ),
            SessionEnd::Refused(refusal) => return Self::from(refusal).uncounted(),
        };
        Self::new(reason, text).uncounted()
    }
}

fn reason_of(refusal: &Refusal) -> ReasonCode {
    match refusal.code {
        // A caller without any right to an object is told that it does not exist.
        ErrorCode::NoSuchQueue | ErrorCode::NoSuchTopic
            if refusal.metadata.contains_key("principal") =>
        {
            ReasonCode::NotAuthorized
        }
        ErrorCode::Unauthenticated
        | ErrorCode::CredentialExpired
        | ErrorCode::Forbidden
        | ErrorCode::NotAllowed => ReasonCode::NotAuthorized,
        ErrorCode::QueueFull
        | ErrorCode::LimitReached
        | ErrorCode::QuotaExceeded
        | ErrorCode::DiskFull
        | ErrorCode::Paused => ReasonCode::QuotaExceeded,
        ErrorCode::Overloaded
        | ErrorCode::ShardUnavailable
        | ErrorCode::NotLeader
        | ErrorCode::RetryTooLate
        | ErrorCode::AuthorizationUnavailable => ReasonCode::ServerBusy,
        ErrorCode::MessageTooLarge => ReasonCode::PacketTooLarge,
        ErrorCode::Draining => ReasonCode::ServerShuttingDown,
        ErrorCode::SessionTakenOver => ReasonCode::SessionTakenOver,
        ErrorCode::InvalidArgument
            if (refusal.metadata.get("field")).is_some_and(|it| it.ends_with("subject")) =>
        {
            ReasonCode::TopicNameInvalid
        }
        _ => ReasonCode::ImplementationSpecificError,
    }
}

/// True if a client that has logged in lacks a permission.
pub(crate) fn is_denied(refusal: &Refusal) -> bool {
    lasting_reason(refusal) == Some(ReasonCode::NotAuthorized)
}

/// The code by which PUBACK, PUBREC or SUBACK refuses a request. A client gives up after such a
/// reply, so this is `None` if it should try again over a new connection.
pub(crate) fn lasting_reason(refusal: &Refusal) -> Option<ReasonCode> {
    let is_connection_over = matches!(
        refusal.code,
        ErrorCode::Unauthenticated
            | ErrorCode::CredentialExpired
            | ErrorCode::NoSuchSession
            | ErrorCode::SessionExpired
            | ErrorCode::Internal
    );
    // Others may have what one queue refuses, and would get it again with each attempt.
    let is_of_queue = matches!(
        refusal.code,
        ErrorCode::QueueFull
            | ErrorCode::DiskFull
            | ErrorCode::Paused
            | ErrorCode::MessageTooLarge
            | ErrorCode::LimitReached
            | ErrorCode::InvalidArgument
            | ErrorCode::Orphaned
    );
    match reason_of(refusal) {
        _ if is_connection_over || (refusal.applied == Applied::Unknown && !is_of_queue) => None,
        ReasonCode::ServerBusy | ReasonCode::ServerShuttingDown | ReasonCode::SessionTakenOver => {
            None
        }
        ReasonCode::PacketTooLarge => Some(ReasonCode::ImplementationSpecificError),
        reason => Some(reason),
    }
}

/// The fault for CONNACK, which has codes of its own.
pub(crate) fn of_connect(refusal: Refusal) -> Fault {
    let reason = match (refusal.code, reason_of(&refusal)) {
        (ErrorCode::Unauthenticated | ErrorCode::CredentialExpired, _) => {
            ReasonCode::BadUserNameOrPassword
        }
        (_, ReasonCode::ServerShuttingDown | ReasonCode::SessionTakenOver) => {
            ReasonCode::ServerUnavailable
        }
        (_, reason) => reason,
    };
    Fault {
        reason,
        counts_as: Some(refusal.code),
        text: refusal.message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_not_told_to_forget_a_message_that_a_later_attempt_could_store() {
        let refused = |code| Refusal::new(code, "");
        for (code, reason) in [
            (ErrorCode::Forbidden, Some(ReasonCode::NotAuthorized)),
            (ErrorCode::QueueFull, Some(ReasonCode::QuotaExceeded)),
            (ErrorCode::NotLeader, None),
            (ErrorCode::Draining, None),
            (ErrorCode::CredentialExpired, None),
        ] {
            assert_eq!(lasting_reason(&refused(code)), reason, "{code:?}");
        }
        let unknown = Refusal {
            applied: Applied::Unknown,
            ..refused(ErrorCode::QuotaExceeded)
        };
        assert_eq!(lasting_reason(&unknown), None);
    }
}
