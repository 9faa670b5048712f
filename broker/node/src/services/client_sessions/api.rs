//! Arguments and results of the calls of a client's session.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use millrace_engine::client_sessions::SessionStart;
use millrace_types::{Address, Refusal, SessionLimits};
use tokio::sync::oneshot;

use crate::base::refusals::unanswered;
use crate::services::live::delivery::LiveDelivery;
use crate::services::live::message::LiveMessage;

/// A client that connects. Its session belongs to the exchange and the client id.
#[derive(Clone, Debug)]
pub struct ConnectClient {
    /// The topic exchange whose subjects the client uses.
    pub exchange: Address,
    /// 1 to 255 bytes of any text.
    pub client_id: String,
    /// What becomes of an earlier session.
    pub start: SessionStart,
    /// How long the session lasts after the connection. The broker may grant less.
    pub expiry: Duration,
    /// Published if the connection ends without a normal disconnect.
    pub will: Option<ClientWill>,
    /// Upper bound of the stored messages that the client has not acknowledged.
    pub receive_max: u16,
    /// Below `SESSION_LIMITS_LEVEL` the session gets the fixed ones instead.
    pub limits: SessionLimits,
}

/// The message that is published for a client that has lost its connection.
#[derive(Clone, Debug)]
pub struct ClientWill {
    /// The message, whose rights and content are checked already.
    pub message: LiveMessage,
    /// The will is not sent if the client resumes its session within this time.
    pub delay: Duration,
}

/// The events that a connection can take at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// All events.
    Messages,
    /// Messages with QoS 0, which pass the others, and `ClientEvent::Ended`.
    AtMostOnce,
    /// Only `ClientEvent::Ended`. Messages wait.
    OnlyEnd,
}

/// Something that a connection has to tell its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// A message that is not stored for the session.
    Live(LiveDelivery),
    /// A message from the inbox, where it stays until it is acknowledged.
    Stored(StoredDelivery),
    /// An earlier connection has received this message with QoS 2, and has not completed it.
    Released {
        /// Open until it is acknowledged.
        packet_id: u16,
    },
    /// The connection has to close. Every later event is the same.
    Ended(SessionEnd),
}

/// A message from the inbox of a lasting session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredDelivery {
    /// From 1 to 32 768, and the same for each connection that gets the message.
    pub packet_id: u16,
    /// True if an earlier connection may have sent the message.
    pub is_repeat: bool,
    /// The message, with QoS 1 or 2.
    pub delivery: LiveDelivery,
}

/// Why the broker ends a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionEnd {
    /// Another connection has the client id.
    TakenOver,
    /// A person has deleted the session.
    Deleted,
    /// This node and the leader of the session's shard have lost contact.
    CutOff,
    /// The connection cannot go on, for example because it reads too slowly.
    Refused(Refusal),
}

/// Resolves when a change of a session is committed. The change is made also if this is dropped.
#[derive(Debug)]
pub struct ClientConfirm(oneshot::Receiver<Confirmed>);

/// A refusal is shared, so that its sender can tell when it has been taken.
pub(super) type Confirmed = Result<bool, Arc<Refusal>>;

impl ClientConfirm {
    pub(super) fn channel() -> (oneshot::Sender<Confirmed>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self(receiver))
    }

    /// A confirmation that is decided already.
    #[must_use]
    pub fn decided(result: Result<bool, Refusal>) -> Self {
        let (sender, confirm) = Self::channel();
        // The receiver is alive.
        sender.send(result.map_err(Arc::new)).ok();
        confirm
    }
}

impl Future for ClientConfirm {
    type Output = Result<bool, Refusal>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = Pin::new(&mut self.0).poll(context);
        answer.map(|answer| {
            answer
                .map_err(|_| unanswered())?
                .map_err(Arc::unwrap_or_clone)
        })
    }
}
