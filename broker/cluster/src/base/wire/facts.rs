//! Converts the description of a queue that another node leads.

use bytes::Bytes;
use millrace_engine::catalogue::DeclaredBinding;
use millrace_node::{
    BindingFacts, ConsumerClient, ConsumerFacts, DeclaredBy, Description, Exit, ExitCounts,
    QueueCondition, QueueFacts, QueueStats, Summary, SummaryKind, Warning,
};
use millrace_proto::v1;
use millrace_types::{Address, ErrorCode, Offset, Refusal};
use prost::Message as _;

use super::{timestamp, wall};
use crate::base::rules::paused;
use crate::base::topology;

/// Returns the full description of a queue.
///
/// # Errors
/// `INTERNAL` if the answer does not describe a queue.
pub(crate) fn description(
    address: &Address,
    described: v1::DescribeResponse,
) -> Result<Description, Refusal> {
    let summary = described.summary.unwrap_or_default();
    let bindings = described.bindings.into_iter().map(binding);
    let warning = |warning: v1::Warning| Warning {
        address: address.clone(),
        reason: warning.reason,
        message: warning.message,
    };
    Ok(Description {
        summary: Summary {
            address: address.clone(),
            orphaned: summary.orphaned,
            declared_by: match summary.declared_by() {
                v1::DeclaredBy::Client => DeclaredBy::Client,
                v1::DeclaredBy::File => DeclaredBy::File,
                // Brokers below feature level 3 do not send this field, and have no objects that
                // clients declared.
                v1::DeclaredBy::Unspecified | v1::DeclaredBy::Resource => DeclaredBy::Resource,
            },
            client_bindings: bindings_of(&summary.client_bindings)?,
            kind: summary.stats.map(kind).transpose()?,
            wire: Bytes::new(),
        },
        wire: described
            .declared
            .map_or_else(Default::default, |object| object.encode_to_vec().into()),
        consumers: described
            .consumers
            .into_iter()
            .map(consumer_facts)
            .collect(),
        bindings: bindings.collect::<Result<_, _>>()?,
        partitions: Vec::new(),
        condition: described.condition.map(condition).unwrap_or_default(),
        declared_bindings: bindings_of(&described.declared_bindings)?,
        warnings: described.warnings.into_iter().map(warning).collect(),
    })
}

fn bindings_of(bindings: &[v1::Binding]) -> Result<Vec<DeclaredBinding>, Refusal> {
    let decoded = bindings.iter();
    let decoded = decoded.map(|one| topology::binding("bindings", one));
    decoded.collect()
}

fn kind(stats: v1::summary::Stats) -> Result<SummaryKind, Refusal> {
    let v1::summary::Stats::Queue(stats) = stats else {
        return Err(unexpected("a topic's figures"));
    };
    Ok(SummaryKind::Queue(QueueFacts {
        stats: QueueStats {
            ready: stats.ready,
            in_flight: stats.in_flight,
            delayed: stats.delayed,
            dying: stats.dying,
            bytes: stats.bytes,
            oldest: stats.oldest.map(|oldest| wall(Some(oldest))),
            consumers: stats.consumers,
            parked: stats.parked,
            overdue: 0,
            waiting_since: None,
            removed: removed(stats.removed.unwrap_or_default()),
        },
        dead_lettered: stats.dead_lettered,
    }))
}

fn removed(counts: v1::RemovedMessages) -> ExitCounts {
    let mut removed = ExitCounts::default();
    removed.add(Exit::Accepted, counts.accepted);
    removed.add(Exit::Dead, counts.dead);
    removed.add(Exit::Moved, counts.moved);
    removed.add(Exit::Expired, counts.expired);
    removed.add(Exit::Displaced, counts.displaced);
    removed.add(Exit::Purged, counts.purged);
    removed.add(Exit::Cancelled, counts.cancelled);
    removed.add(Exit::Dropped, counts.dropped);
    removed
}

fn condition(condition: v1::QueueCondition) -> QueueCondition {
    QueueCondition {
        paused: paused(condition.paused()),
        blocked: condition.blocked,
        suspects: condition.suspects,
    }
}

fn binding(binding: v1::BindingInfo) -> Result<BindingFacts, Refusal> {
    let topic = binding.topic.parse();
    Ok(BindingFacts {
        topic: topic.map_err(|_| unexpected("a binding without a topic"))?,
        partition: binding.partition,
        cursor: Offset::new(binding.cursor),
        lag: binding.lag,
        stalled: binding.stalled,
    })
}

fn unexpected(what: &str) -> Refusal {
    let text = format!("another node describes a queue with {what}");
    Refusal::new(ErrorCode::Internal, text)
}

/// Converts a session for the protocol.
pub(crate) fn consumer_info(facts: ConsumerFacts) -> v1::ConsumerInfo {
    let since = facts.client.as_ref().map(|client| timestamp(client.since));
    let client = facts.client.unwrap_or_default();
    v1::ConsumerInfo {
        name: facts.name,
        in_flight: facts.in_flight,
        connected: facts.connected,
        waiting: facts.waiting,
        protocol: client.protocol,
        principal: client.principal,
        client_address: client.address,
        since,
        last_settled_at: client.last_settled.map(timestamp),
    }
}

/// Converts a session that another node has described.
pub(crate) fn consumer_facts(info: v1::ConsumerInfo) -> ConsumerFacts {
    let client = ConsumerClient {
        protocol: info.protocol,
        principal: info.principal,
        address: info.client_address,
        since: wall(info.since),
        last_settled: info.last_settled_at.map(|at| wall(Some(at))),
    };
    ConsumerFacts {
        name: info.name,
        in_flight: info.in_flight,
        connected: info.connected,
        waiting: info.waiting,
        client: info.since.and(Some(client)),
    }
}
