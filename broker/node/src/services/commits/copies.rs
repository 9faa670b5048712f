//! The messages of a commit, as its home holds them. Copies of one message share a record.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use millrace_engine::commit::{COMMIT_TARGETS_MAX, ExchangeCopy, ExchangeWay};
use millrace_engine::outbox::{LaneShare, LaneTarget};
use millrace_storage::records::{framed_bytes, push_record};
use millrace_types::{Address, BATCH_BYTES_MAX, ErrorCode, LogId, Refusal};

use crate::services::live::message::LiveMessage;

/// The first byte of a commit's record in a lane; the encoded message follows. The records of other
/// origins begin with the version of [`LiveMessage`].
pub(crate) const COMMITTED: u8 = 0;
/// A message has few forms: as it came, without its priority, and a substitute.
const FORMS_MAX: usize = 4;
/// Upper bound of the copies: as many as the commits of a namespace may have waiting in an outbox.
const COPIES_MAX: usize = 250_000;
/// Upper bound of the names of all targets, with which the largest commit still fits into one
/// record of the journal.
const NAMES_BYTES_MAX: usize = 1 << 20;

/// The copies of a commit, within its limits.
#[derive(Clone, Debug, Default)]
pub struct CommitCopies {
    pub(crate) body: Vec<u8>,
    pub(super) sizes: Vec<u32>,
    pub(super) shares: BTreeMap<LogId, (Address, LaneShare)>,
    pub(super) exchanges: Vec<ExchangeCopy>,
    count: usize,
    names_bytes: usize,
    /// The latest messages, each with the position of its record.
    recent: VecDeque<(Bytes, u16)>,
}

impl CommitCopies {
    /// Adds an encoded `v1::Message`, without a length before it, for a queue or partition.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub fn add(
        &mut self,
        address: &Address,
        target: LaneTarget,
        message: Bytes,
    ) -> Result<(), Refusal> {
        self.count_copy()?;
        let is_same = |it: &Bytes| it.as_ptr_range() == message.as_ptr_range();
        let position = match self.recent.iter().find(|(it, _)| is_same(it)) {
            Some(&(_, position)) => position,
            None => {
                let position = self.store(&[&[COMMITTED][..], &message[..]].concat())?;
                self.recent.push_front((message, position));
                self.recent.truncate(FORMS_MAX);
                position
            }
        };
        if !self.shares.contains_key(&target.log) {
            self.names_bytes += address.namespace().len() + address.name().len();
            within(
                self.names_bytes,
                NAMES_BYTES_MAX,
                "bytes in its targets' names",
            )?;
        }
        let positions = Vec::new();
        let share = || (address.clone(), LaneShare { target, positions });
        let (_, share) = self.shares.entry(target.log).or_insert_with(share);
        share.positions.push(position);
        within(
            self.shares.len(),
            COMMIT_TARGETS_MAX,
            "queues and partitions",
        )
    }

    /// Adds a message that stays with an exchange.
    ///
    /// # Errors
    /// `LIMIT_REACHED`.
    pub fn add_to_exchange(
        &mut self,
        exchange: Address,
        way: ExchangeWay,
        message: &LiveMessage,
    ) -> Result<(), Refusal> {
        self.count_copy()?;
        let position = self.store(&message.encode())?;
        self.exchanges.push(ExchangeCopy {
            exchange,
            way,
            position,
        });
        Ok(())
    }

    /// Size of a target's copies as it will store them.
    pub(super) fn bytes_of(&self, share: &LaneShare) -> u64 {
        let sizes = share
            .positions
            .iter()
            .map(|at| self.sizes[usize::from(*at)]);
        sizes.map(|it| framed_bytes(it as usize - 1) as u64).sum()
    }

    fn count_copy(&mut self) -> Result<(), Refusal> {
        self.count += 1;
        within(self.count, COPIES_MAX, "copies of messages")
    }

    fn store(&mut self, record: &[u8]) -> Result<u16, Refusal> {
        let bytes = self.body.len() + framed_bytes(record.len());
        within(bytes, BATCH_BYTES_MAX as usize, "bytes of messages")?;
        within(self.sizes.len() + 1, u16::MAX.into(), "different copies")?;
        push_record(&mut self.body, record);
        (self.sizes).push(u32::try_from(record.len()).expect("the size was checked"));
        Ok(u16::try_from(self.sizes.len() - 1).expect("the records were counted"))
    }
}

/// Checks a limit of commits.
///
/// # Errors
/// `LIMIT_REACHED`.
pub fn within(actual: usize, limit: usize, what: &str) -> Result<(), Refusal> {
    if actual <= limit {
        return Ok(());
    }
    let text = format!("a commit has at most {limit} {what}; nothing was applied");
    Err(Refusal::new(ErrorCode::LimitReached, text).with("limit", limit.to_string()))
}

#[cfg(test)]
mod tests {
    use millrace_engine::outbox::TargetKind;
    use millrace_types::ShardId;

    use super::*;

    /// Number of queues with names of this length that one message can reach.
    fn reach(name_bytes: usize) -> usize {
        let (mut copies, message) = (CommitCopies::default(), Bytes::from_static(b"m"));
        let added = (1..20_000_u64).map_while(|number| {
            let address: Address = format!("queue/n/{number:0name_bytes$}").parse().unwrap();
            let target = LaneTarget {
                log: LogId::new(number),
                home: ShardId::new(1),
                kind: TargetKind::Queue,
            };
            copies.add(&address, target, message.clone()).ok()
        });
        added.count()
    }

    #[test]
    fn a_commit_reaches_all_queues_of_a_topic_unless_their_names_are_long() {
        assert_eq!([100, 255].map(reach), [10_000, 4_096]);
    }
}
