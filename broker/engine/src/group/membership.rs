//! The two kinds of groups. A group changes its kind only while it has no members.

use alloc::collections::BTreeMap;
use alloc::string::String;

use millrace_types::mutant;
use serde::{Deserialize, Serialize};

use super::{Assignment, Committer, Generation, GenerationStage, GroupCursors, GroupFault};

static NO_ASSIGNMENT: Assignment = Assignment::NONE;
static NO_GENERATION: Generation = Generation {
    number: 0,
    stage: GenerationStage::Stable,
    protocol_type: String::new(),
    protocol: String::new(),
    leader: String::new(),
    members: BTreeMap::new(),
};

/// The members of a group, by the way in which they get their partitions. Each further way is a new
/// variant at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Membership {
    /// One member assigns for all.
    ByMember(Generation),
    ByBroker(Assignment),
}

impl Default for Membership {
    fn default() -> Self {
        Self::ByMember(Generation::default())
    }
}

impl Membership {
    pub(super) const fn generation(&self) -> &Generation {
        match self {
            Self::ByMember(generation) => generation,
            Self::ByBroker(_) => &NO_GENERATION,
        }
    }

    pub(super) const fn assignment(&self) -> &Assignment {
        match self {
            Self::ByMember(_) => &NO_ASSIGNMENT,
            Self::ByBroker(assignment) => assignment,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.generation().members.len() + self.assignment().members.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.generation().bytes() + self.assignment().bytes()
    }

    pub(super) fn emptied(&self) -> Self {
        match self {
            Self::ByMember(generation) => Self::ByMember(generation.emptied()),
            Self::ByBroker(assignment) => Self::ByBroker(assignment.emptied()),
        }
    }

    /// True if `next` is of the same kind, or there are no members.
    pub(super) fn may_become(&self, next: &Self) -> bool {
        core::mem::discriminant(self) == core::mem::discriminant(next) || self.len() == 0
    }

    /// Decides whether a client may set cursors. `by` is `None` for one that is no member.
    pub(super) fn admit(
        &self,
        by: Option<&Committer>,
        cursors: &GroupCursors,
    ) -> Result<(), GroupFault> {
        match (self, by) {
            (_, None) if self.len() == 0 => Ok(()),
            (_, None) => Err(GroupFault::HasMembers),
            _ if mutant!(OldGenerationCommits) => Ok(()),
            (Self::ByMember(generation), Some(by)) => generation.admit(by),
            (Self::ByBroker(assignment), Some(by)) => assignment.admit(by, cursors),
        }
    }
}
