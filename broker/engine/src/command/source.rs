//! The two sources under which a queue numbers the messages that it sends to other queues.

use millrace_types::LogId;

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

const RETURNING: u64 = 1 << 63;
