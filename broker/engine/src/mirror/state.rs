//! What a log and its shard store for links.

use alloc::collections::BTreeMap;
use alloc::format;

use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, Wall, mutant};
use serde::{Deserialize, Serialize};

use super::{FormerSource, LinkFence, LinkRole, MirrorFacts, Promotion, SourceMark};
use crate::group::GroupCursors;
use crate::shard::NUMBERS_PER_MS;

/// The shortest jump of a forced promotion. It counts if the source has jumped by a later clock.
const JUMP_MIN: u64 = 1 << 36;

/// The role of a log, and how far it has followed its source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogLink {
    pub(crate) role: LinkRole,
    /// The latest that the source has said, while the log is a mirror.
    pub(crate) source: Option<SourceMark>,
    pub(crate) former: Option<FormerSource>,
    /// The round of the latest progress.
    pub(crate) round: u64,
    pub(crate) lost: u64,
    /// No body was ever stored from this offset on.
    pub(crate) stored_end: Offset,
    /// The latest stored time that a partition has copied.
    pub(crate) stored_at: Wall,
    /// A mirror skips no offsets when its own shard is restored. Its promotion skips to here.
    pub(crate) floor: Offset,
}

impl LogLink {
    /// Changes the role of a log that ends at `end`. Returns where it has to end from now on.
    pub(crate) fn set_role(&mut self, role: &LinkRole, end: Offset, is_unused: bool) -> Offset {
        let old = core::mem::replace(&mut self.role, role.clone());
        let Some(new) = role.source.as_ref().filter(|_| old.source != role.source) else {
            return end;
        };
        self.round = 0;
        let Some(promotion) = new.promoted else {
            if old
                .mirror()
                .is_some_and(|it| it.cluster == new.cluster && it.logs == new.logs)
            {
                return end;
            }
            (self.source, self.former, self.lost, self.stored_end) = (None, None, 0, end);
            if is_unused {
                (self.floor, self.stored_end) = (self.floor.max(end), Offset::default());
            }
            return self.stored_end;
        };
        self.former = self.source.take().map(|source| FormerSource {
            cluster: new.cluster.clone(),
            log: source.log,
            life: source.life,
            end,
            promotion,
        });
        if promotion == Promotion::Planned || mutant!(PromotedWithoutJump) {
            return end.max(self.floor);
        }
        let by_time = Offset::new(new.since.as_millis().saturating_mul(NUMBERS_PER_MS));
        by_time.max(end.plus(JUMP_MIN)).max(self.floor)
    }

    /// Puts off a jump until the promotion. False if the log is no mirror.
    pub(crate) fn defers_jump(&mut self, next: Offset) -> bool {
        self.floor = self.floor.max(next);
        self.role.mirror().is_some()
    }

    pub(crate) fn note_source(&mut self, mark: &SourceMark) {
        let known = self.source.get_or_insert_default();
        (known.log, known.life) = (mark.log, mark.life);
        known.first = known.first.max(mark.first);
        known.tombstones = known.tombstones.max(mark.tombstones);
    }

    pub(crate) fn describe(&self, facts: &mut MirrorFacts) {
        facts.role.clone_from(&self.role);
        facts.mark.former.clone_from(&self.former);
        facts.lost = self.lost;
        if let Some(source) = &self.source {
            (facts.followed, facts.tombstones_seen) = (Some(source.life), source.tombstones);
        }
    }
}

/// What a shard knows of links beside the roles of its logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardLinks {
    pub(crate) fence: LinkFence,
    /// By epoch, the latest round that has set cursors of a group.
    pub(crate) rounds: BTreeMap<u64, u64>,
    /// The latest `LogLink::stored_at`.
    pub(crate) stored_at: Wall,
}

impl ShardLinks {
    pub(crate) fn check_log(&self, address: &Address, log: LogId) -> Result<(), Refusal> {
        if !self.fence.sealed.contains(&log) {
            return Ok(());
        }
        let text = format!("{address} is read-only here: it is handed over to another cluster");
        let refusal = Refusal::new(ErrorCode::NotAllowed, text).with("reason", "demoted");
        Err(refusal.with("address", format!("{address}")))
    }

    pub(crate) fn check_cursors(&self, cursors: &GroupCursors) -> Result<(), Refusal> {
        cursors.iter().try_for_each(|(topic, of_topic)| {
            of_topic
                .values()
                .try_for_each(|it| self.check_log(topic, it.log))
        })
    }
}
