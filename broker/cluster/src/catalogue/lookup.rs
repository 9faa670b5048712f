//! How queues are declared, from this node's copy of the catalogue. This asks no shard, so fronts
//! can read a declaration for each request.

use std::time::Duration;

use millrace_engine::catalogue::Origin;
use millrace_node::CatalogueView;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, ErrorCode, Refusal};
use prost::Message as _;

use crate::base::caller::Caller;
use crate::catalogue::CatalogueLayer;

/// A queue as its resource, topology file or client declares it.
#[derive(Clone, Debug, PartialEq)]
pub struct QueueDeclaration {
    /// Address of the queue.
    pub address: Address,
    /// Whether a client has declared it, and no resource or file has adopted it.
    pub by_client: bool,
    /// The declaration. For a dead-letter queue without one of its own: that of its queue.
    pub spec: v1::QueueSpec,
}

/// Selects queues of one namespace.
#[derive(Clone, Debug, Default)]
pub struct QueueSearch {
    /// Namespace of all queues on the page.
    pub namespace: String,
    /// Beginning of the names.
    pub prefix: String,
    /// Name of the last queue of the previous page; empty for the first page.
    pub after: String,
    /// Upper bound for the queues on the page.
    pub queues_max: usize,
}

/// Returns true for the queues that a caller looks for.
type QueueFilter<'a> = dyn Fn(&QueueDeclaration) -> bool + Send + Sync + 'a;

impl CatalogueLayer {
    /// The declaration of the first of these queues that exists and is accepted. Orphans come
    /// last. The catalogue's leader is only asked if this node knows none.
    ///
    /// # Errors
    /// `NO_SUCH_QUEUE`; a retryable refusal if the catalogue cannot be read now.
    #[crate::boxed]
    pub async fn declaration(
        &self,
        caller: &Caller,
        addresses: &[Address],
        is_accepted: &QueueFilter<'_>,
    ) -> Result<QueueDeclaration, Refusal> {
        let look = || {
            let view = self.broker().catalogue().borrow().clone();
            let found = addresses.iter().filter_map(|it| read(&view, it).ok());
            let is_orphan = |it: &QueueDeclaration| view.lookup(&it.address).map(|it| it.orphaned);
            found.filter(&is_accepted).min_by_key(is_orphan)
        };
        let in_memory = || self.declaration_in_memory(caller, addresses.first()?);
        if let Some(found) = in_memory().filter(&is_accepted).or_else(look) {
            self.admit_lookup(caller, &found.address).await?;
            return Ok(found);
        }
        let mut unknown = None;
        for address in addresses {
            let find = || self.broker().find(address);
            match self.awaiting_catalogue(caller, find).await {
                Ok(()) => {}
                Err(refusal) if refusal.code == ErrorCode::NoSuchQueue => unknown = Some(refusal),
                Err(refusal) => return Err(refusal),
            }
        }
        let found = look().ok_or_else(|| {
            let none = || Refusal::new(ErrorCode::NoSuchQueue, "the queue is not declared");
            unknown.unwrap_or_else(none)
        })?;
        self.admit_lookup(caller, &found.address).await?;
        Ok(found)
    }

    /// The declaration of a queue that is named by something that the caller may see, such as the
    /// dead-letter queue of its own queue. No right is checked, so only the name may be shown.
    #[must_use]
    pub fn referenced(&self, address: &Address) -> Option<QueueDeclaration> {
        let view = self.broker().catalogue().borrow().clone();
        read(&view, address).ok()
    }

    /// How long a `Receive` at this queue waits for messages that does not say so itself.
    #[must_use]
    pub fn receive_wait(&self, address: &Address) -> Duration {
        let declared = self.referenced(address);
        let wait = declared.and_then(|queue| queue.spec.receive_wait);
        wait.and_then(|wait| wait.try_into().ok())
            .unwrap_or_default()
    }

    /// Declarations of the queues that the caller may browse, in order of their names. Orphans and
    /// dead-letter queues without a declaration of their own are left out.
    ///
    /// # Errors
    /// A retryable refusal if the catalogue cannot be read now.
    #[crate::boxed]
    pub async fn declarations(
        &self,
        caller: &Caller,
        search: &QueueSearch,
        is_wanted: &QueueFilter<'_>,
    ) -> Result<Vec<QueueDeclaration>, Refusal> {
        let caller = self.admit_known(caller).await?;
        let (mut search, mut visible) = (search.clone(), Vec::new());
        loop {
            let page = || std::future::ready(self.declared_page(&search, is_wanted));
            let found = self.awaiting_catalogue(&caller, page).await?;
            let is_last = found.len() < search.queues_max;
            if let Some(last) = found.last() {
                last.address.name().clone_into(&mut search.after);
            }
            for queue in found {
                if visible.len() < search.queues_max && self.may_see(&caller, &queue.address).await
                {
                    visible.push(queue);
                }
            }
            if is_last || visible.len() >= search.queues_max {
                return Ok(visible);
            }
        }
    }

    fn declared_page(
        &self,
        search: &QueueSearch,
        is_wanted: impl Fn(&QueueDeclaration) -> bool,
    ) -> Result<Vec<QueueDeclaration>, Refusal> {
        let view = self.broker().catalogue().borrow().clone();
        let first = Address::Queue {
            namespace: search.namespace.clone(),
            name: search.after.clone(),
        };
        let queues = view.topology()?.iter_after(&first);
        queues
            .take_while(|(address, _)| {
                let is_queue = matches!(address, Address::Queue { .. });
                is_queue && address.namespace() == search.namespace
            })
            .filter(|(address, queue)| {
                !queue.orphaned && address.name().starts_with(&search.prefix)
            })
            .map(|(address, _)| read(&view, address))
            .filter(|queue| queue.as_ref().map_or(true, &is_wanted))
            .take(search.queues_max)
            .collect()
    }
}

pub(crate) fn read(view: &CatalogueView, address: &Address) -> Result<QueueDeclaration, Refusal> {
    let declared = match address {
        Address::DeadLetter { namespace, name } => &Address::Queue {
            namespace: namespace.clone(),
            name: name.clone(),
        },
        address => address,
    };
    let known = view.require(declared)?;
    let object = v1::TopologyObject::decode(known.wire.clone());
    match object.map(|object| object.spec) {
        Ok(Some(Spec::Queue(spec))) => Ok(QueueDeclaration {
            address: address.clone(),
            by_client: *known.origin == Origin::Client,
            spec,
        }),
        _ => {
            let text = format!("the declaration of {declared} cannot be read");
            Err(Refusal::new(ErrorCode::Internal, text))
        }
    }
}
