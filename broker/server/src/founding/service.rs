//! The `Membership` service, by which nodes form a cluster. It is on the peer port and the control
//! port, and callers need the token.

use millrace_node::Broker;
use millrace_proto::membership::v1 as wire;
use millrace_proto::membership::v1::membership_server::Membership;
use millrace_types::{ErrorCode, Refusal, ShardId};
use tonic::{Request, Response, Status};

use super::asking::Asking;
use super::seat::Seat;
use crate::convert::{membership as convert, nodes, restored};
use crate::restore;
use millrace_cluster::argument::invalid;
use millrace_grpc::status;

/// Implements `Membership`.
#[derive(Clone)]
pub(crate) struct MembershipService(pub(crate) Seat, pub(crate) Asking);

millrace_grpc::serve! {
    impl Membership for MembershipService {
        fn identify(wire::IdentifyRequest) -> wire::IdentifyResponse;
        fn bootstrap(wire::BootstrapRequest) -> wire::BootstrapResponse;
        fn register(wire::RegisterRequest) -> wire::RegisterResponse;
        fn recover(wire::RecoverRequest) -> wire::RecoverResponse;
        fn begin_empty(wire::RecoverRequest) -> wire::RecoverResponse;
        fn copies(wire::CopiesRequest) -> wire::CopiesResponse;
        fn restore(wire::RestoreRequest) -> wire::RestoreResponse;
        fn vouch(wire::VouchRequest) -> wire::VouchResponse;
    }
}

impl MembershipService {
    async fn identify(
        &self,
        _request: Request<wire::IdentifyRequest>,
    ) -> Result<Response<wire::IdentifyResponse>, Status> {
        let Self(seat, _) = self;
        let cluster = seat.cluster();
        let restoring = seat.restore_report(cluster.as_ref());
        let answer = convert::identity(seat.node(), seat.settings(), cluster);
        let disk = seat.disk().map(convert::disk);
        let outdated = seat.outdated().into_iter();
        let moving = seat.broker().map(|it| it.moving_shards());
        let access_digest = seat.access_digest().borrow().clone();
        Ok(Response::new(wire::IdentifyResponse {
            access_digest: access_digest.into(),
            moving_shards: moving.into_iter().flatten().map(ShardId::get).collect(),
            disk,
            outdated_shards: outdated.map(ShardId::get).collect(),
            awaits_restore: seat.awaits_restore(),
            restoring: restoring.map(convert::restoring),
            ..answer
        }))
    }

    async fn bootstrap(
        &self,
        request: Request<wire::BootstrapRequest>,
    ) -> Result<Response<wire::BootstrapResponse>, Status> {
        let record = request.into_inner().founding;
        let record = record.ok_or_else(|| status(invalid("founding", "it is missing")))?;
        let record = convert::read_founding(record).map_err(status)?;
        let recorded = self.0.found(record).await.map_err(status)?;
        Ok(Response::new(wire::BootstrapResponse {
            node_id: self.0.node().get(),
            founding: Some(convert::founding(&recorded)),
        }))
    }

    async fn register(
        &self,
        request: Request<wire::RegisterRequest>,
    ) -> Result<Response<wire::RegisterResponse>, Status> {
        let request = request.into_inner();
        let cluster_id = request.cluster_id.clone();
        let registration = convert::read_registration(request).map_err(status)?;
        let registered = self.0.register(registration, &cluster_id);
        let registered = registered.await.map_err(status)?;
        Ok(Response::new(convert::registered(registered)))
    }

    async fn recover(
        &self,
        request: Request<wire::RecoverRequest>,
    ) -> Result<Response<wire::RecoverResponse>, Status> {
        let Self(seat, asking) = self;
        let request = request.into_inner();
        let node = nodes::node_id("node_id", &request.node_id).map_err(status)?;
        let shards: Vec<ShardId> = request.shards.into_iter().map(ShardId::new).collect();
        let recovered = restore::recover(seat, asking, node, &shards).await;
        let recovered = recovered.map_err(status)?;
        Ok(Response::new(restored::recovered(recovered)))
    }

    async fn begin_empty(
        &self,
        request: Request<wire::RecoverRequest>,
    ) -> Result<Response<wire::RecoverResponse>, Status> {
        begin_empty(&restore::running(&self.0).map_err(status)?, request).await
    }

    async fn copies(
        &self,
        _request: Request<wire::CopiesRequest>,
    ) -> Result<Response<wire::CopiesResponse>, Status> {
        let Self(seat, _) = self;
        let copies = match seat.broker() {
            Some(broker) => restore::copies(seat.node(), &broker).await,
            None => {
                let text = format!("node {} does not run yet", seat.node());
                return Err(status(Refusal::new(ErrorCode::ShardUnavailable, text)));
            }
        };
        let cluster_id = seat.cluster().map(|cluster| cluster.id).unwrap_or_default();
        let answer = restored::copies(seat.node(), cluster_id, copies);
        Ok(Response::new(answer))
    }

    async fn restore(
        &self,
        request: Request<wire::RestoreRequest>,
    ) -> Result<Response<wire::RestoreResponse>, Status> {
        let Self(seat, asking) = self;
        let wanted = restored::read_restore(&request.into_inner()).map_err(status)?;
        let choices = restore::restore(seat, asking, &wanted).await;
        Ok(Response::new(restored::restored(choices.map_err(status)?)))
    }

    async fn vouch(
        &self,
        request: Request<wire::VouchRequest>,
    ) -> Result<Response<wire::VouchResponse>, Status> {
        let request = request.into_inner();
        let cluster_id = request.cluster_id.clone();
        let (node, claim) = convert::read_claim(request).map_err(status)?;
        let verdict = self.0.vouch((node, &cluster_id), claim).await;
        let verdict = verdict.map_err(status)?;
        Ok(Response::new(convert::verdict(self.0.node(), verdict)))
    }
}

/// Answers `BeginEmpty`, with or without peers.
pub(super) async fn begin_empty(
    broker: &Broker,
    request: Request<wire::RecoverRequest>,
) -> Result<Response<wire::RecoverResponse>, Status> {
    let request = request.into_inner();
    let node = nodes::node_id("node_id", &request.node_id).map_err(status)?;
    let shards: Vec<ShardId> = request.shards.into_iter().map(ShardId::new).collect();
    if shards.is_empty() {
        let text = "shards: name at least one; nothing was changed";
        return Err(status(Refusal::new(ErrorCode::InvalidArgument, text)));
    }
    restore::check_addressed(broker, node).map_err(status)?;
    let emptied = broker.begin_empty(&shards).await.map_err(status)?;
    Ok(Response::new(restored::recovered(Some(emptied))))
}
