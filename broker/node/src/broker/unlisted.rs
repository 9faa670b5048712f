//! Queues that exist outside of the catalogue, in the memory of some node. A call that needs such a
//! queue has it entered there first.

use futures::future::BoxFuture;
use millrace_types::{Address, Refusal};

use super::Broker;
use crate::node::Node;

/// Resolves to true if the catalogue has the queue afterwards.
type Listing = BoxFuture<'static, Result<bool, Refusal>>;

impl Broker {
    /// Sets the function that is called for an address which is not in this node's view. It returns
    /// `None` if no queue in memory can have that address. Only the first call has an effect.
    pub fn list_unknown_queues(
        &self,
        list: impl Fn(&Address) -> Option<Listing> + Send + Sync + 'static,
    ) {
        self.node.catalogue.lister.get_or_init(|| Box::new(list));
    }
}

impl Node {
    /// Has an unknown queue entered in the catalogue, if it exists. Returns true in that case.
    pub(crate) async fn list_unknown(&self, address: &Address) -> Result<bool, Refusal> {
        match self.catalogue.lister.get().and_then(|list| list(address)) {
            Some(listing) => listing.await,
            None => Ok(false),
        }
    }
}
