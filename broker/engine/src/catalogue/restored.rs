//! The catalogue of a restored cluster: its hold, and the objects that wait for their resources.
//!
//! A *waiting* object is frozen like an orphan, and never expires. A removal by the operator or a
//! topology file does not touch it, because they cannot know whether its resource is still to come.
//! A declaration takes it, and a client may delete it. Unlike an orphan, it stays a target of
//! exchanges, so that messages for it wait or are refused, and its topics keep their messages.

use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, Wall};

use super::Catalogue;
use super::clients::Origin;
use super::links::Ancestor;
use super::placed::{Placed, PlacedState};
use super::topology::Topology;
use crate::command::Command;
use crate::mirror::COPIES_LEVEL;
use crate::restored::{HoldStage, Restored};

/// A topic, and a waiting queue that is bound to it.
pub(super) type WaitingBinding = (Address, Arc<Address>);

impl Catalogue {
    /// Prepares the state from a backup, before anything else is applied to it. Keeps the applied
    /// index and the roster.
    pub fn mark_restored(&mut self, restored: &Restored) {
        let cluster = restored.backup.rsplit_once('/').map(|it| it.0);
        let cluster = cluster.filter(|_| self.roster.feature_level() >= COPIES_LEVEL);
        let topology = &mut self.topology;
        topology.restored = Some(Arc::new(restored.clone()));
        topology.objects.for_each_mut(|placed| {
            if placed.ancestor.is_none()
                && let Some((cluster, &(_, log))) = cluster.zip(placed.partitions().first())
            {
                let cluster = cluster.into();
                placed.ancestor = Some(Arc::new(Ancestor { cluster, log }));
            }
            if placed.origin != Origin::Client && placed.state == PlacedState::Active {
                placed.state = PlacedState::Waiting;
            }
        });
        topology.index_waiting();
        topology.end_unfinished_handovers();
        // Any file may take the waiting objects, also one that the old cluster had replaced.
        topology.files.clear();
        topology.release_policies();
        topology.list_all_homes();
        let listeners = topology.listeners.iter();
        let of_nodes = listeners.filter(|(_, it)| it.homes().is_none());
        for listener in of_nodes.cloned().collect::<Vec<_>>() {
            topology.listeners.remove(&listener);
        }
        self.configure_all(self.topology.revision.saturating_add(1));
    }

    /// The command for a data shard that has applied a revision; `None` if the shard knows whether
    /// the cluster is held. `HoldStage::Held` has to reach the shard before any other change, and
    /// `HoldStage::Ended` after all of them.
    #[must_use]
    pub fn hold_command(&self, applied: u64, stage: HoldStage) -> Option<Command> {
        let present = match self.topology.is_held() {
            true => HoldStage::Held,
            false => HoldStage::Ended,
        };
        let is_news = applied < self.topology.hold_revision;
        (is_news && stage == present).then_some(Command::Hold { stage })
    }

    /// Does for shards that are added later, and for orphans, what `Command::Renumber` does. The
    /// catalogue of an older backup rises to the feature level that this needs.
    pub fn renumber(&mut self, at: Wall) {
        Arc::make_mut(&mut self.roster).require_level(crate::RENUMBER_LEVEL);
        self.topology.renumbered_at = self.topology.renumbered_at.max(Some(at));
        self.topology.keeps_orphans = self.index.first_expiry().is_some_and(|it| it <= at);
    }

    /// Applies `CatalogueCommand::Resume`; false if nothing has waited for it.
    pub(super) fn resume(&mut self, now: Wall) -> bool {
        let kept_orphans = core::mem::take(&mut self.topology.keeps_orphans);
        let restored = self.topology.restored.as_mut();
        let Some(restored) = restored.filter(|it| it.is_held) else {
            return kept_orphans;
        };
        Arc::make_mut(restored).is_held = false;
        self.change_for_client(now, |change| change.rebound(core::iter::empty()));
        self.topology.hold_revision = self.topology.revision;
        true
    }
}

impl Topology {
    /// The backup from which the cluster began, if it did.
    #[must_use]
    pub fn restored(&self) -> Option<&Restored> {
        self.restored.as_deref()
    }

    /// The time of the latest restore, from a backup or from old volumes.
    #[must_use]
    pub const fn renumbered_at(&self) -> Option<Wall> {
        self.renumbered_at
    }

    /// True while the cluster delivers nothing, and removes nothing because of time.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.restored().is_some_and(|it| it.is_held)
    }

    /// True if no orphan expires until the cluster is resumed.
    #[must_use]
    pub fn keeps_orphans(&self) -> bool {
        self.keeps_orphans || self.is_held()
    }

    /// True if a waiting queue is bound to a topic, which therefore has to keep its messages.
    #[must_use]
    pub fn has_waiting_queue(&self, topic: &Address) -> bool {
        let mut from = self.waiting_bindings.seek(|(of, _)| of < topic);
        from.next().is_some_and(|(of, _)| of == topic)
    }

    /// Computes `waiting_bindings` from the stored state.
    pub(super) fn index_waiting(&mut self) {
        for binding in self.objects.iter().flat_map(waiting_bindings) {
            self.waiting_bindings.insert(binding);
        }
    }

    /// Adjusts `waiting_bindings` after an object was replaced.
    pub(super) fn reindex_waiting(&mut self, old: Option<&Placed>, new: Option<&Placed>) {
        for binding in old.into_iter().flat_map(waiting_bindings) {
            self.waiting_bindings.remove(&binding);
        }
        for binding in new.into_iter().flat_map(waiting_bindings) {
            self.waiting_bindings.insert(binding);
        }
    }
}

/// Includes removed bindings, which may still have messages to copy.
fn waiting_bindings(placed: &Placed) -> Vec<WaitingBinding> {
    if placed.state != PlacedState::Waiting || !placed.address.is_queue() {
        return Vec::new();
    }
    let remembered = placed.history.iter().map(|dated| &dated.binding.topic);
    let topics = placed.topics().chain(remembered);
    let binding = |topic: &Address| (topic.clone(), Arc::clone(&placed.address));
    topics.map(binding).collect()
}
