//! Links as the catalogue stores them, and their changes.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use millrace_types::{Address, Wall};
use serde::{Deserialize, Serialize};

use super::{CopyCommand, HANDOVER_LEVEL, HandoverCommand, SourceObject};
use crate::mirror::{Demotion, Promotion};
use crate::{CatalogueCommand, Needs};

/// A link by which this cluster copies queues and topics of another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLink {
    /// Unique in the cluster.
    pub name: String,
    /// Where the source is reached.
    pub address: String,
    /// `queue/NAMESPACE/NAME`, `topic/NAMESPACE/NAME`, or `NAMESPACE/NAME` for both kinds. A `*`
    /// stands for any characters of one part.
    pub patterns: Vec<String>,
    /// Empty until the first contact.
    pub source_cluster: String,
    /// Rises with the promotion. No two links of a cluster ever have the same.
    pub epoch: u64,
    /// What the link is doing.
    pub stage: LinkStage,
    /// All that the source had at this time has arrived. At first, when the link was created.
    pub synced_at: Wall,
}

/// What a link is doing. Variants keep their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkStage {
    /// It follows the source.
    Copying,
    /// This cluster was restored, and waits for a person.
    Paused,
    /// A planned promotion is stopping the source.
    Promoting,
    /// The source has to be told to serve again.
    Cancelling,
    /// The objects are writable, and nothing is copied any more.
    Promoted(Promotion),
}

/// What `CatalogueCommand::Link` does. Each can be repeated. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LinkCommand {
    /// Creates a link, or changes one that is not promoted.
    Put {
        /// Name of the link.
        name: String,
        /// As in `ClusterLink`.
        address: String,
        /// As in `ClusterLink`.
        patterns: Vec<String>,
    },
    /// Removes the link with this name. Its mirrors stay read-only, until a new link to the same
    /// source or with the same name is promoted.
    Delete(String),
    /// Refused with `REVISION_CONFLICT` unless the link is at `from` or `to`.
    SetStage {
        /// Name of the link.
        name: String,
        /// Not `Promoted`.
        from: LinkStage,
        /// Not `Promoted`.
        to: LinkStage,
    },
    /// Records a contact. Refused with `WRONG_CLUSTER` if the link knows another source.
    Note {
        /// Name of the link.
        name: String,
        /// Id of the cluster that has answered.
        source_cluster: String,
        /// Ignored if the link has a later time that has come.
        synced_at: Wall,
    },
    /// Makes the link's objects writable, and `Topology::handed_to_source`. A planned promotion
    /// needs the stage `Promoting`.
    Promote {
        /// Name of the link.
        name: String,
        /// Its epoch before.
        epoch: u64,
        /// Whether the source has stopped.
        promotion: Promotion,
        /// Objects that may lack messages, and are promoted as by force.
        incomplete: Vec<Address>,
    },
    /// Declares a mirror, makes an object one, or follows the source's changes. An object of a
    /// resource keeps its own settings. Bindings to exchanges that are missing here are left out.
    Follow {
        /// Name of the link.
        name: String,
        /// The command is refused if the link is in another epoch.
        epoch: u64,
        /// From the source's `Topology::source_object`.
        object: Box<SourceObject>,
        /// Deletes the object's messages here, and gives it new logs.
        anew: bool,
    },
    /// Stops objects at a source. Ignores mirrors, unknown addresses, and an earlier stage.
    Demote {
        /// At most `DELTA_OBJECTS_MAX`.
        addresses: Vec<Address>,
        /// Id of the cluster that takes over. Refused with `IN_USE` if another one does.
        to: String,
        /// `None` lets those objects serve again that were demoted for this cluster.
        stage: Option<Demotion>,
    },
    /// Changes the attempts of planned promotions.
    Handover(HandoverCommand),
    /// Sets options, follows deletions, or copies policies.
    Copies(CopyCommand),
}

impl LinkCommand {
    /// Set for a command that is newer than links.
    pub(in crate::catalogue) const fn needs(&self) -> Option<Needs> {
        let (level, field) = match self {
            Self::Handover(_) => (HANDOVER_LEVEL, "the attempts of a planned promotion"),
            Self::Copies(_) => return Some(crate::mirror::COPIES_NEEDS),
            _ => return None,
        };
        Some(Needs { level, field })
    }
}

impl From<LinkCommand> for CatalogueCommand {
    fn from(command: LinkCommand) -> Self {
        let link = Some(Box::new(command));
        Self::Link { link }
    }
}
