//! Reads and applies the state that a link copies beside its logs.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use millrace_types::{Address, LogId, Refusal};

use super::mirroring::{check_round, outdated};
use super::{Changes, Shard, own};
use crate::command::Command;
use crate::group::{COMMIT_CURSORS_MAX, CursorKey, GroupChange, GroupCursors, GroupName};
use crate::last_values::ValueContext;
use crate::limits::DEDUP_IDS_OF_SHARD_MAX;
use crate::log::Log;
use crate::mirror::{
    CopyChange, CopyStep, DELETED_EPOCH, DelayedIds, Demotion, IdCursor, IdPage, LaneFacts,
    LaneKey, LaneStep, LinkRole, Promotion,
};
use crate::outbox::LaneTarget;
use crate::outcome::Outcome;
use crate::refusal;

/// Number of ids, and of producers, with which a page is full.
const PAGE_IDS: usize = 4_096;

impl Shard {
    /// False if no queue or partition remembers a dedup id.
    #[must_use]
    pub const fn has_dedup_ids(&self) -> bool {
        self.dedup_ids > 0
    }

    /// The next ids and sequences of a log, and what is left to read.
    #[must_use]
    pub fn id_page(&self, log: LogId, mut asked: IdCursor) -> Option<(IdPage, IdCursor)> {
        let facts = self.mirror_facts(log, self.stamp.wall)?;
        let seen = self.log(log)?.seen().1;
        let has_stopped = facts.role.has_reached(Demotion::Stopped);
        let from = asked.producers.filter(|_| has_stopped).into_iter();
        let mut rest = from.flat_map(|key| self.producers.export((log, key)));
        let page = IdPage {
            log,
            source: facts.mark,
            kept_from: seen.first_message().unwrap_or(facts.end),
            ids: seen.export(&mut asked.offsets, PAGE_IDS, self.stamp),
            producers: rest.by_ref().take(PAGE_IDS).collect(),
        };
        asked.producers = rest.next().map(|it| it.key);
        Some((page, asked))
    }

    /// The ids of a delayed exchange from a place on.
    #[must_use]
    pub fn delayed_ids(&self, exchange: &Address, place: u64) -> DelayedIds {
        self.delays.ids(exchange, place, PAGE_IDS, self.stamp)
    }

    /// The groups after one whose cursors the link with this epoch has set.
    pub fn copied_groups(
        &self,
        epoch: u64,
        after: Option<GroupName>,
    ) -> impl Iterator<Item = &GroupName> {
        // No group has the default name, which is the lowest.
        let start = (epoch, after.unwrap_or_default());
        let marks = self.copies.groups.after(Some(start));
        marks
            .take_while(move |it| it.0.0 == epoch)
            .map(|it| &it.0.1)
    }

    /// What waits in this shard's outbox for a target.
    #[must_use]
    pub fn lane_facts(&self, target: LaneTarget) -> LaneFacts {
        let (lane, shard, life) = (target.lane(), self.id, self.life());
        let end = self.outbox.lane_end(lane);
        let end = end.unwrap_or_else(|| self.outbox.next_numbers().1);
        let first = self.outbox.lane_from(lane, 0).next();
        LaneFacts {
            key: LaneKey {
                target,
                shard,
                life,
            },
            numbers: first.map_or(end, |it| it.number)..end,
            messages: self.outbox.lane_load(lane).0,
        }
    }

    /// What links have copied of their sources' lanes.
    pub fn copied_lanes(&self) -> impl Iterator<Item = LaneFacts> {
        self.copies.lanes.facts()
    }

    /// Applies `MirrorChange::Copy`.
    pub(super) fn copy(
        &mut self,
        change: &CopyChange,
        changes: &mut Changes,
    ) -> Result<Outcome, Refusal> {
        let (epoch, links) = (change.epoch, self.links.as_ref());
        if !links.is_some_and(|it| it.fence.epochs.contains(&epoch)) {
            return Err(outdated(epoch));
        }
        let latest = self.copies.passes.entry(epoch).or_default();
        if !matches!(
            change.step,
            CopyStep::Lane(_)
                | CopyStep::Abandon
                | CopyStep::Transactions(_)
                | CopyStep::DelayedIds(..)
        ) {
            check_round(epoch, change.pass, *latest)?;
            *latest = change.pass;
        }
        match &change.step {
            CopyStep::Ids(pages) => pages.iter().try_for_each(|it| self.copy_ids(epoch, it))?,
            CopyStep::Values {
                exchange,
                origin,
                values,
            } => {
                let context = &mut ValueContext {
                    stamp: self.stamp,
                    skip: self.guard.skip,
                    held: &mut self.held,
                    changes,
                };
                self.last_values
                    .import(exchange, *origin, values, context)?;
            }
            CopyStep::Sessions(new) => {
                self.on_clients(changes, |clients, work| clients.import(epoch, new, work))?;
            }
            CopyStep::RemoveCursors(name, seen) => self.remove_cursors(epoch, name, seen),
            CopyStep::Lane(step) => return self.copy_lane(epoch, step, changes),
            CopyStep::Abandon => {
                self.copies.abandoned.insert(epoch);
            }
            CopyStep::Transactions(all) => {
                for copied in all {
                    self.transactions.import(self.id, copied, self.stamp);
                }
            }
            CopyStep::DelayedIds(exchange, page) => {
                let copied = self.delays.copy_ids(exchange, page, self.stamp);
                copied.ok_or_else(|| outdated(epoch))?;
                self.release_delayed(changes);
            }
        }
        Ok(Outcome::Done)
    }

    /// Follows a new fence, in which links may have ended.
    pub(super) fn end_copies(&mut self, changes: &mut Changes) {
        let Some(links) = self.links.clone() else {
            return;
        };
        let epochs = &links.fence.epochs;
        let (passes, groups) = (&mut self.copies.passes, &mut self.copies.groups);
        let stays = |epoch: u64| epoch == DELETED_EPOCH || epochs.contains(&epoch);
        if groups.keys().any(|it| !stays(it.0)) {
            let mut kept = BTreeSet::new();
            for (epoch, name) in groups.keys() {
                if stays(*epoch) {
                    kept.insert((*epoch, name.clone()));
                } else if self.copies.abandoned.contains(epoch) {
                    kept.insert((DELETED_EPOCH, name.clone()));
                }
            }
            *groups = kept.into_iter().map(|it| (it, ())).collect();
        }
        if passes.keys().any(|it| !epochs.contains(it)) {
            passes.retain(|epoch, _| epochs.contains(epoch));
            let abandoned = self.copies.abandoned.clone();
            self.copies.abandoned.retain(|it| epochs.contains(it));
            self.on_clients(changes, |clients, work| {
                clients.release_copies(epochs, &abandoned, work);
            });
        }
    }

    /// Passes the copies of lanes on whose targets are promoted or removed.
    pub(super) fn release_lanes(&mut self, changes: &mut Changes) {
        let is_mirror = |log| {
            self.link_of(log)
                .is_some_and(|it| it.role.mirror().is_some())
        };
        let ended = Vec::from_iter(self.copies.lanes.targets().filter(|it| !is_mirror(*it)));
        for log in ended {
            let (lanes, wall) = (&mut self.copies.lanes, self.stamp.wall);
            lanes.release(log, &mut self.outbox, wall, changes);
        }
    }

    fn copy_lane(
        &mut self,
        epoch: u64,
        step: &LaneStep,
        changes: &mut Changes,
    ) -> Result<Outcome, Refusal> {
        let log = step.key.target.log;
        let source = self.link_of(log).and_then(|it| it.role.mirror());
        let is_copied = source.is_some_and(|it| it.epoch == epoch);
        let target = self.log(log).filter(|_| is_copied);
        let owner = target.ok_or_else(|| outdated(epoch))?.seen().0.clone();
        let lanes = &mut self.copies.lanes;
        Ok(lanes.follow(step, &owner, &mut self.held, changes))
    }

    /// Records that a link has set cursors of a group, so that its deletion can follow.
    pub(super) fn note_copied_group(&mut self, epoch: u64, group: &GroupName) {
        if self.keeps_copies() {
            self.forget_inherited(group);
            self.copies.groups.add((epoch, group.clone()));
        }
    }

    /// The group's cursors are no longer those of a deleted link, so no new link removes them.
    pub(super) fn forget_inherited(&mut self, group: &GroupName) {
        if !self.copies.groups.is_empty() {
            self.copies.groups.remove(&(DELETED_EPOCH, group.clone()));
        }
    }

    /// Comes before a log gets a role. After a forced promotion, the sequences of producers may be
    /// behind what the source has confirmed, and would refuse their next batches.
    pub(super) fn note_role(&mut self, log: LogId, role: Option<&LinkRole>) {
        let promoted = role.and_then(|it| it.source.as_ref()?.promoted);
        if promoted == Some(Promotion::Forced)
            && self.keeps_copies()
            && (self.link_of(log)).is_some_and(|it| it.role.mirror().is_some())
        {
            self.producers.forget_log(log);
            self.schedule_producers();
        }
    }

    /// True from `COPIES_LEVEL` on, with which a shard also opens its balances.
    pub(super) fn keeps_copies(&self) -> bool {
        self.balances.is_open()
    }

    fn copy_ids(&mut self, epoch: u64, page: &IdPage) -> Result<(), Refusal> {
        let (log, stamp) = (page.log, self.stamp);
        let end = self.check_mirror(log, epoch, &page.source)?.end;
        let (before, of_shard) = (self.dedup_ids_of(log), self.dedup_ids);
        let found = (own(&mut self.partitions, log), own(&mut self.queues, log));
        let to: &mut dyn Log = match found {
            (Some(partition), _) => partition,
            (_, Some(queue)) => queue,
            (None, None) => return Err(refusal::no_such_log(log)),
        };
        let time = to.dedup_time(stamp);
        let (address, seen) = to.seen_mut();
        if of_shard >= DEDUP_IDS_OF_SHARD_MAX && !page.ids.is_empty() {
            let (what, limit) = ("dedup ids of its shard", DEDUP_IDS_OF_SHARD_MAX as u64);
            return Err(refusal::limit_reached(address, what, limit));
        }
        seen.import(&page.ids, page.kept_from..end, time, stamp.wall);
        self.recount(log, before);
        for producer in &page.producers {
            self.producers.import(log, producer, end, stamp.elapsed);
        }
        self.schedule_producers();
        Ok(())
    }

    fn remove_cursors(&mut self, epoch: u64, name: &GroupName, seen: &GroupCursors) {
        let mut keys = Vec::new();
        let idle = self.groups.get(name).filter(|it| it.member_count() == 0);
        for (topic, cursors) in idle.into_iter().flat_map(|it| it.cursors()) {
            for (partition, cursor) in cursors {
                if seen.get(topic).and_then(|it| it.get(partition)) == Some(cursor) {
                    let (topic, partition, log) = (topic.clone(), *partition, cursor.log);
                    keys.push(CursorKey {
                        topic,
                        partition,
                        log,
                    });
                }
            }
        }
        for some in keys.chunks(COMMIT_CURSORS_MAX) {
            let forget = Command::group(name.clone(), GroupChange::Forget(some.to_vec()));
            self.groups.apply(&forget, self.stamp);
        }
        let group = self.groups.get(name);
        if group.is_none_or(|it| it.cursors().is_empty()) {
            // Refused while the group has members, with which it is this cluster's own.
            let delete = Command::group(name.clone(), GroupChange::Delete);
            self.groups.apply(&delete, self.stamp);
            self.copies.groups.remove(&(epoch, name.clone()));
            self.forget_inherited(name);
        }
    }
}
