//! Gives a queue in memory an entry in the catalogue. Any node asks for that before it says that a
//! queue with such a name does not exist, so every call that knows nothing of these queues works.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use millrace_node::Wanted;
use millrace_proto::v1;
use millrace_types::{Address, Applied, ErrorCode, Refusal};
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::home_of;
use super::queue::MemoryQueue;
use super::state::{MemoryState, Phase};
use crate::base::caller::Caller;
use crate::base::retry::{Obstacle, RetryPolicy};
use crate::base::tasks::{Kind, draining};
use crate::base::{argument, failed};
use crate::catalogue::CatalogueLayer;
use crate::catalogue::owner::in_use;
use crate::forward::operation::Operation;

/// How long a call waits for the catalogue. The listing goes on without it.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Consumers have to learn whether the catalogue has the queue, however long that takes.
const UNTIL_KNOWN: RetryPolicy = RetryPolicy::PATIENT.within(Duration::MAX);

impl CatalogueLayer {
    pub(super) fn list_unknown_queues(&self) {
        let cluster = Arc::downgrade(&self.0);
        self.broker().list_unknown_queues(move |address| {
            home_of(address)?;
            let (cluster, address) = (Self(cluster.upgrade()?), address.clone());
            Some(async move { cluster.list_memory_queue(&address).await }.boxed())
        });
    }

    /// Lists a queue if some node has it in memory. Returns true if it is listed now.
    ///
    /// # Errors
    /// As [`Self::declare`].
    pub(crate) async fn list_memory_queue(&self, address: &Address) -> Result<bool, Refusal> {
        let Some(node) = home_of(address) else {
            return Ok(false);
        };
        let asked = self.ask_home::<ListMemoryQueue>(node, address.to_string());
        let reply = Box::pin(asked).await?.unwrap_or_default();
        let error = reply.error.map(failed::refusal);
        error.map_or(Ok(reply.is_listed), Err)
    }

    /// Lists the queues of this node whose settings are no longer those of their policies.
    pub(crate) async fn list_governed_queues(&self) {
        let all = Vec::from_iter(
            self.memory_queues()
                .table
                .indexes()
                .by_address
                .values()
                .cloned(),
        );
        for queue in all {
            let governed = self.govern(queue.declared.clone());
            if governed.is_ok_and(|it| it.spec != queue.declared.spec)
                && let Err(refusal) = self.list_here(Arc::clone(&queue)).await
            {
                let (queue, why) = (queue.address(), &refusal.message);
                tracing::warn!(%queue, %why, "a policy has not reached a reply queue");
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    async fn list_here(&self, queue: Arc<MemoryQueue>) -> Result<(), Refusal> {
        let turn = Arc::clone(&queue.listing).lock_owned().await;
        if matches!(queue.state().phase, Phase::Listed | Phase::Deleted) {
            return Ok(());
        }
        // Once the catalogue may have the queue, its consumers have to learn of that.
        let (cluster, (answer, listed)) = (self.clone(), oneshot::channel());
        let list = async move {
            let result = cluster.enter_catalogue(&queue).await;
            let is_listed = result.is_ok() || cluster.is_in_catalogue(queue.address());
            let end = |state: &mut MemoryState| {
                state.phase = match (state.phase, is_listed) {
                    (Phase::Deleted, _) => Phase::Deleted,
                    (_, true) => Phase::Listed,
                    (_, false) => Phase::Open,
                };
                state.phase
            };
            if queue.change(end) == Phase::Deleted {
                cluster.delete_owned(queue.owner, queue.address()).await;
            }
            drop(turn);
            // The caller may have given up.
            answer.send(result).ok();
            Ok::<(), Infallible>(())
        };
        self.tasks().spawn(Kind::Stream, "listing of a queue", list);
        listed.await.unwrap_or_else(|_| Err(draining()))
    }

    /// Declares the ordinary queue, and repeats that until the outcome is known.
    async fn enter_catalogue(&self, queue: &MemoryQueue) -> Result<(), Refusal> {
        let (address, own) = (queue.address().clone(), queue.declared.wire.clone());
        let namespace = queue.address().namespace();
        let quotas = BTreeMap::from([(namespace.to_owned(), self.quota(namespace)?)]);
        let compare = move |existing: &Bytes| match *existing == own {
            true => Ok(()),
            false => Err(in_use(&address, "exists with other settings")),
        };
        let wanted = [Wanted {
            object: self.govern(queue.declared.clone())?,
            compare: Arc::new(compare),
        }];
        self.claim_for(queue.owner, queue.address());
        let mut retry = self.retries(UNTIL_KNOWN);
        loop {
            let Err(refusal) = self.broker().declare(&wanted, &quotas).await else {
                return Ok(());
            };
            let is_open = refusal.applied != Applied::No || Obstacle::of(&refusal).is_some();
            let is_deleted = queue.state().phase == Phase::Deleted;
            if !is_open || is_deleted || !retry.pause().await {
                return Err(refusal);
            }
        }
    }
}

/// Lists the queue with an address, at the node that its name contains.
pub(crate) struct ListMemoryQueue;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListingReply {
    #[prost(bool, tag = "1")]
    is_listed: bool,
    /// A part of the reply, because a failed call means that the node is silent.
    #[prost(message, optional, tag = "2")]
    error: Option<v1::Error>,
}

impl Operation for ListMemoryQueue {
    const NAME: &'static str = "ListMemoryQueue";
    // A queue that is listed twice is listed once.
    const IS_READ_ONLY: bool = true;
    type Layer = CatalogueLayer;
    type Request = String;
    type Reply = ListingReply;

    async fn run(
        cluster: &CatalogueLayer,
        _: &Caller,
        address: String,
    ) -> Result<ListingReply, Refusal> {
        let address = argument::address(&address)?;
        let result = match cluster.memory_queues().table.find(&address) {
            Some(queue) => timeout(WAIT_MAX, cluster.list_here(queue)).await,
            None => Ok(Ok(())),
        };
        let result = result.unwrap_or_else(|_| {
            let text = format!("the cluster metadata has not taken {address} within {WAIT_MAX:?}");
            Err(Refusal::new(ErrorCode::ShardUnavailable, text))
        });
        Ok(ListingReply {
            is_listed: cluster.is_in_catalogue(&address),
            error: result.err().map(failed::error),
        })
    }
}
