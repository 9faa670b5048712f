//! Consumes messages of a queue in a session, whichever node leads the queue. The client sends
//! credit and settlements, and receives events.
//!
//! When the leader of the queue changes, a session either ends, or is attached to the new leader
//! with the tags that its client holds. It can be attached again until its time to live is over.

mod attached;
mod contact;
mod following;
mod frames;
mod ledger;
mod remote;
mod renew;

use std::time::Duration;

use bytes::Bytes;
use millrace_access::{Mode, Verb};
use millrace_engine::command::{Settle, Window};
use millrace_engine::{Needs, SelectorScan};
use millrace_node::{ConsumerEvent, Credit, Delivered, OpenConsumer, SettleTag, check_level};
use millrace_types::{
    Address, ErrorCode, IN_FLIGHT_MAX, Refusal, SELECTORS_LEVEL, SessionId, TEXT_BYTES_MAX,
};

use crate::auth::authorize::Lapse;
use crate::base::argument::{invalid, length};
use crate::base::caller::Caller;
use crate::base::memory::Reservation;
use crate::catalogue::usage::Leaving;
use crate::consume::ConsumeLayer;
use crate::consume::receive::check_settle;
use attached::{Attached, Opening};
use following::Following;
pub(crate) use following::in_flight;

/// Lower bound of a session's time to live: a leader looks at its connections once a second.
const SESSION_TTL_MIN: Duration = Duration::from_secs(1);
/// Upper estimate of a parsed selector's memory, for each byte of its text.
const PARSED_FACTOR: u64 = 32;

/// What happens to a session when the leader of its queue changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderChange {
    /// The session ends with `NOT_LEADER`, and its client has to attach again.
    Ends,
    /// The session continues at the new leader. Undecided settlements are sent again. This is safe,
    /// because each tag names one lease. If that lease is over by then, the settlement is refused
    /// as `STALE_DELIVERY`, with an unknown outcome. At most 10 000 messages are in flight.
    GoesOn,
}

/// A consumer of a queue, and its session. If this is dropped, the session remains and can be
/// resumed until its time to live is over.
#[derive(Debug)]
pub struct Consumer {
    cluster: ConsumeLayer,
    queue: Address,
    opened: Opened,
    /// Once the consumer is cancelled: the lowest number of the settlements with which it returns
    /// messages that were under way. They count down, so that they differ from the client's.
    cancelled: Option<u64>,
    /// During a drain: the credit that counts after it.
    held_back: Option<Credit>,
    way: SessionLink,
    /// Ends the stream when the client loses the right to consume. The session remains and can be
    /// resumed.
    lapse: Lapse,
    /// The memory of the selector, and of a small cache of its results.
    _selector_memory: Option<Reservation>,
}

/// Connection to the session, depending on [`LeaderChange`].
#[derive(Debug)]
enum SessionLink {
    Once(Attached),
    Following(Box<Following>),
}

/// Properties of an open session.
#[derive(Clone, Copy, Debug)]
struct Opened {
    session: SessionId,
    session_ttl: Duration,
    in_flight: Window,
}

impl ConsumeLayer {
    /// Opens a session of a queue, or resumes one.
    ///
    /// # Errors
    /// The leader's refusal; `SESSION_EXPIRED` if the session to resume does not exist any more.
    #[crate::boxed]
    pub async fn consume(
        &self,
        caller: &Caller,
        open: OpenConsumer,
        change: LeaderChange,
    ) -> Result<Consumer, Refusal> {
        let queue = open.address.clone();
        self.consume_by_right(caller, &queue, open, change).await
    }

    /// As `consume`, for a caller that needs the right to consume `object` and none to the queue.
    pub(crate) async fn consume_by_right(
        &self,
        caller: &Caller,
        object: &Address,
        mut open: OpenConsumer,
        change: LeaderChange,
    ) -> Result<Consumer, Refusal> {
        let caller = &self.admit(caller, Verb::Consume, object).await?;
        length("consumer", &open.consumer, TEXT_BYTES_MAX)?;
        let held = open.resume.as_ref().map_or(0, |resume| resume.held.len());
        if held > IN_FLIGHT_MAX as usize {
            let text = format!("has {held} tags; want at most {IN_FLIGHT_MAX}");
            return Err(invalid("held", text));
        }
        if open
            .options
            .session_ttl
            .is_some_and(|ttl| ttl < SESSION_TTL_MIN)
        {
            let text = format!("is less than {SESSION_TTL_MIN:?}");
            return Err(invalid("session_ttl", text));
        }
        let queue = open.address.clone();
        if change == LeaderChange::GoesOn {
            open.in_flight.messages = in_flight(self, open.in_flight.messages);
        }
        let selector_memory = match &open.options.selector {
            Some(selector) => {
                let parsed = PARSED_FACTOR * selector.as_str().len() as u64;
                caller.keep("a selector", SelectorScan::SMALL_BYTES + parsed)?
            }
            None => None,
        };
        let lapse = self.lapse(caller, Some((&[Verb::Consume], object.clone())));
        let (attached, opened) = self.attach(caller, &open).await?;
        let way = match change {
            LeaderChange::Ends => SessionLink::Once(attached),
            LeaderChange::GoesOn => {
                let following = Following::new(self, caller, open, attached, &opened);
                SessionLink::Following(Box::new(following))
            }
        };
        Ok(Consumer {
            cluster: self.clone(),
            queue,
            opened,
            cancelled: None,
            held_back: None,
            way,
            lapse,
            _selector_memory: selector_memory,
        })
    }

    async fn attach(
        &self,
        caller: &Caller,
        open: &OpenConsumer,
    ) -> Result<(Attached, Opened), Refusal> {
        let find = || self.broker().consumer_shard(open);
        let shard = self.awaiting_catalogue(caller, find).await?;
        self.check_owner(caller, &open.address)?;
        // A session notes its user whenever that is known, but turns others away only where rights
        // are enforced.
        let counts = open.resume.is_none()
            || self.access().mode() == Mode::Enforce
            || caller.was_decided(Mode::Enforce);
        let user = caller.principal().filter(|_| counts).map(|it| it.user());
        let (caller, client) = self.introduced(caller);
        let opening = Opening {
            open,
            user,
            name: crate::consume::clients::telling_name(&open.consumer, &caller),
            client,
            cluster: self,
        };
        self.at_leader(&caller, shard, opening).await
    }
}

impl Consumer {
    /// Id of the session, with which a client can resume it.
    #[must_use]
    pub const fn session(&self) -> SessionId {
        self.opened.session
    }

    /// Address of the queue that the session consumes.
    #[must_use]
    pub const fn queue(&self) -> &Address {
        &self.queue
    }

    /// A session is detached if its client sends nothing for this long.
    #[must_use]
    pub const fn session_ttl(&self) -> Duration {
        self.opened.session_ttl
    }

    /// Upper bounds for messages in flight: the requested ones, reduced to the limits of the
    /// broker.
    #[must_use]
    pub const fn in_flight(&self) -> Window {
        self.opened.in_flight
    }

    /// Adds to the credit of the session.
    pub fn credit(&mut self, more: Credit) {
        if let Some(held) = &mut self.held_back {
            held.messages = held.messages.saturating_add(more.messages);
            held.bytes = held.bytes.saturating_add(more.bytes);
            return;
        }
        match &mut self.way {
            SessionLink::Once(attached) => attached.credit(more),
            SessionLink::Following(following) => following.credit(more),
        }
    }

    /// Asks for the messages that are ready now, as far as credit and window allow.
    /// [`ConsumerEvent::CaughtUp`] follows them, and voids the credit for messages that was given
    /// before this call. Until then, further credit is held back and another call is ignored.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` below feature level 5.
    pub fn drain(&mut self) -> Result<(), Refusal> {
        let (level, field) = (SELECTORS_LEVEL, "drain");
        check_level(
            self.cluster.broker().feature_level(),
            Needs { level, field },
        )?;
        if self.held_back.is_none() {
            self.held_back = Some(Credit::default());
            match &mut self.way {
                SessionLink::Once(attached) => attached.drain(),
                SessionLink::Following(following) => following.drain(),
            }
        }
        Ok(())
    }

    /// Replaces the requested upper bound of messages in flight; 0 stands for the most that is
    /// allowed. Messages that are in flight stay so. Needs feature level 4.
    pub fn set_window(&mut self, messages: u32) {
        match &mut self.way {
            SessionLink::Once(attached) => attached.set_window(messages),
            SessionLink::Following(following) => following.set_window(messages),
        }
    }

    /// Stops deliveries for good: `next` returns no more, and the session does not count as a
    /// consumer. The client can still settle the messages that it has. If this was the last
    /// consumer of a queue with `auto_delete`, the queue is gone afterwards.
    ///
    /// # Errors
    /// If the leader does not confirm it; `INVALID_ARGUMENT` below feature level 4.
    #[crate::boxed]
    pub async fn cancel(&mut self) -> Result<(), Refusal> {
        if self.cancelled.is_none() {
            let (queue, session) = (&self.queue, self.opened.session);
            self.cluster
                .leave_queue(queue, session, Leaving::Cancel)
                .await?;
            self.cancelled = Some(u64::MAX);
        }
        Ok(())
    }

    /// Returns messages that the client has not seen to the queue.
    fn give_back(&mut self, sequence: u64, delivered: Vec<Delivered>) {
        self.cancelled = Some(sequence);
        let release = |one: Delivered| SettleTag {
            tag: one.tag,
            settle: Settle::Release { delay_ms: 0 },
            lease: None,
        };
        // An event has far fewer deliveries than a settlement may have tags.
        drop(self.settle(sequence, delivered.into_iter().map(release).collect()));
    }

    /// Settles messages, without waiting for the result. The result arrives as an event with the
    /// same `sequence`, which must be new.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if there are too many tags.
    pub fn settle(&mut self, sequence: u64, tags: Vec<SettleTag>) -> Result<(), Refusal> {
        check_settle(tags.len())?;
        match &mut self.way {
            SessionLink::Once(attached) => attached.settle(sequence, tags),
            SessionLink::Following(following) => following.settle(sequence, tags),
        }
        Ok(())
    }

    /// Notes that a commit has settled these messages.
    pub fn forget(&mut self, tags: &[Bytes]) {
        if let SessionLink::Following(following) = &mut self.way {
            following.forget(tags);
        }
    }

    /// Notes that the client has begun to handle these messages. If the client vanishes, only these
    /// count as failed, and not the others that it holds.
    pub fn begin(&mut self, tags: &[Bytes]) {
        if tags.is_empty() {
            return;
        }
        match &mut self.way {
            SessionLink::Once(attached) => attached.begin(tags),
            SessionLink::Following(following) => following.begin(tags),
        }
    }

    /// Notes that another node forwards the client's requests. If that node is lost, no message is
    /// blamed.
    pub fn relay(&self) {
        if let SessionLink::Once(attached) = &self.way {
            attached.relay();
        }
    }

    /// Notes that the client has disconnected, as the forwarding node has reported.
    pub fn client_gone(&self) {
        if let SessionLink::Once(attached) = &self.way {
            attached.client_gone();
        }
    }

    /// Whether the client may be handling a message, so that its silence does not mean that it is
    /// gone.
    #[must_use]
    pub fn may_be_silent(&self) -> bool {
        match &self.way {
            SessionLink::Once(attached) => attached.may_be_silent(),
            SessionLink::Following(following) => following.may_be_silent(),
        }
    }

    /// Notes a sign of life from the client.
    pub fn touch(&mut self) {
        match &mut self.way {
            SessionLink::Once(attached) => attached.touch(),
            SessionLink::Following(following) => following.touch(),
        }
    }

    /// True if the leader may have ended the session for its silence: [`Consumer::touch`] has not
    /// reached it for half of the time to live, now or a short time ago. Always false with
    /// [`LeaderChange::Ends`].
    #[must_use]
    pub fn was_cut_off(&self) -> bool {
        matches!(&self.way, SessionLink::Following(following) if following.was_cut_off())
    }

    /// Whether the client may hold messages that it has not settled.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        match &self.way {
            SessionLink::Once(attached) => attached.is_busy(),
            SessionLink::Following(following) => following.is_busy(),
        }
    }

    /// Waits for the next event; `None` after `Closed`. Cancel-safe: if a call is dropped, the next
    /// call returns its event.
    ///
    /// Before the session reads messages, it calls `room` with an upper bound of their size in
    /// bytes, or with 1 if the size is unknown. `room` reserves memory and returns the number of
    /// bytes that may be read. If it returns 0, the messages wait until `next` is called again.
    /// Each call of `room` replaces the previous reservation, and `room(0)` releases it.
    pub async fn next(&mut self, room: &(dyn Fn(u64) -> u64 + Sync)) -> Option<ConsumerEvent> {
        loop {
            match (self.next_event(&room).await, self.cancelled) {
                (Some(ConsumerEvent::Deliveries(delivered)), Some(lowest)) => {
                    room(0);
                    self.give_back(lowest - 1, delivered);
                }
                (Some(ConsumerEvent::Settled(own)), Some(lowest)) if own.sequence >= lowest => {}
                (event, _) => return event,
            }
        }
    }

    async fn next_event(&mut self, room: &(impl Fn(u64) -> u64 + Sync)) -> Option<ConsumerEvent> {
        let way = &mut self.way;
        let next = async {
            match way {
                SessionLink::Once(attached) => attached.next(room).await,
                SessionLink::Following(following) => following.next(room).await,
            }
        };
        let event = tokio::select! {
            biased;
            refusal = self.lapse.ended() => return Some(ConsumerEvent::Closed(refusal)),
            event = next => event,
        };
        match event {
            Some(ConsumerEvent::Closed(refusal)) => {
                Some(ConsumerEvent::Closed(self.cluster.hinted(refusal)))
            }
            Some(ConsumerEvent::CaughtUp) => {
                let held = self.held_back.take().unwrap_or_default();
                self.credit(held);
                Some(ConsumerEvent::CaughtUp)
            }
            event => event,
        }
    }

    /// Reports that the client's connection is lost. With `FailurePolicy::Requeue`, the session
    /// ends now: the messages that the client had are ready again at once, and each has failed.
    /// With other policies, and while the queue has no leader or this node stops, the session ends
    /// when its time to live is over.
    pub fn vanished(self) {
        self.client_gone();
    }

    /// Ends the session. Its messages are released, which does not count as a failure. If this was
    /// the last consumer of a queue with `auto_delete`, the queue is gone afterwards.
    ///
    /// # Errors
    /// If the leader does not confirm the end. Then the session ends when its time to live is over.
    #[crate::boxed]
    pub async fn close(self) -> Result<(), Refusal> {
        let goes_on = matches!(self.way, SessionLink::Following(_));
        let mut closed = match self.way {
            SessionLink::Once(attached) => attached.close().await,
            SessionLink::Following(following) => following.close().await,
        };
        let view = self.cluster.broker().catalogue().borrow().clone();
        let rules = view.topology().ok().and_then(|it| it.rules(&self.queue));
        if rules.is_some_and(|rules| rules.auto_delete) || goes_on && closed.is_err() {
            let (queue, session) = (&self.queue, self.opened.session);
            let left = self.cluster.leave_queue(queue, session, Leaving::Close);
            closed = left.await.or(closed);
        }
        closed.map_err(|refusal| self.cluster.hinted(refusal))
    }
}

fn expired(text: &str) -> Refusal {
    Refusal::new(ErrorCode::SessionExpired, text)
}
