//! Queues that belong to one connection. Other clients can only publish to such a queue, and it is
//! deleted when the connection ends. Only the node of the connection knows whether it is alive, so
//! the catalogue's leader asks that node (`watch`).

mod ended;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use millrace_engine::spec::ConnectionId;
use millrace_node::CatalogueView;
use millrace_types::{Address, ErrorCode, LogId, Refusal};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::base::caller::Caller;
use crate::base::retry::RetryPolicy;
use crate::catalogue::CatalogueLayer;
use ended::EndedConnections;

pub(crate) use watch::FindEnded;

/// Number of addresses from which on a connection forgets those that are not its queues any more.
const FORGOTTEN_FROM: usize = 64;
/// Time for which a deletion is repeated, which covers an election. A node that drains would
/// otherwise make one attempt, just when leaders change, and the names would stay locked.
const DELETE_WITHIN: Duration = Duration::from_secs(3);

/// Stands for a connection that may own queues. Dropping it deletes them in the background.
#[derive(Debug)]
pub struct QueueOwner {
    cluster: CatalogueLayer,
    number: NonZeroU64,
}

/// The connections of this node that may own queues.
#[derive(Debug)]
pub(crate) struct Owners {
    /// Tells this start of the node from all others.
    start: u64,
    opened: AtomicU64,
    /// The addresses that each open connection has declared for itself.
    open: Mutex<BTreeMap<u64, BTreeSet<Address>>>,
    ended: EndedConnections,
}

impl Default for Owners {
    fn default() -> Self {
        Self {
            // The hasher has random keys.
            start: RandomState::new().hash_one(SystemTime::now()),
            opened: AtomicU64::new(0),
            open: Mutex::default(),
            ended: EndedConnections::default(),
        }
    }
}

impl CatalogueLayer {
    /// Registers a connection that may own queues. Its calls need [`Caller::with_owner`].
    #[must_use]
    pub fn queue_owner(&self) -> QueueOwner {
        let before = self.owners().opened.fetch_add(1, Ordering::Relaxed);
        let number = NonZeroU64::MIN.saturating_add(before);
        self.owners()
            .open
            .lock()
            .insert(number.get(), BTreeSet::new());
        let cluster = self.clone();
        QueueOwner { cluster, number }
    }

    /// Checks that a queue does not belong to another connection, as far as this node knows.
    ///
    /// # Errors
    /// `IN_USE`.
    pub(crate) fn check_owner(&self, caller: &Caller, queue: &Address) -> Result<(), Refusal> {
        // The node that has forwarded a call has checked this.
        if caller.is_of_node() {
            return Ok(());
        }
        match owner_of(&self.broker().catalogue().borrow(), queue) {
            Some(owner) if Some(owner) != self.connection_of(caller) => Err(owned(queue)),
            _ => Ok(()),
        }
    }

    /// Notes that a caller is about to declare a queue for its connection, which it returns; `None`
    /// if the caller has no open connection.
    pub(crate) fn claim(&self, caller: &Caller, queue: &Address) -> Option<ConnectionId> {
        self.claim_for(caller.owner()?, queue)
    }

    /// Like `claim`, for the connection with this number.
    pub(crate) fn claim_for(&self, number: NonZeroU64, queue: &Address) -> Option<ConnectionId> {
        let connection = self.connection(number);
        let view = self.broker().catalogue().borrow().clone();
        let mut open = self.owners().open.lock();
        let queues = open.get_mut(&connection.number)?;
        if queues.len() >= FORGOTTEN_FROM && queues.len().is_power_of_two() {
            queues.retain(|queue| owner_of(&view, queue) == Some(connection));
        }
        queues.insert(queue.clone());
        Some(connection)
    }

    /// True until the connection with this number has ended.
    pub(crate) fn is_open(&self, number: NonZeroU64) -> bool {
        self.owners().open.lock().contains_key(&number.get())
    }

    /// Deletes a queue of the catalogue if it belongs to the connection with this number.
    pub(crate) async fn delete_owned(&self, number: NonZeroU64, queue: &Address) {
        let view = self.broker().catalogue().borrow().clone();
        if owner_of(&view, queue) == Some(self.connection(number)) {
            delete(self, with_log(&view, queue).as_slice()).await;
        }
    }

    fn connection_of(&self, caller: &Caller) -> Option<ConnectionId> {
        Some(self.connection(caller.owner()?))
    }

    fn connection(&self, number: NonZeroU64) -> ConnectionId {
        ConnectionId {
            node: self.broker().node_id(),
            start: self.owners().start,
            number: number.get(),
        }
    }
}

impl Caller {
    /// Lets the caller declare and use the queues of this connection.
    #[must_use]
    pub const fn with_owner(mut self, owner: &QueueOwner) -> Self {
        self.owner = Some(owner.number);
        self
    }
}

impl QueueOwner {
    /// Deletes the connection's queues. If that fails, the catalogue's leader deletes them later.
    #[crate::boxed]
    pub async fn close(self) {
        let queues = self.end();
        if !queues.is_empty() {
            let connection = self.cluster.connection(self.number);
            self.cluster.delete_ended(connection, queues).await.ok();
        }
    }

    /// Ends the connection, and returns its queues at the first call.
    fn end(&self) -> Vec<Address> {
        let queues = self.cluster.owners().open.lock().remove(&self.number.get());
        self.cluster.memory_queues().forget(self.number.get());
        let view = self.cluster.broker().catalogue().borrow().clone();
        let connection = Some(self.cluster.connection(self.number));
        let own = queues.into_iter().flatten();
        own.filter(|queue| owner_of(&view, queue) == connection)
            .collect()
    }
}

impl Drop for QueueOwner {
    fn drop(&mut self) {
        let (cluster, queues) = (&self.cluster, self.end());
        let is_draining = cluster.tasks().stop().is_draining();
        if !queues.is_empty() && !is_draining && Handle::try_current().is_ok() {
            drop(cluster.delete_ended(cluster.connection(self.number), queues));
        }
    }
}

async fn delete(cluster: &CatalogueLayer, queues: &[(Address, LogId)]) {
    let policy = RetryPolicy::DECISION.within(DELETE_WITHIN);
    let retry = cluster
        .retries(policy.while_draining(DELETE_WITHIN))
        .started();
    if let Err(refusal) = retry.run(|| cluster.broker().delete_seen(queues)).await {
        tracing::debug!(%refusal, "the queues of an ended connection are not deleted yet");
    }
}

fn owner_of(view: &CatalogueView, queue: &Address) -> Option<ConnectionId> {
    view.topology().ok()?.rules(queue)?.owner
}

fn with_log(view: &CatalogueView, queue: &Address) -> Option<(Address, LogId)> {
    let (_, log) = view.lookup(queue)?.queue()?;
    Some((queue.clone(), log))
}

/// The refusal for a queue of another connection.
fn owned(queue: &Address) -> Refusal {
    in_use(queue, "belongs to another connection")
}

/// A refusal because of the owner that a queue has or lacks.
pub(crate) fn in_use(queue: &Address, why: &str) -> Refusal {
    Refusal::new(ErrorCode::InUse, format!("{queue} {why}"))
        .with("address", queue.to_string())
        .with("reason", "owner")
}
