//! The leader of each shard, as far as this node knows from its own replicas. The information may
//! be outdated, so every node checks by itself whether it leads.

use std::collections::{BTreeMap, BTreeSet};

use millrace_types::{NodeId, ShardId, Term};
use tokio::sync::watch;

/// The leader of a shard, as this node knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Led {
    /// There is no leader, or it is unknown.
    #[default]
    Nobody,
    /// This node leads.
    Here,
    /// Another node leads.
    There(NodeId),
}

/// The leader of a shard and its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) led: Led,
    /// `None` if this node learned the leader from another node.
    pub(crate) term: Option<Term>,
}

/// The leaders of all shards, as this node knows them.
#[derive(Debug)]
pub(crate) struct Leaders(watch::Sender<BTreeMap<ShardId, Leadership>>);

impl Leaders {
    /// Starts without any known leader.
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(BTreeMap::new()))
    }

    /// Changes the leader of a shard that another node has named. The term stays known if the
    /// leader is the same.
    pub(crate) fn set(&self, shard: ShardId, led: Led) {
        self.change(shard, led, None);
    }

    /// Changes the leader of a shard and its term.
    pub(crate) fn elected(&self, shard: ShardId, led: Led, term: Term) {
        let term = (led != Led::Nobody).then_some(term);
        self.change(shard, led, term);
    }

    fn change(&self, shard: ShardId, led: Led, term: Option<Term>) {
        self.0.send_if_modified(|leaders| {
            let before = leaders.get(&shard).copied().unwrap_or_default();
            let known = before.term.filter(|_| before.led == led);
            let term = term.or(known);
            let after = Leadership { led, term };
            let changed = after != before;
            if changed {
                leaders.insert(shard, after);
            }
            changed
        });
    }

    /// The leader of a shard.
    pub(crate) fn get(&self, shard: ShardId) -> Led {
        let leaders = self.0.borrow();
        leaders.get(&shard).copied().unwrap_or_default().led
    }

    /// The term of a shard's leader; `None` if it is not known here.
    pub(crate) fn term(&self, shard: ShardId) -> Option<Term> {
        self.0.borrow().get(&shard)?.term
    }

    /// All other nodes that lead a shard.
    pub(crate) fn others(&self) -> BTreeSet<NodeId> {
        let leaders = self.0.borrow();
        let others = leaders
            .values()
            .filter_map(|leadership| match leadership.led {
                Led::There(node) => Some(node),
                Led::Here | Led::Nobody => None,
            });
        others.collect()
    }

    /// The leaders of all shards, and a way to wait for the next change.
    pub(crate) fn watch(&self) -> watch::Receiver<BTreeMap<ShardId, Leadership>> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_wakes_those_who_wait() {
        let (leaders, shard) = (Leaders::new(), ShardId::new(3));
        let mut watch = leaders.watch();
        leaders.set(shard, Led::Nobody);
        assert!(!watch.has_changed().unwrap());
        leaders.set(shard, Led::There(NodeId::new(7)));
        assert!(watch.has_changed().unwrap());
        watch.mark_unchanged();
        leaders.set(shard, Led::There(NodeId::new(7)));
        assert!(!watch.has_changed().unwrap());
        assert_eq!(leaders.get(shard), Led::There(NodeId::new(7)));
        assert_eq!(leaders.get(ShardId::new(4)), Led::Nobody);
        leaders.elected(shard, Led::There(NodeId::new(7)), Term::new(5));
        assert!(watch.has_changed().unwrap());
        leaders.set(shard, Led::There(NodeId::new(7)));
        assert_eq!(leaders.term(shard), Some(Term::new(5)));
        leaders.set(shard, Led::There(NodeId::new(8)));
        assert_eq!(leaders.term(shard), None);
    }
}
