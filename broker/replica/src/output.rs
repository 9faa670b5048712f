//! What a replica asks its caller to do, and what it reports about itself.

use millrace_types::{LogIndex, ReplicaId, Term};

use super::entry::Entry;
use super::error::NotLeader;
use super::message::Message;
use super::recovered::Point;

/// Number of a [`Write`]. Later writes have higher numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadyNumber(pub(crate) u64);

/// The part of a replica's state that Raft requires to survive a crash, besides the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that the replica has seen.
    pub term: Term,
    /// The replica that got this replica's vote in `term`.
    pub vote: Option<ReplicaId>,
    /// The commit index when this was written. It may lag behind, but once it has passed a
    /// membership change, it is written with the next entries. So a replica that accepts a
    /// membership change knows that the previous one was committed.
    pub commit: LogIndex,
}

/// What the caller has to make durable as one append, in this order: the snapshot's point, the
/// entries, the hard state. A crash before the sync may leave only the beginning of the append. The
/// order ensures that a commit index is never on disk without the entries that it covers: it would
/// declare older entries at the same indexes committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Number to pass to `synced`.
    pub number: ReadyNumber,
    /// The state that came with a `Snapshot` message replaces the whole log and the state machine.
    /// Calling `synced` says that both have it.
    pub install: Option<Point>,
    /// Consecutive entries. If the log has the first one's index already, they replace that entry
    /// and all later ones.
    pub entries: Vec<Entry>,
    /// The new hard state, if it has to be written.
    pub hard_state: Option<HardState>,
}

/// What the caller has to do next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// Data to write. The caller calls `synced` when it is durable, in the order of the numbers.
    pub write: Option<Write>,
    /// Messages to send at once, in this order for each receiver. Any of them may be lost. The
    /// caller reports what became of a `Snapshot` with `snapshot_sent` or `snapshot_failed`.
    pub messages: Vec<Message>,
    /// Entries to apply, in order. All of them are synced on this replica. The caller reports
    /// progress with `applied`.
    pub committed: Vec<Entry>,
    /// A majority has everything up to this index in memory. Only set after `want_receipts`, and
    /// only when there is progress.
    pub received: Option<LogIndex>,
    /// Set if role, term or leader has changed.
    pub status: Option<Status>,
    /// Answers to `read_index`.
    pub reads: Vec<Read>,
    /// Entries to read from the journal, for followers that are behind. The caller answers each
    /// with `entries_loaded`.
    pub loads: Vec<Load>,
    /// A follower needs a later snapshot than there is. The caller makes a checkpoint, then calls
    /// `snapshot_made`.
    pub wants_snapshot: bool,
}

/// The role of a replica in its term, as in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one to be elected.
    Follower,
    /// Asks the other voters for their votes.
    Candidate,
    /// Takes commands and sends entries to the followers.
    Leader,
}

/// Role, term and leader as one replica sees them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// Role of this replica.
    pub role: Role,
    /// Latest term that this replica knows.
    pub term: Term,
    /// The leader of that term, if this replica knows it.
    pub leader: Option<ReplicaId>,
}

/// Names a read. The caller of `read_index` chooses it and gets it back with the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadToken(pub u64);

/// The answer to a `read_index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The token that the caller passed to `read_index`.
    pub token: ReadToken,
    /// A state machine that has applied everything up to this index has everything that was
    /// acknowledged before the call.
    pub answer: Result<LogIndex, NotLeader>,
}

/// A request to read entries from the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// Index of the first entry.
    pub from: LogIndex,
    /// Index after the last entry. The caller may return fewer entries.
    pub to: LogIndex,
    /// Bytes of entries to return at most; a single larger entry is returned alone.
    pub bytes_max: u64,
}

/// How a leader sends entries to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// The leader finds out where the follower's log matches its own.
    Probing,
    /// The leader sends entries as they are added, without waiting for each answer.
    Replicating,
    /// The follower is too far behind for entries, and a snapshot is on its way to it.
    Snapshot,
}

/// How far a member is, as its leader knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member; the leader itself is one of them.
    pub replica: ReplicaId,
    /// The member has synced everything up to this index.
    pub matched: LogIndex,
    /// Like `matched`, but if a snapshot is on its way to the member, the index at which that ends.
    /// Only later entries still have to be sent.
    pub has: LogIndex,
    /// How the leader sends entries to the member.
    pub flow: Flow,
    /// Whether the leader has heard from the member lately.
    pub active: bool,
}

impl Progress {
    /// Whether the member is alive and receives entries as they are added to a log that ends at
    /// `last`. A member that comes back while the log does not grow stays in `Probing` until the
    /// next entry, so having all entries counts as well.
    #[must_use]
    pub fn keeps_up(&self, last: LogIndex) -> bool {
        self.active && (self.flow == Flow::Replicating || self.matched >= last)
    }
}
