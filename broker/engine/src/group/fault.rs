//! The reasons for which a group refuses its members. They are finer than error codes, because each
//! asks another step of the client, and travel in the metadata of a refusal.

use alloc::format;
use alloc::string::ToString as _;

use millrace_types::{ErrorCode, Refusal};

use super::GroupName;

/// Key of the fault in the metadata of a refusal.
const KEY: &str = "group_fault";

/// Why a group refuses a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupFault {
    /// The client has to join as a new member.
    UnknownMember,
    /// Another client has taken over the instance id; this one has to stop.
    Fenced,
    /// The member has missed a rebalance, and has to join again.
    OldGeneration,
    /// The member has to join again.
    Rebalancing,
    /// The client has to repeat its join with the id in the metadata `member`.
    IdRequired,
    /// The client has no protocol in common with the members.
    OtherProtocol,
    /// The client's session timeout is out of range.
    SessionTimeout,
    /// A limit of members, groups or bytes is reached.
    Full,
    /// The text of a cursor is too long.
    LongText,
    /// Only a group without members allows this.
    HasMembers,
    /// Members of the group read the topic.
    Subscribed,
    /// The member commits for a partition that it has not owned since the epoch that it names.
    StaleEpoch,
    /// The static member with this instance id has neither left nor timed out.
    InstanceInUse,
    /// The broker has no assignor with this name.
    Assignor,
    /// The members get their partitions in the other way.
    OtherKind,
    /// The regular expression of a subscription is invalid or too large.
    Pattern,
}

impl GroupFault {
    const ALL: [Self; 16] = [
        Self::UnknownMember,
        Self::Fenced,
        Self::OldGeneration,
        Self::Rebalancing,
        Self::IdRequired,
        Self::OtherProtocol,
        Self::SessionTimeout,
        Self::Full,
        Self::LongText,
        Self::HasMembers,
        Self::Subscribed,
        Self::StaleEpoch,
        Self::InstanceInUse,
        Self::Assignor,
        Self::OtherKind,
        Self::Pattern,
    ];

    /// The fault that a refusal carries, if it has one.
    #[must_use]
    pub fn of(refusal: &Refusal) -> Option<Self> {
        let name = refusal.metadata.get(KEY)?;
        Self::ALL.into_iter().find(|it| it.parts().0 == name)
    }

    /// The refusal with the usual text.
    #[must_use]
    pub fn refusal(self, group: &GroupName) -> Refusal {
        self.because(group, self.parts().2)
    }

    /// The refusal with a text that continues the name of the group.
    #[must_use]
    pub fn because(self, group: &GroupName, text: &str) -> Refusal {
        let (name, code, _) = self.parts();
        let refusal = Refusal::new(code, format!("{group} {text}"));
        refusal.with("group", group.to_string()).with(KEY, name)
    }

    /// The refusal of `Full` for a limit and its unit.
    #[must_use]
    pub fn beyond(group: &GroupName, limit: usize, what: &str) -> Refusal {
        let text = format!("would exceed the limit of {limit} {what}");
        let refusal = Self::Full.because(group, &text);
        refusal.with("limit", limit.to_string())
    }

    /// The stable name, the error code and the usual text.
    const fn parts(self) -> (&'static str, ErrorCode, &'static str) {
        use ErrorCode::{InUse, InvalidArgument, LimitReached, RevisionConflict, SessionExpired};
        match self {
            Self::UnknownMember => ("UnknownMember", SessionExpired, "has no such member"),
            Self::Fenced => ("Fenced", SessionExpired, "has a newer such instance"),
            Self::OldGeneration => ("OldGeneration", RevisionConflict, "has another generation"),
            Self::Rebalancing => ("Rebalancing", RevisionConflict, "is rebalancing"),
            Self::IdRequired => ("IdRequired", InvalidArgument, "needs the new member id"),
            Self::OtherProtocol => ("OtherProtocol", InvalidArgument, "uses other protocols"),
            Self::SessionTimeout => ("SessionTimeout", InvalidArgument, "refuses the timeout"),
            Self::Full => ("Full", LimitReached, "has reached a limit"),
            Self::LongText => ("LongText", InvalidArgument, "refuses so long a text"),
            Self::HasMembers => ("HasMembers", InUse, "has members; stop them first"),
            Self::Subscribed => ("Subscribed", InUse, "has members that read the topic"),
            Self::StaleEpoch => ("StaleEpoch", RevisionConflict, "has moved the partition"),
            Self::InstanceInUse => ("InstanceInUse", RevisionConflict, "has such an instance"),
            Self::Assignor => ("Assignor", InvalidArgument, "assigns `uniform` or `range`"),
            Self::OtherKind => ("OtherKind", InUse, "has members of another group protocol"),
            Self::Pattern => ("Pattern", InvalidArgument, "refuses the regular expression"),
        }
    }
}
