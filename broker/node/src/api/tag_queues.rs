//! Finds the queues that delivery tags name, so that the right to settle them can be checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_types::{Address, ErrorCode, LogId, Refusal};

use super::Broker;
use crate::base::tag::{self, Tag};
use crate::model::requests::SettleTag;

/// The tags of a settlement that name the same queue.
#[derive(Debug)]
pub struct TagGroup {
    /// The queue; `INVALID_TAG` or `STALE_DELIVERY` if the tags name none.
    pub queue: Result<Arc<Address>, Refusal>,
    /// Indices of the tags.
    pub positions: Vec<usize>,
}

impl Broker {
    /// Groups tags by their queues. Asks the leader of the catalogue only for a queue that this
    /// node does not know.
    pub async fn group_tags(&self, tags: &[SettleTag]) -> Vec<TagGroup> {
        let mut by_log: BTreeMap<Option<LogId>, Vec<usize>> = BTreeMap::new();
        for (position, one) in tags.iter().enumerate() {
            let log = Tag::decode(&one.tag).map(|tag| tag.queue);
            by_log.entry(log).or_default().push(position);
        }
        let addresses = &self.core.catalogue.queue_addresses;
        let (mut found, mut missing) = (BTreeMap::new(), BTreeSet::new());
        for log in by_log.keys().flatten() {
            if let Some(address) = addresses.known(*log) {
                found.insert(*log, address);
            } else {
                missing.insert(*log);
            }
        }
        let text = "the queue of this delivery is gone";
        let mut unknown = None;
        if !missing.is_empty() {
            let view = self.core.view();
            addresses.search(&view, &mut missing, &mut found);
        }
        if !missing.is_empty() {
            match self.core.current_view().await {
                Ok(view) => addresses.search(&view, &mut missing, &mut found),
                Err(refusal) => unknown = Some(refusal),
            }
        }
        let gone = || Refusal::new(ErrorCode::StaleDelivery, text).with("queue", "removed");
        let groups = by_log.into_iter().map(|(log, positions)| {
            let queue = log.ok_or_else(tag::invalid).and_then(|log| {
                let address = found.remove(&log);
                address.ok_or_else(|| unknown.clone().unwrap_or_else(gone))
            });
            TagGroup { queue, positions }
        });
        groups.collect()
    }
}
