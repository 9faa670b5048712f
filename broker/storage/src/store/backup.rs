//! The bodies of a shard exactly as they are at one entry, for a backup, and the way back.
//!
//! A checkpoint cannot serve for this: it leaves out what was discarded after its index, because
//! the journal follows it. Nothing follows a cut.
//!
//! An outline lists exactly the offsets that are alive, and is the same on every replica. A chunk
//! has the messages of a range of offsets as frames. The message at an offset never changes, so a
//! chunk of an earlier cut still serves for its range, whichever replica it came from: the builder
//! takes from it only what the outline lists.

mod builder;
mod capture;
mod check;
mod chunk;
mod export;
mod frozen;
mod live_offsets;
mod outline;
mod spool;

pub use builder::ShardBuilder;
pub(super) use capture::Captures;
pub use check::{BuildError, ShardCheck};
pub use chunk::FrameChunk;
pub use export::{CutExport, CutRead};
pub use frozen::FrozenCut;
pub use live_offsets::LiveOffsets;
pub use outline::{LogOutline, LogRange, ShardOutline};
