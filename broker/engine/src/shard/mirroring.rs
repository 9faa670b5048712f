//! Checks the epoch and source of a link's commands, and passes them to logs and groups.

use alloc::format;
use alloc::string::ToString as _;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use millrace_types::{ErrorCode, LogId, Offset, Refusal, Wall, mutant};

use super::{Changes, Shard, own};
use crate::balance::Intake;
use crate::command::Command;
use crate::group::{GroupChange, GroupCursor, GroupCursors, GroupFault};
use crate::mirror::{
    DelayChange, GroupProgress, KAFKA_LOGS, LogLink, MirrorAppend, MirrorChange, MirrorFacts,
    MirrorRun, ProgressPage, QueueProgress, SourceMark,
};
use crate::outcome::{BodyChange, Effect, Outcome};
use crate::refusal;

impl Shard {
    /// Changes when the shard is restored or has lost its data.
    #[must_use]
    pub const fn life(&self) -> u64 {
        self.first_offset.get()
    }

    /// What a link has to know of a queue or partition at this time of day.
    #[must_use]
    pub fn mirror_facts(&self, log: LogId, now: Wall) -> Option<MirrorFacts> {
        let mut facts = match self.queue(log) {
            Some(queue) => queue.mirror_facts(self.first_offset),
            None => self.partition(log)?.mirror_facts(now),
        };
        (facts.mark.log, facts.mark.life) = (log, self.life());
        if let Some(link) = self.link_of(log) {
            link.describe(&mut facts);
        }
        Some(facts)
    }

    /// The state of a queue at these offsets, or at as many of the first as fit into a page.
    #[must_use]
    pub fn progress_page(&self, log: LogId, offsets: Range<Offset>) -> Option<ProgressPage> {
        let mut page = self.queue(log)?.progress_page(offsets, self.stamp);
        page.source = self.mirror_facts(log, self.stamp.wall)?.mark;
        Some(page)
    }

    /// The stored time of a batch that a log takes at `wall`. It is later if the log has copied
    /// messages of a source whose clock was ahead.
    #[must_use]
    #[inline]
    pub fn stored_time(&self, log: LogId, wall: Wall) -> Wall {
        match &self.links {
            Some(links) if links.stored_at > wall => {
                self.link_of(log).map_or(wall, |it| it.stored_at.max(wall))
            }
            _ => wall,
        }
    }

    /// Applies `Command::Mirror`.
    #[inline(never)]
    pub(super) fn mirror(&mut self, command: &Command, changes: &mut Changes) -> Outcome {
        let outcome = match command.mirror_change() {
            None => Ok(Outcome::Done),
            Some(MirrorChange::Append(append)) => self.append_mirrored(append, changes),
            Some(MirrorChange::Queue(progress)) => self.follow_queue(progress, changes),
            Some(MirrorChange::Group(progress)) => self.follow_group(progress),
            Some(MirrorChange::Delayed(change)) => self.follow_delayed(change, changes),
            Some(MirrorChange::Copy(change)) => self.copy(change, changes),
            Some(MirrorChange::Fence(fence)) => {
                let links = Arc::make_mut(self.links.get_or_insert_default());
                if links.fence.revision <= fence.revision {
                    links.fence.clone_from(fence);
                    links.rounds.retain(|epoch, _| fence.epochs.contains(epoch));
                    self.delays.set_stages(&fence.exchanges, self.held.end());
                    self.release_delayed(changes);
                    self.end_copies(changes);
                }
                Ok(Outcome::Done)
            }
        };
        outcome.unwrap_or_else(Outcome::Refused)
    }

    /// Applies `Command::Group`.
    pub(super) fn change_group(&mut self, command: &Command) -> Outcome {
        let mut committer = None;
        if let Command::Group {
            group,
            group_change,
        } = command
            && let Some(GroupChange::Commit { cursors, .. } | GroupChange::Advance(_, cursors)) =
                group_change.as_deref()
        {
            if let Err(refusal) = self.check_unsealed(cursors) {
                return Outcome::Refused(refusal);
            }
            committer = Some(group);
        }
        let outcome = self.groups.apply(command, self.stamp);
        if outcome == Outcome::Done {
            self.supersede_pending(command);
            if let Some(group) = committer {
                self.forget_inherited(group);
            }
        }
        outcome
    }

    /// Refuses cursors in a topic that another cluster takes over.
    pub(super) fn check_unsealed(&self, cursors: &GroupCursors) -> Result<(), Refusal> {
        self.links
            .as_ref()
            .map_or(Ok(()), |it| it.check_cursors(cursors))
    }

    pub(super) fn link_of(&self, log: LogId) -> Option<&LogLink> {
        match self.queue(log) {
            Some(queue) => queue.link.as_deref(),
            None => self.partition(log)?.link.as_deref(),
        }
    }

    pub(super) fn check_mirror(
        &self,
        log: LogId,
        epoch: u64,
        source: &SourceMark,
    ) -> Result<MirrorFacts, Refusal> {
        let found = self.mirror_facts(log, self.stamp.wall).zip(self.log(log));
        let (facts, to) = found.ok_or_else(|| refusal::no_such_log(log))?;
        let address = to.seen().0;
        if mutant!(OldEpochAccepted)
            && facts
                .role
                .source
                .as_ref()
                .is_some_and(|it| it.epoch > epoch)
        {
            return Ok(facts);
        }
        if facts
            .role
            .mirror()
            .is_none_or(|it| it.epoch != epoch || it.logs.is_empty())
        {
            return Err(outdated(epoch));
        }
        if self.queue(log).is_some_and(|it| it.is_frozen())
            || self.partition(log).is_some_and(|it| it.is_frozen())
        {
            return Err(refusal::orphaned(address));
        }
        let checked = facts.check_history(source, source.former.as_ref());
        checked.map_err(|fault| fault.refusal(address))?;
        Ok(facts)
    }

    fn append_mirrored(
        &mut self,
        append: &MirrorAppend,
        changes: &mut Changes,
    ) -> Result<Outcome, Refusal> {
        append.check()?;
        let log = append.log;
        let facts = self.check_mirror(log, append.epoch, &append.source)?;
        let stored_end = self.link_of(log).map_or(facts.end, |it| it.stored_end);
        let is_misplaced = append.runs.first().is_some_and(|it| it.first < stored_end)
            || (facts.is_queue && append.runs.iter().any(|it| it.batch.is_packed));
        if append.from != facts.end && !mutant!(MirroredTwice) {
            return Ok(Outcome::Cursor(facts.end));
        }
        if is_misplaced && !mutant!(MirroredTwice) {
            return Err(refusal::invalid(
                "the source has sent a misplaced packed batch",
            ));
        }
        let (holes, stored_end) = store_runs(append, stored_end, changes);
        let copies = append.runs.iter().flat_map(MirrorRun::messages);
        let copies: u64 = copies.map(|it| it.start.until(it.end)).sum();
        // A trim beyond the end only counts what was missed. The records here stay until the
        // driver repeats it, when the results of their consumers have arrived.
        let mut source = append.source.clone();
        let is_overtaken = source.first > append.from && facts.messages > 0;
        if is_overtaken && source.log.get() & KAFKA_LOGS == 0 && self.keeps_copies() {
            source.first = Offset::default();
        }
        let note = |link: &mut LogLink| {
            link.stored_end = stored_end;
            link.note_source(&source);
        };
        if let Some(partition) = own(&mut self.partitions, log) {
            let before = partition.messages();
            partition.append_mirrored(append);
            partition.bound_spans(changes);
            changes.enter(partition.topic().namespace(), Intake::Mirrored, copies);
            changes.explain(before, partition.messages());
            let link = partition.link.get_or_insert_default();
            note(link);
            let links = Arc::make_mut(self.links.get_or_insert_default());
            links.stored_at = links.stored_at.max(link.stored_at);
            if !holes.is_empty() {
                changes.bodies.push(BodyChange::Thin {
                    log,
                    offsets: holes,
                });
            }
            changes.effects.push(Effect::Appended {
                log,
                end: partition.stable_end(),
            });
            return Ok(Outcome::Done);
        }
        let discard = |offsets| BodyChange::Discard { log, offsets };
        changes.bodies.extend(holes.into_iter().map(discard));
        Ok(self.on_queue(log, changes, |queue, changes| {
            queue.append_mirrored(append);
            changes.enter(queue.address().namespace(), Intake::Mirrored, copies);
            note(queue.link.get_or_insert_default());
            Outcome::Done
        }))
    }

    fn follow_queue(
        &mut self,
        progress: &QueueProgress,
        changes: &mut Changes,
    ) -> Result<Outcome, Refusal> {
        let (log, page, stamp) = (progress.log, &progress.page, self.stamp);
        page.check()?;
        self.check_mirror(log, progress.epoch, &page.source)?;
        let latest = self.link_of(log).map_or(0, |it| it.round);
        check_round(progress.epoch, progress.round, latest)?;
        Ok(self.on_queue(log, changes, |queue, _| {
            let link = queue.link.get_or_insert_default();
            link.round = progress.round;
            link.note_source(&page.source);
            queue.follow_progress(page, stamp)
        }))
    }

    fn follow_delayed(
        &mut self,
        change: &DelayChange,
        changes: &mut Changes,
    ) -> Result<Outcome, Refusal> {
        let links = self.links.as_ref();
        if !links.is_some_and(|it| it.fence.epochs.contains(&change.epoch)) {
            return Err(outdated(change.epoch));
        }
        let outcome = self.delays.follow(change, &mut self.held, changes);
        self.release_delayed(changes);
        outcome.ok_or_else(|| outdated(change.epoch))
    }

    fn follow_group(&mut self, progress: &GroupProgress) -> Result<Outcome, Refusal> {
        let (group, epoch, round) = (&progress.group, progress.epoch, progress.round);
        let links = self.links.as_mut();
        let links =
            links.filter(|it| it.fence.epochs.contains(&epoch) || mutant!(OldEpochAccepted));
        let links = links.ok_or_else(|| outdated(epoch))?;
        check_round(epoch, round, links.rounds.get(&epoch).copied().unwrap_or(0))?;
        let known = self.groups.get(group);
        if known.is_some_and(|it| it.member_count() > 0) {
            return Err(GroupFault::HasMembers.refusal(group));
        }
        let has_moved = progress.cursors.iter().any(|(topic, new)| {
            let old = known.and_then(|it| it.cursors().get(topic));
            let is_from_kafka = !new.is_empty() && !GroupCursor::has_moved(new);
            is_from_kafka && old.is_some_and(GroupCursor::has_moved)
        });
        if has_moved {
            return Ok(Outcome::Done);
        }
        self.groups
            .commit(group, &progress.cursors, &[], self.stamp)?;
        Arc::make_mut(links).rounds.insert(epoch, round);
        self.note_copied_group(epoch, group);
        Ok(Outcome::Done)
    }
}

/// Stores one body for each run. Returns the offsets from `from` on that have no message, up to the
/// end of the last body, and that end.
fn store_runs(
    append: &MirrorAppend,
    mut from: Offset,
    changes: &mut Changes,
) -> (Vec<Range<Offset>>, Offset) {
    let mut holes = Vec::new();
    for run in &append.runs {
        let (log, offsets) = (append.log, run.offsets());
        for taken in run
            .messages()
            .chain(core::iter::once(offsets.end..offsets.end))
        {
            holes.extend(Some(from..taken.start).filter(|it| !it.is_empty()));
            from = taken.end;
        }
        changes.bodies.push(BodyChange::Store { log, offsets });
    }
    (holes, from)
}

pub(super) fn check_round(epoch: u64, round: u64, latest: u64) -> Result<(), Refusal> {
    match latest > round {
        true => Err(outdated(epoch).with("round", latest.to_string())),
        false => Ok(()),
    }
}

pub(super) fn outdated(epoch: u64) -> Refusal {
    let text = format!("epoch {epoch} of a link, or this round of it, is not in force here");
    Refusal::new(ErrorCode::RevisionConflict, text)
}
