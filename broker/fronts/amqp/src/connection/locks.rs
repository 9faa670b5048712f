//! The exclusive queues that clients of this node have named themselves.
//!
//! A client that has lost its connection is often back before the broker has noticed, and finds its
//! queue locked. The old connection is probed then, so that it ends at once if it is dead.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use millrace_types::Address;
use parking_lot::Mutex;

use crate::outbox::Outbox;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Locks(Arc<Mutex<LockTable>>);

#[derive(Debug, Default)]
struct LockTable {
    owners: HashMap<Address, Arc<Outbox>>,
    /// The queues of each connection, by the address of its outbox.
    queues: HashMap<usize, HashSet<Address>>,
}

impl Locks {
    pub(crate) fn note(&self, queue: &Address, owner: &Arc<Outbox>) {
        self.release(queue);
        let table = &mut *self.0.lock();
        table.owners.insert(queue.clone(), Arc::clone(owner));
        let queues = table.queues.entry(key(owner)).or_default();
        queues.insert(queue.clone());
    }

    pub(crate) fn release(&self, queue: &Address) {
        let table = &mut *self.0.lock();
        let owner = table.owners.remove(queue);
        if let Some(queues) = owner.and_then(|owner| table.queues.get_mut(&key(&owner))) {
            queues.remove(queue);
        }
    }

    /// Releases all queues of a connection.
    pub(crate) fn forget(&self, owner: &Arc<Outbox>) {
        let table = &mut *self.0.lock();
        for queue in table.queues.remove(&key(owner)).into_iter().flatten() {
            table.owners.remove(&queue);
        }
    }

    pub(crate) fn probe(&self, queue: &Address) {
        let owner = self.0.lock().owners.get(queue).cloned();
        if let Some(owner) = owner {
            owner.probe();
        }
    }
}

fn key(owner: &Arc<Outbox>) -> usize {
    Arc::as_ptr(owner).addr()
}
