//! Plain values and pure decisions: the arguments and results of the API, the coordinator of
//! consumer groups, and the placement of replicas. Nothing here waits or touches a disk.

pub(crate) mod activity;
pub(crate) mod backlog;
pub(crate) mod cuts;
pub(crate) mod dedup_windows;
pub(crate) mod facts;
pub(crate) mod groups;
pub(crate) mod mirror_check;
pub(crate) mod missed;
pub(crate) mod placement;
pub(crate) mod reach;
pub(crate) mod requests;
pub(crate) mod retention;
pub(crate) mod shown;
