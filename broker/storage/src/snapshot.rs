//! Sends the state of a shard to another node: its last checkpoint and the bodies that this lists,
//! as one sequence of bytes.
//!
//! ```text
//! snapshot = the checkpoint's file | difference? | frames of the runs, by segment and place in it
//! ```
//! The receiver may first make an `Offer` of the bodies that it has. The `difference` then says
//! which of them it keeps, and their frames are left out.
//!
//! `Export` returns any part of the sequence, verified, while the shard continues to work. `Import`
//! takes the bytes in their order, verifies every frame, and writes the bodies to new segments. It
//! uses no name, number or place of the sender's files. Dead data in the sender's segments is not
//! sent, and neither are indexes, which the receiver builds.
//!
//! The import writes beside the state in force (`layout` has the names): the sender's checkpoint as
//! it arrives, the segments, and the checkpoint that lists them. Each is durable before the next
//! one. `promote` puts that checkpoint in force by renaming it. The files of the replaced state are
//! removed when nothing reads them any more, except the segments that the new state has kept.

mod difference;
mod export;
mod finished;
mod import;
mod layout;
mod offer;
mod sink;
mod staged;
#[cfg(test)]
mod tests;

pub use export::Export;
pub use import::{Import, ImportError};
pub use offer::Offer;
pub use staged::{Staged, complete_install};

pub(crate) use finished::FinishedSegment;
pub(crate) use layout::{clean, era_of, is_importing, staged_from};
