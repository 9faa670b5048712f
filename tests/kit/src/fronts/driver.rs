//! What a front has to provide for the scenarios. A driver only passes on what its client says; the
//! scenarios keep the ledger.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::broker::Node;
use crate::ledger::{Copies, Outcome, Place};

/// A protocol of the broker, with the client that tests it.
pub trait Front {
    /// The client.
    type Driver: Driver;

    /// How the protocol differs from others.
    const HABITS: Habits;

    /// For a protocol that cannot publish to a queue: the name of an exchange that the scenarios
    /// declare. Each queue is bound to the subjects whose first word is its name.
    const EXCHANGE: Option<&str> = None;

    /// Lets a node serve the protocol at this address.
    fn listen(node: &mut Node, address: SocketAddr);

    /// Starts a client. A login that is refused must show in the client's calls, not here.
    fn connect(connection: &Connection) -> impl Future<Output = Result<Self::Driver>>;
}

/// One client. It repeats calls as its users would let it, so that the loss of one node fails no
/// publish and no receive. An `Err` is something that users must never see, and fails the scenario.
pub trait Driver {
    /// Publishes all messages at the same time. Returns their answers, in the same order.
    fn publish(
        &mut self,
        queue: Queue,
        messages: &[Outgoing],
    ) -> impl Future<Output = Result<Vec<Answer>>>;

    /// Receives up to `messages_max` messages, and holds them until they are settled. Waits at most
    /// about a second for the first. All calls of one client name the same queue.
    fn take(
        &mut self,
        queue: Queue,
        messages_max: usize,
    ) -> impl Future<Output = Result<Result<Vec<Taken>, Refusal>>>;

    /// Reports messages as handled. Returns the outcomes, in the same order.
    fn accept(&mut self, receipts: &[Receipt]) -> impl Future<Output = Result<Vec<Outcome>>>;

    /// Reports that the handling of messages has failed, so that they are delivered again.
    fn fail(&mut self, receipts: &[Receipt]) -> impl Future<Output = Result<Vec<Outcome>>>;

    /// Asks how many messages are ready in a queue.
    fn backlog(&mut self, queue: Queue) -> impl Future<Output = Result<Result<u64, Refusal>>>;

    /// Ends the client as `kill -9` would: its connections close, and it says nothing more.
    fn die(self) -> impl Future<Output = Result<()>>;
}

/// How the clients of a protocol differ from others.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// Whether a publish that the client repeats can leave a second copy in a plain queue.
    pub plain_copies: Copies,
    /// The same for a queue with order by key.
    pub ordered_copies: Copies,
    /// True if one call can get several messages of a key, in order.
    pub batches_keys: bool,
    /// The outcome of an accept that is confirmed after its lease may have ended.
    pub late_accept: Outcome,
    /// The refusal for a client that has not logged in.
    pub unauthenticated: &'static str,
    /// The refusal for a client without any right to the queue.
    pub unauthorized: &'static str,
    /// The refusal of a publish above the quota of bytes.
    pub over_quota: &'static str,
}

/// Where a client finds the cluster, and how it logs in.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The front's address at each node.
    pub nodes: Vec<SocketAddr>,
    /// One address for all nodes, like that of a Service in Kubernetes.
    pub service: SocketAddr,
    /// The URLs of all nodes for gRPC, separated by commas. For what a protocol cannot do.
    pub grpc_urls: String,
    /// File with the token of a ServiceAccount; `None` for a client that does not log in.
    pub token_file: Option<PathBuf>,
}

/// A queue of the scenarios. The driver derives the name that its protocol uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Queue {
    /// Namespace of the Queue resource.
    pub namespace: &'static str,
    /// Name of the Queue resource.
    pub name: &'static str,
    /// Whether it keeps order, or is the resource's dead-letter queue.
    pub kind: QueueKind,
}

/// The differences between queues that show in their names or calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum QueueKind {
    /// A queue without order.
    Plain,
    /// A queue with `ordering: Key`.
    Ordered,
    /// The dead-letter queue of a queue.
    Dead,
}

impl Queue {
    /// The address in Millrace's own protocol.
    #[must_use]
    pub fn address(self) -> Place {
        let address = format!("queue/{}/{}", self.namespace, self.name);
        match self.kind {
            QueueKind::Plain | QueueKind::Ordered => address,
            QueueKind::Dead => address + "/dead",
        }
    }

    /// The queue's own dead-letter queue.
    #[must_use]
    pub const fn dead(self) -> Self {
        Self {
            kind: QueueKind::Dead,
            ..self
        }
    }
}

/// A message to publish.
#[derive(Clone, Debug, Serialize)]
pub struct Outgoing {
    /// Unique among all messages, so it can serve as a dedup id.
    pub number: u64,
    /// Needed only in a queue with order by key.
    pub key: String,
    /// The payload, in ASCII.
    pub body: String,
}

/// The client's name for an error, such as `QUOTA_EXCEEDED`.
pub type Refusal = String;

/// The result of one publish.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Answer {
    /// Whether the message is stored.
    pub outcome: Outcome,
    /// The error, unless the message is acknowledged.
    pub refusal: Option<Refusal>,
    /// Offset of the message, if the protocol tells it.
    pub offset: Option<u64>,
}

/// The driver's name for one delivery.
pub type Receipt = String;

/// A delivery. Fields that the protocol does not have are `None`, and the scenario counts instead.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Taken {
    /// Names the delivery when it is settled.
    pub receipt: Receipt,
    /// The payload as it has arrived.
    pub body: String,
    /// Offset of the message in the queue.
    pub offset: Option<u64>,
    /// Without an offset: an id that differs between two stored copies of a message.
    pub copy: Option<String>,
    /// Number of deliveries, including this one.
    pub deliveries: Option<u32>,
    /// Number of failed deliveries before.
    pub failures: Option<u32>,
}
