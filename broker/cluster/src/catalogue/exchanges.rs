//! Declares, looks up and deletes exchanges: topics that keep no messages, and route each one when
//! it is published.

mod bindings;
mod bound_queues;
mod jms_topics;

use bytes::Bytes;
use millrace_engine::catalogue::{ExchangeCommand, Origin};
use millrace_node::CatalogueView;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, EXCHANGES_LEVEL, ErrorCode, MESSAGE_BYTES_MAX, Refusal};
use prost::Message as _;

use crate::auth::authorize::VERBS;
use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::base::topology::exchanges::builtin_exchange;
use crate::catalogue::CatalogueLayer;

pub use bindings::{ExchangeBind, ExchangeBindings};
pub use jms_topics::JmsTopicResource;

/// A topic as it is declared, for a client that takes it for an exchange.
#[derive(Clone, Debug, PartialEq)]
pub struct ExchangeDeclaration {
    /// Address of the topic.
    pub address: Address,
    /// `None` for a stored topic.
    pub exchange: Option<v1::Exchange>,
    /// The origin of the declaration.
    pub owner: ExchangeOwner,
}

/// The origin of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeOwner {
    /// A client, and no resource or file has adopted the exchange.
    Client,
    /// A Kubernetes resource or a topology file.
    Resource,
    /// One of the exchanges `amq.*`, which every namespace has.
    Builtin,
}

/// The condition for deleting an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeDeletion {
    /// The bindings of the exchange are deleted with it.
    Always,
    /// An exchange with bindings stays.
    IfUnused,
}

impl CatalogueLayer {
    /// The declaration of an exchange or stored topic, for a caller with any right to it.
    ///
    /// # Errors
    /// `NO_SUCH_TOPIC`; a retryable refusal if the catalogue cannot be read now.
    #[crate::boxed]
    pub async fn exchange(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<ExchangeDeclaration, Refusal> {
        self.admit_lookup(caller, address).await?;
        self.find_exchange(caller, address).await
    }

    /// Creates an exchange unless its address is in use. Returns what is declared there now, which
    /// the caller has to compare with what it wants.
    ///
    /// # Errors
    /// As `declare`, without `DECLARED_DIFFERENTLY`.
    #[crate::boxed]
    pub async fn declare_exchange(
        &self,
        caller: &Caller,
        address: &Address,
        exchange: v1::Exchange,
    ) -> Result<ExchangeDeclaration, Refusal> {
        self.admit_known(caller).await?;
        // A new cluster has no built-in exchanges until it knows its feature level.
        self.has_level(EXCHANGES_LEVEL).await;
        let current = || self.broker().current_catalogue();
        let view = self.awaiting_catalogue(caller, current).await?;
        if view.require(address).is_ok_and(|object| !object.orphaned) {
            self.admit_declaring(caller, &VERBS, address).await?;
            return declaration(&view, address);
        }
        let spec = v1::TopicSpec {
            exchange: Some(exchange),
            max_message_bytes: MESSAGE_BYTES_MAX.into(),
            deletion_policy: v1::DeletionPolicy::Delete.into(),
            ..v1::TopicSpec::default()
        };
        match self.declare(caller, vec![object(address, spec)]).await {
            Err(refusal) if refusal.code != ErrorCode::DeclaredDifferently => Err(refusal),
            _ => self.find_exchange(caller, address).await,
        }
    }

    /// Deletes an exchange that a client has declared, if it exists.
    ///
    /// # Errors
    /// `IN_USE`; `NOT_ALLOWED` if it is built in or belongs to a resource; `WRONG_KIND` for a
    /// stored topic; a retryable refusal as for `declare`.
    #[crate::boxed]
    pub async fn delete_exchange(
        &self,
        caller: &Caller,
        address: &Address,
        deletion: ExchangeDeletion,
    ) -> Result<(), Refusal> {
        let caller = &caller.doing("delete");
        self.admit_owner(caller, address).await?;
        self.quota(address.namespace())?;
        let command = ExchangeCommand::Delete {
            exchange: address.clone(),
            if_unused: deletion == ExchangeDeletion::IfUnused,
        };
        let delete = || self.broker().change_exchanges(command.clone());
        self.awaiting_catalogue(caller, delete).await
    }

    /// As `exchange`, without a check of rights.
    pub(crate) async fn find_exchange(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Result<ExchangeDeclaration, Refusal> {
        if address.is_queue() {
            return Err(invalid("address", format!("{address} is no topic")));
        }
        let find = || self.broker().find(address);
        self.awaiting_catalogue(caller, find).await?;
        let view = self.broker().catalogue().borrow().clone();
        declaration(&view, address)
    }
}

fn declaration(view: &CatalogueView, address: &Address) -> Result<ExchangeDeclaration, Refusal> {
    let known = view.require(address)?;
    let (wire, owner) = match known.origin {
        _ if known.wire.is_empty() => (builtin_wire(address), ExchangeOwner::Builtin),
        Origin::Client => (known.wire.clone(), ExchangeOwner::Client),
        Origin::Resource | Origin::Adopted { .. } => (known.wire.clone(), ExchangeOwner::Resource),
    };
    match v1::TopologyObject::decode(wire).map(|object| object.spec) {
        Ok(Some(Spec::Topic(spec))) => Ok(ExchangeDeclaration {
            address: address.clone(),
            exchange: spec.exchange,
            owner,
        }),
        _ => Err(invalid("address", format!("{address} is no topic"))),
    }
}

/// The encoded declaration that a built-in exchange would have; empty for other addresses.
pub(crate) fn builtin_wire(address: &Address) -> Bytes {
    let object = builtin_exchange(address).map(|spec| object(address, spec));
    object.map_or_else(Bytes::new, |object| object.encode_to_vec().into())
}

fn object(address: &Address, spec: v1::TopicSpec) -> v1::TopologyObject {
    v1::TopologyObject {
        address: address.to_string(),
        spec: Some(Spec::Topic(spec)),
        ..v1::TopologyObject::default()
    }
}
