//! One replica of a shard: Raft consensus as a state machine without clock, disk or network.
//!
//! A [`Replica`] decides which replica leads, which entries are committed, and what its caller has
//! to write, send and apply, in which order. Its output depends on its inputs and its seed alone.
//! It promises:
//! - A message that acknowledges entries or grants a vote leaves only after that is synced.
//! - An entry is handed out to be applied only after this replica has synced it.
//! - No message makes the replica panic, however wrong it is.
//!
//! The caller does the writing, sending and applying, reports when it is done, and supplies the
//! time and the seed. Consensus itself is the work of raft-rs, whose types appear in no public
//! signature (see `docs/internals/replication.md`).
//!
//! To drive a replica, give it inputs (`tick`, `step`, `propose`, …), then call `ready` until it
//! returns `None`. For each [`Ready`]:
//! - Write `write` as one append, in the order snapshot point, entries, hard state. Call `synced`
//!   when it is durable.
//! - Send `messages`.
//! - Apply `committed`, then call `applied`.
//!
//! These three may run at the same time, and the next `Ready` may be taken before they are done.

mod change;
mod convert;
mod entry;
mod error;
mod guard;
mod lane;
mod log;
mod logging;
mod lots;
mod members;
mod message;
mod options;
mod output;
mod reads;
mod receipts;
mod recovered;
mod replica;
mod shard_message;
mod sync_wait;

pub use change::Change;
pub use entry::{Entry, EntryKind, Mark};
pub use error::{
    ChangeError, LoadError, MembersError, NotLeader, OpenError, ProposeError, StepError,
    TransferError,
};
pub use lane::Lane;
pub use members::{Member, Members, RETIRED_MAX, Seat};
pub use message::{Message, Payload, Round, Stage, Verdict};
pub use options::{HEARTBEAT_TICKS, MEMBERS_MAX, ReplicaOptions};
pub use output::{
    Flow, HardState, Load, Progress, Read, ReadToken, Ready, ReadyNumber, Role, Status, Write,
};
pub use recovered::{Passed, Point, Recovered};
pub use replica::{Replica, TERMS_SKIPPED};
pub use shard_message::{Body, CHUNK_BYTES_MAX, Next, ShardMessage, SnapshotAck, SnapshotChunk};
