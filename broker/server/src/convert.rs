//! Converts between the wire format and the types of the node, for the services that manage a
//! cluster. Pure.

pub(crate) mod backups;
pub(crate) mod membership;
pub(crate) mod metadata;
pub(crate) mod nodes;
pub(crate) mod restored;
