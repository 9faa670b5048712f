//! What this node knows of the cluster: its copy of the catalogue, the leaders of the shards, and
//! the state of other nodes. Higher layers keep it up to date.

pub(crate) mod catalogue_view;
pub(crate) mod informed;
pub(crate) mod leaders;
pub(crate) mod leases;
pub(crate) mod link_cursors;
pub(crate) mod local_catalogue;
pub(crate) mod logs;
mod positions;
mod queue_addresses;
pub(crate) mod restored;
pub(crate) mod routing;
pub(crate) mod shortages;
pub(crate) mod streams;
