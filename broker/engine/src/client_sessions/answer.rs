//! The results of `Command::Clients`: for its proposer, and for the leader.

use alloc::vec::Vec;

use millrace_types::{NodeId, Refusal};
use serde::{Deserialize, Serialize};

use super::ClientHost;

/// The outcome of a [`super::ClientCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientOutcome {
    /// For `Batch`: one result for each change. A refused change has changed nothing.
    Answers(Vec<Result<ClientAnswer, Refusal>>),
    /// For `Batch`: it has come too late, and has changed nothing.
    Fenced {
        /// Number of the host's last batch.
        last: u64,
    },
    /// For `Deliver`: true for each message that an inbox wants. It covers at least the first
    /// message; those that it does not cover have to be offered again.
    Hits(Vec<bool>),
    /// For the other commands: false if there was nothing to end.
    Ended(bool),
}

/// The answer to a [`super::ClientChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientAnswer {
    /// The change has no result.
    Done,
    /// The client is connected.
    Connected {
        /// Names the connection in later changes and in views.
        epoch: u64,
        /// True if an earlier session goes on. It is lasting even if `expiry_ms` is 0.
        is_resumed: bool,
        /// The expiry that was granted.
        expiry_ms: u64,
    },
    /// For `Takeover::Refuse`: the client id is connected, and nothing has changed.
    Occupied {
        /// The node that has the connection.
        host: ClientHost,
        /// The connection.
        epoch: u64,
    },
    /// For each subscription: true if the session had none with its filter.
    Subscribed(Vec<Result<bool, Refusal>>),
    /// For each filter: true if the session had a subscription with it.
    Unsubscribed(Vec<bool>),
    /// Each change that has this answer says what it means.
    Changed(bool),
}

/// What the leader has to tell the nodes that have connections. Each is named by node and epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientNews {
    /// The connections that have new messages in their window, each once. Some may have ended.
    pub grown: Vec<(NodeId, u64)>,
    /// The connections that have ended without a `ClientChange::Disconnect`.
    pub ended: Vec<(NodeId, u64, ConnectionEnd)>,
}

/// Why the shard has ended a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectionEnd {
    /// Another connection has its client id.
    TakenOver,
    /// Its session or its exchange was deleted.
    Deleted,
    /// Its node counts as dead.
    HostGone,
}
