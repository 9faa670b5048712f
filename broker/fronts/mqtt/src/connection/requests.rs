//! Carries out a client's publishes, releases and changes of subscriptions in their order.
//!
//! Publishes are pipelined. While one waits for the cluster, later requests wait here, so that the
//! client's acknowledgements and pings can still be read: they may free what it waits for. So may a
//! subscription, which therefore waits only for a few seconds.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_cluster::argument::invalid;
use millrace_cluster::{
    AnswerAddress, ClientConfirm, Entries, LiveConfirm, LiveMessage, LiveOptions, LiveProgress,
    LivePublisher,
};
use millrace_front::{Purpose, Reservation};
use millrace_proto::v1;
use millrace_types::{ErrorCode, Qos, Refusal, SUBJECT_BYTES_MAX};
use tokio::time::{Instant, Sleep, sleep};

use super::aliases::InboundAliases;
use super::client::Client;
use super::members::Lease;
use super::output::Output;
use super::replies::{Confirm, RECEIVE_MAX, Replies, Ticket};
use super::subscriptions::STEP_MAX;
use crate::fault::{Fault, is_denied};
use crate::packet::{Publish, ReasonCode, Subscribe, Unsubscribe, Version};
use crate::{message, reserved};

/// The client is not read while this many requests or bytes wait. A client of version 5 can fill
/// its window with publishes and releases, and is still heard.
const WAITING_MAX: usize = 2 * RECEIVE_MAX as usize;
const WAITING_BYTES_MAX: usize = 4 << 20;
/// Pause before a postponed call is due again.
const POSTPONED_FOR: Duration = Duration::from_secs(1);
/// Changes of subscriptions pass the publishes before them after this time.
const PASS_AFTER: Duration = Duration::from_secs(3);

/// Where the ids of the client's publishes with QoS 2 are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdStore {
    Connection,
    Session,
}

/// A request that needs the session.
pub(super) enum SessionCall {
    /// Packets that follow each other, and so share their commits.
    Subscribe(Vec<Subscribe>),
    Unsubscribe(Unsubscribe),
    PublishOnce(u16, Ticket, Box<LiveMessage>, Option<Reservation>),
    Release(u16),
    /// Frees the id of a refused publish, for which no PUBREL comes. The session may have it from
    /// an earlier connection, and would take the next message with it for a repeat.
    Forget(u16),
    /// A PUBACK that has to follow a SUBSCRIBE, which keeps the group and its backlog.
    Settle(Lease, ReasonCode),
}

enum Request {
    Publish(Publish, Instant),
    /// Needs only its reply.
    Known(Ticket, bool),
    Session(SessionCall),
}

impl Request {
    const fn may_pass(&self) -> bool {
        use SessionCall::{Settle, Subscribe, Unsubscribe};
        matches!(
            self,
            Self::Session(Subscribe(_) | Unsubscribe(_) | Settle(..))
        )
    }
}

/// The result of a publish's first step, after which it keeps its place in order.
enum Admitted {
    Sent(Ticket, Confirm, Option<Reservation>),
    Checked(SessionCall),
}

/// Made at the first publish, and lent to the future of each.
type Publisher = Option<Box<LivePublisher>>;

pub(super) struct Requests {
    /// Each with the size of its packet.
    waiting: VecDeque<(Request, usize)>,
    waiting_bytes: usize,
    admitting: Option<BoxFuture<'static, (Publisher, Admitted)>>,
    /// Ends when the waiting requests that may pass publishes do so.
    patience: Option<Pin<Box<Sleep>>>,
    publisher: Publisher,
    pub(super) replies: Replies,
    aliases: InboundAliases,
    ids: IdStore,
    /// The epoch of the connection in its session.
    epoch: u64,
    /// Publishes wait for this, so that they follow the will of the client's earlier connection.
    predecessors: Option<ClientConfirm>,
    /// True if the latest retained publish went through the session; `None` before the first.
    retained_in_session: Option<bool>,
}

impl Requests {
    pub(super) fn new(ids: IdStore, epoch: u64, predecessors: Option<ClientConfirm>) -> Self {
        Self {
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            admitting: None,
            patience: None,
            publisher: None,
            replies: Replies::default(),
            aliases: InboundAliases::default(),
            ids,
            epoch,
            predecessors,
            retained_in_session: None,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX && self.waiting_bytes < WAITING_BYTES_MAX
    }

    pub(super) fn is_admitted(&self) -> bool {
        self.waiting.is_empty() && self.admitting.is_none()
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_admitted() && self.replies.is_empty()
    }

    pub(super) fn publish(
        &mut self,
        mut publish: Publish,
        bytes: usize,
        version: Version,
    ) -> Result<(), Fault> {
        self.aliases.resolve(&mut publish, SUBJECT_BYTES_MAX)?;
        let is_new = self.replies.open(publish.qos, publish.packet_id);
        if version == Version::V5 && self.replies.exceeds_receive_max() {
            let text = format!("more than {RECEIVE_MAX} publishes are unacknowledged");
            return Err(Fault::new(ReasonCode::ReceiveMaximumExceeded, text));
        }
        let request = match is_new {
            true => Request::Publish(publish, Instant::now()),
            false => Request::Known(Ticket::Repeat(publish.packet_id), true),
        };
        self.push(request, bytes);
        Ok(())
    }

    pub(super) fn release(&mut self, packet_id: u16, bytes: usize) {
        let was_open = self.replies.release(packet_id);
        let request = match self.ids {
            IdStore::Connection => Request::Known(Ticket::Release(packet_id), was_open),
            IdStore::Session => Request::Session(SessionCall::Release(packet_id)),
        };
        self.push(request, bytes);
    }

    pub(super) fn call(&mut self, call: SessionCall, bytes: usize) {
        if !self.waiting.iter().any(|it| it.0.may_pass()) {
            self.patience = Some(Box::pin(sleep(PASS_AFTER)));
        }
        self.push(Request::Session(call), bytes);
    }

    pub(super) fn subscribe(&mut self, request: Subscribe, bytes: usize) {
        match self.waiting.back_mut() {
            Some((Request::Session(SessionCall::Subscribe(earlier)), size))
                if earlier.iter().map(|it| it.filters.len()).sum::<usize>() < STEP_MAX =>
            {
                earlier.push(request);
                *size += bytes;
                self.waiting_bytes += bytes;
            }
            _ => self.call(SessionCall::Subscribe(vec![request]), bytes),
        }
    }

    /// True if a SUBSCRIBE with this filter waits.
    pub(super) fn will_subscribe(&self, filter: &str) -> bool {
        self.waiting.iter().any(|(request, _)| {
            matches!(request, Request::Session(SessionCall::Subscribe(it))
                if it.iter().flat_map(|it| &it.filters).any(|asked| asked.filter == filter))
        })
    }

    /// Takes back the call that `advance` has just returned. Later requests wait behind it.
    pub(super) fn postpone(&mut self, call: SessionCall) {
        let publisher = self.publisher.take();
        let due = sleep(POSTPONED_FOR).map(|()| (publisher, Admitted::Checked(call)));
        self.admitting = Some(due.boxed());
    }

    /// Does all that needs no wait, up to a request that needs the session. The caller carries that
    /// one out before it calls this again. After a fault, no later request is carried out.
    pub(super) fn advance(
        &mut self,
        context: &mut Context<'_>,
        client: &Arc<Client>,
        out: &mut Output,
    ) -> Result<Option<SessionCall>, Fault> {
        loop {
            let advanced = self.replies.advance(context, &client.link, out);
            if let Err(fault) = advanced.and_then(|()| self.follow_predecessors(context)) {
                self.waiting.clear();
                (self.waiting_bytes, self.admitting) = (0, None);
                return Err(fault);
            }
            while let Some(packet_id) = self.replies.take_refused() {
                if self.ids == IdStore::Session {
                    return Ok(Some(SessionCall::Forget(packet_id)));
                }
            }
            if let Some(admitting) = &mut self.admitting {
                let Poll::Ready((publisher, admitted)) = admitting.poll_unpin(context) else {
                    if !self.has_room() && client.waits_for_quota.load(Relaxed) {
                        self.make_room(client);
                    }
                    return Ok(self.take_passing(context, client));
                };
                (self.publisher, self.admitting) = (publisher, None);
                match admitted {
                    Admitted::Sent(ticket, confirm, held) => {
                        self.replies.push(ticket, confirm, held)
                    }
                    Admitted::Checked(call) => return Ok(Some(call)),
                }
                continue;
            }
            let Some((request, bytes)) = self.take_next() else {
                return Ok(self.take_passing(context, client));
            };
            match request {
                Request::Publish(publish, read_at) => {
                    let admission = Admission {
                        client: Arc::clone(client),
                        publisher: self.publisher.take(),
                        ids: self.ids,
                        version: out.dialect.version,
                        epoch: self.epoch,
                        bytes,
                        read_at,
                    };
                    self.admitting = Some(admission.run(publish).boxed());
                }
                Request::Known(ticket, known) => {
                    client.link.consumed(bytes);
                    self.replies.push(ticket, Confirm::Known(Ok(known)), None);
                }
                Request::Session(call) => {
                    client.link.consumed(bytes);
                    return Ok(Some(call));
                }
            }
        }
    }

    /// Waits until the subscribers have all publishes, so that a will does not overtake them.
    pub(super) async fn flushed(&mut self) {
        if let Some(publisher) = &mut self.publisher {
            publisher.flushed().await;
        }
    }

    fn follow_predecessors(&mut self, context: &mut Context<'_>) -> Result<(), Fault> {
        if let Some(routed) = &mut self.predecessors
            && let Poll::Ready(result) = routed.poll_unpin(context)
        {
            self.predecessors = None;
            result?;
        }
        Ok(())
    }

    /// Drops the waiting publishes with QoS 0, except those that clear a retained message.
    fn make_room(&mut self, client: &Client) {
        self.waiting.retain(|(request, bytes)| {
            let is_dropped = matches!(request, Request::Publish(it, _)
                if it.qos == Qos::AtMostOnce && !(it.retain && it.payload.is_empty()));
            if is_dropped {
                self.waiting_bytes -= bytes;
                client.link.consumed(*bytes);
                client.link.count_refusals(ErrorCode::QuotaExceeded, 1);
            }
            !is_dropped
        });
    }

    fn push(&mut self, request: Request, bytes: usize) {
        self.waiting_bytes += bytes;
        self.waiting.push_back((request, bytes));
    }

    /// The first change of subscriptions, once these have waited long enough.
    fn take_passing(&mut self, context: &mut Context<'_>, client: &Client) -> Option<SessionCall> {
        if self.patience.as_mut()?.poll_unpin(context).is_pending() {
            return None;
        }
        let first = self.waiting.iter().position(|it| it.0.may_pass());
        let Some((Request::Session(call), bytes)) = first.and_then(|at| self.waiting.remove(at))
        else {
            self.patience = None;
            return None;
        };
        self.waiting_bytes -= bytes;
        client.link.consumed(bytes);
        Some(call)
    }

    fn take_next(&mut self) -> Option<(Request, usize)> {
        let is_due = match self.waiting.front() {
            None => {
                self.waiting.shrink_to_fit();
                self.replies.shrink();
                false
            }
            // A subscription finds the retained messages that its own client has sent before.
            Some((
                Request::Session(SessionCall::Subscribe(_) | SessionCall::Unsubscribe(_)),
                _,
            )) => self.replies.is_empty(),
            Some((Request::Publish(..), _)) if self.predecessors.is_some() => false,
            // Messages through the session and past it could overtake each other.
            Some((Request::Publish(publish, _), _)) if publish.retain => {
                let way = Some(publish.qos == Qos::ExactlyOnce && self.ids == IdStore::Session);
                if self.replies.is_empty() || self.retained_in_session.is_none() {
                    self.retained_in_session = way;
                }
                self.retained_in_session == way && self.replies.has_room()
            }
            Some(_) => self.replies.has_room(),
        };
        let next = self.waiting.pop_front_if(|_| is_due)?;
        self.waiting_bytes -= next.1;
        Some(next)
    }
}

/// Hands one publish to the cluster.
struct Admission {
    client: Arc<Client>,
    publisher: Publisher,
    ids: IdStore,
    version: Version,
    epoch: u64,
    bytes: usize,
    read_at: Instant,
}

impl Admission {
    async fn run(mut self, publish: Publish) -> (Publisher, Admitted) {
        let ticket = Ticket::Publish {
            qos: publish.qos,
            packet_id: publish.packet_id,
            read_at: self.read_at,
        };
        let refused = |refusal| Admitted::Sent(ticket, Confirm::Known(Err(refusal)), None);
        let admitted = self.admit(ticket, publish).await.unwrap_or_else(refused);
        self.client.waits_for_quota.store(false, Relaxed);
        (self.publisher, admitted)
    }

    async fn admit(&mut self, ticket: Ticket, publish: Publish) -> Result<Admitted, Refusal> {
        let Client {
            cluster,
            caller,
            link,
            exchange,
            id,
            ..
        } = &*self.client;
        let memory = link.reserve(Purpose::Publish, self.bytes).await;
        link.consumed(self.bytes);
        let memory = memory?;
        check_topic(&publish.topic)?;
        let (packet_id, inbox) = (publish.packet_id, message::reply_inbox(&publish.topic));
        let options = LiveOptions {
            qos: publish.qos,
            retain: publish.retain,
            sender: Some(id.clone()),
        };
        let is_notification = is_bridge_state(&publish.topic);
        let misuse = reserved::misuse(&publish.topic);
        let message = message::native(publish, exchange);
        if is_notification {
            let checked = cluster.prepare_live(caller, exchange, message.clone(), options.clone());
            if checked.await.is_err_and(|it| is_denied(&it)) {
                return Ok(Admitted::Sent(ticket, Confirm::Known(Ok(false)), None));
            }
        }
        if let Some(inbox) = inbox {
            let result = Box::pin(to_inbox(&self.client, inbox, message)).await;
            return Ok(Admitted::Sent(ticket, Confirm::Known(result), None));
        }
        let publisher = match &mut self.publisher {
            Some(publisher) => publisher,
            none => {
                let mut publisher = cluster.live_publisher(caller, exchange).await;
                if self.version != Version::V5 {
                    let client = Arc::clone(&self.client);
                    publisher = publisher.waiting_for_quotas(move || {
                        client.waits_for_quota.store(true, Relaxed);
                        client.link.count_refusals(ErrorCode::QuotaExceeded, 1);
                    });
                }
                none.insert(Box::new(publisher.with_epoch(self.epoch)))
            }
        };
        if options.qos == Qos::ExactlyOnce && self.ids == IdStore::Session {
            let checked = publisher.prepare(message, options).await?;
            let call = SessionCall::PublishOnce(packet_id, ticket, Box::new(checked), memory);
            return Ok(Admitted::Checked(call));
        }
        let progress = if let Some(why) = misuse {
            LiveProgress::Final(unless_taken(publisher.send(message, options).await, why))
        } else if self.version == Version::V5 || options.qos == Qos::AtMostOnce {
            LiveProgress::Final(publisher.send(message, options).await)
        } else {
            publisher.send_waiting(message, options).await
        };
        Ok(Admitted::Sent(ticket, Confirm::Live(progress), memory))
    }
}

/// Refuses the topic of a publish that nothing has taken.
fn unless_taken(confirm: LiveConfirm, why: &'static str) -> LiveConfirm {
    LiveConfirm::after(async move {
        match confirm.await? {
            true => Ok(true),
            false => Err(invalid("subject", why)),
        }
    })
}

pub(super) fn check_topic(topic: &str) -> Result<(), Refusal> {
    match topic.len() {
        ..=SUBJECT_BYTES_MAX => Ok(()),
        bytes => Err(invalid(
            "subject",
            format!("has {bytes} bytes; want at most {SUBJECT_BYTES_MAX}"),
        )),
    }
}

/// True for the topic at which a Mosquitto bridge reports whether it is connected, by a publish and
/// a will. It does so unasked, so a report without permission is dropped, as Mosquitto does.
pub(super) fn is_bridge_state(topic: &str) -> bool {
    topic.starts_with("$SYS/broker/connection/") && topic.ends_with("/state")
}

/// Returns false if the requester no longer waits for the reply.
async fn to_inbox(
    client: &Client,
    inbox: AnswerAddress,
    mut message: v1::Message,
) -> Result<bool, Refusal> {
    message.subject.clear();
    message.key.clear();
    let entries = Entries::new(vec![message], Vec::new())?;
    let results = client.cluster.answer(&client.caller, inbox, &entries).await;
    match results.into_iter().find_map(Result::err) {
        None => Ok(true),
        Some(refusal) if refusal.code == ErrorCode::NoSuchQueue => Ok(false),
        Some(refusal) => Err(refusal),
    }
}
