//! The connections that clients have to the brokers of a cluster.

use std::time::Duration;

use millrace_proto::v1::{CloseConnectionRequest, ListConnectionsRequest, ListConnectionsResponse};

use crate::client::Client;
use crate::error::Error;
use crate::feature_level;
use crate::routing::Route;

/// How long a call waits for the feature level of a cluster that has just been founded.
const LEVEL_WITHIN: Duration = Duration::from_secs(5);

impl Client {
    /// The connections that a request selects and this client may see, from all pages.
    ///
    /// # Errors
    /// When no server can be reached. Below feature level 4, `INVALID_ARGUMENT` with
    /// `feature_level` in its metadata.
    pub async fn connections(
        &self,
        mut request: ListConnectionsRequest,
    ) -> Result<ListConnectionsResponse, Error> {
        self.require_connections().await?;
        let mut all = ListConnectionsResponse::default();
        loop {
            let ask = |route: Route| {
                let request = request.clone();
                async move { route.admin().list_connections(request).await }
            };
            let page = self.call(None, Duration::ZERO, ask).await?;
            all.connections.extend(page.connections);
            all.silent_nodes.extend(page.silent_nodes);
            all.filtered |= page.filtered;
            if page.next_page_token.is_empty() || page.next_page_token == request.page_token {
                all.silent_nodes.sort_unstable();
                all.silent_nodes.dedup();
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    }

    /// Closes a connection. Returns false if this client cannot see one with that id.
    ///
    /// # Errors
    /// As [`Client::connections`]; also when the broker of the connection does not answer.
    pub async fn close_connection(&self, id: &str, reason: &str) -> Result<bool, Error> {
        self.require_connections().await?;
        let ask = |route: Route| {
            let (id, reason) = (id.to_owned(), reason.to_owned());
            let request = CloseConnectionRequest { id, reason };
            async move { route.admin().close_connection(request).await }
        };
        Ok(self.call(None, Duration::ZERO, ask).await?.closed)
    }

    async fn require_connections(&self) -> Result<(), Error> {
        let (level, field) = (feature_level::CONNECTIONS, "the list of connections");
        self.require_level(level, field, Some(LEVEL_WITHIN)).await
    }
}
