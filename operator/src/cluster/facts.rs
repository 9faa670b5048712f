//! Facts that were read from the API server and from the brokers. The pure part of the pipeline
//! decides by them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::jiff::Timestamp;
use millrace_crds::BrokerClusterStatus;
use millrace_crds::access::Issuer;
use serde_json::Value;

use super::certificates::{Certificate, Certificates};
use super::desired::{ClusterId, Desired};
use super::object::Kind;
use super::restore::{RestoreFacts, RestoreSecret};

pub use super::claim::{Claim, Volume};
pub use super::refusals::Refusal;

/// Result of `dereference`: ids that are recorded outside the BrokerCluster, and defaults.
#[derive(Clone, Debug, PartialEq)]
pub struct References {
    /// Existing claims that the cluster's pods will use.
    pub claims: Vec<Claim>,
    /// Cluster id in the claim template of the existing StatefulSet.
    pub stateful_set_id: Option<String>,
    /// A newly minted id, used if the cluster has none yet.
    pub fresh_id: ClusterId,
    /// Image and resources of the cluster's pods; `None` if there are none.
    pub running: Option<Running>,
    /// The number of shards in the settings that the pods have; `None` if there are none yet.
    pub shards_setting: Option<u32>,
    /// Image for a cluster whose spec names none.
    pub default_image: String,
    /// Keys by which brokers verify tokens.
    pub keys: TokenKeys,
    /// Certificates of the authorities for clients, in the order of `spec.auth.certificates`.
    pub client_authorities: Vec<Vec<Certificate>>,
    /// The other namespaces that the cluster admits, if one of its settings lists them.
    pub tenants: std::collections::BTreeSet<String>,
    /// The namespaces whose labels are not known; `None` if not even their names are.
    pub undecided: Option<std::collections::BTreeSet<String>>,
    /// Habits of the Kubernetes cluster.
    pub platform: Platform,
    /// The Secret of `spec.restore`, while the cluster is not founded.
    pub restore_secret: RestoreSecret,
}

/// What differs between Kubernetes clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Platform {
    /// The domain of Services, such as `cluster.local`; `None` if it is not known.
    pub domain: Option<String>,
    /// True if the pods name no user and no group, because the platform assigns them.
    pub assigns_ids: bool,
}

/// The machine of a broker pod: a Node of Kubernetes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// Empty if it has none.
    pub zone: String,
    /// Its DNS name or IP address outside the Kubernetes cluster, if it has one.
    pub outside_host: Option<String>,
}

/// The keys of the API server for tokens of ServiceAccounts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TokenKeys {
    /// Issuers with their keys, as last read; empty if they were never read.
    pub issuers: Vec<Issuer>,
    /// Why they have not been read for so long that a user should know; `None` otherwise.
    pub trouble: Option<String>,
    /// Why they cannot verify the operator's own token; `None` if they can.
    pub gap: Option<String>,
}

/// Image and resources of the broker's container in existing pods.
#[derive(Clone, Debug, PartialEq)]
pub struct Running {
    /// The container's image.
    pub image: String,
    /// Requests and limits of processor and memory.
    pub resources: ResourceRequirements,
    /// Whether the pod tells the broker the id of its volume, by [`crate::labels::VOLUME_ID`].
    pub tells_volume: bool,
    /// Whether the pod tells the broker its zone, by [`crate::labels::MACHINE_ZONE`].
    pub tells_zone: bool,
    /// Whether the pod mounts the access file.
    pub mounts_access: bool,
}

/// Result of `observe`: the present state of everything that the cluster should have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observed {
    /// Time of the observation; the plan uses no other clock.
    pub now: Timestamp,
    /// Existing objects of the kinds and names that the cluster needs, whoever owns them.
    pub objects: BTreeMap<(Kind, String), Value>,
    /// State of the Secret with the control port's token.
    pub token: TokenState,
    /// Broker pods, sorted by name.
    pub pods: Vec<Pod>,
    /// The machines of the pods by name, as far as the plan needs them and the operator may read.
    pub machines: BTreeMap<String, Machine>,
    /// Pods that should exist and do not, by name, with the reason if Kubernetes gives one.
    pub missing: BTreeMap<String, PodTrouble>,
    /// The claims of the cluster, including those of brokers that are to be removed.
    pub claims: Vec<Claim>,
    /// Expansions that the API server refused in the last minutes, by uid of the claim.
    pub refused: BTreeMap<String, Refusal>,
    /// What each broker reports of itself, by pod name. A pod without an address has no entry.
    pub brokers: BTreeMap<String, Said>,
    /// Nodes and shards of the cluster as one broker reports them; `None` if none answers. A broker
    /// reports them without a majority, too.
    pub view: Option<View>,
    /// The question that the plan depends on, with the brokers' answer; `None` if there is no
    /// question or no answer.
    pub answer: Option<(Question, Answer)>,
    /// The queue or topic that requires the most replicas. Read only while the cluster is to
    /// shrink.
    pub asked: Option<ReplicationWish>,
    /// Certificates of the brokers and their authority. Empty if no broker can have one.
    pub certificates: Certificates,
    /// What the brokers report of a restore. Empty for a cluster without one.
    pub restore: RestoreFacts,
    /// Status as last written; `None` for a new cluster.
    pub status: Option<BrokerClusterStatus>,
}

/// A queue or topic with a replication of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationWish {
    /// Address of the queue or topic.
    pub by: String,
    /// Number of replicas that it requires.
    pub copies: u32,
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
}

/// Reply of a broker to the order to recover shards from its replicas alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The broker carries the order out; the text says what is lost.
    Accepted(String),
    /// The broker refuses for good; the text says why.
    Refused(String),
}

impl View {
    /// Numbers of the shards without a leader, as text for messages.
    #[must_use]
    pub fn leaderless(&self) -> Vec<String> {
        let of = self.shards.iter();
        let of = of.filter(|(_, shard)| shard.leader == Leader::Nobody);
        of.map(|(number, _)| number.to_string()).collect()
    }

    /// Numbers of the shards that have fewer up-to-date replicas than they should, or whose
    /// replicas are changing. `size` must have the present number of brokers.
    #[must_use]
    pub fn thin(&self, size: &Desired) -> Vec<String> {
        let is_thin = |number: u32, shard: &Shard| {
            shard.is_changing || shard.copies < self.wanted(size, number, shard)
        };
        self.numbers(is_thin)
    }

    /// Numbers of the shards that should survive the loss of a broker and at present would not.
    #[must_use]
    pub fn fragile(&self, size: &Desired) -> Vec<String> {
        /// With fewer replicas the loss of one always interrupts the shard, as its replication
        /// implies.
        const COPIES_MIN: u32 = 3;
        let is_fragile = |number: u32, shard: &Shard| {
            let majority = shard.votes() / 2 + 1;
            self.wanted(size, number, shard) >= COPIES_MIN && shard.copies <= majority
        };
        self.numbers(is_fragile)
    }

    fn numbers(&self, of: impl Fn(u32, &Shard) -> bool) -> Vec<String> {
        let shards = self.shards.iter();
        let shards = shards.filter(|(number, shard)| of(**number, shard));
        shards.map(|(number, _)| number.to_string()).collect()
    }

    /// Number of voting replicas that a shard should have.
    fn wanted(&self, size: &Desired, number: u32, shard: &Shard) -> u32 {
        let is_ordinary = match self.ordinary_shards {
            Some(_) => !shard.has_own_replication,
            // Older brokers add shards only for queues and topics with a replication of their own.
            None => number <= size.shards,
        };
        match number {
            0 => odd(size.replicas.min(METADATA_COPIES_MAX)),
            _ if is_ordinary => size.replicas.min(size.replication),
            _ => shard.votes(),
        }
    }
}

/// Upper bound for voting replicas of the metadata shard. The brokers apply the same rule, and also
/// keep the number odd.
const METADATA_COPIES_MAX: u32 = 5;

/// Rounds down to an odd number; `number` must be at least 1.
const fn odd(number: u32) -> u32 {
    if number.is_multiple_of(2) {
        number.saturating_sub(1)
    } else {
        number
    }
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
    fn votes(&self) -> u32 {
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

/// State of the Secret that holds the control port's token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TokenState {
    /// The Secret does not exist.
    #[default]
    Missing,
    /// The Secret belongs to a deleted cluster of the same name, or is being deleted.
    Leaving,
    /// The Secret exists and holds no token.
    Empty,
    /// The Secret holds a token.
    Present,
}

/// A broker pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// Name of the pod.
    pub name: String,
    /// Uid, a precondition of deletion: a pod that has replaced this one is never deleted by
    /// mistake.
    pub uid: String,
    /// Time at which the pod was created.
    pub created_at: Option<Timestamp>,
    /// Hash of the template and settings that the pod was created with.
    pub template_hash: Option<String>,
    /// Value of [`crate::labels::RESTORE_HASH`].
    pub restore_hash: Option<String>,
    /// Time of the last `kubectl rollout restart` before the pod was created.
    pub restarted_at: Option<String>,
    /// Image that the pod was created with.
    pub image: String,
    /// True while Kubernetes deletes the pod.
    pub leaving: bool,
    /// True if the pod is ready: the broker serves clients.
    pub ready: bool,
    /// IP address, once the pod has one.
    pub address: Option<IpAddr>,
    /// Why the pod does not serve, as far as Kubernetes says.
    pub trouble: Option<PodTrouble>,
    /// Value of [`crate::labels::VOLUME_ID`]: uid of the pod's claim, once the pod was told.
    pub volume_id: Option<String>,
    /// Value of [`crate::labels::ACCESS_HASH`].
    pub access_hash: Option<String>,
    /// Name of the Node that runs the pod.
    pub machine: Option<String>,
    /// IP address of that Node inside the Kubernetes cluster.
    pub machine_address: Option<String>,
    /// True if Kubernetes or the operator has told the pod the zone of its machine.
    pub knows_zone: bool,
    /// Values of [`crate::labels::advertised`], by the name of the listener.
    pub advertised: BTreeMap<&'static str, String>,
}

/// Why a pod does not serve, or does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodTrouble {
    /// One of the constants in `reasons`.
    pub reason: &'static str,
    /// Explanation for conditions and events.
    pub message: String,
}
