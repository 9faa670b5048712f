//! What the coordinator knows of one transactional id, and the rules for its epochs.

use alloc::collections::BTreeSet;
use alloc::format;

use millrace_types::{DedupKey, Elapsed, Refusal, ShardId, Stamp, Wall, mutant};
use serde::{Deserialize, Serialize};

use super::TransactionFault::{Fenced, UnknownProducer, WrongStage};
use super::{Decision, EPOCH_MAX, EpochRule, IDLE_ID_MS, Participant, Ticket, TransactionOutcome};
use crate::command::DedupId;
use crate::group::GroupName;

/// Bytes that an id counts besides its participants.
const ID_BYTES: usize = 1_024;
/// Bytes that a participant counts besides its name.
const PARTICIPANT_BYTES: usize = 128;

/// One life of a producer. A later one fences it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerEpoch {
    /// Has 63 bits.
    pub id: u64,
    /// At most `EPOCH_MAX`.
    pub epoch: u16,
}

/// How far the latest transaction of an id has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionStage {
    /// The producer has not begun one.
    Empty,
    /// It takes writes.
    Open,
    /// It is decided, and some participants may not know yet.
    Finishing(Decision),
    /// All participants have carried out the decision.
    Finished(Decision),
}

/// A transactional id with its latest transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The transactional id.
    pub id: GroupName,
    /// The only producer that may begin a transaction.
    pub producer: ProducerEpoch,
    /// Names the latest transaction.
    pub ticket: Ticket,
    /// How far it has come.
    pub stage: TransactionStage,
    /// Its time limit.
    pub timeout_ms: u64,
    /// Time of day at which it began.
    pub began: Wall,
    /// Empty once it is finished.
    pub participants: BTreeSet<Participant>,
    /// The shards that have to finish it.
    pub shards: BTreeSet<ShardId>,
    /// The epoch before the last raise, whose request may be repeated; `None` if it is fenced.
    pub(super) previous: Option<ProducerEpoch>,
    /// Shard time at which the transaction began, or since which the id is idle.
    pub(super) since: Elapsed,
}

impl ProducerEpoch {
    /// A producer id that no other text gives.
    pub(super) fn derived(origin: &str) -> Self {
        let id = DedupId::key_of_producer(origin.as_bytes()).spread() >> 1;
        Self { id, epoch: 0 }
    }

    fn next(self) -> Self {
        match self.epoch {
            EPOCH_MAX.. => Self::derived(&format!("after {}", self.id)),
            epoch => Self {
                epoch: epoch + 1,
                ..self
            },
        }
    }
}

impl Transaction {
    /// The key in the tickets of a producer's transactional id.
    #[must_use]
    pub fn key_of(id: &GroupName) -> DedupKey {
        DedupId::key_of_producer(format!("{}/{}", id.namespace(), id.name()).as_bytes())
    }

    /// True if the transaction is open, or participants have to finish it.
    #[must_use]
    pub const fn is_unfinished(&self) -> bool {
        matches!(self.stage, TransactionStage::Open) || self.is_finishing()
    }

    /// About the memory that this takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let name = |participant: &Participant| match participant {
            Participant::Partition(topic, _) => topic.name().len(),
            Participant::Group(group) => group.name().len(),
        };
        let names: usize = self.participants.iter().map(name).sum();
        ID_BYTES + self.participants.len() * PARTICIPANT_BYTES + names
    }

    pub(super) fn new(id: &GroupName, ticket: Ticket, timeout_ms: u64, at: Stamp) -> Self {
        Self {
            id: id.clone(),
            producer: ProducerEpoch::derived(&format!(
                "{} in {}",
                ticket.serial, ticket.coordinator
            )),
            ticket,
            stage: TransactionStage::Empty,
            timeout_ms,
            began: at.wall,
            participants: BTreeSet::new(),
            shards: BTreeSet::new(),
            previous: None,
            since: at.elapsed,
        }
    }

    pub(super) const fn is_finishing(&self) -> bool {
        matches!(self.stage, TransactionStage::Finishing(_))
    }

    /// When the transaction is aborted, or the idle id is removed.
    pub(super) fn deadline(&self) -> Option<Elapsed> {
        match self.stage {
            TransactionStage::Open => Some(self.since.plus_millis(self.timeout_ms)),
            TransactionStage::Finishing(_) => None,
            _ => Some(self.since.plus_millis(IDLE_ID_MS)),
        }
    }

    pub(super) const fn outcome(&self) -> TransactionOutcome {
        TransactionOutcome {
            ticket: self.ticket,
            producer: self.producer,
            is_finishing: self.is_finishing(),
            must_repeat: false,
        }
    }

    /// The outcome of a command that cannot pass a transaction which is finishing.
    pub(super) const fn outcome_or_wait(&self) -> TransactionOutcome {
        TransactionOutcome {
            must_repeat: self.is_finishing(),
            ..self.outcome()
        }
    }

    pub(super) fn check_producer(&self, producer: ProducerEpoch) -> Result<(), Refusal> {
        let mut known = self.previous.into_iter().chain([self.producer]);
        if self.producer == producer {
            Ok(())
        } else if known.any(|it| it.id == producer.id) {
            Err(self.fenced())
        } else {
            Err(UnknownProducer.because(&self.id, "has another producer id"))
        }
    }

    /// Begins a transaction, unless one is unfinished.
    pub(super) fn open(&mut self, serial: u64, at: Stamp) {
        if !self.is_unfinished() {
            self.ticket.serial = serial;
            (self.stage, self.began, self.since) = (TransactionStage::Open, at.wall, at.elapsed);
            self.previous = self.previous.filter(|_| mutant!(LateEndAccepted));
        }
    }

    pub(super) fn decide(&mut self, decision: Decision, epoch: EpochRule) {
        self.stage = TransactionStage::Finishing(decision);
        if epoch == EpochRule::Raise {
            self.raise();
        }
    }

    /// Applies `TransactionChange::Init` to a known id.
    pub(super) fn init(
        &mut self,
        known: Option<ProducerEpoch>,
        now: Elapsed,
    ) -> Result<(), Refusal> {
        if known.is_none_or(|it| it == self.producer) {
            self.raise();
            self.previous = known;
        } else if known != self.previous {
            return Err(self.fenced());
        }
        match self.stage {
            TransactionStage::Open => self.decide(Decision::Abort, EpochRule::Keep),
            TransactionStage::Finishing(_) => {}
            _ => (self.stage, self.since) = (TransactionStage::Empty, now),
        }
        Ok(())
    }

    /// Applies `TransactionChange::End`.
    pub(super) fn end(
        &mut self,
        producer: ProducerEpoch,
        decision: Decision,
        epoch: EpochRule,
    ) -> Result<TransactionOutcome, Refusal> {
        use TransactionStage::{Empty, Finished, Finishing, Open};
        let is_previous = self.previous == Some(producer);
        if !is_previous {
            self.check_producer(producer)?;
        }
        let (raises, has_decided) = (
            epoch == EpochRule::Raise,
            is_previous || self.previous.is_none(),
        );
        match self.stage {
            Open => self.decide(decision, epoch),
            // The client does not know whether its writes have begun a transaction. With the next
            // epoch, none of them can.
            _ if raises && !is_previous && decision == Decision::Abort => {
                if !self.is_finishing() {
                    self.raise();
                    self.stage = Finished(decision);
                }
                return Ok(self.outcome_or_wait());
            }
            Finishing(made) | Finished(made) if has_decided && made == decision => {}
            Empty if is_previous => return Err(self.fenced()),
            // A commit after the time limit. Kafka Streams survives this refusal, and not the next.
            _ if is_previous && (!raises || decision == Decision::Commit) => {
                return Err(self.fenced());
            }
            _ => return Err(WrongStage.because(&self.id, "has no open transaction")),
        }
        Ok(self.outcome())
    }

    /// Takes a producer id that only this cluster gives out. The epoch stays, since a client can
    /// take epoch 0 for a transactional id that was never used.
    pub(super) fn change_producer_id(&mut self) {
        let origin = format!("{} until {}", self.producer.id, self.ticket.serial);
        self.producer.id = ProducerEpoch::derived(&origin).id;
    }

    fn raise(&mut self) {
        self.previous = Some(self.producer);
        self.producer = self.producer.next();
    }

    fn fenced(&self) -> Refusal {
        let text = "has a later epoch: another producer took over, or the transaction was aborted";
        Fenced.because(&self.id, text)
    }
}
