//! Deletions in a link. A source remembers its latest ones, because absence alone proves nothing:
//! it may have been restored. The receiver removes its copy, or sets it aside under another name.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::{Address, ErrorCode, LogId, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::ClusterLink;
use super::following::{Ancestor, declaration, is_exclusive};
use crate::catalogue::change::PendingChange;
use crate::catalogue::placed::{Placed, PlacedState};
use crate::catalogue::{Catalogue, DeclaredSpec, Origin, Topology};
use crate::chunks::Chunks;
use crate::mirror::{COPIES_LEVEL, KAFKA_LOGS, LinkRole, MirrorSource};
use crate::refusal;

/// Upper bound of the names whose deletion a cluster remembers. Beyond it, the older half goes.
const DELETIONS_MAX: usize = 20_000;

pub(in crate::catalogue) type DeletionTable = Chunks<Arc<Address>, Deletion>;

/// What a cluster has deleted under one name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The first log of the latest queue or topic. Earlier ones had lower ids.
    pub log: LogId,
    /// If one of them was a promoted mirror, the first log of its former source.
    pub former: Option<LogId>,
    /// True if an exchange was deleted, and no other one has taken its name.
    pub has_exchange: bool,
    revision: u64,
}

/// The mark of a copy that has outlasted its source. It is read-only, and has no bindings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAside {
    /// Name of the link, which may have been deleted.
    pub link: String,
    /// The address that it had.
    pub original: Address,
    /// When it was set aside.
    pub since: Wall,
    /// When it is deleted; `None` if it stays.
    pub until: Option<Wall>,
}

/// Another name for a queue or topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renamed {
    /// Of the same kind, and in the same namespace.
    pub address: Address,
    /// The encoded `TopologyObject` with this address, and without bindings.
    pub wire: Bytes,
}

impl Deletion {
    fn with(self, placed: &Placed, revision: u64) -> Self {
        let source = placed.role.as_ref().and_then(|it| it.source.as_ref());
        let log = first_log(placed);
        Self {
            log: log.unwrap_or(self.log),
            former: source
                .and_then(|it| it.logs.first().copied())
                .or(self.former),
            has_exchange: self.has_exchange || log.is_none(),
            revision,
        }
    }
}

impl Topology {
    /// What this cluster has deleted at an address. The orphan of a resource counts as deleted.
    #[must_use]
    pub fn deletion(&self, address: &Address) -> Option<Deletion> {
        let known = self.deletions.get(&Arc::new(address.clone())).copied();
        match self.objects.get(address) {
            Some(it) if it.follows_resource() && it.state != PlacedState::Active => {
                Some(known.unwrap_or_default().with(it, self.revision))
            }
            Some(it) if first_log(it).is_none() => known.map(|it| Deletion {
                has_exchange: false,
                ..it
            }),
            _ => known,
        }
    }

    /// The copies that are set aside, in order of their addresses. Looks at all objects.
    pub fn set_aside(&self) -> impl Iterator<Item = (&Address, &SetAside)> {
        let all = self.objects.iter();
        all.filter_map(|it| Some((&*it.address, it.aside.as_deref()?)))
    }

    /// The promoted topics of a link to Kafka that were deleted here. They may exist again.
    #[must_use]
    pub fn deleted_promoted(&self, link: &str) -> &BTreeSet<Address> {
        static NONE: BTreeSet<Address> = BTreeSet::new();
        self.deleted_promoted.get(link).unwrap_or(&NONE)
    }

    /// A topic's role goes with it, and its link to Kafka would then copy the old records again.
    fn note_deleted_promoted(&mut self, old: &Placed) {
        let source = old.role.as_ref().and_then(|it| it.source.as_ref());
        let is_of_kafka = |log: &LogId| log.get() & KAFKA_LOGS != 0;
        let Some(source) = source.filter(|it| it.logs.first().is_some_and(is_of_kafka)) else {
            return;
        };
        for link in self.links.by_name.values() {
            if link.source_cluster == source.cluster {
                let known = Arc::make_mut(&mut self.deleted_promoted).entry(link.name.clone());
                known.or_default().insert(Address::clone(&old.address));
            }
        }
    }

    /// The role with which a resource's new queue or topic begins: within the patterns of a link it
    /// waits for its source, so that the same YAML can reach both clusters in any order.
    pub(in crate::catalogue) fn first_role(
        &self,
        placed: &Placed,
        now: Wall,
    ) -> Option<Arc<LinkRole>> {
        first_log(placed)?;
        let mut links = self.links().filter(|it| !it.is_promoted());
        let link = links.find(|it| it.matches(&placed.address))?;
        let is_wanted = self.link_options(&link.name).is_some()
            && !link.source_cluster.is_empty()
            && !self.deleted_promoted(&link.name).contains(&*placed.address);
        is_wanted.then(|| without_source(&link.name, link.epoch, &link.source_cluster, now))
    }
}

impl Catalogue {
    /// Remembers an object that the change to the next revision removes.
    pub(in crate::catalogue) fn note_deleted(&mut self, old: &Placed) {
        let is_mirror = old.role.as_ref().is_some_and(|it| it.mirror().is_some());
        if self.roster.feature_level() < COPIES_LEVEL || is_mirror || is_exclusive(&old.spec) {
            return;
        }
        self.topology.note_deleted_promoted(old);
        let (revision, all) = (self.topology.revision, &mut self.topology.deletions);
        let known = all.get(&old.address).copied().unwrap_or_default();
        all.insert(Arc::clone(&old.address), known.with(old, revision));
        if all.len() > DELETIONS_MAX {
            let mut sorted = Vec::from_iter(all.iter().map(|it| (it.1.revision, Arc::clone(it.0))));
            sorted.sort_unstable();
            for (_, address) in &sorted[..DELETIONS_MAX / 2] {
                all.remove(address);
            }
        }
    }

    /// Applies `CopyCommand::Retire`.
    pub(super) fn retire(
        &mut self,
        link: &ClusterLink,
        (address, log): (&Address, Option<LogId>),
        aside: Option<&Renamed>,
        now: Wall,
    ) -> Result<bool, Refusal> {
        let is_seen = |it: &Arc<Placed>| first_log(it) == log && it.state != PlacedState::Waiting;
        let Some(old) = self.topology.objects.get(address).cloned().filter(is_seen) else {
            return Ok(false);
        };
        let options = self.topology.link_options(&link.name).unwrap_or_default();
        if !options.follows_deletions || !link.matches(address) || old.aside.is_some() {
            return Err(link.conflict());
        }
        let kept = aside.map(|to| self.renamed(&old, to)).transpose()?;
        let mark = SetAside {
            link: link.name.clone(),
            original: address.clone(),
            since: now,
            until: (old.expires_at()).or(options.keep_deleted_ms.map(|it| now.plus_millis(it))),
        };
        Ok(self.change_for_client(now, |change| {
            match kept {
                Some(kept) => change.rename(
                    address,
                    Placed {
                        // No link has this name or epoch, so none fills or promotes it.
                        role: Some(without_source("", 0, &link.source_cluster, now)),
                        aside: Some(Arc::new(mark)),
                        ..kept
                    },
                ),
                None => change.put(address, None),
            }
            if old.follows_resource() && old.state == PlacedState::Active {
                change.declare(&declaration(&old));
            }
        }))
    }

    /// Applies `CopyCommand::BringBack`.
    pub(super) fn bring_back(
        &mut self,
        address: &Address,
        to: &Renamed,
        now: Wall,
    ) -> Result<bool, Refusal> {
        let found = self.topology.objects.get(address);
        let Some(old) = found.filter(|it| it.aside.is_some()).cloned() else {
            return Err(refusal::invalid(format!("{address} is not set aside")));
        };
        let new = self.renamed(&old, to)?;
        Ok(self.change_for_client(now, |change| change.rename(address, new)))
    }

    /// An object as an ordinary one of a client, under another name and without bindings.
    fn renamed(&mut self, old: &Placed, to: &Renamed) -> Result<Placed, Refusal> {
        let (address, mut spec) = (&to.address, DeclaredSpec::clone(&old.spec));
        let is_fit = match (&mut spec, address) {
            (DeclaredSpec::Queue(queue), Address::Queue { .. }) => {
                queue.bindings.clear();
                true
            }
            (DeclaredSpec::Topic(topic), Address::Topic { .. }) => {
                topic.bindings.clear();
                true
            }
            _ => false,
        };
        if !is_fit || address.namespace() != old.address.namespace() {
            let text = format!("{} cannot become {address}", old.address);
            return Err(refusal::invalid(text));
        }
        if *address != *old.address && self.topology.objects.get(address).is_some() {
            return Err(Refusal::new(ErrorCode::InUse, format!("{address} exists")));
        }
        Ok(Placed {
            address: Arc::new(address.clone()),
            uid: String::new(),
            generation: 1,
            spec: self.specs.share(&spec),
            state: PlacedState::Active,
            wire: to.wire.clone(),
            origin: Origin::Client,
            bindings: Vec::new(),
            starts: Default::default(),
            history: Default::default(),
            barred: Default::default(),
            role: None,
            aside: None,
            // The next copy of the source's topic must not have the same id.
            ancestor: (old.ancestor.as_ref().and(first_log(old))).map(|log| {
                let cluster = format!("{address}");
                Arc::new(Ancestor { cluster, log })
            }),
            ..old.clone()
        })
    }
}

impl PendingChange<'_> {
    /// Replaces an object by one with the same logs, and perhaps another address.
    fn rename(&mut self, from: &Address, new: Placed) {
        self.moved.extend(new.lanes().map(|it| it.log));
        self.put(from, None);
        self.put(&Arc::clone(&new.address), Some(Arc::new(new)));
    }
}

fn first_log(placed: &Placed) -> Option<LogId> {
    placed.lanes().next().map(|it| it.log)
}

/// The role of a read-only object that follows no log.
fn without_source(link: &str, epoch: u64, cluster: &str, since: Wall) -> Arc<LinkRole> {
    let source = Some(MirrorSource {
        link: link.into(),
        cluster: cluster.into(),
        epoch,
        logs: Vec::new(),
        since,
        promoted: None,
    });
    Arc::new(LinkRole {
        source,
        demoted: None,
    })
}
