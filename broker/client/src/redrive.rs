//! Redrives: tasks of a broker that send dead letters back to where they died, or messages to
//! another queue.

use std::time::Duration;

use millrace_proto::v1::{
    CancelRedriveRequest, ListRedrivesRequest, ListRedrivesResponse, Redrive, StartRedriveRequest,
};

use crate::client::Client;
use crate::error::Error;
use crate::feature_level;
use crate::routing::Route;

/// How long a call waits for the feature level of a cluster that has just been founded.
const LEVEL_WITHIN: Duration = Duration::from_secs(5);

impl Client {
    /// Starts a task, which goes on without this client.
    ///
    /// # Errors
    /// When a queue does not exist, a right is missing, or no server can be reached. Below feature
    /// level 4, `INVALID_ARGUMENT` with `feature_level` in its metadata.
    pub async fn start_redrive(&self, request: StartRedriveRequest) -> Result<Redrive, Error> {
        self.require_redrives().await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().start_redrive(request).await }
        };
        self.call(None, Duration::ZERO, ask).await
    }

    /// The tasks of a queue on all brokers, the newest first; with an id, only that one.
    ///
    /// # Errors
    /// As [`Client::start_redrive`].
    pub async fn redrives(
        &self,
        address: &str,
        id: Option<&str>,
    ) -> Result<ListRedrivesResponse, Error> {
        self.require_redrives().await?;
        let request = ListRedrivesRequest {
            address: address.to_owned(),
            id: id.unwrap_or_default().to_owned(),
        };
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().list_redrives(request).await }
        };
        self.call(None, Duration::ZERO, ask).await
    }

    /// Tells a task to stop, and returns its state; `None` if no task with this id is running.
    ///
    /// # Errors
    /// As [`Client::start_redrive`].
    pub async fn cancel_redrive(&self, id: &str) -> Result<Option<Redrive>, Error> {
        self.require_redrives().await?;
        let ask = |route: Route| {
            let request = CancelRedriveRequest { id: id.to_owned() };
            async move { route.queues().cancel_redrive(request).await }
        };
        Ok(self.call(None, Duration::ZERO, ask).await?.redrive)
    }

    async fn require_redrives(&self) -> Result<(), Error> {
        let (level, field) = (feature_level::REDRIVES, "a redrive by the broker");
        self.require_level(level, field, Some(LEVEL_WITHIN)).await
    }
}
