//! What the leader of a home shard keeps in memory for each node with connections: which of them
//! wait for messages, what is due to be sent, and when the node was last heard.
//!
//! None of it is replicated. A new leader has no feeds, so it refuses the nodes' next polls, and
//! they begin new ones. It also counts their silence from the beginning.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_engine::client_sessions::{
    ClientHost, ClientNews, ClientTable, ConnectionEnd, HostView, InboxEntry, StoredSession,
};
use millrace_types::{NodeId, Offset, Refusal, ShardId};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::calls::{FeedAnswer, FeedPoll, Fetch, POLL_WAIT, StoredSubscriptions};
use crate::base::refusals::not_leader;

/// After this time without a word from a node, the shard ends its connections.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A node that has been silent for longer has missed a poll, and a takeover does not wait for it.
const SILENCE_USUAL: Duration = POLL_WAIT.saturating_mul(2);
/// An answer ends when its bodies and subscriptions have reached this size.
const ANSWER_BYTES_TARGET: usize = 1 << 20;
/// An answer ends after this many connections and messages, about a millisecond of the worker.
const ANSWER_ITEMS_TARGET: usize = 4_096;
/// One connection's part of an answer ends when it has reached this size.
const PORTION_BYTES_TARGET: usize = 256 << 10;
/// What a subscription counts as in an answer.
const SUBSCRIPTION_BYTES: usize = 256;

/// The feeds of all shards that this node leads. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Feeds(Arc<Mutex<BTreeMap<ShardId, SharedFeeds>>>);

/// Each shard has its own lock, so that workers do not wait for each other.
type SharedFeeds = Arc<Mutex<ShardFeeds>>;

#[derive(Default)]
struct ShardFeeds {
    heard: BTreeMap<ClientHost, Instant>,
    feeds: BTreeMap<NodeId, Feed>,
}

#[derive(Default)]
struct Feed {
    name: u64,
    /// By epoch: the inbox number for which the connection waits.
    waiting: BTreeMap<u64, u64>,
    /// Fetches that may have an answer, the oldest first.
    due: VecDeque<(u64, Fetch)>,
    ended: BTreeMap<u64, ConnectionEnd>,
    /// Wakes the poll that waits. If it is dropped, that poll returns without news.
    parked: Option<oneshot::Sender<()>>,
}

/// What a poll has found.
pub(super) enum PollResult {
    /// An answer without its bodies, and how often it refers to each of them.
    News(Box<FeedAnswer>, BTreeMap<Offset, usize>),
    /// Resolves when there may be news; fails when another poll has taken the place.
    Nothing(oneshot::Receiver<()>),
}

/// An answer that is being made.
#[derive(Default)]
struct AnswerDraft {
    answer: FeedAnswer,
    uses: BTreeMap<Offset, usize>,
    bytes: usize,
    items: usize,
}

impl Feeds {
    pub(crate) fn lead(&self, shard: ShardId) {
        self.0.lock().insert(shard, Arc::default());
    }

    pub(crate) fn follow(&self, shard: ShardId) {
        self.0.lock().remove(&shard);
    }

    /// Passes on what an entry has done to connections. Runs on the shard's worker, as `collect`
    /// does, so no message falls between a look at an inbox and the wait for it.
    pub(crate) fn tell(&self, shard: ShardId, news: ClientNews) {
        self.with(shard, |all| {
            for (node, epoch) in news.grown {
                if let Some(feed) = all.feeds.get_mut(&node)
                    && let Some(from) = feed.waiting.remove(&epoch)
                {
                    feed.due.push_back((epoch, Fetch::MessagesFrom(from)));
                    feed.wake();
                }
            }
            for (node, epoch, end) in news.ended {
                if let Some(feed) = all.feeds.get_mut(&node) {
                    feed.end(epoch, end);
                }
            }
        });
    }

    /// The hosts with connections that have been silent for too long.
    pub(crate) fn silent(
        &self,
        shard: ShardId,
        table: &ClientTable,
        now: Instant,
    ) -> Vec<HostView> {
        let silent = self.with(shard, |all| {
            let mut hosts: Vec<HostView> = table.hosts().collect();
            let is_over = |heard: Instant| now.saturating_duration_since(heard) >= SILENCE_MAX;
            hosts.retain(|it| is_over(*all.heard.entry(it.host).or_insert(now)));
            let is_named = |host: &ClientHost| hosts.iter().any(|it| it.host == *host);
            all.heard
                .retain(|host, heard| !is_over(*heard) || is_named(host));
            let heard = &all.heard;
            let is_heard =
                |node| (heard.iter()).any(|(host, at)| host.node == node && !is_over(*at));
            all.feeds.retain(|node, _| is_heard(*node));
            hosts
        });
        silent.unwrap_or_default()
    }

    pub(super) fn hear(&self, shard: ShardId, host: ClientHost, now: Instant) {
        self.with(shard, |all| all.heard.insert(host, now));
    }

    /// Forgets the fetches of connections that their node has disconnected.
    pub(super) fn forget(&self, shard: ShardId, node: NodeId, epochs: &[u64]) {
        self.with(shard, |all| {
            if let Some(feed) = all.feeds.get_mut(&node) {
                for epoch in epochs {
                    feed.waiting.remove(epoch);
                }
            }
        });
    }

    /// Tells a connection that another one wants its client id. False if its node is silent.
    pub(super) fn ask_to_leave(
        &self,
        shard: ShardId,
        host: ClientHost,
        epoch: u64,
        now: Instant,
    ) -> bool {
        let is_heard = self.with(shard, |all| {
            if let Some(feed) = all.feeds.get_mut(&host.node) {
                feed.end(epoch, ConnectionEnd::TakenOver);
            }
            let heard = *all.heard.entry(host).or_insert(now);
            now.saturating_duration_since(heard) < SILENCE_USUAL
        });
        is_heard.unwrap_or(true)
    }

    /// Notes that a node is alive, and takes the fetches out of its poll.
    pub(super) fn accept(
        &self,
        shard: ShardId,
        poll: &mut FeedPoll,
        now: Instant,
    ) -> Result<(), Refusal> {
        let accepted = self.with(shard, |all| {
            all.heard.insert(poll.host, now);
            if poll.opens && all.feed(poll).is_none() {
                let feed = Feed {
                    name: poll.feed,
                    ..Feed::default()
                };
                all.feeds.insert(poll.host.node, feed);
            }
            all.feed(poll)?
                .due
                .extend(std::mem::take(&mut poll.fetches));
            Some(())
        });
        accepted.flatten().ok_or_else(|| not_leader(shard, None))
    }

    /// Answers the fetches that are due, as far as they fit into one answer.
    pub(super) fn collect(
        &self,
        shard: ShardId,
        poll: &FeedPoll,
        table: &ClientTable,
    ) -> Result<PollResult, Refusal> {
        let collected = self.with(shard, |all| all.feed(poll)?.collect(table));
        collected.flatten().ok_or_else(|| not_leader(shard, None))
    }

    /// `None` if this node does not lead the shard.
    fn with<T>(&self, shard: ShardId, act: impl FnOnce(&mut ShardFeeds) -> T) -> Option<T> {
        let feeds = Arc::clone(self.0.lock().get(&shard)?);
        Some(act(&mut feeds.lock()))
    }
}

impl ShardFeeds {
    fn feed(&mut self, poll: &FeedPoll) -> Option<&mut Feed> {
        let feed = self.feeds.get_mut(&poll.host.node);
        feed.filter(|feed| feed.name == poll.feed)
    }
}

impl Feed {
    fn end(&mut self, epoch: u64, end: ConnectionEnd) {
        self.waiting.remove(&epoch);
        self.ended.entry(epoch).or_insert(end);
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(parked) = self.parked.take() {
            // The poll may have ended; the next one finds the news.
            parked.send(()).ok();
        }
    }

    /// `None` if the node has a connection that this replica does not know yet, so that the replica
    /// is behind or has been replaced as leader.
    fn collect(&mut self, table: &ClientTable) -> Option<PollResult> {
        let mut draft = AnswerDraft::default();
        while draft.bytes < ANSWER_BYTES_TARGET
            && draft.items < ANSWER_ITEMS_TARGET
            && let Some((epoch, fetch)) = self.due.pop_front()
        {
            draft.items += 1;
            match (table.connection(epoch), fetch) {
                (None, _) if epoch > table.latest_epoch() => return None,
                // The state does not say why a connection is over; this is the usual reason.
                (None, _) => drop(self.ended.entry(epoch).or_insert(ConnectionEnd::TakenOver)),
                (Some(_), Fetch::Nothing) => {}
                (Some(session), Fetch::Subscriptions) => {
                    draft.add_subscriptions(epoch, session, table)
                }
                (Some(session), Fetch::MessagesFrom(from)) => {
                    if !draft.add_messages(epoch, session.window_from(from)) {
                        self.waiting.insert(epoch, from);
                    }
                }
            }
        }
        let mut answer = draft.answer;
        answer.ended = std::mem::take(&mut self.ended).into_iter().collect();
        let is_empty = answer.ended.is_empty()
            && answer.subscriptions.is_empty()
            && answer.messages.is_empty();
        if is_empty && self.due.is_empty() {
            let (parked, news) = oneshot::channel();
            self.parked = Some(parked);
            return Some(PollResult::Nothing(news));
        }
        if !self.due.is_empty() {
            self.wake();
        }
        Some(PollResult::News(Box::new(answer), draft.uses))
    }
}

impl AnswerDraft {
    fn add_subscriptions(&mut self, epoch: u64, session: &StoredSession, table: &ClientTable) {
        let stored = StoredSubscriptions {
            own: session.subscriptions().to_vec(),
            shared: session.shared().clone(),
            retained: table.retained_places(session.number()),
            window_end: session.window_from(0).last().map_or(0, |it| it.number + 1),
        };
        let count = stored.own.len() + stored.shared.len() + stored.retained.len();
        self.bytes += SUBSCRIPTION_BYTES * count;
        self.answer.subscriptions.push((epoch, stored));
    }

    /// Adds the first messages; false if there are none.
    fn add_messages(&mut self, epoch: u64, window: impl Iterator<Item = InboxEntry>) -> bool {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in window {
            if !entry.is_received {
                let uses = self.uses.entry(entry.body).or_default();
                *uses += 1;
                self.bytes += if *uses == 1 { entry.bytes as usize } else { 0 };
            }
            bytes += entry.bytes as usize;
            entries.push(entry);
            if bytes >= PORTION_BYTES_TARGET {
                break;
            }
        }
        self.items += entries.len();
        let has_some = !entries.is_empty();
        self.answer
            .messages
            .extend(has_some.then_some((epoch, entries)));
        has_some
    }
}
