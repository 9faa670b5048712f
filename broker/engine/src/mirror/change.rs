//! The commands of links for data shards. Each can be repeated. A new kind goes to the end.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{Address, LogId, NOTE_BYTES_MAX, Offset, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::append::ascend_within;
use super::{CopyChange, DelayChange, ExchangeStage, MirrorAppend, SourceMark};
use crate::command::Command;
use crate::group::{GroupCursors, GroupName};
use crate::refusal;
use crate::spec::Paused;

/// Upper bound of the ranges in a page.
pub(crate) const PAGE_RANGES_MAX: usize = 32_768;
/// Upper bound of the failed messages in a page. Their notes take at most 1 MiB.
pub(crate) const PAGE_FAILED_MAX: usize = 1_024;

/// What `Command::Mirror` does. A command of another epoch or an earlier round is refused with
/// `REVISION_CONFLICT`, also while the shard has not heard of the epoch. The refusal has the latest
/// `round` in its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorChange {
    /// The outcome is `Done`, or `Cursor` with the mirror's end if that is not `from`. A
    /// `MirrorFault` refuses it.
    Append(MirrorAppend),
    /// The outcome is `Done`, or `Cursor` if there is more to remove and it has to be repeated.
    Queue(QueueProgress),
    /// Refused with `IN_USE` while the group has members.
    Group(GroupProgress),
    /// Comes from the catalogue.
    Fence(LinkFence),
    /// Copies or removes messages of a delayed exchange.
    Delayed(DelayChange),
    /// Copies what the source keeps beside its logs. Needs `COPIES_LEVEL`.
    Copy(CopyChange),
}

/// What has become of the messages and bindings of a source's queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueProgress {
    /// The standby's log.
    pub log: LogId,
    /// The link's epoch.
    pub epoch: u64,
    /// Never falls within an epoch.
    pub round: u64,
    /// As the source has made it, but with the receiver's log ids in its bindings.
    pub page: ProgressPage,
}

/// The state of a queue at some of its offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressPage {
    /// The queue at the source.
    pub source: SourceMark,
    /// The offsets that the page describes.
    pub offsets: Range<Offset>,
    /// Ranges with unsettled messages, in ascending order.
    pub alive: Vec<Range<Offset>>,
    /// In ascending order.
    pub failed: Vec<FailedMessage>,
    /// What a person has paused.
    pub paused: Paused,
    /// Only in the page that begins at offset 0.
    pub bindings: Vec<BindingCursor>,
}

/// A message that has failed, or that a consumer has put off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedMessage {
    /// Position of the message in its queue.
    pub offset: Offset,
    /// Number of failed deliveries.
    pub attempts: u32,
    /// When its backoff ends.
    pub until: Option<Wall>,
    /// The last consumer's note if the message is parked.
    pub parked: Option<String>,
}

/// How far a queue has copied a bound partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindingCursor {
    /// Log id of the partition.
    pub partition: LogId,
    /// The first period that is not finished.
    pub period: u64,
    /// `None` if all periods are finished.
    pub cursor: Option<Offset>,
    /// The binding's start, if the cursor has not reached it.
    pub start: Option<Wall>,
}

/// Cursors of a source's group. Setting them also keeps the group from expiring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupProgress {
    /// The group, which is created if necessary.
    pub group: GroupName,
    /// The link's epoch.
    pub epoch: u64,
    /// Never falls within an epoch.
    pub round: u64,
    /// With the receiver's log ids and revision.
    pub cursors: GroupCursors,
}

/// What every shard has to know of links, because its groups and commits name other shards' logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFence {
    /// Topology revision. The shard ignores an older fence.
    pub revision: u64,
    /// The epochs of the links that are not promoted.
    pub epochs: BTreeSet<u64>,
    /// The logs of demoted objects that clients may not change.
    pub sealed: BTreeSet<LogId>,
    /// The delayed exchanges that are mirrors, or handed over. Any shard can keep their messages.
    pub exchanges: BTreeMap<Address, ExchangeStage>,
}

impl ProgressPage {
    /// Checks order and limits.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`.
    pub fn check(&self) -> Result<(), Refusal> {
        let failed = self.failed.iter().map(|it| it.offset..it.offset.plus(1));
        let mut notes = self.failed.iter().filter_map(|it| it.parked.as_ref());
        let is_sound = self.alive.len() <= PAGE_RANGES_MAX
            && self.failed.len() <= PAGE_FAILED_MAX
            && ascend_within(self.alive.iter().cloned(), &self.offsets)
            && ascend_within(failed, &self.offsets)
            && notes.all(|note| note.len() <= NOTE_BYTES_MAX);
        let text = "the source has sent settlements that are out of order or too large";
        is_sound.then_some(()).ok_or_else(|| refusal::invalid(text))
    }
}

impl From<MirrorChange> for Command {
    fn from(change: MirrorChange) -> Self {
        let mirror = Some(Box::new(change));
        Self::Mirror { mirror }
    }
}

impl Command {
    /// The change, if this is a `Command::Mirror`.
    #[must_use]
    pub fn mirror_change(&self) -> Option<&MirrorChange> {
        match self {
            Self::Mirror { mirror } => mirror.as_deref(),
            _ => None,
        }
    }
}
