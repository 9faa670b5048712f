//! Sends messages to the client, and follows each until its last acknowledgement. Nothing is sent
//! twice on one connection; the session repeats what it has stored on the next one.

use std::collections::{HashMap, VecDeque};
use std::task::{Context, Poll};

use futures::FutureExt as _;
use millrace_cluster::{ClientConfirm, ClientSession, LiveDelivery, StoredDelivery};
use millrace_types::{Qos, Wall};
use tokio::time::Instant;

use super::aliases::OutboundAliases;
use super::client::Client;
use super::members::Lease;
use super::output::Output;
use super::window::Window;
use crate::codec::{PublishBody, PublishHeader, TopicAlias};
use crate::fault::Fault;
use crate::message::Outbound;
use crate::packet::{Ack, Packet, ReasonCode};

/// The packet ids below this one belong to the session's inbox.
const FIRST_OWN_ID: u16 = 32_769;

/// The source of a delivery, which learns when the client has it.
#[derive(Debug)]
pub(super) enum Source {
    Live,
    Retained,
    Inbox,
    Shared(Lease),
}

/// The packet that comes next for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    Ack,
    Received,
    Complete,
}

pub(super) struct Deliveries {
    open: HashMap<u16, (Awaited, Source)>,
    /// How many of `open` are from shared subscriptions.
    shared: usize,
    /// How many of `open` have the retain flag, and are in no inbox or queue.
    retained: usize,
    window: Window,
    last_id: u16,
    /// PUBRELs in the order of their PUBRECs, each with the commit that it waits for.
    releases: VecDeque<(u16, Option<ClientConfirm>)>,
    aliases: OutboundAliases,
}

impl Deliveries {
    /// A client of a lasting session may still know ids of its last connection, so `seed` chooses
    /// where the ids of this one begin.
    pub(super) fn new(window: Window, aliases: OutboundAliases, seed: u16) -> Self {
        Self {
            open: HashMap::new(),
            shared: 0,
            retained: 0,
            window,
            last_id: seed | 0x8000,
            releases: VecDeque::new(),
            aliases,
        }
    }

    pub(super) fn window(&self) -> u16 {
        self.window.max()
    }

    /// Jobs of shared subscriptions do not fill an adapting window for other messages, because
    /// their worker may wait for a reply.
    pub(super) fn has_room(&self) -> bool {
        let open = self.open.len();
        open < self.window().into() && self.window.has_room(open - self.shared)
    }

    /// Only retained messages fill an adapting window for these, because all others wait for them.
    pub(super) fn has_room_for_retained(&self) -> bool {
        self.open.len() < self.window().into() && self.window.has_room(self.retained)
    }

    pub(super) fn has_room_for_shared(&self) -> bool {
        self.window.has_room(self.open.len())
    }

    /// Sends a message that no inbox has. Returns its packet id if the client acknowledges it.
    pub(super) fn send_live(
        &mut self,
        delivery: &LiveDelivery,
        client: &Client,
        out: &mut Output,
    ) -> Option<u16> {
        let packet_id = self.free_id(delivery.qos);
        let header = header(delivery, packet_id, client);
        let source = match delivery.retain {
            true => Source::Retained,
            false => Source::Live,
        };
        let is_sent = self.send_cached(delivery, header, source, client, out);
        if is_sent {
            out.hold(&delivery.message);
        }
        (is_sent && packet_id > 0).then_some(packet_id)
    }

    /// Sends a message of the inbox. Returns false if the client cannot take it.
    pub(super) fn send_stored(
        &mut self,
        stored: &StoredDelivery,
        client: &Client,
        out: &mut Output,
    ) -> bool {
        let header = PublishHeader {
            is_repeat: stored.is_repeat,
            ..header(&stored.delivery, stored.packet_id, client)
        };
        self.send_cached(&stored.delivery, header, Source::Inbox, client, out)
    }

    fn send_cached(
        &mut self,
        delivery: &LiveDelivery,
        header: PublishHeader<'_>,
        source: Source,
        client: &Client,
        out: &mut Output,
    ) -> bool {
        let message = &delivery.message;
        let outbound =
            message.cached(|| Outbound::of(&message.message().ok()?, &client.exchange, None));
        let Some(outbound) = &*outbound else {
            return false;
        };
        self.send(client.body(outbound), header, source, client, out)
    }

    /// Returns false if the packet is too large for the client.
    pub(super) fn send(
        &mut self,
        body: &PublishBody,
        mut header: PublishHeader<'_>,
        source: Source,
        client: &Client,
        out: &mut Output,
    ) -> bool {
        header.alias = self.aliases.of(body.topic());
        // The bytes of an alias must not make the packet too large.
        while !out.publish(body, &header) {
            if header.alias.take().is_none() {
                return false;
            }
        }
        if let Some(TopicAlias::Set(_)) = header.alias {
            self.aliases.set(body.topic());
        }
        client.link.count_delivered(1);
        let awaited = match header.qos {
            Qos::AtMostOnce => return true,
            Qos::AtLeastOnce => Awaited::Ack,
            Qos::ExactlyOnce => Awaited::Received,
        };
        self.shared += usize::from(matches!(source, Source::Shared(_)));
        self.retained += usize::from(matches!(source, Source::Retained));
        self.open.insert(header.packet_id, (awaited, source));
        self.window.sent(self.open.len(), Instant::now);
        true
    }

    /// A packet id for a message that is not from the inbox.
    pub(super) fn free_id(&mut self, qos: Qos) -> u16 {
        if qos == Qos::AtMostOnce {
            return 0;
        }
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(FIRST_OWN_ID);
            if !self.open.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    /// Repeats the PUBREL of an earlier connection.
    pub(super) fn release_again(&mut self, packet_id: u16, out: &mut Output) {
        (self.open).insert(packet_id, (Awaited::Complete, Source::Inbox));
        out.reply(Packet::PubRel(Ack::new(packet_id, ReasonCode::Success)));
    }

    /// Takes a PUBREC without a failure.
    pub(super) fn received(&mut self, id: u16, session: &mut ClientSession, out: &mut Output) {
        match self.open.get_mut(&id) {
            Some((awaited @ Awaited::Received, source)) => {
                *awaited = Awaited::Complete;
                let is_stored = matches!(source, Source::Inbox);
                let commit = is_stored.then(|| session.mark_received(id));
                self.releases.push_back((id, commit));
            }
            // Its PUBREL is under way.
            Some(_) => {}
            // The message is still in the inbox, and a PUBREL would let the client take it twice.
            None if id < FIRST_OWN_ID && session.is_lasting() => {}
            None => {
                let unknown = Ack::new(id, ReasonCode::PacketIdentifierNotFound);
                out.reply(Packet::PubRel(unknown));
            }
        }
    }

    /// Ends a delivery; `None` if none with this id waits for this packet.
    pub(super) fn finish(&mut self, packet_id: u16, packet: Awaited) -> Option<Source> {
        self.open.get(&packet_id).filter(|it| it.0 == packet)?;
        let (_, source) = self.open.remove(&packet_id)?;
        self.shared -= usize::from(matches!(source, Source::Shared(_)));
        self.retained -= usize::from(matches!(source, Source::Retained));
        self.window.finished(self.open.len(), Instant::now);
        if self.open.is_empty() {
            self.open = HashMap::new();
        }
        Some(source)
    }

    /// Sends the PUBRELs that are due, and lets the window grow.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, out: &mut Output) -> Result<(), Fault> {
        self.window.advance(cx, self.open.len(), Instant::now);
        while let Some((packet_id, commit)) = self.releases.front_mut() {
            match commit.as_mut().map(|commit| commit.poll_unpin(cx)) {
                Some(Poll::Pending) => return Ok(()),
                Some(Poll::Ready(Err(refusal))) => return Err(refusal.into()),
                Some(Poll::Ready(Ok(_))) | None => {}
            }
            out.reply(Packet::PubRel(Ack::new(*packet_id, ReasonCode::Success)));
            self.releases.pop_front();
        }
        self.releases.shrink_to_fit();
        Ok(())
    }
}

/// The Message Expiry Interval that is left, rounded up.
pub(super) fn seconds_until(end: Wall, client: &Client) -> u32 {
    let left_ms = end.millis_since(client.cluster.live_time());
    left_ms.div_ceil(1_000).try_into().unwrap_or(u32::MAX)
}

fn header<'a>(delivery: &'a LiveDelivery, packet_id: u16, client: &Client) -> PublishHeader<'a> {
    PublishHeader {
        qos: delivery.qos,
        packet_id,
        is_repeat: false,
        retain: delivery.retain,
        expiry_s: (delivery.message.expires_at()).map(|end| seconds_until(end, client)),
        subscription_ids: &delivery.subscription_ids,
        alias: None,
    }
}
