//! The `ClientSessions` service: shows and deletes the sessions of MQTT's clients.

use millrace_proto::v1;
use millrace_proto::v1::client_sessions_server::ClientSessions;
use tonic::{Request, Response, Status};

use super::serve::serve;
use super::{Front, caller};
use crate::status::status;

/// Implements `ClientSessions`.
#[derive(Clone, Debug)]
pub(super) struct ClientSessionsService(pub(super) Front);

serve! {
    impl ClientSessions for ClientSessionsService {
        fn list(v1::ListClientSessionsRequest) -> v1::ListClientSessionsResponse;
        fn describe(v1::DescribeClientSessionRequest) -> v1::DescribeClientSessionResponse;
        fn delete(v1::DeleteClientSessionRequest) -> v1::DeleteClientSessionResponse;
    }
}

impl ClientSessionsService {
    async fn list(
        &self,
        request: Request<v1::ListClientSessionsRequest>,
    ) -> Result<Response<v1::ListClientSessionsResponse>, Status> {
        let (caller, cluster) = (caller(&request), &self.0.cluster);
        let listed = cluster.list_client_sessions(&caller, request.into_inner());
        listed.await.map(Response::new).map_err(status)
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeClientSessionRequest>,
    ) -> Result<Response<v1::DescribeClientSessionResponse>, Status> {
        let (caller, cluster) = (caller(&request), &self.0.cluster);
        let described = cluster.describe_client_session(&caller, request.into_inner());
        described.await.map(Response::new).map_err(status)
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteClientSessionRequest>,
    ) -> Result<Response<v1::DeleteClientSessionResponse>, Status> {
        self.0.admit()?;
        let (caller, cluster) = (caller(&request), &self.0.cluster);
        let deleted = cluster.delete_client_session(&caller, request.into_inner());
        deleted.await.map(Response::new).map_err(status)
    }
}
