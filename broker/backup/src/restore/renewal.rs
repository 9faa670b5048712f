//! Changes the states in a backup into those with which the new cluster begins. Pure.
//!
//! The changes are made before the checkpoints are written, so no client, pump or timer can come
//! before them, whenever the node is killed.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use millrace_engine::catalogue::{REPLICATION_MAX, Refounding};
use millrace_engine::outcome::BodyChange;
use millrace_engine::{Catalogue, Expired, RENUMBER_LEVEL, Restored, Shard};
use millrace_storage::{LiveOffsets, ShardOutline};
use millrace_types::{
    Founder, Founding, FoundingDraft, LogId, NodeId, Offset, ReplicaId, ShardId, Wall,
};

use super::{RestoreError, RestoreOptions};
use crate::Backup;

/// All that the new cluster has in place of the earlier one's.
pub(super) struct Renewal {
    pub(super) founding: Founding,
    refounding: Refounding,
    restored: Restored,
    /// False if the new cluster stays at a feature level that earlier versions can read.
    renumbers: bool,
}

impl Renewal {
    pub(super) fn new(
        backup: &Backup,
        catalogue: &Catalogue,
        (node, now): (NodeId, Wall),
        options: &RestoreOptions,
    ) -> Result<Self, RestoreError> {
        let (manifest, replication) = (backup.manifest(), options.replication);
        let derived = || Founding::cluster_id_of([node]);
        let cluster_id = options.cluster_id.clone().unwrap_or_else(derived);
        if backup.name().cluster() == cluster_id {
            return Err(RestoreError::SameCluster(cluster_id));
        }
        if replication > REPLICATION_MAX {
            let text = format!("a shard has at most {REPLICATION_MAX} replicas, not {replication}");
            return Err(RestoreError::Options(text));
        }
        let peer = options.peer_address.clone();
        let founding = Founding::try_from(FoundingDraft {
            cluster_id,
            shards: catalogue.roster().founding_shards(),
            replication,
            founders: vec![Founder { node, peer }],
        });
        let founding = founding.map_err(|error| RestoreError::Options(error.to_string()))?;
        // Shards that were added after the founding take their numbers as ids. The catalogue gives
        // only higher ones from now on.
        let replica = |shard: ShardId| {
            let added = ReplicaId::new(shard.get().into());
            (shard, founding.replica(shard, node).unwrap_or(added))
        };
        let refounding = Refounding {
            node,
            peer_address: options.peer_address.clone(),
            replicas: manifest.shards.iter().map(|it| replica(it.shard)).collect(),
            replication,
            nodes: options.nodes,
            // This machine's clock may be behind that of the earlier cluster.
            at: now.max(manifest.moment.plus_millis(1)),
        };
        let restored = Restored {
            backup: backup.name().to_string(),
            moment: manifest.moment,
            is_held: options.is_held,
        };
        let level = catalogue.roster().feature_level();
        Ok(Self {
            founding,
            refounding,
            restored,
            renumbers: level.max(options.feature_level_max) >= RENUMBER_LEVEL,
        })
    }

    /// This node's replica of a shard of the backup.
    pub(super) fn replica(&self, shard: ShardId) -> ReplicaId {
        let replica = self.refounding.replicas.get(&shard);
        replica.copied().unwrap_or_default()
    }

    /// The replicas of shards that the founding record does not count.
    pub(super) fn added_replicas(&self) -> Vec<(ShardId, ReplicaId)> {
        let all = self.refounding.replicas.iter();
        let added = all.filter(|(shard, _)| shard.get() > self.founding.shards());
        added.map(|(shard, replica)| (*shard, *replica)).collect()
    }

    /// Returns the first state of a shard, and takes from its outline the bodies which that state
    /// does not need any more.
    pub(super) fn renew(
        &self,
        state: &[u8],
        outline: &mut ShardOutline,
    ) -> Result<Bytes, RestoreError> {
        let id = outline.shard;
        let invalid = |error| RestoreError::invalid(id, error);
        let misfit = || RestoreError::invalid(id, "its state is not that of its messages");
        if id == ShardId::METADATA {
            let mut catalogue = Catalogue::restore(state).map_err(invalid)?;
            if catalogue.applied() != outline.index {
                return Err(misfit());
            }
            catalogue.mark_restored(&self.restored);
            let refounded = catalogue.refound(&self.refounding);
            refounded.map_err(|refusal| RestoreError::invalid(id, refusal.message))?;
            if self.renumbers {
                catalogue.renumber(self.refounding.at);
            }
            return Ok(catalogue.snapshot().into());
        }
        let mut shard = Shard::restore(state).map_err(invalid)?;
        if (shard.id(), shard.applied()) != (id, outline.index) {
            return Err(misfit());
        }
        shard.mark_restored(&self.restored);
        discard(outline, shard.begin_from_backup(self.refounding.at))?;
        if self.renumbers {
            // The end of a hold is the decision about expired messages.
            let expired = match self.restored.is_held {
                true => Expired::Remove,
                false => Expired::Keep,
            };
            shard.renumber_backup(self.refounding.at, expired);
        }
        Ok(shard.snapshot().into())
    }
}

fn discard(outline: &mut ShardOutline, changes: Vec<BodyChange>) -> Result<(), RestoreError> {
    let mut dead: BTreeMap<LogId, Vec<Range<Offset>>> = BTreeMap::new();
    for change in changes {
        let (log, ranges) = match change {
            BodyChange::Discard { log, offsets } => (log, vec![offsets]),
            BodyChange::Thin { log, offsets } => (log, offsets),
            BodyChange::DiscardAll { log } => {
                let all = Offset::default()..Offset::new(u64::MAX);
                (log, vec![all])
            }
            BodyChange::Store { .. } => {
                return Err(RestoreError::invalid(outline.shard, "a body is missing"));
            }
        };
        dead.entry(log).or_default().extend(ranges);
    }
    for log in &mut outline.logs {
        if let Some(dead) = dead.remove(&log.log) {
            log.live = without(&log.live, dead);
        }
    }
    outline.logs.retain(|log| log.live.messages() > 0);
    Ok(())
}

fn without(live: &LiveOffsets, mut dead: Vec<Range<Offset>>) -> LiveOffsets {
    dead.sort_unstable_by_key(|range| range.start);
    let end = live.span().end;
    dead.push(end..end);
    let mut from = Offset::default();
    let between = dead.into_iter().filter_map(|range| {
        let kept = from..range.start;
        from = from.max(range.end);
        (kept.start < kept.end).then_some(kept)
    });
    let mut alive = live.ranges().peekable();
    let mut kept = Vec::new();
    for range in between {
        while let Some(next) = alive.peek().filter(|next| next.start < range.end).cloned() {
            let both = next.start.max(range.start)..next.end.min(range.end);
            kept.extend((both.start < both.end).then_some(both));
            if next.end > range.end {
                break;
            }
            alive.next();
        }
    }
    kept.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(pairs: &[(u64, u64)]) -> Vec<Range<Offset>> {
        let range = |(start, end): &(u64, u64)| Offset::new(*start)..Offset::new(*end);
        pairs.iter().map(range).collect()
    }

    #[test]
    fn discarded_bodies_leave_the_live_offsets() {
        let live: LiveOffsets = ranges(&[(2, 10), (20, 30)]).into_iter().collect();
        let left = |dead| without(&live, ranges(dead)).ranges().collect::<Vec<_>>();

        assert_eq!(left(&[]), ranges(&[(2, 10), (20, 30)]));
        assert_eq!(left(&[(0, u64::MAX)]), []);
        assert_eq!(
            left(&[(29, 40), (4, 5), (8, 22), (9, 12)]),
            ranges(&[(2, 4), (5, 8), (22, 29)])
        );
    }
}
