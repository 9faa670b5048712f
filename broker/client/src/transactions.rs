//! Lists open transactions, and aborts one.

use std::time::Duration;

use millrace_proto::v1::{
    AbortTransactionRequest, ListTransactionsRequest, ListTransactionsResponse,
};

use crate::client::Client;
use crate::error::Error;
use crate::feature_level;
use crate::groups::LEVEL_WITHIN;
use crate::routing::Route;

impl Client {
    /// The unfinished transactions, the oldest first.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call. Below feature level 5,
    /// `INVALID_ARGUMENT` with `feature_level` in its metadata.
    pub async fn transactions(
        &self,
        request: ListTransactionsRequest,
    ) -> Result<ListTransactionsResponse, Error> {
        self.require_transactions().await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.transactions().list(request).await }
        };
        self.call(None, Duration::ZERO, ask).await
    }

    /// Aborts the open transaction of an id, and fences its producer. Returns false if there is
    /// none.
    ///
    /// # Errors
    /// As [`Client::transactions`].
    pub async fn abort_transaction(&self, request: AbortTransactionRequest) -> Result<bool, Error> {
        self.require_transactions().await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.transactions().abort(request).await }
        };
        Ok(self.call(None, Duration::ZERO, ask).await?.aborted)
    }

    async fn require_transactions(&self) -> Result<(), Error> {
        let (level, field) = (feature_level::TRANSACTIONS, "a transaction");
        self.require_level(level, field, Some(LEVEL_WITHIN)).await
    }
}
