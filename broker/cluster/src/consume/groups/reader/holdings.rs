//! The partitions of one stream in a group: how far each is sent, handled and stored, and whose
//! turn it is. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use millrace_node::{BeatReply, Credit, OwnedPartition, ReadAnswer};
use millrace_proto::v1;
use millrace_types::Refusal;

use super::GroupEvent;
use crate::base::argument::invalid;

/// Upper bound for the messages of one read. After it, the next partition has its turn.
const READ_MESSAGES_MAX: u64 = 1_000;

/// Offsets by partition.
pub(super) type PartitionOffsets = BTreeMap<u32, u64>;

/// The cursors of the group in the stream's topic.
pub(super) struct StartCursors {
    pub(super) stored: PartitionOffsets,
    /// The partitions whose cursors an open transaction may still move. They cannot start yet.
    pub(super) pending: BTreeSet<u32>,
}

#[derive(Debug)]
pub(super) struct Holdings {
    partitions: BTreeMap<u32, Holding>,
    window: Credit,
    /// The partitions that may have messages, and room for them.
    due: VecDeque<u32>,
    is_starting: bool,
    may_have_unstored: bool,
    /// A partition has gone since the last heartbeat.
    has_released: bool,
}

/// What to read next.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextRead {
    pub(super) partition: u32,
    pub(super) from: u64,
    pub(super) messages_max: u32,
    pub(super) bytes_max: u64,
}

#[derive(Debug, Default)]
struct Holding {
    /// The epoch since which the member owns the partition.
    epoch: u32,
    stage: HoldingStage,
    supply: Supply,
    /// The next offset to read.
    next: u64,
    /// One past the last message that the client has got.
    sent_end: u64,
    /// Offset and bytes of the messages that are sent and not committed.
    sent: VecDeque<(u64, u64)>,
    sent_bytes: u64,
    /// The client's last commit.
    handled: Option<u64>,
    /// The cursor that this stream has stored or found.
    stored: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum HoldingStage {
    /// The client does not know of the partition until its cursor is fetched.
    #[default]
    Starting,
    Reading,
    Revoked,
    /// The member does not own the partition any more, and the client has yet to release it.
    Lost,
    /// The client has released the partition, and the cursor has yet to be stored.
    Released,
}

/// What a partition waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Supply {
    #[default]
    Room,
    Turn,
    Messages,
}

impl Holding {
    /// The cursor to store. It passes the offsets without messages after the last handled one.
    fn cursor(&self) -> Option<u64> {
        let handled = self.handled.filter(|_| self.stage != HoldingStage::Lost)?;
        Some(match handled >= self.sent_end {
            true => self.next,
            false => handled,
        })
    }
}

impl Holdings {
    pub(super) fn new(held: &[v1::HeldPartition], window: Credit) -> Self {
        let holding = |held: &v1::HeldPartition| Holding {
            epoch: held.epoch,
            stage: HoldingStage::Reading,
            supply: Supply::Turn,
            next: held.next,
            sent_end: held.next,
            ..Holding::default()
        };
        Self {
            partitions: held.iter().map(|it| (it.partition, holding(it))).collect(),
            window,
            due: held.iter().map(|it| it.partition).collect(),
            is_starting: false,
            may_have_unstored: false,
            has_released: false,
        }
    }

    /// The partitions that must not go to another member yet.
    pub(super) fn owned(&self) -> Vec<u32> {
        self.partitions.keys().copied().collect()
    }

    /// Takes the reply to a heartbeat. Returns true if the coordinator has to be told of a release.
    pub(super) fn follow(&mut self, reply: &BeatReply, events: &mut VecDeque<GroupEvent>) -> bool {
        let epochs = |list: &[OwnedPartition]| -> BTreeMap<u32, u32> {
            list.iter().map(|it| (it.number, it.epoch)).collect()
        };
        let (assigned, revoked) = (epochs(&reply.assigned), epochs(&reply.revoked));
        self.partitions.retain(|&partition, holding| {
            if assigned.get(&partition) == Some(&holding.epoch) {
                return true;
            }
            let lost = revoked.get(&partition) != Some(&holding.epoch);
            if holding.stage == HoldingStage::Reading {
                events.push_back(GroupEvent::Revoke(v1::Revoke { partition, lost }));
            }
            holding.stage = match holding.stage {
                HoldingStage::Starting => return false,
                HoldingStage::Released if lost => return false,
                _ if lost => HoldingStage::Lost,
                HoldingStage::Reading => HoldingStage::Revoked,
                stage => stage,
            };
            true
        });
        for (partition, epoch) in assigned {
            self.partitions.entry(partition).or_insert_with(|| {
                self.is_starting = true;
                Holding {
                    epoch,
                    ..Holding::default()
                }
            });
        }
        revoked.keys().any(|it| !self.partitions.contains_key(it))
    }

    /// True if `start` needs the group's cursors.
    pub(super) const fn is_starting(&self) -> bool {
        self.is_starting
    }

    /// Begins to read the new partitions. One without a cursor gets one, so that it has a lag.
    pub(super) fn start(&mut self, cursors: &StartCursors, events: &mut VecDeque<GroupEvent>) {
        (self.is_starting, self.may_have_unstored) = (false, true);
        let starting = self.partitions.iter_mut();
        for (&partition, holding) in starting.filter(|(_, it)| it.stage == HoldingStage::Starting) {
            if cursors.pending.contains(&partition) {
                self.is_starting = true;
                continue;
            }
            let stored = cursors.stored.get(&partition).copied();
            let (start, epoch) = (stored.unwrap_or(0), holding.epoch);
            *holding = Holding {
                epoch,
                stage: HoldingStage::Reading,
                supply: Supply::Turn,
                next: start,
                sent_end: start,
                handled: Some(start),
                stored,
                ..Holding::default()
            };
            self.due.push_back(partition);
            events.push_back(GroupEvent::Assigned(v1::Assigned {
                partition,
                start,
                epoch,
            }));
        }
    }

    pub(super) fn commit(&mut self, partition: u32, offset: u64) -> Result<(), Refusal> {
        let holding = self.partitions.get_mut(&partition);
        let Some(holding) = holding.filter(|it| it.stage != HoldingStage::Starting) else {
            return Ok(());
        };
        if offset > holding.next {
            let next = holding.next;
            let text = format!("is {offset}, but partition {partition} was sent up to {next}");
            return Err(invalid("offset", text));
        }
        holding.handled = holding.handled.max(Some(offset));
        while let Some((_, bytes)) = holding.sent.pop_front_if(|(sent, _)| *sent < offset) {
            holding.sent_bytes -= bytes;
        }
        self.may_have_unstored = true;
        self.queue(partition);
        Ok(())
    }

    pub(super) fn release(&mut self, partition: u32, offset: u64) -> Result<(), Refusal> {
        self.commit(partition, offset)?;
        let Some(holding) = self.partitions.get_mut(&partition) else {
            return Ok(());
        };
        match holding.stage {
            HoldingStage::Starting | HoldingStage::Released => {}
            HoldingStage::Lost => {
                self.partitions.remove(&partition);
                self.has_released = true;
            }
            // The cursor is stored once more, in case an earlier stream has overwritten it.
            HoldingStage::Reading | HoldingStage::Revoked => {
                (holding.stage, holding.stored) = (HoldingStage::Released, None);
            }
        }
        Ok(())
    }

    /// Makes all cursors count as not stored, as `release` does for one.
    pub(super) fn commit_again(&mut self) {
        self.partitions.values_mut().for_each(|it| it.stored = None);
    }

    pub(super) const fn take_released(&mut self) -> bool {
        std::mem::replace(&mut self.has_released, false)
    }

    pub(super) const fn may_have_unstored(&self) -> bool {
        self.may_have_unstored
    }

    pub(super) fn unstored(&mut self) -> PartitionOffsets {
        let partitions = self.partitions.iter();
        let partitions = partitions.filter(|(_, it)| it.cursor() != it.stored);
        let cursors = partitions.filter_map(|(number, it)| Some((*number, it.cursor()?)));
        let cursors: PartitionOffsets = cursors.collect();
        self.may_have_unstored = !cursors.is_empty();
        cursors
    }

    /// Notes a commit, and drops the released partitions whose last cursor it had.
    pub(super) fn note_stored(&mut self, cursors: &PartitionOffsets) {
        for (partition, &offset) in cursors {
            let Some(holding) = self.partitions.get_mut(partition) else {
                continue;
            };
            holding.stored = Some(offset);
            if holding.stage == HoldingStage::Released && holding.cursor() == holding.stored {
                self.partitions.remove(partition);
                self.has_released = true;
            }
        }
    }

    pub(super) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Takes the partition whose turn it is. It gets the next one by `note_read` or `wake`.
    pub(super) fn next_read(&mut self) -> Option<NextRead> {
        let (partition, share) = (self.due.pop_front()?, self.share());
        let holding = self.partitions.get_mut(&partition)?;
        if (holding.stage, holding.supply) != (HoldingStage::Reading, Supply::Turn) {
            return None;
        }
        holding.supply = Supply::Messages;
        let messages = share.messages.saturating_sub(holding.sent.len() as u64);
        Some(NextRead {
            partition,
            from: holding.next,
            messages_max: u32::try_from(messages.clamp(1, READ_MESSAGES_MAX)).unwrap_or(1),
            bytes_max: share.bytes.saturating_sub(holding.sent_bytes).max(1),
        })
    }

    pub(super) fn note_read(&mut self, partition: u32, answer: &ReadAnswer) {
        let Some(holding) = self.partitions.get_mut(&partition) else {
            return;
        };
        self.may_have_unstored |= answer.next.get() > holding.next;
        holding.next = holding.next.max(answer.next.get());
        for record in &answer.records {
            let (offset, bytes) = (record.offset.get(), record.message.len() as u64);
            holding.sent.push_back((offset, bytes));
            holding.sent_bytes += bytes;
            holding.sent_end = offset.saturating_add(1);
        }
        if !answer.records.is_empty() {
            self.wake(partition);
        }
    }

    /// Notes that a partition may have more messages.
    pub(super) fn wake(&mut self, partition: u32) {
        let holding = self.partitions.get_mut(&partition);
        if let Some(holding) = holding.filter(|it| it.supply == Supply::Messages) {
            holding.supply = Supply::Room;
            self.queue(partition);
        }
    }

    /// Gives a partition a turn when half of its share is free, so that reads stay large.
    fn queue(&mut self, partition: u32) {
        let share = self.share();
        if let Some(holding) = self.partitions.get_mut(&partition)
            && holding.supply == Supply::Room
            && holding.sent.len() as u64 <= share.messages / 2
            && holding.sent_bytes <= share.bytes / 2
        {
            holding.supply = Supply::Turn;
            self.due.push_back(partition);
        }
    }

    /// One partition's part of the window.
    fn share(&self) -> Credit {
        let count = (self.partitions.len() as u64).max(1);
        let bytes = Some(self.window.bytes).filter(|bytes| *bytes > 0);
        Credit {
            messages: self.window.messages / count,
            bytes: bytes.unwrap_or(u64::MAX) / count,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_partition_with_a_pending_cursor_waits_for_its_transaction() {
        let mut holdings = Holdings::new(&[], Credit::default());
        holdings
            .partitions
            .extend([0, 1].map(|it| (it, Holding::default())));
        let mut start = |offset, pending| {
            let (stored, mut events) = ([(0, offset), (1, offset)].into(), VecDeque::new());
            holdings.start(&StartCursors { stored, pending }, &mut events);
            (Vec::from(events), holdings.is_starting())
        };
        let assigned = |partition, start| {
            vec![GroupEvent::Assigned(v1::Assigned {
                partition,
                start,
                epoch: 0,
            })]
        };
        assert_eq!(start(3, BTreeSet::from([1])), (assigned(0, 3), true));
        assert_eq!(start(9, BTreeSet::new()), (assigned(1, 9), false));
    }
}
