//! Finds what the old side of a promotion has removed while it served, and the new side still has.
//! A copy only grows at its end, so such a log has to be copied anew.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicUsize;

use millrace_engine::catalogue::Topology;
use millrace_engine::mirror::{COPIES_LEVEL, Promotion};
use millrace_types::{LogId, Offset, Refusal};

use super::Mirrors;
use super::book::LogPair;
use super::remote::{FactsByLog, RemoteSource, named, sliced};
use super::wire::{LogPosition, QueuePage, ShardCall};

impl RemoteSource {
    /// The logs here that lack messages of their source below their own end.
    pub(super) async fn lacking(
        &self,
        topology: &Topology,
        pairs: &[LogPair],
        (here, there): (&FactsByLog, &FactsByLog),
    ) -> Result<BTreeSet<LogId>, Refusal> {
        let (mut found, mut queues) = (BTreeSet::new(), Vec::new());
        for pair in pairs {
            let (Some(own), Some(source)) = (here.get(&pair.here.1), there.get(&pair.there.1))
            else {
                continue;
            };
            let promotion = source.mark.former.as_ref().map(|it| it.promotion);
            // Old disks lack the handover, and `link reclaim` ends it.
            let is_reopened = promotion == Some(Promotion::Planned)
                && self.mirrors.has_level(COPIES_LEVEL)
                && !self.is_mirror(topology, &pair.address)
                && topology.handover(&pair.address).is_none();
            let has_served = is_reopened || promotion == Some(Promotion::Forced);
            if !has_served || own.role.mirror().is_some() || own.is_unused {
                continue;
            }
            if own.mark.first > source.mark.first {
                found.insert(pair.here.1);
            } else if is_reopened && own.is_queue && source.messages > 0 {
                queues.push(pair.clone());
            }
        }
        for (shard, pairs) in sliced(&queues, |it| it.there.0) {
            let (bytes, mut unsettled) = (AtomicUsize::default(), BTreeMap::<_, Vec<_>>::new());
            for page in self.queue_pages(named(shard, &pairs), &bytes).await? {
                let all = unsettled.entry(page.source.log).or_default();
                all.extend(page.alive);
            }
            for pair in &pairs {
                let there = unsettled.remove(&pair.there.1).unwrap_or_default();
                let settled = self.mirrors.settled(pair).await?;
                found.extend(overlap(&settled, &there).then_some(pair.here.1));
            }
        }
        Ok(found)
    }
}

impl Mirrors {
    /// The offsets below the end of a queue of this cluster that have no message, ascending.
    async fn settled(&self, pair: &LogPair) -> Result<Vec<Range<Offset>>, Refusal> {
        let ((shard, log), mut all) = (pair.here, Vec::new());
        let mut next = Some(Offset::default());
        while let Some(from) = next.take() {
            let call = ShardCall::Progress(vec![LogPosition {
                from,
                ..LogPosition::start(log)
            }]);
            let pages: Vec<QueuePage> = self.mirror_call(shard, call).await?;
            for QueuePage { page, has_more } in pages {
                let (alive, offsets) = (page.alive.iter(), page.offsets);
                let starts = [from].into_iter().chain(alive.clone().map(|it| it.end));
                let ends = alive.map(|it| it.start).chain([offsets.end]);
                let gaps = starts.zip(ends).map(|(start, end)| start..end);
                all.extend(gaps.filter(|it| !it.is_empty()));
                next = has_more.then_some(offsets.end);
            }
        }
        Ok(all)
    }
}

/// True if an offset is in both lists. The first is in ascending order.
fn overlap(sorted: &[Range<Offset>], others: &[Range<Offset>]) -> bool {
    others.iter().any(|other| {
        let first = sorted.partition_point(|it| it.end <= other.start);
        sorted.get(first).is_some_and(|it| it.start < other.end)
    })
}
