//! Declares one queue for the client of a protocol that has defaults of its own.

use bytes::Bytes;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, ErrorCode, RULES_LEVEL, Refusal};
use prost::Message as _;

use crate::base::argument::invalid;
use crate::base::caller::Caller;
use crate::base::topology::defaults;
use crate::catalogue::CatalogueLayer;
use crate::catalogue::lookup::QueueDeclaration;
use crate::catalogue::owner::in_use;

/// How often a declaration is made if its predecessor of the same name is being deleted.
const ATTEMPTS_MAX: usize = 3;

/// Feature level from which a queue remembers that its client has named a default value.
const EXPLICIT_LEVEL: u32 = 6;

/// A queue as the client of a front declares it.
#[derive(Clone, Debug)]
pub struct DeclareQueue {
    /// Address of the queue.
    pub address: Address,
    /// The fields that the client has set. A queue that exists has to agree with them.
    pub asked: v1::QueueSpec,
    /// The protocol's values for other fields of a new queue. They are never compared.
    pub defaults: v1::QueueSpec,
    /// The queue belongs to the caller's connection; see `Cluster::queue_owner`.
    pub exclusive: bool,
}

/// One queue or topic of a client's declaration.
#[derive(Clone, Debug)]
pub(super) struct Layered {
    /// The fields that an existing object has to agree with.
    pub(super) asked: v1::TopologyObject,
    /// The declaration of a new object, without the broker's defaults.
    pub(super) whole: v1::TopologyObject,
}

impl Layered {
    /// A declaration without defaults of a protocol.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the client names an owner.
    pub(super) fn plain(mut asked: v1::TopologyObject) -> Result<Self, Refusal> {
        // A client may send back what it has read.
        if let Some(Spec::Queue(spec)) = &mut asked.spec {
            spec.creator.clear();
            spec.dead_letter_streams.clear();
        }
        if owner(&asked).is_some() {
            return Err(invalid("queue.owner", "is set by the broker alone"));
        }
        let whole = asked.clone();
        Ok(Self { asked, whole })
    }

    /// Compares the declaration with an encoded one.
    ///
    /// # Errors
    /// `IN_USE` if they differ in their owner; `DECLARED_DIFFERENTLY`.
    pub(super) fn compare(&self, address: &Address, existing: &Bytes) -> Result<(), Refusal> {
        let stored = v1::TopologyObject::decode(existing.clone()).map_err(defaults::unreadable)?;
        match (owner(&stored), owner(&self.whole)) {
            (has, wants) if has == wants => defaults::compare(&self.asked, existing),
            (None, _) => Err(in_use(address, "exists, and belongs to no connection")),
            (Some(_), None) => Err(in_use(address, "belongs to one connection")),
            (Some(_), Some(_)) => Err(in_use(address, "belongs to another connection")),
        }
    }
}

fn owner(object: &v1::TopologyObject) -> Option<v1::QueueOwner> {
    match &object.spec {
        Some(Spec::Queue(spec)) => spec.owner,
        _ => None,
    }
}

impl CatalogueLayer {
    /// Makes a new queue remember the default values that its client has named, so that policies
    /// can tell them from unset ones. An existing queue is not compared in that.
    pub(super) async fn note_explicit(&self, layered: &mut Layered) {
        let (Some(Spec::Queue(asked)), Some(Spec::Queue(whole))) =
            (&mut layered.asked.spec, &mut layered.whole.spec)
        else {
            return;
        };
        let overflow = std::mem::take(&mut asked.explicit_overflow);
        asked.explicit_max_deliveries = false;
        let deliveries = asked.delivery.unwrap_or_default().max_deliveries == defaults::DELIVERIES;
        let is_stored = (overflow || deliveries) && self.has_level(EXPLICIT_LEVEL).await;
        whole.explicit_overflow = overflow && is_stored;
        whole.explicit_max_deliveries = deliveries && is_stored;
    }

    /// Creates a queue, or compares the one that exists with what the client asks for. Returns the
    /// queue as it is declared afterwards.
    ///
    /// # Errors
    /// As [`Self::declare`]; `IN_USE` if the queue exists with another owner than it would get.
    #[crate::boxed]
    pub async fn declare_queue(
        &self,
        caller: &Caller,
        queue: DeclareQueue,
    ) -> Result<QueueDeclaration, Refusal> {
        let layered = self.layers(caller, &queue).await?;
        let in_memory = self.declare_in_memory(caller, &queue.address, &layered.whole);
        if let Some(declared) = in_memory.await? {
            return Ok(declared);
        }
        let mut attempts = 1;
        loop {
            let refusal = match self.declare_once(caller, &queue.address, &layered).await {
                Ok(declared) => return Ok(declared),
                Err(refusal) => refusal,
            };
            match refusal.code {
                _ if attempts == ATTEMPTS_MAX => return Err(refusal),
                ErrorCode::InUse if attempts == 1 => self.delete_if_ended(&queue.address).await?,
                ErrorCode::NoSuchQueue => {}
                _ => return Err(refusal),
            }
            attempts += 1;
        }
    }

    async fn declare_once(
        &self,
        caller: &Caller,
        address: &Address,
        layered: &Layered,
    ) -> Result<QueueDeclaration, Refusal> {
        self.declare_layered(caller, vec![layered.clone()]).await?;
        let declared =
            crate::catalogue::lookup::read(&self.broker().catalogue().borrow(), address)?;
        if declared.spec.auto_delete || declared.spec.unused_ttl.is_some() {
            // An abandoned queue is deleted by this call, and the next attempt creates a new one.
            self.use_queue(caller, address).await?;
        }
        Ok(declared)
    }

    async fn layers(&self, caller: &Caller, queue: &DeclareQueue) -> Result<Layered, Refusal> {
        let object = |spec| v1::TopologyObject {
            address: queue.address.to_string(),
            spec: Some(Spec::Queue(spec)),
            ..v1::TopologyObject::default()
        };
        let mut whole = defaults::layered(&queue.defaults, &queue.asked)?;
        whole.owner = None;
        if queue.exclusive {
            self.require_level(RULES_LEVEL, "exclusive").await?;
            let closed = || invalid("exclusive", "needs an open connection as the owner");
            let owner = self.claim(caller, &queue.address).ok_or_else(closed)?;
            whole.owner = Some(v1::QueueOwner {
                node: owner.node.get(),
                start: owner.start,
                connection: owner.number,
            });
        }
        Ok(Layered {
            asked: object(queue.asked.clone()),
            whole: object(whole),
        })
    }
}
