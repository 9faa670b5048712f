//! Carries out the steps that `steer` decides for one shard, while this node leads it: changes
//! members one step at a time, hands leadership over, and reports the members to the catalogue.
//!
//! Promises: at most one change and one handover are under way. Leadership goes to the preferred
//! node only after this one has led for a while, so that it does not go back and forth. Lost
//! reports and failed handovers are repeated. A shard that matches its target is left alone.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_engine::catalogue::{
    Assigned, KnownNode, RECOVERIES_LEVEL, Replicas, Roster, RosterCommand,
};
use millrace_replica::{ChangeError, Member, Members, TERMS_SKIPPED};
use millrace_types::{LogIndex, ReplicaId};

use crate::model::placement::steer::{Scene, SteeringStep, role};
use crate::shards::core::Core;
use crate::shards::shard_log::ShardLog;

/// Time after which a report that is not in the catalogue yet is repeated.
const REPORT_AGAIN: Duration = Duration::from_secs(1);
/// Time between two attempts to hand over. An attempt takes as long as an election, so the last one
/// has succeeded or failed by then.
const HAND_OVER_AGAIN: Duration = Duration::from_secs(2);
/// Bits of a report's index that hold the log index: a century of a million entries a second.
const LOG_INDEX_BITS: u32 = 52;

/// Unfinished work of the leader of one shard: changes of members, handovers and reports.
#[derive(Debug, Default)]
pub(crate) struct Steering {
    /// Set when members, the target or the roster may have changed since the last check.
    dirty: bool,
    /// Set when a change is not complete, so that the shard has to be checked again in a second.
    unfinished: bool,
    led_since: Option<Instant>,
    handed_over: Option<Instant>,
    reported: Option<(Instant, Vec<Assigned>)>,
}

impl Steering {
    /// Makes sure that the next turn checks whether the members match their target.
    pub(crate) const fn mark_dirty(&mut self) {
        self.dirty = true;
    }

    /// Whether the shard has to be checked now.
    pub(crate) const fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Whether the shard has to be checked again in a second.
    pub(crate) const fn needs_recheck(&self) -> bool {
        self.unfinished
    }

    /// Takes the next step, if this node leads the shard.
    pub(crate) fn steer(&mut self, core: &Arc<Core>, log: &mut ShardLog, now: Instant) {
        self.dirty = false;
        self.unfinished = false;
        if !log.leads() {
            *self = Self::default();
            return;
        }
        let since = *self.led_since.get_or_insert(now);
        let roster = Arc::clone(core.catalogue.view.borrow().roster());
        let Some(replicas) = roster.shard(log.shard()) else {
            return;
        };
        if log.members().is_joint() {
            // A change of members is half done. The replica completes it by itself, and then the
            // shard is checked again.
            return;
        }
        self.report(core, log, replicas, now);
        let members: Vec<Member> = log.members().iter().collect();
        let progress = log.progress();
        let scene = Scene {
            shard: log.shard(),
            roster: &roster,
            own: log.id(),
            members: &members,
            replicas,
            progress: &progress,
            last: log.reach().last,
        };
        self.unfinished |= !scene.is_converged();
        match scene.next_change() {
            SteeringStep::Change(changes) => {
                let (shard, changed) = (log.shard(), log.change_members(&changes));
                match changed {
                    Ok(()) => {
                        tracing::info!(%shard, "the shard's replicas change");
                        tracing::debug!(%shard, ?changes, "members change");
                    }
                    Err(ChangeError::Pending | ChangeError::Transferring { .. }) => {}
                    Err(error) => tracing::warn!(%shard, %error, ?changes, "members do not change"),
                }
            }
            SteeringStep::HandOver(heir) => self.hand_over(log, heir, now),
            SteeringStep::Rest => {
                let led_long = now.saturating_duration_since(since) >= core.options.lead_at_least;
                self.prefer(log, &scene, &roster, led_long, now);
            }
        }
    }

    /// Hands leadership over if another node should lead the shard.
    fn prefer(
        &mut self,
        log: &mut ShardLog,
        scene: &Scene<'_>,
        roster: &Roster,
        led_long: bool,
        now: Instant,
    ) {
        let may_lead = |node| roster.node(node).is_some_and(KnownNode::may_lead);
        let own = log.members().find(scene.own).map(|member| member.node);
        let preferred = scene.replicas.target().leader();
        let must_not = own.is_some_and(|own| roster.node(own).is_some() && !may_lead(own));
        self.unfinished |= must_not || (preferred != own && preferred.is_some_and(may_lead));
        let Some(heir) = scene.heir(|node| may_lead(node) || (!must_not && Some(node) == own))
        else {
            return;
        };
        if must_not || led_long {
            self.hand_over(log, heir, now);
        }
    }

    fn hand_over(&mut self, log: &mut ShardLog, heir: ReplicaId, now: Instant) {
        self.unfinished = true;
        let lately = |at: Instant| now.saturating_duration_since(at) < HAND_OVER_AGAIN;
        if self.handed_over.is_some_and(lately) {
            return;
        }
        self.handed_over = Some(now);
        let shard = log.shard();
        match log.hand_over(heir) {
            Ok(()) => tracing::info!(%shard, %heir, "leadership is handed over"),
            Err(error) => tracing::debug!(%shard, %heir, %error, "leadership is not handed over"),
        }
    }

    /// Reports the members to the catalogue, unless it has them. Nodes then give up replicas that
    /// are no members any more.
    fn report(&mut self, core: &Arc<Core>, log: &mut ShardLog, replicas: &Replicas, now: Instant) {
        let members = assigned(log.members());
        let index = report_index(log, core.roster().feature_level());
        if members == replicas.actual().members() || index <= replicas.actual().index() {
            self.reported = None;
            return;
        }
        self.unfinished = true;
        if !log.confirm_members() {
            // The shard is checked again when the entry that confirms its members is applied.
            return;
        }
        let lately = |at: Instant| now.saturating_duration_since(at) < REPORT_AGAIN;
        let is_told = |(at, told): &(Instant, Vec<Assigned>)| lately(*at) && *told == members;
        if self.reported.as_ref().is_some_and(is_told) {
            return;
        }
        self.reported = Some((now, members.clone()));
        let shard = log.shard();
        let command = RosterCommand::ReportMembers {
            shard,
            index,
            members,
        };
        let telling = Arc::clone(core);
        core.spawn(async move {
            if let Err(refusal) = telling.order_catalogue(command.into()).await {
                tracing::debug!(%shard, %refusal, "the catalogue did not get the members");
            }
        });
    }
}

/// The index by which the catalogue tells later reports from earlier ones. A recovery can shorten
/// the log, so the upper bits count how often the term has grown by as much as a recovery skips.
fn report_index(log: &ShardLog, level: u32) -> LogIndex {
    if level < RECOVERIES_LEVEL {
        return log.applied_to();
    }
    let recoveries = (log.term().get() / TERMS_SKIPPED).min(u64::MAX >> LOG_INDEX_BITS);
    LogIndex::new(recoveries << LOG_INDEX_BITS | log.applied_to().get())
}

/// The members in the form of the catalogue. A member whose role is changing is left out.
fn assigned(members: &Members) -> Vec<Assigned> {
    let assigned = |member: Member| {
        let role = role(member.seat)?;
        Some(Assigned {
            replica: member.replica,
            node: member.node,
            role,
        })
    };
    members.iter().filter_map(assigned).collect()
}
