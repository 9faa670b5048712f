//! Declares, finds and deletes queues, topics, exchanges and bindings.

pub(crate) mod declare;
pub(crate) mod exchanges;
pub(crate) mod hiding;
pub(crate) mod layout;
pub(crate) mod lookup;
pub(crate) mod memory_queue;
pub(crate) mod owner;
pub(crate) mod policies;
pub(crate) mod routing;
pub(crate) mod streams;
pub(crate) mod survey;
pub(crate) mod trim;
pub(crate) mod usage;
pub(crate) mod virtual_hosts;

use crate::auth::AuthLayer;
use crate::forward::layer::layer;

layer! {
    /// The layer of the cluster that declares and finds objects.
    CatalogueLayer(CatalogueParts) on AuthLayer {
        client_quotas: tokio::sync::watch::Sender<declare::ClientQuotas>,
        compiled_policies: policies::CompiledPolicies,
        memory_queues: memory_queue::MemoryQueues,
        owners: owner::Owners,
    }
}
