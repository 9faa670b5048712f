//! The links of a cluster, and the roles that they give its objects. A role reaches the data shards
//! with the configuration of each log, and outlasts every declaration.

mod command;
mod copies;
mod deletions;
mod following;
mod handover;
mod pattern;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, CLUSTER_ID_BYTES_MAX, ErrorCode, LogId, Refusal, ShardId, Wall};
use serde::{Deserialize, Serialize};

use super::clients::within_call;
use super::placed::Placed;
use super::room::within;
use super::topology::{Topology, declared_of};
use super::{Catalogue, DELTA_OBJECTS_MAX, DeclaredSpec};
use crate::command::Command;
use crate::mirror::{
    Demoted, Demotion, ExchangeStage, LinkFence, LinkRole, MirrorChange, MirrorSource, Promotion,
};
use crate::refusal;

pub use command::{ClusterLink, LinkCommand, LinkStage};
pub(super) use copies::CopyTable;
pub use copies::{CopiedPolicies, CopyCommand, CopyOptions};
pub(super) use deletions::DeletionTable;
pub use deletions::{Deletion, Renamed, SetAside};
pub use following::{Ancestor, SourceObject};
pub(super) use handover::HandoverTable;
pub use handover::{
    HANDOVER_LEVEL, Handover, HandoverCommand, HandoverStage, LinkNotes, ObjectTrouble,
};
pub use pattern::{link_matches, pattern_addresses};

/// Upper bound of a cluster's links. Each keeps streams to all shards of its source.
const LINKS_MAX: usize = 32;
/// Upper bound of a link's patterns. Each is compared with every address of the source.
const PATTERNS_MAX: usize = 128;
/// Upper bound of a link's name, its address, and each pattern.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct LinkTable {
    by_name: BTreeMap<String, Arc<ClusterLink>>,
    last_epoch: u64,
    /// A data shard below this topology revision needs a new `LinkFence`.
    fence_revision: u64,
}

impl LinkTable {
    /// Follows a restore, after which the links may have been promoted or deleted.
    pub(super) fn pause(&mut self, revision: u64) {
        for link in self.by_name.values_mut().filter(|it| !it.is_promoted()) {
            Arc::make_mut(link).stage = LinkStage::Paused;
        }
        if self.fence_revision > 0 {
            self.fence_revision = revision;
        }
    }

    /// Notes an object as it was before the change to `revision`, or is after it.
    pub(super) fn note_change(&mut self, placed: &Placed, revision: u64) {
        if is_sealed(placed) || exchange_stage(placed).is_some() {
            self.fence_revision = revision;
        }
    }
}

impl ClusterLink {
    /// True if the link's patterns select an address.
    #[must_use]
    pub fn matches(&self, address: &Address) -> bool {
        link_matches(&self.patterns, address)
    }

    /// True if the link copies nothing any more.
    #[must_use]
    pub const fn is_promoted(&self) -> bool {
        matches!(self.stage, LinkStage::Promoted(_))
    }

    /// A known time in the future is from a clock that was set back, and would hide the lag.
    fn note_synced(&mut self, at: Wall, now: Wall) {
        if at > self.synced_at || (self.synced_at > now && at != Wall::default()) {
            self.synced_at = at;
        }
    }

    fn conflict(&self) -> Refusal {
        let Self {
            name, epoch, stage, ..
        } = self;
        let text = format!("link {name} has changed meanwhile: it is {stage:?}, in epoch {epoch}");
        Refusal::new(ErrorCode::RevisionConflict, text)
    }
}

/// `INVALID_ARGUMENT` with the `reason` `NoSuchLink`.
#[must_use]
pub fn no_such_link(name: &str) -> Refusal {
    refusal::invalid(format!("there is no link {name:?}")).with("reason", "NoSuchLink")
}

impl Topology {
    /// All links, in order of their names.
    pub fn links(&self) -> impl Iterator<Item = &ClusterLink> {
        self.links.by_name.values().map(|link| &**link)
    }

    /// The link with a name.
    #[must_use]
    pub fn link(&self, name: &str) -> Option<&ClusterLink> {
        self.links.by_name.get(name).map(|link| &**link)
    }

    /// The role of an object; for an implicit dead-letter queue, that of its queue.
    #[must_use]
    pub fn role(&self, address: &Address) -> Option<&LinkRole> {
        self.objects
            .get(declared_of(address).as_ref().unwrap_or(address))?
            .role
            .as_deref()
    }

    /// The objects that have a role, in order of their addresses. Looks at all objects.
    pub fn roles(&self) -> impl Iterator<Item = (&Address, &LinkRole)> {
        self.objects
            .iter()
            .filter_map(|it| Some((&*it.address, it.role.as_deref()?)))
    }

    /// The objects of a link's patterns that were handed to its source, and do not follow it yet.
    pub fn handed_to_source<'a>(
        &'a self,
        link: &'a ClusterLink,
    ) -> impl Iterator<Item = &'a Address> {
        let is_handed = move |it: &Demoted| it.to == link.source_cluster;
        let handed = self
            .roles()
            .filter(move |it| it.1.demoted.as_ref().is_some_and(is_handed));
        handed.map(|it| it.0).filter(move |it| link.matches(it))
    }

    /// The logs of a queue and its implicit dead-letter queue, or those of a topic's partitions.
    #[must_use]
    pub fn logs(&self, address: &Address) -> Vec<(ShardId, LogId)> {
        let lanes = self
            .objects
            .get(address)
            .into_iter()
            .flat_map(|it| it.lanes());
        lanes.map(|lane| (lane.shard, lane.log)).collect()
    }

    /// Checks a `LinkCommand::Put`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; `LIMIT_REACHED`; `IN_USE` if another link can select the same object.
    pub fn check_link(
        &self,
        name: &str,
        address: &str,
        patterns: &[String],
    ) -> Result<(), Refusal> {
        within_call("patterns", patterns.len(), PATTERNS_MAX)?;
        for text in patterns.iter().map(String::as_str).chain([name, address]) {
            within_call(
                "bytes in a name, address or pattern",
                text.len(),
                TEXT_BYTES_MAX,
            )?;
        }
        if name.is_empty() || patterns.is_empty() {
            return Err(refusal::invalid(
                "a link needs a name and at least one pattern",
            ));
        }
        if let Some(wrong) = patterns.iter().find(|it| pattern::parts(it).is_none()) {
            return Err(refusal::invalid(format!(
                "the pattern {wrong:?} is not NAMESPACE/NAME"
            )));
        }
        let others = || self.links().filter(|it| it.name != name);
        for link in others().filter(|it| !it.is_promoted()) {
            let mut pairs = patterns
                .iter()
                .flat_map(|own| link.patterns.iter().map(move |it| (own, it)));
            if let Some((own, other)) = pairs.find(|(own, other)| pattern::overlap(own, other)) {
                let text = format!(
                    "the pattern {own:?} overlaps {other:?} of link {}",
                    link.name
                );
                return Err(Refusal::new(ErrorCode::InUse, text).with("link", &link.name));
            }
        }
        within("links", others().count() + 1, LINKS_MAX)
    }
}

impl Catalogue {
    /// The fence for a data shard that has applied a revision, unless it has the present one. It
    /// has to reach the shard before the roles of its logs. Looks at all objects.
    #[must_use]
    pub fn fence_command(&self, applied: u64) -> Option<Command> {
        let (topology, revision) = (&self.topology, self.topology.links.fence_revision);
        (applied < revision).then(|| {
            let copying = topology.links().filter(|it| !it.is_promoted());
            let sealed = topology.objects.iter().filter(|it| is_sealed(it));
            let staged = topology.objects.iter().filter_map(|it| {
                exchange_stage(it).map(|stage| (Address::clone(&it.address), stage))
            });
            Command::from(MirrorChange::Fence(LinkFence {
                revision,
                epochs: copying.map(|it| it.epoch).collect(),
                sealed: sealed.flat_map(Placed::lanes).map(|it| it.log).collect(),
                exchanges: staged.collect(),
            }))
        })
    }

    pub(super) fn change_links(
        &mut self,
        command: Option<&LinkCommand>,
        now: Wall,
    ) -> Result<bool, Refusal> {
        self.check_founded()?;

        match command {
            None => Ok(false),
            Some(LinkCommand::Put {
                name,
                address,
                patterns,
            }) => self.put_link(name, address, patterns, now),
            Some(LinkCommand::Delete(name)) => {
                let removed = self.topology.links.by_name.remove(name);
                self.topology.handovers.forget(name);
                Arc::make_mut(&mut self.topology.deleted_promoted).remove(name);
                Ok(removed.is_some() && self.raise_fence(now))
            }
            Some(LinkCommand::SetStage { name, from, to }) => self.set_stage(name, *from, *to, now),
            Some(LinkCommand::Note {
                name,
                source_cluster,
                synced_at,
            }) => {
                let mut link = self.link_named(name)?;
                link.note_synced(*synced_at, now);
                self.note_contact(link, source_cluster, now)
            }
            Some(LinkCommand::Promote {
                name,
                epoch,
                promotion,
                incomplete,
            }) => {
                let link = self.link_named(name)?;
                let is_ready =
                    *promotion == Promotion::Forced || link.stage == LinkStage::Promoting;
                match link.is_promoted() {
                    true => Ok(false),
                    false if link.epoch != *epoch || !is_ready => Err(link.conflict()),
                    false => Ok(self.promote(link, *promotion, incomplete, now)),
                }
            }
            Some(LinkCommand::Follow {
                name,
                epoch,
                object,
                anew,
            }) => {
                let link = self.link_named(name)?;
                if link.epoch != *epoch || link.is_promoted() || link.stage == LinkStage::Paused {
                    return Err(link.conflict());
                }
                self.follow(&link, object, anew.then_some(&[][..]), now)
            }
            Some(LinkCommand::Demote {
                addresses,
                to,
                stage,
            }) => self.demote(addresses, to, *stage, now),
            Some(LinkCommand::Handover(command)) => self.hand_over(command, now),
            Some(LinkCommand::Copies(command)) => self.change_copies(command, now),
        }
    }

    fn link_named(&self, name: &str) -> Result<ClusterLink, Refusal> {
        self.topology
            .link(name)
            .cloned()
            .ok_or_else(|| no_such_link(name))
    }

    fn set_stage(
        &mut self,
        name: &str,
        from: LinkStage,
        to: LinkStage,
        now: Wall,
    ) -> Result<bool, Refusal> {
        let mut link = self.link_named(name)?;
        let is_final = link.is_promoted() || matches!(to, LinkStage::Promoted(_));
        if is_final || ![from, to].contains(&link.stage) {
            return Err(link.conflict());
        }
        link.stage = to;
        Ok(self.store_link(link) && self.raise_fence(now))
    }

    fn put_link(
        &mut self,
        name: &str,
        address: &str,
        patterns: &[String],
        now: Wall,
    ) -> Result<bool, Refusal> {
        let old = self.topology.link(name).cloned();
        if old.as_ref().is_some_and(ClusterLink::is_promoted) {
            return Ok(false);
        }
        self.topology.check_link(name, address, patterns)?;
        let mut link = old.unwrap_or_else(|| ClusterLink {
            name: name.into(),
            address: String::new(),
            patterns: Vec::new(),
            source_cluster: String::new(),
            epoch: self.next_epoch(),
            stage: LinkStage::Copying,
            synced_at: now,
        });
        (link.address, link.patterns) = (address.into(), patterns.into());
        Ok(self.store_link(link) && self.raise_fence(now))
    }

    fn note_contact(
        &mut self,
        mut link: ClusterLink,
        cluster: &str,
        now: Wall,
    ) -> Result<bool, Refusal> {
        within_call("bytes in a cluster id", cluster.len(), CLUSTER_ID_BYTES_MAX)?;
        let known = core::mem::replace(&mut link.source_cluster, cluster.into());
        if !known.is_empty() && known != cluster {
            let text = format!(
                "link {} copies cluster {known:?}, not {cluster:?}",
                link.name
            );
            return Err(Refusal::new(ErrorCode::WrongCluster, text));
        }
        Ok(self.store_link(link) && (known == cluster || self.raise_fence(now)))
    }

    fn promote(
        &mut self,
        mut link: ClusterLink,
        promotion: Promotion,
        incomplete: &[Address],
        now: Wall,
    ) -> bool {
        let (epoch, incomplete) = (self.next_epoch(), BTreeSet::from_iter(incomplete));
        // The source still serves what the patterns have left out since it was copied.
        let takes_all =
            promotion == Promotion::Forced || self.roster.feature_level() < HANDOVER_LEVEL;
        let promoted = self.topology.objects.iter().filter_map(|placed| {
            let old = placed.role.as_ref()?.mirror();
            let old = old.filter(|it| {
                it.link == link.name && (takes_all || link.matches(&placed.address))
            })?;
            let is_complete = old.epoch == link.epoch
                && link.matches(&placed.address)
                && !incomplete.contains(&*placed.address);
            let promoted = Some(if is_complete {
                promotion
            } else {
                Promotion::Forced
            });
            let source = Some(MirrorSource {
                epoch,
                since: now,
                promoted,
                ..old.clone()
            });
            Some(with_role(
                placed,
                LinkRole {
                    source,
                    demoted: None,
                },
            ))
        });
        let mut promoted = Vec::from_iter(promoted);
        // Left read-only, these would refuse all that is routed to them.
        let handed = self.topology.handed_to_source(&link);
        for placed in handed.filter_map(|it| self.topology.objects.get(it)) {
            let (source, demoted) = (placed.role.as_ref().and_then(|it| it.source.clone()), None);
            promoted.push(with_role(placed, LinkRole { source, demoted }));
        }
        self.replace_all(promoted, now);
        self.topology.handovers.release(&link.patterns);
        self.promote_policies(&link);
        (link.epoch, link.stage) = (epoch, LinkStage::Promoted(promotion));
        self.store_link(link) && self.raise_fence(now)
    }

    fn demote(
        &mut self,
        addresses: &[Address],
        to: &str,
        stage: Option<Demotion>,
        now: Wall,
    ) -> Result<bool, Refusal> {
        within_call("addresses", addresses.len(), DELTA_OBJECTS_MAX)?;
        within_call("bytes in a cluster id", to.len(), CLUSTER_ID_BYTES_MAX)?;
        let mut changed = Vec::new();
        for placed in addresses
            .iter()
            .filter_map(|it| self.topology.objects.get(it))
        {
            let mut role = placed.role.as_deref().cloned().unwrap_or_default();
            match (&role.demoted, stage) {
                (Some(old), Some(_)) if old.to != to => {
                    let text = format!(
                        "{} is handed over to cluster {}; if that cluster is lost or restored, \
                         run `link reclaim` at the source",
                        placed.address, old.to
                    );
                    return Err(Refusal::new(ErrorCode::InUse, text));
                }
                (Some(old), None) if old.to == to => role.demoted = None,
                (_, Some(stage)) if !role.has_reached(stage) => {
                    role.demoted = Some(Demoted {
                        to: to.into(),
                        stage,
                    });
                }
                _ => continue,
            }
            changed.push(with_role(placed, role));
        }
        Ok(self.replace_all(changed, now))
    }

    fn replace_all(&mut self, objects: Vec<Placed>, now: Wall) -> bool {
        self.change_for_client(now, |change| {
            for placed in objects {
                change.put(&Arc::clone(&placed.address), Some(Arc::new(placed)));
            }
        })
    }

    const fn next_epoch(&mut self) -> u64 {
        let links = &mut self.topology.links;
        links.last_epoch = links.last_epoch.saturating_add(1);
        links.last_epoch
    }

    /// False if the link was stored like this before.
    fn store_link(&mut self, link: ClusterLink) -> bool {
        let (links, link) = (&mut self.topology.links.by_name, Arc::new(link));
        links.insert(link.name.clone(), Arc::clone(&link)) != Some(link)
    }

    /// Goes to the next revision, at which all shards get a fence. Returns true.
    fn raise_fence(&mut self, now: Wall) -> bool {
        self.topology.links.fence_revision = self.topology.revision.saturating_add(1);
        self.change_for_client(now, |change| change.rebound(core::iter::empty()))
    }
}

fn is_sealed(placed: &Placed) -> bool {
    let demoted = placed.role.as_ref().and_then(|it| it.demoted.as_ref());
    demoted.is_some_and(|it| it.stage >= Demotion::Sealed)
}

fn exchange_stage(placed: &Placed) -> Option<ExchangeStage> {
    let is_delayed = matches!(&*placed.spec, DeclaredSpec::Exchange(it) if it.is_delayed);
    match placed.role.as_ref().filter(|_| is_delayed)? {
        role if role.mirror().is_some() => Some(ExchangeStage::Mirror),
        role if role.has_reached(Demotion::Stopped) => Some(ExchangeStage::Stopped),
        _ => is_sealed(placed).then_some(ExchangeStage::Sealed),
    }
}

fn with_role(placed: &Placed, role: LinkRole) -> Placed {
    let role = (role != LinkRole::default()).then(|| Arc::new(role));
    Placed {
        role,
        ..placed.clone()
    }
}
