//! Lists, sets and deletes queue policies. They need feature level 5.

use std::time::Duration;

use millrace_proto::v1::{
    DeletePolicyRequest, ListPoliciesRequest, PolicyOutcome, PutPolicyRequest, QueuePolicy,
};

use crate::admin::Admin;
use crate::error::Error;
use crate::routing::Route;

impl Admin {
    /// The policies of a namespace, or of all if it is empty, as far as this client may know them.
    ///
    /// # Errors
    /// When no server can be reached, or the server refuses the call.
    pub async fn policies(&self, namespace: &str) -> Result<Vec<QueuePolicy>, Error> {
        let ask = |route: Route| {
            let namespace = namespace.to_owned();
            let request = self.request(ListPoliciesRequest { namespace });
            async move { route.policies().list(request).await }
        };
        Ok(self.client.call(None, Duration::ZERO, ask).await?.policies)
    }

    /// Creates or replaces a policy, or says in a dry run what that would do.
    ///
    /// # Errors
    /// As [`Admin::policies`]; `NOT_ALLOWED` if the policy belongs to a resource or file.
    pub async fn put_policy(&self, request: PutPolicyRequest) -> Result<PolicyOutcome, Error> {
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.policies().put(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }

    /// Deletes a policy, or says in a dry run what that would do.
    ///
    /// # Errors
    /// As [`Admin::put_policy`].
    pub async fn delete_policy(
        &self,
        request: DeletePolicyRequest,
    ) -> Result<PolicyOutcome, Error> {
        let ask = |route: Route| {
            let request = self.request(request.clone());
            async move { route.policies().delete(request).await }
        };
        self.client.call(None, Duration::ZERO, ask).await
    }
}
