//! The `Cluster` service: the id of the cluster, its topology and its nodes. The operator calls it
//! on the control port, with the token.

use millrace_cluster::{Stop, draining, topology};
use millrace_grpc::status;
use millrace_node::{Broker, Metadata, Problem};
use millrace_proto::v1;
use millrace_proto::v1::cluster_server::Cluster;
use millrace_types::{NodeId, Refusal};
use tonic::{Request, Response, Status};

use crate::convert::{metadata, nodes};

/// Implements `Cluster`.
#[derive(Clone, Debug)]
pub(crate) struct ClusterService {
    pub(crate) broker: Broker,
    pub(crate) stop: Stop,
}

impl ClusterService {
    /// Tells the operator which objects take no publishes here because of a link.
    fn add_link_roles(&self, metadata: &mut Metadata) {
        let view = self.broker.catalogue().borrow().clone();
        let Ok(topology) = view.topology() else {
            return;
        };
        for object in &mut metadata.objects {
            let Some(role) = topology.role(&object.address) else {
                continue;
            };
            let (reason, what) = match (role.mirror(), &role.demoted) {
                (Some(source), _) => ("Standby", format!("copy of {}", source.cluster)),
                (None, Some(demoted)) => ("HandedOver", format!("handed over to {}", demoted.to)),
                (None, None) => continue,
            };
            let (reason, message) = (reason.to_owned(), format!("{what}; read-only here"));
            object.problems.push(Problem { reason, message });
        }
    }
}

millrace_grpc::serve! {
    impl Cluster for ClusterService {
        fn metadata(v1::MetadataRequest) -> v1::MetadataResponse;
        fn apply_topology(v1::ApplyTopologyRequest) -> v1::ApplyTopologyResponse;
        fn nodes(v1::NodesRequest) -> v1::NodesResponse;
        fn shards(v1::ShardsRequest) -> v1::ShardsResponse;
        fn can_stop(v1::NodeRequest) -> v1::BlockersResponse;
        fn caught_up(v1::NodeRequest) -> v1::BlockersResponse;
        fn drain_node(v1::NodeRequest) -> v1::OrderedResponse;
        fn undrain_node(v1::NodeRequest) -> v1::OrderedResponse;
        fn cordon_node(v1::NodeRequest) -> v1::OrderedResponse;
        fn uncordon_node(v1::NodeRequest) -> v1::OrderedResponse;
        fn forget_node(v1::NodeRequest) -> v1::OrderedResponse;
        fn transfer_leader(v1::TransferLeaderRequest) -> v1::OrderedResponse;
        fn move_replica(v1::MoveReplicaRequest) -> v1::OrderedResponse;
        fn set_replication(v1::SetReplicationRequest) -> v1::OrderedResponse;
        fn set_shards(v1::SetShardsRequest) -> v1::OrderedResponse;
    }
}

impl ClusterService {
    async fn metadata(
        &self,
        request: Request<v1::MetadataRequest>,
    ) -> Result<Response<v1::MetadataResponse>, Status> {
        let page = metadata::Page::try_from(request.into_inner()).map_err(status)?;
        let mut metadata = self.broker.metadata().await.map_err(status)?;
        self.add_link_roles(&mut metadata);
        Ok(Response::new(page.of(metadata)))
    }

    async fn apply_topology(
        &self,
        request: Request<v1::ApplyTopologyRequest>,
    ) -> Result<Response<v1::ApplyTopologyResponse>, Status> {
        if self.stop.is_draining() {
            return Err(status(draining()));
        }
        let delta = topology::delta(request.into_inner()).map_err(status)?;
        let declared: Vec<_> = delta.upserts.iter().map(|it| it.address.clone()).collect();
        let applied = crate::topology_log::apply(&self.broker, delta).await;
        let revision = applied.map_err(status)?;
        crate::topology_log::warn_about(&self.broker, revision, &declared).await;
        Ok(Response::new(v1::ApplyTopologyResponse { revision }))
    }

    async fn nodes(
        &self,
        _request: Request<v1::NodesRequest>,
    ) -> Result<Response<v1::NodesResponse>, Status> {
        let found = self.broker.nodes().await.map_err(status)?;
        let nodes = found.into_iter().map(nodes::node).collect();
        let feature_level = self.broker.feature_level();
        Ok(Response::new(v1::NodesResponse {
            nodes,
            feature_level,
        }))
    }

    async fn shards(
        &self,
        _request: Request<v1::ShardsRequest>,
    ) -> Result<Response<v1::ShardsResponse>, Status> {
        let found = self.broker.shards().await.map_err(status)?;
        let view = self.broker.catalogue().borrow().clone();
        Ok(Response::new(nodes::shards(found, &view)))
    }

    async fn can_stop(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::BlockersResponse>, Status> {
        let node = node(&request.into_inner())?;
        let blockers = self.broker.can_stop(node).await.map_err(status)?;
        Ok(Response::new(nodes::blockers(blockers)))
    }

    async fn caught_up(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::BlockersResponse>, Status> {
        let node = node(&request.into_inner())?;
        let blockers = self.broker.caught_up(node).await.map_err(status)?;
        Ok(Response::new(nodes::blockers(blockers)))
    }

    async fn drain_node(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        let node = node(&request.into_inner())?;
        ordered(self.broker.drain_node(node).await)
    }

    async fn undrain_node(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        let node = node(&request.into_inner())?;
        ordered(self.broker.undrain_node(node).await)
    }

    async fn cordon_node(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        let node = node(&request.into_inner())?;
        ordered(self.broker.cordon_node(node).await)
    }

    async fn uncordon_node(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        let node = node(&request.into_inner())?;
        ordered(self.broker.uncordon_node(node).await)
    }

    async fn forget_node(
        &self,
        request: Request<v1::NodeRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        let node = node(&request.into_inner())?;
        ordered(self.broker.forget_node(node).await)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        let asked = request.into_inner();
        let to = nodes::node_id("node_id", &asked.node_id).map_err(status)?;
        let shard = nodes::shard(asked.shard);
        ordered(self.broker.transfer_leader(shard, to).await)
    }

    async fn move_replica(
        &self,
        request: Request<v1::MoveReplicaRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        let asked = request.into_inner();
        let from = nodes::node_id("from_node_id", &asked.from_node_id).map_err(status)?;
        let to = nodes::node_id("to_node_id", &asked.to_node_id).map_err(status)?;
        let shard = nodes::shard(asked.shard);
        ordered(self.broker.move_replica(shard, from, to).await)
    }

    async fn set_replication(
        &self,
        request: Request<v1::SetReplicationRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        let replication = request.into_inner().replication;
        ordered(self.broker.set_replication(replication).await)
    }

    async fn set_shards(
        &self,
        request: Request<v1::SetShardsRequest>,
    ) -> Result<Response<v1::OrderedResponse>, Status> {
        ordered(self.broker.set_shards(request.into_inner().shards).await)
    }
}

fn node(request: &v1::NodeRequest) -> Result<NodeId, Status> {
    nodes::node_id("node_id", &request.node_id).map_err(status)
}

fn ordered(ordered: Result<(), Refusal>) -> Result<Response<v1::OrderedResponse>, Status> {
    ordered.map_err(status)?;
    Ok(Response::new(v1::OrderedResponse {}))
}
