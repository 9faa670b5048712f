//! The methods that the broker sends.

use bytes::{BufMut as _, BytesMut};

use super::fields::{put_long, put_text};
use super::frame::{FrameKind, put_frame};
use super::method::{MethodId, Tuning};
use super::table::Table;
use crate::fault::Fault;

const NO_ROUTE: u16 = 312;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Reply<'a> {
    Start {
        properties: &'a Table,
        mechanisms: &'a str,
    },
    Tune(Tuning),
    OpenOk,
    Close(&'a Fault),
    CloseOk,
    Blocked(&'a str),
    Unblocked,
    UpdateSecretOk,
    OpenChannelOk,
    FlowOk,
    CloseChannel(&'a Fault),
    CloseChannelOk,
    RequestAccessOk,
    DeclareExchangeOk,
    DeleteExchangeOk,
    BindExchangeOk,
    UnbindExchangeOk,
    DeclareQueueOk {
        name: &'a str,
        messages: u64,
        consumers: u64,
    },
    BindQueueOk,
    UnbindQueueOk,
    PurgeOk(u64),
    DeleteQueueOk(u64),
    QosOk,
    ConsumeOk(&'a str),
    Cancel(&'a str),
    CancelOk(&'a str),
    Return {
        exchange: &'a str,
        routing_key: &'a str,
    },
    Deliver(&'a str, Envelope<'a>),
    /// A delivery, and the number of messages that are still ready.
    GetOk(Envelope<'a>, u64),
    GetEmpty,
    Ack {
        tag: u64,
        multiple: bool,
    },
    Nack(u64),
    RecoverOk,
    SelectConfirmsOk,
    SelectTransactionsOk,
    CommitOk,
    RollbackOk,
}

/// What a delivery says beside its content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Envelope<'a> {
    pub(crate) tag: u64,
    pub(crate) redelivered: bool,
    pub(crate) exchange: &'a str,
    pub(crate) routing_key: &'a str,
}

impl Reply<'_> {
    /// Writes the method as a frame.
    pub(crate) fn encode(self, out: &mut BytesMut, channel: u16) {
        put_frame(out, FrameKind::Method, channel, |out| {
            put_id(out, self.id());
            self.put_fields(out);
        });
    }

    const fn id(self) -> MethodId {
        match self {
            Self::Start { .. } => MethodId(10, 10),
            Self::Tune(_) => MethodId(10, 30),
            Self::OpenOk => MethodId(10, 41),
            Self::Close(_) => MethodId(10, 50),
            Self::CloseOk => MethodId(10, 51),
            Self::Blocked(_) => MethodId(10, 60),
            Self::Unblocked => MethodId(10, 61),
            Self::UpdateSecretOk => MethodId(10, 71),
            Self::OpenChannelOk => MethodId(20, 11),
            Self::FlowOk => MethodId(20, 21),
            Self::CloseChannel(_) => MethodId(20, 40),
            Self::CloseChannelOk => MethodId(20, 41),
            Self::RequestAccessOk => MethodId(30, 11),
            Self::DeclareExchangeOk => MethodId(40, 11),
            Self::DeleteExchangeOk => MethodId(40, 21),
            Self::BindExchangeOk => MethodId(40, 31),
            Self::UnbindExchangeOk => MethodId(40, 51),
            Self::DeclareQueueOk { .. } => MethodId(50, 11),
            Self::BindQueueOk => MethodId(50, 21),
            Self::PurgeOk(_) => MethodId(50, 31),
            Self::DeleteQueueOk(_) => MethodId(50, 41),
            Self::UnbindQueueOk => MethodId(50, 51),
            Self::QosOk => MethodId(60, 11),
            Self::ConsumeOk(_) => MethodId(60, 21),
            Self::Cancel(_) => MethodId(60, 30),
            Self::CancelOk(_) => MethodId(60, 31),
            Self::Return { .. } => MethodId(60, 50),
            Self::Deliver(..) => MethodId(60, 60),
            Self::GetOk(..) => MethodId(60, 71),
            Self::GetEmpty => MethodId(60, 72),
            Self::Ack { .. } => MethodId(60, 80),
            Self::RecoverOk => MethodId(60, 111),
            Self::Nack(_) => MethodId(60, 120),
            Self::SelectConfirmsOk => MethodId(85, 11),
            Self::SelectTransactionsOk => MethodId(90, 11),
            Self::CommitOk => MethodId(90, 21),
            Self::RollbackOk => MethodId(90, 31),
        }
    }

    fn put_fields(self, out: &mut BytesMut) {
        match self {
            Self::Start {
                properties,
                mechanisms,
            } => {
                out.put_slice(&[0, 9]);
                properties.encode(out);
                put_long(out, |out| out.put_slice(mechanisms.as_bytes()));
                put_long(out, |out| out.put_slice(b"en_US"));
            }
            Self::Tune(tuning) => {
                out.put_u16(tuning.channel_max);
                out.put_u32(tuning.frame_bytes_max);
                out.put_u16(tuning.heartbeat_seconds);
            }
            Self::OpenOk | Self::GetEmpty => put_text(out, ""),
            Self::Close(fault) | Self::CloseChannel(fault) => {
                out.put_u16(fault.code as u16);
                put_text(out, &fault.to_string());
                put_id(out, fault.method);
            }
            Self::Blocked(text) | Self::ConsumeOk(text) | Self::CancelOk(text) => {
                put_text(out, text);
            }
            Self::OpenChannelOk => put_long(out, |_| {}),
            Self::FlowOk => out.put_u8(1),
            Self::RequestAccessOk => out.put_u16(1),
            Self::DeclareQueueOk {
                name,
                messages,
                consumers,
            } => {
                put_text(out, name);
                put_count(out, messages);
                put_count(out, consumers);
            }
            Self::PurgeOk(messages) | Self::DeleteQueueOk(messages) => put_count(out, messages),
            Self::Cancel(consumer) => {
                put_text(out, consumer);
                out.put_u8(1);
            }
            Self::Return {
                exchange,
                routing_key,
            } => {
                out.put_u16(NO_ROUTE);
                for text in ["NO_ROUTE", exchange, routing_key] {
                    put_text(out, text);
                }
            }
            Self::Deliver(consumer, envelope) => {
                put_text(out, consumer);
                envelope.encode(out);
            }
            Self::GetOk(envelope, messages) => {
                envelope.encode(out);
                put_count(out, messages);
            }
            Self::Ack { tag, multiple } => put_tag(out, tag, multiple.into()),
            Self::Nack(tag) => put_tag(out, tag, 0),
            // The other methods have no fields.
            _ => {}
        }
    }
}

impl Envelope<'_> {
    fn encode(self, out: &mut BytesMut) {
        put_tag(out, self.tag, self.redelivered.into());
        put_text(out, self.exchange);
        put_text(out, self.routing_key);
    }
}

fn put_id(out: &mut BytesMut, id: MethodId) {
    out.put_u16(id.0);
    out.put_u16(id.1);
}

fn put_tag(out: &mut BytesMut, tag: u64, flags: u8) {
    out.put_u64(tag);
    out.put_u8(flags);
}

/// Writes a count. Java's client reads it with a sign, so it stops at the highest such number.
fn put_count(out: &mut BytesMut, count: u64) {
    out.put_i32(i32::try_from(count).unwrap_or(i32::MAX));
}
