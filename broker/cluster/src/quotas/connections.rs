//! Counts the connections of clients for the namespaces of their ServiceAccounts, and knows
//! which of them have proven an identity.

use std::fmt;
use std::net::SocketAddr;

use millrace_access::Principal;
use millrace_types::Refusal;

use super::book::QuotaBook;
use super::{Quotas, patience};
use crate::caller::Caller;
use crate::cluster::Cluster;

/// An open connection of a client. It counts until it is dropped.
pub struct OpenConnection {
    quotas: Quotas,
    client: SocketAddr,
}

impl fmt::Debug for OpenConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenConnection")
            .field("client", &self.client)
            .finish_non_exhaustive()
    }
}

impl OpenConnection {
    /// Whether a call on the connection has proven an identity.
    #[must_use]
    pub fn is_identified(&self) -> bool {
        self.quotas.book().is_identified(self.client)
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.quotas.book().close(self.client);
    }
}

impl Cluster {
    /// Counts the connection of a client. It belongs to no namespace before the client has proven
    /// its identity.
    #[must_use]
    pub fn opened(&self, client: SocketAddr) -> OpenConnection {
        let quotas = self.quotas().clone();
        quotas.book().open(client);
        OpenConnection { quotas, client }
    }

    /// Notes that the connection of a caller is not that of a stranger.
    pub(crate) fn identified(&self, caller: &Caller) {
        if let Some(client) = caller.source().address
            && !caller.is_of_node()
        {
            self.quotas().book().identify(client);
        }
    }

    /// Counts the connection of a caller for the namespace of its ServiceAccount.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED` if the namespace has too many.
    pub(crate) async fn enter(
        &self,
        caller: &Caller,
        principal: &Principal,
    ) -> Result<(), Refusal> {
        let quotas = self.quotas();
        if !quotas.are_enforced() || caller.is_of_node() {
            return Ok(());
        }
        let (Some(client), Some(namespace)) = (caller.source().address, principal.namespace())
        else {
            return Ok(());
        };
        let enter = |book: &mut QuotaBook, known| book.enter(client, namespace, known);
        quotas.decide(patience(caller), enter).await
    }
}
