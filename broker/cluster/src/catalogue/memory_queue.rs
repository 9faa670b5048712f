//! Exclusive queues in the memory of their connection's node. The name of such a queue contains the
//! node, so it needs no entry in the catalogue: declaring, using and deleting it costs no revision
//! and no sync. It ends with its connection.
//!
//! Whatever else needs the queue *lists* it: a binding, a dead letter, a publish of another
//! protocol, or more messages than fit. The catalogue then gets an ordinary exclusive queue of the
//! same name, which takes all later messages. Those in memory are delivered first.

mod calls;
mod home;
mod listing;
pub(crate) mod queue;
pub(crate) mod round;
pub(crate) mod state;
pub(crate) mod tag;

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use millrace_proto::v1;
use millrace_types::{Address, NodeId, Refusal};
use parking_lot::{Mutex, MutexGuard};

use crate::base::caller::Caller;
use crate::base::memory::{Budget, MemoryAccount, Reservation, Share, Tenant};
use crate::base::system::random;
use crate::base::topology;
use crate::catalogue::CatalogueLayer;
use crate::catalogue::lookup::QueueDeclaration;
use home::SilentNodes;
pub(crate) use listing::ListMemoryQueue;
use queue::MemoryQueue;
use round::LastRounds;
pub(crate) use round::PublishToMemory;
use state::MemoryState;

/// Beginning of a name, as RabbitMQ has it. The node and a random part follow, in hexadecimal.
pub(super) const PREFIX: &str = "amq.gen-";
const NODE_DIGITS: usize = 16;
const RANDOM_DIGITS: usize = 32;
/// Approximate memory of an empty queue.
const QUEUE_BYTES: u64 = 4 << 10;

/// True if the broker has made up the name of a queue.
pub(crate) fn is_generated(queue: &Address) -> bool {
    queue.name().starts_with(PREFIX)
}

/// The queues in this node's memory.
#[derive(Default)]
pub(crate) struct MemoryQueues {
    table: Arc<QueueTable>,
    memory: OnceLock<MemoryAccount>,
    last_number: AtomicU64,
    rounds: LastRounds,
    silent: SilentNodes,
}

#[derive(Default)]
struct QueueTable(Mutex<QueueIndexes>);

#[derive(Default)]
struct QueueIndexes {
    by_address: HashMap<Address, Arc<MemoryQueue>>,
    /// By the number of the connection, and that of the queue.
    by_owner: HashMap<u64, HashMap<u64, Arc<MemoryQueue>>>,
}

impl CatalogueLayer {
    /// Lets this node keep queues in memory, and find those of other nodes.
    pub fn keep_memory_queues(&self, budget: &Budget) {
        let account = || budget.account(Tenant::MemoryQueues);
        self.memory_queues().memory.get_or_init(account);
        self.list_unknown_queues();
    }

    /// A new name that other clients cannot guess. An exclusive queue that is declared with it at
    /// this node stays in memory, if its settings allow that.
    ///
    /// # Errors
    /// `INTERNAL` if the system gives no random numbers.
    pub fn memory_queue_name(&self) -> Result<String, Refusal> {
        let (node, random) = (self.broker().node_id(), u128::from_le_bytes(random()?));
        Ok(format!("{PREFIX}{node}{random:0RANDOM_DIGITS$x}"))
    }

    /// Number of queues in this node's memory.
    #[must_use]
    pub fn memory_queue_count(&self) -> usize {
        self.memory_queues().table.indexes().by_address.len()
    }

    /// Creates a queue in memory. Returns `None` if it has to be an ordinary one.
    pub(crate) async fn declare_in_memory(
        &self,
        caller: &Caller,
        address: &Address,
        object: &v1::TopologyObject,
    ) -> Result<Option<QueueDeclaration>, Refusal> {
        let is_local = home_of(address) == Some(self.broker().node_id());
        // The hold of a restored cluster covers only the queues in shards.
        let may_be_in_memory = is_local && !self.broker().is_held();
        let (true, Some(owner)) = (may_be_in_memory, caller.owner()) else {
            return Ok(None);
        };
        let declared = self.govern(topology::declared_by_client(object)?)?;
        let queues = self.memory_queues();
        let state = MemoryState::new(&declared).filter(|_| !self.is_in_catalogue(address));
        let Some((state, memory)) = state.zip(queues.lend_for_queue(owner.get())) else {
            return Ok(None);
        };
        self.admit_owner(&caller.doing("declare"), address).await?;
        self.quota(address.namespace())?;
        let number = queues.last_number.fetch_add(1, Ordering::Relaxed);
        let queue = MemoryQueue::new(self, (owner, number), declared, state, memory);
        if !queues.table.insert(&queue) {
            return Ok(None);
        }
        if !self.is_open(owner) {
            queue.change(MemoryState::delete);
        }
        queue.declaration().map(Some)
    }

    /// A queue in memory that belongs to the caller's connection.
    pub(crate) fn own_memory_queue(
        &self,
        caller: &Caller,
        address: &Address,
    ) -> Option<Arc<MemoryQueue>> {
        let owner = caller.owner()?;
        home_of(address)?;
        let queue = self.memory_queues().table.find(address)?;
        (queue.owner == owner).then_some(queue)
    }

    /// True if the catalogue has the queue, as far as this node knows.
    pub(crate) fn is_in_catalogue(&self, address: &Address) -> bool {
        self.broker().catalogue().borrow().lookup(address).is_some()
    }
}

impl MemoryQueues {
    /// Deletes the queues of a connection.
    pub(crate) fn forget(&self, owner: u64) {
        let queues = self.table.indexes().by_owner.remove(&owner);
        for queue in queues.into_iter().flat_map(HashMap::into_values) {
            queue.change(MemoryState::delete);
        }
    }

    /// Takes the memory of an empty queue. The first one of a connection is a part of that
    /// connection's own memory, so idle connections leave the budget to messages.
    fn lend_for_queue(&self, owner: u64) -> Option<Reservation> {
        let has_one = self.table.indexes().by_owner.contains_key(&owner);
        match has_one {
            true => self.lend(QUEUE_BYTES),
            false => Some(self.memory.get()?.enter(Share::Replies, 0)),
        }
    }

    /// Messages wait for their clients as replies do, and get at most half of that share.
    fn lend(&self, bytes: u64) -> Option<Reservation> {
        let (memory, share) = (self.memory.get()?, Share::Replies);
        let fits = memory.held(share) + bytes <= memory.budget().limit(share) / 2;
        fits.then(|| memory.enter(share, bytes))
    }
}

impl QueueTable {
    fn find(&self, address: &Address) -> Option<Arc<MemoryQueue>> {
        self.indexes().by_address.get(address).cloned()
    }

    fn numbered(&self, owner: u64, number: u64) -> Option<Arc<MemoryQueue>> {
        self.indexes().by_owner.get(&owner)?.get(&number).cloned()
    }

    /// Returns false if the address is taken.
    fn insert(&self, queue: &Arc<MemoryQueue>) -> bool {
        let (indexes, address) = (&mut *self.indexes(), queue.address());
        if indexes.by_address.contains_key(address) {
            return false;
        }
        let own = indexes.by_owner.entry(queue.owner.get()).or_default();
        own.insert(queue.number, Arc::clone(queue));
        let queue = Arc::clone(queue);
        indexes.by_address.insert(address.clone(), queue);
        true
    }

    fn remove(&self, queue: &MemoryQueue) {
        let indexes = &mut *self.indexes();
        let known = indexes.by_address.get(queue.address());
        if known.is_some_and(|known| known.number == queue.number) {
            indexes.by_address.remove(queue.address());
        }
        if let Some(own) = indexes.by_owner.get_mut(&queue.owner.get()) {
            own.remove(&queue.number);
            if own.is_empty() {
                indexes.by_owner.remove(&queue.owner.get());
            }
        }
    }

    fn indexes(&self) -> MutexGuard<'_, QueueIndexes> {
        self.0.lock()
    }
}

impl fmt::Debug for MemoryQueues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryQueues").finish_non_exhaustive()
    }
}

/// The node that may have a queue of this name in memory.
pub(crate) fn home_of(address: &Address) -> Option<NodeId> {
    let Address::Queue { name, .. } = address else {
        return None;
    };
    let digits = name.strip_prefix(PREFIX)?;
    if digits.len() != NODE_DIGITS + RANDOM_DIGITS {
        return None;
    }
    let node = u64::from_str_radix(digits.get(..NODE_DIGITS)?, 16);
    node.ok().map(NodeId::new)
}
