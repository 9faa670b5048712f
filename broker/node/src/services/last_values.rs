//! The last value of each subject of an exchange, which MQTT calls its retained message. A value
//! lives in the ordinary data shard that its subject hashes to.
//!
//! Promises: a read that begins after a value was confirmed finds that value or a newer one. So a
//! publisher that stores first and routes afterwards, and a subscriber that subscribes first and
//! reads afterwards, never miss each other.

mod barrier;
pub(crate) mod batch;
pub(crate) mod keeper;
pub(crate) mod page;
pub(crate) mod reader;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use millrace_engine::last_values::ExchangeLife;
use millrace_types::{Address, Refusal, ShardId};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::shards::core::Core;
use barrier::ReadBarriers;
use keeper::{KeeperState, WAITING_BYTES_MAX};

/// Sends the last values of this node's publishers to their shards, and reads them for subscribers.
pub(crate) struct LastValueStore {
    pub(super) core: Arc<Core>,
    /// Bounds the bytes of the values that wait for their shards.
    room: Arc<Semaphore>,
    state: Mutex<KeeperState>,
    pub(crate) barriers: ReadBarriers,
    /// The shards that readers have passed over, each with the time when it was last asked.
    silent: Mutex<BTreeMap<ShardId, Instant>>,
}

impl LastValueStore {
    pub(crate) fn new(core: &Arc<Core>) -> Self {
        Self {
            core: Arc::clone(core),
            room: Arc::new(Semaphore::new(WAITING_BYTES_MAX as usize)),
            state: Mutex::default(),
            barriers: ReadBarriers::default(),
            silent: Mutex::default(),
        }
    }

    /// The present life of an exchange in this node's view; `None` if it has no such exchange.
    fn exchange_life(&self, address: &Address) -> Result<Option<Arc<ExchangeLife>>, Refusal> {
        let born = self.catalogue.view.borrow().topology()?.born(address);
        Ok(born.map(|born| {
            let address = address.clone();
            Arc::new(ExchangeLife { address, born })
        }))
    }
}
