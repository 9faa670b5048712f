//! The source's side of a planned promotion: its steps, what would keep it from ending, and the
//! order that takes it back.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join_all;
use millrace_engine::catalogue::{
    HANDOVER_LEVEL, Handover, HandoverCommand, HandoverStage, LinkCommand, Topology, link_matches,
    pattern_addresses,
};
use millrace_engine::{Queue, Shard};
use millrace_types::{Address, ErrorCode, Refusal, ShardId};

use super::serving::{check_count, check_manages};
use super::wire::{NAMES_MAX, ShardCall, SourceSurvey, unknown_call};
use super::{LinkRight, LinkRights, Mirrors};
use crate::model::groups::subscription::read_by;

/// A queue whose work neither ends nor goes on for this long is in the way of a promotion.
const FINISH_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);

impl Mirrors {
    pub(super) fn check_handover_level(&self) -> Result<(), Refusal> {
        let is_known = self.has_level(HANDOVER_LEVEL);
        is_known.then_some(()).ok_or_else(unknown_call)
    }

    /// Returns the topology revision with the change.
    pub(super) async fn order_handover(&self, command: HandoverCommand) -> Result<u64, Refusal> {
        self.order_link(LinkCommand::Handover(command)).await
    }

    /// Answers `SourceCall::Step`, when all shards and nodes obey it.
    pub(super) async fn take_step(
        &self,
        mut step: Handover,
        addresses: Vec<Address>,
        rights: &dyn LinkRights,
    ) -> Result<bool, Refusal> {
        self.check_handover_level()?;
        check_count(addresses.len())?;
        check_manages(&addresses, rights).await?;
        let (view, stage) = (self.current_view().await?, step.stage);
        let topology = view.topology()?;
        if stage == HandoverStage::Ended {
            let demoted = self.demoted(&step.patterns).await?.remove(&step.to);
            check_manages(&demoted.unwrap_or_default(), rights).await?;
        }
        for pattern in &step.patterns {
            if manages_all(pattern, rights).await? {
                step.reserved.push(pattern.clone());
            }
        }
        if step.reserved.is_empty() {
            let Some(shown) = first_shown(topology, &step.patterns, rights).await? else {
                return Ok(true);
            };
            check_manages(&[shown], rights).await?;
        }
        check_manages(&reserved_before(topology, &step), rights).await?;
        let command = HandoverCommand::Step(step, addresses);
        let revision = match self.order_handover(command).await {
            Err(refusal) if refusal.code == ErrorCode::RevisionConflict => return Ok(false),
            ordered => ordered?,
        };
        if matches!(
            stage,
            HandoverStage::TopicsClosed | HandoverStage::Closed | HandoverStage::Sealed
        ) {
            // The node that takes a publish holds it back, so each has to know.
            self.outlast(self.leases_left().await, revision).await;
        }
        self.await_roles(revision).await.map(|()| true)
    }

    /// Ends the handovers of these patterns, and returns how many objects serve again.
    pub(super) async fn reclaim(&self, patterns: &[String]) -> Result<u64, Refusal> {
        if self.has_level(HANDOVER_LEVEL) {
            let command = HandoverCommand::Reclaim(patterns.to_vec());
            self.order_handover(command).await?;
        }
        let mut objects = 0;
        for (receiver, addresses) in self.demoted(patterns).await? {
            self.demote(&addresses, &receiver, None).await?;
            tracing::warn!(
                receiver,
                objects = addresses.len(),
                "demoted objects serve again"
            );
            objects += addresses.len() as u64;
        }
        Ok(objects)
    }

    /// Answers `SourceCall::Survey`.
    pub(super) async fn survey_source(
        &self,
        patterns: &[String],
        rights: &dyn LinkRights,
    ) -> Result<SourceSurvey, Refusal> {
        self.check_handover_level()?;
        let (mut calls, mut shown) = (Vec::new(), SourceSurvey::default());
        for shard in (1..=self.data_shards()).map(ShardId::new) {
            let call = ShardCall::Survey(patterns.to_vec());
            calls.push(self.mirror_call::<SourceSurvey>(shard, call));
        }
        for found in try_join_all(calls).await? {
            for queue in found.unfinished {
                if rights.has(LinkRight::Browse(queue.clone())).await? {
                    shown.unfinished.insert(queue);
                }
            }
            for (queue, offsets) in found.held {
                if rights.has(LinkRight::Browse(queue.clone())).await? {
                    shown.held.insert(queue, offsets);
                }
            }
            for (queue, leeway) in found.leeways {
                if rights.has(LinkRight::Browse(queue.clone())).await? {
                    shown.leeways.insert(queue, leeway);
                }
            }
            for (group, topics) in found.running {
                if !rights.has(LinkRight::BrowseGroup(group.clone())).await? {
                    continue;
                }
                for topic in topics {
                    if rights.has(LinkRight::Browse(topic.clone())).await? {
                        shown
                            .running
                            .entry(group.clone())
                            .or_default()
                            .insert(topic);
                    }
                }
            }
        }
        Ok(shown)
    }

    /// Answers `ShardCall::Survey`.
    pub(super) async fn survey_shard(
        &self,
        shard: ShardId,
        patterns: Vec<String>,
    ) -> Result<SourceSurvey, Refusal> {
        let now = self.time_of_day().wall;
        let look = move |shard: &Shard| {
            let linked = || (shard.queues()).filter(|it| link_matches(&patterns, it.address()));
            let queues = linked().filter(|it| it.is_finishing());
            let held = linked().filter_map(|it| Some((it.held_offsets()?, it.address().clone())));
            let leeways = linked().filter_map(|it| Some((it.leeway(now)?, it.address().clone())));
            let running = shard
                .groups()
                .after(None, None)
                .filter_map(|(name, group)| {
                    let ids = group.generation().members.keys();
                    let ids = ids.chain(group.assignment().members.keys());
                    let read = ids.map(|id| read_by(name, group, id));
                    let read = read.filter(|all| all.iter().any(|it| link_matches(&patterns, it)));
                    let topics = BTreeSet::from_iter(read.flatten());
                    (!topics.is_empty()).then(|| (name.clone(), topics))
                });
            (
                Vec::from_iter(
                    queues
                        .take(NAMES_MAX)
                        .map(|it| (it.log(), it.address().clone(), it.finishing())),
                ),
                SourceSurvey {
                    unfinished: BTreeSet::new(),
                    running: running.take(NAMES_MAX).collect(),
                    held: held.map(|it| (it.1, it.0)).take(NAMES_MAX).collect(),
                    leeways: leeways.map(|it| (it.1, it.0)).take(NAMES_MAX).collect(),
                },
            )
        };
        let (mut queues, mut survey) = self.ask_current(shard, look).await?;
        let until = self.host.now() + FINISH_WITHIN;
        while !queues.is_empty() && self.host.now() < until {
            self.host.sleep(LOOK_EVERY).await;
            let mut left = queues;
            let look = move |shard: &Shard| {
                left.retain(|(log, _, was)| shard.queue(*log).and_then(Queue::finishing) == *was);
                left
            };
            queues = self.ask(shard, look).await?;
        }
        survey.unfinished.extend(queues.into_iter().map(|it| it.1));
        Ok(survey)
    }
}

/// The names of the attempts that a step would change or replace.
fn reserved_before(topology: &Topology, step: &Handover) -> Vec<Address> {
    let known = topology
        .handovers()
        .filter(|it| it.stage != HandoverStage::Ended && it.is_for(&step.to, &step.patterns));
    let patterns = known.flat_map(|it| &it.reserved);
    patterns.flat_map(|it| pattern_addresses(it)).collect()
}

/// A permission covers a name with a star only if it covers all that the star stands for.
async fn manages_all(pattern: &str, rights: &dyn LinkRights) -> Result<bool, Refusal> {
    let addresses = pattern_addresses(pattern);
    match check_manages(&addresses, rights).await {
        Err(refusal) if refusal.code == ErrorCode::Forbidden => Ok(false),
        checked => checked.map(|()| !addresses.is_empty()),
    }
}

async fn first_shown(
    topology: &Topology,
    patterns: &[String],
    rights: &dyn LinkRights,
) -> Result<Option<Address>, Refusal> {
    let linked = topology.iter().filter(|it| link_matches(patterns, it.0));
    let linked = Vec::from_iter(linked.map(|it| it.0.clone()));
    for address in linked {
        if rights.has(LinkRight::Browse(address.clone())).await? {
            return Ok(Some(address));
        }
    }
    Ok(None)
}
