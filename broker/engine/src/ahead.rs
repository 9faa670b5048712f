//! Sums up the commands that are in the log but not yet applied. With it, the leader can promise
//! that a publish will be accepted before the publish itself is applied.

use crate::command::{BatchHeader, Command};

/// The unapplied commands of a whole shard. One sum for all its queues is cheap to keep; the price
/// is that a queue may count as full slightly too early.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ahead {
    /// Batches that will be stored. One with several dedup ids counts once for each.
    pub(crate) batches: usize,
    /// Messages in these batches.
    pub(crate) messages: u64,
    /// Bytes of these batches.
    pub(crate) bytes: u64,
    /// Commands that create, change, freeze, pause or remove a queue or partition.
    pub(crate) changes: u64,
}

impl Ahead {
    /// Adds a command that was appended to the log.
    pub fn add(&mut self, command: &Command) {
        let Self {
            batches,
            messages,
            bytes,
            changes,
        } = Self::of(command);
        self.batches = self.batches.saturating_add(batches);
        self.messages = self.messages.saturating_add(messages);
        self.bytes = self.bytes.saturating_add(bytes);
        self.changes = self.changes.saturating_add(changes);
    }

    /// Removes a command that has been applied.
    pub fn remove(&mut self, command: &Command) {
        let Self {
            batches,
            messages,
            bytes,
            changes,
        } = Self::of(command);
        self.batches = self.batches.saturating_sub(batches);
        self.messages = self.messages.saturating_sub(messages);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.changes = self.changes.saturating_sub(changes);
    }

    /// Matches every command by name, so that a new one cannot be overlooked: a missing one could
    /// break the promise of `will_take`.
    fn of(command: &Command) -> Self {
        match command {
            Command::Publish { batch, .. }
            | Command::AcceptDead { batch, .. }
            | Command::Transfer {
                batch: Some(batch), ..
            } => Self::storing(batch),
            Command::PublishMany { parts } => Self {
                batches: parts.len(),
                messages: parts.iter().map(|it| u64::from(it.batch.count)).sum(),
                bytes: (parts.iter()).fold(0, |sum, it| it.batch.bytes.saturating_add(sum)),
                changes: 0,
            },
            Command::ConfigureQueue { .. }
            | Command::ConfigurePartition { .. }
            | Command::Freeze { .. }
            | Command::Remove { .. }
            | Command::Upgrade { .. }
            | Command::Purge { .. }
            | Command::Manage { .. } => Self {
                changes: 1,
                ..Self::default()
            },
            Command::Transfer { batch: None, .. }
            | Command::Advance { .. }
            | Command::FinishPeriod { .. }
            | Command::Group { .. }
            | Command::Clients { .. }
            | Command::LastValues { .. }
            | Command::Tick
            | Command::Cut { .. }
            | Command::Configured { .. }
            | Command::ConfirmDead { .. }
            | Command::ConfirmRouted { .. }
            | Command::OpenSession { .. }
            | Command::AttachSession { .. }
            | Command::DetachSession { .. }
            | Command::SetWindow { .. }
            | Command::NoteUse { .. }
            | Command::CloseSession { .. }
            | Command::Pick { .. }
            | Command::Widen { .. }
            | Command::Acquire { .. }
            | Command::Settle { .. }
            | Command::Trim { .. }
            | Command::Compact { .. }
            | Command::Outbox { .. }
            | Command::Lead
            | Command::Transaction { .. }
            | Command::BeginAnew { .. }
            | Command::Renumber { .. }
            | Command::ExpireRestored
            | Command::Hold { .. }
            | Command::Mirror { .. }
            | Command::Balance { .. }
            | Command::RecallDead { .. }
            | Command::RedirectDead { .. }
            | Command::ForgetDead { .. }
            | Command::NoteSent { .. } => Self::default(),
        }
    }

    fn storing(batch: &BatchHeader) -> Self {
        Self {
            batches: batch.dedup_ids.len().max(1),
            messages: batch.count.into(),
            bytes: batch.bytes,
            changes: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_dedup_id_of_a_committed_batch_counts_towards_the_limit() {
        let key = millrace_types::DedupKey::new([7; 16]);
        let batch = BatchHeader {
            dedup_ids: [(0, key), (1, key), (2, key)].into(),
            ..BatchHeader::default()
        };
        assert_eq!(Ahead::storing(&batch).batches, 3);
    }
}
