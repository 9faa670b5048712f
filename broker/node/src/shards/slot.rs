//! A shard as other threads than its worker see it: the worker's inbox, the admission of publishes,
//! and the replica on this node. The replica may appear, be replaced by a snapshot, be found
//! damaged, or go away while the node runs.
//!
//! Guarantees: reads continue on a store that is being replaced. Damage of the old store does not
//! affect the new one.

use std::sync::Arc;

use millrace_storage::Store;
use millrace_types::{ErrorCode, Refusal, ShardId};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::core::figures::Counter;
use super::worker::input::Input;
use crate::base::gate::Gate;
use crate::base::inbox::Inbox;
use crate::base::options::RETRY_AFTER_MS;
use crate::base::refusals::quarantined;
use crate::disk::bodies::{Damage, Hosted};

/// The shared part of one shard.
pub(crate) struct Slot {
    shard: ShardId,
    /// Inbox of the worker that owns the shard.
    pub(crate) inbox: Arc<Inbox<Input>>,
    /// Admission of publishes.
    pub(crate) gate: Arc<Gate>,
    /// Estimated microseconds of work for the shard's commands as its leader, and for its readers.
    pub(crate) work: Counter,
    content: RwLock<Content>,
}

/// The replica that a node has of a shard, if any.
#[derive(Clone)]
pub(crate) enum Content {
    /// This node has no replica.
    Absent,
    /// The replica could not be opened, for this reason.
    Unusable(String),
    Replica(Hosted),
}

impl Content {
    /// A replica without known damage.
    pub(crate) fn replica(store: Arc<Store>) -> Self {
        let damage = Damage::default();
        Self::Replica(Hosted { store, damage })
    }
}

impl Slot {
    pub(crate) fn new(shard: ShardId, inbox: &Arc<Inbox<Input>>, content: Content) -> Self {
        Self {
            shard,
            inbox: Arc::clone(inbox),
            gate: Arc::default(),
            work: Counter::default(),
            content: RwLock::new(content),
        }
    }

    /// The replica, if it serves.
    ///
    /// # Errors
    /// `SHARD_UNAVAILABLE` if the replica is damaged, `NOT_LEADER` if there is none.
    pub(crate) fn serving(&self) -> Result<Hosted, Refusal> {
        self.check()?;
        match &*self.read() {
            Content::Replica(hosted) => Ok(hosted.clone()),
            // The content has changed since the check.
            Content::Absent | Content::Unusable(_) => Err(elsewhere(self.shard)),
        }
    }

    /// Checks that there is a replica that serves.
    ///
    /// # Errors
    /// As `serving`.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let damage = match &*self.read() {
            Content::Absent => return Err(elsewhere(self.shard)),
            Content::Unusable(why) => Some(why.clone()),
            Content::Replica(hosted) => hosted.damage.get().cloned(),
        };
        damage.map_or(Ok(()), |why| Err(quarantined(self.shard, &why)))
    }

    /// The message bodies, even if the replica does not serve.
    pub(crate) fn store(&self) -> Option<Arc<Store>> {
        match &*self.read() {
            Content::Replica(hosted) => Some(Arc::clone(&hosted.store)),
            Content::Absent | Content::Unusable(_) => None,
        }
    }

    /// Size of message bodies in memory: stored, being read, or being written.
    pub(crate) fn resident_bytes(&self) -> u64 {
        let stored = match &*self.read() {
            Content::Replica(hosted) => hosted.store.pinned_bytes(),
            Content::Absent | Content::Unusable(_) => 0,
        };
        stored + self.gate.bytes()
    }

    /// Size of the replica's latest checkpoint without its bodies; 0 if there is no replica.
    pub(crate) fn state_bytes(&self) -> u64 {
        match &*self.read() {
            Content::Replica(hosted) => hosted.store.state_bytes(),
            Content::Absent | Content::Unusable(_) => 0,
        }
    }

    /// Why the replica does not serve; `None` if it does or there is none.
    pub(crate) fn damage(&self) -> Option<String> {
        match &*self.read() {
            Content::Absent => None,
            Content::Unusable(why) => Some(why.clone()),
            Content::Replica(hosted) => hosted.damage.get().cloned(),
        }
    }

    /// Stops the replica from serving. Keeps the first reason.
    pub(crate) fn quarantine(&self, why: String) {
        if let Content::Replica(hosted) = &*self.read() {
            hosted.damage.set(why).ok();
        }
    }

    /// Stops the replica from serving, if it still uses this damaged store.
    pub(crate) fn damaged(&self, store: &Arc<Store>, why: String) {
        if let Content::Replica(hosted) = &*self.read()
            && Arc::ptr_eq(&hosted.store, store)
        {
            hosted.damage.set(why).ok();
        }
    }

    /// Replaces the replica. Only the shard's worker may call this once it runs.
    pub(crate) fn replace(&self, content: Content) {
        let old = std::mem::replace(&mut *self.write(), content);
        if let Content::Replica(hosted) = old {
            hosted.store.retire();
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Content> {
        self.content.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Content> {
        self.content.write()
    }
}

/// Logs that a shard does not serve.
pub(crate) fn quarantine(shard: ShardId, why: &str) {
    tracing::error!(%shard, %why, "shard quarantined: it does not serve, the others do");
}

/// The refusal for a shard without a replica on this node.
fn elsewhere(shard: ShardId) -> Refusal {
    let message = format!("this node has no replica of shard {shard}");
    Refusal::new(ErrorCode::NotLeader, message)
        .with("shard", shard.to_string())
        .retry_after_millis(RETRY_AFTER_MS)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use millrace_storage::{DataDir, Disk, Expect, MemoryDisk};

    use super::*;

    const SHARD: ShardId = ShardId::new(1);

    fn store() -> Arc<Store> {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let expect = Expect {
            cluster_id: None,
            shards: 2,
        };
        let random = Arc::new(|| Ok(7));
        let dir = DataDir::open_alone(disk, Path::new("/data"), expect, random).unwrap();
        Store::open(&dir, SHARD, None).unwrap()
    }

    fn slot(content: Content) -> Slot {
        Slot::new(SHARD, &Arc::new(Inbox::new()), content)
    }

    #[test]
    fn damage_of_a_store_is_not_damage_of_the_one_that_takes_its_place() {
        let (old, new) = (store(), store());
        let slot = slot(Content::replica(Arc::clone(&old)));
        let before = slot.serving().unwrap();
        slot.replace(Content::replica(Arc::clone(&new)));
        assert!(old.is_retired() && !new.is_retired());

        slot.damaged(&old, "found by the scrubber".into());
        before.damage.set("found by a late reader".into()).unwrap();
        slot.check().unwrap();
        slot.damaged(&new, "found in the new one".into());
        slot.quarantine("found later".into());

        assert_eq!(slot.damage().as_deref(), Some("found in the new one"));
        assert_eq!(slot.check().unwrap_err().code, ErrorCode::ShardUnavailable);
        assert!(slot.store().is_some());
    }

    #[test]
    fn a_shard_without_a_replica_is_looked_for_elsewhere() {
        let slot = slot(Content::Absent);
        assert_eq!(slot.check().unwrap_err().code, ErrorCode::NotLeader);
        assert_eq!((slot.damage(), slot.resident_bytes()), (None, 0));
        slot.replace(Content::replica(store()));
        slot.check().unwrap();
        slot.replace(Content::Unusable("damaged".into()));
        assert_eq!(slot.damage().as_deref(), Some("damaged"));
    }
}
