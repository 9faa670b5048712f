//! Finds out why a forwarded call failed: returns the refusal of the other node, or, if there was
//! no answer, whether the call may have been applied.

use std::error::Error as _;
use std::time::Duration;

use millrace_node::Peer;
use millrace_proto::v1;
use millrace_types::{Applied, ErrorCode, Refusal, ShardId};
use prost::Message as _;
use tonic::{Code, ConnectError, Status};

/// Type URL by which `google.protobuf.Any` marks a refusal in the details of a status.
pub const DETAIL_TYPE_URL: &str = "type.googleapis.com/millrace.v1.Error";
/// Approximate time until a new leader replaces one that has stopped.
const RETRY_AFTER_MS: u64 = 100;

/// Converts the failure of a call that was forwarded to the leader of a shard.
pub(crate) fn of_call(status: &Status, peer: &Peer, shard: ShardId) -> Refusal {
    if let Some(refusal) = refusal_in(status) {
        return refusal;
    }
    let node = peer.node;
    let away = |text: String| {
        Refusal::new(ErrorCode::NotLeader, text)
            .with("shard", shard.to_string())
            .retry_after_millis(RETRY_AFTER_MS)
    };
    if let Some(cause) = connect_error(status) {
        let text = format!("node {node}, which leads shard {shard}, cannot be reached: {cause}");
        return away(text);
    }
    let said = status.message();
    match status.code() {
        // The node refuses an unknown call before it reads it.
        Code::Unimplemented => away(format!("node {node} does not know this call")),
        // The node checks the token before it reads the call. This happens while the token is being
        // replaced.
        Code::Unauthenticated => away(format!("node {node} refuses the cluster's token: {said}")),
        Code::DeadlineExceeded => {
            away(format!("node {node} did not answer in time: {said}")).unknown()
        }
        _ => away(format!("the connection to node {node} was lost: {said}")).unknown(),
    }
}

/// Returns the refusal in the details of a status, if there is one.
#[must_use]
pub fn refusal_in(status: &Status) -> Option<Refusal> {
    detail(status).map(refusal)
}

/// Encodes a refusal that is a part of a reply.
pub(crate) fn error(refusal: Refusal) -> v1::Error {
    let applied = match refusal.applied {
        Applied::No => v1::Applied::NotApplied,
        Applied::Yes => v1::Applied::Applied,
        Applied::Unknown => v1::Applied::Unknown,
    };
    let retry_after = refusal.retry_after_ms.map(Duration::from_millis);
    v1::Error {
        reason: refusal.code.reason().to_owned(),
        message: refusal.message,
        applied: applied.into(),
        retry_after: retry_after.map(crate::base::wire::duration),
        metadata: refusal.metadata.into_iter().collect(),
    }
}

/// Converts a refusal that another node sent. If a later version introduced its reason, the code is
/// `Internal`, and the text and the other fields are kept.
pub(crate) fn refusal(error: v1::Error) -> Refusal {
    let applied = match error.applied() {
        v1::Applied::NotApplied => Applied::No,
        v1::Applied::Applied => Applied::Yes,
        v1::Applied::Unspecified | v1::Applied::Unknown => Applied::Unknown,
    };
    let known = ErrorCode::ALL.into_iter();
    let code = known.into_iter().find(|code| code.reason() == error.reason);
    let retry_after = error
        .retry_after
        .and_then(|after| Duration::try_from(after).ok());
    let retry_after = retry_after.map(|after| u64::try_from(after.as_millis()).unwrap_or(u64::MAX));
    Refusal {
        code: code.unwrap_or(ErrorCode::Internal),
        message: error.message,
        applied,
        retry_after_ms: retry_after,
        metadata: error.metadata.into_iter().collect(),
    }
}

/// Returns the `millrace.v1.Error` in the details of a status.
#[must_use]
pub fn detail(status: &Status) -> Option<v1::Error> {
    let rich = tonic_types::pb::Status::decode(status.details()).ok()?;
    let ours = |any: &&prost_types::Any| any.type_url == DETAIL_TYPE_URL;
    let any = rich.details.iter().find(ours)?;
    v1::Error::decode(any.value.as_slice()).ok()
}

/// Text of the innermost cause if no connection could be made; otherwise `None`.
pub(crate) fn connect_error(status: &Status) -> Option<String> {
    let mut cause = status.source();
    let (mut connecting, mut text) = (false, String::new());
    while let Some(error) = cause {
        connecting |= error.is::<ConnectError>();
        text = error.to_string();
        cause = error.source();
    }
    connecting.then_some(text)
}

#[cfg(test)]
mod tests {
    use millrace_types::NodeId;

    use super::*;

    fn peer() -> Peer {
        Peer {
            node: NodeId::new(7),
            client: "127.0.0.1:1".into(),
        }
    }

    #[test]
    fn what_the_leader_refused_is_passed_on_as_it_was_said() {
        let error = v1::Error {
            reason: "QUEUE_FULL".to_owned(),
            message: "queue/a/b is full".to_owned(),
            applied: v1::Applied::NotApplied.into(),
            retry_after: Some(prost_types::Duration {
                seconds: 1,
                nanos: 500_000_000,
            }),
            metadata: [("limit".to_owned(), "10".to_owned())].into(),
        };
        let detail = prost_types::Any {
            type_url: DETAIL_TYPE_URL.to_owned(),
            value: error.encode_to_vec(),
        };
        let rich = tonic_types::pb::Status {
            details: vec![detail],
            ..tonic_types::pb::Status::default()
        };
        let details = rich.encode_to_vec().into();
        let status = Status::with_details(Code::ResourceExhausted, "queue/a/b is full", details);
        let said = Refusal::new(ErrorCode::QueueFull, "queue/a/b is full")
            .with("limit", "10")
            .retry_after_millis(1500);
        assert_eq!(of_call(&status, &peer(), ShardId::new(1)), said);
    }

    #[test]
    fn a_connection_that_broke_leaves_the_outcome_unknown() {
        let heard = of_call(&Status::unavailable("h2"), &peer(), ShardId::new(1));
        assert_eq!(
            (heard.code, heard.applied),
            (ErrorCode::NotLeader, Applied::Unknown)
        );
    }

    #[tokio::test]
    async fn a_connection_that_was_never_made_leaves_nothing_applied() {
        let channel = tonic::transport::Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let mut admin = v1::admin_client::AdminClient::new(channel);
        let status = admin
            .describe(v1::DescribeRequest::default())
            .await
            .unwrap_err();
        let heard = of_call(&status, &peer(), ShardId::new(1));
        assert_eq!(
            (heard.code, heard.applied),
            (ErrorCode::NotLeader, Applied::No)
        );
    }
}
