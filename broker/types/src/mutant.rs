//! Known bugs that tests can switch on, to prove that the simulations find each of them. Without
//! the feature `mutants`, which no build of the workspace enables, none can be switched on, and
//! each check is the constant `false`.

/// A known bug. Each variant says what the broker does wrong while the bug is switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The journal acknowledges a write before it has synced it.
    AckBeforeSync,
    /// The journal does not sync the directory after it has created a file, so a crash can lose the
    /// file.
    DirectorySyncMissing,
    /// Recovery reads the journal from the page cache, which can have batches that a failed sync
    /// did not write to the disk.
    CacheTrusted,
    /// Recovery drops the last batch of the journal although it is intact.
    TailCutTooFar,
    /// The checksum of a message body is not verified.
    ChecksumSkipped,
    /// Compaction removes a tombstone together with the older messages of its key.
    TombstoneRemovedEarly,
    /// A state that was loaded from a checkpoint has no leases.
    LeaseNotPersisted,
    /// Trimming a partition removes one message too many.
    TrimOffByOne,
    /// The journal drops entries before the checkpoint that covers them is durable.
    ReleasedBeforeCheckpoint,
    /// A state that was loaded from a checkpoint has lost the cursors of all bindings.
    CursorNotPersisted,
    /// A dead-letter queue stores a dead letter again each time it arrives.
    NumberNotChecked,
    /// A state that was loaded from a checkpoint has a settled message that can be delivered again.
    SettledWrittenAsLive,
    /// Replay of the journal skips an entry.
    ReplaySkipsEntry,
    /// A failed delivery does not count towards the attempts.
    AttemptsNotCounted,
    /// An expired lease counts as a failed delivery although the message was never sent to the
    /// consumer.
    UnsentCounted,
    /// A checkpoint claims to cover an entry that is not applied yet.
    CheckpointCoversMore,
    /// The scrubber reads stored data but does not verify it.
    ScrubberLooksAway,
    /// A file whose checksum does not match counts as damaged after the first read, without a
    /// second one.
    MisreadTrusted,
    /// Recovery accepts a journal batch with an old sequence number in place of the expected one.
    SequenceNotChecked,
    /// A damaged journal batch makes all shards unavailable, also those that have no entry in it.
    DamageSpreads,
    /// A damaged checkpoint is treated as if there were none.
    DamagedCheckpointSkipped,
    /// Dead letters are sent to a queue's new dead-letter queue, although the previous one may have
    /// them.
    RecallSkipped,
    /// A group takes a commit whatever member and generation it names.
    OldGenerationCommits,
    /// The repeated batch of an ordered producer is stored again.
    NumberAcceptedTwice,
    /// A member gets a partition that its former owner has not released.
    TwoOwners,
    /// A replica sends its vote before it has synced it.
    VotedBeforeSync,
    /// A follower accepts entries before it has synced them.
    AcceptedBeforeSync,
    /// A lone voter sends entries of a term that it has not synced.
    LeadBeforeSync,
    /// A replica hands out entries to be applied before it has synced them.
    AppliedBeforeSync,
    /// A replica does not write a new commit index together with new entries.
    CommitNotWritten,
    /// A removed replica is deleted before a majority has on disk that the removal is committed.
    MembersNotConfirmed,
    /// A leader commits entries of an earlier term by counting their replicas.
    CommitOfOldTerm,
    /// A leader answers a read without asking a majority whether it still leads.
    StaleRead,
    /// A snapshot replaces a log that is further ahead.
    SnapshotOverNewerLog,
    /// A replica whose disk was wiped returns under its old id.
    IdUsedAgain,
    /// The message bodies in a snapshot are not verified when they arrive.
    ChunkNotVerified,
    /// A snapshot takes effect before its message bodies are synced.
    InstallBeforeSync,
    /// The segments that a snapshot has kept are removed with the state that it replaces.
    KeptSegmentRemoved,
    /// A snapshot leaves out a whole run, although its receiver keeps only some of it.
    PartlyKeptNotSent,
    /// A queue that orders messages by key delivers them without waiting for earlier ones.
    KeyIgnored,
    /// Later messages with the key of a parked message are delivered.
    ParkedYields,
    /// A state that was loaded from a checkpoint has forgotten when its bindings start, so a queue
    /// gets messages that are older than its binding.
    StartForgotten,
    /// A state that was loaded from a checkpoint or snapshot has no dedup ids.
    DedupForgotten,
    /// A leader commits entries that only its own disk has.
    CommittedAlone,
    /// A leader reports entries as replicated that only its own memory has.
    ReceivedAlone,
    /// When a leader loses leadership, clients learn that their commands were not applied, although
    /// the outcome is unknown.
    LostLeadNotApplied,
    /// A new leader lets leases run on during the time without a leader, so that they expire.
    FailoverExpiresLeases,
    /// A replica that has lost part of its log continues with the rest instead of being
    /// quarantined.
    QuarantinedVotes,
    /// A replica whose disk was restored from an old copy votes.
    RestoredVotes,
    /// A node routes by its view of the catalogue without a lease, so it can miss a binding.
    RoutedByOutdatedView,
    /// A connection is not told that a later one has taken its client id.
    TakeoverNotTold,
    /// A lasting session forgets the packet id of a QoS 2 message that it has accepted.
    PacketIdForgotten,
    /// A retained message is routed before its last value is committed.
    RoutedBeforeRetained,
    /// The wills of a node's connections are dropped when the node is gone.
    WillLostWithNode,
    /// A leader takes commands again before all shards have paused for the cut of a backup.
    ShardReleasedEarly,
    /// Pruning deletes a pack that a remaining backup needs.
    NeededPackPruned,
    /// A backup leaves out the bodies of messages that were settled after its moment.
    SettledAfterCutOmitted,
    /// A state that was loaded from a checkpoint treats undecided messages as committed.
    OpenRangesForgotten,
    /// A shard takes a write of a transaction that it has finished.
    WriteAfterAbort,
    /// A delayed request to end a transaction ends its producer's next one.
    LateEndAccepted,
    /// A binding copies undecided messages.
    PumpPassesStableEnd,
    /// An undecided message supersedes the older ones of its key.
    CompactionPassesStableEnd,
    /// A participant aborts an overdue transaction without asking its coordinator.
    ParticipantAbortsAlone,
    /// A group does not say that a transaction is about to move a cursor.
    PendingCursorRead,
    /// A commit publishes although one of its leases has ended.
    CommitDespiteStaleTag,
    /// A state that was loaded from a checkpoint has no ids of commits.
    CommitIdsForgotten,
    /// A lease expires although a transaction has pinned it.
    PinnedLeaseExpires,
    /// A restore releases the leases that a transaction has pinned.
    RestoreReleasesPin,
    /// A mirror appends a batch wherever it ends.
    MirroredTwice,
    /// A link applies settlements and cursors before the messages of their time have arrived.
    ProgressBeforeMessages,
    /// A round of a link makes no further pass after a standby queue got a hole.
    OnePassDespiteHoles,
    /// A source tells its ends while committed messages are still in an outbox.
    LanesNotAwaited,
    /// A link copies undecided messages.
    OpenRecordMirrored,
    /// A shard takes commands of a link after its promotion.
    OldEpochAccepted,
    /// A forced promotion uses offsets again that the source may have given.
    PromotedWithoutJump,
    /// A standby queue expires messages by its own clock.
    StandbyExpires,
    /// A mirror goes on although the source has removed a tombstone that it never got.
    MissedTombstoneIgnored,
    /// A mirror goes on although its source was restored.
    RestoredSourceFollowed,
    /// The balance counts an acknowledged message as cancelled.
    AckMiscounted,
}

impl Mutant {
    /// Bugs that the simulation of a single node finds.
    pub const ALL: [Self; 26] = [
        Self::AckMiscounted,
        Self::TombstoneRemovedEarly,
        Self::KeyIgnored,
        Self::ParkedYields,
        Self::StartForgotten,
        Self::AckBeforeSync,
        Self::DirectorySyncMissing,
        Self::CacheTrusted,
        Self::TailCutTooFar,
        Self::ChecksumSkipped,
        Self::LeaseNotPersisted,
        Self::TrimOffByOne,
        Self::ReleasedBeforeCheckpoint,
        Self::CursorNotPersisted,
        Self::NumberNotChecked,
        Self::SettledWrittenAsLive,
        Self::ReplaySkipsEntry,
        Self::AttemptsNotCounted,
        Self::UnsentCounted,
        Self::CheckpointCoversMore,
        Self::ScrubberLooksAway,
        Self::MisreadTrusted,
        Self::SequenceNotChecked,
        Self::DamageSpreads,
        Self::DamagedCheckpointSkipped,
        Self::RecallSkipped,
    ];
    /// Bugs that the seeds with consumer groups and ordered producers find.
    pub const GROUPS: [Self; 3] = [
        Self::OldGenerationCommits,
        Self::NumberAcceptedTwice,
        Self::TwoOwners,
    ];
    /// Bugs that the seeds with sessions of clients find.
    pub const CLIENTS: [Self; 4] = [
        Self::TakeoverNotTold,
        Self::PacketIdForgotten,
        Self::RoutedBeforeRetained,
        Self::WillLostWithNode,
    ];
    /// Bugs that the seeds with backups find.
    pub const BACKUPS: [Self; 3] = [
        Self::ShardReleasedEarly,
        Self::NeededPackPruned,
        Self::SettledAfterCutOmitted,
    ];
    /// Bugs that the simulation of replicas (`broker/replica/tests`) finds.
    pub const REPLICA: [Self; 11] = [
        Self::VotedBeforeSync,
        Self::AcceptedBeforeSync,
        Self::LeadBeforeSync,
        Self::AppliedBeforeSync,
        Self::CommitNotWritten,
        Self::MembersNotConfirmed,
        Self::CommitOfOldTerm,
        Self::StaleRead,
        Self::SnapshotOverNewerLog,
        Self::IdUsedAgain,
        Self::ReceivedAlone,
    ];
    /// Bugs that only a simulation of several whole nodes finds.
    pub const CLUSTER: [Self; 12] = [
        Self::CommittedAlone,
        Self::ReceivedAlone,
        Self::LostLeadNotApplied,
        Self::FailoverExpiresLeases,
        Self::ChunkNotVerified,
        Self::InstallBeforeSync,
        Self::KeptSegmentRemoved,
        Self::PartlyKeptNotSent,
        Self::DedupForgotten,
        Self::QuarantinedVotes,
        Self::RestoredVotes,
        Self::RoutedByOutdatedView,
    ];
}

/// Whether this known bug is switched on in the current thread.
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::mutant::is_on($crate::mutant::Mutant::$name)
    };
}

/// Always `false`, because this build has no known bugs to switch on.
#[cfg(not(feature = "mutants"))]
#[must_use]
#[inline]
pub const fn is_on(_mutant: Mutant) -> bool {
    false
}

#[cfg(feature = "mutants")]
pub use switch::{is_on, switch_on};

#[cfg(feature = "mutants")]
mod switch {
    extern crate std;

    use core::cell::Cell;

    use super::Mutant;

    std::thread_local! {
        static ON: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Whether this known bug is switched on in the current thread.
    #[must_use]
    pub fn is_on(mutant: Mutant) -> bool {
        ON.with(|on| on.get() == Some(mutant))
    }

    /// Switches on one bug in the current thread and switches off all others; `None` switches off
    /// all.
    pub fn switch_on(mutant: Option<Mutant>) {
        ON.with(|on| on.set(mutant));
    }
}
