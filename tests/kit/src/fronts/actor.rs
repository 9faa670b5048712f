//! A driver whose calls are recorded in the ledger. Offsets and counts that its protocol does not
//! tell are worked out here.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};

use super::driver::{Answer, Driver, Habits, Outgoing, Queue, QueueKind, Receipt, Taken};
use super::fixture::{LEASE, ORDERED, PLAIN};
use crate::ledger::{Ending, Id, Ledger, Outcome, Place, Plan, Seen};
use crate::numbered::{body, number};

/// Number of messages in a batch: the most that every protocol delivers at once.
pub(super) const BATCH: usize = 10;
/// Size of each payload, unless a scenario sets another.
const MESSAGE_BYTES: usize = 200;

/// What all clients of a scenario have done.
#[derive(Debug, Default)]
pub struct Record {
    /// Judges the publishes, deliveries and settlements.
    pub ledger: Ledger,
    next: Id,
    /// Each stored copy that was delivered, by its queue and by what the driver tells of it.
    copies: BTreeMap<(Place, Identity), Counted>,
    /// The offset of each message outside of dead-letter queues.
    offsets: BTreeMap<Id, u64>,
}

/// The fields `offset`, `copy` and `body` of a delivery.
type Identity = (Option<u64>, Option<String>, String);

#[derive(Debug)]
struct Counted {
    /// Stands in for an offset. It ascends with the first deliveries.
    index: u64,
    deliveries: u32,
    failures: u32,
}

impl Record {
    /// Number of different stored messages that a queue has delivered.
    #[must_use]
    pub fn delivered_from(&self, queue: Queue) -> u64 {
        let address = queue.address();
        let places = self.copies.keys().map(|(place, _)| place);
        places.filter(|place| **place == address).count() as u64
    }

    fn counted(&mut self, queue: Queue, taken: &Taken) -> &mut Counted {
        let copy = (taken.offset, taken.copy.clone(), taken.body.clone());
        let index = self.copies.len() as u64;
        let counted = self.copies.entry((queue.address(), copy));
        counted.or_insert(Counted {
            index,
            deliveries: 0,
            failures: 0,
        })
    }

    fn delivered(&mut self, queue: Queue, taken: &Taken, bytes: usize) -> Seen {
        let counted = self.counted(queue, taken);
        counted.deliveries += 1;
        let mut seen = Seen {
            at: (0, taken.offset.unwrap_or(counted.index)),
            id: number(taken.body.as_bytes()).filter(|_| taken.body.len() == bytes),
            attempts: taken.failures.unwrap_or(counted.failures),
            acquired: taken.deliveries.unwrap_or(counted.deliveries),
            death: None,
        };
        if queue.kind == QueueKind::Dead {
            let kind = QueueKind::Plain;
            let offset = seen.id.and_then(|id| self.offsets.get(&id));
            // If the message was never delivered, the ledger finds no reason for its death.
            let offset = offset.copied().unwrap_or(u64::MAX);
            seen.death = Some((Queue { kind, ..queue }.address(), offset));
        } else if let Some(id) = seen.id {
            self.offsets.insert(id, seen.at.1);
        }
        self.ledger.seen(&queue.address(), seen.clone());
        seen
    }
}

/// A message that a client holds.
#[derive(Debug)]
pub struct Held {
    taken: Taken,
    seen: Seen,
    /// When the client asked for the message. Its lease began no earlier.
    asked: Instant,
}

/// A client that works with one queue.
pub struct Actor<D> {
    pub(super) driver: D,
    pub(super) queue: Queue,
    /// Size of the payloads that it publishes and expects.
    pub(super) message_bytes: usize,
    pub(super) habits: Habits,
    pub(super) record: Rc<RefCell<Record>>,
}

impl<D: Driver> Actor<D> {
    /// Wraps a connected client. All clients of a queue have to share their record.
    pub fn new(driver: D, habits: Habits, queue: Queue, record: &Rc<RefCell<Record>>) -> Self {
        Self {
            driver,
            queue,
            message_bytes: MESSAGE_BYTES,
            habits,
            record: Rc::clone(record),
        }
    }

    /// Publishes a batch, with one message for each of the same [`BATCH`] keys.
    pub(super) async fn try_publish(&mut self) -> Result<Vec<Answer>> {
        let messages: Vec<Outgoing> = (0..BATCH).map(|key| self.message(key)).collect();
        let answers = self.driver.publish(self.queue, &messages).await?;
        ensure!(answers.len() == BATCH, "the answers are {answers:?}");
        let ledger = &mut self.record.borrow_mut().ledger;
        for (message, answer) in messages.iter().zip(&answers) {
            ledger.published_as(message.number, answer.outcome);
            if let Some(offset) = answer.offset {
                ledger.expect_at(message.number, (0, offset));
            }
        }
        Ok(answers)
    }

    /// Publishes a batch that must be acknowledged.
    ///
    /// # Errors
    /// When a message is refused, or its outcome is unknown.
    pub async fn publish(&mut self) -> Result<()> {
        for answer in self.try_publish().await? {
            let is_stored = answer.outcome == Outcome::Acknowledged;
            ensure!(
                is_stored,
                "a publish to {} failed: {answer:?}",
                self.queue.name
            );
        }
        Ok(())
    }

    fn message(&self, key: usize) -> Outgoing {
        let mut record = self.record.borrow_mut();
        let (number, key) = (record.next, format!("key-{key}"));
        record.next += 1;
        let plan = Plan {
            places: vec![self.queue.address()],
            copies: match self.queue.kind {
                QueueKind::Ordered => self.habits.ordered_copies,
                QueueKind::Plain | QueueKind::Dead => self.habits.plain_copies,
            },
            lane: key.clone(),
        };
        record.ledger.sending(number, plan);
        let body = String::from_utf8_lossy(&body(number, self.message_bytes)).into_owned();
        Outgoing { number, key, body }
    }

    /// Takes up to a batch; nothing if no message comes soon.
    ///
    /// # Errors
    /// When the call is refused.
    pub async fn take(&mut self) -> Result<Vec<Held>> {
        let asked = Instant::now();
        let taken = self.driver.take(self.queue, BATCH).await?;
        let taken = taken.map_err(|refusal| anyhow!("a receive failed: {refusal}"))?;
        let mut record = self.record.borrow_mut();
        let held = taken.into_iter().map(|taken| Held {
            seen: record.delivered(self.queue, &taken, self.message_bytes),
            taken,
            asked,
        });
        let held: Vec<Held> = held.collect();
        if self.habits.batches_keys {
            let together = held.iter().map(|one| &one.seen);
            record.ledger.seen_together(&self.queue.address(), together);
        }
        Ok(held)
    }

    /// Takes messages, and settles none, until it holds `count`. Returns them by their numbers.
    pub(super) async fn gather(&mut self, count: usize) -> Result<Vec<Held>> {
        let mut held = BTreeMap::new();
        while held.len() < count {
            // A message whose lease has ended meanwhile replaces itself.
            let taken = self.take().await?.into_iter();
            held.extend(taken.map(|one| (one.seen.id, one)));
        }
        Ok(held.into_values().collect())
    }

    /// Reports messages as handled.
    ///
    /// # Errors
    /// When the driver fails.
    pub async fn accept(&mut self, held: &[Held]) -> Result<()> {
        let mut outcomes = self.driver.accept(&receipts(held)).await?;
        for (one, outcome) in held.iter().zip(&mut outcomes) {
            let is_late = [PLAIN, ORDERED].contains(&self.queue) && one.asked.elapsed() >= LEASE;
            if is_late && *outcome == Outcome::Acknowledged {
                *outcome = self.habits.late_accept;
            }
        }
        self.settled(held, Ending::Accept, &outcomes)
    }

    /// Reports that the handling of messages has failed.
    ///
    /// # Errors
    /// When the driver fails.
    pub async fn fail(&mut self, held: &[Held]) -> Result<()> {
        let outcomes = self.driver.fail(&receipts(held)).await?;
        self.settled(held, Ending::Retry, &outcomes)
    }

    fn settled(&self, held: &[Held], ending: Ending, outcomes: &[Outcome]) -> Result<()> {
        ensure!(
            outcomes.len() == held.len(),
            "the outcomes are {outcomes:?}"
        );
        let (mut record, place) = (self.record.borrow_mut(), self.queue.address());
        for (one, &outcome) in held.iter().zip(outcomes) {
            record.ledger.settled_as(&place, &one.seen, ending, outcome);
            if (ending, outcome) == (Ending::Retry, Outcome::Acknowledged) {
                record.counted(self.queue, &one.taken).failures += 1;
            }
        }
        Ok(())
    }
}

fn receipts(held: &[Held]) -> Vec<Receipt> {
    held.iter().map(|one| one.taken.receipt.clone()).collect()
}
