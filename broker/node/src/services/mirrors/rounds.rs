//! Applies the progress of the source's consumers: settlements, and the cursors of bindings and
//! groups. A round reads it, waits until all that these consumers have published has arrived, and
//! only then applies it. So a forced promotion repeats work, and does not miss it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{join_all, try_join, try_join_all};
use millrace_engine::group::{CURSOR_TEXT_BYTES_MAX, GroupCursor, GroupName};
use millrace_engine::mirror::{
    DelayChange, GroupProgress, LaneStep, MirrorChange, MirrorFacts, ProgressPage, QueueProgress,
};
use millrace_engine::outcome::Outcome;
use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, ShardId, Wall, mutant};
use serde::Serialize;

use super::book::{LinkBook, LogCopy, LogPair};
use super::driver::LinkDriver;
use super::following::PROPOSALS_MAX;
use super::invalid;
use super::remote::{FactsByLog, GATHERED_BYTES_MAX, RemoteSource, named, sliced};
use super::wire::{GroupPage, LogSize, NamedLogs, QueuePage, SourceCall, encoded_bytes};
use crate::base::refusals::not_yet;

/// Work is missed only if it escapes the copying in this many queues within one round.
const PASSES_MAX: usize = 8;
/// While a pass waits, the source's ends are read at this interval for the status.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the catalogue learns of the lag, for the next driver.
const RECORD_EVERY: Duration = Duration::from_secs(30);
/// Unchanged progress is applied again at this interval, which keeps idle groups from expiring.
const REFRESH_EVERY: Duration = Duration::from_secs(600);
const BUSY_GROUPS_MAX: usize = 100;

/// What earlier rounds have applied, so that idle objects cost no entries.
#[derive(Default)]
pub(super) struct AppliedProgress {
    changes: BTreeMap<ProgressKey, MirrorChange>,
    refreshed: Option<Instant>,
    recorded: Option<Instant>,
    /// The exchanges that have dropped what they had handed over.
    returned: BTreeSet<Address>,
}

/// What the passes of a round have found.
#[derive(Default)]
struct Passes {
    /// The logs of the last pass.
    pairs: Vec<LogPair>,
    /// The delayed messages that had left the source before the first pass.
    removals: Vec<DelayChange>,
    /// The same for the messages of stuck lanes.
    arrived: Vec<LaneStep>,
    /// True if the last pass still found a hole.
    is_at_limit: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ProgressKey {
    Queue(LogId, Offset),
    Group(GroupName, Address),
}

/// The logs that get progress, by their ids at the source. One that lacks space has its copy.
type LogsBySource<'a> = BTreeMap<LogId, (&'a LogPair, Option<&'a LogCopy>)>;

/// A change without its round.
struct ProgressStep {
    key: ProgressKey,
    shard: ShardId,
    change: MirrorChange,
}

impl RemoteSource {
    pub(super) async fn group_pages(&self, bytes: &AtomicUsize) -> Result<GroupPage, Refusal> {
        let (mut all, mut next) = (GroupPage::default(), Some((ShardId::new(1), None)));
        while let Some((shard, after)) = next {
            let page: GroupPage = self.call(SourceCall::Groups(shard, after)).await?;
            count(bytes, &page)?;
            all.groups.extend(page.groups);
            all.hidden = all.hidden.saturating_add(page.hidden);
            all.is_pending |= page.is_pending;
            next = page.next;
        }
        Ok(all)
    }

    pub(super) async fn check_groups(&self) -> Result<(), Refusal> {
        check_hidden(self.group_pages(&AtomicUsize::new(0)).await?.hidden)
    }

    pub(super) async fn queue_pages(
        &self,
        NamedLogs { shard, mut logs }: NamedLogs,
        bytes: &AtomicUsize,
    ) -> Result<Vec<ProgressPage>, Refusal> {
        let mut all = Vec::new();
        while !logs.is_empty() {
            let call = SourceCall::Progress(NamedLogs {
                shard,
                logs: logs.clone(),
            });
            let pages: Vec<QueuePage> = self.call(call).await?;
            count(bytes, &pages)?;
            if pages.is_empty() {
                // The other queues are deleted.
                all.retain(|page: &ProgressPage| logs.iter().all(|it| it.1.log != page.source.log));
                break;
            }
            let mut next = BTreeMap::new();
            for QueuePage { page, has_more } in pages {
                page.check()?;
                next.insert(page.source.log, has_more.then_some(page.offsets.end));
                all.push(page);
            }
            logs.retain(|it| next.get(&it.1.log) != Some(&None));
            for (_, position) in &mut logs {
                position.from = next
                    .remove(&position.log)
                    .flatten()
                    .unwrap_or(position.from);
            }
        }
        Ok(all)
    }
}

impl LinkDriver {
    /// Returns true if something was missing or left out, or a transaction may still move a cursor.
    pub(super) async fn round(&self, applied: &mut AppliedProgress) -> Result<bool, Refusal> {
        self.await_book(|book| book.revision.is_some()).await;
        let (start, wall, bytes) = (self.mirrors.host.now(), self.now(), AtomicUsize::new(0));
        let has_passed = |since: Option<Instant>, span| since.is_none_or(|it| start >= it + span);
        // The time only suggests the number: clocks differ between brokers, and can be set back.
        let round = wall
            .as_millis()
            .max(self.book.borrow().last_round.saturating_add(1));
        self.note_round(round);
        // Taken before the progress, so that no trim passes the offset of its own group.
        let trims = self.held_trims();
        let mut queues = self.book.borrow().pairs();
        queues.retain(|it| it.address.is_queue());
        let mut reads = Vec::new();
        for (shard, pairs) in sliced(&queues, |it| it.there.0) {
            reads.push(self.source.queue_pages(named(shard, &pairs), &bytes));
        }
        let (pages, groups) =
            try_join(try_join_all(reads), self.source.group_pages(&bytes)).await?;
        let read = BTreeSet::from_iter(pages.iter().flatten().map(|it| it.source.log)).len();
        let (hidden, is_partial) = (groups.hidden, groups.is_pending || read < queues.len());
        let skips = self.book.borrow().skips;
        let Passes {
            pairs,
            removals,
            arrived,
            is_at_limit,
        } = self.passes().await?;
        if has_passed(applied.refreshed, REFRESH_EVERY) {
            (applied.changes, applied.refreshed) = (BTreeMap::new(), Some(start));
        }
        let surplus = self.surplus_of_copies().await;
        let silent = Box::pin(self.check_progress(&pairs)).await?;
        let steps = self.translate(&pairs, pages, groups, (&surplus, &silent))?;
        self.apply_all(steps, round, applied).await?;
        Box::pin(self.apply_trims(trims)).await;
        self.remove_delayed(removals, &mut applied.returned).await?;
        self.remove_arrived(arrived, &pairs).await?;
        self.book.send_modify(|book| {
            book.progressed = Some(start);
            book.rounds += 1;
            book.rounds_at_limit += u64::from(is_at_limit);
        });
        let is_complete = {
            let LinkBook { synced, state, .. } = &*self.book.borrow();
            *synced >= Some(start) && state.synced.is_some() && state.problem.is_none()
        };
        if has_passed(applied.recorded, RECORD_EVERY) && is_complete {
            self.source
                .record(&self.source.link.source_cluster, wall)
                .await?;
            applied.recorded = Some(start);
        }
        let has_skipped = self.book.borrow().skips != skips;
        check_hidden(hidden).map(|()| is_partial || has_skipped || !silent.is_empty())
    }

    /// Checks the sources of all logs that can get progress: also those that lack space, and
    /// those that were stopped since the last pass.
    async fn check_progress(&self, passed: &[LogPair]) -> Result<BTreeSet<LogId>, Refusal> {
        let mut all = BTreeSet::from_iter(self.unchecked(passed));
        all.extend(self.book.borrow().unchecked());
        self.check_sources(&Vec::from_iter(all)).await
    }

    pub(super) fn note_round(&self, round: u64) {
        self.book
            .send_modify(|it| it.last_round = it.last_round.max(round));
    }

    pub(super) async fn await_book(&self, holds: impl FnMut(&LinkBook) -> bool) {
        // The driver owns the sender.
        self.book.subscribe().wait_for(holds).await.ok();
    }

    async fn passes(&self) -> Result<Passes, Refusal> {
        let mut found = Passes::default();
        if mutant!(ProgressBeforeMessages) {
            found.pairs = self.book.borrow().pairs();
            return Ok(found);
        }
        for number in 0..PASSES_MAX {
            let holes = self.book.borrow().holes;
            let skips = self.book.borrow().skips;
            let start = Some(self.mirrors.host.now());
            let removals = self.flush_source().await?;
            let arrived = Box::pin(self.copy_lanes()).await?;
            if number == 0 {
                (found.removals, found.arrived) = (removals, arrived);
            }
            found.pairs = self.pass(|it| it.end).await?;
            self.book.send_modify(|book| {
                // What a stopped, hidden or stuck object gets elsewhere would be lost, too.
                let is_whole = book.skips == skips && book.cautions.handed_over.is_empty();
                if is_whole && book.first_halt().is_none() && !book.cautions.has_hidden {
                    book.synced = start;
                }
            });
            // The work of a hole may have moved on, behind the ends that this pass has read.
            if holes == self.book.borrow().holes || mutant!(OnePassDespiteHoles) {
                return Ok(found);
            }
        }
        found.is_at_limit = true;
        Ok(found)
    }

    /// Waits until the mirrors have reached the present ends of the source. Returns their logs,
    /// without those that this cluster has long refused. `flush_source` comes first.
    pub(super) async fn pass(
        &self,
        end_of: fn(&MirrorFacts) -> Offset,
    ) -> Result<Vec<LogPair>, Refusal> {
        let mut pairs = self.book.borrow().pairs();
        let (mut ends, mut left) = (self.measure(&pairs).await?, pairs.clone());
        let (mut refused, mut has_skipped) = (BTreeSet::new(), false);
        loop {
            let has_all = |book: &LinkBook| {
                let mut is_done = |pair: &mut LogPair| {
                    book.logs.get(&pair.here.1).is_none_or(|copy| {
                        let there = ends.get(&pair.there.1);
                        let there = there.filter(|it| copy.life == Some(it.mark.life));
                        if there.is_some_and(|it| copy.end >= end_of(it)) {
                            return true;
                        }
                        refused.extend(copy.is_refused().then_some(pair.here.1));
                        let open = copy.long_transaction().filter(|_| there.is_some());
                        let is_skipped = copy.is_refused() || open.is_some_and(|it| copy.end >= it);
                        has_skipped |= is_skipped;
                        is_skipped
                    })
                };
                while left.pop_if(&mut is_done).is_some() {}
                left.is_empty()
            };
            let (host, arrived) = (&self.mirrors.host, self.await_book(has_all));
            if host.within(MEASURE_EVERY, arrived).await.is_some() {
                break;
            }
            let (now, mut why) = (self.measure(&pairs).await?, None);
            for LogPair { address, there, .. } in &left {
                if let Some(now) = now.get(&there.1)
                    && now.stable_end < end_of(ends.entry(there.1).or_insert_with(|| now.clone()))
                {
                    why = Some(format!("{address} waits for a transaction at the source"));
                }
            }
            self.book.send_modify(|book| book.round_problem = why);
        }
        self.book
            .send_modify(|it| it.skips += u64::from(has_skipped));
        pairs.retain(|it| !refused.contains(&it.here.1));
        let book = self.book.borrow();
        let is_copied = |it: &LogPair| {
            book.objects
                .as_ref()
                .is_some_and(|all| all.get(&*it.address) == Some(&None))
        };
        if pairs
            .iter()
            .any(|it| is_copied(it) && !book.logs.contains_key(&it.here.1))
        {
            return Err(not_yet("a mirror was made anew during a round"));
        }
        pairs.retain(is_copied);
        Ok(pairs)
    }

    pub(super) async fn measure(&self, pairs: &[LogPair]) -> Result<FactsByLog, Refusal> {
        let facts = self.source.facts(pairs).await?;
        for pair in pairs {
            match facts.get(&pair.there.1) {
                Some(there) => self.note(pair, |it| {
                    let (end, messages) = (there.end, there.messages);
                    it.source = LogSize { end, messages };
                    it.note_transactions(there, self.mirrors.host.now());
                }),
                None => self.doubt.notify_one(),
            }
        }
        Ok(facts)
    }

    /// Replaces the source's log ids, and leaves out what concerns other logs. In a log that takes
    /// only acks, no cursor passes the end of the copy.
    fn translate(
        &self,
        pairs: &[LogPair],
        pages: Vec<Vec<ProgressPage>>,
        groups: GroupPage,
        (surplus, unchecked): (&BTreeMap<LogId, u64>, &BTreeSet<LogId>),
    ) -> Result<Vec<ProgressStep>, Refusal> {
        let (book, epoch) = (self.book.borrow(), self.source.link.epoch);
        let full = book.logs.values().filter(|it| it.takes_only_acks());
        let mut logs =
            LogsBySource::from_iter(full.map(|it| (it.pair.there.1, (&it.pair, Some(it)))));
        logs.extend(pairs.iter().map(|it| (it.there.1, (it, None))));
        logs.retain(|_, it| !unchecked.contains(&it.0.here.1));
        let (round, mut steps) = (0, Vec::new());
        for mut page in pages.into_iter().flatten() {
            let Some(&(pair, full)) = logs.get(&page.source.log) else {
                continue;
            };
            if full.is_some_and(|it| !it.keep_settlements(&mut page)) {
                continue;
            }
            // Records that the source has compacted may take the very space that the queue lacks.
            let held = page.bindings.iter();
            let held: u64 = held.filter_map(|it| surplus.get(&it.partition)).sum();
            let makes_room =
                full.is_some_and(|it| it.outlasts_compaction() && it.lag() <= 2 * held);
            page.bindings.retain_mut(|binding| {
                let Some(&(topic, full_topic)) = logs.get(&binding.partition) else {
                    return false;
                };
                let is_released = makes_room && surplus.contains_key(&binding.partition);
                binding.partition = topic.here.1;
                binding.cursor = binding.cursor.map(|at| within(full_topic, at));
                // The queue may still need its topic's records, until the source has trimmed them.
                full.is_none()
                    || is_released
                    || book
                        .logs
                        .get(&topic.here.1)
                        .is_some_and(LogCopy::is_trimmed)
            });
            let (shard, log) = pair.here;
            let key = ProgressKey::Queue(log, page.offsets.start);
            let change = MirrorChange::Queue(QueueProgress {
                log,
                epoch,
                round,
                page,
            });
            steps.push(ProgressStep { key, shard, change });
        }
        steps.extend(self.group_steps(&logs, groups)?);
        Ok(steps)
    }

    fn group_steps(
        &self,
        logs: &LogsBySource<'_>,
        groups: GroupPage,
    ) -> Result<Vec<ProgressStep>, Refusal> {
        let (epoch, round, mut steps) = (self.source.link.epoch, 0, Vec::new());
        for (name, topics) in groups.groups {
            let group = GroupName::new(name.namespace(), name.name())?;
            let shard = group.shard(self.mirrors.disk.data_dir.data_shards());
            for (topic, cursors) in topics {
                let translated = |(index, cursor): (u32, GroupCursor)| {
                    let &(pair, full) = logs.get(&cursor.log)?;
                    let is_sound = (&*pair.address, pair.index) == (&topic, index)
                        && !topic.is_queue()
                        && cursor.text.len() <= CURSOR_TEXT_BYTES_MAX;
                    let cursor = GroupCursor {
                        log: pair.here.1,
                        offset: within(full, cursor.offset),
                        committed: Wall::default(),
                        ..cursor
                    };
                    is_sound.then_some((index, cursor))
                };
                let cursors = BTreeMap::from_iter(cursors.into_iter().filter_map(translated));
                if !cursors.is_empty() {
                    let key = ProgressKey::Group(group.clone(), topic.clone());
                    let (group, cursors) = (group.clone(), [(topic, cursors)].into());
                    let change = MirrorChange::Group(GroupProgress {
                        group,
                        epoch,
                        round,
                        cursors,
                    });
                    steps.push(ProgressStep { key, shard, change });
                }
            }
        }
        Ok(steps)
    }

    /// One step that fails does not keep the others from being applied.
    async fn apply_all(
        &self,
        steps: Vec<ProgressStep>,
        round: u64,
        applied: &mut AppliedProgress,
    ) -> Result<(), Refusal> {
        let (before, mut outcomes) = (std::mem::take(&mut applied.changes), Vec::new());
        let (same, new): (Vec<_>, Vec<_>) = steps
            .into_iter()
            .partition(|it| before.get(&it.key) == Some(&it.change));
        applied
            .changes
            .extend(same.into_iter().map(|it| (it.key, it.change)));
        for some in new.chunks(PROPOSALS_MAX) {
            let mut applying = Vec::new();
            for step in some {
                applying.push(self.apply(step, round));
            }
            outcomes.extend(join_all(applying).await);
        }
        let (mut busy, mut result) = (BTreeSet::new(), Ok(()));
        for (step, outcome) in new.into_iter().zip(outcomes) {
            match (step.key, outcome) {
                (key, Ok(())) => drop(applied.changes.insert(key, step.change)),
                (ProgressKey::Group(group, _), Err(it)) if it.code == ErrorCode::InUse => {
                    busy.extend((busy.len() < BUSY_GROUPS_MAX).then(|| group.to_string()));
                }
                (_, Err(refusal)) => {
                    // The next round reads after this, so it may have a higher number.
                    let latest = refusal.metadata.get("round").and_then(|it| it.parse().ok());
                    self.note_round(latest.unwrap_or(0));
                    result = Err(refusal);
                }
            }
        }
        self.book.send_modify(|book| book.busy_groups = busy);
        result
    }

    async fn apply(&self, step: &ProgressStep, round: u64) -> Result<(), Refusal> {
        let (mut change, revision) = (step.change.clone(), self.mirrors.view().revision());
        match &mut change {
            MirrorChange::Queue(progress) => progress.round = round,
            MirrorChange::Group(progress) => {
                progress.round = round;
                let cursors = progress.cursors.values_mut().flat_map(BTreeMap::values_mut);
                cursors.for_each(|it| it.revision = revision);
            }
            MirrorChange::Append(_)
            | MirrorChange::Fence(_)
            | MirrorChange::Delayed(_)
            | MirrorChange::Copy(_) => {}
        }
        while let Outcome::Cursor(_) = self
            .change(step.shard, change.clone(), Bytes::new())
            .await?
        {}
        Ok(())
    }
}

fn within(full: Option<&LogCopy>, cursor: Offset) -> Offset {
    full.map_or(cursor, |it| cursor.min(it.end))
}

fn check_hidden(hidden: u64) -> Result<(), Refusal> {
    match hidden {
        0 => Ok(()),
        _ => Err(invalid(format!(
            "the offsets of {hidden} groups are not copied: the link needs `browse` on groups \
                 at the source"
        ))),
    }
}

fn count(bytes: &AtomicUsize, more: &impl Serialize) -> Result<(), Refusal> {
    if bytes.fetch_add(encoded_bytes(more), Ordering::Relaxed) > GATHERED_BYTES_MAX {
        return Err(invalid(format!(
            "settlements and offsets exceed {GATHERED_BYTES_MAX} bytes; divide the link"
        )));
    }
    Ok(())
}
