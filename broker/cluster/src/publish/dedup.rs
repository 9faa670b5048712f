//! Finds the dedup id by which the broker recognises a repeated message or batch.

use millrace_engine::command::{Dedup, DedupId, OrderedBatch, SEQUENCE_MAX};
use millrace_engine::transaction::Ticket;
use millrace_proto::v1;
use millrace_types::Refusal;

use crate::base::argument::invalid;

/// Upper bound for the id of a producer, which is a random id or the name of a program.
const PRODUCER_ID_BYTES_MAX: usize = 64;

/// Dedup id of a single message, if it has one.
pub(super) fn of_message(id: &str) -> Option<Dedup> {
    (!id.is_empty()).then(|| Dedup {
        id: DedupId::of_message(id),
        age_ms: 0,
    })
}

/// Dedup id of a batch that a client encoded. `id` is the dedup id of its only message, if there is
/// one.
///
/// # Errors
/// `INVALID_ARGUMENT` if the numbers of the producer contradict each other, or if the batch has
/// both a producer and a message with a dedup id.
pub(super) fn of_batch(
    field: &str,
    batch: &v1::RecordBatch,
    id: Option<&str>,
) -> Result<Option<Dedup>, Refusal> {
    let age_ms = batch.age_ms;
    let Some(producer) = &batch.producer else {
        let id = id.map(DedupId::of_message);
        return Ok(id.map(|id| Dedup { id, age_ms }));
    };
    let part = |name: &str| format!("{field}.producer{name}");
    if id.is_some() {
        let text = "goes without a message that has a dedup id of its own";
        return Err(invalid(part(""), text));
    }
    let v1::Producer {
        id,
        sequence,
        floor,
        order,
    } = producer;
    if id.is_empty() || id.len() > PRODUCER_ID_BYTES_MAX {
        let text = format!("has {} bytes; want 1 to {PRODUCER_ID_BYTES_MAX}", id.len());
        return Err(invalid(part(".id"), text));
    }
    if let Some(order) = order {
        let ordered = ordered(field, producer, order)?;
        let id = if order.transaction.is_empty() {
            DedupId::Ordered(ordered)
        } else {
            let malformed = || invalid(part(".order.transaction"), "is malformed");
            let ticket = Ticket::from_bytes(&order.transaction).ok_or_else(malformed)?;
            DedupId::Transactional(ordered, ticket)
        };
        return Ok(Some(Dedup { id, age_ms }));
    }
    if floor > sequence {
        let text = format!("is {floor}, above the sequence {sequence}");
        return Err(invalid(part(".floor"), text));
    }
    let id = DedupId::of_batch(id, *sequence, *floor);
    Ok(Some(Dedup { id, age_ms }))
}

fn ordered(
    field: &str,
    producer: &v1::Producer,
    order: &v1::ProducerOrder,
) -> Result<OrderedBatch, Refusal> {
    if producer.floor != 0 {
        let text = "is not for an idempotent producer";
        return Err(invalid(format!("{field}.producer.floor"), text));
    }
    let sequence = u32::try_from(producer.sequence).ok();
    let Some(sequence) = sequence.filter(|sequence| *sequence <= SEQUENCE_MAX) else {
        let text = format!("is {}; want at most {SEQUENCE_MAX}", producer.sequence);
        return Err(invalid(format!("{field}.producer.sequence"), text));
    };
    Ok(OrderedBatch {
        producer: DedupId::key_of_producer(&producer.id),
        epoch: order.epoch,
        sequence,
        continues: order.continues,
    })
}
