//! The sources under which queues and shards number the messages that they send to other logs.

use millrace_types::{LogId, ShardId};

/// The source under which a queue numbers messages that it sends to other queues on request. Dead
/// letters have another source. Log ids are counted up from 1, so the highest bit is free.
#[must_use]
pub const fn returning_source(queue: LogId) -> LogId {
    LogId::new(queue.get() | RETURNING)
}

/// The queue of a source, whichever of its two sources it is.
#[must_use]
pub const fn queue_of_source(source: LogId) -> LogId {
    LogId::new(source.get() & !RETURNING)
}

/// The source under which the outbox of a shard numbers its messages for queues and partitions.
#[must_use]
pub const fn outbox_source(shard: ShardId) -> LogId {
    LogId::new(shard.get() as u64 | OUTBOX)
}

/// True for the source of a shard's outbox, and false for those of a queue.
#[must_use]
pub const fn is_outbox_source(source: LogId) -> bool {
    source.get() & OUTBOX != 0
}

/// Marks the id of a lane, or the source of an outbox, as that of dead letters.
pub(crate) const fn dead_letter_lane(log: LogId) -> LogId {
    LogId::new(log.get() | DEAD_LETTERS)
}

const RETURNING: u64 = 1 << 63;
const OUTBOX: u64 = 1 << 62;
const DEAD_LETTERS: u64 = 1 << 61;
