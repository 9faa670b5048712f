//! Decides about the members of consumer groups. Everything here is pure: it is given the time and
//! the shard's state, and returns replies and changes to propose. `shards` carries them out.

pub(crate) mod beats;
pub(crate) mod calls;
pub(crate) mod coordinator;
mod meeting;
mod member_ids;
mod reconciler;
pub(crate) mod subscription;
#[cfg(test)]
mod tests;
