//! Gives the fuzz targets access to the checks of the topology.

use millrace_cluster::topology;
use millrace_engine::catalogue::Declared;
use millrace_node::TopologyDelta;
use millrace_proto::v1;
use millrace_types::Refusal;

pub use millrace_amqp::fuzz::{amqp1_frames, frames as amqp_frames};
pub use millrace_cluster::argument::address;
pub use millrace_cluster::fuzz::{batch, message};
pub use millrace_grpc::fuzz::{error, lease, position, settlements};

/// Decodes a change of the topology.
///
/// # Errors
/// If the change is invalid.
pub fn delta(request: v1::ApplyTopologyRequest) -> Result<TopologyDelta, Refusal> {
    topology::delta(request)
}

/// Decodes one queue or topic.
///
/// # Errors
/// If the declaration is invalid.
pub fn declared(object: &v1::TopologyObject) -> Result<Declared, Refusal> {
    topology::declared(object)
}
