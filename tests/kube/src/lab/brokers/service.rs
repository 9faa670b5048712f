//! The ports of all fake brokers. The destination address of a connection tells which broker is
//! called.

mod admin;

use std::net::{IpAddr, Ipv4Addr, TcpListener};

use millrace_proto::membership::v1::identify_response::State as Membership;
use millrace_proto::membership::v1::membership_server::{self, MembershipServer};
use millrace_proto::membership::v1::{
    BootstrapRequest, BootstrapResponse, CopiesRequest, CopiesResponse, IdentifyRequest,
    IdentifyResponse, RecoverRequest, RecoverResponse, RegisterRequest, RegisterResponse,
    RestoreRequest, RestoreResponse, VouchRequest, VouchResponse,
};
use millrace_proto::v1::admin_server::AdminServer;
use millrace_proto::v1::cluster_server::{self, ClusterServer};
use millrace_proto::v1::{
    ApplyTopologyRequest, ApplyTopologyResponse, Blocker, BlockersResponse, Error, MetadataRequest,
    MetadataResponse, MoveReplicaRequest, NodeHosting, NodeRequest, NodesRequest, NodesResponse,
    ObjectState, OrderedResponse, SetReplicationRequest, SetShardsRequest, Shard, ShardMember,
    ShardsRequest, ShardsResponse, TopologyState, TransferLeaderRequest,
};
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use super::{Brokers, Node, Refused, State, text};

/// Upper bound for the voting replicas of the metadata shard.
const METADATA_COPIES_MAX: usize = 5;
/// Version that the fake brokers report.
const VERSION: &str = "lab";

type Answer<T> = Result<Response<T>, Status>;

/// Serves until the future is dropped.
///
/// # Errors
/// When the socket cannot be used.
pub(crate) async fn serve(brokers: Brokers, listener: TcpListener) -> anyhow::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    tonic::transport::Server::builder()
        .add_service(AdminServer::new(brokers.clone()))
        .add_service(ClusterServer::new(brokers.clone()))
        .add_service(MembershipServer::new(brokers))
        .serve_with_incoming(TcpListenerStream::new(listener))
        .await?;
    Ok(())
}

/// The address that the client has called.
fn called<T>(request: &Request<T>) -> Ipv4Addr {
    match request.local_addr().map(|at| at.ip()) {
        Some(IpAddr::V4(at)) => at,
        _ => Ipv4Addr::UNSPECIFIED,
    }
}

impl From<Refused> for Status {
    fn from(Refused(code, reason): Refused) -> Self {
        let error = Error {
            reason: reason.to_owned(),
            message: reason.to_owned(),
            ..Error::default()
        };
        let detail = prost_types::Any {
            type_url: "type.googleapis.com/millrace.v1.Error".to_owned(),
            value: error.encode_to_vec(),
        };
        let rich = tonic_types::pb::Status {
            code: code.into(),
            message: reason.to_owned(),
            details: vec![detail],
        };
        Self::with_details(code, reason, rich.encode_to_vec().into())
    }
}

impl Brokers {
    fn order(&self, request: &Request<NodeRequest>, act: fn(&mut Node)) -> Answer<OrderedResponse> {
        let at = called(request);
        self.state().steer(at, &request.get_ref().node_id, act)?;
        Ok(Response::new(OrderedResponse {}))
    }
}

impl State {
    fn metadata(&self, at: Ipv4Addr, known: &[u8]) -> Result<MetadataResponse, Refused> {
        let (id, cluster) = self.cluster(at)?;
        let fingerprint = cluster.revision.to_le_bytes();
        let objects = cluster.objects.iter().filter(|_| known != fingerprint);
        let object = |(address, object): (&String, &super::Object)| ObjectState {
            address: address.clone(),
            uid: object.declared.uid.clone(),
            generation: object.declared.generation,
            applied: true,
            orphaned: object.is_orphan,
            ..ObjectState::default()
        };
        let mut digest = Sha256::new();
        for served in cluster.objects.values().filter(|object| !object.is_orphan) {
            digest.update(served.declared.encode_to_vec());
        }
        Ok(MetadataResponse {
            cluster_id: id.to_owned(),
            node_id: text(self.node(at)?.id),
            version: VERSION.to_owned(),
            shards: cluster.founding.shards,
            topology: Some(TopologyState {
                revision: cluster.revision,
                applied_revision: cluster.revision,
                digest: digest.finalize().to_vec().into(),
                objects: objects.map(object).collect(),
                fingerprint: fingerprint.to_vec().into(),
                more: false,
            }),
        })
    }

    fn nodes(&self, at: Ipv4Addr) -> Result<Vec<millrace_proto::v1::Node>, Refused> {
        let (id, _) = self.cluster(at)?;
        let shards = self.shards(at)?;
        let seen = |node: &Node| {
            let node_id = text(node.id);
            let leads = shards.iter().filter(|shard| shard.leader == node_id);
            let members = shards.iter().flat_map(|shard| &shard.members);
            let replicas = members.filter(|member| member.node_id == node_id);
            let hosting = match node.is_cordoned {
                true => NodeHosting::Cordoned,
                false => NodeHosting::Open,
            };
            millrace_proto::v1::Node {
                version: VERSION.to_owned(),
                hosting: hosting.into(),
                drained: node.is_drained,
                answers: true,
                leads: count(leads.count()),
                replicas: count(replicas.count()),
                node_id,
                ..Default::default()
            }
        };
        Ok(self.members(id).into_iter().map(seen).collect())
    }

    /// All replicas are in the right place at once.
    fn shards(&self, at: Ipv4Addr) -> Result<Vec<Shard>, Refused> {
        let (id, cluster) = self.cluster(at)?;
        let members = self.members(id);
        let open: Vec<&Node> = members
            .into_iter()
            .filter(|node| !node.is_cordoned)
            .collect();
        let shard = |number: u32| {
            let copies = match number {
                0 => odd(open.len().min(METADATA_COPIES_MAX)),
                _ => open.len().min(cluster.founding.replication as usize),
            };
            let voters = &open[..copies];
            let leader = voters.iter().find(|node| !node.is_drained);
            Shard {
                shard: number,
                leader: leader.map_or_else(String::new, |node| text(node.id)),
                members: voters.iter().map(|node| member(node)).collect(),
                ..Shard::default()
            }
        };
        Ok((0..=cluster.founding.shards).map(shard).collect())
    }
}

fn member(node: &Node) -> ShardMember {
    ShardMember {
        replica: node.id,
        node_id: text(node.id),
        votes: true,
        active: true,
        ..ShardMember::default()
    }
}

/// The largest odd number that is not above `number`; 0 for 0.
fn odd(number: usize) -> usize {
    number.saturating_sub(usize::from(number.is_multiple_of(2)))
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[tonic::async_trait]
impl membership_server::Membership for Brokers {
    async fn identify(&self, request: Request<IdentifyRequest>) -> Answer<IdentifyResponse> {
        let state = self.state();
        let node = state.node(called(&request))?;
        let membership = match node.cluster {
            Some(_) => Membership::Member,
            None => Membership::Empty,
        };
        Ok(Response::new(IdentifyResponse {
            node_id: node.id,
            state: membership.into(),
            cluster_id: node.cluster.clone().unwrap_or_default(),
            ..IdentifyResponse::default()
        }))
    }

    async fn bootstrap(&self, request: Request<BootstrapRequest>) -> Answer<BootstrapResponse> {
        let at = called(&request);
        let founding = request.into_inner().founding.unwrap_or_default();
        let node_id = self.state().found(at, &founding)?;
        let founding = Some(founding);
        Ok(Response::new(BootstrapResponse { node_id, founding }))
    }

    async fn register(&self, _: Request<RegisterRequest>) -> Answer<RegisterResponse> {
        Err(Status::unimplemented(
            "brokers of the lab let each other in by themselves",
        ))
    }

    async fn vouch(&self, _: Request<VouchRequest>) -> Answer<VouchResponse> {
        Err(Status::unimplemented("brokers of the lab have no disks"))
    }

    async fn recover(&self, _: Request<RecoverRequest>) -> Answer<RecoverResponse> {
        Err(Status::unimplemented("brokers of the lab have no disks"))
    }

    async fn begin_empty(&self, _: Request<RecoverRequest>) -> Answer<RecoverResponse> {
        Err(Status::unimplemented("brokers of the lab have no disks"))
    }

    async fn copies(&self, _: Request<CopiesRequest>) -> Answer<CopiesResponse> {
        Err(Status::unimplemented("brokers of the lab have no disks"))
    }

    async fn restore(&self, _: Request<RestoreRequest>) -> Answer<RestoreResponse> {
        Err(Status::unimplemented("brokers of the lab have no disks"))
    }
}

#[tonic::async_trait]
impl cluster_server::Cluster for Brokers {
    async fn metadata(&self, request: Request<MetadataRequest>) -> Answer<MetadataResponse> {
        let metadata = self
            .state()
            .metadata(called(&request), &request.get_ref().known)?;
        Ok(Response::new(metadata))
    }

    async fn apply_topology(
        &self,
        request: Request<ApplyTopologyRequest>,
    ) -> Answer<ApplyTopologyResponse> {
        let at = called(&request);
        let revision = self.state().apply(at, request.into_inner())?;
        Ok(Response::new(ApplyTopologyResponse { revision }))
    }

    async fn nodes(&self, request: Request<NodesRequest>) -> Answer<NodesResponse> {
        let nodes = self.state().nodes(called(&request))?;
        Ok(Response::new(NodesResponse {
            nodes,
            feature_level: 1,
        }))
    }

    async fn shards(&self, request: Request<ShardsRequest>) -> Answer<ShardsResponse> {
        let shards = self.state().shards(called(&request))?;
        Ok(Response::new(ShardsResponse {
            shards,
            ..ShardsResponse::default()
        }))
    }

    async fn can_stop(&self, request: Request<NodeRequest>) -> Answer<BlockersResponse> {
        let shards = self.state().shards(called(&request))?;
        let node = &request.get_ref().node_id;
        let led = shards.iter().filter(|shard| shard.leader == *node);
        let blocker = |shard: &Shard| Blocker {
            shard: shard.shard,
            reason: "Leads".to_owned(),
            message: "it leads".to_owned(),
        };
        let blockers = led.map(blocker).collect();
        Ok(Response::new(BlockersResponse { blockers }))
    }

    async fn caught_up(&self, request: Request<NodeRequest>) -> Answer<BlockersResponse> {
        self.state().cluster(called(&request))?;
        Ok(Response::new(BlockersResponse::default()))
    }

    async fn drain_node(&self, request: Request<NodeRequest>) -> Answer<OrderedResponse> {
        self.order(&request, |node| node.is_drained = true)
    }

    async fn undrain_node(&self, request: Request<NodeRequest>) -> Answer<OrderedResponse> {
        self.order(&request, |node| node.is_drained = false)
    }

    async fn cordon_node(&self, request: Request<NodeRequest>) -> Answer<OrderedResponse> {
        self.order(&request, |node| node.is_cordoned = true)
    }

    async fn uncordon_node(&self, request: Request<NodeRequest>) -> Answer<OrderedResponse> {
        self.order(&request, |node| node.is_cordoned = false)
    }

    async fn forget_node(&self, request: Request<NodeRequest>) -> Answer<OrderedResponse> {
        // If a pod finds this disk later, the node joins again.
        self.order(&request, |node| {
            node.cluster = None;
            node.is_cordoned = false;
        })
    }

    async fn transfer_leader(&self, _: Request<TransferLeaderRequest>) -> Answer<OrderedResponse> {
        Err(Status::unimplemented("the operator does not ask for it"))
    }

    async fn move_replica(&self, _: Request<MoveReplicaRequest>) -> Answer<OrderedResponse> {
        Err(Status::unimplemented("the operator does not ask for it"))
    }

    async fn set_shards(&self, _: Request<SetShardsRequest>) -> Answer<OrderedResponse> {
        Err(Status::unimplemented("these brokers have feature level 1"))
    }

    async fn set_replication(&self, _: Request<SetReplicationRequest>) -> Answer<OrderedResponse> {
        Err(Status::unimplemented("the operator does not ask for it"))
    }
}
