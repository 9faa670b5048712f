//! The error of a failed call. If the gRPC status has a `millrace.v1.Error` in its details, it is
//! decoded. For all other failures, the client itself decides whether the operation may have been
//! applied.

mod connecting;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::time::Duration;

use millrace_proto::v1;
use prost::Message as _;
use tonic::{Code, Status};

/// Whether a failed operation was carried out nevertheless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The operation was not carried out, and will not be.
    No,
    /// The operation was carried out.
    Yes,
    /// The operation may have been carried out, or may still be.
    Unknown,
}

/// The server refused an operation, or could not be reached.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message} ({reason})")]
pub struct Error {
    /// Stable text for programs: the reason that the server gave, or one of the `Error::*`
    /// constants.
    pub reason: String,
    /// Explanation for users.
    pub message: String,
    /// Whether the operation was carried out nevertheless.
    pub applied: Applied,
    /// The same operation may succeed after this time.
    pub retry_after: Option<Duration>,
    /// The gRPC status of the call. For an entry of a batch: the status that a call for this entry
    /// alone would have.
    pub code: Code,
    /// Details for programs: `address`, `limit`, `actual`, `field`.
    pub metadata: BTreeMap<String, String>,
}

impl Error {
    /// No connection to the server can be opened.
    pub const UNREACHABLE: &'static str = "UNREACHABLE";
    /// The connection was lost while the client waited for an answer.
    pub const CONNECTION_LOST: &'static str = "CONNECTION_LOST";
    /// The answer of the server violates the protocol.
    pub const PROTOCOL: &'static str = "PROTOCOL";
    /// The client's token has ended, and its file has no newer one yet.
    pub const CREDENTIAL_EXPIRED: &'static str = "CREDENTIAL_EXPIRED";
    /// The publisher, consumer or subscription was closed.
    pub const CLOSED: &'static str = "CLOSED";
    /// No answer to a request came in time, or none can come any more.
    pub const NO_ANSWER: &'static str = "NO_ANSWER";
    /// The handler of a group's reader has failed too often with one message. The metadata has its
    /// `partition` and `offset`.
    pub const HANDLER_FAILED: &'static str = "HANDLER_FAILED";
    /// The URL of the server or the control token is malformed.
    pub const INVALID_OPTION: &'static str = "INVALID_OPTION";

    /// An error that the client reports by itself.
    pub(crate) fn local(reason: &str, code: Code, applied: Applied, message: String) -> Self {
        Self {
            reason: reason.to_owned(),
            message,
            applied,
            retry_after: None,
            code,
            metadata: BTreeMap::new(),
        }
    }

    /// The stream ended while the client waited for an answer.
    pub(crate) fn connection_lost() -> Self {
        Self::local(
            Self::CONNECTION_LOST,
            Code::Unavailable,
            Applied::Unknown,
            "the connection was lost before the answer came".to_owned(),
        )
    }

    /// The publisher, consumer or subscription is closed.
    pub(crate) fn closed(applied: Applied) -> Self {
        Self::local(
            Self::CLOSED,
            Code::Cancelled,
            applied,
            "closed before it was decided".to_owned(),
        )
    }

    /// The answer of the server violates the protocol, as described by `message`.
    pub(crate) fn protocol(message: &str) -> Self {
        Self::local(
            Self::PROTOCOL,
            Code::Internal,
            Applied::Unknown,
            message.to_owned(),
        )
    }

    /// Whether the same operation may succeed later without anybody changing anything.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.retry_after.is_some()
            || matches!(self.code, Code::Unavailable | Code::ResourceExhausted)
    }

    /// Whether no server could be reached or the connection was lost, in contrast to an answer of
    /// the server.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        self.reason == Self::UNREACHABLE || self.reason == Self::CONNECTION_LOST
    }

    /// Whether the queue, topic or partition of the call does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.code == Code::NotFound
    }

    /// Marks the error as `Applied::Unknown`, for an operation whose earlier attempt may have been
    /// applied.
    pub(crate) fn after_unknown(mut self) -> Self {
        if self.applied == Applied::No {
            self.applied = Applied::Unknown;
        }
        self
    }
}

impl From<v1::Error> for Error {
    fn from(wire: v1::Error) -> Self {
        let code = code_of(&wire.reason);
        Self {
            applied: match wire.applied() {
                v1::Applied::NotApplied => Applied::No,
                v1::Applied::Applied => Applied::Yes,
                v1::Applied::Unspecified | v1::Applied::Unknown => Applied::Unknown,
            },
            retry_after: wire.retry_after.and_then(|d| Duration::try_from(d).ok()),
            reason: wire.reason,
            message: wire.message,
            code,
            metadata: wire.metadata.into_iter().collect(),
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        if let Some(mut error) = detail(&status).map(Self::from) {
            error.code = status.code();
            return error;
        }
        if let Some(cause) = connecting::cause(status.source()) {
            return Self::local(Self::UNREACHABLE, Code::Unavailable, Applied::No, cause);
        }
        // Only a failure of the transport has a source. tonic reports most of those of HTTP/2 as
        // `Internal`, also for a call that crosses the GOAWAY of a broker that stops.
        if status.code() == Code::Internal && status.source().is_some() {
            return Self::connection_lost();
        }
        let (reason, applied) = match status.code() {
            Code::Unavailable | Code::Cancelled | Code::Unknown | Code::DeadlineExceeded => {
                (Self::CONNECTION_LOST.to_owned(), Applied::Unknown)
            }
            Code::Internal | Code::Aborted | Code::DataLoss | Code::Ok => {
                (Self::PROTOCOL.to_owned(), Applied::Unknown)
            }
            code => (upper_snake(&format!("{code:?}")), Applied::No),
        };
        Self::local(&reason, status.code(), applied, status.message().to_owned())
    }
}

/// Finds the `millrace.v1.Error` in the details of a status.
fn detail(status: &Status) -> Option<v1::Error> {
    const TYPE: &str = "/millrace.v1.Error";
    let rich = tonic_types::pb::Status::decode(status.details()).ok()?;
    let any = rich
        .details
        .iter()
        .find(|any| any.type_url.ends_with(TYPE))?;
    v1::Error::decode(any.value.as_slice()).ok()
}

/// The gRPC code for the reason of a batch entry, which has no status of its own. Reasons that the
/// client does not know are `Unknown`.
fn code_of(reason: &str) -> Code {
    match reason {
        "INVALID_ARGUMENT" | "WRONG_KIND" | "MESSAGE_TOO_LARGE" | "INVALID_TAG" => {
            Code::InvalidArgument
        }
        "NO_SUCH_QUEUE" | "NO_SUCH_TOPIC" | "NO_SUCH_PARTITION" => Code::NotFound,
        "QUEUE_FULL" | "LIMIT_REACHED" | "DISK_FULL" | "OVERLOADED" | "QUOTA_EXCEEDED" => {
            Code::ResourceExhausted
        }
        "ORPHANED" | "STALE_DELIVERY" | "SESSION_EXPIRED" | "WRONG_CLUSTER" | "RETRY_TOO_LATE"
        | "NOT_EMPTY" => Code::FailedPrecondition,
        "NOT_ALLOWED" => Code::PermissionDenied,
        "DECLARED_DIFFERENTLY" => Code::AlreadyExists,
        "REVISION_CONFLICT" => Code::Aborted,
        "OFFSET_OUT_OF_RANGE" => Code::OutOfRange,
        "INTERNAL" => Code::Internal,
        "SHARD_UNAVAILABLE" | "NOT_LEADER" | "DRAINING" | "AUTHORIZATION_UNAVAILABLE" => {
            Code::Unavailable
        }
        "UNAUTHENTICATED" | Error::CREDENTIAL_EXPIRED => Code::Unauthenticated,
        "FORBIDDEN" => Code::PermissionDenied,
        _ => Code::Unknown,
    }
}

/// Converts `PermissionDenied` to `PERMISSION_DENIED`.
fn upper_snake(camel: &str) -> String {
    let mut text = String::new();
    for (at, letter) in camel.chars().enumerate() {
        if at > 0 && letter.is_ascii_uppercase() {
            text.push('_');
        }
        text.push(letter.to_ascii_uppercase());
    }
    text
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn refusal() -> v1::Error {
        v1::Error {
            reason: "QUEUE_FULL".into(),
            message: "queue/a/b holds 10 messages".into(),
            applied: v1::Applied::NotApplied.into(),
            retry_after: Some(prost_types::Duration {
                seconds: 1,
                nanos: 0,
            }),
            metadata: [("limit".to_owned(), "10".to_owned())].into(),
        }
    }

    #[test]
    fn the_detail_of_a_status_is_decoded() {
        let rich = tonic_types::pb::Status {
            code: Code::ResourceExhausted as i32,
            message: String::new(),
            details: vec![prost_types::Any {
                type_url: "type.googleapis.com/millrace.v1.Error".into(),
                value: refusal().encode_to_vec(),
            }],
        };
        let details = rich.encode_to_vec().into();
        let status = Status::with_details(Code::ResourceExhausted, "full", details);

        let error = Error::from(status);

        assert_eq!(error.reason, "QUEUE_FULL");
        assert_eq!(error.applied, Applied::No);
        assert_eq!(error.retry_after, Some(Duration::from_secs(1)));
        assert_eq!(error.code, Code::ResourceExhausted);
        assert_eq!(error.metadata["limit"], "10");
        assert!(error.is_retryable());
    }

    #[test]
    fn an_entry_of_a_batch_gets_the_code_of_its_reason() {
        assert_eq!(Error::from(refusal()).code, Code::ResourceExhausted);
    }

    #[test]
    fn a_lost_connection_leaves_the_outcome_unknown() {
        let error = Error::from(Status::unavailable("broken pipe"));
        assert_eq!(error.applied, Applied::Unknown);
        assert!(error.is_unreachable());
    }

    #[tokio::test]
    async fn a_call_that_crosses_a_goaway_has_lost_its_connection() {
        const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        const HEADERS: u8 = 1;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(&SETTINGS).await.unwrap();
            socket.read_exact(&mut [0; 24]).await.unwrap();
            let mut head = [0; 9];
            while head[3] != HEADERS {
                socket.read_exact(&mut head).await.unwrap();
                let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
                socket.read_exact(&mut payload).await.unwrap();
            }
            socket.write_all(&GOAWAY).await.unwrap();
            socket
        };
        let call = async {
            let channel = tonic::transport::Endpoint::new(url).unwrap().connect_lazy();
            let mut client = v1::publisher_client::PublisherClient::new(channel);
            client.publish(v1::PublishRequest::default()).await
        };

        let (_socket, outcome) = tokio::join!(server, call);

        let error = Error::from(outcome.unwrap_err());
        assert_eq!(error.reason, Error::CONNECTION_LOST, "{error}");
        assert_eq!(error.applied, Applied::Unknown);
        let of_the_server = Error::from(Status::internal("a bug"));
        assert_eq!(of_the_server.reason, Error::PROTOCOL);
    }

    #[test]
    fn garbage_in_the_details_is_not_fatal() {
        let status = Status::with_details(Code::PermissionDenied, "no", vec![0xff; 9].into());
        let error = Error::from(status);
        assert_eq!(error.reason, "PERMISSION_DENIED");
        assert_eq!(error.applied, Applied::No);
    }
}
