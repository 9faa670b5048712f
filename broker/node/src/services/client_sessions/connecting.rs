//! Connects a client: claims its client id in the home shard, and restores its subscriptions.
//!
//! If the id is connected, the leader tells that connection to close, and the claim is repeated. So
//! the earlier node commits its client's acknowledgements and its way of leaving first. A node that
//! does not answer in time loses the connection anyway.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::client_sessions::{
    CLIENT_ID_BYTES_MAX, ClientChange, ClientConnect, Farewell, NewWill, Takeover,
};
use millrace_storage::records::RECORD_BYTES_MAX;
use millrace_types::{ErrorCode, Refusal, SESSION_LIMITS_LEVEL};
use tokio::sync::oneshot;

use super::api::{ClientConfirm, ConnectClient, SessionEnd};
use super::link::{HomeLink, millis};
use super::mailbox::Mailbox;
use super::order::{OrderReply, SessionOrder};
use super::session::{ClientSession, Granted};
use super::{ClientSessions, NEEDS};
use crate::base::refusals::unanswered;
use crate::services::live::message::LiveMessage;
use crate::shards::core::Core;

/// Upper bound of the time that a connect takes; enough for an election and a takeover.
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long an earlier connection may take to close.
const TAKEOVER_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// The first pause between two claims of an occupied client id. Each further one is twice as long.
const TAKEOVER_PAUSE: Duration = Duration::from_millis(5);

/// A will up to this size is taken also when disk or memory is short: clients have to be able to
/// connect, since their acknowledgements free room.
const SMALL_WILL_BYTES: u32 = 4 << 10;

/// The result of one claim of a client id.
pub(super) enum ConnectStep {
    Connected {
        attachment: Attachment,
        is_resumed: bool,
        expiry: Duration,
    },
    /// Another connection has the id, and is being told to close.
    Occupied,
    /// Another connection has the id, on a node that the leader does not hear.
    OccupiedBySilent,
}

/// A connection that the home shard knows. Dropping it disconnects it.
pub(super) struct Attachment {
    pub(super) sessions: Arc<ClientSessions>,
    pub(super) link: Arc<HomeLink>,
    pub(super) epoch: u64,
    pub(super) mailbox: Arc<Mailbox>,
    /// See [`ClientSession::take_predecessors`].
    pub(super) predecessors: Option<ClientConfirm>,
    /// `Normal` until the connect has returned: a client that was never accepted has no will.
    farewell: Farewell,
}

impl Attachment {
    pub(super) fn new(
        sessions: &Arc<ClientSessions>,
        link: &Arc<HomeLink>,
        epoch: u64,
        mailbox: Arc<Mailbox>,
    ) -> Self {
        Self {
            sessions: Arc::clone(sessions),
            link: Arc::clone(link),
            epoch,
            mailbox,
            predecessors: None,
            farewell: Farewell::Normal,
        }
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        let farewell = match self.farewell {
            // The node ends the tasks of clients that are too slow for its drain.
            Farewell::WithWill if self.sessions.check_serving().is_err() => Farewell::Drain,
            farewell => farewell,
        };
        self.link.close(self.epoch, farewell.into());
    }
}

impl ClientSessions {
    pub(crate) async fn connect_client(
        self: &Arc<Self>,
        user: &str,
        connect: ConnectClient,
    ) -> Result<ClientSession, Refusal> {
        self.check_serving()?;
        check_client_id(&connect.client_id)?;
        self.await_level(Some(NEEDS)).await?;
        self.awaiting_leader(|| self.live.find_watchable(&connect.exchange))
            .await?;
        let link = self.home_link(self.home_shard(&connect.exchange, &connect.client_id));
        let session = open(self, &link, user, connect);
        let session = self.host.within(CONNECT_WAIT_MAX, session).await;
        session.unwrap_or_else(|| Err(link.refusal(&SessionEnd::CutOff).unknown()))
    }
}

async fn open(
    core: &Core,
    link: &HomeLink,
    user: &str,
    connect: ConnectClient,
) -> Result<ClientSession, Refusal> {
    let will = connect.will.as_ref();
    let record = will.map(|will| record_of(&will.message)).transpose()?;
    if record
        .as_ref()
        .is_some_and(|(bytes, _)| *bytes > SMALL_WILL_BYTES)
    {
        core.check_room_of(link.shard)?;
    }
    let mut claim = ClientConnect {
        exchange: connect.exchange.clone(),
        revision: core.catalogue.view.borrow().revision(),
        client_id: connect.client_id.clone(),
        user: user.to_owned(),
        start: connect.start,
        takeover: Takeover::Refuse,
        expiry_ms: millis(connect.expiry),
        receive_max: connect.receive_max.max(1),
        will: (will.zip(record.as_ref())).map(|(will, (bytes, _))| NewWill {
            bytes: *bytes,
            delay_ms: millis(will.delay),
        }),
    };
    let record = record.map(|(_, record)| record);
    let (mut pause, mut waited) = (TAKEOVER_PAUSE, Duration::ZERO);
    let (attachment, granted) = loop {
        let change = match core.has_level(SESSION_LIMITS_LEVEL) {
            true => ClientChange::ConnectWithin(Box::new(claim.clone()), connect.limits),
            false => ClientChange::Connect(Box::new(claim.clone())),
        };
        match try_claim(link, change, record.clone()).await? {
            ConnectStep::Connected {
                attachment,
                is_resumed,
                expiry,
            } => break (attachment, Granted { is_resumed, expiry }),
            ConnectStep::Occupied if waited < TAKEOVER_WAIT_MAX => {
                core.host.sleep(pause).await;
                waited += pause;
                pause = (pause * 2).min(TAKEOVER_WAIT_MAX.saturating_sub(waited));
            }
            ConnectStep::Occupied | ConnectStep::OccupiedBySilent => {
                claim.takeover = Takeover::Force;
            }
        }
    };
    let mut session = ClientSession::new(attachment, connect, granted);
    if granted.is_resumed {
        let mailbox = &session.attachment.mailbox;
        let stored = poll_fn(|context| mailbox.poll_subscriptions(context)).await;
        let stored = stored.map_err(|end| link.refusal(&end))?;
        session.restore(stored).await?;
    }
    session.attachment.farewell = Farewell::WithWill;
    Ok(session)
}

async fn try_claim(
    link: &HomeLink,
    change: ClientChange,
    record: Option<Bytes>,
) -> Result<ConnectStep, Refusal> {
    let permit = link.reserve(record.as_ref().map_or(0, Bytes::len)).await;
    let (reply, step) = oneshot::channel();
    link.order(SessionOrder {
        change,
        record,
        reply: OrderReply::Connect(reply),
        permit,
    });
    step.await.unwrap_or_else(|_| Err(unanswered()))
}

/// The size and the record of a will or a publish.
pub(super) fn record_of(message: &LiveMessage) -> Result<(u32, Bytes), Refusal> {
    let record = message.encode();
    match u32::try_from(record.len()) {
        Ok(bytes) if bytes <= RECORD_BYTES_MAX => Ok((bytes, record)),
        _ => {
            let text = format!("a session stores messages of at most {RECORD_BYTES_MAX} bytes");
            let refusal = Refusal::new(ErrorCode::MessageTooLarge, text);
            Err(refusal.with("limit", RECORD_BYTES_MAX.to_string()))
        }
    }
}

pub(super) fn check_client_id(client_id: &str) -> Result<(), Refusal> {
    if (1..=CLIENT_ID_BYTES_MAX).contains(&client_id.len()) {
        return Ok(());
    }
    let text = format!("a client id has 1 to {CLIENT_ID_BYTES_MAX} bytes");
    Err(Refusal::new(ErrorCode::InvalidArgument, text).with("field", "client_id"))
}
