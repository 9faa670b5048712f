//! Everything that this node has for one exchange. It exists while a watcher, a publisher or a
//! task uses it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use millrace_types::{Address, LiveSource, NodeId};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use super::Live;
use super::arrears::InboxArrears;
use super::backlog::{Appended, BacklogBudget};
use super::figures::count;
use super::index::WatcherIndex;
use super::lanes::LiveLanes;
use super::message::LiveMessage;
use super::registration::ListenerState;

pub(super) struct ExchangeHub {
    pub(super) live: Arc<Live>,
    pub(super) exchange: Address,
    /// The address as text, which each message carries.
    pub(super) exchange_text: String,
    /// Id of this node.
    pub(super) own: NodeId,
    budget: Arc<BacklogBudget>,
    watchers: RwLock<WatcherIndex>,
    pub(super) registration: watch::Sender<ListenerState>,
    pub(super) lanes: Mutex<LiveLanes>,
    /// Notified when messages have left a lane.
    pub(super) lane_room: Notify,
    /// The messages of other protocols that wait for disk space. `Broker::check_inboxes` bounds
    /// them: it refuses further ones meanwhile.
    pub(super) arrears: InboxArrears,
    /// For each source, the number of the last message that the watchers have got from it.
    pub(super) passed: Mutex<BTreeMap<LiveSource, u64>>,
}

/// What has become of a message on one node or shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LiveOutcome {
    /// True if a subscription has matched.
    pub(super) is_hit: bool,
    /// The time by which a slow watcher delays the confirm.
    pub(super) pause_ms: u16,
}

/// What the watchers of this node have done with a message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LocalReach {
    pub(super) reach: LiveOutcome,
    pub(super) deliveries: u64,
    /// True if a watcher is behind, so that its task should get a turn.
    pub(super) is_crowded: bool,
}

impl ExchangeHub {
    pub(super) fn of(live: &Arc<Live>, exchange: &Address) -> Arc<Self> {
        let mut hubs = live.hubs.lock();
        if let Some(hub) = hubs.get(exchange).and_then(Weak::upgrade) {
            return hub;
        }
        let hub = Arc::new(Self {
            live: Arc::clone(live),
            exchange: exchange.clone(),
            exchange_text: exchange.to_string(),
            own: live.id(),
            budget: live.budget(exchange.namespace()),
            watchers: RwLock::default(),
            registration: watch::Sender::new(ListenerState::Idle),
            lanes: Mutex::default(),
            lane_room: Notify::new(),
            arrears: InboxArrears::default(),
            passed: Mutex::default(),
        });
        hubs.insert(exchange.clone(), Arc::downgrade(&hub));
        hub
    }

    pub(super) fn watchers(&self) -> RwLockReadGuard<'_, WatcherIndex> {
        self.watchers.read()
    }

    pub(super) fn watchers_mut(&self) -> RwLockWriteGuard<'_, WatcherIndex> {
        self.watchers.write()
    }

    /// Appends a message to the backlog of each watcher on this node that takes it.
    pub(super) fn deliver(&self, message: &Arc<LiveMessage>) -> LocalReach {
        let (live, host) = (&self.live, &*self.live.host);
        let (mut local, mut dropped, mut ended) = (LocalReach::default(), 0, 0);
        self.watchers().each_delivery(message, |backlog, delivery| {
            match backlog.append(delivery, &self.budget, host) {
                Appended::Fits => local.deliveries += 1,
                Appended::Crowded { pause_ms } => {
                    local.deliveries += 1;
                    local.is_crowded = true;
                    local.reach.pause_ms = local.reach.pause_ms.max(pause_ms);
                }
                Appended::Dropped => dropped += 1,
                Appended::Overflowed => ended += 1,
                Appended::Closed => {}
            }
        });
        local.reach.is_hit = local.deliveries + dropped > 0;
        count(&live.counters.delivered, local.deliveries);
        count(&live.counters.dropped, dropped);
        count(&live.counters.watchers_ended, ended);
        local
    }
}

impl Drop for ExchangeHub {
    fn drop(&mut self) {
        let mut hubs = self.live.hubs.lock();
        // A successor may have taken the entry already.
        if hubs
            .get(&self.exchange)
            .is_some_and(|it| it.strong_count() == 0)
        {
            hubs.remove(&self.exchange);
        }
    }
}
