//! [`ClientSession`], the handle of one connection: merges its live and stored messages, and keeps
//! the packet ids that are open.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use millrace_engine::client_sessions::{ClientChange, Farewell, RetainedPlaces, packet_id};
use millrace_types::{Address, ErrorCode, Refusal, SubjectSubscription};
use tokio::sync::oneshot;

use super::api::{ClientConfirm, ClientEvent, ConnectClient, SessionEnd, StoredDelivery, Want};
use super::connecting::{Attachment, record_of};
use super::link::Departure;
use super::mailbox::Fetched;
use super::order::{OrderReply, SessionOrder};
use super::overlap::{Overlap, Path};
use crate::services::live::delivery::LiveDelivery;
use crate::services::live::message::LiveMessage;
use crate::services::live::watcher::{Takes, WatchOptions, Watcher};

/// How long `disconnect` waits for its commit.
const DISCONNECT_WAIT_MAX: Duration = Duration::from_secs(2);

/// The session of one connection. Dropping it ends the connection with `Farewell::WithWill`.
pub struct ClientSession {
    pub(super) attachment: Attachment,
    pub(super) exchange: Address,
    /// Has all subscriptions. In a lasting session it takes only deliveries with QoS 0.
    pub(super) watcher: Watcher,
    pub(super) shared: BTreeMap<String, SubjectSubscription>,
    pub(super) retained: RetainedPlaces,
    /// The inbox numbers below this one were ready to be sent when the connection began.
    pub(super) earlier_end: u64,
    pub(super) overlap: Option<Box<Overlap>>,
    granted: Granted,
    /// By packet id: the inbox numbers that were sent and are not acknowledged.
    open: BTreeMap<u16, u64>,
    receive_max: u16,
    /// The source that is asked first. They take turns, so that neither starves.
    turn: Path,
    /// Resolves when the hold of a restored cluster ends; messages wait until then.
    hold: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

/// What the home shard has answered to a connect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Granted {
    pub(super) is_resumed: bool,
    pub(super) expiry: Duration,
}

impl Granted {
    const fn is_lasting(self) -> bool {
        self.is_resumed || !self.expiry.is_zero()
    }
}

impl ClientSession {
    pub(super) fn new(attachment: Attachment, connect: ConnectClient, granted: Granted) -> Self {
        let options = WatchOptions {
            client_id: Some(connect.client_id),
            takes: match granted.is_lasting() {
                true => Takes::AtMostOnceOnly,
                false => Takes::All,
            },
        };
        let is_held = attachment.sessions.catalogue.view.borrow().is_held();
        Self {
            hold: is_held.then(|| Box::pin(attachment.sessions.hold_ended()) as _),
            watcher: Watcher::new(&attachment.sessions.live, &connect.exchange, options),
            attachment,
            exchange: connect.exchange,
            shared: BTreeMap::new(),
            retained: Vec::new(),
            earlier_end: 0,
            overlap: None,
            granted,
            open: BTreeMap::new(),
            receive_max: connect.receive_max.max(1),
            turn: Path::Inbox,
        }
    }

    /// Number of the connection. A later connection with the same client id has a higher one.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.attachment.epoch
    }

    /// If the will or messages of the client's earlier connections are not routed yet: resolves
    /// when they are. The connection must publish nothing before that.
    pub const fn take_predecessors(&mut self) -> Option<ClientConfirm> {
        self.attachment.predecessors.take()
    }

    /// True if the connection continues an earlier session.
    #[must_use]
    pub const fn is_resumed(&self) -> bool {
        self.granted.is_resumed
    }

    /// True if subscriptions and messages with QoS 1 or 2 are stored.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        self.granted.is_lasting()
    }

    /// How long the session lasts after the connection, as granted.
    #[must_use]
    pub const fn expiry(&self) -> Duration {
        self.granted.expiry
    }

    /// True if messages from before the connection are on their way from the inbox.
    #[must_use]
    pub fn expects_earlier_messages(&self) -> bool {
        self.hold.is_none() && self.attachment.mailbox.taken_end() < self.earlier_end
    }

    /// Waits for the next event. A stored message that it returns counts as sent. Cancel-safe.
    pub async fn next_event(&mut self, want: Want) -> ClientEvent {
        poll_fn(|context| self.poll_event(want, context)).await
    }

    /// The next event, if it needs no waiting.
    pub fn try_next_event(&mut self, want: Want) -> Option<ClientEvent> {
        match self.poll_event(want, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(event) => Some(event),
            Poll::Pending => None,
        }
    }

    /// Removes a stored message from the inbox, soon and together with others. False if the packet
    /// id is not open.
    pub fn acknowledge(&mut self, packet_id: u16) -> bool {
        let number = self.open.remove(&packet_id);
        number.inspect(|number| self.remove(*number)).is_some()
    }

    /// Records that the client has a stored message with QoS 2, so that it is never sent again.
    /// Confirms with false if the packet id is not open.
    pub fn mark_received(&mut self, packet_id: u16) -> ClientConfirm {
        let Some(&number) = self.open.get(&packet_id) else {
            return ClientConfirm::decided(Ok(false));
        };
        let epoch = self.attachment.epoch;
        self.confirm(ClientChange::Received { epoch, number })
    }

    /// Publishes a message through the shard's outbox, unless the session has its packet id
    /// already; then it confirms with false. Waits only for capacity. If the future is dropped,
    /// nothing is published. After a refusal, publishes are refused until its confirmation has been
    /// awaited. A retained message is confirmed when it has become the last value.
    pub async fn publish_once(&mut self, packet_id: u16, message: LiveMessage) -> ClientConfirm {
        let (bytes, record) = match record_of(&message) {
            Ok(encoded) => encoded,
            Err(refusal) => return ClientConfirm::decided(Err(refusal)),
        };
        let retained_in = message.retain.then(|| self.exchange.clone());
        let kind = |reply| match retained_in {
            Some(exchange) => OrderReply::Routed(reply, exchange),
            None => OrderReply::Confirm(reply),
        };
        drop(message);
        let Attachment {
            sessions,
            link,
            mailbox,
            ..
        } = &self.attachment;
        let (reply, confirm) = ClientConfirm::channel();
        let epoch = self.attachment.epoch;
        let change = ClientChange::PublishOnce {
            epoch,
            packet_id,
            bytes,
        };
        let mut order = SessionOrder::new(change, kind(reply));
        let permit = tokio::select! {
            biased;
            permit = link.admit(sessions, record.len()) => permit,
            end = poll_fn(|context| mailbox.poll_end(context)) => Err(link.refusal(&end)),
        };
        match permit {
            Ok(permit) => {
                (order.record, order.permit) = (Some(record), permit);
                link.order(order);
            }
            Err(refusal) => link.state().orders.refuse_publishes(vec![(order, refusal)]),
        }
        confirm
    }

    /// True while `publish_once` is refused with `DISK_FULL`.
    #[must_use]
    pub fn lacks_disk_space(&self) -> bool {
        let shortage = self.attachment.link.shortage(&self.attachment.sessions);
        shortage.is_some_and(|it| it.code == ErrorCode::DiskFull)
    }

    /// Frees a packet id of `publish_once`. Confirms with false if the session does not have it.
    pub fn release(&mut self, packet_id: u16) -> ClientConfirm {
        let epoch = self.attachment.epoch;
        self.confirm(ClientChange::Release { epoch, packet_id })
    }

    /// Makes `SessionEnd::Refused` the next event, unless the connection has ended already.
    pub fn refuse(&mut self, refusal: Refusal) {
        self.attachment.mailbox.end(SessionEnd::Refused(refusal));
    }

    /// Ends the connection, perhaps with another expiry. Returns when that and all earlier changes
    /// are committed, or after two seconds; dropping the future does not stop them.
    pub async fn disconnect(self, farewell: Farewell, expiry: Option<Duration>) {
        let (reply, committed) = oneshot::channel();
        let leaving = Departure {
            farewell,
            expiry,
            reply: OrderReply::Answer(reply),
        };
        let Attachment { sessions, link, .. } = &self.attachment;
        link.close(self.attachment.epoch, leaving);
        let committed = sessions.host.within(DISCONNECT_WAIT_MAX, committed);
        drop(self);
        committed.await;
    }

    pub(super) fn confirm(&self, change: ClientChange) -> ClientConfirm {
        let (reply, confirm) = ClientConfirm::channel();
        let order = SessionOrder::new(change, OrderReply::Confirm(reply));
        self.attachment.link.order(order);
        confirm
    }

    fn remove(&self, number: u64) {
        let Attachment { link, epoch, .. } = &self.attachment;
        link.acknowledge(*epoch, number);
    }

    fn poll_event(&mut self, want: Want, context: &mut Context<'_>) -> Poll<ClientEvent> {
        if let Some(end) = self.attachment.mailbox.ended() {
            return Poll::Ready(ClientEvent::Ended(end));
        }
        if want != Want::OnlyEnd && (self.hold.is_none() || self.poll_hold(context).is_ready()) {
            for _ in 0..2 {
                let event = match self.turn {
                    Path::Inbox if want == Want::AtMostOnce => None,
                    Path::Inbox => self.next_stored(context),
                    Path::Watcher => self.next_live(want, context),
                };
                self.turn = self.turn.other();
                if let Some(event) = event {
                    return Poll::Ready(event);
                }
            }
        } else if let Poll::Ready(refusal) = self.watcher.poll_end(context) {
            self.refuse(refusal);
        }
        let end = self.attachment.mailbox.poll_end(context);
        end.map(ClientEvent::Ended)
    }

    #[cold]
    fn poll_hold(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(hold) = &mut self.hold {
            ready!(hold.as_mut().poll(context));
        }
        self.hold = None;
        Poll::Ready(())
    }

    fn next_live(&mut self, want: Want, context: &Context<'_>) -> Option<ClientEvent> {
        let takes = match want {
            Want::AtMostOnce => Takes::AtMostOnceOnly,
            _ => Takes::All,
        };
        loop {
            match self.watcher.take(takes, Some(context.waker())) {
                Ok(Some(delivery)) if self.is_copy(&delivery.message, Path::Watcher) => {}
                Ok(delivery) => return delivery.map(ClientEvent::Live),
                Err(refusal) => {
                    self.refuse(refusal);
                    return None;
                }
            }
        }
    }

    /// A full window needs no waker: only this handle can acknowledge.
    fn next_stored(&mut self, context: &Context<'_>) -> Option<ClientEvent> {
        while self.is_lasting() && self.open.len() < usize::from(self.receive_max) {
            let taking = self.attachment.mailbox.take(context);
            if taking.has_asked {
                self.attachment.link.fetch(self.attachment.epoch);
            }
            let Fetched { entry, body } = taking.message?;
            let packet_id = packet_id(entry.number);
            let Some(body) = body else {
                self.open.insert(packet_id, entry.number);
                return Some(ClientEvent::Released { packet_id });
            };
            let message = Arc::clone(&body.message);
            let now = || self.attachment.sessions.time_of_day().wall();
            let is_expired = message.ttl_ms.is_some() && message.is_expired(now());
            // A delivery that has begun is finished, since the client may hold its packet id.
            if !entry.is_repeat && (is_expired || self.is_copy(&message, Path::Inbox)) {
                self.remove(entry.number);
                continue;
            }
            self.open.insert(packet_id, entry.number);
            return Some(ClientEvent::Stored(StoredDelivery {
                packet_id,
                is_repeat: entry.is_repeat,
                delivery: LiveDelivery {
                    message,
                    qos: entry.qos,
                    retain: entry.retain,
                    subscription_ids: entry.subscription_ids,
                },
            }));
        }
        None
    }

    /// True if the message has come by the other path already.
    fn is_copy(&mut self, message: &LiveMessage, path: Path) -> bool {
        let host = &self.attachment.sessions.host;
        self.overlap.take_if(|overlap| overlap.is_over(host.now()));
        let overlap = self.overlap.as_mut();
        overlap.is_some_and(|overlap| overlap.is_copy(message, path))
    }
}

impl fmt::Debug for ClientSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientSession")
            .field("shard", &self.attachment.link.shard)
            .field("epoch", &self.attachment.epoch)
            .field("granted", &self.granted)
            .finish_non_exhaustive()
    }
}
