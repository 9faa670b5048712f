//! Consumes messages of a queue in a session, whichever node leads the queue. The client sends
//! credit and settlements, and receives events.
//!
//! When the leader of the queue changes, a session either ends, or is attached to the new leader
//! with the tags that its client holds. It can be attached again until its time to live is over.

mod attached;
mod following;
mod frames;
mod ledger;
mod remote;

use std::time::Duration;

use bytes::Bytes;
use millrace_access::{Mode, Verb};
use millrace_engine::command::Window;
use millrace_node::{ConsumerEvent, Credit, OpenConsumer, SettleTag};
use millrace_types::{ErrorCode, Refusal, SessionId, TEXT_BYTES_MAX};

use crate::argument::{invalid, length};
use crate::caller::Caller;
use crate::cluster::Cluster;
use crate::door::Lapse;
use crate::receive::{SETTLE_TAGS_MAX, check_settle};
use attached::{Attached, Opening};
use following::Following;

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
    cluster: Cluster,
    opened: Opened,
    way: SessionLink,
    /// Ends the stream when the client loses the right to consume. The session remains and can be
    /// resumed.
    lapse: Lapse,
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

impl Cluster {
    /// Opens a session of a queue, or resumes one.
    ///
    /// # Errors
    /// The leader's refusal; `SESSION_EXPIRED` if the session to resume does not exist any more.
    pub async fn consume(
        &self,
        caller: &Caller,
        mut open: OpenConsumer,
        change: LeaderChange,
    ) -> Result<Consumer, Refusal> {
        let caller = &self.admit(caller, Verb::Consume, &open.address).await?;
        length("consumer", &open.consumer, TEXT_BYTES_MAX)?;
        let held = open.resume.as_ref().map_or(0, |resume| resume.held.len());
        if held > SETTLE_TAGS_MAX {
            let text = format!("has {held} tags; want at most {SETTLE_TAGS_MAX}");
            return Err(invalid("held", text));
        }
        if change == LeaderChange::GoesOn {
            open.in_flight.messages = following::in_flight(open.in_flight.messages);
        }
        let lapse = self.lapse(caller, Some((&[Verb::Consume], open.address.clone())));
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
            opened,
            way,
            lapse,
        })
    }

    async fn attach(
        &self,
        caller: &Caller,
        open: &OpenConsumer,
    ) -> Result<(Attached, Opened), Refusal> {
        let find = || self.broker().consumer_shard(open);
        let shard = self.awaiting_catalogue(caller, find).await?;
        // A session notes its user whenever that is known, but turns others away only where rights
        // are enforced.
        let counts = open.resume.is_none()
            || self.access().mode() == Mode::Enforce
            || caller.was_decided(Mode::Enforce);
        let user = caller.principal().filter(|_| counts).map(|it| it.user());
        let tasks = self.tasks();
        let opening = Opening { open, user, tasks };
        self.at_leader(caller, shard, opening).await
    }
}

impl Consumer {
    /// Id of the session, with which a client can resume it.
    #[must_use]
    pub const fn session(&self) -> SessionId {
        self.opened.session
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
        match &mut self.way {
            SessionLink::Once(attached) => attached.credit(more),
            SessionLink::Following(following) => following.credit(more),
        }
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
    pub async fn next(&mut self, room: impl Fn(u64) -> u64 + Sync) -> Option<ConsumerEvent> {
        let way = &mut self.way;
        let next = async {
            match way {
                SessionLink::Once(attached) => attached.next(&room).await,
                SessionLink::Following(following) => following.next(&room).await,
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

    /// Ends the session. Its messages are released, which does not count as a failure.
    ///
    /// # Errors
    /// If the leader does not confirm the end. Then the session ends when its time to live is over.
    pub async fn close(self) -> Result<(), Refusal> {
        let closed = match self.way {
            SessionLink::Once(attached) => attached.close().await,
            SessionLink::Following(following) => following.close().await,
        };
        closed.map_err(|refusal| self.cluster.hinted(refusal))
    }
}

fn expired(text: &str) -> Refusal {
    Refusal::new(ErrorCode::SessionExpired, text)
}
