//! The `Membership` service of a node that is the only one of its cluster. It supports only
//! restores and emptying a shard, because all other calls need several nodes.

use millrace_grpc::status;
use millrace_node::Broker;
use millrace_proto::membership::v1 as wire;
use millrace_proto::membership::v1::membership_server::Membership;
use tonic::{Request, Response, Status};

use crate::convert::restored;
use crate::restore;

/// Implements `Membership`.
#[derive(Clone)]
pub(crate) struct AloneService(pub(crate) Broker);

fn alone<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("this node has no others"))
}

millrace_grpc::serve! {
    impl Membership for AloneService {
        fn identify(wire::IdentifyRequest) -> wire::IdentifyResponse;
        fn bootstrap(wire::BootstrapRequest) -> wire::BootstrapResponse;
        fn register(wire::RegisterRequest) -> wire::RegisterResponse;
        fn vouch(wire::VouchRequest) -> wire::VouchResponse;
        fn recover(wire::RecoverRequest) -> wire::RecoverResponse;
        fn begin_empty(wire::RecoverRequest) -> wire::RecoverResponse;
        fn copies(wire::CopiesRequest) -> wire::CopiesResponse;
        fn restore(wire::RestoreRequest) -> wire::RestoreResponse;
    }
}

impl AloneService {
    async fn identify(
        &self,
        _request: Request<wire::IdentifyRequest>,
    ) -> Result<Response<wire::IdentifyResponse>, Status> {
        alone()
    }

    async fn bootstrap(
        &self,
        _request: Request<wire::BootstrapRequest>,
    ) -> Result<Response<wire::BootstrapResponse>, Status> {
        alone()
    }

    async fn register(
        &self,
        _request: Request<wire::RegisterRequest>,
    ) -> Result<Response<wire::RegisterResponse>, Status> {
        alone()
    }

    async fn vouch(
        &self,
        _request: Request<wire::VouchRequest>,
    ) -> Result<Response<wire::VouchResponse>, Status> {
        alone()
    }

    async fn recover(
        &self,
        _request: Request<wire::RecoverRequest>,
    ) -> Result<Response<wire::RecoverResponse>, Status> {
        alone()
    }

    async fn begin_empty(
        &self,
        request: Request<wire::RecoverRequest>,
    ) -> Result<Response<wire::RecoverResponse>, Status> {
        super::service::begin_empty(&self.0, request).await
    }

    async fn copies(
        &self,
        _request: Request<wire::CopiesRequest>,
    ) -> Result<Response<wire::CopiesResponse>, Status> {
        alone()
    }

    async fn restore(
        &self,
        request: Request<wire::RestoreRequest>,
    ) -> Result<Response<wire::RestoreResponse>, Status> {
        let Self(broker) = self;
        let is_dry_run = request.into_inner().dry_run;
        let choices = restore::restore_alone(broker, is_dry_run).await;
        Ok(Response::new(restored::restored(choices.map_err(status)?)))
    }
}
