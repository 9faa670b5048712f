//! Who a caller is and what it may use: logins, rights, connections and quotas.

pub(crate) mod authorize;
pub(crate) mod browser;
pub(crate) mod connections;
pub(crate) mod login;
pub(crate) mod owner;
pub(crate) mod quotas;
