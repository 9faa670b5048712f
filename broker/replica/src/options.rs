//! Options and limits of a replica. The defaults suit a broker; tests use smaller numbers.

use millrace_types::{ReplicaId, ShardId};

use super::error::OpenError;

/// Upper bound of a shard's members. Each node has a replica of the metadata shard, and all of
/// these may be moving to other nodes at the same time. Placement keeps the number of voters small.
pub const MEMBERS_MAX: usize = 64;
/// Default number of ticks between heartbeats. With the default election timeout, three heartbeats
/// in a row may be lost before an election starts.
pub const HEARTBEAT_TICKS: usize = 2;
/// Upper bound of terms and indexes. No log lives long enough to reach it, and below it the sum of
/// two numbers cannot overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

/// What a replica has to know when it starts.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The replica's id. A replica whose disk has lost data needs a new one.
    pub id: ReplicaId,
    /// The shard, for log lines.
    pub shard: ShardId,
    /// Minimum election timeout in ticks; each timeout is drawn between this and twice as much. At
    /// 100 ms a tick, a dead leader is replaced after 0.8 to 1.6 s, and a leader that reaches no
    /// majority steps down within 0.8 s.
    pub election_ticks: usize,
    /// Ticks between a leader's heartbeats; fewer than `election_ticks`.
    pub heartbeat_ticks: usize,
    /// Ticks for which a follower answers heartbeats although no sync returns. After that its disk
    /// counts as hanging, and the leader sees a failed follower.
    pub sync_ticks_max: usize,
    /// Bytes of entries in one message; a single larger entry is sent alone. Large enough that a
    /// busy shard needs few messages, small enough that a heartbeat does not wait long behind one.
    pub append_bytes_max: u64,
    /// Messages with entries in flight to one follower. Multiplied by `append_bytes_max`, this
    /// bounds what a slow link has to hold.
    pub in_flight_max: usize,
    /// Bytes of entries that one `Ready` hands out to be applied; a single larger entry is handed
    /// out alone. Bounds how long a worker's turn takes.
    pub apply_bytes_max: u64,
    /// Bytes of entries that are not applied yet. Beyond this, a leader refuses commands. A
    /// follower refuses entries when its committed but unapplied entries reach this size.
    pub unapplied_bytes_max: u64,
    /// Bytes of applied entries kept in memory, for followers that are a little behind.
    pub window_bytes_max: u64,
    /// Bytes of entries that are written before the commit index is written again; with 0, each new
    /// one is written with the next entries. After a crash, the replica keeps these entries in
    /// memory until a leader says that they are committed.
    pub commit_lag_bytes_max: u64,
    /// Bytes of one entry, header and body together, as much as a journal record can hold.
    pub entry_bytes_max: u64,
    /// Reads that wait for a majority. Each takes only a few bytes; the limit exists so that memory
    /// is bounded.
    pub reads_max: usize,
}

impl ReplicaOptions {
    /// The defaults, for a broker that ticks every 100 ms.
    #[must_use]
    pub const fn new(shard: ShardId, id: ReplicaId) -> Self {
        Self {
            id,
            shard,
            election_ticks: 8,
            heartbeat_ticks: HEARTBEAT_TICKS,
            sync_ticks_max: 50,
            append_bytes_max: 1 << 20,
            in_flight_max: 64,
            apply_bytes_max: 4 << 20,
            unapplied_bytes_max: 64 << 20,
            window_bytes_max: 16 << 20,
            commit_lag_bytes_max: 128 << 10,
            entry_bytes_max: 32 << 20,
            reads_max: 64 << 10,
        }
    }

    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let bad = if self.id.get() == 0 {
            "the replica's id is 0"
        } else if self.heartbeat_ticks == 0 || self.election_ticks <= self.heartbeat_ticks {
            "an election must take longer than a heartbeat"
        } else if self.in_flight_max == 0 {
            "a follower needs a message in flight"
        } else {
            return Ok(());
        };
        Err(OpenError::Options(bad))
    }

    /// The options in the form that raft-rs uses. `applied` is the last applied index.
    pub(crate) fn config(&self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.id.get(),
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            applied,
            max_size_per_msg: self.append_bytes_max,
            max_inflight_msgs: self.in_flight_max,
            max_committed_size_per_ready: self.apply_bytes_max,
            check_quorum: true,
            pre_vote: true,
            // `send_unsent` announces commits, together with the entries that leave at the same
            // time.
            skip_bcast_commit: true,
            ..raft::Config::default()
        }
    }
}
