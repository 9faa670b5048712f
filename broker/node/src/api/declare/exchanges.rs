//! The changes of exchanges that clients make, and the view that exchanges route by.

use std::sync::Arc;

use futures::future::join;
use millrace_engine::catalogue::{CatalogueCommand, ExchangeCommand};
use millrace_types::{ErrorCode, Refusal};

use crate::api::Broker;
use crate::shards::core::attempts::Attempts;
use crate::view::catalogue_view::CatalogueView;

impl Broker {
    /// Changes exchanges or their bindings. Returns when no node routes without the change.
    ///
    /// # Errors
    /// The refusal of the catalogue; otherwise as `declare`.
    pub async fn change_exchanges(&self, command: ExchangeCommand) -> Result<(), Refusal> {
        let is_conditional = matches!(command, ExchangeCommand::Replace { .. });
        let exchange = Some(command);
        let mut attempts = Attempts::begin(&self.core)?;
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
        let (known, leases) = join(known, self.core.leases_left()).await;
        known?;
        self.core.outlast(leases, revision).await;
        Ok(())
    }

    /// A view with every binding that was answered before this call. Costs no RPC while this
    /// node routes steadily.
    ///
    /// # Errors
    /// The retryable `SHARD_UNAVAILABLE` if no leader of the catalogue answers in about the time of
    /// an election.
    pub async fn routing_view(&self) -> Result<Arc<CatalogueView>, Refusal> {
        self.core.routing_view().await
    }
}
