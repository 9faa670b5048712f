//! A queue on either side of a link. A standby takes its source's messages whatever its limits are,
//! and removes only those that the source no longer has.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};

use millrace_types::{Elapsed, Offset, Refusal, Stamp, Wall, mutant};

use super::ledger::{DeliveryState, Entering, Exception, Ledger};
use super::{Queue, Way};
use crate::balance::Fate;
use crate::command::LeaseId;
use crate::marks::Mark;
use crate::mirror::{
    BindingCursor, Demotion, FailedMessage, Leeway, LinkRole, MirrorAppend, MirrorFacts,
    PAGE_FAILED_MAX, ProgressPage,
};
use crate::outcome::Outcome;
use crate::removed::{Exit, ExitCounts};

/// Upper bound of the single messages and runs that one command removes.
const REMOVED_MAX: usize = 8_192;
/// An expiry counts for the leeway from this time before it.
const EXPIRY_NEAR_MS: u64 = 30_000;

impl Queue {
    /// True if the queue's bindings copy nothing: it is frozen, a standby, or handed over.
    #[must_use]
    pub fn is_resting(&self) -> bool {
        self.frozen || self.has_reached(Demotion::Stopped)
    }

    /// True while messages are leaving, a purge or retry goes on, or a removed binding copies.
    #[must_use]
    pub fn is_finishing(&self) -> bool {
        self.finishing().is_some()
    }

    /// While `is_finishing`: a number that changes if only dead letters wait, and some leave.
    #[must_use]
    pub fn finishing(&self) -> Option<u64> {
        match self.purging.or(self.retrying).is_some() || self.has_period_to_finish() {
            true => Some(0),
            false => (self.ledger.dying() > 0).then(|| self.removed.by(Exit::Dead)),
        }
    }

    /// The first and the last of the messages that consumers hold.
    #[must_use]
    pub fn held_offsets(&self) -> Option<RangeInclusive<Offset>> {
        let count = usize::try_from(self.ledger.leased()).unwrap_or(usize::MAX);
        let mut held = self.ledger.leases().take(count).map(|it| it.0);
        let first = held.next()?;
        Some(first..=held.last().unwrap_or(first))
    }

    /// `None` unless the queue has consumers, and a limit or a near expiry. Consumers that poll are
    /// known only by what they have accepted.
    #[must_use]
    pub fn leeway(&self, now: Wall) -> Option<Leeway> {
        let is_consumed = self.sessions.has_consumers()
            || self.ledger.leased() > 0
            || self.removed.by(Exit::Accepted) > 0;
        // Celery's workers get heartbeats through such queues. These are worth no repeated job.
        let is_temporary = self.spec.rules.auto_delete && self.spec.rules.unused_ttl_ms.is_some();
        let (is_stopped, load) = (self.has_reached(Demotion::Draining), self.counted_load());
        let percent = |part: u64, whole| part.saturating_mul(100).checked_div(whole);
        let room = |max: Option<u64>, used| percent(max?.saturating_sub(used), max?);
        let messages = room(self.spec.messages_max, load.messages);
        let room = (messages.into_iter()).chain(room(self.spec.bytes_max, load.bytes));
        let near_ms = EXPIRY_NEAR_MS.min(self.spec.rules.ttl_ms.unwrap_or(u64::MAX));
        let time = (self.ledger.expiry_from(now))
            .and_then(|it| percent(it.millis_since(now), near_ms))
            .filter(|it| *it <= 100 && self.ledger.ready() > 0);
        let left = [time, room.min()];
        (is_consumed && !is_temporary && left != [None; 2]).then_some(Leeway { is_stopped, left })
    }

    /// The priority, times and key that count for an unsettled message.
    #[must_use]
    pub fn mark_of(&self, offset: Offset) -> Mark {
        self.ledger.mark_of(offset)
    }

    pub(super) fn has_reached(&self, stage: Demotion) -> bool {
        self.link
            .as_ref()
            .is_some_and(|it| it.role.has_reached(stage))
    }

    /// Refuses a client's change of a standby, or of a queue that is handed over.
    pub(crate) fn check_writable(&self) -> Result<(), Refusal> {
        self.link
            .as_ref()
            .map_or(Ok(()), |it| it.role.check_writable(&self.address))
    }

    /// `first` is the offset at which new queues of the shard begin.
    fn is_unused(&self, first: Offset) -> bool {
        [Offset::default(), first].contains(&self.end())
            && self.messages() == 0
            && self.removed == ExitCounts::default()
    }

    pub(crate) fn mirror_facts(&self, first: Offset) -> MirrorFacts {
        MirrorFacts {
            is_queue: true,
            end: self.end(),
            stable_end: self.end(),
            messages: self.messages(),
            is_unused: self.is_unused(first),
            leased: self.ledger.leased(),
            is_drained: self.ledger.leased() == 0 && !self.is_finishing(),
            ..MirrorFacts::default()
        }
    }

    /// Comes before `configure`, which wakes what has waited.
    pub(crate) fn set_role(&mut self, role: Option<&LinkRole>, revision: u64, first: Offset) {
        if revision < self.revision {
            return;
        }
        let Some(role) = role else {
            self.link = None;
            return self.update_stopped();
        };
        let (old, is_unused) = (self.end(), self.is_unused(first));
        let next = self
            .link
            .get_or_insert_default()
            .set_role(role, old, is_unused);
        if next < old {
            self.ledger = Ledger::default();
        }
        self.ledger.skip_to(next);
        self.update_stopped();
        if role.has_reached(Demotion::Sealed) {
            let leases = self
                .ledger
                .leases()
                .filter(|(.., lease)| !lease.is_pinned());
            let leases = leases.map(|(offset, it, lease)| (offset, it.acquired, lease.owner));
            for (offset, acquired, owner) in leases.collect::<Vec<_>>() {
                self.release(offset);
                self.notes()
                    .lost
                    .entry(owner)
                    .or_default()
                    .push(LeaseId { offset, acquired });
            }
        }
        if role.mirror().is_some() {
            self.is_abandoned = false;
            self.keep_leaving();
        }
    }

    /// Keeps the messages that were leaving, because the source decides about them now.
    fn keep_leaving(&mut self) {
        let sending = self.sending.iter_mut().map(|(_, outbox)| outbox);
        let outboxes = sending.chain([&mut self.outbox]);
        let letters = Vec::from_iter(outboxes.flat_map(|it| it.confirm(it.end(), it.target())));
        for offset in letters.into_iter().map(|it| it.offset) {
            if !self.ledger.line_up(offset)
                && let Some(exception) = self.ledger.exception(offset).copied()
            {
                self.put_back(offset, exception, 0, Elapsed::default());
            }
        }
    }

    /// Applies an append that was checked.
    pub(crate) fn append_mirrored(&mut self, append: &MirrorAppend) {
        for run in &append.runs {
            self.ledger.skip_to(run.first);
            self.ledger.append_marked(&Entering {
                batch: &run.batch,
                way: Way::Copy,
                now: run.stored_at,
                spec: &self.spec,
                semantics: self.semantics,
            });
        }
        self.ledger.skip_to(append.to);
    }

    pub(crate) fn progress_page(&self, offsets: Range<Offset>, now: Stamp) -> ProgressPage {
        let mut offsets = offsets.start..offsets.end.min(self.end()).max(offsets.start);
        if let Some((beyond, _)) = self.ledger.failed(offsets.clone()).nth(PAGE_FAILED_MAX) {
            offsets.end = beyond;
        }
        let alive = self.ledger.alive(&mut offsets);
        let failed = self
            .ledger
            .failed(offsets.clone())
            .map(|(offset, it)| FailedMessage {
                offset,
                attempts: it.attempts,
                until: match it.state {
                    DeliveryState::Delayed { until } if !self.ledger.is_held(offset) => {
                        Some(now.wall.plus_millis(until.millis_since(now.elapsed)))
                    }
                    _ => None,
                },
                parked: it
                    .is_parked
                    .then(|| self.parked_note(offset).unwrap_or_default().into()),
            });
        let bound = self
            .spec
            .partitions()
            .filter(|_| offsets.start == Offset::default());
        let bindings = BTreeSet::from_iter(bound)
            .into_iter()
            .map(|partition| BindingCursor {
                partition,
                period: self.periods.get(&partition).copied().unwrap_or(0),
                cursor: self.cursor(partition),
                start: self.starts.get(&partition).copied(),
            });
        ProgressPage {
            failed: failed.collect(),
            bindings: bindings.collect(),
            paused: self.paused,
            offsets,
            alive,
            ..ProgressPage::default()
        }
    }

    /// Applies a page that was checked.
    pub(crate) fn follow_progress(&mut self, page: &ProgressPage, now: Stamp) -> Outcome {
        let starts = [page.offsets.start]
            .into_iter()
            .chain(page.alive.iter().map(|it| it.end));
        let ends = page
            .alive
            .iter()
            .map(|it| it.start)
            .chain([page.offsets.end]);
        let mut budget = REMOVED_MAX;
        for (start, end) in starts.zip(ends) {
            self.remove_settled(start..end, &mut budget);
            if budget == 0 {
                return Outcome::Cursor(start);
            }
        }
        let known = self
            .ledger
            .failed(page.offsets.clone())
            .map(|(offset, _)| offset);
        let is_retried = |at: &Offset| {
            page.failed
                .binary_search_by_key(at, |it| it.offset)
                .is_err()
        };
        for offset in known.filter(is_retried).collect::<Vec<_>>() {
            self.follow_failure(
                &FailedMessage {
                    offset,
                    ..FailedMessage::default()
                },
                now,
            );
        }
        for failed in &page.failed {
            self.follow_failure(failed, now);
        }
        self.paused = page.paused;
        for it in &page.bindings {
            self.cursors.remove(&it.partition);
            self.cursors
                .extend(it.cursor.map(|cursor| (it.partition, cursor)));
            self.starts.remove(&it.partition);
            self.starts
                .extend(it.start.map(|start| (it.partition, start)));
            self.periods.insert(it.partition, it.period);
        }
        self.bind(now.wall);
        if mutant!(StandbyExpires) {
            self.expire_messages(now, &mut 1_000);
        }
        Outcome::Done
    }

    fn remove_settled(&mut self, mut offsets: Range<Offset>, budget: &mut usize) {
        while *budget > 0
            && let Some(offset) = self.ledger.first_unsettled(&offsets)
        {
            offsets.start = offset.plus(1);
            if offset == self.ledger.next() {
                let run = self.ledger.discard_plain(offsets.end);
                offsets.start = offsets.start.max(run.end);
                self.free_run(run, Fate::LeftAtSource);
            } else if self.ledger.pull(offset).is_some() {
                self.free(offset, Fate::LeftAtSource);
            } else {
                continue;
            }
            *budget -= 1;
        }
    }

    fn follow_failure(&mut self, failed: &FailedMessage, now: Stamp) {
        let offset = failed.offset;
        let known = self.ledger.exception(offset).copied();
        let Some(old) = known.or_else(|| self.ledger.pull(offset)) else {
            return;
        };
        if matches!(old.state, DeliveryState::Leased(_) | DeliveryState::Dying) {
            return;
        }
        let new = Exception {
            attempts: failed.attempts,
            acquired: old.acquired.max(failed.attempts).max(1),
            is_parked: false,
            ..old
        };
        let delay_ms = failed.until.map_or(0, |it| it.millis_since(now.wall));
        match &failed.parked {
            Some(note) => self.park(offset, new, note),
            None => self.put_back(offset, new, delay_ms, now.elapsed),
        }
    }
}
