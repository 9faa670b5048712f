//! Replies to PUBLISH and PUBREL in the order of these packets, each once its work is confirmed.

use std::collections::{HashSet, VecDeque};
use std::task::{Context, Poll};

use futures::FutureExt as _;
use millrace_cluster::{ClientConfirm, LiveConfirm};
use millrace_front::{Link, Reservation};
use millrace_types::{Applied, Qos, Refusal};
use tokio::time::Instant;

use super::output::Output;
use crate::fault::{Fault, lasting_reason};
use crate::packet::{Ack, Packet, ReasonCode, Version};

/// The broker's Receive Maximum. Clients of older versions are read more slowly instead.
pub(super) const RECEIVE_MAX: u16 = 1_024;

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
    Live(LiveConfirm),
    /// Counts as true once it is committed, as a publish does whose subscribers are not known yet.
    Stored(ClientConfirm),
    Released(ClientConfirm),
}

#[derive(Default)]
pub(super) struct Replies {
    pending: VecDeque<(Ticket, Confirm, Option<Reservation>)>,
    /// Number of publishes with QoS 1 that have no PUBACK.
    unacknowledged: usize,
    /// The ids of publishes with QoS 2 that have no PUBREL.
    unreleased: HashSet<u16>,
    /// The ids of publishes with QoS 2 that were just refused.
    refused: Vec<u16>,
}

impl Replies {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.pending.len() < RECEIVE_MAX.into()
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
        while let Some((ticket, confirm, _)) = self.pending.front_mut() {
            let (ticket, Poll::Ready(result)) = (*ticket, confirm.poll(context)) else {
                break;
            };
            self.pending.pop_front();
            // `reply` counts each refusal, also one that leaves the connection open.
            let replied = self
                .reply(ticket, result, link, out)
                .map_err(Fault::uncounted);
            replied.inspect_err(|_| self.pending.clear())?;
        }
        Ok(())
    }

    pub(super) fn take_refused(&mut self) -> Option<u16> {
        self.refused.pop()
    }

    pub(super) fn shrink(&mut self) {
        if self.pending.is_empty() {
            self.pending.shrink_to_fit();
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
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, Refusal>> {
        match self {
            Self::Known(result) => Poll::Ready(result.clone()),
            Self::Live(confirm) => confirm.poll_unpin(context),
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
