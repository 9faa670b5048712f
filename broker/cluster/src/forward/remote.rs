//! Forwards calls to the node that leads a shard, and decides what a missing answer means.

use std::time::Duration;

use futures::Stream;
use millrace_node::{Broker, Peer};
use millrace_proto::encoded::consumer_client::ConsumerClient;
use millrace_proto::encoded::stream_reader_client::StreamReaderClient;
use millrace_proto::v1::admin_client::AdminClient;
use millrace_proto::v1::publisher_client::PublisherClient;
use millrace_types::{
    Applied, BATCH_BYTES_MAX, ErrorCode, NodeId, OPERATIONS_LEVEL, Refusal, ShardId,
};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::base::caller::Caller;
use crate::base::failed;
use crate::base::tasks::Tasks;
use crate::forward::ForwardLayer;
use crate::forward::pool::Line;
use crate::forward::shared_stream::Inbound;

/// Approximate time until another node leads the shard.
const RETRY_AFTER_MS: u64 = 50;
/// Upper bound for the size of an answer. The largest message fits, with its framing.
const ANSWER_BYTES_MAX: usize = 4 * BATCH_BYTES_MAX as usize;

/// Time that a replaced leader gets to answer its calls. A running node learns of the new leader
/// and answers in less.
pub(crate) const GRACE: Duration = Duration::from_millis(250);

/// A connection to the node that leads a shard, for one call.
#[derive(Debug)]
pub(crate) struct Remote {
    broker: Broker,
    peer: Peer,
    shard: ShardId,
    line: Line,
}

impl ForwardLayer {
    /// Prepares a call to the leader of a shard.
    ///
    /// # Errors
    /// `OVERLOADED`, `NOT_LEADER`.
    pub(crate) fn remote(&self, peer: Peer, shard: ShardId) -> Result<Remote, Refusal> {
        let broker = self.broker().clone();
        let view = broker.catalogue().borrow().clone();
        let line = self.pool().line(&peer, view.roster())?;
        Ok(Remote {
            broker,
            peer,
            shard,
            line,
        })
    }

    /// Like `remote`, and waits up to `patience` while too many calls to the node are running.
    pub(crate) async fn remote_within(
        &self,
        peer: Peer,
        shard: ShardId,
        patience: Duration,
    ) -> Result<Remote, Refusal> {
        let broker = self.broker().clone();
        let view = broker.catalogue().borrow().clone();
        let roster = view.roster();
        let line = self.pool().line_within(&peer, roster, patience).await?;
        Ok(Remote {
            broker,
            peer,
            shard,
            line,
        })
    }
}

impl Remote {
    /// Id of the leader.
    pub(crate) const fn node(&self) -> NodeId {
        self.peer.node
    }

    pub(crate) fn channel(&self) -> Channel {
        self.line.channel.clone()
    }

    pub(crate) fn publisher(&self) -> PublisherClient<Channel> {
        PublisherClient::new(self.line.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    pub(crate) fn consumer(&self) -> ConsumerClient<Channel> {
        ConsumerClient::new(self.line.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    pub(crate) fn reader(&self) -> StreamReaderClient<Channel> {
        StreamReaderClient::new(self.line.channel.clone())
            .max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    pub(crate) fn admin(&self) -> AdminClient<Channel> {
        AdminClient::new(self.line.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    /// Builds a request on behalf of a caller.
    pub(crate) fn request<T>(&self, caller: &Caller, message: T) -> Request<T> {
        self.line.request(caller, message)
    }

    /// Opens a stream on behalf of a caller: from feature level 4 on within a shared stream, and
    /// otherwise as a call of its own.
    ///
    /// # Errors
    /// The leader's refusal. It has not acted on any request then.
    pub(crate) async fn open_stream<T, R>(
        &self,
        method: &'static str,
        (caller, tasks): (&Caller, &Tasks),
        requests: impl Stream<Item = T> + Send + 'static,
    ) -> Result<Inbound<R>, Refusal>
    where
        T: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let sharing = (self.broker.feature_level() >= OPERATIONS_LEVEL).then_some(tasks);
        let request = self.request(caller, requests);
        let opened = self.line.open_stream(method, request, sharing).await;
        opened.map_err(|status| not_applied(self.turned_away(&status)))
    }

    /// Waits for an answer. Gives up [`GRACE`] after another node has become the leader.
    ///
    /// # Errors
    /// The leader's refusal. If there was no answer, the outcome is unknown.
    pub(crate) async fn ask<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>> + Send,
    ) -> Result<T, Refusal> {
        tokio::select! {
            biased;
            answer = call => match answer {
                Ok(answer) => Ok(answer.into_inner()),
                Err(status) => Err(self.turned_away(&status)),
            },
            () = self.replaced() => Err(self.silent()),
        }
    }

    /// Like [`Self::ask`], for calls that change nothing. A failed one counts as not applied.
    ///
    /// # Errors
    /// The leader's refusal.
    pub(crate) async fn look<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>> + Send,
    ) -> Result<T, Refusal> {
        self.ask(call).await.map_err(not_applied)
    }

    /// Resolves [`GRACE`] after another node has become the leader. An answer that has not arrived
    /// by then is not expected any more.
    pub(crate) fn replaced(&self) -> impl Future<Output = ()> + Send + use<> {
        let moved = self.moved(self.shard);
        async move {
            moved.await;
            tokio::time::sleep(GRACE).await;
        }
    }

    /// Resolves when another node leads the shard.
    pub(crate) fn moved(&self, shard: ShardId) -> impl Future<Output = ()> + Send + use<> {
        let (broker, node) = (self.broker.clone(), self.peer.node);
        async move { broker.led_elsewhere(shard, node).await }
    }

    /// The refusal if the node did not answer and another one leads now.
    pub(crate) fn silent(&self) -> Refusal {
        let (node, shard) = (self.peer.node, self.shard);
        let text = format!("node {node} did not answer and no longer leads shard {shard}");
        Refusal::new(ErrorCode::NotLeader, text)
            .with("shard", shard.to_string())
            .retry_after_millis(RETRY_AFTER_MS)
            .unknown()
    }

    /// Converts the failure of a call or stream.
    pub(crate) fn failed(&self, status: &Status) -> Refusal {
        failed::of_call(status, &self.peer, self.shard)
    }

    /// Converts the failure of a call that the node did not accept. A node that is draining is
    /// about to lose the lead, so the result is `NOT_LEADER`, and the call is repeated at the new
    /// leader.
    pub(crate) fn turned_away(&self, status: &Status) -> Refusal {
        let refusal = self.failed(status);
        if refusal.code == ErrorCode::Draining && refusal.applied == Applied::No {
            return Refusal {
                code: ErrorCode::NotLeader,
                ..refusal
            };
        }
        refusal
    }
}

/// Marks a refusal as not applied, for calls that have no effect unless they are answered.
pub(crate) fn not_applied(refusal: Refusal) -> Refusal {
    Refusal {
        applied: Applied::No,
        ..refusal
    }
}
