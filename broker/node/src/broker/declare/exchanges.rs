//! The changes of exchanges that clients make, and the view that exchanges route by.

use std::sync::Arc;

use futures::future::join;
use millrace_engine::catalogue::{CatalogueCommand, ExchangeCommand, ListenerChange};
use millrace_types::{ErrorCode, Refusal};

use super::{APPLY_WAIT_MAX, Attempts, Broker, CatalogueView};
use crate::node::{Node, unanswered};

impl Broker {
    /// Changes exchanges or their bindings. Returns when no node routes without the change.
    ///
    /// # Errors
    /// The refusal of the catalogue; otherwise as `declare`.
    pub async fn change_exchanges(&self, command: ExchangeCommand) -> Result<(), Refusal> {
        let is_conditional = matches!(command, ExchangeCommand::Replace { .. });
        let exchange = Some(command);
        let mut attempts = Attempts::begin(&self.node)?;
        let command = CatalogueCommand::Exchange { exchange };
        let revision = if is_conditional {
            // The same command would conflict again, so the caller has to read the bindings anew.
            let text = "the bindings may have changed since they were read";
            let outdated = || Refusal::new(ErrorCode::RevisionConflict, text);
            attempts.order(command).await?.ok_or_else(outdated)?
        } else {
            attempts.order_surely(command).await?
        };
        self.routed_everywhere(revision).await
    }

    /// Returns when no node routes by a view that is older than a revision.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` if this node does not get the revision.
    pub async fn routed_everywhere(&self, revision: u64) -> Result<(), Refusal> {
        let known = self.known_everywhere(revision, Vec::new());
        let (known, leases) = join(known, self.node.leases_left()).await;
        known?;
        self.node.outlast(leases, revision).await;
        Ok(())
    }

    /// A view with every binding that was answered before this call. Costs no question while this
    /// node routes steadily.
    ///
    /// # Errors
    /// The retryable `SHARD_UNAVAILABLE` if no leader of the catalogue answers in about the time of
    /// an election.
    pub async fn routing_view(&self) -> Result<Arc<CatalogueView>, Refusal> {
        self.node.routing_view().await
    }
}

impl Node {
    /// Changes the listeners of exchanges. Returns the revision when this node's view has it.
    pub(crate) async fn change_listeners(&self, change: ListenerChange) -> Result<u64, Refusal> {
        let exchange = Some(ExchangeCommand::Listen(change));
        let command = CatalogueCommand::Exchange { exchange };
        let revision = Attempts::new(self).order_surely(command).await?;
        let mut views = self.catalogue.view.subscribe();
        // The node owns the sender, so the channel is open.
        let known = views.wait_for(|view| view.revision() >= revision);
        let known = self.host.within(APPLY_WAIT_MAX, known).await;
        known.map(|_| revision).ok_or_else(unanswered)
    }

    /// Like `change_listeners`, and returns when no node routes without the change.
    pub(crate) async fn add_listener(&self, change: ListenerChange) -> Result<(), Refusal> {
        let revision = self.change_listeners(change).await?;
        self.outlast(self.leases_left().await, revision).await;
        Ok(())
    }
}
