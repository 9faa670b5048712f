//! What is known about a client after its CONNECT.

use millrace_cluster::{Caller, Cluster};
use millrace_front::Link;
use millrace_types::{Address, Refusal};

use crate::fault::Fault;

#[derive(Debug)]
pub(super) struct Client {
    pub(super) cluster: Cluster,
    pub(super) caller: Caller,
    pub(super) link: Link,
    /// The exchange whose subjects are the client's topics.
    pub(super) exchange: Address,
    pub(super) id: String,
    /// A bridge does not get its own messages back, and gets the retain flag as published.
    pub(super) is_bridge: bool,
}

impl Client {
    /// Counts and translates a refusal.
    pub(super) fn refused(&self, refusal: Refusal) -> Fault {
        self.link.count_refusals(refusal.code, 1);
        Fault::from(refusal).uncounted()
    }
}
