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
pub(crate) mod feeds;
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
use millrace_types::{Address, LIVE_LEVEL, ShardId};
use parking_lot::Mutex;

use crate::node::Node;
use crate::pumps::Pumps;
use api::SessionEnd;
use feeds::Feeds;
use link::HomeLink;

/// Upper bound of the shards that hold sessions; they are the first data shards. A node keeps a
/// call open for each of them, and a message with QoS 1 or 2 is offered to each.
const HOME_SHARDS_MAX: u32 = 16;
/// Up to this many founding shards all hold sessions; of more, only one in this many. So the
/// default number of shards does not make each message dearer.
const SHARDS_PER_HOME: u32 = 4;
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
#[derive(Default)]
pub(crate) struct ClientSessions {
    links: Mutex<BTreeMap<ShardId, Arc<HomeLink>>>,
    /// Chosen when the first client connects.
    host: OnceLock<ClientHost>,
    pub(crate) feeds: Feeds,
}

impl Node {
    /// Number of the shards that hold sessions. Shards that were added after the founding hold
    /// none.
    pub(crate) fn home_shards_len(&self) -> u32 {
        homes_of(self.disk.data_dir.data_shards())
    }

    pub(crate) fn home_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..=self.home_shards_len()).map(ShardId::new)
    }

    /// The shard that stores the session of a client id.
    pub(crate) fn home_shard(&self, exchange: &Address, client_id: &str) -> ShardId {
        home_among(self.home_shards_len(), exchange, client_id)
    }

    /// The link to a home shard, which is made at its first use.
    fn home_link(self: &Arc<Self>, shard: ShardId) -> Arc<HomeLink> {
        let host = *self.sessions.host.get_or_init(|| self.client_host());
        let mut links = self.sessions.links.lock();
        if let Some(link) = links.get(&shard) {
            return Arc::clone(link);
        }
        let bytes = (self.options.memory_bytes_max / 4).min(FETCHED_BYTES_MAX);
        let share = bytes / u64::from(self.home_shards_len().max(1));
        let share = usize::try_from(share).unwrap_or(usize::MAX);
        let link = Arc::new(HomeLink::new(shard, host, share));
        links.insert(shard, Arc::clone(&link));
        drop(links);
        Pumps::errand(self, sending::run(Arc::clone(self), Arc::clone(&link)));
        Pumps::errand(self, polling::run(Arc::clone(self), Arc::clone(&link)));
        Pumps::errand(self, behind::run(Arc::clone(self), Arc::clone(&link)));
        let guard = polling::guard_lease(Arc::clone(self), Arc::clone(&link));
        Pumps::errand(self, guard);
        link
    }

    /// Memory of the messages in all mailboxes.
    #[cfg(test)]
    pub(crate) fn fetched_bytes(&self) -> usize {
        let of = |link: &Arc<HomeLink>| {
            link.fetched_bytes
                .load(std::sync::atomic::Ordering::Relaxed)
        };
        self.sessions.links.lock().values().map(of).sum()
    }

    /// Names this start of the node. If the clock has gone back, the name is lower than that of an
    /// earlier start, whose connections then end by their silence instead of at once.
    fn client_host(&self) -> ClientHost {
        let random = self.host.random().unwrap_or_default() & 0xffff;
        ClientHost {
            node: self.disk.data_dir.node(),
            incarnation: self.system_time().as_millis() << 16 | random,
        }
    }

    /// Ends the connections that are left when the node stops, and waits a moment until all changes
    /// of connections are committed.
    pub(crate) async fn flush_sessions(&self) {
        let links: Vec<_> = self.sessions.links.lock().values().cloned().collect();
        if links.is_empty() {
            return;
        }
        let end = SessionEnd::Refused(crate::node::draining());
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

/// Number of homes among the founding shards. Stored sessions depend on this function.
fn homes_of(founding_shards: u32) -> u32 {
    let homes = (founding_shards / SHARDS_PER_HOME).clamp(SHARDS_PER_HOME, HOME_SHARDS_MAX);
    homes.min(founding_shards)
}

/// Stored sessions depend on this function, so it must never change.
fn home_among(data_shards: u32, exchange: &Address, client_id: &str) -> ShardId {
    let parts = [exchange.namespace(), "/", exchange.name(), "/", client_id];
    let append = |hash, part: &&str| crc32c::crc32c_append(hash, part.as_bytes());
    let hash = parts.iter().fold(0, append);
    ShardId::new(1 + hash % data_shards.clamp(1, HOME_SHARDS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home(data_shards: u32, client_id: &str) -> u32 {
        let exchange = "topic/shop/amq.topic".parse().unwrap();
        home_among(data_shards, &exchange, client_id).get()
    }

    #[test]
    fn the_home_of_a_client_id_never_changes() {
        // Computed with another implementation of CRC-32C.
        let homes = [(4, "a"), (7, "sensor-17"), (16, "é"), (200, "sensor-18")];
        assert_eq!(homes.map(|(shards, id)| home(shards, id)), [4, 7, 14, 10]);
    }

    #[test]
    fn the_number_of_homes_never_changes() {
        let homes = [2, 4, 18, 32, 64, 256].map(homes_of);
        assert_eq!(homes, [2, 4, 4, 8, 16, 16]);
    }

    #[test]
    fn numbered_client_ids_spread_over_all_homes() {
        for shards in [3, 4, 16] {
            let mut counts = vec![0; shards as usize];
            for number in 0..1_000 * shards {
                counts[home(shards, &format!("device-{number}")) as usize - 1] += 1;
            }
            assert!(counts.iter().all(|count| *count > 850), "{counts:?}");
        }
    }
}
