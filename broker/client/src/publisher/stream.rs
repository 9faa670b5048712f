//! The stream of a publisher: a call of its own, or its part of a call that several share.

use std::sync::Arc;

use millrace_proto::v1::{PublishFrame, PublishReply};
use tokio::sync::mpsc;
use tonic::Streaming;

use crate::error::Error;
use crate::routing::Route;
use crate::stream::Duplex;

pub(super) const PATH: &str = "/millrace.v1.Publisher/PublishStream";

/// A reply on a pooled stream, or the error that has ended it.
pub(super) type PooledReply = Result<PublishReply, Arc<Error>>;

pub(super) struct PublishStream {
    pub(super) frames: mpsc::Sender<PublishFrame>,
    pub(super) replies: Replies,
    /// The first frame has the number after this one.
    pub(super) sequence: u64,
}

pub(super) enum Replies {
    Own(Box<Streaming<PublishReply>>),
    Pooled(mpsc::UnboundedReceiver<PooledReply>),
}

impl PublishStream {
    /// Opens a call for one publisher.
    pub(super) async fn open(route: &Route) -> Result<Self, Error> {
        let call = Duplex::open(None, |frames| route.queue_stream(PATH, frames)).await?;
        Ok(Self {
            frames: call.frames,
            replies: Replies::Own(Box::new(call.replies)),
            sequence: 0,
        })
    }

    pub(super) const fn is_pooled(&self) -> bool {
        matches!(self.replies, Replies::Pooled(_))
    }
}

impl Replies {
    /// The next reply, or why the stream has ended. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<PublishReply, Error> {
        let reply = match self {
            Self::Own(replies) => replies.message().await?,
            Self::Pooled(replies) => {
                let reply = replies.recv().await.transpose();
                reply.map_err(Arc::unwrap_or_clone)?
            }
        };
        reply.ok_or_else(Error::connection_lost)
    }
}
