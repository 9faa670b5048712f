//! Finds messages without taking them, and counts dead letters by their cause.

use std::time::Duration;

use millrace_proto::v1::{CausesRequest, CausesResponse, SearchRequest, SearchResponse};

use crate::client::Client;
use crate::error::Error;
use crate::feature_level;
use crate::routing::Route;

/// How long a call waits for the feature level of a cluster that has just been founded.
const LEVEL_WITHIN: Duration = Duration::from_secs(5);
/// How long a broker lets a search wait and run, beyond the usual time of a call.
const SEARCH_WAIT: Duration = Duration::from_secs(7);

impl Client {
    /// One page of the messages that fit the filters. It can be empty although it has a token.
    ///
    /// # Errors
    /// When the queue or topic does not exist, a filter is invalid, or no server can be reached.
    /// Below feature level 4, `INVALID_ARGUMENT` with `feature_level` in its metadata.
    pub async fn search(&self, request: SearchRequest) -> Result<SearchResponse, Error> {
        self.require_search("a search").await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.messages().search(request).await }
        };
        self.query(None, SEARCH_WAIT, ask).await
    }

    /// Counts the dead letters in a queue from an offset on, up to a bound of the broker.
    ///
    /// # Errors
    /// As [`Client::search`].
    pub async fn causes(&self, address: &str, from: u64) -> Result<CausesResponse, Error> {
        self.require_search("a count of dead letters").await?;
        let ask = |route: Route| {
            let address = address.to_owned();
            async move {
                route
                    .messages()
                    .causes(CausesRequest { address, from })
                    .await
            }
        };
        self.query(None, SEARCH_WAIT, ask).await
    }

    async fn require_search(&self, field: &str) -> Result<(), Error> {
        let level = feature_level::SEARCH;
        self.require_level(level, field, Some(LEVEL_WITHIN)).await
    }
}
