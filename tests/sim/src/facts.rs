//! Everything that is certain after the events so far. Requests without an answer stay unknown. All
//! invariants use these facts.

mod devices;
mod running;
mod vanished;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use millrace_engine::ExitCounts;
use millrace_types::{Address, LogId};

use crate::damage::Damage;
use crate::event::{Answer, Delivered, Event, Read, ShardFigures, Tag};
use crate::message::{self, PATTERNS, Published, StoredMessage};
use crate::plan::{Asking, Bound, End, QueueShape, Shape, TopicShape};
use vanished::Intervened;

pub(crate) use devices::{DeviceFacts, SentMessage, WillFate};

/// Tolerance for comparisons of time: the broker rounds to milliseconds twice when it computes a
/// deadline.
pub(crate) const ROUNDING_MS: u64 = 5;

/// A batch that a client published.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    /// The log that the batch was sent to.
    pub log: LogId,
    /// Numbers of its messages.
    pub messages: Range<u64>,
    /// Node to which the batch was sent last.
    pub node: usize,
    /// Position among all batches, in the order in which they were sent.
    pub order: u64,
    /// Number of events before the batch was sent.
    pub asked: u64,
    /// Number of events before the batch was sent for the first time.
    pub first_asked: u64,
    /// Number of events up to the one that told its outcome; 0 until then.
    pub answered: u64,
    /// Whether the batch has an id, so that it can be sent again without being stored twice.
    pub has_id: bool,
    /// Number of attempts that were not refused.
    pub attempts: u32,
    /// Time at which the batch was sent.
    pub sent_ms: u64,
    /// Time of day at which the batch was sent.
    pub sent_wall: u64,
    /// Time at which the outcome was known; 0 until then.
    pub answered_ms: u64,
    /// Offsets of the messages, if the outcome is known.
    pub answer: Answer<Range<u64>>,
}

/// The log of a queue or partition.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    pub address: Address,
    /// Index of the declared object.
    pub object: usize,
    /// Whether it is the object's implicit dead-letter queue.
    pub dead: bool,
    /// Whether the log may have been deleted with its messages.
    pub condemned: bool,
    /// Number of the shard that holds the log.
    pub shard: u32,
}

/// A message that was seen at an offset of a queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    /// Number of the message.
    pub number: u64,
    /// For a dead letter: the queue and offset at which it died last, and how often it has died.
    pub death: Option<(String, u64, u32)>,
    /// Number of deaths, also of a message that was sent back since.
    pub deaths: u32,
    /// Indexes of its leases.
    pub leases: Vec<usize>,
}

/// A lease that a client was told of.
#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub tag: Tag,
    /// The log of the queue.
    pub log: LogId,
    /// Offset of the message.
    pub offset: u64,
    /// Number of deliveries.
    pub acquired: u32,
    /// Number of failed deliveries.
    pub attempts: u32,
    /// The session that holds the lease; `None` for a single call.
    pub session: Option<u64>,
    /// The call that holds the lease, if it has `FailurePolicy::Count`. Such a call gets several
    /// messages of a key, and can settle a lease that has ended.
    pub counting_call: Option<u64>,
    /// Time before which the lease cannot run out.
    pub until_ms: u64,
    pub lease_ms: u64,
    /// Settlements that were sent and may have been applied.
    pub asked: Vec<End>,
    /// The settlement that was confirmed.
    pub done: Option<End>,
    /// Number of events before the confirmation.
    pub done_at: u64,
    /// Number of events before the request that was confirmed.
    pub done_asked: u64,
    /// True if nothing but its settlement can have ended the lease.
    pub ran_until_done: bool,
    /// Whether the client was told that the lease has ended.
    pub lost: bool,
}

/// A consumer's session.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// Lower bound for the time at which the broker last heard from the client.
    pub heard_ms: u64,
    /// Time without a sign of the client after which the session expires.
    pub ttl_ms: u64,
    /// Whether the client has asked to end the session.
    pub closing: bool,
}

/// A period in which an object may have had a certain shape.
#[derive(Clone, Debug)]
pub(crate) struct Era {
    /// `None` if the object was not declared.
    pub shape: Option<Shape>,
    /// Time before which the period cannot have begun.
    pub since_ms: u64,
    /// End of the period; `None` if it may still last.
    pub until_ms: Option<u64>,
}

/// A new beginning of all shards, ordered after a loss.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Beginning {
    /// The first offset that partitions give after it.
    pub next: u64,
    /// Number of events before it was complete.
    pub events: u64,
}

/// Everything that is certain.
#[derive(Default)]
pub(crate) struct Facts {
    /// The connections and messages of clients with sessions.
    pub devices: DeviceFacts,
    pub transactions: crate::transactions::History,
    /// True time since the start of the simulation.
    pub now_ms: u64,
    /// Time of day on the machine whose clock is furthest behind.
    pub wall_ms: u64,
    /// Highest time of day that any machine has had.
    pub wall_max_ms: u64,
    /// Sum of the distances by which clocks have jumped. A node that follows a jump late or not at
    /// all differs from its machine's clock by no more than this.
    pub jumped_ms: u64,
    /// What queues have reported about the messages that left them.
    pub exits: BTreeMap<LogId, ExitCounts>,
    /// Number of the messages that were sent to queues outside of `batches`.
    pub sent_besides: u64,
    /// Numbers of the messages that nodes have counted as without a route, and as returned.
    pub unrouted: u64,
    pub returned: u64,
    /// Number of times that a node has stopped.
    pub stops: u64,
    /// Upper bound for the error of a clock's speed, in percent.
    pub drift_percent: u64,
    /// Whether there are several nodes.
    pub is_cluster: bool,
    /// What some of the messages ask of their queues.
    pub asking: Asking,
    pub batches: Vec<Batch>,
    /// All messages by number, each with the index of its batch.
    pub messages: BTreeMap<u64, (Published, usize)>,
    /// Logs of all queues and partitions that have existed.
    pub logs: BTreeMap<LogId, Log>,
    /// For each object, the periods with the shapes that it may have had.
    pub eras: Vec<Vec<Era>>,
    /// Messages that were seen in queues, by log and offset.
    pub seen: BTreeMap<(LogId, u64), Seen>,
    /// Offsets of messages in partitions, from acknowledgements and reads.
    pub stored: BTreeMap<LogId, BTreeMap<u64, u64>>,
    pub leases: Vec<Lease>,
    /// Indexes of leases by their tag.
    pub tags: BTreeMap<Tag, usize>,
    /// Number of calls, by queue, that may have taken messages without reporting them to a client.
    pub unanswered: BTreeMap<LogId, u32>,
    /// Number of deliveries of a message on connections that their client had already left.
    pub unheard: BTreeMap<(LogId, u64), u32>,
    pub sessions: BTreeMap<u64, Session>,
    /// Newest figures of each replica, by node and shard.
    pub figures: BTreeMap<(usize, u32), ShardFigures>,
    /// Changes of queues that people have requested.
    pub interventions: Vec<Intervened>,
    pub beginning: Option<Beginning>,
    /// Partitions that were read to their end since the last new beginning.
    pub read_through: BTreeSet<LogId>,
    /// Silent faults of the disks.
    pub damage: Damage,
    /// Number of events so far.
    pub events: u64,
}

impl Facts {
    /// Adds an event to the facts.
    pub(crate) fn note(&mut self, event: &Event) {
        self.events += 1;
        match event {
            Event::Published { batch, answer } => self.published(*batch, answer),
            Event::Delivered(delivered) => self.delivered(delivered),
            Event::Settling { lease, end } => self.leases[*lease].asked.push(*end),
            Event::Settled {
                lease,
                end,
                answer,
                asked_ms,
                asked,
            } => self.settled(*lease, *end, answer, (*asked, *asked_ms)),
            Event::Lost { tag } => {
                if let Some(lease) = self.tags.get(tag) {
                    self.leases[*lease].lost = true;
                }
            }
            Event::Read(read) => self.read(read),
            Event::ReadThrough { log, .. } => {
                self.read_through.insert(*log);
            }
            Event::Intervening { log, change } => {
                let (asked, change) = (self.events, change.clone());
                self.interventions
                    .push(Intervened::new(*log, change, asked));
            }
            Event::Intervened {
                intervention,
                answer,
            } => {
                let now = (self.events, self.now_ms);
                self.interventions[*intervention].answered(answer, now);
            }
            Event::Declaring { object, shape } => self.declaring(*object, shape.as_ref()),
            Event::Declared { object, answer } => self.declared(*object, answer),
            Event::Figures { node, shards, .. } => {
                // Remove shards that the node does not report any more.
                self.figures.retain(|(at, _), _| at != node);
                for figures in shards {
                    self.figures.insert((*node, figures.shard), figures.clone());
                }
                for figures in shards.iter().filter(|one| one.unavailable.is_some()) {
                    // In a cluster, the other replicas have everything, so this damage excuses
                    // nothing.
                    if !self.is_cluster {
                        self.damage.note(figures.shard);
                    }
                }
            }
            Event::Stopped { .. } => self.stops += 1,
            Event::Device(event) => self.devices.note(event, self.events, self.now_ms),
            Event::Started { .. }
            | Event::Up { .. }
            | Event::Trouble { .. }
            | Event::Publishing { .. }
            | Event::Received { .. }
            | Event::Peeked { .. }
            | Event::Checksum { .. }
            | Event::Confirmed { .. }
            | Event::ByClient { .. }
            | Event::Routed { .. }
            | Event::Backup { .. }
            | Event::Group { .. }
            | Event::SilentFault { .. }
            | Event::Unreadable { .. }
            | Event::Drained => {}
        }
    }

    fn published(&mut self, batch: usize, answer: &Answer<Range<u64>>) {
        let now_ms = self.now_ms;
        let batch = &mut self.batches[batch];
        (batch.answer, batch.answered_ms) = (answer.clone(), now_ms);
        batch.answered = self.events;
        if let Answer::Done(offsets) = answer {
            let stored = self.stored.entry(batch.log).or_default();
            for (offset, number) in offsets.clone().zip(batch.messages.clone()) {
                stored.entry(offset).or_insert(number);
            }
        }
    }

    fn delivered(&mut self, delivered: &Delivered) {
        let place = (delivered.log, delivered.offset);
        if let Ok(found) = message::read(&delivered.message) {
            let seen = self.seen.entry(place).or_insert_with(|| Seen {
                number: found.number,
                death: death(&found),
                deaths: found.deaths,
                leases: Vec::new(),
            });
            if !self.tags.contains_key(&delivered.tag) {
                seen.leases.push(self.leases.len());
            }
        }
        if self.tags.contains_key(&delivered.tag) {
            return;
        }
        self.tags.insert(delivered.tag.clone(), self.leases.len());
        let until = delivered.since_ms + self.shortest(delivered.lease_ms);
        self.leases.push(Lease {
            tag: delivered.tag.clone(),
            log: delivered.log,
            offset: delivered.offset,
            acquired: delivered.acquired,
            attempts: delivered.attempts,
            session: delivered.session,
            counting_call: delivered.counts.then_some(delivered.call),
            until_ms: until.saturating_sub(ROUNDING_MS),
            lease_ms: delivered.lease_ms,
            asked: Vec::new(),
            done: None,
            done_at: 0,
            done_asked: 0,
            ran_until_done: false,
            lost: false,
        });
    }

    /// Shortest true time that can pass while a node waits for `millis`.
    pub(crate) fn shortest(&self, millis: u64) -> u64 {
        millis.saturating_sub(millis.saturating_mul(self.drift_percent) / 100)
    }

    fn settled(
        &mut self,
        lease: usize,
        end: End,
        answer: &Answer<()>,
        (asked, asked_ms): (u64, u64),
    ) {
        let events = self.events;
        let least_ms = self.shortest(self.leases[lease].lease_ms);
        let known = &self.leases[lease];
        let may_be_late = known.counting_call.is_some() && !self.runs(known);
        let in_time = self.now_ms < known.until_ms && !self.may_follow_ended(known);
        let lease = &mut self.leases[lease];
        match answer {
            // A late extension hides the message, and begins no lease.
            Answer::Done(()) if end == End::Extend && may_be_late => {}
            Answer::Done(()) if end == End::Extend => {
                let until = asked_ms + least_ms;
                lease.until_ms = lease.until_ms.max(until.saturating_sub(ROUNDING_MS));
            }
            // The answer to a retry has come after that to a later, final settlement.
            Answer::Done(()) if end == End::Retry && lease.done.is_some_and(|it| it != end) => {}
            Answer::Done(()) => {
                lease.ran_until_done = in_time;
                (lease.done, lease.done_at, lease.done_asked) = (Some(end), events, asked);
            }
            Answer::Refused(why) => {
                // Certainly not applied, as if it had not been requested.
                let asked = lease.asked.iter().rposition(|asked| *asked == end);
                asked.map(|at| lease.asked.remove(at));
                lease.lost |= why == "STALE_DELIVERY";
            }
            Answer::Unknown => {}
        }
    }

    fn read(&mut self, read: &Read) {
        for (offset, _, body) in &read.records {
            if let Ok(found) = message::read(body) {
                let stored = self.stored.entry(read.log).or_default();
                stored.entry(*offset).or_insert(found.number);
            }
        }
    }

    fn declaring(&mut self, object: usize, shape: Option<&Shape>) {
        let era = Era {
            shape: shape.cloned(),
            since_ms: self.now_ms,
            until_ms: None,
        };
        if shape.is_none() && self.deletes(object) {
            let logs = self.logs.values_mut();
            for log in logs.filter(|log| log.object == object) {
                log.condemned = true;
            }
        }
        while self.eras.len() <= object {
            self.eras.push(Vec::new());
        }
        self.eras[object].push(era);
    }

    fn deletes(&self, object: usize) -> bool {
        let eras = self.eras.get(object).into_iter().flatten();
        eras.filter_map(|era| era.shape.as_ref())
            .any(|shape| match shape {
                Shape::Queue(queue) => queue.deletes,
                Shape::Topic(topic) => topic.deletes,
            })
    }

    /// Ends older periods of an object when the answer shows whether the last change is in force.
    fn declared(&mut self, object: usize, answer: &Answer<u64>) {
        let now = self.now_ms;
        let Some((last, earlier)) = self.eras[object].split_last_mut() else {
            return;
        };
        match answer {
            Answer::Done(_) => {
                for era in earlier {
                    era.until_ms.get_or_insert(now);
                }
            }
            Answer::Refused(_) => last.until_ms = Some(now),
            Answer::Unknown => {}
        }
    }
}

/// Conclusions from the facts.
impl Facts {
    /// All queue shapes that an object may have had since a time.
    pub(crate) fn queues(&self, object: usize, from_ms: u64) -> impl Iterator<Item = &QueueShape> {
        self.shapes(object, from_ms)
            .filter_map(|shape| match shape {
                Some(Shape::Queue(queue)) => Some(queue),
                _ => None,
            })
    }

    /// All topic shapes that an object may have had since a time.
    pub(crate) fn topics(&self, object: usize, from_ms: u64) -> impl Iterator<Item = &TopicShape> {
        self.shapes(object, from_ms)
            .filter_map(|shape| match shape {
                Some(Shape::Topic(topic)) => Some(topic),
                _ => None,
            })
    }

    /// All shapes that an object may have had since a time; `None` means that it was not declared.
    pub(crate) fn shapes(
        &self,
        object: usize,
        from_ms: u64,
    ) -> impl Iterator<Item = Option<&Shape>> {
        let eras = self.eras.get(object).into_iter().flatten();
        eras.filter(move |era| era.until_ms.is_none_or(|until| until >= from_ms))
            .map(|era| era.shape.as_ref())
    }

    /// Upper bound for the offset after the last message of a queue or partition.
    #[must_use]
    pub(crate) fn end_max(&self, log: LogId) -> u64 {
        let stored = self.stored.get(&log);
        let known = stored.and_then(|stored| stored.keys().next_back().map(|last| last + 1));
        let open = self.batches.iter().filter(|batch| batch.log == log);
        let open = open.filter(|batch| batch.answer == Answer::Unknown);
        let open: u64 = open.map(|b| b.messages.end - b.messages.start).sum();
        known.unwrap_or(0) + open
    }

    /// Whether a client may have ended a queue's message, there or in a dead-letter queue.
    #[must_use]
    pub(crate) fn may_have_ended(&self, log: LogId, offset: u64, number: u64) -> bool {
        self.may_be_displaced(log) || self.may_have_ended_otherwise(log, offset, number)
    }

    /// Like [`Self::may_have_ended`], but not because newer messages have displaced it.
    #[must_use]
    pub(crate) fn may_have_ended_otherwise(&self, log: LogId, offset: u64, number: u64) -> bool {
        let asked = |end: End| {
            let seen = self.seen.get(&(log, offset)).into_iter();
            let mut leases = seen.flat_map(|seen| &seen.leases);
            leases.any(|lease| self.leases[*lease].asked.contains(&end))
        };
        if asked(End::Accept) || (asked(End::Reject) && self.is_last(log)) {
            return true;
        }
        if self.may_be_removed(log, Some(offset), number) {
            return true;
        }
        // The message may have died unseen, because the consumer had no credit left.
        if self.may_have_lost_dead_letters(log) || self.may_letter_have_vanished(log, number) {
            return true;
        }
        let mut copies = self.dead_copies(log, offset, number);
        copies.any(|(copy, at)| self.may_be_missed(copy) || self.may_have_ended(copy, at, number))
    }

    /// Whether dead letters of a queue may have been deleted together with a queue that received
    /// them.
    pub(crate) fn may_have_lost_dead_letters(&self, log: LogId) -> bool {
        let object = self.logs.get(&log).map(|log| log.object);
        object.is_some_and(|object| self.may_have_lost_any_dead_letter(object))
    }

    /// Like `may_have_lost_dead_letters`, for all logs that an object has had.
    pub(crate) fn may_have_lost_any_dead_letter(&self, object: usize) -> bool {
        let targets = self.targets(object);
        let mut logs = self.logs.values();
        logs.any(|log| self.is_missable(log) && targets.contains(&log.object))
    }

    /// An object, and all that dead letters can have reached from it.
    fn targets(&self, object: usize) -> BTreeSet<usize> {
        let mut targets = BTreeSet::from([object]);
        loop {
            let before = targets.len();
            for target in targets.clone() {
                let queues = self.queues(target, 0);
                targets.extend(queues.filter_map(|queue| queue.dead_letter));
            }
            targets.extend(self.sent_back_from(&targets));
            if targets.len() == before {
                return targets;
            }
        }
    }

    /// Whether a queue deletes rejected messages, because it is an implicit dead-letter queue.
    fn is_last(&self, log: LogId) -> bool {
        self.logs.get(&log).is_some_and(|log| log.dead)
    }

    /// Whether messages of a log may be missing: it may have been deleted, or its shard has
    /// reported damage.
    #[must_use]
    pub(crate) fn is_missable(&self, log: &Log) -> bool {
        log.condemned || self.damage.has_said(log.shard)
    }

    /// Like `is_missable`, for the id of a log.
    #[must_use]
    pub(crate) fn may_be_missed(&self, log: LogId) -> bool {
        self.logs.get(&log).is_some_and(|log| self.is_missable(log))
    }

    /// Whether a log may have been deleted with its messages.
    #[must_use]
    pub(crate) fn is_condemned(&self, log: LogId) -> bool {
        self.logs.get(&log).is_some_and(|log| log.condemned)
    }

    /// All places where a message was seen after it had died at a certain offset. Later deaths are
    /// included, because a message only names the last one.
    pub(crate) fn dead_copies(
        &self,
        log: LogId,
        offset: u64,
        number: u64,
    ) -> impl Iterator<Item = (LogId, u64)> {
        let queue = self.logs.get(&log).map(|log| log.address.to_string());
        let here = self.seen.get(&(log, offset));
        let deaths = here.map_or(0, |seen| seen.deaths);
        let is_letter = here.is_some_and(|seen| seen.death.is_some());
        let found = self.seen.iter().filter(move |(place, seen)| {
            let from_here = match &seen.death {
                Some((died_in, at, count)) => {
                    let here = Some(died_in) == queue.as_ref() && *at == offset;
                    here || *count >= deaths + 2
                }
                // It was sent back.
                None => seen.deaths > deaths || (is_letter && seen.deaths == deaths),
            };
            from_here && seen.number == number && **place != (log, offset)
        });
        found.map(|(place, _)| *place)
    }
}

/// The death of a dead letter: queue, offset, and number of deaths.
fn death(found: &StoredMessage) -> Option<(String, u64, u32)> {
    found.death.as_ref().and_then(|_| last_death(found))
}

/// The last death of a message, which may have been sent back since.
#[must_use]
pub(crate) fn last_death(found: &StoredMessage) -> Option<(String, u64, u32)> {
    let death = found.death.as_ref().or(found.earlier_death.as_ref())?;
    Some((death.queue.clone(), death.offset, death.count))
}

/// Whether a binding copies a message.
#[must_use]
pub(crate) fn wants(bound: &Bound, message: &Published) -> bool {
    let (_, subjects) = PATTERNS[bound.pattern];
    subjects.contains(&message.subject) && (!bound.marked || message.marked)
}
