//! Sends one data shard the changes of the catalogue that it has not applied. They go in portions,
//! and each portion is applied before the next one is sent. So a large change does not block the
//! workers, and commands of clients are applied in between.
//!
//! `Command::Configured` goes alone, after every change was applied. A shard that has applied it
//! ignores all older changes, so a change that the shard had refused would be lost for good.

use std::ops::Range;
use std::sync::Arc;

use millrace_engine::catalogue::Untold;
use millrace_engine::command::Command;
use millrace_engine::{CONFIGURE_BYTES_MAX, Catalogue, HoldStage};
use millrace_storage::JOURNAL_RECORD_BYTES_MAX;
use millrace_types::{LogId, Refusal, ShardId};

use crate::shards::core::Core;
use crate::shards::worker::input::Input;
use crate::view::leaders::Led;

/// Upper bound of the changes in a portion. A portion of this size takes well under a millisecond
/// to make and to apply, and the time for syncs between portions remains small.
const PORTION_MAX: usize = 256;

/// Any configuration of a log fits into a journal record.
const _: () = assert!((CONFIGURE_BYTES_MAX as u64) < JOURNAL_RECORD_BYTES_MAX);

/// Brings one data shard from one topology revision to a later one.
#[derive(Debug)]
pub(crate) struct Round {
    shard: ShardId,
    /// Number of the round. An answer with another number belongs to an earlier round.
    number: u64,
    /// The revision that the shard had applied before the round, and the one that it will have
    /// applied after it.
    revisions: Range<u64>,
    next: NextPortion,
}

/// What a round sends next.
#[derive(Clone, Copy, Debug)]
enum NextPortion {
    /// The first offset of a shard that has lost its data, before any log is created.
    Empty,
    /// The hold of a restored cluster, which has to cover every queue from its creation on, and the
    /// fence of links.
    Hold,
    /// The changes of the logs after this one. The configuration of a log is read from the
    /// catalogue only when it is sent: a log that changes during the round may be sent twice, but
    /// is never missed.
    Changes {
        after: Option<LogId>,
    },
    /// The end of that hold. Objects that wait for their resources are frozen by now.
    Resume,
    /// The revision that the shard has reached.
    Revision,
    Nothing,
}

impl Round {
    /// Prepares the changes for a shard that has applied everything up to revision `done`. Nothing
    /// is sent before `go_on` is called.
    pub(crate) fn new(catalogue: &Catalogue, shard: ShardId, done: u64, number: u64) -> Self {
        Self {
            shard,
            number,
            revisions: done..catalogue.revision(),
            next: NextPortion::Empty,
        }
    }

    /// The number that the round was created with.
    pub(crate) const fn number(&self) -> u64 {
        self.number
    }

    /// The revision that the shard will have applied after this round.
    pub(crate) const fn revision(&self) -> u64 {
        self.revisions.end
    }

    /// Whether the last portion has been sent.
    pub(crate) const fn is_over(&self) -> bool {
        matches!(self.next, NextPortion::Nothing)
    }

    /// Sends the next portion. `Input::Configured` arrives when it has been applied or refused.
    pub(crate) fn go_on(&mut self, core: &Arc<Core>, catalogue: &Catalogue) {
        let portion = self.portion(catalogue);
        let (shard, number, asking) = (self.shard, self.number, Arc::clone(core));
        // The last known leader of an emptied shard may be its lost replica, which has returned.
        let emptied = catalogue.empty_command(shard, self.revisions.start);
        let successor = emptied.and_then(|_| catalogue.roster().only_copy(shard));
        let led = successor.map(|it| match it.node == core.id() {
            true => Led::Here,
            false => Led::There(it.node),
        });
        core.host.spawn(Box::pin(async move {
            let done = match led.unwrap_or_else(|| asking.led(shard)) {
                Led::There(leader) => asking.order_all(leader, shard, portion).await,
                Led::Here | Led::Nobody => asking.propose_all(shard, portion).await,
            };
            tell(&asking, (shard, number), done);
        }));
    }

    /// The next portion; never empty.
    fn portion(&mut self, catalogue: &Catalogue) -> Vec<Command> {
        let hold = |stage| catalogue.hold_command(self.revisions.start, stage);
        if matches!(self.next, NextPortion::Empty) {
            self.next = NextPortion::Hold;
            if let Some(command) = catalogue.empty_command(self.shard, self.revisions.start) {
                return vec![command];
            }
        }
        if matches!(self.next, NextPortion::Hold) {
            self.next = NextPortion::Changes { after: None };
            let fence = catalogue.fence_command(self.revisions.start);
            let portion = Vec::from_iter(hold(HoldStage::Held).into_iter().chain(fence));
            if !portion.is_empty() {
                return portion;
            }
        }
        while let NextPortion::Changes { after } = self.next {
            let untold = catalogue.untold(self.shard, self.revisions.start, after, PORTION_MAX);
            let after = untold.last().map(Untold::log);
            self.next = match untold.len() {
                PORTION_MAX => NextPortion::Changes { after },
                _ => NextPortion::Resume,
            };
            let commands = untold.iter();
            let commands = commands.filter_map(|log| catalogue.command_for(self.shard, log));
            let portion: Vec<Command> = commands.collect();
            if !portion.is_empty() {
                return portion;
            }
        }
        if matches!(self.next, NextPortion::Resume) {
            self.next = NextPortion::Revision;
            if let Some(command) = hold(HoldStage::Ended) {
                return vec![command];
            }
        }
        self.next = NextPortion::Nothing;
        let revision = self.revisions.end;
        vec![Command::Configured { revision }]
    }
}

/// Reports the result of a portion to the metadata shard.
fn tell(core: &Core, (shard, number): (ShardId, u64), done: Result<(), Refusal>) {
    if let Ok(slot) = core.slots.serving(ShardId::METADATA) {
        slot.inbox.send(Input::Configured(shard, number, done));
    }
}
