//! A transactional producer. It writes to two topics and a group, and sends some requests again
//! during its next transaction, as a slow network would.

use millrace_engine::command::{DedupId, OrderedBatch};
use millrace_engine::group::GroupName;
use millrace_engine::transaction::{
    Decision, Enlisting, EpochRule, Participant, ProducerEpoch, Ticket,
};
use millrace_node::NewCursor;
use millrace_types::{Offset, Refusal};

use super::history::{Piece, Told, Unit};
use super::{Script, Target};
use crate::plan::transactions::{COMPACTED, PARTITIONS, TOPIC};

pub(super) fn name(text: &str) -> GroupName {
    GroupName::new("sim", text).expect("the names of scripts are valid")
}

/// One transaction.
#[derive(Clone, Copy, Debug)]
struct Round {
    /// Number of the transactional id, and of the partition whose cursor it moves.
    id: u32,
    producer: ProducerEpoch,
    rule: EpochRule,
    unit: usize,
}

impl Round {
    const fn targets(self) -> [Target; 3] {
        [
            (TOPIC, self.id),
            (TOPIC, (self.id + 1) % PARTITIONS),
            (COMPACTED, 0),
        ]
    }
}

impl Script {
    pub(super) async fn produce(&mut self) -> Result<(), Refusal> {
        let id = *self.random.pick(&Vec::from_iter(0..PARTITIONS));
        let (timeout_ms, key) = (
            *self.random.pick(&[1_000, 15_000, 15_000]),
            self.random.bits(),
        );
        let init = self.call(move |broker, _| async move {
            broker
                .init_producer(&name(&id.to_string()), timeout_ms, None)
                .await
        });
        let (mut producer, mut last) = (init.await?, None);
        // With one epoch for two transactions, a delayed request could hit the second.
        for rule in [EpochRule::Raise, EpochRule::Raise, EpochRule::Keep] {
            let unit = Unit {
                outputs: vec![TOPIC, TOPIC, COMPACTED],
                cursor: Some(id),
                key,
                ..Unit::default()
            };
            let unit = self.history(|it| it.add(unit));
            let round = Round {
                id,
                producer,
                rule,
                unit,
            };
            let ticket = self.write_all(round).await?;
            if let Some((old, ticket)) = last.replace((round, ticket)) {
                self.repeat_late(old, ticket).await;
            }
            let millis = *self.random.pick(&[0, 0, 0, 0, 100, 1_000, 5_000]);
            self.sleep(millis).await;
            self.maybe_back_up().await;
            producer = match self.random.below(10) {
                0 => break,
                1..=3 => self.end(round, Decision::Abort).await?,
                _ => {
                    self.history(|it| it.units[unit].told = Told::Unknown);
                    let reply = self.end(round, Decision::Commit).await;
                    self.history(|it| it.units[unit].told = Told::of(&reply));
                    reply?
                }
            };
        }
        Ok(())
    }

    async fn write_all(&self, round: Round) -> Result<Ticket, Refusal> {
        for (place, (object, partition)) in round.targets().into_iter().enumerate() {
            let participant = Participant::Partition(self.address(object), partition);
            let ticket = self.enlist(round, participant).await?;
            self.write(round, ticket, place).await?;
        }
        let ticket = self
            .enlist(round, Participant::Group(name("group")))
            .await?;
        let cursor = NewCursor {
            topic: self.address(TOPIC),
            partition: round.id,
            offset: Some(Offset::new(round.unit as u64)),
            text: String::new(),
        };
        let staged = self.call(move |broker, _| async move {
            broker
                .stage_cursors(&name("group"), ticket, None, vec![cursor])
                .await?
                .remove(0)
        });
        staged.await?;
        let is_pending = self
            .group()
            .await?
            .is_pending(&self.address(TOPIC), round.id);
        self.history(|it| it.units[round.unit].was_stable = !is_pending);
        Ok(ticket)
    }

    /// The next transaction has begun, so all participants have finished this one.
    async fn repeat_late(&self, old: Round, ticket: Ticket) {
        if self.end(old, Decision::Commit).await.is_ok() {
            self.broken(format!(
                "the end of {old:?} is taken during the next transaction"
            ));
        }
        // With another producer id, only the ticket can refuse the batch.
        let piece = Piece(old.unit, 0);
        let late = Round {
            producer: ProducerEpoch {
                id: old.unit as u64,
                epoch: 0,
            },
            ..old
        };
        if self.write(late, ticket, 0).await.is_ok() {
            self.broken(format!(
                "{piece:?} is taken after the end of its transaction"
            ));
        }
    }

    async fn enlist(&self, round: Round, participant: Participant) -> Result<Ticket, Refusal> {
        let id = name(&round.id.to_string());
        self.call(move |broker, _| async move {
            broker
                .enlist(&id, round.producer, vec![participant], Enlisting::Add)
                .await
        })
        .await
    }

    async fn write(&self, round: Round, ticket: Ticket, place: usize) -> Result<(), Refusal> {
        let ordered = OrderedBatch {
            producer: DedupId::key_of_producer(&round.producer.id.to_le_bytes()),
            epoch: round.producer.epoch.into(),
            sequence: 0,
            continues: false,
        };
        let id = DedupId::Transactional(ordered, ticket);
        self.publish(round.targets()[place], Piece(round.unit, place), id)
            .await
    }

    async fn end(&self, round: Round, decision: Decision) -> Result<ProducerEpoch, Refusal> {
        let id = name(&round.id.to_string());
        let ended = self.call(move |broker, _| async move {
            broker
                .end_transaction(&id, round.producer, decision, round.rule)
                .await
        });
        let ended = ended.await;
        self.note(&(round, decision, &ended));
        ended
    }
}
