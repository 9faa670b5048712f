//! Records which messages were sent, acknowledged, delivered and settled, and checks the result:
//! every acknowledged message is in all the places where it must be, settled messages are not
//! delivered again, dead letters arrive once, keys keep their order, delayed messages are not
//! early, and no unknown message appears.
//!
//! A message counts once for each queue or topic that it must reach. Within a queue or topic,
//! partition and offset identify it.
//!
//! Two other forms take records that have less in them: [`Lines`] for messages that are known only
//! by their text, and [`Tally`] for benchmarks. [`Timeline`] judges a restored backup.

mod audit;
mod lines;
mod tally;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use anyhow::ensure;
use millrace_client::{Ack, Applied, Error};
use serde::Deserialize;

pub use self::lines::Lines;
pub use self::tally::Tally;
pub use self::timeline::{Census, Step, Timeline};

/// Number of a message, which is also in its payload.
pub type Id = u64;

/// Address of a queue or topic.
pub type Place = String;

/// Partition and offset of a message.
pub type At = (u32, u64);

/// Whether a queue or topic may have several copies of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    /// One copy only: the publisher does not send the message again.
    One,
    /// Several copies are possible, because the publisher sends the message again if the outcome is
    /// unknown.
    OneOrMore,
}

/// What a client knows about a publish or a settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// The broker has applied it.
    Acknowledged,
    /// The broker has not applied it, and will not.
    Refused,
    /// There was no answer, or the answer leaves both possible.
    Unknown,
}

impl Outcome {
    /// The outcome of a call of the Rust client.
    #[must_use]
    pub const fn of<T>(result: &Result<T, Error>) -> Self {
        match result {
            Ok(_) => Self::Acknowledged,
            Err(error) => match error.applied {
                Applied::Yes => Self::Acknowledged,
                Applied::No => Self::Refused,
                Applied::Unknown => Self::Unknown,
            },
        }
    }
}

/// A message that was sent.
#[derive(Debug)]
struct Sent {
    plan: Plan,
    publish: Outcome,
    /// Where the acknowledgement says that the message is, in the first place of its plan.
    at: Option<At>,
}

/// What must happen to a message.
#[derive(Clone, Debug)]
pub struct Plan {
    /// All queues and topics that must receive it once it is acknowledged.
    pub places: Vec<Place>,
    /// Whether each of them may have several copies.
    pub copies: Copies,
    /// Name of a sequence. In a topic, and in a queue with order by key, the messages of a sequence
    /// must be in the order of their numbers.
    pub lane: String,
}

impl Plan {
    /// A message that must be in one queue or topic, once.
    #[must_use]
    pub fn once(place: &str) -> Self {
        Self {
            places: vec![place.to_owned()],
            copies: Copies::One,
            lane: String::new(),
        }
    }
}

/// One delivery or read of a message.
#[derive(Clone, Debug)]
pub struct Seen {
    /// Partition and offset.
    pub at: At,
    /// Number of the message; `None` if the payload is not one of ours.
    pub id: Option<Id>,
    /// Number of failed deliveries before.
    pub attempts: u32,
    /// Number of deliveries, including this one.
    pub acquired: u32,
    /// For a dead letter: the queue and offset at which it died.
    pub death: Option<(Place, u64)>,
}

/// How a message was settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Ending {
    /// Accepted: it must not be delivered again.
    Accept,
    /// Released: it is delivered again without counting a failure.
    Release,
    /// Failed: it is delivered again, or becomes a dead letter.
    Retry,
    /// Rejected: it becomes a dead letter.
    Reject,
}

/// What is known about a settlement.
#[derive(Clone, Copy, Debug)]
struct Settled {
    acquired: u32,
    attempts: u32,
    ending: Ending,
    /// Whether the server has confirmed it. If not, the outcome is unknown.
    is_confirmed: bool,
}

/// Everything that happened to one message in one queue or topic.
#[derive(Debug, Default)]
struct Story {
    id: Option<Id>,
    /// The values of `acquired` and `attempts` of each delivery, in their order.
    handed_out: Vec<(u32, u32)>,
    /// The ledger's count of deliveries at the first delivery, and at the one with the highest
    /// `acquired`.
    turns: (u64, u64),
    /// True if the message came behind another of its sequence in one call. That other one may then
    /// be delivered again later.
    has_followed: bool,
    /// If the message has a due time: the longest time by which a delivery came before it.
    early: Option<Duration>,
    settled: Vec<Settled>,
    death: Option<(Place, u64)>,
    /// Whether different messages were seen at this offset.
    is_mixed_up: bool,
}

/// Dead-letter settings of a queue.
#[derive(Clone, Debug)]
pub struct DeadLetters {
    /// Queue that receives the dead letters.
    pub to: Place,
    /// Number of failed deliveries after which a message dies.
    pub deliveries_max: u32,
}

/// The record of all messages.
#[derive(Debug, Default)]
pub struct Ledger {
    sent: BTreeMap<Id, Sent>,
    places: BTreeMap<Place, BTreeMap<At, Story>>,
    dead_letters: BTreeMap<Place, DeadLetters>,
    /// Queues with order by key.
    ordered: BTreeSet<Place>,
    /// Number of deliveries and reads so far.
    turn: u64,
}

impl Ledger {
    /// Creates an empty ledger. `dead_letters` has the settings of each queue with dead letters.
    #[must_use]
    pub fn new(dead_letters: BTreeMap<Place, DeadLetters>) -> Self {
        Self {
            dead_letters,
            ..Self::default()
        }
    }

    /// Adds the dead-letter settings of a queue.
    pub fn expect_dead_letters(&mut self, queue: &str, rule: DeadLetters) {
        self.dead_letters.insert(queue.to_owned(), rule);
    }

    /// Lets the verdict check that a queue delivers the messages of each sequence one after the
    /// other. Its consumers must settle each message as soon as they have recorded it.
    pub fn expect_order(&mut self, queue: &str) {
        self.ordered.insert(queue.to_owned());
    }

    /// Records that a message is about to be sent.
    pub fn sending(&mut self, id: Id, plan: Plan) {
        let (publish, at) = (Outcome::Unknown, None);
        let sent = Sent { plan, publish, at };
        let before = self.sent.insert(id, sent);
        assert!(before.is_none(), "message {id} was sent twice");
    }

    /// Number of leases without a confirmed settlement, which the broker may therefore still count
    /// as held.
    #[must_use]
    pub fn leases_held(&self) -> u64 {
        let held = |story: &Story| {
            let confirmed = story.settled.iter().filter(|settled| settled.is_confirmed);
            let newest = story.handed_out.iter().map(|(acquired, _)| *acquired).max();
            let mut ended = confirmed.map(|settled| settled.acquired);
            newest.is_some_and(|newest| !ended.any(|acquired| acquired == newest))
        };
        let queues = self
            .places
            .iter()
            .filter(|(place, _)| place.starts_with("queue/"));
        let held = queues.map(|(_, stories)| stories.values().filter(|s| held(s)).count());
        u64::try_from(held.sum::<usize>()).unwrap_or(u64::MAX)
    }

    /// Records the outcome of a publish of the Rust client.
    pub fn published(&mut self, id: Id, outcome: &Result<Ack, Error>) {
        self.published_as(id, Outcome::of(outcome));
    }

    /// Like [`Self::published`], for any client.
    pub fn published_as(&mut self, id: Id, outcome: Outcome) {
        if let Some(sent) = self.sent.get_mut(&id) {
            sent.publish = outcome;
        }
    }

    /// Lets the verdict check that a message is where its acknowledgement says, in the first place
    /// of its plan.
    pub fn expect_at(&mut self, id: Id, at: At) {
        if let Some(sent) = self.sent.get_mut(&id) {
            sent.at = Some(at);
        }
    }

    /// Records that a message was delivered from a queue, or read from a topic.
    pub fn seen(&mut self, place: &str, seen: Seen) {
        let story = self
            .places
            .entry(place.to_owned())
            .or_default()
            .entry(seen.at)
            .or_default();
        story.is_mixed_up |= !story.handed_out.is_empty() && story.id != seen.id;
        self.turn += 1;
        match story.handed_out.iter().map(|(acquired, _)| *acquired).max() {
            None => story.turns = (self.turn, self.turn),
            Some(highest) if seen.acquired > highest => story.turns.1 = self.turn,
            Some(_) => {}
        }
        story.handed_out.push((seen.acquired, seen.attempts));
        story.id = seen.id;
        story.death = seen.death;
    }

    /// Adds to recorded deliveries that one call got them, in this order.
    pub fn seen_together<'a>(&mut self, place: &str, all: impl Iterator<Item = &'a Seen>) {
        let mut lanes = std::collections::BTreeSet::new();
        for seen in all {
            let sent = seen.id.and_then(|id| self.sent.get(&id));
            let follows = sent.is_some_and(|sent| !lanes.insert(&sent.plan.lane));
            let stories = self.places.get_mut(place);
            if let Some(story) = stories.and_then(|stories| stories.get_mut(&seen.at)) {
                story.has_followed |= follows;
            }
        }
    }

    /// Adds to a recorded delivery that the message has a due time, and how long before that time
    /// it came.
    pub fn seen_delayed(&mut self, place: &str, seen: &Seen, early: Duration) {
        let stories = self.places.get_mut(place);
        if let Some(story) = stories.and_then(|stories| stories.get_mut(&seen.at)) {
            story.early = story.early.max(Some(early));
        }
    }

    /// Records a settlement of the Rust client, and its result.
    pub fn settled(
        &mut self,
        place: &str,
        seen: &Seen,
        ending: Ending,
        outcome: &Result<(), Error>,
    ) {
        self.settled_as(place, seen, ending, Outcome::of(outcome));
    }

    /// Like [`Self::settled`], for any client.
    pub fn settled_as(&mut self, place: &str, seen: &Seen, ending: Ending, outcome: Outcome) {
        let is_confirmed = match outcome {
            Outcome::Acknowledged => true,
            Outcome::Unknown => false,
            Outcome::Refused => return,
        };
        let story = self
            .places
            .entry(place.to_owned())
            .or_default()
            .entry(seen.at)
            .or_default();
        story.settled.push(Settled {
            acquired: seen.acquired,
            attempts: seen.attempts,
            ending,
            is_confirmed,
        });
    }

    /// Number of messages that were acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        let is_acknowledged = |sent: &&Sent| sent.publish == Outcome::Acknowledged;
        self.sent.values().filter(is_acknowledged).count()
    }

    /// The acknowledged messages that have not arrived in a queue or topic so far.
    #[must_use]
    pub fn missing(&self, place: &str) -> BTreeSet<Id> {
        let is_due = |sent: &Sent| {
            let mut places = sent.plan.places.iter();
            sent.publish == Outcome::Acknowledged && places.any(|planned| planned == place)
        };
        let due = self.sent.iter().filter(|(_, sent)| is_due(sent));
        let mut missing: BTreeSet<Id> = due.map(|(id, _)| *id).collect();
        let stories = self.places.get(place).into_iter().flatten();
        for id in stories.filter_map(|(_, story)| story.id) {
            missing.remove(&id);
        }
        missing
    }

    /// Checks the ledger at the end of a run. Messages that are still in a queue count as lost.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        audit::audit(self)
    }
}

/// Result of the check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Number of messages that had to arrive, counted once for each queue or topic, including dead
    /// letters.
    pub acknowledged: u64,
    /// Number of acknowledged messages that have arrived.
    pub delivered: u64,
    /// Number of acknowledged messages that are missing.
    pub lost: u64,
    /// Messages with too many copies in a queue or topic, or delivered again after they were
    /// settled.
    pub duplicated: u64,
    /// Messages in a queue or topic where they do not belong, or that nobody sent.
    pub misrouted: u64,
    /// Repeated deliveries with a valid reason: the message was released or failed, or the broker
    /// was killed before it knew the settlement.
    pub redelivered: u64,
    /// Additional copies with a valid reason: the outcome of a publish was unknown, and it was
    /// repeated.
    pub repeated: u64,
    /// Publishes whose outcome is unknown.
    pub unknown: u64,
    /// Messages that were checked for their order by key.
    pub ordered: u64,
    /// Messages that were checked for their due time.
    pub delayed: u64,
    /// Dead letters that have arrived in the queue in which they died.
    pub redriven: u64,
    /// Descriptions of the violations: the first of each kind.
    pub problems: Vec<String>,
}

impl Verdict {
    /// Whether there are no violations.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.lost + self.duplicated + self.misrouted == 0 && self.problems.is_empty()
    }

    /// Returns the verdict if it is good.
    ///
    /// # Errors
    /// When there are violations. The error describes them.
    pub fn good(self) -> anyhow::Result<Self> {
        ensure!(self.is_good(), "{}\n{}", self.line(), self.details());
        Ok(self)
    }

    /// The summary that is the last line of every run.
    #[must_use]
    pub fn line(&self) -> String {
        format!(
            "ledger: acknowledged {}, delivered {}, lost {}, duplicated {}, misrouted {}",
            self.acknowledged, self.delivered, self.lost, self.duplicated, self.misrouted
        )
    }

    /// The violations, and other facts that are worth knowing.
    #[must_use]
    pub fn details(&self) -> impl fmt::Display {
        let mut text = self.problems.join("\n");
        if !text.is_empty() {
            text.push('\n');
        }
        if self.ordered + self.delayed + self.redriven > 0 {
            text += &format!(
                "checked: in order by key {}, delayed {}, sent back {}\n",
                self.ordered, self.delayed, self.redriven
            );
        }
        format!(
            "{text}allowed: redelivered {}, published again {}, outcome unknown {}",
            self.redelivered, self.repeated, self.unknown
        )
    }
}
