//! The handle through which fronts call the cluster. Cheap to clone.

use std::ops::Deref;
use std::sync::Arc;

use millrace_access::Access;
use millrace_node::Broker;
use millrace_peers::Credential;

use crate::admin::AdminLayer;
use crate::auth::AuthLayer;
use crate::base::BaseLayer;
use crate::base::tasks::Tasks;
use crate::catalogue::CatalogueLayer;
use crate::consume::ConsumeLayer;
use crate::forward::ForwardLayer;
use crate::forward::pool::Pool;
use crate::publish::PublishLayer;

/// The whole cluster as one broker. It accepts every call and forwards it to another node if
/// necessary. It has the methods of all layers, each of which dereferences to the one below.
#[derive(Clone, Debug)]
pub struct Cluster(AdminLayer);

impl Cluster {
    /// Creates the handle of a node. The node authenticates itself to other nodes by the token of
    /// `credential`. `access` decides what callers may do. `tasks` runs the tasks of clients, which
    /// end when the node stops.
    #[must_use]
    pub fn new(
        broker: Broker,
        credential: Arc<dyn Credential>,
        access: Access,
        tasks: Tasks,
    ) -> Self {
        let pool = Pool::new(credential, broker.map().cluster_id);
        let forward = ForwardLayer::new(BaseLayer::new(broker, tasks), pool);
        let catalogue = CatalogueLayer::new(AuthLayer::new(forward, access));
        let consume = ConsumeLayer::new(PublishLayer::new(catalogue));
        Self(AdminLayer::new(consume))
    }
}

impl Deref for Cluster {
    type Target = AdminLayer;

    fn deref(&self) -> &AdminLayer {
        &self.0
    }
}
