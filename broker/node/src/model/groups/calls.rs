//! The calls of a group's members. They are Protobuf messages, because one node passes them on to
//! another, so their field numbers never change.

use bytes::Bytes;
use millrace_engine::group::{GroupFault, GroupName};
use millrace_types::Refusal;
use prost::{Message, Oneof};

use super::beats::{BeatReply, MemberBeat, Presence};

/// Shortest session of a member, as in Kafka. A shorter one could end during an election.
const MEMBER_SESSION_MS_MIN: u32 = 6_000;
/// Longest session of a member, as in Kafka. Its partitions can be unread for so long.
const MEMBER_SESSION_MS_MAX: u32 = 30 * 60_000;

/// What a member asks of its group.
#[derive(Clone, PartialEq, Oneof)]
pub enum MemberCall {
    /// Takes part in a rebalance. The reply comes when all members have joined, or their time is
    /// over.
    #[prost(message, tag = "1")]
    Join(JoinGroup),
    /// Asks for the member's assignment. The reply comes when the leading member has sent all.
    #[prost(message, tag = "2")]
    Sync(SyncGroup),
    /// Keeps the session alive. The refusal says when the member has to join again.
    #[prost(message, tag = "3")]
    Heartbeat(MemberClaim),
    /// Removes a member. The instance id is enough to name a static one.
    #[prost(message, tag = "4")]
    Leave(MemberClaim),
    /// The only call of a member whose partitions the broker assigns.
    #[prost(message, tag = "5")]
    Beat(Box<MemberBeat>),
}

/// The member that a client claims to be.
#[derive(Clone, PartialEq, Message)]
pub struct MemberClaim {
    /// The id that the broker gave the member; empty if the client has none yet.
    #[prost(string, tag = "1")]
    pub member: String,
    /// The id that a static member gives itself.
    #[prost(string, optional, tag = "2")]
    pub instance: Option<String>,
    /// The generation that the client knows; 0 if it knows none.
    #[prost(uint32, tag = "3")]
    pub generation: u32,
}

/// The arguments of [`MemberCall::Join`].
#[derive(Clone, PartialEq, Message)]
pub struct JoinGroup {
    /// Its generation is ignored.
    #[prost(message, required, tag = "1")]
    pub claim: MemberClaim,
    /// The client's own name, only shown to people.
    #[prost(string, tag = "2")]
    pub client: String,
    /// The client's address, only shown to people.
    #[prost(string, tag = "3")]
    pub host: String,
    /// The member is removed after it has been silent for this long.
    #[prost(uint32, tag = "4")]
    pub session_ms: u32,
    /// How long a rebalance waits for the member.
    #[prost(uint32, tag = "5")]
    pub rebalance_ms: u32,
    /// The format of subscriptions and assignments, which all members have to share.
    #[prost(string, tag = "6")]
    pub protocol_type: String,
    /// The protocols that the member knows, each with its subscription; the preferred one first.
    #[prost(message, repeated, tag = "7")]
    pub protocols: Vec<NamedBytes>,
    /// A client without any id is only told a member id, and joins again with it. A client that
    /// gives up waiting then leaves no member behind.
    #[prost(bool, tag = "8")]
    pub asks_for_id: bool,
    /// The client understands [`MemberReply::skips_assignment`].
    #[prost(bool, tag = "9")]
    pub can_skip_assignment: bool,
}

/// The arguments of [`MemberCall::Sync`].
#[derive(Clone, PartialEq, Message)]
pub struct SyncGroup {
    /// Its generation is that of the reply to the join.
    #[prost(message, required, tag = "1")]
    pub claim: MemberClaim,
    /// Compared with the group's, if it is set.
    #[prost(string, optional, tag = "2")]
    pub protocol_type: Option<String>,
    /// Compared with the group's, if it is set.
    #[prost(string, optional, tag = "3")]
    pub protocol: Option<String>,
    /// From the leading member: the assignments by member id.
    #[prost(message, repeated, tag = "4")]
    pub assignments: Vec<NamedBytes>,
}

/// A protocol with a subscription, or a member id with an assignment.
#[derive(Clone, PartialEq, Message)]
pub struct NamedBytes {
    /// The protocol or the member id.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Only members read these.
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
}

/// The reply to a [`MemberCall`]; empty for a heartbeat and a leave.
#[derive(Clone, PartialEq, Message)]
pub struct MemberReply {
    /// After a join: the generation that the member is in.
    #[prost(uint32, tag = "1")]
    pub generation: u32,
    /// The format of subscriptions and assignments.
    #[prost(string, tag = "2")]
    pub protocol_type: String,
    /// The protocol that the members have agreed on.
    #[prost(string, tag = "3")]
    pub protocol: String,
    /// After a join: id of the member that assigns.
    #[prost(string, tag = "4")]
    pub leader: String,
    /// After a join: the caller's own id.
    #[prost(string, tag = "5")]
    pub member: String,
    /// After a join of the leading member: all members.
    #[prost(message, repeated, tag = "6")]
    pub members: Vec<JoinedMember>,
    /// After a join of the leading member: the assignments hold, and it need not make new ones.
    #[prost(bool, tag = "7")]
    pub skips_assignment: bool,
    /// After a sync: what the member got.
    #[prost(bytes = "bytes", tag = "8")]
    pub assignment: Bytes,
    /// After a [`MemberCall::Beat`].
    #[prost(message, optional, tag = "9")]
    pub beat: Option<BeatReply>,
}

/// A member, as the leading one sees it.
#[derive(Clone, PartialEq, Message)]
pub struct JoinedMember {
    /// The id that the broker gave the member.
    #[prost(string, tag = "1")]
    pub member: String,
    /// The id that a static member gives itself.
    #[prost(string, optional, tag = "2")]
    pub instance: Option<String>,
    /// The member's subscription for the group's protocol.
    #[prost(bytes = "bytes", tag = "3")]
    pub subscription: Bytes,
}

impl MemberCall {
    /// The claim of a client that joins, or wants to stay; `None` if it leaves.
    pub(crate) fn staying(&self) -> Option<&MemberClaim> {
        match self {
            Self::Join(JoinGroup { claim, .. })
            | Self::Sync(SyncGroup { claim, .. })
            | Self::Heartbeat(claim) => Some(claim),
            Self::Beat(beat) => (beat.presence() == Presence::Stays).then_some(&beat.claim),
            Self::Leave(_) => None,
        }
    }
}

pub(super) fn check_session(name: &GroupName, session_ms: u32) -> Result<(), Refusal> {
    let (min, max) = (MEMBER_SESSION_MS_MIN, MEMBER_SESSION_MS_MAX);
    if !(min..=max).contains(&session_ms) {
        let text = format!("takes sessions of {min} to {max} ms, not {session_ms}");
        return Err(GroupFault::SessionTimeout.because(name, &text));
    }
    Ok(())
}
