//! The clocks of the other nodes, and whether most of them agree.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_types::{NodeId, Wall};

use super::wall_clock::{difference, millis};

/// Clocks agree if they differ by no more than this: an answer may take a second, and clocks are
/// corrected in steps of a second.
const APART_MS_MAX: u64 = 2_000;
/// Time for which a reported clock is compared. Nodes report their time every second.
const HEARD_WITHIN: Duration = Duration::from_secs(10);
/// Time for which the node of a reported clock counts towards the number of all nodes.
const COUNTS_FOR: Duration = Duration::from_secs(3600);

/// The clocks of the other nodes, as they were reported last.
#[derive(Debug, Default)]
pub(super) struct Witnesses(BTreeMap<NodeId, PeerTime>);

#[derive(Debug)]
struct PeerTime {
    wall: Wall,
    at: Instant,
}

impl PeerTime {
    /// The time that this clock shows at `now`.
    fn wall(&self, now: Instant) -> Wall {
        self.wall.plus_millis(millis(now, self.at))
    }

    fn is_older(&self, than: Duration, now: Instant) -> bool {
        now.saturating_duration_since(self.at) > than
    }
}

impl Witnesses {
    /// Notes the time that a node has reported.
    pub(super) fn note(&mut self, node: NodeId, wall: Wall, now: Instant) {
        self.0.retain(|_, told| !told.is_older(COUNTS_FOR, now));
        self.0.insert(node, PeerTime { wall, at: now });
    }

    /// The time that more than half of all nodes show, including this one with `own`; `None` if
    /// there is no such time, or no other node.
    pub(super) fn majority(&self, own: Wall, now: Instant) -> Option<Wall> {
        let agree = |wall| self.agreeing(wall, now) + usize::from(is_near(own, wall));
        let mut candidates = std::iter::once(own).chain(self.walls(now));
        let all = self.0.len() + 1;
        candidates.find(|wall| all > 1 && agree(*wall) * 2 > all)
    }

    /// Number of other nodes that show this time.
    pub(super) fn agreeing(&self, wall: Wall, now: Instant) -> usize {
        self.walls(now).filter(|told| is_near(*told, wall)).count()
    }

    /// The nodes whose clocks are compared, because they have reported them lately.
    pub(super) fn nodes(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let all = self.0.iter();
        all.filter_map(move |(node, told)| (!told.is_older(HEARD_WITHIN, now)).then_some(*node))
    }

    pub(super) fn has_heard(&self, node: NodeId, since: Instant) -> bool {
        self.0.get(&node).is_some_and(|told| told.at >= since)
    }

    fn walls(&self, now: Instant) -> impl Iterator<Item = Wall> {
        let heard = self.0.values();
        let heard = heard.filter(move |told| !told.is_older(HEARD_WITHIN, now));
        heard.map(move |told| told.wall(now))
    }
}

/// Whether two clocks agree.
pub(super) fn is_near(a: Wall, b: Wall) -> bool {
    difference(a, b).unsigned_abs() <= APART_MS_MAX
}
