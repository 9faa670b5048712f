//! Refuses delayed messages while the node has no memory for more of them. Their due times are
//! part of the shards' state, which is in memory as a whole.

use std::sync::atomic::Ordering;

use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Refusal};
use prost::Message as _;

use super::Broker;
use super::api::Batch;
use crate::catalogue::view::Object;
use crate::marks;

impl Broker {
    /// Approximate memory for the state of this node's replicas, as of their last checkpoints: due
    /// times, dedup ids and the like, without message bodies.
    #[must_use]
    pub fn state_memory_bytes(&self) -> u64 {
        self.node.state_memory_bytes()
    }

    /// Refuses publishes of delayed messages from now on, because the process is close to this
    /// limit of memory, in bytes. `None` accepts them again.
    pub fn refuse_delays(&self, limit: Option<u64>) {
        let refused_at = &self.node.clients.delays_refused_at;
        refused_at.store(limit.unwrap_or(0), Ordering::Relaxed);
    }

    /// Checks that a batch delays nothing, or that there is memory for it.
    pub(super) fn check_delays(
        &self,
        address: &Address,
        object: &Object<'_>,
        batch: &Batch,
    ) -> Result<(), Refusal> {
        let limit = self.node.clients.delays_refused_at.load(Ordering::Relaxed);
        if limit == 0 || !address.is_queue() {
            return Ok(());
        }
        if !delays_all(object) && !marks::has_due_time(&batch.records) {
            return Ok(());
        }
        let text = format!(
            "{address} takes no more delayed messages: the broker is close to its {limit} bytes of \
             memory; give it more, or wait until messages are due"
        );
        Err(Refusal::new(ErrorCode::LimitReached, text)
            .with("address", address.to_string())
            .with("limit", limit.to_string()))
    }
}

/// True for a queue with `delivery.delay`.
fn delays_all(object: &Object<'_>) -> bool {
    let declared = v1::TopologyObject::decode(object.wire.clone());
    match declared.ok().and_then(|it| it.spec) {
        Some(v1::topology_object::Spec::Queue(queue)) => {
            queue.rules.is_some_and(|it| it.delay.is_some())
        }
        _ => false,
    }
}
