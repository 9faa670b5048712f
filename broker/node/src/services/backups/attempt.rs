//! One attempt of the coordinator at a cut: finds leaders and keepers, pauses all leaders, has each
//! append the cut's entry, and waits for the keepers.
//!
//! Guarantees: no leader is told to append before all have paused. No leader pauses before every
//! shard that is not vacant has a leader and a keeper that answer, so a broken shard makes no
//! client of another wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt as _, TryStreamExt as _};
use millrace_types::{EMPTY_SHARD_LEVEL, ErrorCode, NodeId, Refusal, ShardId, Wall};

use super::calls::CutCall;
use super::claim::Claim;
use super::cut::Cut;
use super::cut_shard::CutShard;
use super::vacant::Unreplicated;
use super::{Backups, by_node};
use crate::model::cuts::{LogEnd, StateFacts};
use crate::model::placement::standing::ShardStanding;

/// How long nodes may take to say what they lead, and leaders to pause. Idle shards may take part
/// in a cut after their pause is over, so this is longer than a pause.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// Upper bound of the keepers' shards that are awaited at once; each takes a call to its node.
const AWAITED_MAX: usize = 8;

/// The shards with their leaders.
type LeaderSurvey = BTreeMap<ShardId, (NodeId, ShardStanding)>;

pub(super) struct Attempt<'a> {
    backups: &'a Arc<Backups>,
    pub(super) id: u64,
    /// How often each node has failed as a keeper, in this attempt and earlier ones.
    faults: &'a mut BTreeMap<NodeId, u32>,
    stage: AttemptStage,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AttemptStage {
    Preparing,
    Pausing,
    Exporting,
}

/// Tells leaders to go on when it is dropped, unless the list is empty by then.
struct PausedLeaders<'a> {
    backups: &'a Arc<Backups>,
    cut: u64,
    shards: BTreeMap<NodeId, Vec<ShardId>>,
}

impl<'a> Attempt<'a> {
    pub(super) const fn new(
        backups: &'a Arc<Backups>,
        id: u64,
        faults: &'a mut BTreeMap<NodeId, u32>,
    ) -> Self {
        Self {
            backups,
            id,
            faults,
            stage: AttemptStage::Preparing,
        }
    }

    /// Whether clients may have waited for this attempt.
    pub(super) fn has_paused(&self) -> bool {
        self.stage >= AttemptStage::Pausing
    }

    /// What the attempt was waiting for when its time was up.
    pub(super) fn unfinished(&self) -> Refusal {
        let what = match self.stage {
            AttemptStage::Preparing => "not every shard's leader and keeper had answered",
            AttemptStage::Pausing => "not every shard had committed the cut",
            AttemptStage::Exporting => "not every shard was ready to be read",
        };
        unavailable(format!("{what} at the deadline"))
    }

    pub(super) async fn run(&mut self, rule: Unreplicated) -> Result<Cut, Refusal> {
        let (survey, vacant) = self.survey().await;
        self.backups.check_vacant(&vacant, rule)?;
        let claims = self.find_keepers(&survey).await?;
        self.stage = AttemptStage::Pausing;
        let (moment, pause) = self.append_to_all(&survey).await?;
        self.stage = AttemptStage::Exporting;
        let open = |claim: Claim| async move {
            let keeper = claim.keeper;
            CutShard::open(claim).await.map_err(|it| (keeper, it))
        };
        let opened: Vec<_> = claims.into_iter().map(open).collect();
        let shards = stream::iter(opened)
            .buffered(AWAITED_MAX)
            .try_collect()
            .await;
        let mut shards: Vec<CutShard> = shards.map_err(|fault| self.blame(fault))?;
        let mut absent = BTreeMap::new();
        if let Some(catalogue) = shards.first().filter(|_| !vacant.is_empty()) {
            let checked = self.backups.check_vacant_at(catalogue, &vacant, rule);
            absent = checked.await?;
            tracing::warn!(?absent, "a backup has shards without a leader as empty");
            let own = self.backups.id();
            shards.extend(vacant.into_iter().map(|it| CutShard::vacant(it, own)));
            shards.sort_by_key(CutShard::shard);
        }
        let roster = Arc::clone(self.backups.catalogue.view.borrow().roster());
        match shards.first().map(CutShard::facts) {
            Some(&StateFacts::Catalogue {
                data_shards,
                feature_level,
            }) if data_shards as usize + 1 == shards.len() => Ok(Cut {
                id: self.id,
                moment,
                pause,
                feature_level,
                shards,
                absent,
                emptied: roster.emptied().collect(),
            }),
            _ => Err(unavailable("a shard was added meanwhile".into())),
        }
    }

    /// Asks all nodes what they lead, until each shard has a leader. A node that is down makes
    /// nobody wait if it leads nothing. Also returns the shards without a leader.
    async fn survey(&self) -> (LeaderSurvey, Vec<ShardId>) {
        let (backups, own) = (self.backups, self.backups.id());
        let last = ShardId::new(backups.data_shards());
        let roster = Arc::clone(backups.catalogue.view.borrow().roster());
        let nodes: Vec<NodeId> = roster.nodes().map(|(id, _)| id).collect();
        let ask = |id| async move {
            match id == own {
                true => (id, backups.standing_here().await),
                false => (id, backups.standing_of(id).await.unwrap_or_default()),
            }
        };
        let mut answers: FuturesUnordered<_> = nodes.into_iter().map(ask).collect();
        let mut survey = LeaderSurvey::new();
        let missing = |survey: &LeaderSurvey| -> Vec<ShardId> {
            let all = (0..=last.get()).map(ShardId::new);
            all.filter(|shard| !survey.contains_key(shard)).collect()
        };
        let gather = async {
            while !missing(&survey).is_empty()
                && let Some((leader, standings)) = answers.next().await
            {
                for new in standings.into_iter().filter(|it| it.shard <= last) {
                    if survey
                        .get(&new.shard)
                        .is_none_or(|(_, old)| old.term < new.term)
                    {
                        survey.insert(new.shard, (leader, new));
                    }
                }
            }
        };
        backups.host.within(ANSWER_WITHIN, gather).await;
        let leaderless = missing(&survey);
        (survey, leaderless)
    }

    /// Chooses a keeper for each shard, and has it expect the cut's entry.
    async fn find_keepers(&mut self, survey: &LeaderSurvey) -> Result<Vec<Claim>, Refusal> {
        let keepers = survey.iter().map(|(shard, (leader, standing))| {
            (*shard, self.keeper_of(standing).unwrap_or(*leader))
        });
        let claims = Claim::all(self.backups, self.id, keepers.collect());
        let term = |claim: &Claim| survey[&claim.shard].1.term;
        let calls = by_node(claims.iter().map(|it| (it.keeper, (it.shard, term(it)))));
        let (backups, cut) = (self.backups, self.id);
        let level = backups.catalogue.view.borrow().roster().feature_level();
        let faults = &*self.faults;
        let keep = |(keeper, shards)| async move {
            // A keeper that has failed is chosen only after all the others have.
            let call = match faults.contains_key(&keeper) && level >= EMPTY_SHARD_LEVEL {
                true => CutCall::KeepOnShortDisk(shards),
                false => CutCall::Keep(shards),
            };
            let kept = backups.call_for_cut::<()>(keeper, cut, call);
            kept.await.map_err(|refusal| (keeper, refusal))
        };
        // All calls are awaited, so that none comes after its keeper was told to let go.
        let kept = join_all(calls.into_iter().map(keep)).await;
        let faults = kept.into_iter().filter_map(Result::err);
        let refusal = faults.map(|fault| self.blame(fault)).last();
        refusal.map_or(Ok(claims), Err)
    }

    /// Of the replicas that keep up and have failed least: this node's, or else a follower's.
    fn keeper_of(&self, standing: &ShardStanding) -> Option<NodeId> {
        let own = self.backups.id();
        let active = standing.members.iter().filter(|member| member.active);
        let best = active.min_by_key(|member| {
            let faults = self.faults.get(&member.node).copied().unwrap_or(0);
            let leads = Some(member.node) == standing.leader;
            (faults, member.node != own, leads, !member.votes, member.lag)
        });
        best.map(|member| member.node)
    }

    /// Pauses all leaders, then has each append the cut. Returns the moment and the longest pause.
    async fn append_to_all(&self, survey: &LeaderSurvey) -> Result<(Wall, Duration), Refusal> {
        let (backups, cut) = (self.backups, self.id);
        let mut paused = PausedLeaders {
            backups,
            cut,
            shards: by_node(survey.iter().map(|(shard, (leader, _))| (*leader, *shard))),
        };
        let terms = by_node(survey.values().map(|(at, it)| (*at, (it.shard, it.term))));
        let pause = |(leader, shards)| async move {
            let ends = backups.call_for_cut::<Vec<LogEnd>>(leader, cut, CutCall::Pause(shards));
            let ends = backups.host.within(ANSWER_WITHIN, ends).await;
            let ends = ends.ok_or_else(|| {
                unavailable(format!(
                    "node {leader} has not paused within {ANSWER_WITHIN:?}"
                ))
            })??;
            Ok::<_, Refusal>((leader, ends))
        };
        let ends = try_join_all(terms.into_iter().map(pause)).await?;
        let moment = backups.time_of_day().wall();
        let append = |(leader, ends)| backups.call_for_cut(leader, cut, CutCall::Append(ends));
        let pauses: Vec<Duration> = try_join_all(ends.into_iter().map(append)).await?;
        paused.shards.clear();
        Ok((moment, pauses.into_iter().max().unwrap_or_default()))
    }

    /// Counts a failure against a keeper, unless the shard's leadership was the cause.
    fn blame(&mut self, (keeper, refusal): (NodeId, Refusal)) -> Refusal {
        if refusal.code != ErrorCode::NotLeader {
            *self.faults.entry(keeper).or_default() += 1;
        }
        refusal
    }
}

impl Drop for PausedLeaders<'_> {
    fn drop(&mut self) {
        for (leader, shards) in std::mem::take(&mut self.shards) {
            let resume = CutCall::Resume(shards);
            self.backups.tell_for_cut(leader, self.cut, resume);
        }
    }
}

fn unavailable(text: String) -> Refusal {
    Refusal::new(ErrorCode::ShardUnavailable, text)
}
