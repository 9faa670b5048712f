//! The interface between a node and the network to the other nodes of its cluster. A broker uses
//! streams over TCP, a simulation a network that loses and delays messages and cuts connections.
//!
//! The network guarantees no delivery: messages may be lost, duplicated or reordered, and a
//! question may be lost before or after it was carried out. Everything that arrives is passed to
//! `Broker::received`, `Broker::unreachable` and `Broker::answer`.

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_replica::{Lane, ShardMessage};
use millrace_types::NodeId;

/// The network to the other nodes.
pub trait Network: Send + Sync + 'static {
    /// Sends messages to a node, in this order and after those that were sent before in this lane.
    /// Never waits: messages that cannot be sent are dropped, and `Broker::unreachable` is called.
    fn send(&self, to: NodeId, lane: Lane, messages: Vec<ShardMessage>);

    /// Asks a node a question and waits for the answer, for a bounded time.
    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Unreachable>>;
}

/// Why a question has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreachable {
    /// The question was not sent.
    #[error("node {node} cannot be reached: {why}")]
    NotSent {
        /// The node that was to be asked.
        node: NodeId,
        /// What prevented the question.
        why: String,
    },
    /// The question was sent, and it is unknown whether it arrived.
    #[error("node {node} has not answered: {why}")]
    NoAnswer {
        /// The node that was asked.
        node: NodeId,
        /// What prevented the answer.
        why: String,
    },
}

/// The network of a node that is the only one of its cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Alone;

impl Network for Alone {
    fn send(&self, _: NodeId, _: Lane, _: Vec<ShardMessage>) {}

    fn call(&self, node: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, Unreachable>> {
        let why = "this node has no network".into();
        async move { Err(Unreachable::NotSent { node, why }) }.boxed()
    }
}
