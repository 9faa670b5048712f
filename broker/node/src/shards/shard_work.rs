//! The differences between metadata and data shards. [`ShardReplica`] has the common part.

use std::time::Instant;

use bytes::Bytes;
use millrace_engine::DecodeError;
use millrace_host::Host;
use millrace_types::{LogIndex, Refusal, ShardId};

use super::shard_replica::ShardReplica;
use crate::base::reply::Reply;
use crate::base::turn::Turn;
use crate::disk::state::ShardState;

/// Carries out the commands of one kind of shard.
pub(crate) trait ShardWork: Default + Sized {
    type State: ShardState;
    /// A command with its time.
    type Entry;
    /// The caller that waits for the outcome of a command.
    type Caller;
    /// A command without its time, with its caller.
    type Proposal;
    /// A question about the state.
    type Question;

    /// Decodes the commands in an entry of another replica, each with its records.
    ///
    /// # Errors
    /// If this version does not know the command.
    fn decode(
        header: &Bytes,
        body: Bytes,
    ) -> Result<impl Iterator<Item = (Self::Entry, Bytes)>, DecodeError>;

    /// Tells a caller that its command is not carried out, or that the outcome is unknown.
    fn refuse(caller: Self::Caller, refusal: Refusal);

    /// Takes the caller from a proposal that will not be ordered.
    fn caller(proposal: Self::Proposal) -> Self::Caller;

    /// Size of the records of a proposal.
    fn body_bytes(_proposal: &Self::Proposal) -> usize {
        0
    }

    /// The command that marks a cut. `committed` is answered when it is applied or refused.
    fn cut(shard: ShardId, cut: u64, committed: Reply<()>) -> Self::Proposal;

    /// The id of the cut that an entry marks.
    fn cut_of(entry: &Self::Entry) -> Option<u64>;

    fn answer(question: Self::Question, state: Result<&Self::State, Refusal>);

    /// How much to apply before the worker serves its other shards; `None` is unlimited.
    fn turn(host: &dyn Host) -> Option<Turn<'_>>;

    /// Publishes the state that was loaded from the disk to other parts of the node.
    fn opened(shard: &mut ShardReplica<Self>);

    /// Adds the time to a command and proposes it. Called only while this replica leads.
    fn order(shard: &mut ShardReplica<Self>, proposal: Self::Proposal, now: Instant);

    /// Appends the commands that `order` has kept back to share an entry.
    fn flush(_shard: &mut ShardReplica<Self>) {}

    /// Whether `flush` has nothing to do.
    fn is_flushed(&self) -> bool {
        true
    }

    /// Applies a command and answers its caller.
    fn apply(shard: &mut ShardReplica<Self>, next: Ordered<Self>, now: Instant);

    /// Called when all entries that can be applied now have been.
    fn applied(_shard: &mut ShardReplica<Self>, _now: Instant) {}

    /// Called when the replica may know more commands that a majority has in memory.
    fn received(_shard: &mut ShardReplica<Self>) {}

    /// Begins to lead. Proposals that wait for this are ordered afterwards.
    fn begin(shard: &mut ShardReplica<Self>, now: Instant);

    /// Ends everything that only a leader does, because this replica does not lead any more or goes
    /// away.
    fn close(shard: &mut ShardReplica<Self>, refusal: &Refusal);

    /// Called after a snapshot has replaced the state `old`.
    fn installed(shard: &mut ShardReplica<Self>, old: &Self::State);

    /// Whether `housekeeping` has anything to do.
    fn needs_housekeeping(shard: &ShardReplica<Self>) -> bool;

    /// Does periodic work. Called about once a second.
    fn housekeeping(shard: &mut ShardReplica<Self>, now: Instant);

    /// Number of consumers' sessions that are connected to this node.
    fn sessions(&self) -> u64 {
        0
    }
}

/// A committed command.
pub(crate) struct Ordered<W: ShardWork> {
    pub(crate) index: LogIndex,
    pub(crate) entry: W::Entry,
    /// The records of a publish; empty for other commands.
    pub(crate) body: Bytes,
    /// The caller that waits for the outcome; `None` if another replica has ordered the command.
    pub(crate) caller: Option<W::Caller>,
}
