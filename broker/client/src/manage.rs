//! Changes what is in a queue, and what the queue does, without another declaration. All calls can
//! be repeated.

use std::time::Duration;

use millrace_proto::v1::{
    CancelRequest, PauseRequest, Paused, PurgeRequest, PurgeResponse, RetryRequest, SendRequest,
};

use crate::client::Client;
use crate::error::Error;
use crate::feature_level::PURGE_OPTIONS;
use crate::routing::Route;

impl Client {
    /// Removes all messages of a queue that no consumer holds, and returns how many.
    ///
    /// # Errors
    /// When the queue does not exist, or no server can be reached.
    pub async fn purge(&self, address: &str) -> Result<u64, Error> {
        let request = PurgeRequest {
            address: address.to_owned(),
            ..PurgeRequest::default()
        };
        Ok(self.purge_with(request).await?.removed)
    }

    /// Purges a queue with the options of a request.
    ///
    /// # Errors
    /// As [`Client::purge`]; `INVALID_ARGUMENT` for an option below feature level 4.
    pub async fn purge_with(&self, request: PurgeRequest) -> Result<PurgeResponse, Error> {
        if request.in_flight || request.dedup_ids || request.copies {
            let patience = Some(Duration::ZERO);
            self.require_level(PURGE_OPTIONS, "an option of purge", patience)
                .await?;
        }
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().purge(request).await }
        };
        self.call(None, Duration::ZERO, ask).await
    }

    /// Sets what is stopped in a queue; `Paused::NothingPaused` resumes it. What its declaration
    /// pauses stays paused.
    ///
    /// # Errors
    /// When the queue does not exist, or no server can be reached.
    pub async fn pause_queue(&self, address: &str, paused: Paused) -> Result<(), Error> {
        let request = PauseRequest {
            address: address.to_owned(),
            paused: paused.into(),
        };
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().pause(request).await }
        };
        self.call(None, Duration::ZERO, ask).await.map(|_| ())
    }

    /// Removes messages that were never delivered, such as delayed ones, or that are parked. Their
    /// offsets are in the acknowledgements of their publishes. Returns the offsets of messages that
    /// were delivered or removed before, also by an earlier call. Needs the right `manage`.
    ///
    /// The offsets must come from publishes to this queue. An offset of a topic names another
    /// message here; [`Publisher::cancel`](crate::Publisher::cancel) rules that out.
    ///
    /// # Errors
    /// When the queue does not exist, there are more than 1000 offsets, or no server can be
    /// reached.
    pub async fn cancel(&self, address: &str, offsets: &[u64]) -> Result<Vec<u64>, Error> {
        let request = CancelRequest {
            address: address.to_owned(),
            offsets: offsets.to_vec(),
        };
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().cancel(request).await }
        };
        let answer = self.call(None, Duration::ZERO, ask).await?;
        Ok(answer.missed)
    }

    /// Delivers parked messages of a queue again, as if they had never failed: all of them if
    /// `offsets` is empty. Returns how many these are, and the offsets of messages that are not
    /// parked.
    ///
    /// # Errors
    /// When the queue does not exist, there are more than 1000 offsets, or no server can be
    /// reached.
    pub async fn retry_parked(
        &self,
        address: &str,
        offsets: &[u64],
    ) -> Result<(u64, Vec<u64>), Error> {
        let request = RetryRequest {
            address: address.to_owned(),
            offsets: offsets.to_vec(),
        };
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().retry(request).await }
        };
        let answer = self.call(None, Duration::ZERO, ask).await?;
        Ok((answer.retried, answer.missed))
    }

    /// Sends messages of a queue to another one, where they arrive exactly once. Returns how many
    /// are on their way; the others are held by consumers or gone.
    ///
    /// # Errors
    /// When one of the queues does not exist, there are more than 1000 offsets, or no server can be
    /// reached.
    pub async fn send_on(&self, address: &str, to: &str, offsets: &[u64]) -> Result<u64, Error> {
        let request = SendRequest {
            address: address.to_owned(),
            to: to.to_owned(),
            offsets: offsets.to_vec(),
        };
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.queues().send(request).await }
        };
        let answer = self.call(None, Duration::ZERO, ask).await?;
        Ok(answer.sent)
    }
}
