//! The content of `Command::Compact`: what a leader has found by reading a partition.

use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Offset, Wall};
use serde::{Deserialize, Serialize};

/// One step of compaction. A partition counts the messages that it has left, but does not know
/// which they are. So it refuses a step that was decided on another state than the present one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactionStep {
    /// Revision of the settings by which the step was decided.
    pub revision: u64,
    /// Number of steps that the partition had applied before.
    pub number: u64,
    /// The change.
    pub action: CompactionAction,
}

/// The change that a step makes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompactionAction {
    /// Removes messages. Those that were trimmed meanwhile are ignored.
    Remove {
        /// The offsets that the pass has read for this step.
        scanned: Range<Offset>,
        /// The messages among them that go, in ascending order. Never the newest of the partition.
        messages: Vec<Superseded>,
    },
    /// Ends a pass.
    Finish(PassEnd),
    /// Corrects the figures of the first span, after a trim has cut it among gaps.
    Recount {
        /// The first offset of the partition when its messages were counted.
        first: Offset,
        /// Number of messages that the span counts and does not have.
        surplus_messages: u64,
        /// The same for bytes.
        surplus_bytes: u64,
    },
}

/// A message that compaction removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superseded {
    /// Offset of the message.
    pub offset: Offset,
    /// Size of its record.
    pub bytes: u64,
}

/// The result of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassEnd {
    /// Each key has at most one message below this offset.
    pub clean: Offset,
    /// No message from `clean` on was stored earlier.
    pub dirty_since: Wall,
    /// Whether a tombstone is among the messages that no pass had covered before.
    pub has_tombstones: bool,
    /// The time of tombstones below this offset is over.
    pub expired: Offset,
    /// When the oldest message that is left was stored; `None` if the pass has not read it.
    pub oldest: Option<Wall>,
}
