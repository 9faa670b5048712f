//! A replica's part in a cut. A leader pauses, and appends the cut's entry only if its log has not
//! grown since. A keeper freezes its state right after that entry.
//!
//! Guarantees: commands wait during a pause, in their order, and none is refused for it. A pause
//! ends by itself. Only a replica that was told to expect a cut freezes anything, so a replay of
//! the journal does not.

use std::time::{Duration, Instant};

use millrace_storage::FrozenCut;
use millrace_types::{ErrorCode, Refusal, Term};
use tokio::sync::watch;

use super::ShardReplica;
use crate::base::pooled::Pooled;
use crate::base::reply::Reply;
use crate::disk::state::ShardState;
use crate::model::cuts::{LogEnd, StateFacts};
use crate::shards::shard_log::Standing;
use crate::shards::shard_work::ShardWork;

/// Upper bound of a pause. It is far below all timeouts of clients and sessions.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A pause also ends when records of this size wait: half of what a log takes at once.
const PAUSED_BYTES_MAX: usize = 32 << 20;

/// A replica right after the cut's entry.
pub(crate) struct FrozenReplica {
    pub(crate) cut: Pooled<FrozenCut>,
    pub(crate) facts: StateFacts,
    /// Closed when the replica is removed. The node's next replica of the shard has files of the
    /// same names, which a cut that outlived this one would delete.
    pub(crate) replica: watch::Receiver<()>,
}

/// What a worker tells a replica about a cut.
pub(crate) enum CutStep {
    /// Freeze the state after the cut's entry, which is proposed later, in this term.
    Expect {
        term: Term,
        /// Answered as soon as the replica expects the entry.
        ready: Reply<()>,
        frozen: Reply<FrozenReplica>,
    },
    /// Take no commands, if this replica leads in this term.
    Pause(Term, Reply<LogEnd>),
    /// Append the cut's entry if the log still ends here, and take commands again. The answer is
    /// the length of the pause, and comes when the entry is committed.
    Append(LogEnd, Reply<Duration>),
    /// Take commands again.
    Resume,
}

/// A leader that takes no commands.
pub(super) struct Pause {
    cut: u64,
    since: Instant,
    /// Size of the records that wait.
    bytes: usize,
}

/// The cut whose entry a keeper waits for.
pub(super) struct ExpectedCut {
    pub(super) cut: u64,
    pub(super) term: Term,
    frozen: Reply<FrozenReplica>,
}

impl CutStep {
    pub(crate) fn refuse(self, refusal: Refusal) {
        match self {
            Self::Expect { ready, .. } => ready.answer(Err(refusal)),
            Self::Pause(_, reply) => reply.answer(Err(refusal)),
            Self::Append(_, reply) => reply.answer(Err(refusal)),
            Self::Resume => {}
        }
    }
}

impl<W: ShardWork> ShardReplica<W> {
    pub(super) fn take_cut_step(&mut self, cut: u64, step: CutStep, now: Instant) {
        match step {
            CutStep::Expect {
                term,
                ready,
                frozen,
            } if term == self.log.term() => {
                self.expect_nothing("another cut has begun");
                self.expected = Some(ExpectedCut { cut, term, frozen });
                ready.answer(Ok(()));
            }
            CutStep::Expect { ready, .. } => ready.answer(Err(self.void(OTHER_LEADER))),
            CutStep::Pause(term, reply) => reply.answer(self.pause(cut, term, now)),
            CutStep::Append(end, reply) => self.append_cut(cut, end, reply, now),
            CutStep::Resume => self.resume_after(cut, now),
        }
    }

    /// Keeps a proposal until the pause is over.
    #[cold]
    pub(super) fn propose_later(&mut self, proposal: W::Proposal, now: Instant) {
        let bytes = W::body_bytes(&proposal);
        self.held.push(proposal);
        if let Some(pause) = &mut self.pause {
            pause.bytes += bytes;
            if pause.bytes >= PAUSED_BYTES_MAX {
                let cut = pause.cut;
                self.resume_after(cut, now);
            }
        }
    }

    /// Ends a pause that has lasted too long. Returns when to look again.
    pub(super) fn resume_if_due(&mut self, now: Instant) -> Option<Instant> {
        let Pause { cut, since, .. } = *self.pause.as_ref()?;
        if now < since + PAUSE_MAX {
            return Some(since + PAUSE_MAX);
        }
        self.resume_after(cut, now);
        None
    }

    /// Hands the present state to the keeper. Called right after the expected entry is applied.
    pub(super) fn freeze_for_cut(&mut self) {
        let Some(ExpectedCut { term, frozen, .. }) = self.expected.take() else {
            return;
        };
        let state = &self.state;
        let cut = state.store().freeze(state.applied(), term, state.freeze());
        frozen.answer(Ok(FrozenReplica {
            cut: Pooled::new(&self.core.host, cut),
            facts: state.facts(),
            replica: self.alive.subscribe(),
        }));
    }

    /// Tells a keeper that its cut will not come.
    pub(super) fn expect_nothing(&mut self, why: &str) {
        if let Some(expected) = self.expected.take() {
            expected.frozen.answer(Err(self.void(why)));
        }
    }

    fn pause(&mut self, cut: u64, term: Term, now: Instant) -> Result<LogEnd, Refusal> {
        if self.log.standing() != Standing::Leads(term) {
            return Err(self.void(OTHER_LEADER));
        }
        // A call that comes again, or too late, must not make clients wait again.
        if self.resumed.is_some_and(|(resumed, _)| resumed == cut) {
            return Err(self.void("the pause is over"));
        }
        let (since, bytes) = (now, 0);
        if self.pause.get_or_insert(Pause { cut, since, bytes }).cut != cut {
            return Err(self.void("it pauses for another cut"));
        }
        if millrace_types::mutant!(ShardReleasedEarly) {
            self.resume_after(cut, now);
        }
        Ok(self.log_end())
    }

    fn append_cut(&mut self, cut: u64, end: LogEnd, reply: Reply<Duration>, now: Instant) {
        // This check alone decides. If the log has not grown, the pause has lasted in effect, even
        // if it has ended by itself.
        let has_grown = self.log_end() != end && !millrace_types::mutant!(ShardReleasedEarly);
        let paused = match (&self.pause, self.resumed) {
            (Some(pause), _) if pause.cut == cut => now.saturating_duration_since(pause.since),
            (_, Some((resumed, paused))) if resumed == cut => paused,
            _ => Duration::ZERO,
        };
        if self.log.standing() != Standing::Leads(end.term) {
            reply.answer(Err(self.void(OTHER_LEADER)));
        } else if has_grown {
            let millis = paused.as_millis();
            let why = format!("it went on after {millis} ms, before all leaders had paused");
            reply.answer(Err(self.void(&why)));
        } else {
            let committed = Reply::to(move |result| reply.answer(result.map(|()| paused)));
            let proposal = W::cut(self.id, cut, committed);
            W::order(self, proposal, now);
        }
        self.resume_after(cut, now);
    }

    /// Ends the pause for this cut, and proposes what has waited.
    fn resume_after(&mut self, cut: u64, now: Instant) {
        let Some(pause) = self.pause.take_if(|pause| pause.cut == cut) else {
            self.resumed.take_if(|(resumed, _)| *resumed != cut);
            self.resumed.get_or_insert((cut, Duration::ZERO));
            return;
        };
        self.resumed = Some((cut, now.saturating_duration_since(pause.since)));
        for proposal in std::mem::take(&mut self.held) {
            self.propose(proposal, now);
        }
    }

    fn log_end(&self) -> LogEnd {
        let last = self.log.last_mark();
        LogEnd {
            shard: self.id,
            term: last.term,
            index: last.index,
        }
    }

    /// The refusal for a cut that is void without a fault of this node.
    fn void(&self, why: &str) -> Refusal {
        Refusal::new(ErrorCode::NotLeader, format!("shard {}: {why}", self.id))
    }
}

pub(super) const OTHER_LEADER: &str = "its leader has changed";
