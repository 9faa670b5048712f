//! Turns the samples of a group into observations. What it has read and what has arrived both
//! follow from its cursors and their lag, so a commit costs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_engine::group::{Group, GroupName};
use millrace_node::{CatalogueView, Counted, CursorLag, CursorMove, assigned_partitions};
use millrace_proto::v1;
use millrace_types::{Address, LogId, Offset, ShardId, Wall};

use super::observation::{INFLOWS_MAX, ObjectRole, Observation};
use super::queues::{Lifetime, stands_by};
use super::transactions::{OpenTransactions, PartitionName};

/// How the names begin that Kafka's tools make up for one run.
const TOOL_PREFIXES: [&str; 2] = ["console-consumer-", "perf-consumer-"];
const UUID_SHAPE: &[u8] = b"00000000-0000-0000-0000-000000000000";

/// A group in its last sample, by partition.
#[derive(Default)]
pub(super) struct GroupMarks {
    cursors: BTreeMap<LogId, (Offset, CursorLag)>,
    /// Before its first commit: the number of messages that it may have skipped on purpose, because
    /// they are older than its members, or that were counted as missed.
    excused: BTreeMap<LogId, u64>,
    /// Since when a member has had unread messages, and has not committed.
    still: BTreeMap<LogId, Wall>,
    /// For the balance: the end of what this sample has found missed, and the number of messages.
    pub(super) missed: Vec<(LogId, Offset, u64)>,
}

/// A partition in which a member does not move.
#[derive(Clone, Debug)]
pub(super) struct StillPartition {
    pub(super) topic: Address,
    pub(super) number: u32,
    pub(super) unread: u64,
    pub(super) since: Wall,
}

/// A partition of a member in which its group has no cursor.
pub(crate) struct Uncommitted {
    pub(crate) topic: Address,
    number: u32,
    pub(crate) place: (ShardId, LogId),
}

/// A group in a sample, before its cursors are measured.
pub(super) struct FoundGroup {
    group: Arc<Group>,
    before: GroupMarks,
    next: GroupMarks,
    lifetime: Lifetime,
    is_standby: bool,
    /// The partitions in which it has a cursor or a member, by topic and number.
    topics: BTreeMap<Address, Vec<ReadPartition>>,
    /// The partitions whose cursors an open transaction sets.
    pending: BTreeSet<LogId>,
}

#[derive(Clone, Copy)]
struct ReadPartition {
    number: u32,
    /// At the beginning of the partition, before the first commit there.
    cursor: CursorMove,
    is_committed: bool,
    is_assigned: bool,
}

impl FoundGroup {
    pub(super) fn new(
        name: &GroupName,
        group: Arc<Group>,
        before: GroupMarks,
        view: &CatalogueView,
    ) -> Self {
        let (lifetime, assigned) = (lifetime(name.name()), assigned(name, &group));
        let mut topics = BTreeMap::<Address, Vec<ReadPartition>>::new();
        let mut add = |topic: &Address, number: u32, (shard, log), offset: Option<Offset>| {
            let to = offset.unwrap_or_default();
            let known = before.cursors.get(&log).filter(|_| offset.is_some());
            let from = known.map_or(to, |it| it.0);
            let partitions = topics.entry(topic.clone()).or_default();
            partitions.push(ReadPartition {
                number,
                cursor: CursorMove {
                    shard,
                    log,
                    from,
                    to,
                },
                is_committed: offset.is_some(),
                is_assigned: assigned.get(topic).is_some_and(|it| it.contains(&number)),
            });
        };
        for_each_cursor(&group, view, |topic, number, place, offset| {
            add(topic, number, place, Some(offset));
        });
        if lifetime == Lifetime::Lasting {
            for one in uncommitted(name, &group, view) {
                add(&one.topic, one.number, one.place, None);
            }
        }
        let log = |(topic, number): (&Address, u32)| view.require_partition(topic, number).ok();
        let pending = group.pending().filter_map(log).map(|it| it.1).collect();
        let is_copied = !topics.is_empty() && topics.keys().all(|it| stands_by(it, view));
        Self {
            is_standby: is_copied && group.member_count() == 0,
            group,
            before,
            next: GroupMarks::default(),
            lifetime,
            topics,
            pending,
        }
    }

    /// The cursors to be measured.
    pub(super) fn moves(&self) -> impl Iterator<Item = CursorMove> {
        self.topics.values().flatten().map(|it| it.cursor)
    }

    /// `lags` has one entry for each of `moves`. Also returns the marks for the next sample.
    pub(super) fn observation(
        mut self,
        lags: &[Option<CursorLag>],
        open: &mut OpenTransactions,
        now: Wall,
    ) -> (Observation, GroupMarks) {
        let (mut seen, mut lags) = (self.members(), lags.iter());
        for (topic, partitions) in std::mem::take(&mut self.topics) {
            let mut inflow = v1::Inflow {
                topic: topic.to_string(),
                rate: Some(0.0),
                lag: Some(0),
                ..v1::Inflow::default()
            };
            for (partition, lag) in partitions.into_iter().zip(lags.by_ref()) {
                let (number, log) = (partition.number, partition.cursor.log);
                let Some(lag) = *lag else {
                    (inflow.lag, inflow.rate) = (None, None);
                    seen.is_lag_unknown = true;
                    self.next.keep(&self.before, log);
                    continue;
                };
                let unread = self.count(&mut seen, partition, lag);
                inflow.copied += lag.passed;
                inflow.lag = (inflow.lag.filter(|_| unread == lag.lag)).map(|it| it + unread);
                let is_first = partition.is_committed && self.before.excused.contains_key(&log);
                seen.first_commits += u64::from(is_first);
                if is_first || partition.cursor.from != partition.cursor.to {
                    continue;
                }
                let topic = &topic;
                if let Some(holdup) = lag.holdup.filter(|_| unread == 0) {
                    open.note(&mut seen, PartitionName { topic, number, log }, holdup, now);
                } else if self.pending.contains(&log) {
                    seen.behind_transactions += 1;
                } else if unread > 0
                    && let Some(since) = self.still_since(partition, now)
                    && seen.still.as_ref().is_none_or(|it| since < it.since)
                {
                    seen.still = Some(StillPartition {
                        topic: topic.clone(),
                        number,
                        unread,
                        since,
                    });
                }
            }
            if seen.inflows.len() < INFLOWS_MAX {
                seen.inflows.push(inflow);
            } else {
                seen.further_sources.push(inflow.topic);
            }
        }
        (seen, self.next)
    }

    /// Adds a partition to the sums, and returns its messages that are known to be unread.
    fn count(&mut self, seen: &mut Observation, partition: ReadPartition, now: CursorLag) -> u64 {
        let (cursor, log) = (&partition.cursor, partition.cursor.log);
        let missed_before = seen.counts[Counted::Missed];
        let unread = if partition.is_committed {
            let before = self.before.cursors.get(&log).map(|it| it.1);
            count_cursor(seen, before, now, cursor);
            self.next.cursors.insert(log, (cursor.to, now));
            now.lag
        } else {
            let (all, known) = (now.lost + now.lag, self.before.excused.get(&log));
            let excused = known.copied().unwrap_or(all);
            seen.counts[Counted::Missed] += now.lost.saturating_sub(excused);
            self.next.excused.insert(log, excused.max(now.lost));
            all.saturating_sub(excused.max(now.lost))
        };
        if let missed @ 1.. = seen.counts[Counted::Missed] - missed_before {
            (self.next.missed).push((log, cursor.to.plus(now.lost), missed));
        }
        seen.ready = seen.ready.saturating_add(unread);
        seen.doubtful += now.lag - unread;
        let oldest = now.oldest.filter(|_| unread > 0);
        seen.oldest = [seen.oldest, oldest].into_iter().flatten().min();
        unread
    }

    /// Goes on through a rebalance, in which a partition has no member for a moment. `None` for a
    /// partition that no member has.
    fn still_since(&mut self, partition: ReadPartition, now: Wall) -> Option<Wall> {
        let log = partition.cursor.log;
        let known = self.before.still.get(&log).copied();
        let known = known.filter(|_| self.group.member_count() > 0);
        let since = known.or(partition.is_assigned.then_some(now))?;
        self.next.still.insert(log, since);
        partition.is_assigned.then_some(since)
    }

    fn members(&self) -> Observation {
        let (generation, assignment) = (self.group.generation(), self.group.assignment());
        let partitions = || self.topics.values().flatten();
        let mut seen = Observation {
            role: ObjectRole::Group,
            consumers: u32::try_from(self.group.member_count()).unwrap_or(u32::MAX),
            generation: generation.number.wrapping_add(assignment.epoch),
            partitions: partitions().filter(|it| it.is_committed).count() as u64,
            uncommitted: partitions().filter(|it| !it.is_committed).count() as u64,
            lifetime: self.lifetime,
            is_standby: self.is_standby,
            ..Observation::default()
        };
        let classic = generation.members.values().map(|it| (&it.client, "kafka"));
        // Only native readers number their streams.
        let protocol = |attempt: u32| if attempt > 0 { "grpc" } else { "kafka" };
        let assigned = assignment.members.values();
        let assigned = assigned.map(|it| (&it.client, protocol(it.attempt)));
        if let Some((name, protocol)) = classic.chain(assigned).next() {
            seen.audience.kinds.push(v1::ConsumerCount {
                protocol: protocol.to_owned(),
                name: super::words::plain(name),
                count: seen.consumers,
                ..v1::ConsumerCount::default()
            });
        }
        seen
    }
}

impl GroupMarks {
    /// Takes over what was known of a partition that does not answer.
    fn keep(&mut self, before: &Self, log: LogId) {
        (self.cursors).extend(before.cursors.get(&log).map(|it| (log, *it)));
        (self.excused).extend(before.excused.get(&log).map(|it| (log, *it)));
        (self.still).extend(before.still.get(&log).map(|it| (log, *it)));
    }
}

pub(crate) fn uncommitted(
    name: &GroupName,
    group: &Group,
    view: &CatalogueView,
) -> Vec<Uncommitted> {
    let mut assigned = assigned(name, group);
    // Members write their assignments themselves, which must not show them another namespace.
    assigned.retain(|topic, _| topic.namespace() == name.namespace());
    for_each_cursor(group, view, |topic, number, _, _| {
        if let Some(numbers) = assigned.get_mut(topic) {
            numbers.remove(&number);
        }
    });
    let mut found = Vec::new();
    for (topic, numbers) in assigned {
        for number in numbers {
            let place = view.require_partition(&topic, number).ok();
            found.extend(place.map(|place| Uncommitted {
                topic: topic.clone(),
                number,
                place,
            }));
        }
    }
    found
}

/// Leaves out the cursors in topics that were deleted since.
fn for_each_cursor(
    group: &Group,
    view: &CatalogueView,
    mut visit: impl FnMut(&Address, u32, (ShardId, LogId), Offset),
) {
    for (topic, cursors) in group.cursors() {
        let partitions = view.lookup(topic).map_or(&[][..], |it| it.partitions());
        for (number, cursor) in cursors.iter() {
            let place = partitions.get(*number as usize);
            if let Some(place) = place.filter(|it| it.1 == cursor.log) {
                visit(topic, *number, *place, cursor.offset);
            }
        }
    }
}

/// The partitions that the members read, by topic.
fn assigned(name: &GroupName, group: &Group) -> BTreeMap<Address, BTreeSet<u32>> {
    let (generation, mut all) = (group.generation(), BTreeMap::<_, BTreeSet<u32>>::new());
    for topic in group.assignment().topics.values() {
        let numbers = all.entry(topic.address.clone()).or_default();
        numbers.extend(0..topic.partitions);
    }
    for member in generation.members.values() {
        for (topic, numbers) in assigned_partitions(name, generation, member) {
            all.entry(topic).or_default().extend(numbers);
        }
    }
    all
}

/// No client will join a group with a generated name again.
fn lifetime(name: &str) -> Lifetime {
    let shape = |it: &u8| if it.is_ascii_hexdigit() { b'0' } else { *it };
    let mut parts = name.as_bytes().windows(UUID_SHAPE.len());
    let has_uuid = parts.any(|it| it.iter().map(shape).eq(UUID_SHAPE.iter().copied()));
    match has_uuid || TOOL_PREFIXES.iter().any(|it| name.starts_with(it)) {
        true => Lifetime::Disposable,
        false => Lifetime::Lasting,
    }
}

fn count_cursor(
    seen: &mut Observation,
    before: Option<CursorLag>,
    now: CursorLag,
    cursor: &CursorMove,
) {
    let counts = &mut seen.counts;
    counts[Counted::Read] += now.passed;
    // The part of an earlier loss that the cursor has not passed yet was counted then.
    let counted = before.map_or(0, |it| it.lost.saturating_sub(now.passed));
    counts[Counted::Missed] += now.lost.saturating_sub(counted);
    if let Some(before) = before.filter(|_| cursor.from <= cursor.to) {
        let ahead = now.passed + now.lost + now.lag;
        counts[Counted::Copied] += ahead.saturating_sub(before.lost + before.lag);
    }
}
