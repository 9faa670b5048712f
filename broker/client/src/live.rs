//! Watches the messages of an exchange as they are published, and reads and sets its last values.
//!
//! A watch is not opened again by the client: messages would be missing without a sign of it.

use std::collections::VecDeque;
use std::time::Duration;

use millrace_proto::v1::watch_reply::Reply;
use millrace_proto::v1::{
    ListLastValuesRequest, ListLastValuesResponse, PublishLastValueRequest,
    PublishLastValueResponse, WatchReply, WatchRequest, WatchedMessage,
};
use tonic::{Code, Response, Streaming};

use crate::client::Client;
use crate::error::{Applied, Error};
use crate::feature_level;
use crate::routing::Route;

/// How long a call waits for the feature level of a cluster that has just been founded.
const LEVEL_WITHIN: Duration = Duration::from_secs(5);

/// An open watch of an exchange. Dropping it ends the watch.
#[derive(Debug)]
pub struct Watch {
    replies: Streaming<WatchReply>,
    waiting: VecDeque<WatchedMessage>,
    /// Dropped messages that were reported so far.
    dropped: u64,
}

/// What a [`Watch`] returns.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchEvent {
    /// A message, or a last value.
    Message(Box<WatchedMessage>),
    /// All last values have come. Only if the request has asked for them.
    LastValuesSent,
    /// The broker has dropped this many messages with QoS 0, because they were read too slowly.
    Dropped(u64),
}

impl Client {
    /// Opens a watch. It gets everything that is published after this call has returned.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call. Below feature level 4,
    /// `INVALID_ARGUMENT` with `feature_level` in its metadata.
    pub async fn watch(&self, request: WatchRequest) -> Result<Watch, Error> {
        self.require_live("a watch").await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move {
                let mut replies = route.live().watch(request).await?.into_inner();
                Ok(Response::new((replies.message().await?, replies)))
            }
        };
        let (first, replies) = self.call(None, Duration::ZERO, ask).await?;
        match first.and_then(|it| it.reply) {
            Some(Reply::Opened(_)) => Ok(Watch {
                replies,
                waiting: VecDeque::new(),
                dropped: 0,
            }),
            _ => Err(Error::protocol("the watch does not begin with `opened`")),
        }
    }

    /// One page of the last values that match a pattern. Its `next_page_token` asks for the next.
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub async fn last_values(
        &self,
        request: ListLastValuesRequest,
    ) -> Result<ListLastValuesResponse, Error> {
        self.require_live("a retained message").await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.live().list_last_values(request).await }
        };
        let page = self.call(None, Duration::ZERO, ask).await?;
        if !page.next_page_token.is_empty() && page.next_page_token == request.page_token {
            return Err(Error::protocol("the list does not come to an end"));
        }
        Ok(page)
    }

    /// Stores a message as the last value of its subject, and publishes it. A message with an empty
    /// payload deletes the last value.
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub async fn publish_last_value(
        &self,
        request: PublishLastValueRequest,
    ) -> Result<PublishLastValueResponse, Error> {
        self.require_live("a retained message").await?;
        let ask = |route: Route| {
            let request = request.clone();
            async move { route.live().publish_last_value(request).await }
        };
        self.call(None, Duration::ZERO, ask).await
    }

    pub(crate) async fn require_live(&self, field: &str) -> Result<(), Error> {
        let level = feature_level::LIVE;
        self.require_level(level, field, Some(LEVEL_WITHIN)).await
    }
}

impl Watch {
    /// Waits for the next event. Cancel-safe.
    ///
    /// # Errors
    /// When the watch has ended: the connection is lost, the broker stops, the caller has lost its
    /// right, or it has read too slowly. What is published until another one is open is missed.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some(message) = self.waiting.pop_front() {
                return Ok(WatchEvent::Message(Box::new(message)));
            }
            let Some(reply) = self.replies.message().await? else {
                return Err(ended(Error::CONNECTION_LOST, "the server ended the watch"));
            };
            match reply.reply {
                Some(Reply::Messages(batch)) => {
                    self.waiting = batch.messages.into();
                    if batch.dropped > self.dropped {
                        let before = std::mem::replace(&mut self.dropped, batch.dropped);
                        return Ok(WatchEvent::Dropped(batch.dropped - before));
                    }
                }
                Some(Reply::LastValuesSent(_)) => return Ok(WatchEvent::LastValuesSent),
                Some(Reply::Drain(drain)) => return Err(ended("DRAINING", &drain.reason)),
                // Later versions may add replies.
                Some(Reply::Opened(_)) | None => {}
            }
        }
    }
}

fn ended(reason: &str, text: &str) -> Error {
    Error::local(reason, Code::Unavailable, Applied::No, text.to_owned())
}
