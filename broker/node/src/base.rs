//! Options, limits, refusals, clocks and the fields of a message: what all other layers build on.

pub(crate) mod clock;
pub(crate) mod concurrency;
pub(crate) mod deadline;
pub(crate) mod death_counts;
pub(crate) mod gate;
pub(crate) mod inbox;
pub(crate) mod json_body;
pub(crate) mod marks;
pub(crate) mod message;
pub(crate) mod network;
pub(crate) mod options;
pub(crate) mod partition;
pub(crate) mod pipeline;
pub(crate) mod pooled;
pub(crate) mod refusals;
pub(crate) mod reply;
pub(crate) mod retry;
pub(crate) mod selectable;
pub(crate) mod tag;
pub(crate) mod turn;
