//! Access keys in labelled Secrets: which of them count, and what is derived from them.
//! `key_delivery` brings them to the brokers.

pub(crate) mod connection;
mod notices;
pub(crate) mod secret;
mod verifiers;

pub(crate) use notices::Notices;
pub(crate) use secret::reduce;
pub(crate) use verifiers::Verifiers;
