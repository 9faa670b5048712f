//! The connection of a session to the leader of its queue, which is this node or another one.

use bytes::Bytes;
use millrace_node::{
    Broker, ConsumerClient, ConsumerEvent, ConsumerEvents, Credit, OpenConsumer, SettleTag,
};
use millrace_types::Refusal;

use super::Opened;
use super::remote::RemoteSession;
use crate::base::caller::Caller;
use crate::base::tasks::Tasks;
use crate::forward::leader::AtLeader;
use crate::forward::remote::Remote;

/// A connection to a session. It ends when the leader changes.
#[derive(Debug)]
pub(super) enum Attached {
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
    pub(super) tasks: &'a Tasks,
}

impl AtLeader for Opening<'_> {
    type Answer = (Attached, Opened);

    async fn here(&mut self, broker: &Broker) -> Result<Self::Answer, Refusal> {
        let opening = broker.claim_consumer(self.open, self.user);
        let (mut consumer, events) = opening.await?;
        consumer.introduce(&self.open.address, self.name, self.client.clone());
        let opened = Opened {
            session: consumer.session(),
            session_ttl: consumer.session_ttl(),
            in_flight: consumer.in_flight(),
        };
        Ok((Attached::Here(consumer, events), opened))
    }

    async fn there(&mut self, remote: Remote, caller: &Caller) -> Result<Self::Answer, Refusal> {
        let opened = RemoteSession::open(remote, caller, self.open, self.tasks);
        let (session, opened) = opened.await?;
        Ok((Attached::There(Box::new(session)), opened))
    }
}

impl Attached {
    pub(super) fn credit(&self, more: Credit) {
        match self {
            Self::Here(consumer, _) => consumer.credit(more),
            Self::There(session) => session.frames().credit(more),
        }
    }

    pub(super) fn settle(&self, sequence: u64, tags: Vec<SettleTag>) {
        match self {
            Self::Here(consumer, _) => consumer.settle(sequence, tags),
            Self::There(session) => session.frames().settle(sequence, tags),
        }
    }

    pub(super) fn drain(&mut self) {
        match self {
            Self::Here(consumer, _) => consumer.drain(),
            Self::There(session) => session.frames().drain(),
        }
    }

    pub(super) fn set_window(&self, messages: u32) {
        match self {
            Self::Here(consumer, _) => consumer.set_window(messages),
            Self::There(session) => session.frames().set_window(messages),
        }
    }

    pub(super) fn begin(&self, tags: &[Bytes]) {
        match self {
            Self::Here(consumer, _) => consumer.begin(tags),
            Self::There(session) => session.frames().begin(tags),
        }
    }

    /// Another leader learns this from the headers of the forwarded call.
    pub(super) fn relay(&self) {
        if let Self::Here(consumer, _) = self {
            consumer.relay();
        }
    }

    /// Another leader learns this when the remote session is dropped.
    pub(super) fn client_gone(&self) {
        if let Self::Here(consumer, _) = self {
            consumer.client_gone();
        }
    }

    /// Another leader knows by itself how long the client may be silent.
    pub(super) fn may_be_silent(&self) -> bool {
        match self {
            Self::Here(consumer, _) => consumer.may_be_silent(),
            Self::There(_) => true,
        }
    }

    /// Ends the connection without reporting that the client is gone, because the client will use
    /// another connection.
    pub(super) fn leave(self) {
        if let Self::There(session) = self {
            session.leave();
        }
    }

    pub(super) fn touch(&self) {
        match self {
            Self::Here(consumer, _) => consumer.touch(),
            Self::There(session) => session.frames().touch(),
        }
    }

    /// Whether the client may hold unsettled messages. For a remote session this is always true:
    /// its leader decides when the client has finished.
    pub(super) fn is_busy(&self) -> bool {
        match self {
            Self::Here(consumer, _) => consumer.is_busy(),
            Self::There(_) => true,
        }
    }

    pub(super) async fn next(
        &mut self,
        room: &(impl Fn(u64) -> u64 + Sync),
    ) -> Option<ConsumerEvent> {
        match self {
            Self::Here(_, events) => events.next_within(room).await,
            Self::There(session) => session.next(room).await,
        }
    }

    pub(super) async fn close(self) -> Result<(), Refusal> {
        match self {
            Self::Here(consumer, _) => consumer.close().await,
            Self::There(session) => session.close().await,
        }
    }
}
