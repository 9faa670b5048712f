//! The one call of a member whose partitions the broker assigns, and its reply. They are Protobuf
//! messages, like those of `calls`.

use prost::{Enumeration, Message};

use super::calls::MemberClaim;

/// Joins, keeps the session alive, reports released partitions, or leaves. Optional fields that are
/// unset stay as they are. Repeating the call does no harm.
#[derive(Clone, PartialEq, Message)]
pub struct MemberBeat {
    /// Its generation is the epoch of the last reply; 0 joins. The client chooses its member id,
    /// or gets one if it has none.
    #[prost(message, required, tag = "1")]
    pub claim: MemberClaim,
    /// Number of a native reader's stream. Joining with a higher one fences the earlier streams.
    #[prost(uint32, tag = "2")]
    pub attempt: u32,
    /// The client's own name, only shown to people.
    #[prost(string, tag = "3")]
    pub client: String,
    /// The client's address, only shown to people.
    #[prost(string, tag = "4")]
    pub host: String,
    /// When joining: the member is removed after it has been silent for this long.
    #[prost(uint32, tag = "5")]
    pub session_ms: u32,
    /// When joining: the member is removed if it takes longer to release a partition.
    #[prost(uint32, tag = "6")]
    pub rebalance_ms: u32,
    /// The topics that the member names.
    #[prost(message, optional, tag = "7")]
    pub names: Option<TopicNames>,
    /// A regular expression for further topics; empty for none.
    #[prost(string, optional, tag = "8")]
    pub pattern: Option<String>,
    /// Name of the assignor that the member prefers.
    #[prost(string, optional, tag = "9")]
    pub assignor: Option<String>,
    /// What names and pattern lead to, with the member's rights.
    #[prost(message, optional, tag = "10")]
    pub found: Option<FoundTopics>,
    /// The partitions that the member has not released.
    #[prost(message, optional, tag = "11")]
    pub owned: Option<OwnedPartitions>,
    /// Whether the member goes.
    #[prost(enumeration = "Presence", tag = "12")]
    pub presence: i32,
}

/// Whether a member stays in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum Presence {
    /// The member goes on.
    Stays = 0,
    /// Its partitions go to the others.
    Leaves = 1,
    /// The partitions of a static member wait for its successor. Any other member leaves.
    Pauses = 2,
}

/// A list that can be unset.
#[derive(Clone, PartialEq, Message)]
pub struct TopicNames {
    /// `topic/NAMESPACE/NAME`.
    #[prost(string, repeated, tag = "1")]
    pub addresses: Vec<String>,
}

/// The topics of a member in one revision of the topology.
#[derive(Clone, PartialEq, Message)]
pub struct FoundTopics {
    /// The findings of a node that is behind are ignored.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// In order of their logs.
    #[prost(message, repeated, tag = "2")]
    pub topics: Vec<FoundTopic>,
}

/// A topic that exists.
#[derive(Clone, PartialEq, Message)]
pub struct FoundTopic {
    /// `topic/NAMESPACE/NAME`.
    #[prost(string, tag = "1")]
    pub address: String,
    /// The log of its first partition.
    #[prost(uint64, tag = "2")]
    pub log: u64,
    /// Number of partitions.
    #[prost(uint32, tag = "3")]
    pub partitions: u32,
}

/// A list that can be unset.
#[derive(Clone, PartialEq, Message)]
pub struct OwnedPartitions {
    /// Their epochs are ignored.
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<OwnedPartition>,
}

/// A partition that a member owns.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct OwnedPartition {
    /// [`FoundTopic::log`].
    #[prost(uint64, tag = "1")]
    pub topic: u64,
    /// Number of the partition in its topic.
    #[prost(uint32, tag = "2")]
    pub number: u32,
    /// The epoch since which the member owns it.
    #[prost(uint32, tag = "3")]
    pub epoch: u32,
}

/// The stored state of a member, in reply to a [`MemberBeat`].
#[derive(Clone, PartialEq, Message)]
pub struct BeatReply {
    /// The member's id.
    #[prost(string, tag = "1")]
    pub member: String,
    /// The member's epoch; 0 after it has left.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// When the next call is due.
    #[prost(uint32, tag = "3")]
    pub interval_ms: u32,
    /// The partitions that the member may read, in order.
    #[prost(message, repeated, tag = "4")]
    pub assigned: Vec<OwnedPartition>,
    /// The partitions that the member still owns, and has to release.
    #[prost(message, repeated, tag = "5")]
    pub revoked: Vec<OwnedPartition>,
    /// The addresses that the member names.
    #[prost(string, repeated, tag = "6")]
    pub names: Vec<String>,
    /// The member's regular expression.
    #[prost(string, tag = "7")]
    pub pattern: String,
    /// What these have led to, in order of their logs.
    #[prost(message, repeated, tag = "8")]
    pub topics: Vec<FoundTopic>,
}
