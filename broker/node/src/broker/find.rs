//! Looks up queues and topics by address. Before this node refuses an unknown address, it asks the
//! leader of the catalogue whether a newer revision has it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use millrace_types::{Address, ErrorCode, Refusal, ShardId};

use super::Broker;
use crate::catalogue::view::CatalogueView;
use crate::node::options::{NAMES_SOUGHT_MAX, READ_WAIT_MAX, RETRY_AFTER_MS};
use crate::node::{Node, not_leader};
use crate::peers::calls;
use crate::peers::leaders::Led;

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
        let found = look(&self.node.catalogue.view.borrow());
        match found {
            Err(refusal) if is_doubtful(&refusal) => {}
            found => return found,
        }
        let is_listed = self.node.list_unknown(address).await?;
        if is_listed && look(&self.node.catalogue.view.borrow()).is_ok() {
            return Ok(());
        }
        let view = self.node.current_view().await?;
        look(&view).map_err(|refusal| self.node.unless_expected(refusal))
    }

    /// Announces that a topology file is about to be applied. Until `topology_came`, unknown
    /// addresses are refused with the advice to try again.
    pub fn expect_topology(&self) {
        self.node
            .catalogue
            .expects_topology
            .store(true, Ordering::Relaxed);
    }

    /// Ends the effect of `expect_topology`: the topology file is applied, or never will be.
    pub fn topology_came(&self) {
        self.node
            .catalogue
            .expects_topology
            .store(false, Ordering::Relaxed);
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

impl Node {
    fn unless_expected(&self, refusal: Refusal) -> Refusal {
        if !is_doubtful(&refusal) || !self.catalogue.expects_topology.load(Ordering::Relaxed) {
            return refusal;
        }
        let text = format!(
            "{}, and this node's topology file is not applied yet",
            refusal.message
        );
        Refusal::new(ErrorCode::ShardUnavailable, text).retry_after_millis(RETRY_AFTER_MS)
    }

    /// This node's view of the catalogue, as soon as it has one. After about the time of an
    /// election, returns the view without a catalogue, which says why there is none.
    pub(super) async fn first_view(&self) -> Arc<CatalogueView> {
        let mut views = self.catalogue.view.subscribe();
        let is_known = |view: &Arc<CatalogueView>| {
            let refusal = view.topology().err();
            refusal.is_none_or(|refusal| refusal.code != ErrorCode::NotLeader)
        };
        let known = async { views.wait_for(is_known).await.map(|view| view.clone()).ok() };
        let known = self.host.within(READ_WAIT_MAX, known).await.flatten();
        known.unwrap_or_else(|| self.catalogue.view.borrow().clone())
    }

    /// The catalogue with everything that was declared before this call.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE`, `OVERLOADED`: the current catalogue is not available now.
    pub(crate) async fn current_view(&self) -> Result<Arc<CatalogueView>, Refusal> {
        let Ok(_seat) = self.clients.seekers.try_acquire() else {
            let text = format!("{NAMES_SOUGHT_MAX} calls look for unknown names already");
            return Err(Refusal::new(ErrorCode::Overloaded, text)
                .with("limit", NAMES_SOUGHT_MAX.to_string())
                .retry_after_millis(RETRY_AFTER_MS));
        };
        let seek = async {
            let revision = self.current_revision().await?;
            let mut views = self.catalogue.view.subscribe();
            let has_come = |view: &Arc<CatalogueView>| {
                view.topology().is_ok_and(|it| it.revision() >= revision)
            };
            let come = views.wait_for(has_come).await.map(|view| view.clone());
            // The sender lives as long as the node.
            come.map_err(|_| calls::unsure(ShardId::METADATA, READ_WAIT_MAX))
        };
        let view = self.host.within(READ_WAIT_MAX, seek).await;
        view.unwrap_or_else(|| Err(calls::unsure(ShardId::METADATA, READ_WAIT_MAX)))
    }

    /// The current revision of the topology. Retries until a leader of the catalogue answers.
    async fn current_revision(&self) -> Result<u64, Refusal> {
        loop {
            let mut leaders = self.peers.leaders.watch();
            let asked = match self.led(ShardId::METADATA) {
                Led::Here => self.revision_here().await,
                Led::There(node) => self.revision_of(node).await,
                Led::Nobody => Err(not_leader(ShardId::METADATA, None)),
            };
            match asked {
                Err(refusal) if refusal.code == ErrorCode::NotLeader => {}
                asked => return asked,
            }
            let pause = Duration::from_millis(RETRY_AFTER_MS);
            tokio::select! {
                biased;
                // Without a replica, each failed question changes the guess of the leader.
                Ok(()) = leaders.changed(), if self.hosts(ShardId::METADATA) => {}
                () = self.host.sleep(pause) => {}
            }
        }
    }
}
