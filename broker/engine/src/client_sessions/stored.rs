//! What a snapshot has of client sessions. Frozen copies share it until it changes.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::{Address, Elapsed, LiveSource, Offset, Refusal};
use serde::{Deserialize, Serialize};

use super::limits::{SENDER_IDLE_MS_MAX, SENDERS_MAX};
use super::{ClientAnswer, ClientHost, Farewell, StoredSession};
use crate::chunks::Chunks;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredClients {
    /// The epoch of the latest connection.
    pub(super) epoch: u64,
    /// By their numbers.
    pub(super) sessions: Chunks<u64, Arc<StoredSession>>,
    /// The exchanges that have sessions, each by the number of its first.
    pub(super) exchanges: Chunks<u64, Arc<StoredExchange>>,
    pub(super) hosts: BTreeMap<ClientHost, StoredHost>,
    /// The bodies that ended sessions still refer to, because their entry had done enough work.
    pub(super) unreleased: Chunks<u64, Arc<Vec<Offset>>>,
    pub(super) counts: ClientCounts,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredExchange {
    pub(super) address: Address,
    /// The latest revision of the topology at which a client has connected.
    pub(super) revision: u64,
    /// True while its last sessions are being removed. The address may be in use again.
    pub(super) is_removed: bool,
    pub(super) passed: BTreeMap<LiveSource, DeliveredUpTo>,
}

/// The last message of a source that was delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeliveredUpTo {
    pub(super) number: u64,
    pub(super) at: Elapsed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredHost {
    pub(super) last: Option<LastBatch>,
    /// Set while connections of the host are being ended.
    pub(super) gone: Option<HostLoss>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastBatch {
    pub(super) number: u64,
    pub(super) at: Elapsed,
    pub(super) answers: Arc<Vec<Result<ClientAnswer, Refusal>>>,
}

/// The connections of a host that end, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HostLoss {
    /// The latest epoch that ends.
    pub(super) upto: u64,
    pub(super) farewell: Farewell,
}

/// What has happened to the sessions of a shard since it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCounts {
    /// Messages that inboxes have dropped for lack of room.
    pub dropped_full: u64,
    /// Messages that have expired while they waited in an inbox.
    pub dropped_expired: u64,
    /// Lasting sessions whose client did not return in time.
    pub sessions_expired: u64,
    /// Connections that were ended by another one with their client id.
    pub takeovers: u64,
    /// Wills that were sent.
    pub wills: u64,
}

impl ClientCounts {
    pub(super) const fn add(&mut self, more: Self) {
        self.dropped_full = self.dropped_full.saturating_add(more.dropped_full);
        self.dropped_expired = self.dropped_expired.saturating_add(more.dropped_expired);
        self.sessions_expired = self.sessions_expired.saturating_add(more.sessions_expired);
        self.takeovers = self.takeovers.saturating_add(more.takeovers);
        self.wills = self.wills.saturating_add(more.wills);
    }
}

/// Of the starts of nodes with the times of their last commands, those to forget before one more is
/// remembered.
pub(super) fn forgettable<K>(mut senders: Vec<(Elapsed, K)>, now: Elapsed) -> Vec<K> {
    senders.sort_by_key(|(at, _)| *at);
    let idle = senders.partition_point(|(at, _)| now.millis_since(*at) > SENDER_IDLE_MS_MAX);
    senders.truncate(idle.max((senders.len() + 1).saturating_sub(SENDERS_MAX)));
    senders.into_iter().map(|(_, sender)| sender).collect()
}
