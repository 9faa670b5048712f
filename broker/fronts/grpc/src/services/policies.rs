//! The `Policies` service for clients.

use millrace_proto::v1;
use millrace_proto::v1::policies_server::Policies;
use tonic::{Request, Response, Status};

use super::serve::serve;
use super::{Front, caller};
use crate::status::status;

#[derive(Clone, Debug)]
pub(super) struct PoliciesService(pub(super) Front);

serve! {
    impl Policies for PoliciesService {
        fn list(v1::ListPoliciesRequest) -> v1::ListPoliciesResponse;
        fn put(v1::PutPolicyRequest) -> v1::PolicyOutcome;
        fn delete(v1::DeletePolicyRequest) -> v1::PolicyOutcome;
    }
}

impl PoliciesService {
    async fn list(
        &self,
        request: Request<v1::ListPoliciesRequest>,
    ) -> Result<Response<v1::ListPoliciesResponse>, Status> {
        let (caller, namespace) = (caller(&request), request.into_inner().namespace);
        let policies = self
            .0
            .cluster
            .policies(Some(caller), &namespace)
            .await
            .map_err(status)?;
        Ok(Response::new(v1::ListPoliciesResponse { policies }))
    }

    async fn put(
        &self,
        request: Request<v1::PutPolicyRequest>,
    ) -> Result<Response<v1::PolicyOutcome>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let outcome = self.0.cluster.put_policy(&caller, request.into_inner());
        outcome.await.map(Response::new).map_err(status)
    }

    async fn delete(
        &self,
        request: Request<v1::DeletePolicyRequest>,
    ) -> Result<Response<v1::PolicyOutcome>, Status> {
        self.0.admit()?;
        let caller = caller(&request);
        let outcome = self.0.cluster.delete_policy(&caller, request.into_inner());
        outcome.await.map(Response::new).map_err(status)
    }
}
