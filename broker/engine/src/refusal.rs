//! Refusals of the engine and their texts. Each text names the object, and the limit if there is
//! one.

use alloc::format;

use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, SessionId};

use crate::command::{BatchHeader, LeaseId};

/// When a client should try a full queue again. Settlements make room, and they are frequent.
pub const QUEUE_FULL_RETRY_MS: u64 = 200;
/// When a client should try a paused queue again. A person ends the pause.
const PAUSED_RETRY_MS: u64 = 1_000;
/// When to try again if a node did not know the latest declaration of a queue.
const UNTOLD_RETRY_MS: u64 = 100;
/// When to try again while the cluster is being founded: its first leader does that with its next
/// entry.
const FOUNDING_RETRY_MS: u64 = 100;

pub(crate) fn invalid(message: impl Into<alloc::string::String>) -> Refusal {
    Refusal::new(ErrorCode::InvalidArgument, message)
}

pub(crate) fn being_founded() -> Refusal {
    let refusal = Refusal::new(ErrorCode::ShardUnavailable, "the cluster is being founded");
    refusal.retry_after_millis(FOUNDING_RETRY_MS)
}

pub(crate) fn no_such_queue(log: LogId) -> Refusal {
    Refusal::new(ErrorCode::NoSuchQueue, format!("no queue has log id {log}"))
}

pub(crate) fn no_such_partition(log: LogId) -> Refusal {
    let message = format!("no partition has log id {log}");
    Refusal::new(ErrorCode::NoSuchPartition, message)
}

pub(crate) fn no_such_log(log: LogId) -> Refusal {
    let message = format!("no queue or partition has log id {log}");
    Refusal::new(ErrorCode::NoSuchQueue, message)
}

/// The refusal of a queue that waits for its removal.
#[must_use]
pub fn abandoned(address: &Address) -> Refusal {
    let message = format!("{address} is being deleted, because nobody uses it any more");
    Refusal::new(ErrorCode::NoSuchQueue, message).with("address", format!("{address}"))
}

pub(crate) fn orphaned(address: &Address) -> Refusal {
    let message = format!(
        "{address} is frozen with its messages: its resource was removed, or has not been applied \
         since a restore"
    );
    Refusal::new(ErrorCode::Orphaned, message).with("address", format!("{address}"))
}

pub(crate) fn paused(address: &Address) -> Refusal {
    let message = format!("publishing to {address} is paused");
    Refusal::new(ErrorCode::Paused, message)
        .with("address", format!("{address}"))
        .retry_after_millis(PAUSED_RETRY_MS)
}

/// The refusal of a batch without order keys for a queue that orders messages by key. The node that
/// sent it has not heard of this setting yet.
pub(crate) fn without_keys(address: &Address) -> Refusal {
    let message = format!("{address} orders messages by key now, and the batch came without keys");
    Refusal::new(ErrorCode::ShardUnavailable, message)
        .with("address", format!("{address}"))
        .retry_after_millis(UNTOLD_RETRY_MS)
}

/// The refusal of a message with a priority for a queue that orders messages by key.
#[must_use]
pub fn priority_in_order(address: &Address) -> Refusal {
    let message = format!("{address} orders messages by key, and takes none with a priority");
    invalid(message).with("address", format!("{address}"))
}

/// The refusal of a batch that would overtake a refused message with the same key.
pub(crate) fn behind_refused(address: &Address, code: ErrorCode) -> Refusal {
    let message = format!(
        "{address} orders messages by key, and has refused an earlier message with the same key; \
         send this one after it"
    );
    Refusal::new(code, message)
        .with("address", format!("{address}"))
        .retry_after_millis(QUEUE_FULL_RETRY_MS)
}

/// The refusal of a full queue that cannot displace more, because too much waits to leave it.
pub(crate) fn too_many_leaving(address: &Address, actual: u64, limit: u64, unit: &str) -> Refusal {
    let message = format!(
        "{address} is full, and {actual} of at most {limit} {unit} wait for room in its \
         dead-letter queue or in another queue"
    );
    Refusal::new(ErrorCode::QueueFull, message)
        .with("address", format!("{address}"))
        .with("limit", format!("{limit} {unit}"))
        .with("actual", format!("{actual}"))
        .retry_after_millis(QUEUE_FULL_RETRY_MS)
}

pub(crate) fn needs_session(address: &Address) -> Refusal {
    let message = format!("{address} has a single consumer, which has to open a session");
    Refusal::new(ErrorCode::InvalidArgument, message).with("address", format!("{address}"))
}

pub(crate) fn delivered(address: &Address, offset: Offset) -> Refusal {
    let message = format!("message {offset} of {address} was delivered already, or does not exist");
    Refusal::new(ErrorCode::StaleDelivery, message)
        .with("address", format!("{address}"))
        .with("offset", format!("{offset}"))
}

pub(crate) fn not_parked(address: &Address, offset: Offset) -> Refusal {
    let message = format!("message {offset} of {address} is not parked, or does not exist");
    Refusal::new(ErrorCode::StaleDelivery, message)
        .with("address", format!("{address}"))
        .with("offset", format!("{offset}"))
}

pub(crate) fn session_expired(session: SessionId) -> Refusal {
    let message = format!("session {session:016x} has ended", session = session.get());
    Refusal::new(ErrorCode::SessionExpired, message)
}

pub(crate) fn stale(address: &Address, held: LeaseId) -> Refusal {
    let message = format!(
        "the lease of message {} of {address} has ended",
        held.offset
    );
    Refusal::new(ErrorCode::StaleDelivery, message)
        .with("address", format!("{address}"))
        .with("offset", format!("{}", held.offset))
}

pub(crate) fn limit_reached(address: &Address, what: &str, limit: u64) -> Refusal {
    Refusal::new(
        ErrorCode::LimitReached,
        format!("{address} has reached its limit of {limit} {what}"),
    )
    .with("address", format!("{address}"))
    .with("limit", format!("{limit}"))
}

/// Details of a refusal because a batch would exceed a limit of a queue.
pub(crate) struct Full<'a> {
    pub(crate) address: &'a Address,
    /// Unit of the limit: `messages` or `bytes`.
    pub(crate) unit: &'static str,
    pub(crate) limit: u64,
    pub(crate) actual: u64,
    pub(crate) batch: &'a BatchHeader,
}

pub(crate) fn queue_full(full: &Full<'_>) -> Refusal {
    let Full {
        address,
        unit,
        limit,
        actual,
        batch,
    } = full;
    let message = format!(
        "{address} is full: it holds {actual} of at most {limit} {unit}, a batch of {} messages \
         and {} bytes does not fit",
        batch.count, batch.bytes
    );
    Refusal::new(ErrorCode::QueueFull, message)
        .with("address", format!("{address}"))
        .with("limit", format!("{limit} {unit}"))
        .with("actual", format!("{actual}"))
        .retry_after_millis(QUEUE_FULL_RETRY_MS)
}
