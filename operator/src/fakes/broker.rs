//! A fake broker for tests, with a topology in memory and a port of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use millrace_proto::v1::cluster_server::{Cluster, ClusterServer};
use millrace_proto::v1::{
    ApplyTopologyRequest, ApplyTopologyResponse, Error, MetadataRequest, MetadataResponse,
    ObjectState, TopologyObject, TopologyState,
};
use prost::Message as _;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Code;
use tonic::transport::Server;

use super::CLUSTER_ID;

/// A broker with a topology in memory. It refuses objects whose address contains `refused`, and
/// those beyond its limit.
#[derive(Clone, Default)]
pub(crate) struct FakeBroker {
    state: Arc<Mutex<BrokerState>>,
}

#[derive(Default)]
struct BrokerState {
    revision: u64,
    objects_max: Option<usize>,
    /// Whether the revision changes just before the next delta is applied.
    is_ahead: bool,
    digest: Vec<u8>,
    /// How often the broker was upgraded.
    upgrades: u32,
    /// Number of reads after each delta that still return the previous topology.
    late_looks: usize,
    /// The topology that those reads return.
    past: Option<Past>,
    /// Number of deltas received.
    deltas: usize,
    objects: BTreeMap<String, TopologyObject>,
}

/// The topology before the last delta.
struct Past {
    looks_left: usize,
    revision: u64,
    objects: BTreeMap<String, TopologyObject>,
}

impl BrokerState {
    /// Returns the revision and the objects for the next read.
    fn seen(&mut self) -> (u64, &BTreeMap<String, TopologyObject>) {
        let past = self.past.as_mut().filter(|past| past.looks_left > 0);
        match past {
            Some(past) => {
                past.looks_left -= 1;
                (past.revision, &past.objects)
            }
            None => (self.revision, &self.objects),
        }
    }
}

impl FakeBroker {
    /// Serves on a free port until the test ends.
    pub(crate) async fn serve(&self) -> u16 {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let listener = tokio::net::TcpListener::bind(any_port).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = Server::builder().add_service(ClusterServer::new(self.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        port
    }

    /// Adds a queue that an earlier operator has sent.
    pub(crate) fn holds(&self, address: &str, uid: &str) {
        let object = TopologyObject {
            address: address.to_owned(),
            uid: uid.to_owned(),
            generation: 1,
            spec: None,
        };
        let mut state = self.state.lock().unwrap();
        state.objects.insert(address.to_owned(), object);
        state.revision += 1;
    }

    /// Sets the upper bound of objects.
    pub(crate) fn limit(&self, objects_max: usize) {
        self.state.lock().unwrap().objects_max = Some(objects_max);
    }

    /// Makes the broker change the topology's revision just before it applies the next delta.
    pub(crate) fn is_changed_in_between(&self) {
        self.state.lock().unwrap().is_ahead = true;
    }

    /// Sets a digest that does not depend on the objects.
    pub(crate) fn encodes_otherwise(&self) {
        self.state.lock().unwrap().digest = vec![1; 32];
    }

    /// Upgrades the broker; it keeps its topology.
    pub(crate) fn upgrade(&self) {
        self.state.lock().unwrap().upgrades += 1;
    }

    /// Makes the next `looks` reads after each delta return the previous topology, as those of a
    /// follower can.
    pub(crate) fn shows_late(&self, looks: usize) {
        self.state.lock().unwrap().late_looks = looks;
    }

    /// Number of deltas received.
    pub(crate) fn deltas(&self) -> usize {
        self.state.lock().unwrap().deltas
    }

    /// Addresses of all objects.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.state.lock().unwrap().objects.keys().cloned().collect()
    }
}

/// A refusal with a reason, as brokers format it.
fn refusal(code: Code, reason: &str) -> tonic::Status {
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
    tonic::Status::with_details(code, reason, rich.encode_to_vec().into())
}

/// The tests of the topology need no calls about nodes.
fn not_faked() -> tonic::Status {
    tonic::Status::unimplemented("not faked")
}

#[tonic::async_trait]
impl Cluster for FakeBroker {
    async fn nodes(
        &self,
        _request: tonic::Request<millrace_proto::v1::NodesRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::NodesResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn shards(
        &self,
        _request: tonic::Request<millrace_proto::v1::ShardsRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::ShardsResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn can_stop(
        &self,
        _request: tonic::Request<millrace_proto::v1::NodeRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::BlockersResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn caught_up(
        &self,
        _request: tonic::Request<millrace_proto::v1::NodeRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::BlockersResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn drain_node(
        &self,
        _request: tonic::Request<millrace_proto::v1::NodeRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn undrain_node(
        &self,
        _request: tonic::Request<millrace_proto::v1::NodeRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn cordon_node(
        &self,
        _request: tonic::Request<millrace_proto::v1::NodeRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn uncordon_node(
        &self,
        _request: tonic::Request<millrace_proto::v1::NodeRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn forget_node(
        &self,
        _request: tonic::Request<millrace_proto::v1::NodeRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn transfer_leader(
        &self,
        _request: tonic::Request<millrace_proto::v1::TransferLeaderRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn move_replica(
        &self,
        _request: tonic::Request<millrace_proto::v1::MoveReplicaRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn set_replication(
        &self,
        _request: tonic::Request<millrace_proto::v1::SetReplicationRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn set_shards(
        &self,
        _request: tonic::Request<millrace_proto::v1::SetShardsRequest>,
    ) -> Result<tonic::Response<millrace_proto::v1::OrderedResponse>, tonic::Status> {
        Err(not_faked())
    }

    async fn metadata(
        &self,
        request: tonic::Request<MetadataRequest>,
    ) -> Result<tonic::Response<MetadataResponse>, tonic::Status> {
        let token = request.metadata().get("authorization");
        if token.is_none_or(|token| token != "Bearer secret") {
            return Err(tonic::Status::unauthenticated("no"));
        }
        let mut state = self.state.lock().unwrap();
        let digest = state.digest.clone().into();
        let version = format!("0.{}.0", 1 + state.upgrades);
        let (revision, objects) = state.seen();
        let object = |object: &TopologyObject| ObjectState {
            address: object.address.clone(),
            uid: object.uid.clone(),
            generation: object.generation,
            applied: true,
            ..ObjectState::default()
        };
        Ok(tonic::Response::new(MetadataResponse {
            cluster_id: CLUSTER_ID.to_owned(),
            node_id: "n1".to_owned(),
            version,
            shards: 4,
            topology: Some(TopologyState {
                revision,
                applied_revision: revision,
                digest,
                objects: objects.values().map(object).collect(),
                ..TopologyState::default()
            }),
        }))
    }

    async fn apply_topology(
        &self,
        request: tonic::Request<ApplyTopologyRequest>,
    ) -> Result<tonic::Response<ApplyTopologyResponse>, tonic::Status> {
        let request = request.into_inner();
        let mut state = self.state.lock().unwrap();
        state.deltas += 1;
        if std::mem::take(&mut state.is_ahead) {
            state.revision += 1;
        }
        if request.base_revision != state.revision {
            return Err(refusal(Code::Aborted, "REVISION_CONFLICT"));
        }
        let new = request.upserts.iter().map(|object| &object.address);
        let new = new.filter(|address| !state.objects.contains_key(*address));
        if state
            .objects_max
            .is_some_and(|max| state.objects.len() + new.count() > max)
        {
            return Err(refusal(Code::ResourceExhausted, "LIMIT_REACHED"));
        }
        if request
            .upserts
            .iter()
            .any(|object| object.address.contains("refused"))
        {
            return Err(tonic::Status::invalid_argument("that one is refused"));
        }
        state.past = Some(Past {
            looks_left: state.late_looks,
            revision: state.revision,
            objects: state.objects.clone(),
        });
        for object in request.upserts {
            state.objects.insert(object.address.clone(), object);
        }
        for removal in request.removals {
            state.objects.remove(&removal.address);
        }
        state.revision += 1;
        let revision = state.revision;
        Ok(tonic::Response::new(ApplyTopologyResponse { revision }))
    }
}
