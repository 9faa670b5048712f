//! Other nodes whose disks are nearly full. A leader refuses publishes if a voter has no room for
//! them, because acknowledged messages have to fit on the disks of all voters. Settling and
//! deleting go on.
//!
//! A node that is short of disk space reports that again and again to the nodes that lead shards.
//! If its reports stop, it has room again or cannot be reached; in both cases, its disk is no
//! reason to refuse publishes. So there is no cost as long as all nodes have room.
//!
//! Publishes are also refused while a restored cluster lacks its voters altogether.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use millrace_engine::catalogue::Roster;
use millrace_types::{ErrorCode, NodeId, Refusal, ShardId};
use parking_lot::{Mutex, MutexGuard};

use crate::base::refusals::not_yet;

/// Interval at which a node repeats its report that it is short of disk space.
pub(crate) const TOLD_EVERY: Duration = Duration::from_secs(1);
/// Time for which a report counts: two reports may be lost.
const COUNTS_FOR: Duration = Duration::from_secs(3);
/// Time after which a refused client should try again: disk space does not become free at once.
const RETRY_AFTER_MS: u64 = 1_000;

/// The reports of other nodes.
#[derive(Debug, Default)]
pub(crate) struct Shortages {
    /// Whether there are any reports. If not, `check` does not take the lock.
    any: AtomicBool,
    state: Mutex<ShortageState>,
}

#[derive(Debug, Default)]
struct ShortageState {
    short: BTreeMap<NodeId, Short>,
    /// By shard that this node leads: the other nodes that vote.
    voters: BTreeMap<ShardId, Vec<NodeId>>,
    awaits_replicas: bool,
}

/// The last report of one node.
#[derive(Clone, Copy, Debug)]
struct Short {
    free_bytes: u64,
    reserve_bytes: u64,
    until: Instant,
}

impl Shortages {
    /// Notes that a node has less free disk space than its reserve.
    pub(crate) fn note(&self, node: NodeId, free_bytes: u64, reserve_bytes: u64, now: Instant) {
        let short = Short {
            free_bytes,
            reserve_bytes,
            until: now + COUNTS_FOR,
        };
        if self.state().short.insert(node, short).is_none() {
            tracing::warn!(%node, free_bytes, reserve_bytes, "a node is short of disk space");
        }
        self.any.store(true, Ordering::Release);
    }

    /// Notes whether the roster still waits for the replicas of a restored cluster.
    pub(crate) fn follow(&self, roster: &Roster) {
        let mut state = self.state();
        state.awaits_replicas = roster.awaits_replicas();
        self.any.fetch_or(state.awaits_replicas, Ordering::Release);
    }

    /// True while publishes are refused because a restored cluster lacks replicas.
    pub(crate) fn awaits_replicas(&self) -> bool {
        self.state().awaits_replicas
    }

    /// Sets the other nodes that vote in a shard that this node leads.
    pub(crate) fn set_voters(&self, shard: ShardId, voters: Vec<NodeId>) {
        self.state().voters.insert(shard, voters);
    }

    /// Checks that all voters of a shard have room for another publish, which may take `lent`
    /// bytes of their reserves.
    ///
    /// # Errors
    /// `DISK_FULL`, with the first voter that has no room; `SHARD_UNAVAILABLE` after a restore.
    pub(crate) fn check(&self, shard: ShardId, lent: u64, now: Instant) -> Result<(), Refusal> {
        if !self.any.load(Ordering::Acquire) {
            return Ok(());
        }
        let mut state = self.state();
        if state.awaits_replicas {
            return Err(too_few_replicas());
        }
        state.short.retain(|_, short| short.until > now);
        if state.short.is_empty() {
            self.any.store(false, Ordering::Release);
        }
        let voters = state.voters.get(&shard).into_iter().flatten();
        let mut short = voters.filter_map(|node| Some((node, state.short.get(node)?)));
        let Some((node, short)) =
            short.find(|(_, it)| it.free_bytes < it.reserve_bytes.saturating_sub(lent))
        else {
            return Ok(());
        };
        let (free, reserve) = (short.free_bytes, short.reserve_bytes);
        let message = format!(
            "node {node}, which has a replica of shard {shard}, has {free} bytes free on its \
             disk; publishing needs the reserve of {reserve}"
        );
        Err(Refusal::new(ErrorCode::DiskFull, message)
            .with("node", node.to_string())
            .with("limit", reserve.to_string())
            .with("actual", free.to_string())
            .retry_after_millis(RETRY_AFTER_MS))
    }

    /// The other voters of a shard that are short, each with the bytes that its reserve lacks.
    pub(crate) fn lacking(&self, shard: ShardId, now: Instant) -> Vec<(NodeId, u64)> {
        let state = self.state();
        let voters = state.voters.get(&shard).into_iter().flatten();
        Vec::from_iter(voters.filter_map(|node| {
            let short = state.short.get(node).filter(|it| it.until > now)?;
            Some((*node, short.reserve_bytes.saturating_sub(short.free_bytes)))
        }))
    }

    fn state(&self) -> MutexGuard<'_, ShortageState> {
        self.state.lock()
    }
}

#[cold]
fn too_few_replicas() -> Refusal {
    let message = "the cluster was restored from a backup, and takes messages once all shards have \
                   their replicas";
    not_yet(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_without_room_counts_for_its_shards_until_it_is_silent() {
        let (now, shortages) = (Instant::now(), Shortages::default());
        let (one, two) = (ShardId::new(1), ShardId::new(2));
        let node = NodeId::new(7);
        shortages.set_voters(one, vec![NodeId::new(6), node]);
        shortages.set_voters(two, vec![NodeId::new(6)]);
        assert!(shortages.check(one, 0, now).is_ok());

        shortages.note(node, 5, 10, now);

        let refusal = shortages.check(one, 0, now).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::DiskFull);
        assert_eq!(refusal.metadata["node"], node.to_string());
        assert!(shortages.check(one, 5, now).is_ok());
        assert!(matches!(shortages.lacking(one, now)[..], [(_, 5)]));
        assert!(shortages.lacking(two, now).is_empty());
        assert!(shortages.check(two, 0, now).is_ok());
        assert!(shortages.check(one, 0, now + COUNTS_FOR).is_ok());
    }
}
