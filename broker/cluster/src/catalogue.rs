//! Declares, finds and deletes queues, topics, exchanges and bindings.

pub(crate) mod declare;
pub(crate) mod exchanges;
pub(crate) mod layout;
pub(crate) mod lookup;
pub(crate) mod routing;
pub(crate) mod survey;
pub(crate) mod trim;
pub(crate) mod usage;
