//! Turns the samples of a group into observations. What it has read and what has arrived both
//! follow from its cursors and their lag, so a commit costs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_engine::group::{Group, GroupName};
use millrace_node::{CatalogueView, Counted, CursorLag, CursorMove, assigned_partitions};
use millrace_proto::v1;
use millrace_types::{Address, LogId, Offset};

use super::observation::{INFLOWS_MAX, ObjectRole, Observation};
use super::queues::{Lifetime, stands_by};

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
}

/// A group in a sample, before its cursors are measured.
pub(super) struct FoundGroup {
    group: Arc<Group>,
    before: GroupMarks,
    lifetime: Lifetime,
    is_standby: bool,
    /// Its topics, each with the number of its entries in `moves`.
    topics: Vec<(Address, usize)>,
    /// Before its first commit, these are at the beginning of the partitions of its members.
    pub(super) moves: Vec<CursorMove>,
    /// The partitions whose cursors an open transaction sets.
    pending: BTreeSet<LogId>,
}

impl FoundGroup {
    pub(super) fn new(
        name: &GroupName,
        group: Arc<Group>,
        before: GroupMarks,
        view: &CatalogueView,
    ) -> Self {
        let (mut topics, mut moves) = (Vec::new(), Vec::new());
        for (topic, cursors) in group.cursors() {
            let partitions = view.lookup(topic).map_or(&[][..], |it| it.partitions());
            let first = moves.len();
            moves.extend(cursors.iter().filter_map(|(number, cursor)| {
                let (shard, log) = *partitions.get(*number as usize)?;
                (log == cursor.log).then(|| CursorMove {
                    shard,
                    log,
                    from: before.cursors.get(&log).map_or(cursor.offset, |it| it.0),
                    to: cursor.offset,
                })
            }));
            if moves.len() > first {
                topics.push((topic.clone(), moves.len() - first));
            }
        }
        let lifetime = lifetime(name.name());
        if moves.is_empty() && lifetime == Lifetime::Lasting {
            moves = beginnings(name, &group, view);
        }
        let log = |(topic, number): (&Address, u32)| view.require_partition(topic, number).ok();
        let pending = group.pending().filter_map(log).map(|it| it.1).collect();
        let is_copied = !topics.is_empty() && topics.iter().all(|it| stands_by(&it.0, view));
        Self {
            is_standby: is_copied && group.member_count() == 0,
            group,
            before,
            lifetime,
            topics,
            moves,
            pending,
        }
    }

    /// `lags` has one entry for each of `moves`. Also returns the marks for the next sample.
    pub(super) fn observation(self, lags: &[Option<CursorLag>]) -> (Observation, GroupMarks) {
        let mut seen = self.members();
        let (mut marks, mut measured) = (self.before.cursors, self.moves.iter().zip(lags));
        let mut next = GroupMarks::default();
        for (topic, count) in self.topics {
            let mut inflow = v1::Inflow {
                topic: topic.to_string(),
                rate: Some(0.0),
                lag: Some(0),
                ..v1::Inflow::default()
            };
            for (cursor, lag) in measured.by_ref().take(count) {
                let before = marks.remove(&cursor.log);
                let Some(now) = *lag else {
                    (seen.is_lag_unknown, inflow.lag, inflow.rate) = (true, None, None);
                    next.cursors
                        .extend(before.map(|before| (cursor.log, before)));
                    continue;
                };
                count_cursor(&mut seen, before.map(|it| it.1), now, cursor);
                let is_held =
                    (now.is_held_up && now.lag == 0) || self.pending.contains(&cursor.log);
                seen.behind_transactions += u64::from(is_held && cursor.from == cursor.to);
                inflow.copied += now.passed;
                inflow.lag = inflow.lag.map(|lag| lag + now.lag);
                next.cursors.insert(cursor.log, (cursor.to, now));
            }
            if seen.inflows.len() < INFLOWS_MAX {
                seen.inflows.push(inflow);
            } else {
                seen.further_sources.push(inflow.topic);
            }
        }
        for (cursor, lag) in measured {
            let before = self.before.excused.get(&cursor.log).copied();
            if let Some(excused) = before.or(lag.map(|it| it.lost + it.lag)) {
                let lost = lag.map_or(0, |it| it.lost);
                seen.counts[Counted::Missed] += lost.saturating_sub(excused);
                next.excused.insert(cursor.log, excused.max(lost));
            }
        }
        (seen, next)
    }

    fn members(&self) -> Observation {
        let (generation, assignment) = (self.group.generation(), self.group.assignment());
        let mut seen = Observation {
            role: ObjectRole::Group,
            consumers: u32::try_from(self.group.member_count()).unwrap_or(u32::MAX),
            generation: generation.number.wrapping_add(assignment.epoch),
            partitions: self.topics.iter().map(|it| it.1 as u64).sum(),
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

/// A cursor at the beginning of each partition of the topics that the members read.
fn beginnings(name: &GroupName, group: &Group, view: &CatalogueView) -> Vec<CursorMove> {
    let (generation, assigned) = (group.generation(), group.assignment().topics.values());
    let mut topics: BTreeSet<Address> = assigned.map(|it| it.address.clone()).collect();
    for member in generation.members.values() {
        let own = assigned_partitions(name, generation, member);
        topics.extend(own.into_iter().map(|it| it.0));
    }
    // Members write their assignments themselves, which must not show them another namespace.
    topics.retain(|it| it.namespace() == name.namespace());
    let partitions = topics
        .iter()
        .flat_map(|it| view.require_topic(it).unwrap_or_default());
    let (from, to) = (Offset::default(), Offset::default());
    partitions
        .map(|&(shard, log)| CursorMove {
            shard,
            log,
            from,
            to,
        })
        .collect()
}

fn count_cursor(
    seen: &mut Observation,
    before: Option<CursorLag>,
    now: CursorLag,
    cursor: &CursorMove,
) {
    seen.ready = seen.ready.saturating_add(now.lag);
    seen.oldest = [seen.oldest, now.oldest].into_iter().flatten().min();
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
