//! Messages that go from an exchange to subscribers who are connected now, and to the inboxes of
//! lasting sessions.
//!
//! The publisher's task itself matches a message in this node's `index`, and appends it to the
//! `backlog` of each `watcher`. Other nodes and the shards get it through numbered `lanes`. The
//! catalogue lists these receivers: `registration` enters this node, and `homes` the shards.
//!
//! Promises: the messages of one publisher arrive in order, and none twice. A watcher that misses
//! a message which it should get with QoS 1 or 2 is ended. Nothing here touches a disk.

pub(crate) mod arrears;
mod backlog;
pub(crate) mod confirm;
pub(crate) mod delivery;
pub(crate) mod figures;
pub(crate) mod frames;
mod homes;
mod hub;
pub(crate) mod inboxes;
mod index;
mod lanes;
pub(crate) mod message;
pub(crate) mod publishing;
mod registration;
mod sending;
pub(crate) mod watcher;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;

use millrace_types::{Address, LiveSource};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::base::refusals::draining;
use crate::shards::core::Core;
use backlog::BacklogBudget;
use figures::LiveCounters;
use hub::ExchangeHub;
use lanes::LaneTarget;

/// Backlogs and lanes may each take the memory for message bodies divided by this.
const BUDGET_PART: u64 = 8;
/// The budgets of a node with very little memory. Lanes count a message once for each of them.
const BACKLOGS_BYTES_MIN: usize = 4 << 20;
const LANES_BYTES_MIN: usize = 32 << 20;

/// The watchers of all exchanges on this node, and the messages on their way to other nodes.
pub(crate) struct Live {
    pub(super) core: Arc<Core>,
    /// The exchanges that are in use on this node.
    hubs: Mutex<BTreeMap<Address, Weak<ExchangeHub>>>,
    source: OnceLock<LiveSource>,
    /// The number that was given to a message last.
    last_number: AtomicU64,
    /// By namespace.
    budgets: Mutex<BTreeMap<String, Arc<BacklogBudget>>>,
    /// The budget of a namespace that is alone.
    budget_bytes: usize,
    /// When all lanes have this much, each one that has a message is full.
    lane_bytes_max: usize,
    /// Limits the calls that are under way to each node and shard.
    calls: Mutex<BTreeMap<LaneTarget, Arc<Semaphore>>>,
    /// For exchanges with lasting sessions, a revision of the topology that all nodes route by.
    noted: Mutex<BTreeMap<Address, u64>>,
    /// Held while an exchange is added to `noted`.
    noting: tokio::sync::Mutex<()>,
    counters: LiveCounters,
    stopped: CancellationToken,
}

impl Live {
    pub(crate) fn new(core: &Arc<Core>) -> Self {
        let budget = core.options.memory_bytes_max / BUDGET_PART;
        let budget = usize::try_from(budget).unwrap_or(usize::MAX);
        Self {
            core: Arc::clone(core),
            hubs: Mutex::default(),
            source: OnceLock::new(),
            last_number: AtomicU64::new(0),
            budgets: Mutex::default(),
            budget_bytes: budget.max(BACKLOGS_BYTES_MIN),
            lane_bytes_max: budget.max(LANES_BYTES_MIN),
            calls: Mutex::default(),
            noted: Mutex::default(),
            noting: tokio::sync::Mutex::new(()),
            counters: LiveCounters::default(),
            stopped: CancellationToken::new(),
        }
    }

    /// Ends all watchers and tasks. Undecided messages get an unknown outcome.
    pub(crate) fn stop(&self) {
        self.stopped.cancel();
        for hub in self.hubs() {
            hub.watchers().end_all(&draining());
        }
    }

    fn budget(&self, namespace: &str) -> Arc<BacklogBudget> {
        let mut budgets = self.budgets.lock();
        if let Some(budget) = budgets.get(namespace) {
            return Arc::clone(budget);
        }
        budgets.retain(|_, budget| Arc::strong_count(budget) > 1);
        let budget = BacklogBudget::new(self.budget_bytes, Arc::clone(&self.memory.backlog_bytes));
        Arc::clone(budgets.entry(namespace.to_owned()).or_insert(budget.into()))
    }

    fn hubs(&self) -> Vec<Arc<ExchangeHub>> {
        Vec::from_iter(self.hubs.lock().values().filter_map(Weak::upgrade))
    }
}

/// Lets the other tasks of this thread run once.
async fn give_way() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
