//! Replies to PUBLISH and PUBREL in the order of these packets, each once its work is confirmed.
//!
//! Before version 5 there is no refusal. So a publish that a full queue lacks gets no reply until
//! the queue has taken it, and the connection goes on meanwhile.

use std::collections::{HashSet, VecDeque};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use millrace_cluster::{ClientConfirm, LiveConfirm, LiveProgress};
use millrace_front::{Link, Reservation};
use millrace_types::{Applied, Qos, Refusal};
use tokio::time::Instant;

use super::output::Output;
use crate::fault::{Fault, lasting_reason};
use crate::packet::{Ack, Packet, ReasonCode, Version};

/// The broker's Receive Maximum. Clients of older versions are read more slowly instead.
pub(super) const RECEIVE_MAX: u16 = 1_024;
/// New publishes wait this long after a full queue has taken a withheld one. Withheld publishes go
/// one by one, so a fast client would otherwise never catch up.
const CATCH_UP: Duration = Duration::from_secs(1);

/// The packet that a reply belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ticket {
    Publish {
        qos: Qos,
        packet_id: u16,
        read_at: Instant,
    },
    /// A PUBLISH with QoS 2 that this connection has taken before.
    Repeat(u16),
    Release(u16),
}

/// For a publish, true means that it has a receiver; for a release, that its id was open.
pub(super) enum Confirm {
    Known(Result<bool, Refusal>),
    Live(LiveProgress),
    /// Counts as true once it is committed, as a publish does whose subscribers are not known yet.
    Stored(ClientConfirm),
    Released(ClientConfirm),
}

#[derive(Default)]
pub(super) struct Replies {
    pending: VecDeque<(Ticket, Confirm, Option<Reservation>)>,
    /// Publishes that wait for a full queue, and those whose replies must not overtake theirs.
    withheld: VecDeque<(Ticket, LiveConfirm, Option<Reservation>)>,
    catching_up_until: Option<Instant>,
    /// Number of publishes with QoS 1 that have no PUBACK.
    unacknowledged: usize,
    /// The ids of publishes with QoS 2 that have no PUBREL.
    unreleased: HashSet<u16>,
    /// The ids of publishes with QoS 2 that were just refused.
    refused: Vec<u16>,
}

impl Replies {
    /// Withheld publishes do not count: all targets that have room have got them.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.pending.len() + self.withheld.len() < RECEIVE_MAX.into()
            && self.catching_up_until.is_none_or(|it| it <= Instant::now())
    }

    /// Records a PUBLISH as it is read. Returns false if it repeats an open one.
    pub(super) fn open(&mut self, qos: Qos, packet_id: u16) -> bool {
        self.unacknowledged += usize::from(qos == Qos::AtLeastOnce);
        qos != Qos::ExactlyOnce || self.unreleased.insert(packet_id)
    }

    pub(super) fn exceeds_receive_max(&self) -> bool {
        self.unacknowledged + self.unreleased.len() > RECEIVE_MAX.into()
    }

    /// Records a PUBREL as it is read. Returns false if the id was not open on this connection.
    pub(super) fn release(&mut self, packet_id: u16) -> bool {
        let was_open = self.unreleased.remove(&packet_id);
        if self.unreleased.is_empty() {
            self.unreleased = HashSet::new();
        }
        was_open
    }

    pub(super) fn push(&mut self, ticket: Ticket, confirm: Confirm, memory: Option<Reservation>) {
        self.pending.push_back((ticket, confirm, memory));
    }

    /// Writes the replies that are due. After a fault, no later packet gets one.
    pub(super) fn advance(
        &mut self,
        context: &mut Context<'_>,
        link: &Link,
        out: &mut Output,
    ) -> Result<(), Fault> {
        while let Some((ticket, result)) = self.next_due(context, link) {
            // `reply` counts each refusal, also one that leaves the connection open.
            if let Err(fault) = self.reply(ticket, result, link, out) {
                self.pending.clear();
                self.withheld.clear();
                return Err(fault.uncounted());
            }
        }
        if self.pending.is_empty() && self.withheld.is_empty() {
            self.catching_up_until = None;
        }
        Ok(())
    }

    fn next_due(
        &mut self,
        context: &mut Context<'_>,
        link: &Link,
    ) -> Option<(Ticket, Result<bool, Refusal>)> {
        while let Some(Poll::Ready(result)) = self.pending.front_mut().map(|it| it.1.poll(context))
        {
            let (ticket, confirm, memory) = self.pending.pop_front()?;
            let keeps_order = match ticket {
                Ticket::Publish { qos, .. } => qos != Qos::AtMostOnce,
                Ticket::Repeat(_) => true,
                Ticket::Release(_) => false,
            };
            let withheld = match (confirm, result) {
                (Confirm::Live(LiveProgress::Waiting(code, rest)), _) => {
                    link.count_refusals(code, 1);
                    rest
                }
                (_, Ok(taken)) if keeps_order && !self.withheld.is_empty() => {
                    LiveConfirm::ready(Ok(taken))
                }
                (_, result) => return Some((ticket, result)),
            };
            self.withheld.push_back((ticket, withheld, memory));
        }
        let Poll::Ready(result) = self.withheld.front_mut()?.1.poll_unpin(context) else {
            return None;
        };
        self.catching_up_until = Some(Instant::now() + CATCH_UP);
        Some((self.withheld.pop_front()?.0, result))
    }

    pub(super) fn take_refused(&mut self) -> Option<u16> {
        self.refused.pop()
    }

    pub(super) fn shrink(&mut self) {
        if self.pending.is_empty() {
            self.pending.shrink_to_fit();
        }
        if self.withheld.is_empty() {
            self.withheld.shrink_to_fit();
        }
    }

    fn reply(
        &mut self,
        ticket: Ticket,
        result: Result<bool, Refusal>,
        link: &Link,
        out: &mut Output,
    ) -> Result<(), Fault> {
        if let Err(refusal) = &result {
            link.count_refusals(refusal.code, 1);
        }
        let packet = match ticket {
            Ticket::Repeat(id) => Packet::PubRec(Ack::new(id, ReasonCode::Success)),
            Ticket::Release(id) => Packet::PubComp(match result? {
                true => Ack::new(id, ReasonCode::Success),
                false => Ack::new(id, ReasonCode::PacketIdentifierNotFound),
            }),
            Ticket::Publish {
                qos,
                packet_id,
                read_at,
            } => {
                if result.is_ok() {
                    link.count_published(1, read_at);
                }
                if qos == Qos::AtMostOnce {
                    return unless_temporary(result);
                }
                let ack = acknowledgement(packet_id, result, out.dialect.version)?;
                if qos == Qos::AtLeastOnce {
                    self.unacknowledged -= 1;
                    Packet::PubAck(ack)
                } else {
                    if ack.reason.is_failure() {
                        self.release(packet_id);
                        self.refused.push(packet_id);
                    }
                    Packet::PubRec(ack)
                }
            }
        };
        out.reply(packet);
        Ok(())
    }
}

impl Confirm {
    /// Also ready if the message has begun to wait for a queue.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, Refusal>> {
        match self {
            Self::Known(result) => Poll::Ready(result.clone()),
            Self::Live(LiveProgress::Final(confirm)) => confirm.poll_unpin(context),
            Self::Live(LiveProgress::Routing(routing)) => {
                *self = Self::Live(ready!(routing.poll_unpin(context)));
                self.poll(context)
            }
            Self::Live(LiveProgress::Waiting(..)) => Poll::Ready(Ok(true)),
            Self::Stored(confirm) => confirm.poll_unpin(context).map_ok(|_| true),
            Self::Released(confirm) => confirm.poll_unpin(context),
        }
    }
}

/// A message with QoS 0 may be dropped when something is full. Any other refusal would hit the
/// next message too, and closing is the only way to tell the client.
fn unless_temporary(result: Result<bool, Refusal>) -> Result<(), Fault> {
    match result {
        Err(it) if !it.code.is_retryable() && it.applied == Applied::No => Err(it.into()),
        _ => Ok(()),
    }
}

/// Older versions cannot refuse a message, so their connection ends instead.
fn acknowledgement(
    packet_id: u16,
    result: Result<bool, Refusal>,
    version: Version,
) -> Result<Ack, Fault> {
    match result {
        Ok(true) => Ok(Ack::new(packet_id, ReasonCode::Success)),
        Ok(false) => Ok(Ack::new(packet_id, ReasonCode::NoMatchingSubscribers)),
        Err(refusal) => match lasting_reason(&refusal).filter(|_| version == Version::V5) {
            Some(reason) => {
                let mut ack = Ack::new(packet_id, reason);
                ack.diagnostics.reason_string = Some(refusal.message);
                Ok(ack)
            }
            None => Err(refusal.into()),
        },
    }
}
