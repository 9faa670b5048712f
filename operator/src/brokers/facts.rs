//! What brokers report, and what the operator asks of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::certificate::Certificate;

/// The random id of a cluster. It is recorded in status, on the claims and on the brokers' disks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(String);

impl ClusterId {
    /// Checks an id that was read from a claim or from status; `None` if no cluster can have it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        /// More than any minted id has. The broker's `--cluster-id` accepts every id within this
        /// bound.
        const BYTES_MAX: usize = 64;
        let ok = (1..=BYTES_MAX).contains(&text.len())
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        ok.then(|| Self(text.to_owned()))
    }

    /// The id as written to status, annotations and the broker's command line.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// What a broker reports when the operator asks for its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Said {
    /// The broker did not answer; the text says why.
    Nothing(String),
    /// The broker has an empty disk. It waits for the founding record, or to join a cluster.
    Empty {
        /// Random id that the broker has written to its disk.
        node_id: String,
    },
    /// The broker belongs to a cluster.
    Member {
        /// Id of the node, from its disk.
        node_id: String,
        /// Id of the cluster that the broker belongs to.
        cluster_id: String,
        /// Space on the broker's disk; `None` if the broker does not report it.
        room: Option<Room>,
        /// Numbers of the shards whose replica on the broker does not vote, because the disk is
        /// older than what the replica had stored.
        outdated: Vec<u32>,
        /// How far changes have taken effect.
        applied: AppliedState,
    },
}

/// How far changes have taken effect on a broker. Empty before version 0.4.0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    /// SHA-256 of the access file in use.
    pub access_digest: Vec<u8>,
    /// Numbers of the shards whose replicas move, or are due to.
    pub moving_shards: Vec<u32>,
}

/// Space on a broker's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Bytes that are free.
    pub free: u64,
    /// The broker refuses publishes while less than this many bytes is free.
    pub reserve: u64,
}

impl Said {
    /// Id of the node; `None` if the broker did not answer.
    #[must_use]
    pub fn node_id(&self) -> Option<&str> {
        match self {
            Self::Nothing(_) => None,
            Self::Empty { node_id } | Self::Member { node_id, .. } => Some(node_id),
        }
    }

    /// Numbers of the shards whose replica on the broker does not vote, because its disk is old.
    #[must_use]
    pub fn outdated(&self) -> &[u32] {
        match self {
            Self::Nothing(_) | Self::Empty { .. } => &[],
            Self::Member { outdated, .. } => outdated,
        }
    }
}

/// The nodes and shards of a cluster, as one of its brokers reports them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// The feature level that the whole cluster uses; 0 if unknown.
    pub feature_level: u32,
    /// Number of data shards without a replication of their own; `None` if the brokers are too old
    /// to report it.
    pub ordinary_shards: Option<u32>,
    /// Nodes by id.
    pub nodes: BTreeMap<String, Node>,
    /// Shards by number; 0 is the metadata shard.
    pub shards: BTreeMap<u32, Shard>,
    /// The replicas that are being copied, together; `None` if there are none.
    pub copying: Option<Copying>,
}

/// The progress of all copies of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copying {
    /// Bytes that are still to be sent.
    pub left_bytes: u64,
    /// 0 if it is not known yet.
    pub bytes_per_second: u64,
}

impl View {
    /// Numbers of the shards without a leader, as text for messages.
    #[must_use]
    pub fn leaderless(&self) -> Vec<String> {
        let of = self.shards.iter();
        let of = of.filter(|(_, shard)| shard.leader == Leader::Nobody);
        of.map(|(number, _)| number.to_string()).collect()
    }
}

/// Reply of a broker to the order to recover shards from its replicas alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The broker carries the order out; the text says what is lost.
    Accepted(String),
    /// The broker refuses for good; the text says why.
    Refused(String),
}

/// A shard, as its leader reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    /// The node that leads the shard, if one does.
    pub leader: Leader,
    /// Ids of the nodes whose replicas have a vote. Without a leader, they come from the catalogue.
    pub voters: Vec<String>,
    /// Number of voting replicas that are up to date.
    pub copies: u32,
    /// True while replicas are added or removed, or leadership moves.
    pub is_changing: bool,
    /// True if the brokers report that it serves queues and topics with a replication of their own.
    pub has_own_replication: bool,
}

impl Shard {
    pub(crate) fn votes(&self) -> u32 {
        u32::try_from(self.voters.len()).unwrap_or(u32::MAX)
    }
}

/// The leader of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leader {
    /// No node reports that it leads the shard.
    Nobody,
    /// Id of the leading node.
    Node(String),
}

/// A node, as the other brokers report it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Version of the broker's binary.
    pub version: String,
    /// True if the node is drained: it leads no shard and is handed no leadership.
    pub is_drained: bool,
    /// True if the node's replicas move away and it gets no new ones: it is cordoned, or a new node
    /// has taken its address.
    pub is_cordoned: bool,
    /// Number of shards that the node leads.
    pub leads: u32,
    /// Number of shards in which the node has a vote.
    pub votes: u32,
    /// Number of shards that the node follows without a vote.
    pub learns: u32,
}

/// An action that the brokers carry out on one of their nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// Hands over all leadership; the node gets none until it is undrained.
    Drain,
    /// Lets the node lead shards again.
    Undrain,
    /// Moves all replicas to other nodes; the node gets no new ones.
    Cordon,
    /// Lets the node have replicas again.
    Uncordon,
    /// Removes the node from the cluster. The brokers refuse it while the node has replicas.
    Forget,
}

impl Act {
    /// The action as a verb, for messages.
    #[must_use]
    pub const fn verb(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Cordon => "cordon",
            Self::Uncordon => "uncordon",
            Self::Forget => "forget",
        }
    }
}

/// A question to the brokers whose answer decides whether the operator may disrupt a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Whether the other nodes can do without the node with this id.
    CanStop(String),
    /// Whether the node with this id has caught up on everything that it missed.
    CaughtUp(String),
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// No shard has an objection.
    Yes,
    /// At least one shard has an objection.
    No(Vec<Blocker>),
}

/// Why a node may not stop, or has not caught up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// The node leads a shard. Draining the node resolves this.
    Leads(String),
    /// The shard with this number has no leader.
    NoLeader(u32, String),
    /// A cordoned node has the only copy of this shard; the text names its queues and topics.
    OnlyCopy(u32, String),
    /// Any other reason, which draining does not resolve.
    Other(String),
}

impl Blocker {
    /// The reason as text, with the number of the shard.
    #[must_use]
    pub fn words(&self) -> &str {
        match self {
            Self::Leads(words)
            | Self::NoLeader(_, words)
            | Self::OnlyCopy(_, words)
            | Self::Other(words) => words,
        }
    }
}

/// What a broker reports of its certificate.
#[derive(Clone, Debug, PartialEq)]
pub enum BrokerCertificate {
    /// The broker did not answer.
    Unknown,
    /// The broker takes no certificate from the operator: its version knows none, or somebody else
    /// provides it.
    Unsupported,
    /// The broker can have a certificate.
    Supported {
        /// Signing request for the next certificate (PKCS #10, DER).
        request: Vec<u8>,
        /// The certificate in use; `None` if there is none.
        certificate: Option<Certificate>,
        /// Fingerprints of the authorities that the broker trusts. Empty without a certificate.
        trusted: BTreeSet<Vec<u8>>,
        /// The connections with other brokers.
        peers: PeerEncryption,
    },
}

/// How the connections of a broker with the others are encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerEncryption {
    /// Number of brokers with encrypted connections.
    pub encrypted: u32,
    /// Number of brokers with connections that are not encrypted.
    pub plain: u32,
    /// Whether the operator has told the broker to refuse the latter.
    pub is_required: bool,
}

/// What one broker reports of its restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreReport {
    /// The URL and the choice of backup; empty if the broker knows of no restore.
    pub source: String,
    /// Name of the backup; empty unless this broker has chosen it.
    pub backup: String,
    /// Bytes that it has downloaded.
    pub bytes_done: u64,
    /// All bytes to download.
    pub bytes: u64,
    /// Why its last attempt failed; empty if none has.
    pub failure: String,
    /// Whether that attempt has listed the bucket, and found nothing.
    pub bucket_is_empty: bool,
    /// Number of data shards, once the broker belongs to a cluster.
    pub shards: Option<u32>,
}

impl RestoreReport {
    /// Progress in whole percent: each write of status causes the next reconciliation.
    #[must_use]
    pub fn percent(&self) -> u64 {
        let percent = self.bytes_done.saturating_mul(100).checked_div(self.bytes);
        percent.unwrap_or_default().min(100)
    }
}
