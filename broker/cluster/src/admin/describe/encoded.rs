//! Encodes the descriptions of queues and topics. Pure.

use bytes::Bytes;
use millrace_node::{
    BindingFacts, DeclaredBy, Description, Exit, ExitCounts, PartitionFacts, Paused,
    QueueCondition, QueueFacts, Summary, SummaryKind, TopicFacts, Warning,
};
use millrace_proto::v1;
use millrace_types::{ErrorCode, Refusal};
use prost::Message as _;

use crate::base::topology;
use crate::base::wire::facts::consumer_info;
use crate::base::wire::timestamp;
use crate::catalogue::exchanges::ExchangeBindings;

/// Encodes the statistics of one queue or topic.
pub(crate) fn summary(summary: Summary) -> v1::Summary {
    use v1::summary::Stats;
    let Summary {
        address,
        orphaned,
        kind,
        declared_by: by,
        client_bindings,
        wire: _,
    } = summary;
    let bindings = client_bindings.iter().map(topology::encoded_binding);
    v1::Summary {
        address: address.to_string(),
        orphaned,
        stats: kind.map(|kind| match kind {
            SummaryKind::Queue(facts) => Stats::Queue(queue(facts)),
            SummaryKind::Topic(facts) => Stats::Topic(topic(facts)),
        }),
        declared_by: encoded_origin(by).into(),
        client_bindings: bindings.collect(),
        declared: None,
        activity: None,
    }
}

/// Encodes the origin of a queue or topic.
#[must_use]
pub const fn encoded_origin(by: DeclaredBy) -> v1::DeclaredBy {
    match by {
        DeclaredBy::Resource => v1::DeclaredBy::Resource,
        DeclaredBy::File => v1::DeclaredBy::File,
        DeclaredBy::Client => v1::DeclaredBy::Client,
    }
}

/// Encodes the statistics of one queue or topic, together with its declaration.
///
/// # Errors
/// `INTERNAL` if its stored declaration cannot be decoded.
pub(crate) fn declared_summary(facts: Summary) -> Result<v1::Summary, Refusal> {
    let declared = declaration(facts.wire.clone())?;
    Ok(v1::Summary {
        declared,
        ..summary(facts)
    })
}

/// Decodes a stored declaration; `None` for a dead-letter queue, which has none.
fn declaration(wire: Bytes) -> Result<Option<v1::TopologyObject>, Refusal> {
    if wire.is_empty() {
        return Ok(None);
    }
    let object = v1::TopologyObject::decode(wire).map_err(|error| {
        let text = format!("a stored declaration cannot be read: {error}");
        Refusal::new(ErrorCode::Internal, text)
    })?;
    Ok(Some(object))
}

fn queue(facts: QueueFacts) -> v1::QueueStats {
    let stats = facts.stats;
    v1::QueueStats {
        ready: stats.ready,
        in_flight: stats.in_flight,
        delayed: stats.delayed,
        dead_lettered: facts.dead_lettered,
        bytes: stats.bytes,
        oldest: stats.oldest.map(timestamp),
        consumers: stats.consumers,
        dying: stats.dying,
        parked: stats.parked,
        removed: (stats.removed != ExitCounts::default()).then(|| removed(&stats.removed)),
    }
}

const fn removed(removed: &ExitCounts) -> v1::RemovedMessages {
    v1::RemovedMessages {
        accepted: removed.by(Exit::Accepted),
        dead: removed.by(Exit::Dead),
        moved: removed.by(Exit::Moved),
        expired: removed.by(Exit::Expired),
        displaced: removed.by(Exit::Displaced),
        purged: removed.by(Exit::Purged),
        cancelled: removed.by(Exit::Cancelled),
        dropped: removed.by(Exit::Dropped),
    }
}

fn topic(facts: TopicFacts) -> v1::TopicStats {
    v1::TopicStats {
        partitions: facts.partitions,
        messages: facts.messages,
        bytes: facts.bytes,
    }
}

/// Encodes the full description of one queue or topic.
///
/// # Errors
/// `INTERNAL` if its stored declaration cannot be decoded.
pub(crate) fn description(
    described: Description,
    routes: ExchangeBindings,
) -> Result<v1::DescribeResponse, Refusal> {
    let declared_bindings = described.declared_bindings.iter();
    Ok(v1::DescribeResponse {
        summary: Some(summary(described.summary)),
        declared: declaration(described.wire)?,
        consumers: described.consumers.into_iter().map(consumer_info).collect(),
        bindings: described.bindings.into_iter().map(binding).collect(),
        partitions: described.partitions.iter().map(partition).collect(),
        condition: condition(described.condition),
        declared_bindings: declared_bindings.map(topology::encoded_binding).collect(),
        warnings: encoded_warnings(described.warnings),
        exchange_bindings: routes.listed,
        exchange_binding_count: routes.count,
        governed: None,
        link_role: None,
    })
}

/// Encodes the pauses and special messages of a queue; `None` if there are none, as for queues of
/// brokers of version 0.1.0.
fn condition(condition: QueueCondition) -> Option<v1::QueueCondition> {
    (condition != QueueCondition::default()).then(|| v1::QueueCondition {
        paused: match condition.paused {
            Paused::Nothing => v1::Paused::NothingPaused,
            Paused::Publishing => v1::Paused::PublishingPaused,
            Paused::Delivery => v1::Paused::DeliveryPaused,
            Paused::Everything => v1::Paused::EverythingPaused,
        }
        .into(),
        blocked: condition.blocked,
        suspects: condition.suspects,
    })
}

/// Encodes the warnings about declarations.
#[must_use]
pub fn encoded_warnings(warnings: Vec<Warning>) -> Vec<v1::Warning> {
    let encoded = warnings.into_iter().map(|warning| v1::Warning {
        address: warning.address.to_string(),
        reason: warning.reason,
        message: warning.message,
    });
    encoded.collect()
}

fn binding(facts: BindingFacts) -> v1::BindingInfo {
    v1::BindingInfo {
        topic: facts.topic.to_string(),
        partition: facts.partition,
        cursor: facts.cursor.get(),
        lag: facts.lag,
        stalled: facts.stalled,
    }
}

fn partition(facts: &PartitionFacts) -> v1::PartitionInfo {
    v1::PartitionInfo {
        partition: facts.partition,
        shard: facts.shard.get(),
        offsets: Some(v1::OffsetRange {
            first: facts.offsets.start.get(),
            end: facts.offsets.end.get(),
        }),
        bytes: facts.bytes,
        oldest: facts.oldest.map(timestamp),
        compacted: facts.compacted,
    }
}
