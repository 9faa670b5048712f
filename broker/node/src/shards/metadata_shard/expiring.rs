//! Removes orphans whose retention time has ended. Below feature level 6, their dead letters leave
//! first.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Instant;

use millrace_engine::catalogue::CatalogueCommand;
use millrace_types::{Address, DELETED_OUTBOX_LEVEL, Wall};

use super::MetadataShard;
use crate::base::reply::Reply;

/// The wait for the dead letters of orphans that are due.
#[derive(Default)]
pub(super) struct Evacuation {
    /// The orphans for which a wait has begun.
    queues: BTreeSet<Address>,
    /// The task that waits holds the only strong reference.
    task: Weak<()>,
}

impl MetadataShard {
    /// Whether any orphan has an expiry time.
    pub(super) fn may_expire(&self) -> bool {
        self.state.catalogue.next_expiry().is_some()
    }

    /// Removes orphans that are due. Waits while other changes are in flight; the next call removes
    /// the rest.
    pub(super) fn expire(&mut self, now: Instant) {
        let due = self.state.catalogue.next_expiry();
        let Some(due) = due.filter(|_| self.log.leads() && !self.has_commands()) else {
            return;
        };
        let time = self.core.time_of_day();
        if due <= time.wall() && !time.may_be_early(due) && !self.evacuate(time.wall()) {
            tracing::info!("expired orphans are removed");
            self.change(CatalogueCommand::ExpireOrphans, Reply::none(), now);
        }
    }

    /// Starts to wait for the dead letters of due orphans. Returns true until that wait is over.
    fn evacuate(&mut self, now: Wall) -> bool {
        let (catalogue, evacuation) = (&self.state.catalogue, &mut self.work.evacuation);
        if evacuation.task.strong_count() > 0 {
            return true;
        }
        let sources = catalogue.due_orphans(now).filter(|queue| {
            catalogue.roster().feature_level() < DELETED_OUTBOX_LEVEL
                && catalogue.topology().has_outside_dead_letter_target(queue)
                && !evacuation.queues.contains(*queue)
        });
        let sources: Vec<Address> = sources.cloned().collect();
        if sources.is_empty() {
            evacuation.queues.clear();
            return false;
        }
        let (core, task) = (Arc::clone(&self.core), Arc::new(()));
        evacuation.queues.extend(sources.iter().cloned());
        evacuation.task = Arc::downgrade(&task);
        self.core.spawn(async move {
            core.await_outboxes(&sources).await;
            drop(task);
        });
        true
    }
}
