//! Leaders of the shards and addresses of the nodes, for clients that connect to leaders directly.
//! Both can change at any time.

use millrace_node::{Map, MapChanges};
use millrace_types::{Address, Refusal, ShardId};

use crate::auth::authorize::Lapse;
use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;

impl CatalogueLayer {
    /// The current leaders, and the client addresses of the nodes.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `CREDENTIAL_EXPIRED`.
    #[crate::boxed]
    pub async fn map(&self, caller: &Caller) -> Result<Map, Refusal> {
        self.admit_known(caller).await?;
        Ok(self.broker().map())
    }

    /// Notifies of changes of the map, and of the end of the caller's login.
    #[must_use]
    pub fn map_changes(&self, caller: &Caller) -> (MapChanges, Lapse) {
        (self.broker().map_changes(), self.lapse(caller, None))
    }

    /// The shard of a queue, or the shards of a topic's partitions, ordered by partition.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`; `NOT_LEADER`, `SHARD_UNAVAILABLE` or `OVERLOADED` if the
    /// catalogue cannot be read now.
    #[crate::boxed]
    pub async fn locate(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<Vec<ShardId>, Refusal> {
        self.admit_lookup(caller, address).await?;
        self.broker().shards_of(address).await
    }
}
