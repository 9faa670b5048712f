//! The part of data shards in a link between two clusters: the roles of logs, the commands that
//! fill mirrored topics and standby queues, and the facts by which both sides compare their logs.
//! The links themselves are in the catalogue.

mod append;
mod change;
mod copied;
mod delayed;
mod facts;
mod lanes;
mod role;
mod state;

pub use append::{MIRROR_RUNS_MAX, MirrorAppend, MirrorRun};
pub use change::{
    BindingCursor, FailedMessage, GroupProgress, LinkFence, MirrorChange, ProgressPage,
    QueueProgress,
};
pub(crate) use change::{PAGE_FAILED_MAX, PAGE_RANGES_MAX};
pub(crate) use copied::ShardCopies;
pub use copied::{
    COPIES_LEVEL, COPIES_NEEDS, CopyChange, CopyStep, DELETED_EPOCH, IdCursor, IdPage,
    VERSION_IN_USE, VERSION_OWN, Versioned, version_of,
};
pub use delayed::{
    DelayChange, DelayFacts, DelayKey, DelaySource, DelayStep, DelayedIds, ExchangeStage,
};
pub use facts::{FormerSource, KAFKA_LOGS, Leeway, MirrorFacts, MirrorFault, SourceMark};
pub(crate) use lanes::LaneCopies;
pub use lanes::{LaneFacts, LaneKey, LaneStep};
pub use role::{Demoted, Demotion, LinkRole, MirrorSource, Promotion};
pub(crate) use state::{LogLink, ShardLinks};

/// Feature level from which on a cluster can be either side of a link.
pub const LINKS_LEVEL: u32 = 5;
