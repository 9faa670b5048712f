//! The sessions of MQTT's clients.

pub(crate) mod api;
pub(crate) mod session;
