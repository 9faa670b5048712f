//! The connection of a consumer to its session, as the fronts use it. A front passes the client's
//! requests to [`Consumer`], and sends the client the events that it gets from [`ConsumerEvents`].
//! Message bodies are read only when they are asked for, so a slow socket costs no memory. Nothing
//! is sent beyond the client's credit.

pub(crate) mod attendance;
pub(crate) mod connection;
mod dispatcher;
pub(crate) mod handover;
pub(crate) mod policy;
pub(crate) mod settle;
pub(crate) mod waiters;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::{Command, LeaseId, Settle, Settlement, Window};
use millrace_engine::outcome::Delivery;
use millrace_storage::{ReadError, StoredRecord};
use millrace_types::{Address, LogId, Offset, Refusal, SessionId, Wall};
use smallvec::SmallVec;

use super::core::Core;
use super::worker::input::{Input, Proposal};
use crate::base::options::ANSWER_BYTES_MAX;
use crate::base::tag::Tag;
use crate::disk::bodies::{Bodies, ReadResults};
use crate::model::facts::ConsumerClient;
use crate::model::requests::{Credit, Delivered, SettleTag};
use attendance::Attendee;
use connection::{Connection, Next, Notice, Taken};
use dispatcher::Dispatcher;

/// The half of a connection that takes the client's requests. Dropping it detaches the session.
pub struct Consumer {
    core: Arc<Core>,
    connection: Arc<Connection>,
    /// `None` until the client is introduced.
    attendee: Option<Arc<Attendee>>,
    has_dispatcher: bool,
}

/// The half of a connection that returns events for the client.
pub struct ConsumerEvents {
    core: Arc<Core>,
    connection: Arc<Connection>,
    bodies: Bodies,
    reading: Option<BodyRead>,
}

/// A read of message bodies that is under way. It continues if a call of `next` is dropped, so that
/// a busy caller does not start the same read again and again.
struct BodyRead {
    deliveries: Vec<Delivery>,
    records: Pin<Box<dyn Future<Output = ReadResults> + Send>>,
}

/// An event that must be sent to the client.
#[derive(Debug)]
pub enum ConsumerEvent {
    /// Messages under lease, within the credit given.
    Deliveries(Vec<Delivered>),
    /// Answer to one call of `Consumer::settle`.
    Settled(SettleResults),
    /// Tags of leases that have ended, but were not settled by the client.
    LeasesLost(Vec<Bytes>),
    /// Answer to `Consumer::drain`, behind its deliveries. No credit for messages is left.
    CaughtUp,
    /// The node is stopping. The session can be resumed on another node, or later. This event comes
    /// once, and no deliveries follow it.
    Drain,
    /// The session has ended, or another connection has taken it over. No event follows.
    Closed(Refusal),
}

/// Answer to one call of `Consumer::settle`.
#[derive(Debug)]
pub struct SettleResults {
    /// The number that the client gave the call.
    pub sequence: u64,
    /// Number of leases that were settled.
    pub settled: u32,
    /// The tags that were not settled, with the reasons.
    pub refused: Vec<(Bytes, Refusal)>,
}

impl Consumer {
    /// Creates both halves of an attached connection.
    pub(crate) fn new(
        core: Arc<Core>,
        connection: Arc<Connection>,
        bodies: Bodies,
    ) -> (Self, ConsumerEvents) {
        let events = ConsumerEvents {
            core: Arc::clone(&core),
            connection: Arc::clone(&connection),
            bodies,
            reading: None,
        };
        let consumer = Self {
            core,
            connection,
            attendee: None,
            has_dispatcher: false,
        };
        (consumer, events)
    }

    /// Names the client in descriptions and samples of its queue, until this value is dropped.
    pub fn introduce(&mut self, queue: &Address, name: &str, mut client: ConsumerClient) {
        client.since = self.core.system_time();
        let (queue, name) = (queue.clone(), name.to_owned());
        let attendee = Arc::new(Attendee::new(queue, &self.connection, name, client));
        self.core.figures.attendance.enter(&attendee);
        self.attendee = Some(attendee);
    }

    /// Id of the session, with which the client can resume it.
    #[must_use]
    pub fn session(&self) -> SessionId {
        self.connection.session
    }

    /// Time after which the session of a silent client is detached.
    #[must_use]
    pub fn session_ttl(&self) -> Duration {
        self.connection.ttl.unwrap_or(self.core.options.session_ttl)
    }

    /// The window that the client asked for, reduced to the limits.
    #[must_use]
    pub fn in_flight(&self) -> Window {
        self.connection.window()
    }

    /// Replaces the client's upper bound of messages in flight; 0 stands for the queue's limit.
    pub fn set_window(&self, messages: u32) {
        if self.connection.ask_for(messages)
            && let Ok(slot) = self.core.slots.serving(self.connection.shard)
        {
            slot.inbox.send(Input::Resume(Arc::clone(&self.connection)));
        }
    }

    /// Adds to the client's credit.
    pub fn credit(&self, more: Credit) {
        self.connection.credit(more, self.core.host.now());
    }

    /// Asks for the messages that are ready, as far as credit and window allow, and then for
    /// `ConsumerEvent::CaughtUp`. The caller must give no credit until that event.
    pub fn drain(&mut self) {
        self.connection.begin_drain();
        self.start_dispatcher();
    }

    pub(crate) fn start_dispatcher(&mut self) {
        if !std::mem::replace(&mut self.has_dispatcher, true) {
            Dispatcher::start(&self.core, &self.connection);
        }
    }

    /// Notes that the client has begun to handle these messages. Unknown tags are ignored.
    pub fn begin(&self, tags: &[Bytes]) {
        let session = self.connection.session;
        let tags = tags.iter().filter_map(|tag| Tag::decode(tag));
        let own = tags.filter(|tag| tag.owner == session);
        self.connection.begin(own.map(|tag| tag.held));
        if self.connection.has_begun_batch()
            && let Ok(slot) = self.core.slots.serving(self.connection.shard)
        {
            slot.inbox.send(Input::Widen(Arc::clone(&self.connection)));
        }
    }

    /// Settles leases of the session's queue, for which alone the client's right is known. Returns
    /// at once; the answer comes as an event.
    pub fn settle(&self, sequence: u64, settlements: Vec<SettleTag>) {
        self.touch();
        if let Some(attendee) = &self.attendee
            && (settlements.iter()).any(|one| !matches!(one.settle, Settle::Extend))
        {
            attendee.settled(self.core.system_time());
        }
        let connection = Arc::clone(&self.connection);
        let tags: SmallVec<Bytes, 1> = settlements.iter().map(|one| one.tag.clone()).collect();
        let only = Some((connection.shard, connection.queue));
        settle::start(&self.core, only, &settlements, move |results| {
            let mut refused = Vec::new();
            let mut settled = 0;
            for (tag, result) in tags.into_iter().zip(results) {
                match result {
                    Ok(()) => settled += 1,
                    Err(refusal) => refused.push((tag, refusal)),
                }
            }
            connection.tell(Notice::Settled(SettleResults {
                sequence,
                settled,
                refused,
            }));
        });
    }

    /// Notes a sign of life from the client.
    pub fn touch(&self) {
        self.connection.touch(self.core.host.now());
    }

    /// Whether the client holds messages that it has not settled.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.connection.is_busy()
    }

    /// Notes that the client is connected to another broker, which forwards its requests. If the
    /// stream breaks, that broker counts as the cause, unless `client_gone` was called.
    pub fn relay(&self) {
        self.connection.set_relayed(true);
    }

    /// Notes that a client which is connected to another broker has disconnected.
    pub fn client_gone(&self) {
        self.connection.set_relayed(false);
    }

    /// Whether the client may be silent for longer than the session's time to live, because it is
    /// handling messages. It loses them when their leases end.
    #[must_use]
    pub fn may_be_silent(&self) -> bool {
        self.connection.may_be_silent()
    }

    /// Ends the session. Its messages are released, which does not count as a failure.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` or `DRAINING`; the session then ends after its time to live.
    pub async fn close(self) -> Result<(), Refusal> {
        let session = self.connection.session;
        if let Some(attendee) = &self.attendee {
            attendee.closed();
        }
        let command = Command::CloseSession { session };
        let pending = self
            .core
            .start(self.connection.shard, command, Bytes::new());
        let closed = self.core.in_time(Duration::ZERO, pending.answer()).await;
        closed.map(|_| ())
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.connection.abandon();
        self.connection.wake_dispatcher();
        if let Some(attendee) = &self.attendee {
            let attendance = &self.core.figures.attendance;
            attendance.leave(attendee, self.core.system_time());
        }
        if let Ok(slot) = self.core.slots.serving(self.connection.shard) {
            slot.inbox.send(Input::Detach(Arc::clone(&self.connection)));
        }
    }
}

impl ConsumerEvents {
    /// Waits for the next event; `None` after `Closed`. Cancel-safe: an event that a dropped call
    /// would have returned is returned by the next call.
    pub async fn next(&mut self) -> Option<ConsumerEvent> {
        self.next_within(|bytes| bytes).await
    }

    /// As `next`, but reserves room with `room` before it reads messages. `room` gets the upper
    /// bound of their size in bytes, and returns how much room there is. If there is none, the
    /// messages wait until the connection changes or this method is called again. Each reservation
    /// replaces the one before.
    pub async fn next_within(&mut self, room: impl Fn(u64) -> u64) -> Option<ConsumerEvent> {
        loop {
            // Notices are returned even while a read is under way. The read goes on when there are
            // none.
            match self.connection.next() {
                Next::Notice(notice) => return Some(self.event(notice)),
                Next::End => return None,
                Next::Wait => self.connection.changed().await,
                Next::Resume => self.resume(),
                Next::CaughtUp(unsent) => {
                    if !unsent.is_empty() {
                        let command =
                            release(self.connection.queue, self.connection.session, &unsent, 0);
                        self.core
                            .propose(Proposal::silent(self.connection.shard, command));
                    }
                    return Some(ConsumerEvent::CaughtUp);
                }
                Next::Read(deliveries, bytes_max) => {
                    let bytes_max = match &self.reading {
                        Some(_) => bytes_max,
                        None => room(bytes_max.min(ANSWER_BYTES_MAX)),
                    };
                    if bytes_max == 0 {
                        self.connection.changed().await;
                        continue;
                    }
                    let delivered = self.read(deliveries, bytes_max).await;
                    if !delivered.is_empty() {
                        return Some(ConsumerEvent::Deliveries(delivered));
                    }
                    // No message was delivered, so the reserved room is free again.
                    room(0);
                }
            }
        }
    }

    async fn read(&mut self, deliveries: Vec<Delivery>, bytes_max: u64) -> Vec<Delivered> {
        if self.reading.is_none() {
            let offsets: SmallVec<Offset, 2> = deliveries.iter().map(|it| it.offset).collect();
            let queue = self.connection.queue;
            if let Some(records) = self.bodies.each_resident(queue, &offsets, bytes_max) {
                return self.spend_credit(deliveries, records);
            }
            let (bodies, offsets) = (self.bodies.clone(), offsets.into_vec());
            let records = Box::pin(async move { bodies.each(queue, offsets, bytes_max).await });
            self.reading = Some(BodyRead {
                deliveries,
                records,
            });
        }
        let reading = self.reading.as_mut().expect("a read has begun");
        let records = reading.records.as_mut().await;
        let deliveries = self.reading.take().map(|reading| reading.deliveries);
        self.spend_credit(deliveries.unwrap_or_default(), records)
    }

    /// Returns the messages that can be sent. The caller must not wait before it passes them on, or
    /// they could be lost after credit was spent on them.
    fn spend_credit(&self, deliveries: Vec<Delivery>, records: ReadResults) -> Vec<Delivered> {
        let now = self.core.host.now();
        let mut sent = Vec::with_capacity(records.len());
        for (delivery, record) in deliveries.into_iter().zip(records) {
            match record {
                Ok(record) => {
                    let bytes = record.message.len() as u64;
                    match self.connection.take(&delivery, bytes, now) {
                        Taken::Paid { waited } => {
                            let mut delivered = self.delivered(&delivery, record);
                            delivered.lease = delivered.lease.saturating_sub(waited);
                            sent.push(delivered);
                        }
                        Taken::Gone => {}
                        Taken::NoCredit => break,
                    }
                }
                Err(ReadError::Discarded { .. }) => self.connection.skip(&delivery),
                Err(error) => {
                    let queue = self.connection.queue;
                    tracing::error!(%queue, offset = %delivery.offset, %error,
                        "a message cannot be read; it is delivered again when its lease ends");
                    self.connection.skip(&delivery);
                    if matches!(error, ReadError::Corrupt { .. }) {
                        let refusal = self.bodies.unreadable(&error);
                        self.connection.tell(Notice::Closed(refusal));
                    }
                }
            }
        }
        self.core.figures.delivered_messages.add(sent.len() as u64);
        sent
    }

    fn resume(&self) {
        if let Ok(slot) = self.core.slots.serving(self.connection.shard) {
            slot.inbox.send(Input::Resume(Arc::clone(&self.connection)));
        }
    }

    fn delivered(&self, delivery: &Delivery, record: StoredRecord) -> Delivered {
        let held = LeaseId {
            offset: delivery.offset,
            acquired: delivery.acquired,
        };
        let mut delivered = delivered(&self.core, self.tag(held), delivery, record);
        // The time of a first delivery tells a client nothing, and would be in most frames.
        delivered
            .first_delivered_at
            .take_if(|_| delivery.acquired == 1);
        delivered
    }

    fn event(&self, notice: Notice) -> ConsumerEvent {
        match notice {
            Notice::Settled(results) => ConsumerEvent::Settled(results),
            Notice::Lost(held) => {
                let tags = held.into_iter().map(|held| self.tag(held).encode());
                ConsumerEvent::LeasesLost(tags.collect())
            }
            Notice::Drain => ConsumerEvent::Drain,
            Notice::Closed(refusal) => ConsumerEvent::Closed(refusal),
        }
    }

    fn tag(&self, held: LeaseId) -> Tag {
        let Connection {
            shard,
            queue,
            session,
            ..
        } = *self.connection;
        Tag {
            shard,
            queue,
            owner: session,
            held,
        }
    }
}

/// The command that returns leased messages to their queue without counting a failure.
pub(crate) fn release(
    queue: LogId,
    owner: SessionId,
    unsent: &[Delivery],
    delay_ms: u64,
) -> Command {
    let settlements = unsent.iter().map(|delivery| Settlement {
        owner,
        held: LeaseId {
            offset: delivery.offset,
            acquired: delivery.acquired,
        },
        settle: Settle::Release { delay_ms },
        lease_ms: None,
    });
    let settlements = settlements.collect();
    Command::Settle { queue, settlements }
}

/// Makes a delivery from a lease and its message.
pub(crate) fn delivered(
    core: &Core,
    tag: Tag,
    delivery: &Delivery,
    record: StoredRecord,
) -> Delivered {
    let left = |expires: Wall| expires.millis_since(core.time_of_day().wall());
    Delivered {
        tag: tag.encode(),
        offset: delivery.offset,
        attempts: delivery.attempts,
        is_last_attempt: delivery.is_last_attempt,
        acquired: delivery.acquired,
        lease: Duration::from_millis(delivery.lease_ms),
        time_left: delivery.expires.map(left).map(Duration::from_millis),
        stored_at: record.stored_at,
        first_delivered_at: delivery.first_delivered,
        message: record.message,
        may_be_seen: delivery.may_be_seen,
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Consumer").field(&self.connection).finish()
    }
}

impl fmt::Debug for ConsumerEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ConsumerEvents")
            .field(&self.connection)
            .finish()
    }
}
