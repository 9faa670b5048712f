//! Counts the connections of clients for the namespaces of their users.

use millrace_access::Principal;
use millrace_types::Refusal;

use super::book::QuotaBook;
use super::patience;
use crate::auth::AuthLayer;
use crate::base::caller::Caller;

impl AuthLayer {
    /// Counts a new connection, for no namespace yet.
    pub(crate) fn count_connection(&self, id: u64) {
        self.quotas().book().open(id);
    }

    pub(crate) fn forget_connection(&self, id: u64) {
        self.quotas().book().close(id);
    }

    /// Counts the connection of a caller for the namespace of its user.
    ///
    /// # Errors
    /// `QUOTA_EXCEEDED` if the namespace has too many.
    pub(crate) async fn enter(
        &self,
        caller: &Caller,
        principal: &Principal,
    ) -> Result<(), Refusal> {
        let quotas = self.quotas();
        if !quotas.are_enforced() {
            return Ok(());
        }
        let (Some(id), Some(namespace)) = (caller.connection, principal.namespace()) else {
            return Ok(());
        };
        let enter = |book: &mut QuotaBook, known| book.enter(id, namespace, known);
        quotas.decide(patience(caller), enter).await
    }
}
