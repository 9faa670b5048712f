//! Removes orphans whose retention time has ended.

use std::time::Instant;

use millrace_engine::catalogue::CatalogueCommand;

use super::MetadataShard;
use crate::worker::reply::Reply;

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
        let time = self.node.time_of_day();
        if due <= time.wall() && !time.may_be_early(due) {
            tracing::info!("expired orphans are removed");
            self.change(CatalogueCommand::ExpireOrphans, Reply::none(), now);
        }
    }
}
