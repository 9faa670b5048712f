//! The sessions of MQTT's clients. A session is stored in its home shard; its connection may be on
//! any node.
//!
//! On the node of a connection:
//! - `session`, `connecting`, `subscribing`: the handle of one connection and its calls
//! - `link`: all that this node has for one home shard
//! - `sending`: sends the changes of all those connections in batches, in order and exactly once
//! - `polling`: fetches their messages and endings, and closes them if the shard is out of reach
//! - `behind`: lets publishes wait for the shard's outbox
//! - `mailbox`: what was fetched for one connection
//!
//! On the leader of the shard:
//! - `calls`: what nodes ask it
//! - `admission`: which new sessions and subscriptions fit into memory
//! - `feeds`: what each node waits for, and when it was last heard
//! - `managing`: lists, describes and deletes sessions
//!
//! No connection has a task or a timer, and no step visits connections to which nothing happened,
//! except after a failure.

mod admission;
pub(crate) mod api;
mod behind;
pub(crate) mod calls;
mod connecting;
mod feeds;
mod link;
mod mailbox;
pub(crate) mod managing;
mod order;
mod overlap;
mod polling;
mod sending;
pub(crate) mod session;
mod subscribing;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use millrace_engine::Needs;
use millrace_engine::client_sessions::{ClientHost, Farewell};
use millrace_types::{LIVE_LEVEL, ShardId};
use parking_lot::Mutex;

use super::live::Live;
use super::pumps::Pumps;
use crate::base::refusals::draining;
use crate::shards::core::Core;
use api::SessionEnd;
use feeds::Feeds;
use link::HomeLink;

/// Memory of a node for the messages that wait in mailboxes, unless a quarter of its memory for
/// bodies is less. Beyond it, the oldest are evicted.
const FETCHED_BYTES_MAX: u64 = 128 << 20;
/// How long a node that stops waits until the last changes of its connections are committed.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(3);

/// What sessions need of the cluster.
pub(crate) const NEEDS: Needs = Needs {
    level: LIVE_LEVEL,
    field: "a client session",
};

/// Both sides of client sessions on one node.
pub(crate) struct ClientSessions {
    pub(super) core: Arc<Core>,
    live: Arc<Live>,
    pumps: Arc<Pumps>,
    links: Mutex<BTreeMap<ShardId, Arc<HomeLink>>>,
    /// Chosen when the first client connects.
    identity: OnceLock<ClientHost>,
    pub(crate) feeds: Feeds,
}

impl ClientSessions {
    pub(crate) fn new(core: &Arc<Core>, live: &Arc<Live>, pumps: &Arc<Pumps>) -> Self {
        Self {
            core: Arc::clone(core),
            live: Arc::clone(live),
            pumps: Arc::clone(pumps),
            links: Mutex::default(),
            identity: OnceLock::new(),
            feeds: Feeds::default(),
        }
    }

    /// The link to a home shard, which is made at its first use.
    fn home_link(self: &Arc<Self>, shard: ShardId) -> Arc<HomeLink> {
        let host = *self.identity.get_or_init(|| self.client_host());
        let mut links = self.links.lock();
        if let Some(link) = links.get(&shard) {
            return Arc::clone(link);
        }
        let bytes = (self.options.memory_bytes_max / 4).min(FETCHED_BYTES_MAX);
        let share = bytes / u64::from(self.home_shards_len().max(1));
        let share = usize::try_from(share).unwrap_or(usize::MAX);
        let link = Arc::new(HomeLink::new(shard, host, share));
        links.insert(shard, Arc::clone(&link));
        drop(links);
        self.spawn(sending::run(Arc::clone(self), Arc::clone(&link)));
        self.spawn(polling::run(Arc::clone(self), Arc::clone(&link)));
        self.spawn(behind::run(Arc::clone(self), Arc::clone(&link)));
        let guard = polling::guard_lease(Arc::clone(self), Arc::clone(&link));
        self.spawn(guard);
        link
    }

    /// Memory of the messages in all mailboxes.
    #[cfg(test)]
    pub(crate) fn fetched_bytes(&self) -> usize {
        let of = |link: &Arc<HomeLink>| {
            link.fetched_bytes
                .load(std::sync::atomic::Ordering::Relaxed)
        };
        self.links.lock().values().map(of).sum()
    }

    /// Names this start of the node. If the clock has gone back, the name is lower than that of an
    /// earlier start, whose connections then end by their silence instead of at once.
    fn client_host(&self) -> ClientHost {
        let random = self.host.random().unwrap_or_default() & 0xffff;
        ClientHost {
            node: self.id(),
            incarnation: self.system_time().as_millis() << 16 | random,
        }
    }

    /// Ends the connections that are left when the node stops, and waits a moment until all changes
    /// of connections are committed.
    pub(crate) async fn flush_sessions(&self) {
        let links: Vec<_> = self.links.lock().values().cloned().collect();
        if links.is_empty() {
            return;
        }
        let end = SessionEnd::Refused(draining());
        links
            .iter()
            .for_each(|link| link.close_all(&end, Farewell::Drain));
        let flushed = join_all(links.iter().map(|link| link.flushed()));
        if self.host.within(FLUSH_WAIT_MAX, flushed).await.is_none() {
            tracing::warn!(
                "the last changes of client sessions are not committed; messages may be sent \
                 again, and wills are sent"
            );
        }
    }
}
