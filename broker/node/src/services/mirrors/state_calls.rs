//! The calls of a link for all that lies beside the logs of its source. They need `COPIES_LEVEL` on
//! both sides. Variants keep their positions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use millrace_engine::catalogue::link_matches;
use millrace_engine::client_sessions::{CopiedSessions, PacketIds};
use millrace_engine::exchange::ExchangeBinding;
use millrace_engine::group::GroupName;
use millrace_engine::mirror::{DelayKey, DelaySource, IdCursor, LaneKey, version_of};
use millrace_engine::outbox::LaneTarget;
use millrace_types::{Address, LogId, Offset, ShardId, Wall};
use serde::{Deserialize, Serialize};

use super::readers::ArrivingReader;
use super::wire::{LogPosition, NamedLogs};
use crate::services::transactions::TransactionSearch;

/// A call to any node of the source. What the caller may not browse is left out of each reply.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum StateCall {
    /// Reply: `Inventory`.
    Inventory,
    /// Reply: `Vec<(Address, Deletion)>`.
    Deleted(Vec<Address>),
    /// Reply: `OfferedPolicies` by namespace.
    Policies,
    /// Reply: `Vec<(IdPage, IdCursor)>`, for the first logs.
    Ids(NamedLogs, BTreeMap<LogId, IdCursor>),
    /// With `Inventory::life`, and the digest of the receiver's copies. Reply: `ListedKeys`.
    List(KeyRange, u64, u64),
    /// Reads from an exchange in a shard.
    Read(ShardId, Address, KeyRead),
    /// Reply: `Vec<(u64, CursorNames)>`, those that do not exist, with the life of their shard.
    Gone(Vec<CursorNames>),
    /// Reply: a `LaneFacts` for each lane that these logs can have in a shard, also an empty one.
    Lanes(NamedLogs),
    /// The messages from a number on, in a lane of the named log. Reply: `LanePage`.
    LaneMessages(NamedLogs, LaneKey, u64),
    /// The transactional ids of a shard and of later ones. Reply: `TransactionPage`.
    Transactions(ShardId, TransactionSearch),
    /// Reply: `BTreeSet<String>`, the clusters whose links the source has promoted by force.
    ForcedFrom,
    /// Of a delayed exchange, from a place on. Reply: `DelayedIds`.
    DelayedIds(Address, u64),
    /// Counts the messages that `SourceCall::Delayed` would find, up to a bound. Reply: `u64`.
    DelayedCount(ShardId, Address, Offset),
    /// Reply: `u64`, the size of these partitions together.
    Bytes(NamedLogs),
    /// The first messages that the named partition has from its position on. Reply: `MirrorAppend`,
    /// without records.
    Kept(NamedLogs),
    /// Reply: `Option<LastRestore>`.
    LastRestore,
    /// The next SNS subscriptions of linked queues. Reply: `Vec<Arc<ExchangeBinding>>`, empty at
    /// the end.
    Subscriptions(Option<Arc<ExchangeBinding>>),
}

/// The latest restore of a source, from a backup or from old volumes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LastRestore {
    pub(super) at: Wall,
    /// The backup from which the cluster began, as `CLUSTER-ID/TIME`.
    pub(super) backup: Option<String>,
}

/// A call to the leader of a shard, in either cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum StateQuery {
    /// For a link with these patterns. Reply: `Inventory`.
    Inventory(Vec<String>),
    Ids(Vec<(LogId, IdCursor)>),
    /// With the origin of the copies, unless this is the source, and the number of keys. Reply: the
    /// life of the shard, and `Vec<Versioned>`.
    Versions(KeyRange, Option<u64>, u32),
    Read(Address, KeyRead),
    Gone(Vec<CursorNames>),
    /// Reply: `BTreeSet<Offset>`.
    Lacking(CopiedSessions),
    /// Of the link with this epoch, after a name. Reply: `Vec<(GroupName, GroupCursors)>`.
    CopiedGroups(u64, Option<GroupName>),
    Lanes(Vec<LaneTarget>),
    LaneMessages(LaneKey, u64),
    /// Reply: `Vec<LaneFacts>`.
    CopiedLanes,
    /// As `CopiedGroups`, for the cursors in these topics that were committed before their times.
    HandedGroups(BTreeMap<Address, Wall>, Option<GroupName>),
    /// Reply: `BTreeSet<u32>`, the partitions that the reader owns without a cursor.
    Uncommitted(ArrivingReader),
    /// Reply: `Vec<(Address, u64)>`, the numbers of messages in delayed exchanges.
    Delayed,
    /// Reply: as `UnfinishedWork::open`.
    OpenTransactions,
    DelayedIds(Address, u64),
    DelayedCount(Address, Offset),
    Bytes(Vec<LogId>),
    Kept(LogPosition),
    /// Reply: that of `Core::disk_shortage`.
    Shortage,
    /// The copies in a delayed exchange after one of them. Reply: their number, and
    /// `Vec<(CopyKey, Bytes)>`.
    CopiedDelays(Address, Option<CopyKey>),
}

/// Names the copy of a delayed message by its original.
pub(super) type CopyKey = (DelaySource, DelayKey);

/// A group, a topic, and some of its partitions.
pub(super) type CursorNames = (GroupName, Address, Vec<u32>);

/// What a source has in the namespaces of a link.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Inventory {
    /// Rises when any shard is restored or has lost its data.
    pub(super) life: u64,
    pub(super) shards_with_ids: BTreeSet<ShardId>,
    /// The number of keys. For sessions within the patterns it only says that there are some.
    pub(super) keys: BTreeMap<(Address, KeyKind), u64>,
    /// The exchanges whose rules by subject hide their keys from the caller.
    pub(super) restricted: BTreeSet<Address>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct OfferedPolicies {
    /// As in `CopiedPolicies`.
    pub(super) by_name: BTreeMap<String, Bytes>,
    /// Number of those that the caller may not know.
    pub(super) hidden: u64,
}

/// What an exchange keeps by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum KeyKind {
    /// Persistent sessions, by client id.
    Sessions,
    /// Last values, by subject.
    Values,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeyRange {
    pub(super) exchange: Address,
    pub(super) kind: KeyKind,
    pub(super) ids: PacketIds,
    pub(super) after: Option<String>,
    /// Included; `None` stands for the end.
    pub(super) upto: Option<String>,
}

/// All keys of a range, or of its first part.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct KeyPage {
    /// Each with its version and shard.
    pub(super) keys: BTreeMap<String, (u64, ShardId)>,
    /// As `KeyRange::upto`.
    pub(super) upto: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ListedKeys {
    /// The exchange is missing, hidden, or itself follows another cluster.
    NotOffered,
    /// The receiver's copies are up to date.
    Same,
    Page(KeyPage),
}

/// The reply has the number of keys or offsets that were read, and what was found of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum KeyRead {
    /// Finds `(CopiedValue, Bytes)`.
    Values(Vec<String>),
    /// Finds `CopiedSession`.
    Sessions(Vec<String>, PacketIds),
    /// Finds `(Offset, Bytes)`, if one of these sessions has the body.
    Bodies(Vec<String>, Vec<Offset>),
}

impl KeyPage {
    /// A hash of the keys whose versions are at least `version_min`.
    pub(super) fn digest(&self, version_min: u64) -> u64 {
        let all = self.keys.iter().map(|(key, (version, _))| (key, *version));
        version_of(&Vec::from_iter(all.filter(|it| it.1 >= version_min)))
    }

    /// Lets the page end with this key, unless it ends earlier.
    pub(super) fn end_at(&mut self, last: &str) {
        if self.upto.as_deref().is_none_or(|it| last < it) {
            self.upto = Some(last.to_owned());
        }
    }

    /// Drops the keys that lie beyond `upto`.
    pub(super) fn trim(&mut self) {
        if let Some(upto) = &self.upto {
            self.keys.retain(|key, _| key <= upto);
        }
    }
}

/// True if one of a link's patterns can select something in a namespace.
pub(super) fn covers(patterns: &[String], namespace: &str) -> bool {
    let namespaces = patterns.iter().filter_map(|it| it.split('/').nth(1));
    let wide = Vec::from_iter(namespaces.map(|it| format!("topic/{it}/*")));
    let (namespace, name) = (namespace.to_owned(), String::new());
    link_matches(&wide, &Address::Topic { namespace, name })
}
