//! Lists and discards the dead letters that deleted queues still have to pass on.

use std::time::Duration;

use millrace_proto::v1::{DiscardOutboxRequest, ListOutboxesRequest, ListOutboxesResponse};

use crate::client::Client;
use crate::error::Error;
use crate::feature_level;
use crate::groups::LEVEL_WITHIN;
use crate::routing::Route;

impl Client {
    /// The outboxes of deleted queues, the oldest first.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call. Below feature level 6,
    /// `INVALID_ARGUMENT` with `feature_level` in its metadata.
    pub async fn outboxes(
        &self,
        request: ListOutboxesRequest,
    ) -> Result<ListOutboxesResponse, Error> {
        self.require_outboxes().await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().list_outboxes(request).await }
        };
        self.call(None, Duration::ZERO, ask).await
    }

    /// Drops the outboxes of all deleted queues that had an address. Returns the number of letters.
    ///
    /// # Errors
    /// As [`Client::outboxes`].
    pub async fn discard_outbox(&self, request: DiscardOutboxRequest) -> Result<u64, Error> {
        self.require_outboxes().await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().discard_outbox(request).await }
        };
        Ok(self.call(None, Duration::ZERO, ask).await?.discarded)
    }

    async fn require_outboxes(&self) -> Result<(), Error> {
        let (level, field) = (feature_level::OUTBOXES, "the outbox of a deleted queue");
        self.require_level(level, field, Some(LEVEL_WITHIN)).await
    }
}
