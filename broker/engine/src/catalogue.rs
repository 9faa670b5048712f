//! The catalogue is the state of the metadata shard: the declared queues and topics, the shards
//! they live on, the changes that data shards have not applied yet, and the nodes and replicas of
//! all shards. It assigns log ids, which are never reused, and places logs on shards.
//!
//! Only the catalogue knows names; data shards know log ids. A data shard reports what it has
//! applied with `CatalogueCommand::ShardConfigured`.

mod backups;
mod change;
mod check;
mod class;
mod clients;
mod compile;
mod declared;
mod exchanges;
mod former;
mod growth;
mod history;
mod index;
mod links;
mod objects;
mod partition_quota;
mod placed;
mod policies;
mod problem;
mod references;
mod refound;
mod restored;
mod room;
mod roster;
mod snapshot;
mod starts;
mod subscriptions;
mod topology;
mod untold;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use millrace_types::{
    Address, BACKUP_LEVEL, CLIENT_OBJECTS_LEVEL, DIRECTORY_LEVEL, EMPTY_SHARD_LEVEL,
    EXCHANGES_LEVEL, ErrorCode, GROWTH_LEVEL, LogId, LogIndex, NodeId, RESTORE_LEVEL, RULES_LEVEL,
    Refusal, ShardId, Stamp, Wall,
};
use serde::{Deserialize, Serialize};

use crate::codec::DecodeError;
use crate::codec::fields::{Needs, Parts, numbered};
use crate::codec::with::with_fields;
use crate::mirror::LINKS_LEVEL;
use crate::pool::Pool;
use crate::refusal;
use crate::semantics::Semantics;
use change::{Changed, PendingChange};
use index::TopologyIndex;

pub use millrace_types::{BOUND_QUEUES_MAX, LOGS_MAX, OBJECTS_MAX};

pub use backups::{
    BACKUP_NAME_BYTES_MAX, BACKUP_SERIES_MAX, BACKUP_TEXT_BYTES_MAX, BackupCommand, BackupOrder,
    BackupPhase, BackupProgress, BackupRecords, BackupRun, BackupRunner, BackupSeries,
};
pub use check::size as check_size;
pub use class::{CLASS_SHARDS_MAX, ShardClass};
pub use clients::{DeletionStep, Origin, QueueBinding, check_size as check_bindings, of_resource};
pub use declared::{
    BindingStart, DeadRoute, Declared, DeclaredBinding, DeclaredDeadLetter, DeclaredLimits,
    DeclaredQueue, DeclaredSpec, DeclaredTopic, DeletionPolicy, Removed,
};
pub use exchanges::{EXCHANGE_BINDINGS_MAX, ExchangeCommand, NAMESPACE_BINDINGS_MAX, not_stored};
pub use exchanges::{
    EXCHANGE_LISTENERS_MAX, ExchangeListener, HomeStep, ListenerChange, SessionHomes,
};
pub use former::{FORMER_LAYOUTS_LEVEL, FormerLayout};
pub use history::REMOVED_BINDINGS_MAX;
pub use links::*;
pub use placed::{Capacity, Object, ObjectKind};
pub use policies::{NamespacePolicies, POLICIES_LEVEL, PolicyChange, PolicyOwner};
pub use problem::{DEAD_LETTER_HOPS_MAX, Problem, ProblemKind};
pub use references::Reference;
pub use refound::Refounding;
pub use roster::{
    Assigned, Founded, Hosting, KnownNode, Leading, NODE_ADDRESSES_MAX, NODES_MAX, NodeAddress,
    NodeFacts, RECOVERIES_LEVEL, REPLICAS_MAX, REPLICATION_MAX, Registration, Replicas, Report,
    Role, Roster, RosterCommand, Target, WantedReplica,
};
pub use snapshot::FrozenCatalogue;
pub use subscriptions::{ALL_NAMESPACES, SUBSCRIBER_NAMESPACES_MAX, TopicBinding};
pub use topology::{FileDigest, Topology};
pub use untold::Untold;

/// Upper bound of objects and removals in one delta; it bounds the size of an entry.
pub const DELTA_OBJECTS_MAX: usize = 1000;
/// Upper bound of the encoded declarations in one delta. Together with their decoded form, they
/// take a fraction of the size that a journal record may have. The declaration of a queue with ten
/// lines takes about 200 bytes.
pub const DELTA_BYTES_MAX: usize = 4 << 20;

/// A command for the catalogue and the time at which it was proposed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CatalogueEntry {
    /// The time at which the command was proposed.
    pub stamp: Stamp,
    /// The change to apply.
    pub command: CatalogueCommand,
}

/// A change of the catalogue. Variants keep their positions, as those of `Command` do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum CatalogueCommand {
    /// Changes the declared objects. Either the whole delta is applied or nothing; objects that it
    /// does not name stay as they are. Removals come first, so one delta can remove an object and
    /// declare its successor.
    ApplyTopology {
        /// The topology revision that the delta was made against. The delta is refused if resources
        /// or topology files have changed the topology since then. Changes by clients do not count.
        base_revision: u64,
        /// New and changed objects.
        upserts: Vec<Declared>,
        /// Objects whose resource was removed.
        removals: Vec<Removed>,
    },
    /// Records that a data shard has applied all changes up to a revision.
    ShardConfigured {
        /// Id of the data shard.
        shard: ShardId,
        /// The topology revision.
        revision: u64,
    },
    /// Sets the number of data shards with which the cluster is founded; their ids start at 1. More
    /// are added by `SetShards`, and when an object needs another shard class.
    Init {
        /// Number of data shards, at least 1.
        data_shards: u32,
    },
    /// Changes nodes or replicas.
    Roster(Box<RosterCommand>),
    /// Removes orphans whose time has run out, at most [`DELTA_OBJECTS_MAX`] of them.
    ExpireOrphans,
    /// Ends the use of all revisions and log ids that may have been given before a restore, and
    /// sends the whole topology to every data shard again: a shard that was restored from another
    /// copy may have an earlier or a later topology.
    BeginAnew {
        /// Time of the restore, which is later than any before.
        #[serde(skip)]
        at: Wall,
    },
    /// Creates queues and topics that a client declares: all of them, or none if one exists.
    Declare {
        /// The new queues and topics.
        objects: Vec<Declared>,
        /// For each of their namespaces, how many queues and topics clients may have there.
        quotas: BTreeMap<String, u32>,
    },
    /// Carries out one step of the deletion of queues and topics that clients declared. Unknown
    /// addresses are ignored.
    Delete {
        /// The queues and topics.
        addresses: Vec<Address>,
        /// What happens to them.
        step: DeletionStep,
    },
    /// Makes and removes bindings for clients: all of them, or none. Bindings that exist already or
    /// are gone already are ignored.
    Bind {
        /// The bindings to make.
        made: Vec<QueueBinding>,
        /// The bindings to remove. They are removed first.
        removed: Vec<QueueBinding>,
    },
    /// Changes the settings of a queue or topic that a client has declared.
    Redeclare {
        /// The queue or topic with its new settings.
        object: Arc<Declared>,
        /// The encoded `TopologyObject` that the change was made to. The change is refused if the
        /// object has another one by now.
        before: Bytes,
        /// The namespace's quota of queues and topics, which bounds the partitions of a topic.
        #[serde(skip)]
        quota: Option<u32>,
    },
    /// Records that the topology is now that of a file, which has replaced all earlier files.
    FileApplied {
        /// SHA-256 of the file.
        #[serde(skip)]
        digest: FileDigest,
    },
    /// Changes exchanges or their bindings for a client.
    Exchange {
        /// The change; every broker of the cluster has to know it.
        #[serde(skip)]
        exchange: Option<ExchangeCommand>,
    },
    /// Marks the place in the log whose state goes into a backup. Changes nothing.
    Cut {
        /// Random id of the cut; every broker of the cluster has to know this command.
        #[serde(skip)]
        cut: Option<u64>,
    },
    /// Changes the records of backups.
    Backup {
        /// The change; every broker of the cluster has to know this command.
        #[serde(skip)]
        backup: Option<Box<BackupCommand>>,
    },
    /// Ends the hold of a restored cluster. Does nothing if there is none.
    Resume,
    /// Adds data shards of the ordinary class until there are this many. Nothing moves to them.
    SetShards {
        /// Number of ordinary data shards; not less than the present one.
        shards: u32,
    },
    /// Gives shards whose only replica is lost a new, empty one: all of them, or none.
    BeginEmpty {
        /// The data shards.
        shards: BTreeSet<ShardId>,
        /// The node that gets the new replicas.
        node: NodeId,
    },
    /// Changes links to other clusters, or the roles of objects.
    Link {
        /// The change; every broker of the cluster has to know this command.
        #[serde(skip)]
        link: Option<Box<LinkCommand>>,
    },
    /// Creates, replaces or removes a queue policy. No queue changes by that.
    Policy(Box<PolicyChange>),
    /// Gives queues of clients the settings that follow from policies.
    Govern {
        /// Each with its unchanged declaration, and its new settings.
        queues: Vec<Declared>,
        /// `NamespacePolicies::revision` of the policies that the proposer has used.
        revision: u64,
    },
}

numbered! { enum CatalogueCommand {
    ApplyTopology { 1: upserts },
    BeginAnew { 1: at since RESTORE_LEVEL },
    Declare { 1: objects },
    Govern { 1: queues },
    Bind { 1: made },
    Redeclare { 1: object, 140: quota since RULES_LEVEL },
    FileApplied { 40: digest since RULES_LEVEL },
    Exchange { 110: exchange since EXCHANGES_LEVEL },
    Cut { 260: cut since BACKUP_LEVEL },
    Backup { 261: backup since BACKUP_LEVEL },
        Link { 600: link since LINKS_LEVEL },
} }
with_fields!(CatalogueCommand);

impl CatalogueCommand {
    /// The field that needs the highest feature level; `None` if every broker knows all fields.
    #[must_use]
    pub fn needs(&self) -> Option<Needs> {
        let is_by_client = matches!(
            self,
            Self::Declare { .. } | Self::Delete { .. } | Self::Bind { .. } | Self::Redeclare { .. }
        );
        let by_client = is_by_client.then_some(Needs {
            level: CLIENT_OBJECTS_LEVEL,
            field: "declaring as a client",
        });
        let is_listing = matches!(
            self,
            Self::Roster(command) if matches!(**command, RosterCommand::ListAddresses { .. })
        );
        let listing = is_listing.then_some(Needs {
            level: DIRECTORY_LEVEL,
            field: "addresses by protocol and network",
        });
        let by_client = match self {
            Self::Delete { step, .. } => step.needs().or(by_client),
            Self::Resume => Some(Needs {
                level: BACKUP_LEVEL,
                field: "resuming a restored cluster",
            }),
            Self::SetShards { .. } => Some(growth::RAISING),
            Self::Link { link: Some(link) } => link.needs(),
            Self::Policy(_) | Self::Govern { .. } => Some(policies::NEEDS),
            Self::Exchange {
                exchange: Some(command),
            } => command.needs(),
            Self::BeginEmpty { .. } => Some(Needs {
                level: EMPTY_SHARD_LEVEL,
                field: "beginning a lost shard empty",
            }),
            Self::Roster(command) if matches!(**command, RosterCommand::NoteAbsent { .. }) => {
                Some(Needs {
                    level: GROWTH_LEVEL,
                    field: "avoiding absent nodes",
                })
            }
            _ => by_client,
        };
        let newest = listing.max(self.has_selector().then_some(Needs::SELECTOR));
        Parts::of(self).needs().max(by_client).max(newest)
    }

    /// True if the command may choose shards for new logs, or add shards.
    #[must_use]
    pub const fn places(&self) -> bool {
        matches!(
            self,
            Self::ApplyTopology { .. }
                | Self::Declare { .. }
                | Self::Redeclare { .. }
                | Self::SetShards { .. }
                | Self::Link { .. }
        )
    }
}

impl From<RosterCommand> for CatalogueCommand {
    fn from(command: RosterCommand) -> Self {
        Self::Roster(Box::new(command))
    }
}

/// The result of applying a catalogue entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogueApplied {
    /// The revision after the command: that of the roster for a `Roster` command, that of the
    /// resources for `ApplyTopology`, that of the records for `Backup`, otherwise that of the
    /// topology.
    pub outcome: Result<u64, Refusal>,
    /// Whether the command changed anything that queries can see.
    pub changed: bool,
    /// Number of objects that were examined, as a measure of the work: those that a delta names and
    /// those that refer to them, whatever the size of the catalogue.
    pub objects_looked_at: usize,
}

/// The state of the metadata shard.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Catalogue {
    applied: LogIndex,
    /// The log id that was assigned last.
    last_log: LogId,
    topology: Topology,
    /// Queries get a shared copy.
    roster: Arc<Roster>,
    /// Queries get a shared copy.
    backups: Arc<BackupRecords>,
    /// Removed logs with the topology revision that removed them. Each is kept until its shard has
    /// removed it too.
    removed: BTreeMap<(ShardId, LogId), u64>,
    /// Where the dead letters of those logs go.
    outboxes: BTreeMap<LogId, crate::OutboxTarget>,
    index: TopologyIndex,
    specs: Pool<DeclaredSpec>,
}

impl Catalogue {
    /// Creates an empty catalogue; it accepts no objects before `Init`.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one committed entry; the only function that changes the state.
    pub fn apply(&mut self, index: LogIndex, entry: &CatalogueEntry) -> CatalogueApplied {
        self.applied = index;
        let before = self.revision();
        let now = entry.stamp.wall;
        let mut objects_looked_at = 0;
        let changed = match &entry.command {
            CatalogueCommand::ApplyTopology {
                base_revision,
                upserts,
                removals,
            } => {
                let delta = (&upserts[..], &removals[..]);
                let changed = self.apply_topology(*base_revision, delta, now);
                changed.map(|changed| {
                    objects_looked_at = changed.objects_looked_at;
                    changed.anything
                })
            }
            CatalogueCommand::ExpireOrphans => {
                let mut change = PendingChange::new(self, now);
                change.expire();
                let changed = change.finish();
                let changed = self.by_resources(changed);
                objects_looked_at = changed.objects_looked_at;
                Ok(changed.anything)
            }
            CatalogueCommand::Declare { objects, quotas } => self.create(objects, quotas, now),
            CatalogueCommand::Delete { addresses, step } => self.delete(addresses, *step, now),
            CatalogueCommand::Bind { made, removed } => self.bind(made, removed, now),
            CatalogueCommand::Redeclare {
                object,
                before,
                quota,
            } => self.redeclare(object, before, *quota, now),
            CatalogueCommand::Exchange { exchange } => match exchange {
                Some(command) => self.change_exchanges(command, now),
                None => Ok(false),
            },
            CatalogueCommand::ShardConfigured { shard, revision } => {
                self.shard_configured(*shard, *revision)
            }
            CatalogueCommand::FileApplied { digest } => Ok(self.topology.note_file(*digest)),
            CatalogueCommand::Policy(change) => self.replace_policy(change, now),
            CatalogueCommand::Govern { queues, revision } => self.govern(queues, *revision, now),
            CatalogueCommand::Resume => Ok(self.resume(now)),
            CatalogueCommand::Init { data_shards } => self.init(*data_shards),
            CatalogueCommand::SetShards { shards } => self.set_shards(*shards),
            CatalogueCommand::BeginEmpty { shards, node } => self.begin_empty(shards, *node, now),
            CatalogueCommand::BeginAnew { at } => {
                self.begin_anew(*at);
                Ok(true)
            }
            CatalogueCommand::Roster(command) => Arc::make_mut(&mut self.roster).apply(command),
            CatalogueCommand::Cut { .. } => Ok(false),
            CatalogueCommand::Link { link } => self.change_links(link.as_deref(), now),
            CatalogueCommand::Backup { backup } => self.change_backups(backup.as_deref(), now),
        };
        let revision = match entry.command {
            CatalogueCommand::Roster(_) => self.roster.revision(),
            CatalogueCommand::Backup { .. } => self.backups.revision(),
            CatalogueCommand::ApplyTopology { .. } => self.topology.resources_revision(),
            _ => self.revision(),
        };
        debug_assert!(self.revision() >= before, "the revision goes back");
        CatalogueApplied {
            changed: *changed.as_ref().unwrap_or(&false),
            outcome: changed.map(|_| revision),
            objects_looked_at,
        }
    }

    /// Records the index of a committed entry without a command, such as those that Raft adds
    /// itself.
    pub const fn pass(&mut self, index: LogIndex) {
        self.applied = index;
    }

    /// Goes to a revision at which every data shard gets its whole configuration again.
    fn configure_all(&mut self, revision: u64) {
        self.topology.revision = revision;
        self.topology.resources = None;
        if self.topology.restored.is_some() {
            self.topology.hold_revision = revision;
        }
        self.topology.objects.for_each_mut(|placed| {
            let lanes: Vec<_> = placed.lanes().collect();
            placed.mark(&lanes, revision);
        });
        self.index = TopologyIndex::of(&self.topology);
    }

    fn init(&mut self, data_shards: u32) -> Result<bool, Refusal> {
        let known = self.topology.data_shards;
        if data_shards < known.max(1) || data_shards > millrace_types::SHARDS_MAX {
            return Err(refusal::invalid(format!(
                "the number of data shards cannot become {data_shards}: it is {known}, only grows, \
                 and is at most {}",
                millrace_types::SHARDS_MAX
            )));
        }
        self.topology.data_shards = data_shards;
        Ok(data_shards > known)
    }

    fn apply_topology(
        &mut self,
        base_revision: u64,
        (upserts, removals): (&[Declared], &[Removed]),
        now: Wall,
    ) -> Result<Changed, Refusal> {
        let revision = self.topology.resources_revision();
        self.check_founded()?;
        if base_revision != revision {
            let message = format!(
                "the topology is at revision {revision}, the delta was made against {base_revision}"
            );
            return Err(Refusal::new(ErrorCode::RevisionConflict, message)
                .with("actual", revision.to_string()));
        }
        check::delta(self, upserts, removals)?;
        let mut change = PendingChange::new(self, now);
        for removed in removals {
            change.remove(removed);
        }
        for declared in upserts {
            change.declare(declared);
        }
        let changed = change.finish();
        Ok(self.by_resources(changed))
    }

    /// Notes that resources or a topology file have made the last change of the topology.
    fn by_resources(&mut self, changed: Changed) -> Changed {
        if changed.anything {
            self.topology.resources = None;
        }
        changed
    }

    /// The rules by which the next entry is applied. The feature level is a part of the state, and
    /// reaches 4 only when every node knows these rules.
    fn semantics(&self) -> Semantics {
        match self.roster.feature_level() >= RULES_LEVEL {
            true => Semantics::Current,
            false => Semantics::Legacy,
        }
    }

    fn check_founded(&self) -> Result<(), Refusal> {
        if self.topology.data_shards == 0 {
            let message = "the catalogue has no data shards yet";
            return Err(Refusal::new(ErrorCode::ShardUnavailable, message));
        }
        Ok(())
    }
}

/// Queries, which change nothing.
impl Catalogue {
    /// Index of the last applied entry; 0 if there is none.
    #[must_use]
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The declared objects and where they live. A copy is cheap and can be kept for longer
    /// queries.
    #[must_use]
    pub const fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The nodes and replicas. A copy of the reference can be kept.
    #[must_use]
    pub const fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    /// The topology revision. It grows by one with each delta that changes anything; 0 is the empty
    /// topology.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.topology.revision
    }

    /// When `ExpireOrphans` next has an orphan to remove; `None` if all orphans stay, as they do
    /// while the cluster is held.
    #[must_use]
    pub fn next_expiry(&self) -> Option<Wall> {
        (self.index.first_expiry()).filter(|_| !self.topology.keeps_orphans())
    }

    /// A cheap copy of the present state, to be encoded later.
    #[must_use]
    pub fn freeze(&self) -> FrozenCatalogue {
        FrozenCatalogue::of(self)
    }

    /// Encodes the whole state; equal states have equal bytes.
    #[must_use]
    pub fn snapshot(&self) -> Vec<u8> {
        self.freeze().encode()
    }

    /// Restores the state from a snapshot.
    ///
    /// # Errors
    /// If the bytes are not a snapshot of a known version, or contradict themselves.
    pub fn restore(bytes: &[u8]) -> Result<Self, DecodeError> {
        snapshot::decode(bytes)
    }

    /// A checksum for comparing states.
    #[must_use]
    pub fn checksum(&self) -> u64 {
        snapshot::checksum(self)
    }
}
