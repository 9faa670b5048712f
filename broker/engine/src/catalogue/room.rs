//! Checks the limits of the catalogue as a whole: whether it has room for what a delta adds.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;

use millrace_types::{
    Address, BOUND_QUEUES_MAX, ErrorCode, LOGS_MAX, OBJECTS_MAX, QUEUE_LOGS, Refusal,
};

use super::Catalogue;
use super::declared::{Declared, DeclaredSpec, DeletionPolicy};
use super::placed::Placed;
use super::references::Reference;
use crate::counter::Counter as _;

/// The size that the catalogue would have after the delta.
#[derive(Default)]
struct Sums<'a> {
    objects: usize,
    logs: usize,
    /// For each topic, the number of queues that this delta binds to it.
    bound: BTreeMap<&'a Address, usize>,
}

/// Refuses a delta that would exceed a limit of the catalogue. `gone` has the addresses that the
/// delta removes.
pub(super) fn check(
    catalogue: &Catalogue,
    upserts: &[Declared],
    gone: &BTreeSet<&Address>,
) -> Result<(), Refusal> {
    let objects = &catalogue.topology.objects;
    let mut sums = Sums {
        objects: objects.len(),
        logs: catalogue.index.logs(),
        ..Sums::default()
    };
    let is_deleted = |placed: &Placed| {
        gone.contains(&*placed.address) && placed.spec.deletion() == DeletionPolicy::Delete
    };
    for placed in gone.iter().filter_map(|address| objects.get(address)) {
        if is_deleted(placed) {
            sums.objects = sums.objects.minus(1);
            sums.logs = sums.logs.minus(placed.lanes().count());
        }
    }
    for declared in upserts {
        let old = objects
            .get(&declared.address)
            .filter(|old| !is_deleted(old));
        sums.objects += usize::from(old.is_none());
        let (had, has) = (
            old.map_or(0, |old| old.lanes().count()),
            logs(&declared.spec),
        );
        sums.logs += has.saturating_sub(had);
        let topics = declared
            .spec
            .references(&[])
            .into_iter()
            .filter(|reference| reference.is_compiled())
            .map(Reference::address);
        for topic in topics.filter(|address| !address.is_queue()) {
            let namespace = declared.address.namespace();
            let is_allowed = topic.namespace() == namespace
                || catalogue.topology.is_shared_with(topic, namespace);
            if is_allowed && !catalogue.index.refers(&declared.address, topic) {
                *sums.bound.entry(topic).or_default() += 1;
            }
        }
    }
    sums.check(catalogue, upserts.is_empty())
}

impl Sums<'_> {
    fn check(&self, catalogue: &Catalogue, only_removes: bool) -> Result<(), Refusal> {
        if only_removes {
            return Ok(());
        }
        within("objects of the cluster", self.objects, OBJECTS_MAX)?;
        within("queues and partitions of the cluster", self.logs, LOGS_MAX)?;
        for (topic, new) in &self.bound {
            let bound = catalogue.index.referrers_len(topic) + new;
            let what = format!("queues bound to {topic}");
            within(&what, bound, BOUND_QUEUES_MAX)
                .map_err(|refusal| refusal.with("address", topic.to_string()))?;
        }
        Ok(())
    }
}

const fn logs(spec: &DeclaredSpec) -> usize {
    match spec {
        DeclaredSpec::Queue(_) => QUEUE_LOGS,
        DeclaredSpec::Topic(topic) => topic.partitions as usize,
        DeclaredSpec::Exchange(_) => 0,
    }
}

/// Refuses a number above its limit.
pub(super) fn within(what: &str, actual: usize, limit: usize) -> Result<(), Refusal> {
    if actual <= limit {
        return Ok(());
    }
    let message = format!("{what}: {actual} would be more than {limit}");
    Err(Refusal::new(ErrorCode::LimitReached, message)
        .with("limit", limit.to_string())
        .with("actual", actual.to_string()))
}
