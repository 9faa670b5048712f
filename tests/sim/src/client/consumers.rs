//! Consumers. Their sessions survive a lost connection and the end of a node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use millrace_engine::command::Window;
use millrace_node::{
    Consumer, ConsumerEvent, ConsumerEvents, Credit, OpenConsumer, Resume, SettleResults,
};
use millrace_types::{ErrorCode, LogId, Refusal, SessionId};

use super::Client;
use crate::event::{Answer, Event, Tag};
use crate::plan::{End, QueueShape};

/// Credit in bytes: sometimes less than the granted messages have.
const CREDIT_BYTES: u64 = 6 << 10;
/// Upper bound for the bytes in flight.
const WINDOW_BYTES: u64 = 16 << 10;

/// The state of all consumers, which survives the nodes.
#[derive(Clone, Default)]
pub(crate) struct Consumers(Arc<Mutex<BTreeMap<usize, ConsumerState>>>);

/// A settlement that was sent: the leases, the outcome, its time, and the number of events before
/// it.
type SentSettlement = (Vec<usize>, End, u64, u64);

/// State of one consumer.
#[derive(Default)]
struct ConsumerState {
    /// The session to resume, with the index and log of its queue.
    session: Option<(u64, usize, LogId)>,
    /// The connection; `None` if there is none.
    connection: Option<Consumer>,
    /// Index of the node that the consumer is connected to.
    node: usize,
    /// Number of connections so far. Events of older connections are ignored.
    epoch: u64,
    /// Time before which the session cannot have delivered anything.
    since_ms: u64,
    /// Settlements on this connection, by sequence number.
    asked: BTreeMap<u64, SentSettlement>,
    sequence: u64,
}

impl Consumers {
    /// Ends all connections to a node that was stopped.
    pub(crate) fn disconnect(&self, node: usize) {
        let all = self.all();
        let there = all.iter().filter(|(_, place)| place.node == node);
        let places: Vec<usize> = there.map(|(place, _)| *place).collect();
        drop(all);
        for place in places {
            self.drop_connection(place);
        }
    }

    fn drop_connection(&self, place: usize) {
        let dropped = self.all().get_mut(&place).and_then(|place| {
            place.asked.clear();
            place.connection.take()
        });
        // Drop it without the lock, because it calls the node.
        drop(dropped);
    }

    /// Whether the connection with this number is still the newest one.
    fn is_present(&self, place: usize, epoch: u64) -> bool {
        let all = self.all();
        let place = all.get(&place);
        place.is_some_and(|place| place.epoch == epoch)
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<usize, ConsumerState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Limits of a consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsumerLimits {
    /// Upper bound for messages in flight.
    pub window: u32,
    /// Messages that may be sent at once.
    pub credit: u64,
}

impl Client {
    /// Opens a session, or resumes the consumer's session if it belongs to this queue.
    pub(crate) fn attach(
        &self,
        consumers: &Consumers,
        place: usize,
        queue: usize,
        wants: ConsumerLimits,
    ) {
        self.attach_here(consumers, place, (queue, wants), 0);
    }

    fn attach_here(
        &self,
        consumers: &Consumers,
        place: usize,
        (queue, wants): (usize, ConsumerLimits),
        tries: u32,
    ) {
        self.hang_up(consumers, place);
        let address = self.address(queue);
        let Some(log) = self.log(&address, 0) else {
            return;
        };
        self.note_logs();
        let (epoch, session) = {
            let mut all = consumers.all();
            let place = all.entry(place).or_default();
            place.epoch += 1;
            place.node = self.place.node;
            let session = place
                .session
                .filter(|(_, of, at)| (*of, *at) == (queue, log));
            (place.epoch, session)
        };
        let resume = session.map(|(id, _, _)| Resume {
            session: SessionId::new(id),
            held: self.held(id),
        });
        let open = OpenConsumer {
            address,
            consumer: format!("consumer {place}"),
            resume,
            in_flight: Window {
                messages: wants.window,
                bytes: WINDOW_BYTES,
            },
            credit: Credit {
                messages: wants.credit,
                bytes: CREDIT_BYTES,
            },
            lease: None,
            policy: millrace_node::FailurePolicy::Suspect,
            options: Default::default(),
        };
        let (client, consumers) = (self.clone(), consumers.clone());
        self.run(async move {
            let opened = client.open(&consumers, (place, epoch), (queue, log), open);
            let Err(refusal) = opened.await else {
                return;
            };
            let there = consumers.clone();
            client.elsewhere(&refusal, tries, move |client| {
                // Another step may have changed this consumer in the meantime.
                if there.is_present(place, epoch) {
                    client.attach_here(&there, place, (queue, wants), tries + 1);
                }
            });
        });
    }

    /// Tags of the leases that a client still holds in a session.
    fn held(&self, session: u64) -> Vec<Bytes> {
        self.state.watch.with(|state| {
            let leases = state.facts.leases.iter();
            let held = leases.filter(|lease| {
                lease.session == Some(session) && lease.done.is_none() && !lease.lost
            });
            held.map(|lease| lease.tag.0.clone()).collect()
        })
    }

    async fn open(
        &self,
        consumers: &Consumers,
        // Number of the connection when it was requested; a later step may have requested another
        // one since.
        (place, epoch): (usize, u64),
        (queue, log): (usize, LogId),
        open: OpenConsumer,
    ) -> Result<(), Refusal> {
        let (resumed, asked_ms) = (open.resume.is_some(), self.now_ms());
        let opened = self.broker.open_consumer(open).await;
        let (consumer, events) = match opened {
            Ok(halves) => halves,
            Err(refusal) => {
                let over = self.place.alone || refusal.code == ErrorCode::SessionExpired;
                if resumed
                    && over
                    && let Some(place) = consumers.all().get_mut(&place)
                    && place.epoch == epoch
                {
                    place.session = None;
                }
                return Err(refusal);
            }
        };
        let session = consumer.session().get();
        let ttl_ms = u64::try_from(consumer.session_ttl().as_millis()).unwrap_or(u64::MAX);
        self.state.watch.with(|state| {
            let ttl_ms = state.facts.shortest(ttl_ms);
            let facts = state.facts.sessions.entry(session).or_default();
            facts.heard_ms = facts.heard_ms.max(asked_ms);
            facts.ttl_ms = ttl_ms;
        });
        let since_ms = {
            let mut all = consumers.all();
            let place = all.entry(place).or_default();
            if place.epoch != epoch {
                // A newer connection has replaced this one.
                drop(all);
                drop((consumer, events));
                return Ok(());
            }
            if !resumed {
                place.since_ms = asked_ms;
            }
            place.session = Some((session, queue, log));
            place.connection = Some(consumer);
            place.since_ms
        };
        let listening = Listening {
            client: self.clone(),
            consumers: consumers.clone(),
            place,
            epoch,
            log,
            session,
            since_ms,
        };
        match listening.run(events).await {
            Some(refusal) => Err(refusal),
            None => Ok(()),
        }
    }

    /// Grants more credit.
    pub(crate) fn credit(&self, consumers: &Consumers, place: usize, more: u64) {
        let all = consumers.all();
        let Some(place) = all.get(&place) else {
            return;
        };
        let Some(consumer) = &place.connection else {
            return;
        };
        consumer.credit(Credit {
            messages: more,
            bytes: CREDIT_BYTES,
        });
        self.heard(consumer.session().get());
    }

    /// Settles messages over the connection that delivered them.
    pub(crate) fn settle_here(&self, consumers: &Consumers, place: usize, count: usize, end: End) {
        let mut all = consumers.all();
        let Some(place) = all.get_mut(&place) else {
            return;
        };
        let Some(consumer) = &place.connection else {
            return;
        };
        let session = consumer.session().get();
        let leases: Vec<usize> = self.state.watch.with(|state| {
            let leases = state.facts.leases.iter().enumerate();
            leases
                .filter(|(_, lease)| {
                    let ended = lease.asked.iter().any(|end| *end != End::Extend);
                    lease.session == Some(session) && !lease.lost && !ended
                })
                .map(|(at, _)| at)
                .take(count)
                .collect()
        });
        if leases.is_empty() {
            return;
        }
        let tags = self.tags(&leases, end);
        place.sequence += 1;
        let asked = (leases, end, self.now_ms(), self.events());
        place.asked.insert(place.sequence, asked);
        consumer.settle(place.sequence, tags);
        self.heard(session);
    }

    /// Drops the connection without ending the session.
    pub(crate) fn detach(&self, consumers: &Consumers, place: usize) {
        self.hang_up(consumers, place);
    }

    /// Drops all connections to this node.
    pub(crate) fn detach_all(&self, consumers: &Consumers) {
        let here = |(_, place): &(&usize, &ConsumerState)| place.node == self.place.node;
        let places: Vec<usize> = {
            let all = consumers.all();
            all.iter().filter(here).map(|(place, _)| *place).collect()
        };
        places
            .into_iter()
            .for_each(|place| self.hang_up(consumers, place));
    }

    /// Drops a connection.
    fn hang_up(&self, consumers: &Consumers, place: usize) {
        let session = consumers.all().get(&place).and_then(|place| place.session);
        consumers.drop_connection(place);
        self.note_end(session);
    }

    /// Notes that this node is about to end all its connections.
    pub(crate) fn note_ends(&self, consumers: &Consumers) {
        let here = |place: &&ConsumerState| place.node == self.place.node;
        let sessions: Vec<_> = {
            let all = consumers.all();
            all.values()
                .filter(here)
                .map(|place| place.session)
                .collect()
        };
        sessions.into_iter().for_each(|it| self.note_end(it));
    }

    /// Notes the end of a connection. The session ends with it if the queue is for a single
    /// consumer.
    fn note_end(&self, session: Option<(u64, usize, LogId)>) {
        let Some((session, queue, _)) = session else {
            return;
        };
        self.state.watch.with(|state| {
            let is_for_one = |shape: &QueueShape| shape.rules.single_consumer;
            let is_for_one = state.facts.queues(queue, 0).any(is_for_one);
            if is_for_one {
                state.facts.sessions.entry(session).or_default().closing = true;
            }
        });
    }

    /// Ends the session.
    pub(crate) fn close(&self, consumers: &Consumers, place: usize) {
        let Some(consumer) = ({
            let mut all = consumers.all();
            all.get_mut(&place).and_then(|place| {
                place.session = None;
                place.asked.clear();
                place.connection.take()
            })
        }) else {
            return;
        };
        let session = consumer.session().get();
        self.state.watch.with(|state| {
            state.facts.sessions.entry(session).or_default().closing = true;
        });
        self.run(async move {
            // A draining node refuses this. The session then ends by its timeout.
            consumer.close().await.ok();
        });
    }

    /// Notes that the broker has heard from the client of a session, unless the session may have
    /// expired before.
    fn heard(&self, session: u64) {
        self.state.watch.with(|state| {
            if state.facts.is_cluster {
                // Another node may have the session by now, without having heard from the client.
                return;
            }
            let now = state.facts.now_ms;
            let facts = state.facts.sessions.entry(session).or_default();
            if now < facts.heard_ms.saturating_add(facts.ttl_ms) {
                facts.heard_ms = now;
            }
        });
    }
}

/// Receives the events of one connection.
struct Listening {
    client: Client,
    consumers: Consumers,
    place: usize,
    epoch: u64,
    log: LogId,
    session: u64,
    since_ms: u64,
}

impl Listening {
    /// Receives events until the connection ends. Returns the reason, if the node gave one.
    async fn run(self, mut events: ConsumerEvents) -> Option<Refusal> {
        let mut why = None;
        while let Some(event) = events.next().await {
            // The consumer has reconnected and named its leases. Deliveries that still arrive on
            // the old connection were not among them.
            if !self.is_present() {
                self.unheard(&event);
                break;
            }
            match event {
                ConsumerEvent::Deliveries(delivered) => {
                    let call = (self.client.state.call(), self.since_ms);
                    for one in &delivered {
                        self.client
                            .delivered(self.log, Some(self.session), call, one);
                    }
                }
                ConsumerEvent::Settled(results) => self.settled(&results),
                ConsumerEvent::LeasesLost(tags) => {
                    for tag in tags {
                        self.client.tell(&Event::Lost { tag: Tag(tag) });
                    }
                }
                ConsumerEvent::Drain | ConsumerEvent::CaughtUp => {}
                ConsumerEvent::Closed(refusal) => {
                    why = Some(refusal);
                    break;
                }
            }
        }
        if !self.is_present() {
            return None;
        }
        self.client.hang_up(&self.consumers, self.place);
        why
    }

    fn unheard(&self, event: &ConsumerEvent) {
        let ConsumerEvent::Deliveries(delivered) = event else {
            return;
        };
        self.client.state.watch.with(|state| {
            for one in delivered {
                let place = (self.log, one.offset.get());
                *state.facts.unheard.entry(place).or_default() += 1;
            }
        });
    }

    fn is_present(&self) -> bool {
        self.consumers.is_present(self.place, self.epoch)
    }

    fn settled(&self, results: &SettleResults) {
        let asked = {
            let mut all = self.consumers.all();
            let place = all.get_mut(&self.place);
            let place = place.filter(|place| place.epoch == self.epoch);
            place.and_then(|place| place.asked.remove(&results.sequence))
        };
        let Some((leases, end, asked_ms, asked)) = asked else {
            return;
        };
        for lease in leases {
            let tag = self
                .client
                .state
                .watch
                .with(|state| state.facts.leases[lease].tag.0.clone());
            let refused = results.refused.iter().find(|(refused, _)| *refused == tag);
            let answer = match refused {
                None => Answer::Done(()),
                Some((_, refusal)) => super::answer(Err(refusal.clone())),
            };
            self.client.tell(&Event::Settled {
                lease,
                end,
                answer,
                asked_ms,
                asked,
            });
        }
    }
}
