//! Shows and ends the hold of a restored cluster.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use millrace_engine::{CatalogueCommand, Restored};
use millrace_types::Refusal;

use super::Broker;
use crate::catalogue::view::CatalogueView;
use crate::node::Node;

/// How long `resume_all` waits for the data shards. One without a leader follows when it has one.
const RESUMED_WITHIN: Duration = Duration::from_secs(5);

impl Broker {
    /// True while the cluster delivers nothing, and removes nothing because of time, as far as this
    /// node knows. False on a node without a catalogue.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.node.catalogue.view.borrow().is_held()
    }

    /// The backup from which the cluster began, if it did.
    #[must_use]
    pub fn restored_from(&self) -> Option<Restored> {
        self.node.catalogue.view.borrow().restored_from().cloned()
    }

    /// Returns as soon as `is_held` is false. Cancel-safe.
    pub async fn hold_ended(&self) {
        self.node.hold_ended().await;
    }

    /// Ends the hold, from any node. Returns false if the cluster was not held. Pauses of single
    /// queues stay.
    ///
    /// # Errors
    /// A retryable refusal while the catalogue has no leader; the call can be repeated.
    pub async fn resume_all(&self) -> Result<bool, Refusal> {
        let node = &self.node;
        node.check_serving()?;
        if !node.current_view().await?.is_held() {
            return Ok(false);
        }
        let ordered = node.awaiting_leader(|| node.order_catalogue(CatalogueCommand::Resume));
        let revision = node.in_time(Duration::ZERO, ordered).await?;
        tracing::info!("the hold of the restored cluster has ended");
        let mut views = self.catalogue();
        let is_applied = |view: &Arc<CatalogueView>| view.applied_revision() >= revision;
        let applied = async { views.wait_for(is_applied).await.is_ok() };
        tokio::select! {
            biased;
            _ = join(applied, node.await_others(revision)) => {}
            () = node.host.sleep(RESUMED_WITHIN) => {
                tracing::warn!(revision, "not every shard has ended its hold yet");
            }
        }
        Ok(true)
    }
}

impl Node {
    pub(crate) fn hold_ended(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        let mut views = self.catalogue.view.subscribe();
        // A node that has lost its catalogue cannot tell.
        let has_ended = |view: &Arc<CatalogueView>| view.topology().is_ok_and(|it| !it.is_held());
        let is_held = views.borrow().is_held();
        async move {
            // The node owns the sender, so the channel is open.
            while is_held && !has_ended(&views.borrow_and_update()) {
                if views.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}
