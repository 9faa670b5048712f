//! Looks up queues and topics by address. Before this node refuses an unknown address, it asks the
//! leader of the catalogue whether a newer revision has it.

use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use millrace_types::{Address, ErrorCode, Refusal};

use super::Broker;
use crate::base::refusals::not_yet;
use crate::view::catalogue_view::CatalogueView;

/// Resolves to true if the catalogue has the queue afterwards.
type Listing = BoxFuture<'static, Result<bool, Refusal>>;

impl Broker {
    /// Makes sure that this node knows the declaration of a queue or topic. Costs nothing if it is
    /// known already.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`, `NO_SUCH_TOPIC` if the address was not declared when the call began; the
    /// retryable `NOT_LEADER`, `SHARD_UNAVAILABLE`, `OVERLOADED` if no leader of the catalogue
    /// answers in about the time of an election.
    pub async fn find(&self, address: &Address) -> Result<(), Refusal> {
        self.seek(address, |view| view.require(address).map(drop))
            .await
    }

    /// Like `find`, for a partition of a topic.
    ///
    /// # Errors
    /// As `find`; `NO_SUCH_PARTITION`, `WRONG_KIND`.
    pub async fn find_partition(&self, address: &Address, partition: u32) -> Result<(), Refusal> {
        let place = |view: &CatalogueView| view.require_partition(address, partition).map(drop);
        self.seek(address, place).await
    }

    /// Looks the address up in this node's view. If it is missing there, fetches the current
    /// catalogue and tries once more.
    async fn seek(
        &self,
        address: &Address,
        look: impl Fn(&CatalogueView) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let found = look(&self.core.catalogue.view.borrow());
        match found {
            Err(refusal) if is_doubtful(&refusal) => {}
            found => return found,
        }
        let is_listed = self.core.list_unknown(address).await?;
        if is_listed && look(&self.core.catalogue.view.borrow()).is_ok() {
            return Ok(());
        }
        let view = self.core.current_view().await?;
        look(&view).map_err(|refusal| self.unless_expected(refusal))
    }

    /// Announces that a topology file is about to be applied. Until `topology_came`, unknown
    /// addresses are refused with the advice to try again.
    pub fn expect_topology(&self) {
        let expects = &self.core.catalogue.expects_topology;
        expects.store(true, Ordering::Relaxed);
    }

    /// Ends the effect of `expect_topology`: the topology file is applied, or never will be.
    pub fn topology_came(&self) {
        let expects = &self.core.catalogue.expects_topology;
        expects.store(false, Ordering::Relaxed);
    }

    /// Sets the function that is called for an address which is not in this node's view. It returns
    /// `None` if no queue in memory can have that address. Only the first call has an effect.
    pub fn list_unknown_queues(
        &self,
        list: impl Fn(&Address) -> Option<Listing> + Send + Sync + 'static,
    ) {
        self.core.catalogue.lister.get_or_init(|| Box::new(list));
    }

    fn unless_expected(&self, refusal: Refusal) -> Refusal {
        if !is_doubtful(&refusal) || !self.core.catalogue.expects_topology.load(Ordering::Relaxed) {
            return refusal;
        }
        let text = format!(
            "{}, and this node's topology file is not applied yet",
            refusal.message
        );
        not_yet(text)
    }
}

/// Whether the refusal may only mean that this node's view of the catalogue is outdated.
fn is_doubtful(refusal: &Refusal) -> bool {
    let codes = [
        ErrorCode::NoSuchQueue,
        ErrorCode::NoSuchTopic,
        ErrorCode::NoSuchPartition,
        // This node has no catalogue yet.
        ErrorCode::NotLeader,
    ];
    codes.contains(&refusal.code)
}
