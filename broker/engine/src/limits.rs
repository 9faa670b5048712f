//! The limits of a data shard's state that the engine sets itself. Other limits are declared with a
//! queue or topic and checked by the catalogue (in flight, deliveries, messages, bytes, bindings),
//! or hold in the whole broker (`millrace_types`: batches, notes, names, delays, windows).
//!
//! | what grows | bounded by | at the limit |
//! |---|---|---|
//! | messages, delays, outbox of a queue | declared `messages` and `bytes` | `QUEUE_FULL` |
//! | outbox of a full queue that displaces | `LEAVING_MAX`, `LEAVING_BYTES_MAX` | `QUEUE_FULL` |
//! | outbox of a limited queue whose exchange is missing | the same | the oldest letter goes |
//! | deleted queues with a missing target | `DELETED_QUEUES_MAX` | no more are kept |
//! | leases of a queue | declared `in_flight_max` | deliveries stop |
//! | leases of a session | its window, at most `IN_FLIGHT_MAX` | deliveries to the session stop |
//! | sessions of a queue | `SESSIONS_MAX` | `LIMIT_REACHED` |
//! | sources of a dead-letter queue | `SOURCES_MAX` | `LIMIT_REACHED`; dead letters wait |
//! | cursors of a queue | 2 * `BINDINGS_MAX` topics, `PARTITIONS_MAX` each | refused when bound |
//! | removed bindings of a queue | `REMOVED_BINDINGS_MAX` | the oldest ends |
//! | messages of a partition | declared retention, twice that while a queue lags | trimmed |
//! | arrival numbers of a removed queue | `SOURCES_MAX`, until `ForgetDead` | |
//! | dedup ids of a queue or partition | `DEDUP_IDS_MAX` | `LIMIT_REACHED` |
//! | undecided batches of a producer | `PRODUCER_BATCHES_MAX` | `LIMIT_REACHED` |
//! | ordered producers of a shard | `ORDERED_PRODUCERS_MAX` | the one idle longest is forgotten |
//! | dedup ids of a shard | `DEDUP_IDS_OF_SHARD_MAX` | `LIMIT_REACHED` |
//! | messages that wait for others with their key | `BLOCKED_RUNS_MAX` | later ones wait too |
//! | consumer groups, their members and cursors | the limits in `group` | `LIMIT_REACHED` |
//! | client sessions, their subscriptions | the limits in `client_sessions` | `LIMIT_REACHED` |
//! | inbox of a client session | the limits in `client_sessions` | the oldest message goes |
//! | work of one entry | `EXPIRIES_MAX`, `DELIVERIES_MAX`, `DETACHED_MAX` | the next continues |
//! | dedup ids that one entry forgets | `FORGOTTEN_MAX` | the next continues |

use millrace_types::{
    BINDINGS_MAX, CONDITION_VALUE_BYTES_MAX, CONDITIONS_MAX, Count, HEADER_NAME_BYTES_MAX,
    NAME_BYTES_MAX, NAMESPACE_BYTES_MAX, PARTITIONS_MAX, SUBJECT_BYTES_MAX,
};

use crate::catalogue::REMOVED_BINDINGS_MAX;

/// Upper bound of sessions of one queue. Each session costs memory on every replica, and choosing a
/// session for a message may look at all sessions that have room.
pub const SESSIONS_MAX: usize = 10_000;
/// Upper bound of queues that send their dead letters to one queue: the number of queues that a
/// cluster is designed for.
pub const SOURCES_MAX: usize = 100_000;
/// Upper bound of messages that one `Acquire` leases; `Receive` calls have the same bound.
pub const ACQUIRE_MESSAGES_MAX: Count = 1000;
/// Upper bound of settlements in one command, so that it does not block its worker for long.
pub const SETTLEMENTS_MAX: usize = 10_000;
/// Upper bound of dedup ids that one queue or partition remembers, about 50 MB: enough for 4000
/// messages a second during two minutes, each with its own id.
pub const DEDUP_IDS_MAX: usize = 500_000;
/// Upper bound of dedup ids that all queues and partitions of a shard remember together, about 200
/// MB.
pub const DEDUP_IDS_OF_SHARD_MAX: usize = 2_000_000;
/// Upper bound of undecided batches of one producer in one queue or partition: four times as many
/// as the Millrace client has.
pub const PRODUCER_BATCHES_MAX: usize = 65_536;
/// Upper bound of ordered producers in a shard, about 50 MB. A producer counts once for each queue
/// or partition that it publishes to.
pub const ORDERED_PRODUCERS_MAX: usize = 200_000;
/// The last batches of an ordered producer whose retries are recognised: as many as Kafka's clients
/// have under way.
pub const ORDERED_BATCHES_MAX: usize = 5;
/// Time after its last batch for which an ordered producer is known: one day, as in Kafka.
pub const ORDERED_IDLE_MS_MAX: u64 = 24 * 3_600_000;
/// Upper bound of a session's time to live, one day: a client that is disconnected for longer is
/// not expected back.
pub const SESSION_TTL_MS_MAX: u64 = 24 * 3_600_000;
/// Longest delay of a retry or release from feature level 4 on: ten years, as for a queue's delay.
pub const RETRY_DELAY_MS_MAX: u64 = 87_600 * 3_600_000;
/// Upper bound of the time to live that a queue gives its messages.
pub(crate) const TTL_MS_MAX: u64 = 87_600 * 3_600_000;
/// Messages with one key that a call with `FailurePolicy::Count` gets at once, as in Amazon SQS.
pub const KEY_BATCH_MAX: usize = 10;
/// Upper bound of an encoded number, and of the length before a text or list: a 64-bit varint.
const NUMBER_BYTES_MAX: usize = 10;
/// Upper bound of an encoded address.
const ADDRESS_BYTES_MAX: usize = 3 * NUMBER_BYTES_MAX + NAMESPACE_BYTES_MAX + NAME_BYTES_MAX;
/// Upper bound of an encoded filter.
const FILTER_BYTES_MAX: usize = 3 * NUMBER_BYTES_MAX
    + SUBJECT_BYTES_MAX
    + CONDITIONS_MAX * (3 * NUMBER_BYTES_MAX + HEADER_NAME_BYTES_MAX + CONDITION_VALUE_BYTES_MAX);
/// Upper bound of an encoded `ConfigureQueue`, the largest command without message bodies. It has
/// each filter once, one number for each partition of each bound topic, and about twenty other
/// numbers. Clients can make as many bindings as the declaration of the queue has, and removed
/// bindings are remembered.
pub const CONFIGURE_BYTES_MAX: usize = 2 * ADDRESS_BYTES_MAX
    + 32 * NUMBER_BYTES_MAX
    + (2 * BINDINGS_MAX + REMOVED_BINDINGS_MAX)
        * (ADDRESS_BYTES_MAX
            + 8 * NUMBER_BYTES_MAX
            + FILTER_BYTES_MAX
            + PARTITIONS_MAX as usize * NUMBER_BYTES_MAX);
/// Upper bound, in one queue, of the runs of messages that wait for others with their key: about 24
/// MB. One run is enough for neighbours with the same key.
pub(crate) const BLOCKED_RUNS_MAX: usize = 1_000_000;
/// Upper bound of messages that one entry purges one by one. Neighbours that were never delivered
/// count as one. The next entry continues.
pub(crate) const PURGED_MAX: usize = 10_000;
/// Upper bound of parked messages that one entry retries. The next entry continues.
pub(crate) const RETRIED_MAX: usize = 10_000;
/// Number of messages on their way to other queues at which a full queue stops displacing, so that
/// a full dead-letter queue cannot make it grow without end.
pub const LEAVING_MAX: u64 = 20_000;
/// Bytes of such messages at which a full queue stops displacing.
pub const LEAVING_BYTES_MAX: u64 = 64 << 20;
/// Number of deleted queues in a shard from which on another one keeps no dead letters for a target
/// that is missing. Temporary queues under a policy with a wrong name would otherwise add up.
pub const DELETED_QUEUES_MAX: usize = 1_000;
/// Number of messages up to which a queue without a limit of bytes keeps single sizes, at 4 bytes
/// each. In a longer queue, the errors of averages cancel out.
pub(crate) const SIZES_KEPT_MAX: u64 = 1_000_000;
/// Upper bound of the keys of refused publishes that a queue remembers, about 1 MB; the oldest one
/// is forgotten first.
pub(crate) const REFUSED_KEYS_MAX: usize = 20_000;
/// How long a queue remembers such a key: no publish is under way for longer.
pub(crate) const REFUSED_KEY_MS: u64 = 60_000;
/// Upper bound of messages that one `Change::Send` moves.
pub const SENT_MAX: usize = 1_000;
/// Upper bound of messages that one step of compaction removes, which takes about a millisecond.
pub const SUPERSEDED_MAX: usize = 2_000;
/// Longest time between two checks of the wall clock, while a queue has messages that become ready
/// or expire at a time of day.
pub(crate) const APPOINTMENT_LOOK_MS: u64 = 60_000;
/// Upper bound of leases, delays and sessions that one entry ends, so that no entry blocks its
/// worker for long. The rest stays due: `next_deadline` then lies in the past, so a `Tick` follows
/// at once.
pub(crate) const EXPIRIES_MAX: u32 = 10_000;
/// Upper bound of sessions that one entry checks after a change of leader, to detach them; the next
/// entry continues. Bounded so that no entry blocks its worker for long. Sessions of one queue are
/// detached together, so an entry may exceed this bound by `SESSIONS_MAX`.
pub const DETACHED_MAX: usize = 1_000;
/// Upper bound of dedup ids that one entry forgets, which takes a fraction of a millisecond; the
/// next entry continues.
pub(crate) const FORGOTTEN_MAX: u32 = 1_000;
/// Upper bound of messages that one operation delivers to sessions, which takes a few milliseconds;
/// the next entry continues.
pub const DELIVERIES_MAX: u32 = 10_000;
