//! Converts gRPC messages of the brokers to the operator's types.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use millrace_proto::v1::{MetadataResponse, ObjectState, TopologyObject};
use prost::Message as _;

use super::report::{BrokerTopology, ObjectOnBroker, Problem};

/// Converts what a broker reports of itself and its queues and topics.
#[must_use]
pub fn answer(metadata: MetadataResponse) -> BrokerTopology {
    let topology = metadata.topology.unwrap_or_default();
    BrokerTopology {
        version: metadata.version,
        node_id: metadata.node_id,
        revision: topology.revision,
        applied_revision: topology.applied_revision,
        objects: topology.objects.into_iter().map(held).collect(),
        fingerprint: topology.fingerprint.to_vec(),
    }
}

/// Size of an object in a gRPC message.
#[must_use]
pub fn encoded_bytes(object: &TopologyObject) -> usize {
    object.encoded_len()
}

/// Encodes objects as the brokers do when they compute their digest.
#[must_use]
pub fn encoded(objects: &BTreeMap<String, TopologyObject>) -> Vec<Vec<u8>> {
    objects
        .values()
        .map(TopologyObject::encode_to_vec)
        .collect()
}

/// `None` for a time that a `Timestamp` cannot represent.
fn time(wire: prost_types::Timestamp) -> Option<Timestamp> {
    Timestamp::new(wire.seconds, wire.nanos).ok()
}

fn held(state: ObjectState) -> (String, ObjectOnBroker) {
    let problem = |problem: millrace_proto::v1::ObjectProblem| Problem {
        reason: problem.reason,
        message: problem.message,
    };
    let held = ObjectOnBroker {
        uid: state.uid,
        generation: state.generation,
        applied: state.applied,
        orphaned: state.orphaned,
        expires_at: state.expires_at.and_then(time),
        problems: state.problems.into_iter().map(problem).collect(),
        adopted: state.adopted,
    };
    (state.address, held)
}
