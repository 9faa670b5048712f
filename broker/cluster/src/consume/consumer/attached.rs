//! The connection of a session to the leader of its queue, which is this node or another one.

use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_node::{
    Broker, ConsumerClient, ConsumerEvent, ConsumerEvents, Credit, Delivered, OpenConsumer,
    SettleTag,
};
use millrace_types::{ErrorCode, Refusal};

use super::Opened;
use super::remote::RemoteSession;
use crate::base::caller::Caller;
use crate::consume::ConsumeLayer;
use crate::forward::leader::AtLeader;
use crate::forward::remote::Remote;

/// A connection to a session. It ends when the leader changes, or when a freeze of this node may
/// have outlasted the leases of a delivery.
#[derive(Debug)]
pub(super) struct Attached {
    leader: Leader,
    cluster: ConsumeLayer,
    /// A time before the first lease of this connection.
    since: Instant,
    session_ttl: Duration,
}

#[derive(Debug)]
enum Leader {
    Here(millrace_node::Consumer, ConsumerEvents),
    There(Box<RemoteSession>),
}

/// The call that opens or resumes a session.
pub(super) struct Opening<'a> {
    pub(super) open: &'a OpenConsumer,
    /// The session has to belong to this user. A remote leader reads the name from the headers.
    pub(super) user: Option<&'a str>,
    /// The name under which samples show the consumer.
    pub(super) name: &'a str,
    pub(super) client: ConsumerClient,
    pub(super) cluster: &'a ConsumeLayer,
}

impl Opening<'_> {
    fn attached(&self, leader: Leader, since: Instant, opened: Opened) -> (Attached, Opened) {
        let attached = Attached {
            leader,
            cluster: self.cluster.clone(),
            since,
            session_ttl: opened.session_ttl,
        };
        (attached, opened)
    }
}

impl AtLeader for Opening<'_> {
    type Answer = (Attached, Opened);

    async fn here(&mut self, broker: &Broker) -> Result<Self::Answer, Refusal> {
        let since = Instant::now();
        let opening = broker.claim_consumer(self.open, self.user);
        let (mut consumer, events) = opening.await?;
        consumer.introduce(&self.open.address, self.name, self.client.clone());
        let opened = Opened {
            session: consumer.session(),
            session_ttl: consumer.session_ttl(),
            in_flight: consumer.in_flight(),
        };
        Ok(self.attached(Leader::Here(consumer, events), since, opened))
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<Self::Answer, Refusal> {
        let since = Instant::now();
        let opened = RemoteSession::open(remote, caller, self.open, self.cluster.tasks());
        let (session, opened) = opened.await?;
        Ok(self.attached(Leader::There(Box::new(session)), since, opened))
    }
}

impl Attached {
    pub(super) fn credit(&self, more: Credit) {
        match &self.leader {
            Leader::Here(consumer, _) => consumer.credit(more),
            Leader::There(session) => session.frames().credit(more),
        }
    }

    pub(super) fn settle(&self, sequence: u64, tags: Vec<SettleTag>) {
        match &self.leader {
            Leader::Here(consumer, _) => consumer.settle(sequence, tags),
            Leader::There(session) => session.frames().settle(sequence, tags),
        }
    }

    pub(super) fn drain(&mut self) {
        match &mut self.leader {
            Leader::Here(consumer, _) => consumer.drain(),
            Leader::There(session) => session.frames().drain(),
        }
    }

    pub(super) fn set_window(&self, messages: u32) {
        match &self.leader {
            Leader::Here(consumer, _) => consumer.set_window(messages),
            Leader::There(session) => session.frames().set_window(messages),
        }
    }

    pub(super) fn begin(&self, tags: &[Bytes]) {
        match &self.leader {
            Leader::Here(consumer, _) => consumer.begin(tags),
            Leader::There(session) => session.frames().begin(tags),
        }
    }

    /// Another leader learns this from the headers of the forwarded call.
    pub(super) fn relay(&self) {
        if let Leader::Here(consumer, _) = &self.leader {
            consumer.relay();
        }
    }

    /// Another leader learns this when the remote session is dropped.
    pub(super) fn client_gone(&self) {
        if let Leader::Here(consumer, _) = &self.leader {
            consumer.client_gone();
        }
    }

    /// Another leader knows by itself how long the client may be silent.
    pub(super) fn may_be_silent(&self) -> bool {
        match &self.leader {
            Leader::Here(consumer, _) => consumer.may_be_silent(),
            Leader::There(_) => true,
        }
    }

    /// Ends the connection without reporting that the client is gone, because the client will use
    /// another connection.
    pub(super) fn leave(self) {
        if let Leader::There(session) = self.leader {
            session.leave();
        }
    }

    pub(super) fn touch(&self) {
        match &self.leader {
            Leader::Here(consumer, _) => consumer.touch(),
            Leader::There(session) => session.frames().touch(),
        }
    }

    /// Whether the client may hold unsettled messages. For a remote session this is always true:
    /// its leader decides when the client has finished.
    pub(super) fn is_busy(&self) -> bool {
        match &self.leader {
            Leader::Here(consumer, _) => consumer.is_busy(),
            Leader::There(_) => true,
        }
    }

    pub(super) async fn next(
        &mut self,
        room: &(impl Fn(u64) -> u64 + Sync),
    ) -> Option<ConsumerEvent> {
        let event = match &mut self.leader {
            Leader::Here(_, events) => events.next_within(room).await,
            Leader::There(session) => session.next(room).await,
        };
        if !matches!(&event, Some(ConsumerEvent::Deliveries(it)) if self.may_be_stale(it)) {
            return event;
        }
        // The next connection gets the messages that the session still holds. The leader must not
        // blame the client for the end of this one.
        let text = "this broker was frozen for longer than a lease; resume the session";
        let refusal = Refusal::new(ErrorCode::NotLeader, text).unknown();
        match &mut self.leader {
            Leader::Here(consumer, _) => consumer.relay(),
            Leader::There(session) => session.close_with(refusal.clone()),
        }
        room(0);
        Some(ConsumerEvent::Closed(refusal))
    }

    /// A lease also ends with its session.
    fn may_be_stale(&self, delivered: &[Delivered]) -> bool {
        self.cluster.freeze_since(self.since).is_some_and(|freeze| {
            freeze >= self.session_ttl || delivered.iter().any(|one| freeze >= one.lease)
        })
    }

    pub(super) async fn close(self) -> Result<(), Refusal> {
        match self.leader {
            Leader::Here(consumer, _) => consumer.close().await,
            Leader::There(session) => session.close().await,
        }
    }
}
