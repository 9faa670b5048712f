//! Lists and describes queues and topics. Changes nothing.

use futures::future::join_all;
use millrace_access::{Mode, Verb};
use millrace_node::{Broker, Description, List, Listed};
use millrace_proto::v1;
use millrace_types::{Address, Refusal};

use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::leader::AtLeader;
use crate::read::READING;
use crate::remote::Remote;
use crate::wire;

/// Number of objects for which a list checks the caller's right at the same time.
const CHECKED_AT_ONCE: usize = 256;

impl Cluster {
    /// Returns a page of the queues and topics that are declared or kept, as far as the caller may
    /// browse them. The next page begins after one of these, so its token names nothing hidden.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; `SHARD_UNAVAILABLE` if the catalogue cannot be read.
    pub async fn list(&self, caller: &Caller, mut list: List) -> Result<Listed, Refusal> {
        let caller = &self.admit_known(caller).await?;
        if self.access().mode() != Mode::Enforce {
            return self.broker().list(list).await;
        }
        let mut visible = Vec::new();
        loop {
            let addresses = self.broker().addresses(&list, CHECKED_AT_ONCE)?;
            let is_last = addresses.len() < CHECKED_AT_ONCE;
            list.after = addresses.last().cloned();
            let seen = join_all(addresses.iter().map(|one| self.may_see(caller, one))).await;
            let checked = addresses.into_iter().zip(seen);
            visible.extend(checked.filter_map(|(address, is_seen)| is_seen.then_some(address)));
            if is_last || visible.len() > list.objects_max {
                return Ok(self.broker().page(visible, list.objects_max).await);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Describes one queue or topic in full. The leader of a queue describes it, because only the
    /// leader knows the consumers. A topic is described from the state of this node.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC`, `SHARD_UNAVAILABLE`, `NOT_LEADER`.
    pub async fn describe(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<Description, Refusal> {
        let rights = if address.is_queue() {
            &[Verb::Browse]
        } else {
            &READING[..]
        };
        let caller = &self.admit_by(caller, rights, address).await?;
        if !address.is_queue() {
            let mut described = self.broker().describe(address).await?;
            if described.wire.is_empty() {
                described.wire = crate::exchanges::builtin_wire(address);
            }
            return Ok(described);
        }
        self.describe_queue(caller, address).await
    }

    /// Describes a queue for a caller that was admitted.
    pub(crate) async fn describe_queue(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<Description, Refusal> {
        let shard = self.queue_shard(caller, address).await?;
        self.at_leader(caller, shard, Describe(address)).await
    }
}

struct Describe<'a>(&'a Address);

impl AtLeader for Describe<'_> {
    type Answer = Description;

    async fn here(&mut self, broker: &Broker) -> Result<Description, Refusal> {
        broker.describe(self.0).await
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<Description, Refusal> {
        let request = v1::DescribeRequest {
            address: self.0.to_string(),
        };
        let mut admin = remote.admin();
        let call = admin.describe(remote.request(caller, request));
        wire::description(self.0, remote.look(call).await?)
    }
}
