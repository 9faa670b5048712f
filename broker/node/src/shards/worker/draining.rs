//! Drains a worker: hands its leaderships to other nodes, finishes work in flight, and makes a last
//! checkpoint of the shards that no other node leads.
//!
//! Shards that this node only follows do not delay the drain. The journal has all their entries,
//! and their leaders keep sending new ones, so that no checkpoint would be the last.

use std::time::{Duration, Instant};

use super::Worker;
use super::input::Input;
use crate::base::reply::Reply;

/// How often a draining worker checks the progress of the journal.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// If the journal makes no progress for this long, because the disk is full or broken, the drain
/// ends anyway. A checkpoint has time to free some room by then. The entries that still wait were
/// never acknowledged as stored.
const IN_VAIN: Duration = Duration::from_secs(10);
/// How long to wait for other nodes to take over leaderships: a few election timeouts.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(5);

/// A drain in progress.
pub(super) struct Draining {
    reply: Reply<()>,
    pub(super) look_at: Instant,
    /// When the journal last made progress or had nothing to write.
    pub(super) moved_at: Instant,
    hand_over_until: Instant,
}

/// A hand-over of leaderships while the node still serves.
pub(super) struct Leaving {
    /// Answered when no leadership is left or time is up; `None` after that.
    reply: Option<Reply<()>>,
    until: Instant,
    pub(super) look_at: Instant,
}

impl Leaving {
    pub(super) fn new(reply: Reply<()>, now: Instant) -> Self {
        Self {
            reply: Some(reply),
            until: now + HAND_OVER_WITHIN,
            look_at: now,
        }
    }
}

impl Draining {
    pub(super) fn new(reply: Reply<()>, now: Instant) -> Self {
        Self {
            reply,
            look_at: now,
            moved_at: now,
            hand_over_until: now + HAND_OVER_WITHIN,
        }
    }

    /// Whether work in flight has made no progress for too long.
    fn is_in_vain(&mut self, in_flight: bool, now: Instant) -> bool {
        self.look_at = now + LOOK_EVERY;
        if !in_flight {
            self.moved_at = now;
        }
        now.saturating_duration_since(self.moved_at) >= IN_VAIN
    }
}

impl Worker {
    /// Continues a requested hand-over of leaderships. Answers when it is complete. After that,
    /// hands over again if this node is elected once more.
    pub(super) fn go_on_leaving(&mut self, now: Instant) {
        let Some(mut leaving) = self.leaving.take().filter(|_| self.draining.is_none()) else {
            return;
        };
        if leaving.reply.is_some() || leaving.look_at <= now {
            leaving.look_at = now + LOOK_EVERY;
            let leaves = self.leave() && now < leaving.until;
            if let Some(reply) = leaving.reply.take_if(|_| !leaves) {
                reply.answer(Ok(()));
            }
        }
        self.leaving = Some(leaving);
    }

    /// Continues a requested drain: hands over leaderships, finishes work in flight, makes last
    /// checkpoints, then answers. If a checkpoint fails, for example because the disk is full, it
    /// is left out: the journal has all entries.
    pub(super) fn go_on_draining(&mut self, now: Instant) {
        let Some(mut draining) = self.draining.take() else {
            return;
        };
        let leaves = now < draining.hand_over_until && self.leave();
        for (_, shard) in self.shards.all_mut() {
            if !shard.log().follows() && shard.is_idle() {
                shard.checkpoint(true, now);
            }
        }
        let done = !leaves && self.has_finished(now);
        let in_flight = self.shards.all().any(|(_, shard)| shard.is_writing());
        if done || draining.is_in_vain(in_flight, now) {
            draining.reply.answer(Ok(()));
        } else {
            self.draining = Some(draining);
        }
    }

    /// Starts to hand over all leaderships. Returns whether any handover is in progress.
    fn leave(&mut self) -> bool {
        let mut leaves = false;
        for (_, shard) in self.shards.all_mut() {
            leaves |= shard.log_mut().leave();
        }
        leaves
    }

    fn has_finished(&self, now: Instant) -> bool {
        let from_peers = |input: &Input| matches!(input, Input::Peer(_));
        self.waiting.iter().all(from_peers)
            && self.shards.all().all(|(_, shard)| {
                shard.log().follows() || (shard.is_idle() && shard.is_covered(now))
            })
    }
}
