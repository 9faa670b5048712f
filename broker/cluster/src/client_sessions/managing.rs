//! Lists, describes and deletes sessions.

use millrace_proto::v1;
use millrace_types::{ErrorCode, Refusal};

use crate::caller::Caller;
use crate::cluster::Cluster;

#[allow(missing_docs, reason = "replaced by the implementation")]
impl Cluster {
    pub async fn list_client_sessions(
        &self,
        _: &Caller,
        _: v1::ListClientSessionsRequest,
    ) -> Result<v1::ListClientSessionsResponse, Refusal> {
        Err(Refusal::new(
            ErrorCode::Internal,
            "this broker has no sessions yet",
        ))
    }
    pub async fn describe_client_session(
        &self,
        _: &Caller,
        _: v1::DescribeClientSessionRequest,
    ) -> Result<v1::DescribeClientSessionResponse, Refusal> {
        Err(Refusal::new(
            ErrorCode::Internal,
            "this broker has no sessions yet",
        ))
    }
    pub async fn delete_client_session(
        &self,
        _: &Caller,
        _: v1::DeleteClientSessionRequest,
    ) -> Result<v1::DeleteClientSessionResponse, Refusal> {
        Err(Refusal::new(
            ErrorCode::Internal,
            "this broker has no sessions yet",
        ))
    }
}
