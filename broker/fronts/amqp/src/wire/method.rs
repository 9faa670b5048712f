//! The methods that clients send.

use bytes::Bytes;

use super::fields::{Fields, Malformed};
use super::table::Table;

/// The numbers of a method's class, and of the method in it. Both are 0 if there is no method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MethodId(pub(crate) u16, pub(crate) u16);

#[derive(Debug)]
pub(crate) enum Method {
    StartOk {
        properties: Table,
        mechanism: String,
        response: Bytes,
    },
    TuneOk(Tuning),
    Open {
        virtual_host: String,
    },
    Close,
    CloseOk,
    UpdateSecret {
        secret: Bytes,
    },
    OpenChannel,
    Flow {
        is_active: bool,
    },
    CloseChannel,
    CloseChannelOk,
    RequestAccess,
    DeclareExchange(DeclareExchange),
    DeleteExchange(DeleteExchange),
    BindExchange(Bind),
    UnbindExchange(Bind),
    DeclareQueue(DeclareQueue),
    BindQueue(Bind),
    UnbindQueue(Bind),
    Purge {
        queue: String,
        no_wait: bool,
    },
    DeleteQueue(DeleteQueue),
    Qos(Qos),
    Consume(Consume),
    Cancel {
        tag: String,
        no_wait: bool,
    },
    CancelOk,
    Publish(Publish),
    Get(Get),
    /// `basic.ack`, `basic.nack` or `basic.reject`.
    Settle {
        tag: u64,
        multiple: bool,
        verdict: Verdict,
    },
    Recover {
        requeue: bool,
        no_wait: bool,
    },
    SelectConfirms {
        no_wait: bool,
    },
    SelectTransactions,
    Commit,
    Rollback,
}

/// What a consumer says about a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Ack,
    Requeue,
    Discard,
}

/// The limits of a connection. 0 stands for no limit, and for no heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tuning {
    pub(crate) channel_max: u16,
    pub(crate) frame_bytes_max: u32,
    pub(crate) heartbeat_seconds: u16,
}

#[derive(Debug)]
pub(crate) struct DeclareExchange {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) passive: bool,
    pub(crate) durable: bool,
    pub(crate) auto_delete: bool,
    pub(crate) internal: bool,
    pub(crate) no_wait: bool,
    pub(crate) arguments: Table,
}

#[derive(Debug)]
pub(crate) struct DeleteExchange {
    pub(crate) name: String,
    pub(crate) if_unused: bool,
    pub(crate) no_wait: bool,
}

#[derive(Debug)]
pub(crate) struct DeclareQueue {
    pub(crate) name: String,
    pub(crate) passive: bool,
    pub(crate) durable: bool,
    pub(crate) exclusive: bool,
    pub(crate) auto_delete: bool,
    pub(crate) no_wait: bool,
    pub(crate) arguments: Table,
}

#[derive(Debug)]
pub(crate) struct DeleteQueue {
    pub(crate) name: String,
    pub(crate) if_unused: bool,
    pub(crate) if_empty: bool,
    pub(crate) no_wait: bool,
}

/// A binding to make or to remove.
#[derive(Debug)]
pub(crate) struct Bind {
    /// Name of a queue or exchange.
    pub(crate) destination: String,
    /// Name of an exchange.
    pub(crate) source: String,
    pub(crate) routing_key: String,
    pub(crate) no_wait: bool,
    pub(crate) arguments: Table,
}

/// The prefetch limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Qos {
    pub(crate) bytes: u32,
    pub(crate) messages: u16,
    pub(crate) is_global: bool,
}

#[derive(Debug)]
pub(crate) struct Get {
    pub(crate) queue: String,
    pub(crate) no_ack: bool,
}

#[derive(Debug)]
pub(crate) struct Consume {
    pub(crate) queue: String,
    pub(crate) tag: String,
    pub(crate) no_ack: bool,
    pub(crate) exclusive: bool,
    pub(crate) no_wait: bool,
    pub(crate) arguments: Table,
}

#[derive(Debug)]
pub(crate) struct Publish {
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    pub(crate) mandatory: bool,
    pub(crate) immediate: bool,
}

impl MethodId {
    pub(crate) const PUBLISH: Self = Self(60, 40);
    const UNBIND_QUEUE: Self = Self(50, 50);
}

impl Method {
    /// Decodes the payload of a method frame.
    pub(crate) fn decode(payload: Bytes) -> Result<(MethodId, Self), Malformed> {
        let fields = &mut Fields(payload);
        let id = MethodId(fields.u16()?, fields.u16()?);
        let method = match id {
            MethodId(10, _) => Self::of_connection(id, fields)?,
            MethodId(40 | 50, _) => Self::of_topology(id, fields)?,
            MethodId(60, _) => Self::of_basic(id, fields)?,
            _ => Self::of_channel(id, fields)?,
        };
        fields.end()?;
        Ok((id, method))
    }

    fn of_connection(id: MethodId, fields: &mut Fields) -> Result<Self, Malformed> {
        Ok(match id.1 {
            11 => {
                let (properties, mechanism) = (Table::decode(fields)?, fields.text()?);
                let (response, _locale) = (fields.long()?, fields.short()?);
                Self::StartOk {
                    properties,
                    mechanism,
                    response,
                }
            }
            31 => Self::TuneOk(Tuning {
                channel_max: fields.u16()?,
                frame_bytes_max: fields.u32()?,
                heartbeat_seconds: fields.u16()?,
            }),
            40 => {
                let (virtual_host, _reserved, _) = (fields.text()?, fields.short()?, fields.u8()?);
                Self::Open { virtual_host }
            }
            50 => skip_reason(fields).map(|()| Self::Close)?,
            51 => Self::CloseOk,
            70 => {
                let (secret, _reason) = (fields.long()?, fields.short()?);
                Self::UpdateSecret { secret }
            }
            _ => return Err(Malformed::Method(id.0, id.1)),
        })
    }

    fn of_channel(id: MethodId, fields: &mut Fields) -> Result<Self, Malformed> {
        Ok(match id {
            MethodId(20, 10) => fields.short().map(|_| Self::OpenChannel)?,
            MethodId(20, 20) => fields.flags().map(|[is_active]| Self::Flow { is_active })?,
            MethodId(20, 40) => skip_reason(fields).map(|()| Self::CloseChannel)?,
            MethodId(20, 41) => Self::CloseChannelOk,
            MethodId(30, 10) => {
                let (_realm, _flags) = (fields.short()?, fields.u8()?);
                Self::RequestAccess
            }
            MethodId(85, 10) => {
                let [no_wait] = fields.flags()?;
                Self::SelectConfirms { no_wait }
            }
            MethodId(90, 10) => Self::SelectTransactions,
            MethodId(90, 20) => Self::Commit,
            MethodId(90, 30) => Self::Rollback,
            _ => return Err(Malformed::Method(id.0, id.1)),
        })
    }

    fn of_topology(id: MethodId, fields: &mut Fields) -> Result<Self, Malformed> {
        let (_reserved, name) = (fields.u16()?, fields.text()?);
        Ok(match id {
            MethodId(40, 10) => {
                let kind = fields.text()?;
                let [passive, durable, auto_delete, internal, no_wait] = fields.flags()?;
                Self::DeclareExchange(DeclareExchange {
                    name,
                    kind,
                    passive,
                    durable,
                    auto_delete,
                    internal,
                    no_wait,
                    arguments: Table::decode(fields)?,
                })
            }
            MethodId(40, 20) => {
                let [if_unused, no_wait] = fields.flags()?;
                Self::DeleteExchange(DeleteExchange {
                    name,
                    if_unused,
                    no_wait,
                })
            }
            MethodId(40, 30) => Self::BindExchange(bind(id, name, fields)?),
            MethodId(40, 40) => Self::UnbindExchange(bind(id, name, fields)?),
            MethodId(50, 10) => {
                let [passive, durable, exclusive, auto_delete, no_wait] = fields.flags()?;
                Self::DeclareQueue(DeclareQueue {
                    name,
                    passive,
                    durable,
                    exclusive,
                    auto_delete,
                    no_wait,
                    arguments: Table::decode(fields)?,
                })
            }
            MethodId(50, 20) => Self::BindQueue(bind(id, name, fields)?),
            MethodId::UNBIND_QUEUE => Self::UnbindQueue(bind(id, name, fields)?),
            MethodId(50, 30) => {
                let (queue, [no_wait]) = (name, fields.flags()?);
                Self::Purge { queue, no_wait }
            }
            MethodId(50, 40) => {
                let [if_unused, if_empty, no_wait] = fields.flags()?;
                Self::DeleteQueue(DeleteQueue {
                    name,
                    if_unused,
                    if_empty,
                    no_wait,
                })
            }
            _ => return Err(Malformed::Method(id.0, id.1)),
        })
    }

    fn of_basic(id: MethodId, fields: &mut Fields) -> Result<Self, Malformed> {
        Ok(match id.1 {
            10 => Self::Qos(Qos {
                bytes: fields.u32()?,
                messages: fields.u16()?,
                is_global: fields.flags::<1>()?[0],
            }),
            20 => {
                let (_reserved, queue, tag) = (fields.u16()?, fields.text()?, fields.text()?);
                let [_no_local, no_ack, exclusive, no_wait] = fields.flags()?;
                Self::Consume(Consume {
                    queue,
                    tag,
                    no_ack,
                    exclusive,
                    no_wait,
                    arguments: Table::decode(fields)?,
                })
            }
            30 => {
                let (tag, [no_wait]) = (fields.text()?, fields.flags()?);
                Self::Cancel { tag, no_wait }
            }
            31 => fields.short().map(|_| Self::CancelOk)?,
            40 => {
                let (_reserved, exchange) = (fields.u16()?, fields.text()?);
                let (routing_key, [mandatory, immediate]) = (fields.text()?, fields.flags()?);
                Self::Publish(Publish {
                    exchange,
                    routing_key,
                    mandatory,
                    immediate,
                })
            }
            70 => {
                let (_reserved, queue, [no_ack]) = (fields.u16()?, fields.text()?, fields.flags()?);
                Self::Get(Get { queue, no_ack })
            }
            80 | 90 | 120 => {
                let (tag, [first, second]) = (fields.u64()?, fields.flags()?);
                let (multiple, verdict) = match (id.1, first, second) {
                    (80, multiple, _) => (multiple, Verdict::Ack),
                    (90, true, _) => (false, Verdict::Requeue),
                    (90, false, _) => (false, Verdict::Discard),
                    (_, multiple, true) => (multiple, Verdict::Requeue),
                    (_, multiple, false) => (multiple, Verdict::Discard),
                };
                Self::Settle {
                    tag,
                    multiple,
                    verdict,
                }
            }
            100 | 110 => Self::Recover {
                requeue: fields.flags::<1>()?[0],
                no_wait: id.1 == 100,
            },
            _ => return Err(Malformed::Method(id.0, id.1)),
        })
    }
}

fn bind(id: MethodId, destination: String, fields: &mut Fields) -> Result<Bind, Malformed> {
    Ok(Bind {
        destination,
        source: fields.text()?,
        routing_key: fields.text()?,
        no_wait: id != MethodId::UNBIND_QUEUE && fields.flags::<1>()?[0],
        arguments: Table::decode(fields)?,
    })
}

/// Skips the code, the text and the failed method in a client's close.
fn skip_reason(fields: &mut Fields) -> Result<(), Malformed> {
    fields.u16()?;
    fields.short()?;
    fields.u32().map(drop)
}
