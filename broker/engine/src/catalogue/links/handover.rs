//! Planned promotions as both catalogues store them. The receiver numbers its attempts, and the
//! source keeps how far each has come. An attempt that has ended takes no further step, whichever
//! side has ended it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, ErrorCode, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::following::is_exclusive;
use super::{LinkStage, link_matches, pattern, with_role};
use crate::catalogue::room::within;
use crate::catalogue::{Catalogue, Declared, DeclaredSpec, Topology};
use crate::mirror::{Demoted, Demotion, LinkRole};

/// The feature level from which on attempts are stored.
pub const HANDOVER_LEVEL: u32 = 6;
/// A time to live and limits that a queue can well reach during a promotion.
const PERISHABLE_MS: u64 = 90_000;
const PERISHABLE_MESSAGES: u64 = 10_000;
const PERISHABLE_BYTES: u64 = 16 << 20;
/// Upper bound of a source's handovers. The oldest of those without effect makes room.
const HANDOVERS_MAX: usize = 128;
/// Without such a time, a refusal would count as damage, for which no publish waits.
const HANDOVER_RETRY_MS: u64 = 200;

/// One attempt of another cluster to take over objects of this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// Id of that cluster.
    pub to: String,
    /// Rises with each attempt of that cluster.
    pub attempt: u64,
    /// The patterns of its link.
    pub patterns: Vec<String>,
    /// The patterns whose every name the link may manage. They also cover names without an object.
    pub reserved: Vec<String>,
    /// Never goes back.
    pub stage: HandoverStage,
}

/// How far a handover has come. Variants keep their positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HandoverStage {
    /// The source still serves, while its backlog is copied.
    Announced,
    /// As `Demotion::Draining`.
    Draining,
    /// Declarations wait, and so do publishes that can reach a stored topic. Open transactions can
    /// end, and groups commit the ends, while the publishers of queues go on.
    TopicsClosed,
    /// The members of groups are removed, and cannot join again.
    Dismissing,
    /// All publishes wait, and connections that depend on the objects are closed.
    Closed,
    /// As `Demotion::Sealed`.
    Sealed,
    /// As `Demotion::Stopped`.
    Stopped,
    /// The other cluster serves, and this one sends its clients away.
    Promoted,
    /// It was cancelled or reclaimed, or the objects have returned.
    Ended,
}

/// What a receiver remembers of a link for its next driver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkNotes {
    /// The attempt of whose end the source has not been told.
    pub attempt: Option<u64>,
    /// Why the last attempt has failed; empty if it has not.
    pub failure: String,
    /// The objects that were not in order at the last comparison.
    pub troubles: Vec<ObjectTrouble>,
}

/// The fields of a `millrace.v1.LinkedObject`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectTrouble {
    /// As text.
    pub address: String,
    /// The number of its `State`.
    pub state: i32,
    /// For people.
    pub problem: String,
    /// Messages that are known to be missing.
    pub lag_messages: u64,
}

/// What `LinkCommand::Handover` does. Each can be repeated. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HandoverCommand {
    /// At a source: brings an attempt and these objects to a stage. `Ended` lets all of its objects
    /// serve again. Refused with `REVISION_CONFLICT` if the attempt has ended or has a successor.
    Step(Handover, Vec<Address>),
    /// At a source: ends the attempts that overlap these patterns. Objects keep their roles.
    Reclaim(Vec<String>),
    /// At a receiver: takes the link with this name from `Copying` to `Promoting`.
    Begin(String),
    /// Takes a link from `Promoting` to `Cancelling`, if this is still its attempt.
    Abandon {
        /// Name of the link.
        name: String,
        /// From `LinkNotes`.
        attempt: u64,
        /// For people.
        failure: String,
    },
    /// Notes that the source has heard how an attempt has ended.
    Close {
        /// Name of the link.
        name: String,
        /// From `LinkNotes`.
        attempt: u64,
        /// Set if the source has refused that.
        failure: Option<String>,
    },
    /// Replaces the `LinkNotes::troubles` of the link with this name.
    Troubles(String, Vec<ObjectTrouble>),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::catalogue) struct HandoverTable {
    /// The oldest comes first.
    given: Vec<Arc<Handover>>,
    /// By the name of their link.
    notes: BTreeMap<String, Arc<LinkNotes>>,
    last_attempt: u64,
}

impl Handover {
    /// An attempt that reserves no names.
    #[must_use]
    pub fn new(to: &str, attempt: u64, patterns: &[String], stage: HandoverStage) -> Self {
        Self {
            to: to.into(),
            attempt,
            patterns: patterns.into(),
            reserved: Vec::new(),
            stage,
        }
    }

    /// True if it is an attempt of this cluster for some of the same names.
    #[must_use]
    pub fn is_for(&self, to: &str, patterns: &[String]) -> bool {
        self.to == to && overlap(&self.patterns, patterns)
    }

    /// True from `TopicsClosed` until it has ended.
    #[must_use]
    pub fn is_in_force(&self) -> bool {
        (HandoverStage::TopicsClosed..HandoverStage::Ended).contains(&self.stage)
    }

    /// For a client that uses an address. Until the promotion, it may try again.
    #[must_use]
    pub fn refusal(&self, address: &Address) -> Refusal {
        let (to, reclaim) = (&self.to, "if that cluster is lost, `link reclaim` here");
        let refusal = match self.stage {
            HandoverStage::Promoted => Refusal::new(
                ErrorCode::NotAllowed,
                format!(
                    "{address} is read-only here: it is handed over to cluster {to}; use that \
                     cluster"
                ),
            ),
            _ => Refusal::new(
                ErrorCode::ShardUnavailable,
                format!("{address} is read-only while it is handed over to {to}; {reclaim}"),
            )
            .retry_after_millis(HANDOVER_RETRY_MS),
        };
        refusal
            .with("address", address.to_string())
            .with("reason", "demoted")
            .with("cluster", to)
    }
}

impl HandoverStage {
    /// The role that objects have at this stage.
    #[must_use]
    pub const fn demotion(self) -> Option<Demotion> {
        match self {
            Self::Announced | Self::Ended => None,
            Self::Draining | Self::TopicsClosed | Self::Dismissing | Self::Closed => {
                Some(Demotion::Draining)
            }
            Self::Sealed => Some(Demotion::Sealed),
            Self::Stopped | Self::Promoted => Some(Demotion::Stopped),
        }
    }
}

impl HandoverTable {
    pub(super) fn forget(&mut self, link: &str) {
        self.notes.remove(link);
    }

    /// Gives these names back to this cluster. The other names of a completed handover stay away.
    /// Returns false if nothing has changed.
    pub(super) fn release(&mut self, patterns: &[String]) -> bool {
        let mut has_changed = false;
        for given in &mut self.given {
            if given.stage != HandoverStage::Ended && overlap(&given.patterns, patterns) {
                let given = Arc::make_mut(given);
                let is_released = |own: &str| patterns.iter().any(|it| pattern::overlap(own, it));
                given.reserved.retain(|own| !is_released(own));
                if given.stage != HandoverStage::Promoted || given.reserved.is_empty() {
                    given.stage = HandoverStage::Ended;
                }
                has_changed = true;
            }
        }
        has_changed
    }

    /// Stores a new attempt in the place of those that it follows.
    fn admit(&mut self, new: &Handover) -> Result<(), Refusal> {
        let mut given = self.given.clone();
        given.retain(|it| !it.is_for(&new.to, &new.patterns));
        if given.len() >= HANDOVERS_MAX
            && let Some(idle) = given.iter().position(|it| it.stage.demotion().is_none())
        {
            given.remove(idle);
        }
        within("handovers", given.len() + 1, HANDOVERS_MAX)?;
        given.push(Arc::new(new.clone()));
        self.given = given;
        Ok(())
    }

    /// False if the notes stay as they are.
    fn note(&mut self, link: &str, change: impl FnOnce(&mut LinkNotes)) -> bool {
        let notes = self.notes.entry(link.into()).or_default();
        let before = Arc::clone(notes);
        change(Arc::make_mut(notes));
        *notes != before
    }
}

impl Topology {
    /// The attempts of other clusters to take over objects of this one, also ended ones.
    pub fn handovers(&self) -> impl Iterator<Item = &Handover> {
        self.handovers.given.iter().map(|it| &**it)
    }

    /// The handover that keeps clients from using an address, which need not exist.
    #[must_use]
    pub fn handover(&self, address: &Address) -> Option<&Handover> {
        self.handovers().filter(|it| it.is_in_force()).find(|it| {
            let demoted = self.role(address).and_then(|role| role.demoted.as_ref());
            let is_demoted = demoted.is_some_and(|demoted| demoted.to == it.to);
            let patterns = if is_demoted {
                &it.patterns
            } else {
                &it.reserved
            };
            link_matches(patterns, address)
        })
    }

    /// True for a queue that can soon drop or refuse messages if it delivers none.
    #[must_use]
    pub fn is_perishable(&self, address: &Address) -> bool {
        let Some(DeclaredSpec::Queue(queue)) = self.objects.get(address).map(|it| &*it.spec) else {
            return false;
        };
        let is_within = |own: Option<u64>, max| own.is_some_and(|it| it <= max);
        is_within(queue.rules.ttl_ms, PERISHABLE_MS)
            || is_within(queue.limits.messages_max, PERISHABLE_MESSAGES)
            || is_within(queue.limits.bytes_max, PERISHABLE_BYTES)
    }

    /// The stage of a handover from which on publishes to an address wait.
    #[must_use]
    pub fn closing_stage(&self, address: &Address) -> HandoverStage {
        let is_stored_topic = |it: &Address| !it.is_queue() && !self.logs(it).is_empty();
        match is_stored_topic(address)
            || self.reached_from(address).into_iter().any(is_stored_topic)
        {
            true => HandoverStage::TopicsClosed,
            false => HandoverStage::Closed,
        }
    }

    /// What is stored of the link with a name, beside its settings.
    #[must_use]
    pub fn link_notes(&self, name: &str) -> Option<&LinkNotes> {
        self.handovers.notes.get(name).map(|it| &**it)
    }

    /// For a restore: lets the objects serve again that were only on their way to a stop, as in an
    /// earlier copy. Their receiver has since ended its attempt, and would never tell this cluster.
    pub(in crate::catalogue) fn end_unfinished_handovers(&mut self) {
        let mut patterns = Vec::new();
        for given in &mut self.handovers.given {
            if given.stage < HandoverStage::Stopped {
                patterns.extend(given.patterns.iter().cloned());
                Arc::make_mut(given).stage = HandoverStage::Ended;
            }
        }
        self.objects.for_each_mut(|placed| {
            // A failback seals too, and below `HANDOVER_LEVEL` there are only roles.
            let is_undone = |it: &Demoted| match it.stage {
                Demotion::Draining => true,
                Demotion::Sealed => link_matches(&patterns, &placed.address),
                Demotion::Stopped => false,
            };
            if let Some(role) = placed.role.as_deref()
                && role.demoted.as_ref().is_some_and(is_undone)
            {
                let (source, demoted) = (role.source.clone(), None);
                *placed = with_role(placed, LinkRole { source, demoted });
            }
        });
    }

    /// Refuses a client's new object within a handover.
    pub(in crate::catalogue) fn check_unreserved(&self, new: &Declared) -> Result<(), Refusal> {
        match self.handover(&new.address) {
            Some(handover) if !is_exclusive(&new.spec) => Err(handover.refusal(&new.address)),
            _ => Ok(()),
        }
    }

    /// The role with which a new object begins within a handover. While the receiver waits for
    /// workers, it stops queues one by one.
    pub(in crate::catalogue) fn reserved_role(&self, new: &Declared) -> Option<Arc<LinkRole>> {
        let covers = |it: &&Handover| link_matches(&it.reserved, &new.address);
        let in_force = self.handovers().filter(|it| it.is_in_force());
        let mut all = in_force.filter(covers);
        let demoted = all.find_map(|it| {
            let (to, stage) = (it.to.clone(), it.stage.demotion()?);
            Some(Demoted { to, stage })
        });
        let source = None;
        (demoted.is_some() && !is_exclusive(&new.spec))
            .then(|| Arc::new(LinkRole { source, demoted }))
    }
}

impl Catalogue {
    pub(super) fn hand_over(
        &mut self,
        command: &HandoverCommand,
        now: Wall,
    ) -> Result<bool, Refusal> {
        match command {
            HandoverCommand::Step(step, addresses) => self.take_step(step, addresses, now),
            HandoverCommand::Reclaim(patterns) => {
                Ok(self.topology.handovers.release(patterns) && self.raise_fence(now))
            }
            HandoverCommand::Begin(name) => self.begin_attempt(name, now),
            HandoverCommand::Abandon {
                name,
                attempt,
                failure,
            } => {
                let mut link = self.link_named(name)?;
                if link.stage != LinkStage::Promoting || !self.is_attempt(name, *attempt) {
                    return Ok(false);
                }
                let table = &mut self.topology.handovers;
                table.note(name, |it| it.failure.clone_from(failure));
                link.stage = LinkStage::Cancelling;
                Ok(self.store_link(link) && self.raise_fence(now))
            }
            HandoverCommand::Close {
                name,
                attempt,
                failure,
            } => {
                let close = |notes: &mut LinkNotes| {
                    notes.attempt = None;
                    if let Some(failure) = failure {
                        notes.failure.clone_from(failure);
                    }
                };
                Ok(self.is_attempt(name, *attempt) && self.topology.handovers.note(name, close))
            }
            HandoverCommand::Troubles(name, troubles) => {
                self.link_named(name)?;
                let table = &mut self.topology.handovers;
                Ok(table.note(name, |it| it.troubles.clone_from(troubles)))
            }
        }
    }

    fn is_attempt(&self, link: &str, attempt: u64) -> bool {
        self.topology.link_notes(link).and_then(|it| it.attempt) == Some(attempt)
    }

    fn begin_attempt(&mut self, name: &str, now: Wall) -> Result<bool, Refusal> {
        let mut link = self.link_named(name)?;
        match link.stage {
            LinkStage::Copying => link.stage = LinkStage::Promoting,
            LinkStage::Promoting => return Ok(false),
            _ => return Err(link.conflict()),
        }
        // The time keeps the numbers rising if this cluster is restored.
        let table = &mut self.topology.handovers;
        let attempt = table.last_attempt.saturating_add(1).max(now.as_millis());
        table.last_attempt = attempt;
        table.note(name, |it| {
            (it.attempt, it.failure) = (Some(attempt), String::new());
        });
        Ok(self.store_link(link) && self.raise_fence(now))
    }

    fn take_step(
        &mut self,
        step: &Handover,
        addresses: &[Address],
        now: Wall,
    ) -> Result<bool, Refusal> {
        let is_over = |it: &Handover| {
            let has_ended = it.stage == HandoverStage::Ended && step.stage != HandoverStage::Ended;
            it.is_for(&step.to, &step.patterns)
                && (it.attempt > step.attempt || (it.attempt == step.attempt && has_ended))
        };
        if self.topology.handovers().any(is_over) {
            let text = "this attempt to promote has ended";
            return Err(Refusal::new(ErrorCode::RevisionConflict, text));
        }
        let mut table = self.topology.handovers.clone();
        let is_same =
            |it: &Arc<Handover>| it.attempt == step.attempt && it.is_for(&step.to, &step.patterns);
        match table.given.iter().position(is_same) {
            Some(index) => {
                let known = Arc::make_mut(&mut table.given[index]);
                // A late step must not stop what was reclaimed of a completed handover.
                if known.stage == HandoverStage::Promoted && step.stage <= known.stage {
                    return Ok(false);
                }
                known.stage = known.stage.max(step.stage);
            }
            None => table.admit(step)?,
        }
        let has_changed = match (step.stage, step.stage.demotion()) {
            (HandoverStage::Ended, _) => self.reinstate(step, now),
            (_, None) => false,
            (_, stage) => self.demote(addresses, &step.to, stage, now)?,
        };
        if table == self.topology.handovers {
            return Ok(has_changed);
        }
        self.topology.handovers = table;
        Ok(self.raise_fence(now))
    }

    fn reinstate(&mut self, ended: &Handover, now: Wall) -> bool {
        let serving = self.topology.objects.iter().filter_map(|placed| {
            let role = placed.role.as_deref()?;
            let is_own = role.demoted.as_ref()?.to == ended.to
                && link_matches(&ended.patterns, &placed.address);
            let (source, demoted) = (role.source.clone(), None);
            is_own.then(|| with_role(placed, LinkRole { source, demoted }))
        });
        let serving = Vec::from_iter(serving);
        self.replace_all(serving, now)
    }
}

fn overlap(some: &[String], others: &[String]) -> bool {
    let meets = |one: &str| others.iter().any(|other| pattern::overlap(one, other));
    some.iter().any(|it| meets(it))
}
