//! The limits of client sessions. Those of a namespace hold in each shard.

use millrace_types::{SessionLimits, SubjectFilter};

/// Upper bound of a client id. MQTT requires 23 bytes; libraries use UUIDs and host names.
pub const CLIENT_ID_BYTES_MAX: usize = 255;
/// Upper bound of the text of a shared subscription: a prefix, a name and a filter.
pub const SHARED_TEXT_BYTES_MAX: usize = 1_024;
/// How much longer a will waits if the broker has ended the connection to restart, so that an
/// upgrade does not report a whole fleet as offline.
pub const DRAIN_GRACE_MS: u64 = 10_000;

/// The inbox of a connected client has room for at least this many messages, so that a client which
/// keeps up loses nothing to a burst.
pub const CONNECTED_INBOX_MESSAGES_MAX: u32 = 20_000;
/// The same in bytes.
pub const CONNECTED_INBOX_BYTES_MAX: u64 = 64 << 20;
/// How long an inbox keeps that room after the broker has ended the connection to restart.
pub const AWAITED_MS: u64 = 60_000;
/// Feature level from which on it does.
pub const AWAITED_LEVEL: u32 = 6;

/// The limits of a session while its client is connected.
#[must_use]
pub fn while_connected(limits: SessionLimits) -> SessionLimits {
    SessionLimits {
        inbox_messages: limits.inbox_messages.max(CONNECTED_INBOX_MESSAGES_MAX),
        inbox_bytes: limits.inbox_bytes.max(CONNECTED_INBOX_BYTES_MAX),
        ..limits
    }
}

/// Number of messages, and of open packet ids, that a session may have even if its namespace or
/// shard has reached the limit of references.
pub const REFERENCES_ASSURED: usize = 16;

/// Number of packet ids that an inbox uses, from 1 on.
pub const INBOX_PACKET_IDS: u64 = 32_768;
/// The window of an inbox holds this many times the client's Receive Maximum, so that the node can
/// send on while acknowledgements are being committed.
pub(super) const WINDOW_FACTOR: usize = 8;
/// Lower bound of the messages that a window may hold.
pub const WINDOW_MESSAGES_MIN: usize = 32;
/// Upper bound of the messages in a window. It leaves half of an inbox for the newest messages.
pub const WINDOW_MESSAGES_MAX: usize = 512;
/// Upper bound of the bytes in a window; a single message may exceed it.
pub const WINDOW_BYTES_MAX: u64 = SessionLimits::FIXED.inbox_bytes / 2;

/// Upper bound of the sessions of a namespace, about 200 MB with one subscription each.
pub const NAMESPACE_CLIENTS_MAX: u64 = 250_000;
/// Upper bound of the stored subscriptions of a namespace.
pub const NAMESPACE_SUBSCRIPTIONS_MAX: u64 = 1_000_000;
/// Number of messages in inboxes and open packet ids of a namespace at which these stop growing. A
/// message takes 32 bytes of memory.
pub const NAMESPACE_REFERENCES_MAX: u64 = 4_000_000;
/// All namespaces of a shard together may use this many times the limits of one.
pub const SHARD_NAMESPACES_FULL: u64 = 4;

/// Estimate of the memory of a session without subscriptions and messages.
pub const SESSION_MEMORY_BYTES: u64 = 512;

/// Estimate of the memory of a subscription. Each word may need a node of its own in an index.
#[must_use]
pub fn subscription_memory_bytes(filter: &SubjectFilter) -> u64 {
    256 + 512 * filter.words().len() as u64
}

/// Upper bound of the sum of [`super::ClientChange::weight`] in a batch.
pub const CLIENT_BATCH_WEIGHT_MAX: usize = 16_384;
/// Upper bound of the messages in one `ClientCommand::Deliver`.
pub const OFFERS_MAX: usize = 4_096;
/// Approximate upper bound of the references that one command adds or releases, and that one entry
/// releases for sessions that are due. This takes a few milliseconds; the next entry continues.
pub const CLIENT_WORK_MAX: usize = 20_000;
/// Number of references that the end of a connection or session counts as.
pub(super) const SESSION_WORK: usize = 16;

/// Shortest time between two searches of an inbox for expired messages.
pub(super) const SWEEP_MS_MIN: u64 = 10_000;
/// How long a shard recognises the late commands of a node that has sent nothing since: one day.
pub(super) const SENDER_IDLE_MS_MAX: u64 = 24 * 3_600_000;
/// Number of starts of nodes at which the one that has been idle longest is forgotten.
pub(super) const SENDERS_MAX: usize = 256;
