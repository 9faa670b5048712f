//! Finds the first message of a new binding that does not start with the earliest one. Messages of
//! a partition are stored in the order of their times, so a few reads are enough for any backlog.

use millrace_types::{Offset, Wall};

use super::{Lane, PartitionRead, Stepped, TransferStep};
use crate::services::pumps::PumpEnd;

/// Where a binding starts in a partition.
enum Start {
    /// With this message.
    Message(Offset),
    /// With a message that the partition does not have yet. It has none from this offset on.
    Later(Offset),
    /// The messages that were read are gone; those before this offset were trimmed.
    Trimmed(Offset),
}

impl Lane<'_> {
    /// Moves the cursor to the first message that was stored at `start` or later.
    pub(super) async fn seek(&mut self, start: Wall) -> Stepped {
        // This has to be known first: whatever is stored after it is not older than the start.
        let is_over = start <= self.pumps.time_of_day().wall();
        let (to, is_found) = match self.find(start).await {
            Ok(Start::Message(offset)) => (offset, true),
            Ok(Start::Later(offset)) => (offset, false),
            Ok(Start::Trimmed(first)) => return self.look_again(first),
            Err(ended) => return Stepped::Ended(ended),
        };
        if to > self.cursor {
            // The next step looks again from there.
            return match self.propose(TransferStep::skip(to)).await {
                // A new message wakes the pump, which then looks at its time.
                Stepped::On if !is_found && !is_over => Stepped::AtEnd,
                moved => moved,
            };
        }
        if is_over {
            // A transfer that does not move the cursor tells the queue to forget the start.
            let there = self.propose(TransferStep::skip(to)).await;
            if !matches!(there, Stepped::On) || self.cursor != to {
                return there;
            }
        }
        if !is_over && !is_found {
            return Stepped::AtEnd;
        }
        self.start = None;
        Stepped::On
    }

    async fn find(&self, start: Wall) -> Result<Start, PumpEnd> {
        let (first, mut end) = match self.read(self.cursor).await? {
            PartitionRead::Messages { first, end, .. } => (first, end),
            PartitionRead::Gap(end) => return Ok(Start::Later(end)),
            PartitionRead::Nothing => return Ok(Start::Later(self.cursor)),
        };
        // The messages before `low` are older than the start, and those from `high` on are not.
        let (mut low, mut high) = (self.cursor.max(first), end);
        while low < high {
            let middle = low.plus(low.until(high) / 2);
            let messages = match self.read(middle).await? {
                PartitionRead::Messages { messages, .. } if !messages.is_empty() => messages,
                PartitionRead::Messages { first, .. } => return Ok(Start::Trimmed(first)),
                PartitionRead::Gap(_) => {
                    (high, end) = (middle, middle);
                    continue;
                }
                PartitionRead::Nothing => return Ok(Start::Trimmed(middle)),
            };
            match messages.iter().position(|it| it.stored_at >= start) {
                Some(0) => high = middle,
                Some(at) => return Ok(Start::Message(messages[at].offset)),
                None => low = messages.last().map_or(high, |last| last.offset.plus(1)),
            }
        }
        Ok(match low < end {
            true => Start::Message(low),
            false => Start::Later(low),
        })
    }
}
