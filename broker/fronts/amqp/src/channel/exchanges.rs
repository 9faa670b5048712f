//! The methods that declare, delete and bind exchanges.

use bytes::Bytes;
use millrace_cluster::{ExchangeBind, ExchangeDeclaration, ExchangeDeletion, ExchangeOwner};
use millrace_proto::TRANSIENT_EXCHANGE;
use millrace_proto::v1;
use millrace_proto::v1::exchange::Type;
use millrace_types::Address;
use millrace_types::rabbitmq::EXCHANGE_SUFFIX;

use super::Channel;
use super::queues::{not_removed, reserved};
use crate::arguments::{inequivalent, not_served, quoted, text_argument};
use crate::client::{Client, is_missing};
use crate::fault::{Code, Fault};
use crate::message::native_table;
use crate::names::{self, RESERVED_PREFIX};
use crate::wire::{Bind, DeclareExchange, DeleteExchange, Reply};

const TYPES: [(&str, Type); 5] = [
    ("direct", Type::Direct),
    ("fanout", Type::Fanout),
    ("topic", Type::Topic),
    ("headers", Type::Headers),
    ("x-consistent-hash", Type::ConsistentHash),
];
/// The type of an exchange that delays messages, and routes like its `x-delayed-type`.
const DELAYED: &str = "x-delayed-message";
const ALTERNATE: &str = "alternate-exchange";

impl Channel {
    pub(super) async fn declare_exchange(&mut self, declare: DeclareExchange) -> Result<(), Fault> {
        self.client.declare_exchange(&declare).await?;
        self.reply_unless(declare.no_wait, Reply::DeclareExchangeOk);
        Ok(())
    }

    pub(super) async fn delete_exchange(&mut self, delete: DeleteExchange) -> Result<(), Fault> {
        self.client.delete_exchange(&delete).await?;
        self.reply_unless(delete.no_wait, Reply::DeleteExchangeOk);
        Ok(())
    }

    pub(super) async fn bind_exchange(&mut self, bind: Bind) -> Result<(), Fault> {
        let destination = self.client.exchange(&bind.destination)?;
        self.client.bind(&bind, destination).await?;
        self.reply_unless(bind.no_wait, Reply::BindExchangeOk);
        Ok(())
    }

    pub(super) async fn unbind_exchange(&mut self, bind: Bind) -> Result<(), Fault> {
        let destination = self.client.exchange(&bind.destination)?;
        self.client.unbind(&bind, destination).await?;
        self.reply_unless(bind.no_wait, Reply::UnbindExchangeOk);
        Ok(())
    }

    pub(super) async fn bind_queue(&mut self, mut bind: Bind) -> Result<(), Fault> {
        let destination = self.bound_queue(&mut bind).await?;
        self.client.bind(&bind, destination).await?;
        self.reply_unless(bind.no_wait, Reply::BindQueueOk);
        Ok(())
    }

    pub(super) async fn unbind_queue(&mut self, mut bind: Bind) -> Result<(), Fault> {
        let destination = self.bound_queue(&mut bind).await?;
        self.client.unbind(&bind, destination).await?;
        self.reply(Reply::UnbindQueueOk);
        Ok(())
    }

    /// Without a queue and a routing key, both are the name of the queue that was declared last.
    async fn bound_queue(&mut self, bind: &mut Bind) -> Result<Address, Fault> {
        let name = self.queue_name(&bind.destination)?;
        if bind.destination.is_empty() && bind.routing_key.is_empty() {
            bind.routing_key.clone_from(&name);
        }
        let stream = self.client.find_stream(&name).await?;
        stream.map_or_else(|| self.client.queue(&name), Ok)
    }
}

impl Client {
    pub(crate) async fn declare_exchange(&self, declare: &DeclareExchange) -> Result<(), Fault> {
        let caller = self.caller();
        let name = declare.name.replace(['\r', '\n'], "");
        let address = self.exchange(&name)?;
        if declare.passive {
            let found = self.cluster.exchange(&caller, &address).await;
            found.map_err(|refusal| self.refused(&address, &refusal))?;
        } else {
            let described = self.describe(&address);
            if name.ends_with(EXCHANGE_SUFFIX) {
                let why = format!("the ending {EXCHANGE_SUFFIX} is reserved");
                return Err(Fault::precondition(format!(
                    "{described} is not created: {why}"
                )));
            }
            let asked = exchange(self, declare, &described)?;
            let existing = if name.starts_with(RESERVED_PREFIX) {
                match self.cluster.exchange(&caller, &address).await {
                    Err(refusal) if is_missing(&refusal) => {
                        return Err(reserved("exchange", &name));
                    }
                    found => found,
                }
            } else {
                let declared = self
                    .cluster
                    .declare_exchange(&caller, &address, asked.clone());
                declared.await
            };
            let existing = existing.map_err(|refusal| self.refused(&address, &refusal))?;
            compare(&asked, existing, &described)?;
        }
        Ok(())
    }

    pub(crate) async fn delete_exchange(&self, delete: &DeleteExchange) -> Result<(), Fault> {
        let caller = self.caller();
        let address = self.exchange(&delete.name)?;
        if delete.name.starts_with(RESERVED_PREFIX) {
            let text = format!("deletion of system {} not allowed", self.describe(&address));
            return Err(Fault::new(Code::AccessRefused, text));
        }
        let deletion = match delete.if_unused {
            true => ExchangeDeletion::IfUnused,
            false => ExchangeDeletion::Always,
        };
        let deleted = self.cluster.delete_exchange(&caller, &address, deletion);
        deleted
            .await
            .map_err(|it| not_removed(self, "", &address, &it))?;
        Ok(())
    }

    pub(crate) async fn bind(&self, bind: &Bind, destination: Address) -> Result<(), Fault> {
        let binding = binding(self, bind, destination)?;
        let (caller, source) = (self.caller(), binding.source.clone());
        let bound = self.cluster.bind_exchange(&caller, binding).await;
        bound.map_err(|refusal| self.refused(&source, &refusal))
    }

    pub(crate) async fn unbind(&self, bind: &Bind, destination: Address) -> Result<(), Fault> {
        let binding = binding(self, bind, destination)?;
        let (caller, source) = (self.caller(), binding.source.clone());
        match self.cluster.unbind_exchange(&caller, binding).await {
            Err(refusal) if !is_missing(&refusal) => {
                Err(not_removed(self, "binding of ", &source, &refusal))
            }
            _ => Ok(()),
        }
    }
}

fn binding(client: &Client, bind: &Bind, destination: Address) -> Result<ExchangeBind, Fault> {
    let text = "a binding has at most 64 arguments, with names of 1 to 128 bytes in UTF-8";
    Ok(ExchangeBind {
        source: client.exchange(&bind.source)?,
        destination,
        key: bind.routing_key.clone(),
        arguments: native_table(&bind.arguments).ok_or_else(|| Fault::precondition(text))?,
    })
}

fn exchange(
    client: &Client,
    declare: &DeclareExchange,
    described: &str,
) -> Result<v1::Exchange, Fault> {
    let (arguments, delayed) = (&declare.arguments, declare.kind == DELAYED);
    let kind = match delayed {
        true => text_argument(arguments, "x-delayed-type", described)?.ok_or_else(|| {
            Fault::precondition(
                "Invalid argument, 'x-delayed-type' must be an existing exchange type",
            )
        })?,
        false => &declare.kind,
    };
    let Some((_, kind)) = TYPES.into_iter().find(|(name, _)| *name == kind) else {
        return Err(Fault::precondition(format!(
            "unknown exchange type '{kind}'"
        )));
    };
    let mut unserved = ["hash-header", "hash-property"].into_iter();
    if let Some(name) = unserved.find(|name| arguments.get(name).is_some()) {
        return Err(not_served(name, described));
    }
    let alternate = match text_argument(arguments, ALTERNATE, described)? {
        Some("") => return Err(not_served("alternate-exchange=''", described)),
        Some(name) => client.exchange(name)?.to_string(),
        None => String::new(),
    };
    Ok(v1::Exchange {
        r#type: kind.into(),
        alternate,
        internal: declare.internal,
        auto_delete: declare.auto_delete,
        delayed,
        client_data: Bytes::from_static(if declare.durable {
            &[]
        } else {
            TRANSIENT_EXCHANGE
        }),
        subjects: Vec::new(),
    })
}

/// A stored topic counts as an exchange of type `topic`. What YAML declares may have more settings
/// than the client names, as with a policy.
fn compare(
    asked: &v1::Exchange,
    existing: ExchangeDeclaration,
    described: &str,
) -> Result<(), Fault> {
    let mut current = existing.exchange.unwrap_or_default();
    if matches!(existing.owner, ExchangeOwner::Resource) {
        current.client_data = asked.client_data.clone();
        if asked.alternate.is_empty() {
            current.alternate.clear();
        }
    }
    let facts = |it: &v1::Exchange| {
        let routing = TYPES.iter().find(|(_, kind)| *kind == it.r#type());
        let routing = routing.map_or("", |(name, _)| name);
        let alternate = Some(&it.alternate).filter(|it| !it.is_empty());
        [
            ("type", quoted(if it.delayed { DELAYED } else { routing })),
            ("durable", quoted(it.client_data != TRANSIENT_EXCHANGE)),
            ("auto_delete", quoted(it.auto_delete)),
            ("internal", quoted(it.internal)),
            (
                ALTERNATE,
                alternate.map_or("none".to_owned(), |it| quoted(names::of_text(it))),
            ),
            ("x-delayed-type", quoted(routing)),
        ]
    };
    for ((name, received), (_, current)) in facts(asked).into_iter().zip(facts(&current)) {
        if received != current {
            return Err(inequivalent(name, described, [&received, &current]));
        }
    }
    Ok(())
}
