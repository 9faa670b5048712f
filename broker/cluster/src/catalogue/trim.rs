//! Removes the oldest messages of a partition on request.

use millrace_access::Verb;
use millrace_engine::Needs;
use millrace_engine::catalogue::Origin;
use millrace_node::{Broker, check_level};
use millrace_types::{Address, Offset, Refusal, STREAMS_LEVEL};

use crate::auth::authorize::DECLARING;
use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;
use crate::forward::leader::AtLeader;
use crate::forward::remote::Remote;

impl CatalogueLayer {
    /// Removes the messages of a partition below an offset, or with `None` all of them. Returns the
    /// offset with which the partition begins afterwards. The topic may belong to a resource.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` beyond the end; `IN_USE` if a bound queue has not looked at all of the
    /// messages. If a refusal does not say whether the call was applied, the call can be repeated.
    #[crate::boxed]
    pub async fn trim(
        &self,
        caller: &Caller,
        address: &Address,
        partition: u32,
        before: Option<Offset>,
    ) -> Result<Offset, Refusal> {
        let caller = &caller.doing("trim");
        // The right to delete a topic of clients includes its messages. Kafka Streams relies on it.
        let verbs: &[Verb] = match self.origin(address) {
            Some(Origin::Client) => &DECLARING,
            _ => &[Verb::Manage],
        };
        let caller = &self.admit_by(caller, verbs, address).await?;
        self.check_streams_level("trimming a topic")?;
        let shard = self.broker().partition_shard(address, partition).await?;
        let trimming = Trimming {
            broker: self.broker().clone(),
            address,
            partition,
            before,
        };
        self.at_leader(caller, shard, trimming).await
    }

    /// Refuses a feature of topics that the cluster's feature level does not allow yet.
    pub(crate) fn check_streams_level(&self, field: &'static str) -> Result<(), Refusal> {
        let level = STREAMS_LEVEL;
        check_level(self.broker().feature_level(), Needs { level, field })
    }
}

/// A call that this node takes to the leader by itself. `AtLeader` only repeats it when the leader
/// changes.
struct Trimming<'a> {
    broker: Broker,
    address: &'a Address,
    partition: u32,
    before: Option<Offset>,
}

impl AtLeader for Trimming<'_> {
    type Answer = Offset;

    async fn here(&mut self, broker: &Broker) -> Result<Offset, Refusal> {
        broker.trim(self.address, self.partition, self.before).await
    }

    async fn there(&mut self, _remote: Remote, _caller: &Caller) -> Result<Offset, Refusal> {
        let broker = &self.broker;
        broker.trim(self.address, self.partition, self.before).await
    }
}
