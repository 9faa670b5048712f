//! Copies the offsets of Kafka's groups. A group goes into the namespace of its topic, and follows
//! there until it has committed in that topic here, also after the topic was promoted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use millrace_engine::group::{GroupCursor, GroupCursors, GroupName};
use millrace_engine::mirror::{GroupProgress, MirrorChange, MirrorFacts};
use millrace_records::source::KafkaGroups;
use millrace_types::{Address, ErrorCode, Refusal, ShardId};

use crate::base::refusals::not_yet;
use crate::services::mirrors::book::LogPair;
use crate::services::mirrors::driver::LinkDriver;
use crate::services::mirrors::following::PROPOSALS_MAX;
use crate::services::mirrors::uncopied;
use crate::services::mirrors::wire::{GroupPage, ShardCall};

/// An unchanged offset is set again at this age, which keeps its group from expiring.
const REFRESH_MS: u64 = 24 * 3_600_000;
const NAMED_MAX: usize = 100;

type TopicCursors = BTreeMap<u32, GroupCursor>;

/// Kafka's offsets as cursors of this cluster.
#[derive(Default)]
struct WantedCursors {
    all: BTreeMap<(GroupName, Address), TopicCursors>,
    /// The groups whose names this cluster does not take.
    unnamed: BTreeSet<String>,
    /// True if an offset is ahead of its copy.
    is_ahead: bool,
}

impl LinkDriver {
    /// Sets the cursors in these logs, each at most to the end of what was copied: a consumer that
    /// found a later one would be reset, or skip what was written here. False if that applied.
    pub(super) async fn copy_groups(
        &self,
        groups: &KafkaGroups,
        pairs: &[LogPair],
    ) -> Result<bool, Refusal> {
        let facts = self.mirrors.own_facts(pairs).await;
        let mut logs = BTreeMap::new();
        for pair in pairs {
            let silent = || not_yet(format!("shard {} has not answered", pair.here.0));
            let own = facts.get(&pair.here.1).ok_or_else(silent)?;
            logs.insert((pair.address.name(), pair.index), (pair, own));
        }
        let wanted = wanted(groups, &logs, self.mirrors.view().revision());
        let (present, now) = (self.own_groups().await?, self.now());
        let (mut moved, mut stale, mut changes) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for ((group, topic), mut cursors) in wanted.all {
            let known = present.get(&group).and_then(|it| it.get(&topic));
            if known.is_some_and(GroupCursor::has_moved) {
                moved.insert(group.to_string());
                continue;
            }
            let is_stale = cursors.iter().any(|(index, new)| {
                let old = known.and_then(|it| it.get(index));
                old.is_none_or(|it| (it.log, it.offset) != (new.log, new.offset))
            });
            stale.extend(is_stale.then(|| group.to_string()));
            cursors.retain(|index, new| {
                known.and_then(|it| it.get(index)).is_none_or(|old| {
                    (old.log, old.offset, &old.text) != (new.log, new.offset, &new.text)
                        || now.millis_since(old.committed) > REFRESH_MS
                })
            });
            changes.extend(
                (!cursors.is_empty()).then(|| (group, GroupCursors::from([(topic, cursors)]))),
            );
        }
        let mut busy = self.set_cursors(changes).await?;
        // A group that only misses a refresh must not hold up a promotion.
        busy.retain(|it| stale.contains(it));
        let kinds = [
            uncopied::counted(
                "groups that may not be read",
                &groups.denied,
                "allow Describe",
            ),
            uncopied::counted("groups with unusable names", wanted.unnamed, "rename them"),
        ];
        self.book.send_modify(|book| {
            book.kafka.moved_groups = moved.into_iter().take(NAMED_MAX).collect();
            book.busy_groups = busy.into_iter().take(NAMED_MAX).collect();
            book.state.uncopied = Some(kinds.into_iter().flatten().collect());
        });
        match &groups.problem {
            Some(why) => Err(self.source.blame(&not_yet(why))),
            None => Ok(!wanted.is_ahead),
        }
    }

    /// Returns the groups that have members here, and stay as they are.
    async fn set_cursors(
        &self,
        changes: Vec<(GroupName, GroupCursors)>,
    ) -> Result<BTreeSet<String>, Refusal> {
        let (shards, epoch) = (self.mirrors.ordinary_shards()?, self.source.link.epoch);
        let round = self.now().as_millis().max(self.book.borrow().last_round);
        let (mut busy, mut failure) = (BTreeSet::new(), None);
        for some in changes.chunks(PROPOSALS_MAX) {
            let mut orders = Vec::new();
            for (group, cursors) in some {
                let change = MirrorChange::Group(GroupProgress {
                    group: group.clone(),
                    epoch,
                    round,
                    cursors: cursors.clone(),
                });
                orders.push(self.change(group.shard(shards), change, Bytes::new()));
            }
            for (done, (group, _)) in join_all(orders).await.into_iter().zip(some) {
                match done {
                    Ok(_) => {}
                    Err(it) if it.code == ErrorCode::InUse => drop(busy.replace(group.to_string())),
                    Err(refusal) => {
                        let latest = refusal.metadata.get("round").and_then(|it| it.parse().ok());
                        self.note_round(latest.unwrap_or(0));
                        failure = Some(refusal);
                    }
                }
            }
        }
        failure.map_or(Ok(busy), Err)
    }

    /// The cursors that this cluster has in the link's topics.
    async fn own_groups(&self) -> Result<BTreeMap<GroupName, GroupCursors>, Refusal> {
        let mut calls = Vec::new();
        for shard in 1..=self.mirrors.ordinary_shards()? {
            calls.push(self.groups_of_shard(ShardId::new(shard)));
        }
        Ok(try_join_all(calls).await?.into_iter().flatten().collect())
    }

    async fn groups_of_shard(
        &self,
        shard: ShardId,
    ) -> Result<Vec<(GroupName, GroupCursors)>, Refusal> {
        let (mut all, mut next) = (Vec::new(), Some((shard, None)));
        while let Some((_, after)) = next {
            let call = ShardCall::Groups(self.source.link.patterns.clone(), after);
            let page: GroupPage = self.mirrors.mirror_call(shard, call).await?;
            all.extend(page.groups);
            next = page.next;
        }
        Ok(all)
    }
}

/// `logs` are by the topic's name in Kafka, and the partition.
fn wanted(
    groups: &KafkaGroups,
    logs: &BTreeMap<(&str, u32), (&LogPair, &MirrorFacts)>,
    revision: u64,
) -> WantedCursors {
    let mut wanted = WantedCursors::default();
    for group in &groups.groups {
        for commit in &group.commits {
            let Some((pair, own)) = logs
                .get(&(commit.topic.as_str(), commit.partition))
                .copied()
            else {
                continue;
            };
            let Ok(name) = GroupName::new(pair.address.namespace(), &group.name) else {
                wanted
                    .unnamed
                    .insert(group.name.escape_debug().take(NAMED_MAX).collect());
                continue;
            };
            let end = match own.role.mirror() {
                Some(_) => own.end,
                None => own
                    .mark
                    .former
                    .as_ref()
                    .map(|it| it.end)
                    .unwrap_or_default(),
            };
            wanted.is_ahead |= commit.offset > end && own.role.mirror().is_some();
            let cursor = GroupCursor {
                log: pair.here.1,
                revision: revision | GroupCursor::FROM_KAFKA,
                offset: commit.offset.min(end),
                text: commit.text.clone(),
                ..GroupCursor::default()
            };
            let of_topic = wanted.all.entry((name, Address::clone(&pair.address)));
            of_topic.or_default().insert(pair.index, cursor);
        }
    }
    wanted
}
