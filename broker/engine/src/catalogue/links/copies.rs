//! The options of links, and the policies that they copy.
//!
//! A copied policy governs the link's copies, and after the promotion also the queues that are
//! created within its patterns. It never reaches an object that this cluster had of its own.
//!
//! After the promotion, a policy that is deleted leaves a tombstone among the copies. A link in the
//! other direction copies that too, so the original stops governing what returns.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, Wall};
use serde::{Deserialize, Serialize};

use super::{ClusterLink, LinkStage, Renamed, SourceObject, link_matches, with_role};
use crate::catalogue::clients::within_call;
use crate::catalogue::{
    Catalogue, DELTA_BYTES_MAX, NamespacePolicies, PolicyChange, PolicyOwner, Topology,
};
use crate::exchange::ExchangeBinding;
use crate::mirror::{LinkRole, MirrorSource, Promotion};

/// Upper bound of the copied policies in a cluster.
const COPIED_POLICIES_MAX: usize = 4_096;
/// A set of copied policies with this many names takes no further tombstone.
const TOMBSTONES_MAX: usize = 1_024;

/// The choices of a link's owner. A link without any does what version 0.4.0 did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyOptions {
    /// True if what the source deletes is removed here, or set aside.
    pub follows_deletions: bool,
    /// True if the source's policies are copied.
    pub copies_policies: bool,
    /// How long a copy stays after it was set aside; `None`: until a person deletes it.
    pub keep_deleted_ms: Option<u64>,
}

/// What `LinkCommand::Copies` does. Each can be repeated. Variants keep their positions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CopyCommand {
    /// Sets the options of the link with a name, also just before it is created.
    Configure(String, CopyOptions),
    /// Follows a deletion. A resource's object stays declared, and gets new logs.
    Retire {
        /// The link's epoch.
        epoch: u64,
        /// A mirror, or an object that the source had taken over.
        address: Address,
        /// Nothing happens if its first log is another one. An exchange has none.
        log: Option<LogId>,
        /// Where its messages stay; `None` deletes them.
        aside: Option<Renamed>,
    },
    /// Makes an ordinary queue or topic of one that is set aside.
    BringBack(Address, Renamed),
    /// Replaces the policies that a link has copied into a namespace.
    Policies {
        /// The link's epoch.
        epoch: u64,
        /// The namespace of the policies.
        namespace: String,
        /// As in `CopiedPolicies`.
        by_name: BTreeMap<String, Bytes>,
    },
    /// Makes these mirrors of the link with this epoch writable. The link goes on with its others.
    Promote(u64, Vec<Address>, Promotion),
    /// As `LinkCommand::Follow` with `anew`, for a topic whose bound queues keep their positions.
    Replace {
        /// The link's epoch.
        epoch: u64,
        /// From the source's `Topology::source_object`.
        object: Box<SourceObject>,
        /// By partition number, as in `ReplacedLog`.
        shared_ends: Vec<Offset>,
    },
    /// Makes and removes SNS subscriptions whose queues the source lacks.
    Subscriptions {
        /// The link's epoch.
        epoch: u64,
        /// A subscription whose exchange is missing here is ignored.
        made: Vec<Arc<ExchangeBinding>>,
        /// A subscription that no client has made here is ignored.
        removed: Vec<Arc<ExchangeBinding>>,
    },
}

/// The policies that one link has copied into one namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedPolicies {
    /// Name of the link, which may have been deleted.
    pub link: String,
    /// The encoded `QueuePolicy` of each name. An empty one is a tombstone.
    pub by_name: BTreeMap<String, Bytes>,
    patterns: Vec<String>,
    /// The last log id and the topology revision before the promotion.
    promoted: Option<(LogId, u64)>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::catalogue) struct CopyTable {
    options: BTreeMap<String, CopyOptions>,
    /// By namespace, the oldest first.
    policies: BTreeMap<String, Vec<Arc<CopiedPolicies>>>,
}

impl CopiedPolicies {
    /// The policies of the objects that these govern. Each replaces a client's of the same name,
    /// and gives way to that of a resource or file.
    #[must_use]
    pub fn over(&self, own: &NamespacePolicies) -> NamespacePolicies {
        let mut all = own.clone();
        for (name, wire) in &self.by_name {
            if (own.by_name.get(name)).is_none_or(|it| it.0 == PolicyOwner::Client) {
                all.by_name.remove(name);
                let copied = (name.clone(), (PolicyOwner::Client, wire.clone()));
                all.by_name.extend((!wire.is_empty()).then_some(copied));
            }
        }
        all
    }

    /// The names of the policies that were deleted.
    pub fn tombstones(&self) -> impl Iterator<Item = &String> {
        let deleted = self.by_name.iter().filter(|it| it.1.is_empty());
        deleted.map(|it| it.0)
    }

    /// True once they belong to this cluster, so that a change of their name replaces them.
    #[must_use]
    pub const fn is_promoted(&self) -> bool {
        self.promoted.is_some()
    }
}

impl Topology {
    /// `None` for a link that was created below `COPIES_LEVEL`, until its owner chooses some.
    #[must_use]
    pub fn link_options(&self, link: &str) -> Option<CopyOptions> {
        self.copies.options.get(link).copied()
    }

    /// Sends a client of an exchange that a link follows to its next address.
    ///
    /// # Errors
    /// `DRAINING`, unless the link has no options: then this cluster may have clients of its own.
    pub fn check_not_standby(&self, exchange: &Address) -> Result<(), Refusal> {
        let mut links = self.links().filter(|it| !it.is_promoted());
        match links.find(|it| it.matches(exchange) && self.link_options(&it.name).is_some()) {
            Some(ClusterLink { name, .. }) => {
                let text = format!("link {name} copies {exchange} from another cluster; use that");
                Err(Refusal::new(ErrorCode::Draining, text).with("reason", "mirror"))
            }
            None => Ok(()),
        }
    }

    /// The policies that links have copied into a namespace.
    #[must_use]
    pub fn copied_policies(&self, namespace: &str) -> &[Arc<CopiedPolicies>] {
        self.copies
            .policies
            .get(namespace)
            .map_or(&[], Vec::as_slice)
    }

    /// The position of those of them that govern an address, which may not be declared yet.
    #[must_use]
    pub fn copied_policies_of(&self, address: &Address) -> Option<usize> {
        let all = self.copied_policies(address.namespace());
        all.iter().rposition(|copied| {
            let placed = self.objects.get(address);
            let source = placed.and_then(|it| it.role.as_ref()?.source.as_ref());
            let is_new = |(log, revision): (LogId, u64)| {
                placed.is_none_or(|it| {
                    it.lanes()
                        .next()
                        .map_or(it.born > revision, |it| it.log > log)
                })
            };
            match source {
                Some(source) => source.link == copied.link,
                None => {
                    copied.promoted.is_some_and(is_new) && link_matches(&copied.patterns, address)
                }
            }
        })
    }

    /// Removes the promoted copies of a policy that is changed, or leaves tombstones. False if all
    /// stays as it is.
    fn drop_copied_policy(&mut self, change: &PolicyChange) -> bool {
        let (name, wanted) = (&change.name, change.wire.is_none().then(Bytes::new));
        let differs = |it: &CopiedPolicies| {
            let known = it.by_name.get(name);
            let fits = known.is_some() || it.by_name.len() < TOMBSTONES_MAX;
            it.is_promoted() && fits && known != wanted.as_ref()
        };
        let copies = self.copied_policies(&change.namespace);
        if !copies.iter().any(|it| differs(it)) {
            return false;
        }
        self.edit_copied(&change.namespace, |all| {
            for copied in all.iter_mut().filter(|it| differs(it)) {
                let by_name = &mut Arc::make_mut(copied).by_name;
                by_name.remove(name);
                by_name.extend(wanted.clone().map(|it| (name.clone(), it)));
            }
        });
        true
    }

    /// Deletes the clients' policies of which a link has tombstones, unless the namespace has an
    /// object outside the link that they may govern.
    fn delete_unused_policies(&mut self, link: &ClusterLink, namespace: &str) {
        let is_outside = |it: &Address| it.namespace() == namespace && !link.matches(it);
        if self.objects.iter().any(|it| is_outside(&it.address)) {
            return;
        }
        let copies = self.copied_policies(namespace).iter();
        let own = copies.filter(|it| it.link == link.name);
        let deleted = Vec::from_iter(own.flat_map(|it| it.tombstones().cloned()));
        self.edit_copied(namespace, |all| {
            for copied in all.iter_mut().filter(|it| it.is_promoted()) {
                let by_name = &mut Arc::make_mut(copied).by_name;
                by_name.retain(|name, wire| wire.is_empty() || !deleted.contains(name));
            }
        });
        if let Some(own) = Arc::make_mut(&mut self.policies).get_mut(namespace) {
            let by_name = &mut Arc::make_mut(own).by_name;
            by_name.retain(|name, it| it.0 != PolicyOwner::Client || !deleted.contains(name));
        }
    }

    /// Changes copied policies in the change to the next revision.
    fn edit_copied(&mut self, namespace: &str, edit: impl FnOnce(&mut Vec<Arc<CopiedPolicies>>)) {
        let table = &mut Arc::make_mut(&mut self.copies).policies;
        let mut all = table.remove(namespace).unwrap_or_default();
        edit(&mut all);
        all.retain(|it| it.is_promoted() || !it.by_name.is_empty());
        table.extend((!all.is_empty()).then(|| (namespace.into(), all)));
        let own = Arc::make_mut(&mut self.policies).entry(namespace.into());
        Arc::make_mut(own.or_default()).revision = self.revision.saturating_add(1);
    }

    /// The namespaces into which a link has copied policies that still follow it.
    fn copying_policies(&self, link: &str) -> Vec<String> {
        let follows = |it: &Arc<CopiedPolicies>| it.link == link && !it.is_promoted();
        let all = self.copies.policies.iter();
        let own = all.filter(|(_, copied)| copied.iter().any(follows));
        own.map(|it| it.0.clone()).collect()
    }
}

impl Catalogue {
    /// Applies `LinkCommand::Copies`.
    pub(super) fn change_copies(
        &mut self,
        command: &CopyCommand,
        now: Wall,
    ) -> Result<bool, Refusal> {
        match command {
            CopyCommand::Configure(name, options) => Ok(self.configure_link(name, *options, now)),
            CopyCommand::Retire {
                epoch,
                address,
                log,
                aside,
            } => self.retire(&self.copying(*epoch)?, (address, *log), aside.as_ref(), now),
            CopyCommand::Promote(epoch, addresses, promotion) => {
                self.copying(*epoch)?;
                Ok(self.promote_some(*epoch, addresses, *promotion, now))
            }
            CopyCommand::Replace {
                epoch,
                object,
                shared_ends,
            } => self.follow(
                &self.copying(*epoch)?,
                object,
                Some(shared_ends.as_slice()),
                now,
            ),
            CopyCommand::Subscriptions {
                epoch,
                made,
                removed,
            } => self.follow_subscriptions(&self.copying(*epoch)?, made, removed, now),
            CopyCommand::BringBack(address, to) => self.bring_back(address, to, now),
            CopyCommand::Policies {
                epoch,
                namespace,
                by_name,
            } => self.copy_policies(&self.copying(*epoch)?, namespace, by_name, now),
        }
    }

    /// Applies `CatalogueCommand::Policy`, which also replaces a promoted copy of that name.
    pub(in crate::catalogue) fn replace_policy(
        &mut self,
        change: &PolicyChange,
        now: Wall,
    ) -> Result<bool, Refusal> {
        let has_changed = self.change_policy(change, now)?;
        let topology = &mut self.topology;
        for namespace in topology.copies.policies.keys() {
            // A namespace without objects has lost its entry, which has the revision of these too.
            if !topology.policies.contains_key(namespace) {
                let entry = NamespacePolicies {
                    revision: topology.revision,
                    by_name: BTreeMap::new(),
                };
                Arc::make_mut(&mut topology.policies).insert(namespace.clone(), Arc::new(entry));
            }
        }
        let counts = has_changed || change.owner == PolicyOwner::Client;
        if counts && topology.drop_copied_policy(change) {
            return Ok(self.change_for_client(now, |change| change.rebound(core::iter::empty())));
        }
        Ok(has_changed)
    }

    /// Hands a link's policies to this cluster, in the change that promotes it.
    pub(super) fn promote_policies(&mut self, link: &ClusterLink) {
        let promoted = Some((self.last_log, self.topology.revision));
        for namespace in self.topology.copying_policies(&link.name) {
            self.topology.edit_copied(&namespace, |all| {
                for copied in all.iter_mut().filter(|it| it.link == link.name) {
                    let copied = Arc::make_mut(copied);
                    (copied.promoted, copied.patterns) = (promoted, link.patterns.clone());
                }
            });
            self.topology.delete_unused_policies(link, &namespace);
        }
    }

    fn promote_some(&mut self, old: u64, addresses: &[Address], how: Promotion, now: Wall) -> bool {
        let mut promoted = Vec::new();
        for placed in addresses
            .iter()
            .filter_map(|it| self.topology.objects.get(it))
        {
            let mirror = placed.role.as_ref().and_then(|it| it.mirror());
            if let Some(mirror) = mirror.filter(|it| it.epoch == old) {
                let source = Some(MirrorSource {
                    since: now,
                    promoted: Some(how),
                    ..mirror.clone()
                });
                let demoted = None;
                promoted.push(with_role(placed, LinkRole { source, demoted }));
            }
        }
        self.replace_all(promoted, now)
    }

    fn copying(&self, epoch: u64) -> Result<ClusterLink, Refusal> {
        let link = self.topology.links().find(|it| it.epoch == epoch);
        let text = "the link was promoted or deleted meanwhile";
        let link = link.ok_or_else(|| Refusal::new(ErrorCode::RevisionConflict, text))?;
        match link.is_promoted() || link.stage == LinkStage::Paused {
            true => Err(link.conflict()),
            false => Ok(link.clone()),
        }
    }

    fn configure_link(&mut self, name: &str, options: CopyOptions, now: Wall) -> bool {
        let topology = &mut self.topology;
        if topology.link_options(name) == Some(options) {
            return false;
        }
        let (links, all) = (&topology.links.by_name, Arc::make_mut(&mut topology.copies));
        all.options.retain(|name, _| links.contains_key(name));
        all.options.insert(name.into(), options);
        if !options.copies_policies {
            for namespace in topology.copying_policies(name) {
                topology.edit_copied(&namespace, |all| all.retain(|it| it.link != name));
            }
        }
        self.change_for_client(now, |change| change.rebound(core::iter::empty()))
    }

    fn copy_policies(
        &mut self,
        link: &ClusterLink,
        namespace: &str,
        by_name: &BTreeMap<String, Bytes>,
        now: Wall,
    ) -> Result<bool, Refusal> {
        let topology = &mut self.topology;
        if !(topology.link_options(&link.name)).is_some_and(|it| it.copies_policies) {
            return Err(link.conflict());
        }
        let bytes = by_name.iter().map(|it| it.0.len() + it.1.len()).sum();
        within_call("bytes of policies", bytes, DELTA_BYTES_MAX)?;
        let mut known = topology.copied_policies(namespace).iter();
        let old = known.find(|it| it.link == link.name);
        if old.map_or(by_name.is_empty(), |it| {
            !it.is_promoted() && it.by_name == *by_name
        }) {
            return Ok(false);
        }
        let live = |of: &BTreeMap<String, Bytes>| of.values().filter(|it| !it.is_empty()).count();
        let all = topology.copies.policies.values().flatten();
        let count = all.map(|it| live(&it.by_name)).sum::<usize>() + live(by_name);
        let count = count - old.map_or(0, |it| live(&it.by_name));
        within_call("copied policies", count, COPIED_POLICIES_MAX)?;
        topology.edit_copied(namespace, |all| {
            all.retain(|it| it.link != link.name);
            all.push(Arc::new(CopiedPolicies {
                link: link.name.clone(),
                by_name: by_name.clone(),
                patterns: Vec::new(),
                promoted: None,
            }));
        });
        Ok(self.change_for_client(now, |change| change.rebound(core::iter::empty())))
    }
}
