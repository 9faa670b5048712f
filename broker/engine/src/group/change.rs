//! The changes of a group, each of which is one command. A new kind goes to the end.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    AssignmentChange, CursorKey, Generation, GenerationStage, GroupCursors, GroupMember, GroupName,
};
use crate::command::Command;

/// What `Command::Group` does. A refused change changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupChange {
    /// Begins the next generation, and creates the group if necessary.
    Begin(Generation),
    /// Gives the members of a generation their assignments, once. Others get an empty one.
    Assign {
        /// Number of the generation.
        generation: u32,
        /// The assignments by member id.
        assignments: BTreeMap<String, Bytes>,
    },
    /// Removes the members with these ids. The others then have to join again.
    Remove(Vec<String>),
    /// Puts a static member that was restarted in its former place, with its assignment.
    Replace {
        /// The member id that is fenced from now on.
        old: String,
        /// The member id that takes over.
        new: String,
        /// The member as it has joined now.
        member: GroupMember,
        /// `Stable` if the assignments still hold, else `Outdated`.
        stage: GenerationStage,
    },
    /// Sets and removes cursors, and creates the group if necessary.
    Commit {
        /// `None` for a client that is no member, which is refused while the group has members.
        by: Option<Committer>,
        /// The new cursors. One in an earlier log than the stored one is ignored.
        cursors: GroupCursors,
        /// The cursors that are removed.
        removed: Vec<CursorKey>,
    },
    /// Removes cursors whoever the members are, for example because their topic is gone.
    Forget(Vec<CursorKey>),
    /// Removes the group, unless it has members.
    Delete,
    /// Removes the group if it has been unused for long enough at the time of the entry.
    Expire,
    /// Changes a group that the broker assigns, and creates the group if necessary.
    Reassign(AssignmentChange),
    /// Sets the first cursors of a group in some topics, whoever the members are. A topic in which
    /// the group has a cursor stays as it is.
    Start(GroupCursors),
    /// Like `Commit`, but no cursor moves back: a commit of the member may have passed it.
    Advance(Option<Committer>, GroupCursors),
}

/// The member that commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committer {
    /// The id that the broker gave it.
    pub member: String,
    /// The id that a static member gives itself.
    pub instance: Option<String>,
    /// The generation in which it believes to have its partitions.
    pub generation: u32,
}

impl Command {
    /// The command that makes a change of a group.
    #[must_use]
    pub fn group(group: GroupName, change: GroupChange) -> Self {
        let group_change = Some(Box::new(change));
        Self::Group {
            group,
            group_change,
        }
    }
}
