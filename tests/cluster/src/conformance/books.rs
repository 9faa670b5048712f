//! Records the messages that drivers were told to publish, and the lines that they printed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_test_kit::ledger::Ending;
use serde::Deserialize;

use super::action::key;

/// Number of lines of each driver that a failure prints.
const LAST_LINES: usize = 8;

/// An event that a driver reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Word {
    /// A message was handed to the batching publisher.
    Sent,
    /// A message is stored.
    Stored,
    /// A message was refused.
    Refused,
    /// The broker has stored everything that the batching publisher had.
    Flushed,
    /// A request got its answer.
    Answered,
    /// A handler got a message.
    Handed,
    /// A handler has finished.
    Settled,
    /// The lease of a message ended before its handler finished.
    Lost,
    /// A message was read.
    Read,
    /// A member of a group has ended, because its handler has failed too often.
    GaveUp,
    /// A commit has moved a message.
    Committed,
}

/// Whether a refused publish was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Applied {
    No,
    Yes,
    Unknown,
}

/// The origin of a dead letter.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Death {
    pub(super) queue: String,
    pub(super) offset: u64,
}

/// One line of a driver's output.
#[derive(Debug, Deserialize)]
#[serde(tag = "event", rename_all = "camelCase", deny_unknown_fields)]
enum DriverEvent {
    Sent {
        number: u64,
    },
    Stored {
        number: u64,
        offset: Option<u64>,
    },
    Refused {
        number: u64,
        reason: String,
        applied: Applied,
    },
    Flushed {
        address: String,
    },
    Answered {
        number: u64,
    },
    Handed(Handed),
    Settled {
        address: String,
        offset: u64,
        ending: Ending,
    },
    Lost {
        address: String,
        offset: u64,
    },
    Read {
        address: String,
        number: Option<u64>,
        partition: u32,
        offset: u64,
    },
    Failed {
        address: String,
        reason: String,
    },
    Committed {
        number: u64,
    },
    GaveUp {},
    Stopped {},
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Handed {
    address: String,
    number: Option<u64>,
    offset: u64,
    attempts: u32,
    death: Option<Death>,
}

/// The result of a publish.
#[derive(Clone, Debug)]
pub(super) enum PublishOutcome {
    Undecided,
    /// The message was stored, at this offset if the broker reported it.
    Stored(Option<u64>),
    Refused(String, Applied),
}

/// A message that a driver was told to publish.
#[derive(Clone, Debug)]
pub(super) struct Published {
    pub(super) driver: String,
    pub(super) address: String,
    /// The reason that the broker must refuse it with.
    pub(super) refused: Option<String>,
    pub(super) outcome: PublishOutcome,
}

/// One delivery of a message to a handler.
#[derive(Clone, Debug)]
pub(super) struct Hand {
    pub(super) driver: String,
    pub(super) number: Option<u64>,
    pub(super) attempts: u32,
    pub(super) death: Option<Death>,
    pub(super) ending: Option<Ending>,
    /// Whether the lease ended before the handler finished, or the process died.
    pub(super) is_lost: bool,
    /// Whether the process was killed later, so that it may not have sent the ending.
    is_in_doubt: bool,
}

impl Hand {
    pub(super) fn is_open(&self) -> bool {
        self.ending.is_none() && !self.is_lost
    }
}

/// Everything that the drivers have reported.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) published: BTreeMap<u64, Published>,
    /// Deliveries, by queue and offset.
    pub(super) hands: BTreeMap<(String, u64), Vec<Hand>>,
    /// Numbers of the messages that were read, by topic, partition and offset.
    pub(super) read: BTreeMap<(String, u32, u64), Option<u64>>,
    /// Violations that later events cannot resolve.
    pub(super) problems: Vec<String>,
    /// For each address whose messages commits move, the queue that gets them.
    pub(super) relays: BTreeMap<String, String>,
    committed: BTreeSet<u64>,
    /// Drivers and queues in which the messages of one key must be handled in order.
    pub(super) ordered: BTreeSet<(String, String)>,
    /// Newest message that was delivered, by driver, queue and key.
    newest: BTreeMap<(String, String, String), u64>,
    /// Last offset that was read, by driver, topic and partition. The lines of different drivers
    /// arrive in any order.
    reached: BTreeMap<(String, String, u32), u64>,
    counts: BTreeMap<(Word, String), usize>,
    last: BTreeMap<String, VecDeque<String>>,
    /// Drivers whose last line says that they have stopped.
    stopped: BTreeSet<String>,
    /// Drivers whose output has ended.
    silent: BTreeSet<String>,
}

/// The record, shared by all threads that read the output of drivers.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedRecord(Arc<Mutex<Record>>);

impl SharedRecord {
    /// A panic of another thread fails the run anyway.
    pub(super) fn open(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Record {
    /// How often one driver has reported an event, or all of them.
    pub(super) fn count(&self, word: Word, driver: Option<&str>) -> usize {
        let is_asked =
            |(said, by): &(Word, String)| *said == word && driver.is_none_or(|it| it == by);
        let counts = self.counts.iter().filter(|(report, _)| is_asked(report));
        counts.map(|(_, count)| count).sum()
    }

    /// Whether the last line of the process says that it has stopped.
    pub(super) fn has_stopped(&self, driver: &str) -> bool {
        self.stopped.contains(driver)
    }

    /// Whether the whole output of the process was read.
    pub(super) fn is_silent(&self, driver: &str) -> bool {
        self.silent.contains(driver)
    }

    /// The last lines of all drivers.
    pub(super) fn last_words(&self) -> String {
        let drivers = self.last.iter().map(|(driver, lines)| {
            let lines: String = lines.iter().map(|line| format!("\n    {line}")).collect();
            format!("driver {driver} said last:{lines}\n")
        });
        drivers.collect()
    }

    /// Number of messages whose result no driver has reported.
    pub(super) fn undecided(&self) -> usize {
        let is_undecided = |one: &&Published| matches!(one.outcome, PublishOutcome::Undecided);
        self.published.values().filter(is_undecided).count()
    }

    /// Number of messages that handlers are working on.
    pub(super) fn in_hand(&self) -> usize {
        self.hands
            .values()
            .flatten()
            .filter(|hand| hand.is_open())
            .count()
    }

    pub(super) fn fell_silent(&mut self, driver: &str) {
        self.silent.insert(driver.to_owned());
    }

    /// Records that a process has ended or was replaced. Returns the number of messages that its
    /// handlers were working on.
    pub(super) fn has_ended(&mut self, driver: &str) -> usize {
        self.stopped.remove(driver);
        self.silent.remove(driver);
        let hands = self.hands.values_mut().flatten();
        let mut left = 0;
        for hand in hands.filter(|hand| hand.driver == driver && hand.is_open()) {
            hand.is_lost = true;
            left += 1;
        }
        left
    }

    /// Records that a handler has killed its process.
    pub(super) fn was_killed(&mut self, driver: &str) {
        self.has_ended(driver);
        let hands = self.hands.values_mut().flatten();
        for hand in hands.filter(|hand| hand.driver == driver) {
            hand.is_in_doubt = true;
        }
    }

    /// Records a line of a driver.
    pub(super) fn hear(&mut self, driver: &str, line: &str) {
        let last = self.last.entry(driver.to_owned()).or_default();
        last.push_back(line.to_owned());
        if last.len() > LAST_LINES {
            last.pop_front();
        }
        self.stopped.remove(driver);
        match serde_json::from_str(line) {
            Ok(said) => self.take_down(driver, said),
            Err(error) => self.problem(format!("driver {driver} said {line:?}: {error}")),
        }
    }

    fn problem(&mut self, text: String) {
        self.problems.push(text);
    }

    fn add(&mut self, driver: &str, word: Word) {
        *self.counts.entry((word, driver.to_owned())).or_default() += 1;
    }

    fn note_commit(&mut self, driver: &str, number: u64) {
        self.add(driver, Word::Committed);
        if !self.committed.insert(number) {
            self.problem(format!("message {number} was committed twice"));
        }
    }

    fn take_down(&mut self, driver: &str, said: DriverEvent) {
        match said {
            DriverEvent::Sent { number } => {
                self.add(driver, Word::Sent);
                if !self.published.contains_key(&number) {
                    self.problem(format!("message {number} was never to be published"));
                }
            }
            DriverEvent::Stored { number, offset } => {
                self.add(driver, Word::Stored);
                self.decide(number, PublishOutcome::Stored(offset));
            }
            DriverEvent::Refused {
                number,
                reason,
                applied,
            } => {
                self.add(driver, Word::Refused);
                self.decide(number, PublishOutcome::Refused(reason, applied));
            }
            DriverEvent::Committed { number } => self.note_commit(driver, number),
            DriverEvent::Flushed { address } => self.flushed(driver, &address),
            DriverEvent::Answered { number } => {
                self.add(driver, Word::Answered);
                // What was answered was stored before.
                self.decide(number, PublishOutcome::Stored(None));
            }
            DriverEvent::Handed(handed) => self.handed(driver, handed),
            DriverEvent::Settled {
                address,
                offset,
                ending,
            } => {
                self.add(driver, Word::Settled);
                match self.hand(driver, address, offset) {
                    Some(hand) if hand.is_open() => hand.ending = Some(ending),
                    _ => self.problem(format!("driver {driver} settled {offset} out of turn")),
                }
            }
            DriverEvent::Lost { address, offset } => {
                self.add(driver, Word::Lost);
                match self.hand(driver, address, offset) {
                    // Work that the handler did after the lease ended does not count.
                    Some(hand) => (hand.ending, hand.is_lost) = (None, true),
                    None => self.problem(format!("driver {driver} lost {offset} out of turn")),
                }
            }
            DriverEvent::Read {
                address,
                number,
                partition,
                offset,
            } => self.read(driver, (address, partition, offset), number),
            DriverEvent::GaveUp {} => self.add(driver, Word::GaveUp),
            DriverEvent::Failed { address, reason } => {
                self.problem(format!("driver {driver} failed at {address}: {reason}"));
            }
            DriverEvent::Stopped {} => {
                self.stopped.insert(driver.to_owned());
            }
        }
    }

    fn flushed(&mut self, driver: &str, address: &str) {
        self.add(driver, Word::Flushed);
        let published = self.published.values_mut();
        for one in published.filter(|one| one.driver == driver && one.address == address) {
            if matches!(one.outcome, PublishOutcome::Undecided) {
                one.outcome = PublishOutcome::Stored(None);
            }
        }
    }

    fn handed(&mut self, driver: &str, handed: Handed) {
        self.add(driver, Word::Handed);
        self.check_order(driver, &handed.address, handed.number);
        let hands = self.hands.entry((handed.address, handed.offset));
        let hands = hands.or_default();
        if let Some(last) = hands.last_mut().filter(|hand| hand.is_in_doubt) {
            (last.ending, last.is_lost) = (None, true);
        }
        hands.push(Hand {
            driver: driver.to_owned(),
            number: handed.number,
            attempts: handed.attempts,
            death: handed.death,
            ending: None,
            is_lost: false,
            is_in_doubt: false,
        });
    }

    fn decide(&mut self, number: u64, outcome: PublishOutcome) {
        match self.published.get_mut(&number) {
            Some(one) if matches!(one.outcome, PublishOutcome::Undecided) => one.outcome = outcome,
            Some(_) => self.problem(format!("message {number} was decided twice")),
            None => self.problem(format!("message {number} was never to be published")),
        }
    }

    /// The newest delivery of a message to this driver.
    fn hand(&mut self, driver: &str, address: String, offset: u64) -> Option<&mut Hand> {
        let hands = self.hands.get_mut(&(address, offset))?;
        hands.iter_mut().rev().find(|hand| hand.driver == driver)
    }

    fn check_order(&mut self, driver: &str, address: &str, number: Option<u64>) {
        let (Some(number), place) = (number, (driver.to_owned(), address.to_owned())) else {
            return;
        };
        if !self.ordered.contains(&place) {
            return;
        }
        let key = key(number);
        let hands = self.hands.iter().filter(|((queue, _), _)| queue == address);
        let mut open = hands
            .flat_map(|(_, hands)| hands)
            .filter(|hand| hand.is_open());
        let same = |hand: &Hand| hand.number.is_some_and(|other| self::key(other) == key);
        if let Some(other) = open.find(|hand| same(hand)) {
            let other = other.number.unwrap_or_default();
            self.problem(format!(
                "{number} was handed out while {other} of {key} was in work"
            ));
        }
        let newest = self.newest.entry((place.0, place.1, key)).or_insert(number);
        if *newest > number {
            let newest = *newest;
            self.problem(format!(
                "{number} was handed out after {newest} of the same key"
            ));
        } else {
            *newest = number;
        }
    }

    fn read(&mut self, driver: &str, place: (String, u32, u64), number: Option<u64>) {
        self.add(driver, Word::Read);
        let (address, partition, offset) = place.clone();
        let reader = (driver.to_owned(), address.clone(), partition);
        let reached = self.reached.insert(reader, offset);
        let is_repeated = self.read.insert(place, number).is_some();
        if is_repeated || reached.is_some_and(|reached| reached >= offset) {
            self.problem(format!(
                "{address} {partition}: offset {offset} was read out of turn"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const QUEUE: &str = "queue/a/b";

    fn heard(lines: &[&str]) -> Record {
        let mut record = Record::default();
        record.ordered.insert(("one".into(), QUEUE.into()));
        for line in lines {
            record.hear("one", line);
        }
        record
    }

    fn handed(number: u64) -> String {
        let place = json!({"address": QUEUE, "offset": number, "attempts": 0});
        with(place, json!({"event": "handed", "number": number}))
    }

    fn with(mut one: Value, other: Value) -> String {
        let fields = other.as_object().unwrap().clone();
        one.as_object_mut().unwrap().extend(fields);
        one.to_string()
    }

    #[test]
    fn words_that_are_not_known_are_a_problem() {
        assert_eq!(heard(&[r#"{"event":"stopped"}"#]).problems.len(), 0);
        for line in [
            r#"{"event":"sang"}"#,
            "hello",
            r#"{"event":"stopped","at":1}"#,
        ] {
            assert_eq!(heard(&[line]).problems.len(), 1, "{line}");
        }
    }

    #[test]
    fn two_messages_of_a_key_in_hand_and_a_newer_one_before_an_older_one_are_problems() {
        let settled = r#"{"event":"settled","address":"queue/a/b","offset":128,"ending":"accept"}"#;
        // 16 consecutive numbers have the same key. The keys repeat after 128 numbers.
        assert_eq!(heard(&[&handed(0), &handed(16)]).problems.len(), 0);
        assert_eq!(heard(&[&handed(0), &handed(128)]).problems.len(), 1);
        assert_eq!(
            heard(&[&handed(128), settled, &handed(256)]).problems.len(),
            0
        );
        assert_eq!(
            heard(&[&handed(128), settled, &handed(0)]).problems.len(),
            1
        );
    }

    #[test]
    fn an_offset_that_is_read_again_is_a_problem() {
        let read = |offset| {
            let place = json!({"address": "topic/a/b", "partition": 0, "offset": offset});
            with(place, json!({"event": "read", "number": 1}))
        };
        assert_eq!(heard(&[&read(3), &read(7)]).problems.len(), 0);
        assert_eq!(heard(&[&read(3), &read(3)]).problems.len(), 1);
    }
}
