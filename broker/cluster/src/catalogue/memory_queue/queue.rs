//! One queue in memory, as its connection and its publishers share it.

use std::convert::Infallible;
use std::num::NonZeroU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use millrace_engine::catalogue::Declared;
use millrace_proto::v1;
use millrace_proto::v1::topology_object::Spec;
use millrace_types::{Address, ErrorCode, Refusal};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::QueueTable;
use super::state::MemoryState;
use crate::base::memory::Reservation;
use crate::base::tasks::{Kind, Tasks};
use crate::catalogue::CatalogueLayer;
use crate::catalogue::lookup::QueueDeclaration;

/// Interval at which a queue that is not used ends what is due. Each use does that, too.
const TICK_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct MemoryQueue {
    /// Number of the connection.
    pub(crate) owner: NonZeroU64,
    /// Unique on this node.
    pub(crate) number: u64,
    pub(crate) declared: Declared,
    /// Notified after each change.
    pub(crate) changed: Notify,
    /// Held while the catalogue gets the queue.
    pub(crate) listing: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<MemoryState>,
    table: Weak<QueueTable>,
    tasks: Tasks,
    _memory: Reservation,
}

impl MemoryQueue {
    pub(crate) fn new(
        cluster: &CatalogueLayer,
        (owner, number): (NonZeroU64, u64),
        declared: Declared,
        state: MemoryState,
        memory: Reservation,
    ) -> Arc<Self> {
        Arc::new(Self {
            owner,
            number,
            declared,
            changed: Notify::new(),
            listing: Arc::default(),
            state: Mutex::new(state),
            table: Arc::downgrade(&cluster.memory_queues().table),
            tasks: cluster.tasks().clone(),
            _memory: memory,
        })
    }

    pub(crate) const fn address(&self) -> &Address {
        &self.declared.address
    }

    pub(crate) fn declaration(&self) -> Result<QueueDeclaration, Refusal> {
        let object = v1::TopologyObject::decode(self.declared.wire.clone());
        let Ok(Some(Spec::Queue(spec))) = object.map(|object| object.spec) else {
            let text = format!("the declaration of {} cannot be read", self.address());
            return Err(Refusal::new(ErrorCode::Internal, text));
        };
        Ok(QueueDeclaration {
            address: self.address().clone(),
            by_client: true,
            spec,
        })
    }

    /// The state, for what concerns no other task.
    pub(crate) fn state(&self) -> MutexGuard<'_, MemoryState> {
        self.state.lock()
    }

    /// Changes the state, and wakes the consumers. A queue that is spent leaves the table.
    pub(crate) fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut MemoryState) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        let is_spent = state.is_spent();
        let needs_timer = !state.has_timer && state.has_deadline() && Handle::try_current().is_ok();
        state.has_timer |= needs_timer;
        drop(state);
        if is_spent && let Some(table) = self.table.upgrade() {
            table.remove(self);
        }
        if needs_timer {
            let timer = Arc::clone(self).keep_time();
            self.tasks.spawn(Kind::Stream, "queue in memory", timer);
        }
        self.changed.notify_waiters();
        result
    }

    async fn keep_time(self: Arc<Self>) -> Result<(), Infallible> {
        let tick = |state: &mut MemoryState| {
            state.tick();
            state.has_timer = state.has_deadline();
            state.has_timer
        };
        loop {
            tokio::select! {
                biased;
                () = self.tasks.stop().draining() => return Ok(()),
                () = sleep(TICK_EVERY) => {}
            }
            if !self.change(tick) {
                return Ok(());
            }
        }
    }
}
