//! What all layers use: callers, checks of arguments and messages, wire types and tasks.

pub mod argument;
pub(crate) mod caller;
pub(crate) mod content;
pub(crate) mod failed;
pub(crate) mod rules;
pub(crate) mod tasks;
pub mod topology;
pub(crate) mod wire;
