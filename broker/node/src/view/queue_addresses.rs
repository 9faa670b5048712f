//! Finds the address of a queue by its log id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_types::{Address, LogId};
use parking_lot::{Mutex, MutexGuard};

use super::catalogue_view::CatalogueView;

/// Upper bound for the addresses that a node remembers: about 10 MiB with usual names.
const REMEMBERED_MAX: usize = 65_536;

/// Addresses of the queues whose tags were settled lately. A log never gets another address, so no
/// entry becomes wrong, and only the first tag of a queue costs a search of the catalogue.
#[derive(Debug, Default)]
pub(crate) struct QueueAddresses(Mutex<BTreeMap<LogId, Arc<Address>>>);

impl QueueAddresses {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<LogId, Arc<Address>>> {
        self.0.lock()
    }

    /// The address of a queue, if it is remembered.
    pub(crate) fn known(&self, log: LogId) -> Option<Arc<Address>> {
        self.lock().get(&log).cloned()
    }

    /// Moves the logs that a view has from `missing` to `found`, and remembers them.
    pub(crate) fn search(
        &self,
        view: &CatalogueView,
        missing: &mut BTreeSet<LogId>,
        found: &mut BTreeMap<LogId, Arc<Address>>,
    ) {
        let Ok(topology) = view.topology() else {
            return;
        };
        let queues = topology.queues_of(missing);
        let mut known = self.lock();
        if known.len() + queues.len() > REMEMBERED_MAX {
            known.clear();
        }
        for (log, address) in queues {
            let address = Arc::new(address);
            missing.remove(&log);
            known.insert(log, Arc::clone(&address));
            found.insert(log, address);
        }
    }
}
