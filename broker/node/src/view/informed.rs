//! Which topology revision each other node knows, according to its answers. A client that has
//! declared a queue may use it through any node at once, so the call waits until the other nodes
//! know the queue.
//!
//! A node that does not answer is left out for a while. If clients still reach it, it asks the
//! leader of the catalogue before it reports that a queue does not exist.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_types::NodeId;
use parking_lot::{Mutex, MutexGuard};

/// How long calls do not wait for a node after it did not answer: longer than most restarts take.
const LEFT_OUT: Duration = Duration::from_secs(5);

/// What is known of each node.
#[derive(Debug, Default)]
pub(crate) struct Informed(Mutex<BTreeMap<NodeId, Knowledge>>);

#[derive(Clone, Copy, Debug, Default)]
struct Knowledge {
    /// The highest topology revision that the node has confirmed.
    revision: u64,
    left_out_until: Option<Instant>,
}

impl Informed {
    /// Whether a call has to wait until a node knows a revision.
    pub(crate) fn needs(&self, node: NodeId, revision: u64, now: Instant) -> bool {
        let known = self.lock().get(&node).copied().unwrap_or_default();
        known.revision < revision && known.left_out_until.is_none_or(|until| until <= now)
    }

    /// Whether a node has confirmed that it knows a revision.
    pub(crate) fn knows(&self, node: NodeId, revision: u64) -> bool {
        let known = self.lock().get(&node).copied();
        known.is_some_and(|known| known.revision >= revision)
    }

    /// Notes a node's answer, or that it has not answered in time.
    pub(crate) fn note(&self, node: NodeId, answer: Option<u64>, now: Instant) {
        let mut nodes = self.lock();
        let known = nodes.entry(node).or_default();
        known.left_out_until = match answer {
            Some(_) => None,
            None => Some(now + LEFT_OUT),
        };
        known.revision = known.revision.max(answer.unwrap_or(0));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Knowledge>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_is_left_out_for_a_while() {
        let (informed, node, now) = (Informed::default(), NodeId::new(1), Instant::now());
        assert!(informed.needs(node, 5, now));
        informed.note(node, Some(5), now);
        assert!(!informed.needs(node, 5, now));
        assert!(informed.needs(node, 6, now));
        informed.note(node, None, now);
        assert!(!informed.needs(node, 6, now));
        assert!(informed.needs(node, 6, now + LEFT_OUT));
    }
}
