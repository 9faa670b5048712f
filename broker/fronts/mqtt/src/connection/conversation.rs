//! The loop of an open connection. Each turn gives every source of work one bounded chance, so
//! that neither a busy publisher nor a busy subscription starves the other.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use millrace_cluster::{
    ClientEvent, ClientSession, CloseRequest, Farewell, Lapse, SessionEnd, Want, draining,
};
use tokio::time::timeout;

use super::client::Client;
use super::deliveries::{Awaited, Deliveries, Source};
use super::handshake::{PACKET_BYTES_MAX, Welcome};
use super::members::Members;
use super::replies::{Confirm, Ticket};
use super::requests::{IdStore, Requests, SessionCall};
use super::retained::Retained;
use super::socket::Socket;
use super::subscriptions::Subscriptions;
use super::{Ending, count_refusal};
use crate::fault::Fault;
use crate::packet::{Ack, Diagnostics, Disconnect, Packet, ReasonCode, Version};

/// Time for which the requests that were read are still carried out at the end. It is shorter when
/// a new connection of the client waits.
const FINISH_MAX: Duration = Duration::from_secs(5);
const HANDOVER_MAX: Duration = Duration::from_millis(500);
/// How long the inbox goes first. Its messages may all be skipped, or its client may not read.
const INBOX_WAIT_MAX: Duration = Duration::from_secs(2);
/// Upper bound for the messages that one source sends in a turn, also if all are skipped.
const TURN_MESSAGES_MAX: usize = 1_024;

pub(super) struct Conversation {
    session: ClientSession,
    lapse: Lapse,
    traffic: Traffic,
    has_expiry: bool,
    at_drain: Farewell,
}

/// All that makes progress while the session is borrowed by its next event.
struct Traffic {
    client: Arc<Client>,
    socket: Socket,
    requests: Requests,
    deliveries: Deliveries,
    retained: Retained,
    members: Members,
    /// True if subscriptions have just changed. Replies, pings and messages then get a turn.
    has_subscribed: bool,
}

/// The work of a turn that needs the session.
#[derive(Default)]
struct Turn {
    call: Option<Box<SessionCall>>,
    has_input: bool,
}

impl Conversation {
    pub(super) fn new(socket: Socket, mut welcome: Welcome) -> Self {
        let ids = match welcome.session.is_lasting() {
            true => IdStore::Session,
            false => IdStore::Connection,
        };
        let predecessors = welcome.session.take_predecessors();
        let requests = Requests::new(ids, welcome.session.epoch(), predecessors);
        Self {
            session: welcome.session,
            lapse: welcome.lapse,
            has_expiry: welcome.has_expiry,
            at_drain: welcome.at_drain,
            traffic: Traffic {
                client: welcome.client,
                socket,
                requests,
                deliveries: welcome.deliveries,
                retained: Retained::default(),
                members: Members::default(),
                has_subscribed: false,
            },
        }
    }

    pub(super) async fn run(&mut self) -> Ending {
        if let Err(fault) = Box::pin(async { self.subscriptions().restore().await }).await {
            return fault.into();
        }
        if self.session.expects_earlier_messages()
            && let Ok(Err(ending)) = Box::pin(timeout(INBOX_WAIT_MAX, self.send_inbox())).await
        {
            return ending;
        }
        let link = self.traffic.client.link.clone();
        let mut stopped = pin!(async {
            tokio::select! {
                biased;
                () = link.draining() => Ending::Drain,
                request = link.close_requested() => match request {
                    CloseRequest::CutOff => SessionEnd::CutOff.into(),
                    CloseRequest::HandedOver(text) => {
                        Fault::new(ReasonCode::ServerShuttingDown, text.as_str()).into()
                    }
                    CloseRequest::Asked(_) => {
                        Fault::new(ReasonCode::AdministrativeAction, request.text()).into()
                    }
                },
            }
        });
        loop {
            if let Err(ending) = self.turn(stopped.as_mut()).await {
                return ending;
            }
        }
    }

    /// Fills the window from the inbox before a SUBSCRIBE is read. Its retained messages may be
    /// newer, and an old value should not come last.
    async fn send_inbox(&mut self) -> Result<(), Ending> {
        while self.session.expects_earlier_messages() && self.traffic.deliveries.has_room() {
            let Traffic { socket, client, .. } = &mut self.traffic;
            poll_fn(|context| {
                socket.flush(context, &client.link);
                match socket.has_room() {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                }
            })
            .await;
            let event = self.session.next_event(Want::Messages).await;
            self.deliver(Some(event))?;
        }
        Ok(())
    }

    /// Waits until there is work, and does it.
    async fn turn(
        &mut self,
        mut stopped: Pin<&mut impl Future<Output = Ending>>,
    ) -> Result<(), Ending> {
        let (turn, event) = {
            let want = self.traffic.want();
            let mut event = pin!(self.session.next_event(want));
            let mut lapsed = pin!(self.lapse.ended());
            poll_fn(|context| {
                if let Poll::Ready(ending) = stopped.as_mut().poll(context) {
                    return Poll::Ready(Err(ending));
                }
                if let Poll::Ready(refusal) = lapsed.as_mut().poll(context) {
                    return Poll::Ready(Err(Fault::from(refusal).uncounted().into()));
                }
                let turn = self.traffic.advance(context)?;
                // The session must not hand out a message for which there is no room any more.
                if self.traffic.want() != want {
                    return Poll::Ready(Ok((turn.unwrap_or_default(), None)));
                }
                if let Poll::Ready(event) = event.as_mut().poll(context) {
                    return Poll::Ready(Ok((turn.unwrap_or_default(), Some(event))));
                }
                // Shared subscriptions get the room that is left: their backlog is safe in a queue.
                let has_call = turn.as_ref().is_some_and(|it| it.call.is_some());
                let has_sent = !has_call && self.traffic.send_shared(context)?;
                match turn.or(has_sent.then(Turn::default)) {
                    Some(turn) => Poll::Ready(Ok((turn, None))),
                    None => Poll::Pending,
                }
            })
            .await?
        };
        // The client's last packets count, also if its session has just been taken over.
        let delivered = self.deliver(event);
        let read = if turn.has_input { self.read() } else { Ok(()) };
        if let Some(call) = turn.call {
            Box::pin(self.call(*call)).await?;
        }
        read.and(delivered)?;
        if self.traffic.retained.is_unsaved() {
            self.traffic.retained.save(&mut self.session);
        }
        if self.traffic.members.has_finished() {
            Box::pin(self.traffic.members.leave_finished()).await;
        }
        Ok(())
    }

    /// Takes an event of the session, and those that follow without a wait.
    fn deliver(&mut self, mut next: Option<ClientEvent>) -> Result<(), Ending> {
        let mut count = 0;
        while let Some(event) = next {
            let Traffic {
                client,
                deliveries,
                socket,
                ..
            } = &mut self.traffic;
            let out = &mut socket.output;
            match event {
                ClientEvent::Live(delivery) => _ = deliveries.send_live(&delivery, client, out),
                ClientEvent::Stored(stored) => {
                    if !deliveries.send_stored(&stored, client, out) {
                        self.session.acknowledge(stored.packet_id);
                    }
                }
                ClientEvent::Released { packet_id } => deliveries.release_again(packet_id, out),
                ClientEvent::Ended(end) => return Err(end.into()),
            }
            count += 1;
            if count == TURN_MESSAGES_MAX {
                break;
            }
            next = self.session.try_next_event(self.traffic.want());
        }
        Ok(())
    }

    /// Takes the packets that have been read.
    fn read(&mut self) -> Result<(), Ending> {
        while self.traffic.requests.has_room()
            && let Some((packet, bytes)) = self.traffic.socket.packet(PACKET_BYTES_MAX as usize)?
        {
            self.traffic.client.link.count_request();
            self.take(packet, bytes)?;
            if self.traffic.requests.is_admitted() {
                self.traffic.socket.release_read_bytes();
            }
        }
        Ok(())
    }

    fn take(&mut self, packet: Packet, bytes: usize) -> Result<(), Ending> {
        let (requests, out) = (&mut self.traffic.requests, &mut self.traffic.socket.output);
        match packet {
            Packet::Publish(publish) => requests.publish(publish, bytes, out.dialect.version)?,
            Packet::PubRel(ack) => requests.release(ack.packet_id, bytes),
            Packet::Subscribe(it) => requests.subscribe(it, bytes),
            Packet::Unsubscribe(it) => requests.call(SessionCall::Unsubscribe(it), bytes),
            Packet::PubAck(ack) => self.settle(&ack, Awaited::Ack),
            Packet::PubRec(ack) if ack.reason.is_failure() => self.settle(&ack, Awaited::Received),
            Packet::PubRec(ack) => {
                (self.traffic.deliveries).received(ack.packet_id, &mut self.session, out);
            }
            Packet::PubComp(ack) => self.settle(&ack, Awaited::Complete),
            Packet::PingReq => {
                out.reply(Packet::PingResp);
            }
            Packet::Disconnect(disconnect) => return Err(self.left(&disconnect)),
            Packet::Connect(_) => return Err(Fault::protocol("CONNECT was sent twice").into()),
            _ => return Err(Fault::protocol("a client may not send this packet now").into()),
        }
        Ok(())
    }

    fn settle(&mut self, ack: &Ack, packet: Awaited) {
        match self.traffic.deliveries.finish(ack.packet_id, packet) {
            Some(Source::Inbox) => {
                self.session.acknowledge(ack.packet_id);
            }
            Some(Source::Shared(lease)) => {
                let (members, requests) = (&mut self.traffic.members, &mut self.traffic.requests);
                let group = members.group_held_by(&lease);
                match group.is_some_and(|it| requests.will_subscribe(it)) {
                    true => requests.call(SessionCall::Settle(lease, ack.reason), 0),
                    false => members.settle(lease, ack.reason),
                }
            }
            Some(Source::Retained) => self.traffic.retained.acknowledge(ack.packet_id),
            Some(Source::Live) | None => {}
        }
    }

    fn left(&self, disconnect: &Disconnect) -> Ending {
        if !self.has_expiry && disconnect.session_expiry_s.is_some_and(|it| it > 0) {
            return Fault::protocol("a session without an expiry cannot get one at its end").into();
        }
        let farewell = match disconnect.reason {
            ReasonCode::Success => Farewell::Normal,
            _ => Farewell::WithWill,
        };
        let expiry = disconnect.session_expiry_s;
        Ending::Left(farewell, expiry.map(|it| Duration::from_secs(it.into())))
    }

    async fn call(&mut self, call: SessionCall) -> Result<(), Fault> {
        let is_older = self.traffic.socket.output.dialect.version != Version::V5;
        let replies = match call {
            // A refusal would make the client send all its open messages again.
            SessionCall::PublishOnce(..) if is_older && self.session.lacks_disk_space() => {
                self.traffic.requests.postpone(call);
                return Ok(());
            }
            SessionCall::Subscribe(burst) => {
                let replies = Box::pin(self.subscriptions().subscribe(burst)).await?;
                replies.into_iter().map(Packet::SubAck).collect()
            }
            SessionCall::Unsubscribe(request) => {
                let reply = Box::pin(self.subscriptions().unsubscribe(request)).await?;
                vec![Packet::UnsubAck(reply)]
            }
            SessionCall::PublishOnce(packet_id, ticket, message, memory) => {
                let confirm = Confirm::Stored(self.session.publish_once(packet_id, *message).await);
                self.traffic.requests.replies.push(ticket, confirm, memory);
                return Ok(());
            }
            SessionCall::Forget(packet_id) => {
                drop(self.session.release(packet_id));
                return Ok(());
            }
            SessionCall::Settle(lease, reason) => {
                self.traffic.members.settle(lease, reason);
                return Ok(());
            }
            SessionCall::Release(packet_id) => {
                let released = self.session.release(packet_id);
                // An earlier connection may have freed the id and lost its PUBCOMP. Clients report
                // "not found" as a failed publish, and the program would send the message again.
                let confirm = match self.session.is_resumed() {
                    true => Confirm::Stored(released),
                    false => Confirm::Released(released),
                };
                let ticket = Ticket::Release(packet_id);
                self.traffic.requests.replies.push(ticket, confirm, None);
                return Ok(());
            }
        };
        for reply in replies {
            self.traffic.socket.output.reply(reply);
        }
        self.traffic.has_subscribed = true;
        self.traffic.socket.pause();
        Ok(())
    }

    fn subscriptions(&mut self) -> Subscriptions<'_> {
        Subscriptions {
            client: &self.traffic.client,
            session: &mut self.session,
            members: &mut self.traffic.members,
            retained: &mut self.traffic.retained,
            window: self.traffic.deliveries.window(),
        }
    }

    /// Carries out what the client has sent, ends its session, and tells it why. The session learns
    /// of the end first: a client that returned before would take it over, and cause its will.
    pub(super) async fn finish(mut self: Box<Self>, ending: Ending) {
        let is_lost = matches!(ending, Ending::Lost);
        let is_draining = self.traffic.client.cluster.tasks().stop().is_draining();
        let (farewell, expiry, fault) = match ending {
            Ending::Left(farewell, expiry) => (farewell, expiry, None),
            // A shared subscription can report the drain before the connection is told of it.
            Ending::Failed(fault) if fault.reason == ReasonCode::ServerShuttingDown => {
                (self.at_drain, None, Some(fault))
            }
            // A stopping broker does not repeat the calls that its own handover has interrupted.
            Ending::Failed(fault) if fault.reason == ReasonCode::ServerBusy && is_draining => {
                (self.at_drain, None, Some(draining().into()))
            }
            Ending::Failed(fault) => (Farewell::WithWill, None, Some(fault)),
            Ending::Drain => (self.at_drain, None, Some(draining().into())),
            Ending::Lost => (Farewell::WithWill, None, None),
        };
        let reason = fault.as_ref().map(|it| it.reason);
        let limit = match reason {
            Some(ReasonCode::SessionTakenOver) => HANDOVER_MAX,
            _ if self.traffic.client.cluster.is_cut_off() => Duration::ZERO,
            _ => FINISH_MAX,
        };
        let finished = timeout(limit, self.finish_requests()).await;
        let fault = fault.or(finished.ok().and_then(Result::err));
        self.traffic.retained.save(&mut self.session);
        let Self {
            session, traffic, ..
        } = *self;
        let Traffic {
            mut socket,
            mut members,
            ..
        } = traffic;
        session.disconnect(farewell, expiry).await;
        if !is_lost && !limit.is_zero() && reason != Some(ReasonCode::KeepAliveTimeout) {
            timeout(FINISH_MAX, members.leave()).await.ok();
        }
        drop(members);
        if let Some(fault) = fault {
            count_refusal(socket.link(), &fault);
            let Fault { reason, text, .. } = fault;
            socket.link().closing(&text);
            if socket.output.dialect.version == Version::V5 {
                socket.output.reply(Packet::Disconnect(Disconnect {
                    reason,
                    diagnostics: Diagnostics::text(text),
                    ..Disconnect::default()
                }));
            }
        }
        socket.close().await;
    }

    async fn finish_requests(&mut self) -> Result<(), Fault> {
        while let Some(call) = poll_fn(|context| self.traffic.poll_finish(context)).await? {
            self.call(call).await?;
        }
        self.traffic.requests.flushed().await;
        Ok(())
    }
}

impl Traffic {
    fn want(&self) -> Want {
        match self.retained.is_done() && self.socket.has_room() {
            true if self.deliveries.has_room() => Want::Messages,
            true => Want::AtMostOnce,
            false => Want::OnlyEnd,
        }
    }

    /// Does all that needs neither a wait nor the session. Returns `None` if there is no more to do
    /// until the task is woken.
    fn advance(&mut self, context: &mut Context<'_>) -> Result<Option<Turn>, Ending> {
        let (client, out) = (&self.client, &mut self.socket.output);
        let was_admitted = self.requests.is_admitted();
        let has_subscribed = std::mem::take(&mut self.has_subscribed);
        let call = match has_subscribed {
            true => None,
            false => self.requests.advance(context, client, out)?.map(Box::new),
        };
        // A fault must not drop a call whose successors the end would still carry out.
        if call.is_some() {
            return Ok(Some(Turn {
                call,
                has_input: false,
            }));
        }
        self.deliveries.advance(context, out)?;
        if !was_admitted && self.requests.is_admitted() {
            self.socket.release_read_bytes();
        }
        self.socket.flush(context, &self.client.link);
        let has_sent = self.send_retained(context)?;
        let mut has_input = false;
        if !self.requests.has_room() {
            self.socket.leave_unread(context)?;
        } else if self.socket.output.takes_replies() {
            has_input = self.socket.poll_readable(context)?.is_ready();
        }
        if !has_input && let Poll::Ready(fault) = self.socket.poll_silence(context) {
            return Err(fault.into());
        }
        Ok((has_sent || has_input || has_subscribed).then_some(Turn { call, has_input }))
    }

    /// Returns true if there were any retained messages to send.
    fn send_retained(&mut self, context: &mut Context<'_>) -> Result<bool, Fault> {
        let mut count = 0;
        while count < TURN_MESSAGES_MAX
            && self.socket.has_room()
            && let has_room = self.deliveries.has_room_for_retained()
            && let Poll::Ready(Some(next)) =
                self.retained.poll_next(context, &self.client, has_room)?
        {
            let open = (self.deliveries).send_live(&next, &self.client, &mut self.socket.output);
            self.retained.sent(open);
            count += 1;
        }
        self.retained.read_ahead(context, &self.client);
        Ok(count > 0)
    }

    /// Returns true if shared subscriptions had any messages to send.
    fn send_shared(&mut self, context: &mut Context<'_>) -> Result<bool, Fault> {
        let mut count = 0;
        while count < TURN_MESSAGES_MAX
            && self.deliveries.has_room_for_shared()
            && self.socket.has_room()
        {
            let (deliveries, out) = (&mut self.deliveries, &mut self.socket.output);
            let sent = (self.members).poll_send(context, deliveries, &self.client, out)?;
            if sent.is_pending() {
                break;
            }
            count += 1;
        }
        Ok(count > 0)
    }

    /// Ready with the next call for the session, or with `None` when all requests have replies.
    fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<SessionCall>, Fault>> {
        let call = (self.requests).advance(cx, &self.client, &mut self.socket.output)?;
        self.socket.flush(cx, &self.client.link);
        match call.is_some() || self.requests.is_done() {
            true => Poll::Ready(Ok(call)),
            false => Poll::Pending,
        }
    }
}
