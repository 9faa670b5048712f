//! The options of a node, its limits, and the errors that prevent its start.

use std::path::PathBuf;
use std::time::Duration;

use millrace_engine::catalogue::NodeAddress;
use millrace_storage::{BelongError, JournalOptions, OpenError, SCRUB_BYTES_PER_SECOND_DEFAULT};
use millrace_types::{Founding, SHARDS_DEFAULT};

/// Upper bound of the wait of a `Receive` call. It is shorter than the idle timeouts of common
/// proxies.
pub const WAIT_MAX: Duration = Duration::from_secs(60);
/// Upper bound of the messages in one `Receive`, `Peek` or page of a list: bounds the work of a
/// call.
pub const MESSAGES_MAX: u32 = 1_000;
/// Upper bound of the `Receive` calls that wait at one queue: each takes memory, and is checked
/// when a message arrives.
pub(crate) const WAITING_RECEIVES_MAX: usize = 1_000;
/// Upper bound of the bytes that publishes to one shard have on their way to the disk: several full
/// journal batches, so that the disk is never idle, and no more than a small pod can hold.
pub(crate) const IN_FLIGHT_BYTES_MAX: u64 = 64 << 20;
/// Upper bound of the entries that publishes to one shard have on their way to the disk: bounds
/// what is applied after one sync.
pub(crate) const IN_FLIGHT_ENTRIES_MAX: u64 = 10_000;
/// Upper bound of the bytes in publishes that wait for room, over all calls and streams: four of
/// the largest frames, thousands of small ones. Beyond it, a publish without room is refused at
/// once.
pub(crate) const LOBBY_BYTES_MAX: u64 = 68 << 20;
/// Time after which a refused client should try again: about the duration of two syncs on a slow
/// disk.
pub(crate) const RETRY_AFTER_MS: u64 = 50;
/// Upper bound of the time that a publish waits for room before it is refused. It is longer than a
/// checkpoint takes to make room, and shorter than the time limits of typical callers.
pub const PUBLISH_WAIT_MAX: Duration = Duration::from_secs(5);
/// Upper bound of the time until an admitted publish is answered. Then its outcome is reported as
/// unknown. It is longer than an election, or a checkpoint on a full disk.
pub const ANSWER_WAIT_MAX: Duration = Duration::from_secs(60);
/// Upper bound of the time for which a call that finds no leader is repeated. It covers a handover,
/// which takes three syncs, and the election after a broken connection.
pub const LEADER_WAIT: Duration = Duration::from_secs(1);
/// Upper bound of the time until a question about the present state of a shard is answered or
/// refused: an election, and some time for the network.
pub(crate) const READ_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// Upper bound of the wait for an answer of a worker. A worker that takes longer hangs, usually on
/// the disk.
pub(crate) const ASK_WAIT_MAX: Duration = Duration::from_secs(5);
/// Time after which a read from the disk has failed for its caller: less than calls may take.
pub(crate) const DISK_READ_WAIT_MAX: Duration = Duration::from_secs(15);
/// Upper bound of the questions to one shard that wait for its leader: each holds the memory of a
/// call.
pub(crate) const READERS_WAITING_MAX: usize = 10_000;
/// Upper bound of the calls that ask the leader of the catalogue about a name that this node does
/// not know. Each of them takes a question between nodes, and clients may ask for any name.
pub(crate) const NAMES_SOUGHT_MAX: usize = 256;
/// Interval at which a waiting publish looks for room.
pub(crate) const PUBLISH_LOOK: Duration = Duration::from_millis(10);
/// Publishes are slowed down when message bodies occupy this many quarters of their memory limit.
pub(crate) const CROWDED_QUARTERS: u64 = 3;
/// Upper bound of the delay of a publish that is slowed down. With this delay, even a fast
/// publisher sends less than a checkpoint can write.
pub(crate) const CROWDED_WAIT: Duration = Duration::from_millis(100);
/// Default of the free disk space that is kept for settling, deleting and one checkpoint.
pub(crate) const DISK_RESERVE_BYTES_DEFAULT: u64 = 64 << 20;
/// Default of the memory for message bodies.
pub(crate) const MEMORY_BYTES_DEFAULT: u64 = 512 << 20;
/// Default of the time after which the session of a silent client is detached. The session is
/// closed when the same time has passed once more.
pub(crate) const SESSION_TTL_DEFAULT: Duration = Duration::from_secs(30);
/// Default of the time after which the messages that wait for a consumer return to the queue,
/// because the consumer accepts none.
pub(crate) const STALL_DEFAULT: Duration = Duration::from_secs(10);

/// Smallest number of data shards. With two, every installation uses the code for work across
/// shards.
pub(crate) const SHARDS_MIN: u32 = 2;
/// Divisor of the memory limit: checkpoints start when message bodies take this part of it. The
/// rest is for messages that arrive while a checkpoint is written.
pub(crate) const CHECKPOINT_MEMORY_PARTS: u64 = 8;
/// Upper bound of the disk space that is reserved for checkpoints: what the checkpoints of all
/// shards need with the default memory. The reserve is also at most half of `disk_reserve_bytes`,
/// so that a small disk has room for messages.
const CHECKPOINT_RESERVE_BYTES_MAX: u64 = 64 << 20;
/// Upper bound of the encoded bytes in one event, `Receive`, `Peek` or `Read`, unless the first
/// message alone is larger. It fits into 4 MiB, the default limit of gRPC clients, together with
/// its frame.
pub(crate) const ANSWER_BYTES_MAX: u64 = (4 << 20) - 1024;
/// Upper bound of the bytes that an answer adds to each message: its tag, position, counts, times
/// and lengths.
pub(crate) const WRAPPING_BYTES_MAX: u64 = 160;
/// Divisor of the disk's size: a journal file takes at most this part of it. The journal always has
/// several files, which must leave room for messages on a small disk.
const JOURNAL_DISK_PARTS: u64 = 32;
/// Smallest size of a journal file that is reduced for a small disk.
const JOURNAL_FILE_BYTES_MIN: u64 = 1 << 20;
/// Number of journal files of a running node: the present one, the next one, and some for reuse.
const JOURNAL_FILES: u64 = 4;
/// Upper bound and default of the bytes that one consumer may have in flight.
pub(crate) const CONSUMER_BYTES_MAX: u64 = 64 << 20;

/// Addresses at which other nodes and clients reach a node. An empty text means that an address is
/// unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advertised {
    /// The address for other nodes, `HOST:PORT`.
    pub peer_address: String,
    /// The address for clients, `HOST:PORT`.
    pub client_address: String,
    /// The failure zone of the node.
    pub zone: String,
    /// Addresses for clients of other protocols and networks. An empty one stays as the catalogue
    /// has it, until [`crate::Broker::advertise`] sets it.
    pub addresses: Vec<NodeAddress>,
}

/// Upper bound of the bytes in one step of a pump: small beside a journal batch, so that commands
/// of clients are not delayed.
pub(crate) const STEP_BYTES_MAX: u64 = 1 << 20;
/// Upper bound of the messages in one step of a pump.
pub(crate) const STEP_MESSAGES_MAX: usize = 1_000;
/// How long a call waits until the shards of the changed queues and topics have applied the change.
pub(crate) const APPLY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The data directory; created if it is missing.
    pub data_dir: PathBuf,
    /// Id of the cluster that this node belongs to. A data directory of another cluster is refused.
    /// `None` takes the id from the directory, or creates one.
    pub cluster_id: Option<String>,
    /// The founding record, for a node that is one of several founders. Without one, a node whose
    /// data directory belongs to no cluster founds a cluster alone.
    pub founding: Option<Founding>,
    /// Number of data shards of a new cluster. A data directory that belongs to a cluster and a
    /// founding record have their own number, which takes precedence.
    pub shards: u32,
    /// Number of threads that own the shards.
    pub workers: usize,
    /// Cores that the process may use. By default it is what its affinity and its cgroup allow.
    pub cores: usize,
    /// Memory for message bodies. Checkpoints start at an eighth of it, and publishes are refused
    /// beyond it.
    pub memory_bytes_max: u64,
    /// Publishes are refused if the disk has fewer free bytes than this. In addition, half as much,
    /// up to 64 MiB, is reserved for checkpoints.
    pub disk_reserve_bytes: u64,
    /// Bytes per second that are read in search of damage; 0 reads nothing.
    pub scrub_bytes_per_second: u64,
    /// Bytes per second of all snapshots that are sent to other nodes; 0 means no limit.
    pub snapshot_bytes_per_second: u64,
    /// Bytes of journal after which a shard makes a checkpoint.
    pub checkpoint_journal_bytes: u64,
    /// Entries after which a shard makes a checkpoint: bounds the time a start takes.
    pub checkpoint_entries: u64,
    /// Time for which this node leads a shard before it hands over to the preferred one, which may
    /// just have come back and stop again.
    pub lead_at_least: Duration,
    /// Interval at which the leader of the catalogue asks for the loads of shards. At most one
    /// leader is moved in six of these.
    pub load_interval: Duration,
    /// Load of all shards from which on leaders are spread by load instead of by count, in
    /// estimated microseconds of processor time per second.
    pub busy_load: u64,
    /// The highest feature level that this node offers to its cluster. As long as one node offers a
    /// lower level, the cluster can go back to an older version.
    pub feature_level_max: u32,
    /// Addresses at which other nodes and clients reach this node.
    pub advertised: Advertised,
    /// Time after which the session of a silent client is detached.
    pub session_ttl: Duration,
    /// Time after which the messages that wait for a consumer return to the queue, because the
    /// consumer accepts none.
    pub consumer_stall: Duration,
    /// Longest time limit that a producer may give its transactions.
    pub transaction_timeout_max: Duration,
    /// Sizes of the journal.
    pub journal: JournalOptions,
}

impl NodeOptions {
    /// The default options for a data directory.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            data_dir: data_dir.into(),
            cluster_id: None,
            founding: None,
            shards: SHARDS_DEFAULT,
            workers: (cores / 2).max(1),
            cores,
            memory_bytes_max: MEMORY_BYTES_DEFAULT,
            disk_reserve_bytes: DISK_RESERVE_BYTES_DEFAULT,
            scrub_bytes_per_second: SCRUB_BYTES_PER_SECOND_DEFAULT,
            snapshot_bytes_per_second: 0,
            checkpoint_journal_bytes: 64 << 20,
            checkpoint_entries: 200_000,
            lead_at_least: Duration::from_secs(5),
            load_interval: Duration::from_secs(10),
            busy_load: 100_000,
            feature_level_max: u32::MAX,
            advertised: Advertised::default(),
            session_ttl: SESSION_TTL_DEFAULT,
            consumer_stall: STALL_DEFAULT,
            transaction_timeout_max: Duration::from_millis(
                millrace_engine::transaction::TIMEOUT_MS_MAX,
            ),
            journal: JournalOptions::default(),
        }
    }

    /// Makes journal files smaller, and checkpoints more frequent, for a small disk.
    pub(crate) fn fit(&mut self, capacity_bytes: u64) {
        let part = capacity_bytes / JOURNAL_DISK_PARTS;
        let part = (part - part % JOURNAL_FILE_BYTES_MIN).max(JOURNAL_FILE_BYTES_MIN);
        if part < self.journal.file_bytes {
            // Linked segments may take more space than copies.
            self.journal.links = millrace_storage::LinkOptions::NEVER;
        }
        self.journal.file_bytes = self.journal.file_bytes.min(part);
        self.checkpoint_journal_bytes = self.checkpoint_journal_bytes.min(part);
    }

    /// Free disk space that the first start needs: the reserves, and a journal with files of the
    /// size that `fit` chooses for such a disk.
    #[must_use]
    pub fn free_bytes_min(&self) -> u64 {
        let checkpoints = self.checkpoint_reserve_bytes();
        let reserves = self.disk_reserve_bytes.saturating_add(checkpoints);
        let file_bytes_min = self.journal.file_bytes.min(JOURNAL_FILE_BYTES_MIN);
        let journal = reserves / (JOURNAL_DISK_PARTS / JOURNAL_FILES - 1);
        reserves.saturating_add(journal.max(JOURNAL_FILES * file_bytes_min))
    }

    /// Disk space that is reserved for checkpoints.
    pub(crate) fn checkpoint_reserve_bytes(&self) -> u64 {
        (self.disk_reserve_bytes / 2).min(CHECKPOINT_RESERVE_BYTES_MAX)
    }
}

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The number of data shards is out of range.
    #[error("shards must be {SHARDS_MIN}..={max}, not {given}")]
    Shards {
        /// The configured number.
        given: u32,
        /// The highest possible number.
        max: u32,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The data directory does not belong to the cluster of the founding record.
    #[error("data directory {path} cannot use the founding record")]
    Belong {
        /// Path of the data directory.
        path: PathBuf,
        /// Why the directory refuses the founding record.
        #[source]
        source: BelongError,
    },
    /// The system has no random bits.
    #[error("cannot get random bits")]
    Random(#[source] std::io::Error),
    /// A thread could not be started.
    #[error("cannot start a thread")]
    Thread(#[source] std::io::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_disk_keeps_its_room_for_messages() {
        let mut options = NodeOptions::new("/data");
        options.fit(250 << 20);
        assert_eq!(options.journal.file_bytes, 7 << 20);
        assert_eq!(options.checkpoint_journal_bytes, 7 << 20);

        // The smallest disk that is accepted has room for the reserves and the journal.
        let mut options = NodeOptions::new("/data");
        let free_min = options.free_bytes_min();
        options.fit(free_min);
        let journal = JOURNAL_FILES * options.journal.file_bytes;
        let kept = options.disk_reserve_bytes + options.checkpoint_reserve_bytes();
        assert!(
            (kept + journal..=128 << 20).contains(&free_min),
            "{free_min}"
        );

        let mut options = NodeOptions::new("/data");
        options.fit(100 << 30);
        assert_eq!(
            options.journal.file_bytes,
            JournalOptions::default().file_bytes
        );
    }
}
