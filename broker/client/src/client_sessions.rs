//! Shows and deletes the sessions of MQTT's clients.

use std::time::Duration;

use millrace_proto::v1::{
    DeleteClientSessionRequest, DeleteClientSessionResponse, DescribeClientSessionRequest,
    DescribeClientSessionResponse, ListClientSessionsRequest, ListClientSessionsResponse,
};

use crate::client::Client;
use crate::error::Error;
use crate::routing::Route;

const FIELD: &str = "a client session";

impl Client {
    /// One page of the sessions that a request selects. Its `next_page_token` asks for the next.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call. Below feature level 4,
    /// `INVALID_ARGUMENT` with `feature_level` in its metadata.
    pub async fn client_sessions(
        &self,
        request: ListClientSessionsRequest,
    ) -> Result<ListClientSessionsResponse, Error> {
        self.require_live(FIELD).await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.client_sessions().list(request).await }
        };
        let page = self.call(None, Duration::ZERO, ask).await?;
        if !page.next_page_token.is_empty() && page.next_page_token == request.page_token {
            return Err(Error::protocol("the list does not come to an end"));
        }
        Ok(page)
    }

    /// A session with its subscriptions, inbox and will.
    ///
    /// # Errors
    /// As [`Client::client_sessions`]; `NO_SUCH_SESSION`.
    pub async fn describe_client_session(
        &self,
        request: DescribeClientSessionRequest,
    ) -> Result<DescribeClientSessionResponse, Error> {
        self.require_live(FIELD).await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.client_sessions().describe(request).await }
        };
        self.call(None, Duration::ZERO, ask).await
    }

    /// Ends a session with its subscriptions and inbox, and closes its connection.
    ///
    /// # Errors
    /// As [`Client::client_sessions`]; `NO_SUCH_SESSION`.
    pub async fn delete_client_session(
        &self,
        request: DeleteClientSessionRequest,
    ) -> Result<DeleteClientSessionResponse, Error> {
        self.require_live(FIELD).await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.client_sessions().delete(request).await }
        };
        self.call(None, Duration::ZERO, ask).await
    }
}
