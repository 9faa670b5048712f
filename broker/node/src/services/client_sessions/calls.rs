//! What a node asks the leader of a home shard, and how the leader answers. The leader may be the
//! node itself. Variants and fields keep their positions, since other nodes read them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::client_sessions::{
    AWAITED_LEVEL, ClientAnswer, ClientChange, ClientCommand, ClientHost, ClientOutcome,
    ConnectionEnd, Farewell, InboxEntry, RetainedPlaces,
};
use millrace_engine::command::Command;
use millrace_engine::outcome::Outcome;
use millrace_types::{
    Address, Offset, RETAINED_LEVEL, Refusal, SessionLimits, ShardId, SubjectSubscription,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::behind::{MarkQuestion, OutboxMarks};
use super::feeds::PollResult;
use super::managing::{ClientDetails, ClientPage, ClientSearch};
use super::order::unexpected;
use super::{ClientSessions, NEEDS};
use crate::base::refusals::not_leader;
use crate::shards::calls::current::unsure;
use crate::shards::calls::rpc;
use crate::shards::held::check_records;
use crate::view::leaders::Led;

/// How long a poll waits at the leader for news.
pub(super) const POLL_WAIT: Duration = Duration::from_secs(1);
/// How long a node waits for another one's answer. It leaves time to find the next leader within
/// the lease of the connections.
const CALL_WAIT_MAX: Duration = Duration::from_secs(4);

/// A call to the leader of a home shard. Each may be repeated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SessionCall {
    /// Proposes `ClientCommand::Batch`, whose records follow the call.
    Batch {
        host: ClientHost,
        number: u64,
        changes: Vec<ClientChange>,
    },
    Poll(FeedPoll),
    /// The exchanges that have sessions.
    Exchanges,
    Search(Box<ClientSearch>),
    Describe(Address, String),
    /// Deletes the session with a client id, unless its number is higher than this one.
    Delete(Address, String, u64),
    /// Waits a moment until the message with this number in the outbox has been routed.
    Routed(u64),
    /// How far the outbox has routed each of these exchanges, from feature level 6 on.
    RoutedOf(BTreeSet<Address>),
}

/// The answer to a [`SessionCall`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SessionReply {
    /// With the hosts in `ClientAnswer::Occupied` that the leader has not heard of late.
    Batch(ClientOutcome, Vec<ClientHost>),
    Feed(FeedAnswer),
    Exchanges(Vec<Address>),
    Page(ClientPage),
    Details(Option<Box<ClientDetails>>),
    Deleted,
    /// As `Batch`, for one with connects or publishes, from feature level 5 on.
    MarkedBatch(ClientOutcome, Vec<ClientHost>, OutboxMarks),
    /// The outbox has routed all messages below this number.
    RoutedEnd(u64),
    /// As `Details`, for a session with limits of its own, from feature level 5 on.
    LimitedDetails(SessionLimits, Box<ClientDetails>),
    /// As `Feed`, with `retained` and `window_end` of its subscriptions, from feature level 6 on.
    RetainedFeed(FeedAnswer, Vec<(RetainedPlaces, u64)>),
    /// As `RoutedEnd`, by exchange.
    RoutedEnds(BTreeMap<Address, u64>),
}

/// Asks for news of a node's connections.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FeedPoll {
    pub(crate) host: ClientHost,
    /// A random name of the feed. A leader that does not have it refuses, unless the poll `opens`.
    pub(crate) feed: u64,
    /// True for the first poll of a feed, which replaces the node's earlier feed and does not wait.
    pub(crate) opens: bool,
    /// True if the leader has to confirm that it leads.
    pub(crate) renews: bool,
    /// By epoch. Each is answered once, by this poll or a later one of the feed.
    pub(crate) fetches: Vec<(u64, Fetch)>,
}

/// What a connection waits for. The answer to each of these may be that it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fetch {
    Nothing,
    Subscriptions,
    /// At least one message, from this inbox number on.
    MessagesFrom(u64),
}

/// News of a node's connections, by epoch.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FeedAnswer {
    pub(crate) ended: Vec<(u64, ConnectionEnd)>,
    pub(crate) subscriptions: Vec<(u64, StoredSubscriptions)>,
    pub(crate) messages: Vec<(u64, Vec<InboxEntry>)>,
    /// Each body of `messages` once.
    pub(crate) bodies: Vec<FeedBody>,
    /// Why the shard takes no messages at the moment.
    pub(crate) shortage: Option<Refusal>,
}

/// The subscriptions that a session has from earlier connections.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoredSubscriptions {
    pub(crate) own: Vec<SubjectSubscription>,
    pub(crate) shared: BTreeMap<String, SubjectSubscription>,
    /// Travels in `SessionReply::RetainedFeed`.
    #[serde(skip)]
    pub(crate) retained: RetainedPlaces,
    /// One past the number of the last message that is ready to be sent, or 0. Travels likewise.
    #[serde(skip)]
    pub(crate) window_end: u64,
}

impl FeedAnswer {
    fn into_reply(mut self, has_retained_level: bool) -> SessionReply {
        let all = self.subscriptions.iter_mut();
        let all = all.map(|(_, it)| (std::mem::take(&mut it.retained), it.window_end));
        let all = Vec::from_iter(all);
        match has_retained_level || all.iter().any(|it| !it.0.is_empty()) {
            true => SessionReply::RetainedFeed(self, all),
            false => SessionReply::Feed(self),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FeedBody {
    pub(crate) offset: Offset,
    /// Number of entries in the answer that refer to it.
    pub(crate) uses: usize,
    pub(crate) record: WholeBytes,
}

/// Bytes that are encoded as one piece, where a vector would be encoded byte by byte.
#[derive(Debug)]
pub(crate) struct WholeBytes(pub(crate) Bytes);

impl Serialize for WholeBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for WholeBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(Bytes::copy_from_slice(bytes)))
    }
}

rpc! {
    /// A call to the leader of a home shard. The records of a batch follow it.
    23: SessionsRpc { shard: ShardId, call: SessionCall } -> SessionReply, needs Some(NEEDS)
        => |sessions: ClientSessions, request| {
        sessions.answer_session_call(shard, call, request.body).await
    };
}

impl ClientSessions {
    /// Makes one attempt to ask the leader of a shard. It ends early if another node takes the
    /// lead.
    pub(super) async fn call_home(
        &self,
        shard: ShardId,
        call: SessionCall,
        body: Bytes,
    ) -> Result<SessionReply, Refusal> {
        let mut leaders = self.peers.leaders.watch();
        let Led::There(node) = self.led(shard) else {
            return self.answer_session_call(shard, call, body).await;
        };
        let is_replaced = async {
            let is_same = || self.led(shard) == Led::There(node) || self.led(shard) == Led::Nobody;
            // The node owns the sender, so the channel is open.
            while is_same() && leaders.changed().await.is_ok() {}
        };
        let call = SessionsRpc { shard, call };
        tokio::select! {
            biased;
            reply = self.call(node, shard, &call, &body) => reply,
            () = is_replaced => Err(not_leader(shard, None).unknown()),
            () = self.host.sleep(CALL_WAIT_MAX) => {
                self.pass_over(shard, node);
                Err(unsure(shard, CALL_WAIT_MAX).unknown())
            }
        }
    }

    /// Answers a call if this node leads the shard.
    async fn answer_session_call(
        &self,
        shard: ShardId,
        call: SessionCall,
        body: Bytes,
    ) -> Result<SessionReply, Refusal> {
        self.check_leads(shard)?;
        Ok(match call {
            SessionCall::Batch {
                host,
                number,
                changes,
            } => self.take_batch(shard, host, number, changes, body).await?,
            SessionCall::Poll(poll) => {
                let answer = self.answer_poll(shard, poll).await?;
                answer.into_reply(self.has_level(RETAINED_LEVEL))
            }
            SessionCall::Routed(number) => {
                SessionReply::RoutedEnd(self.pumps.await_routed(shard, number).await?)
            }
            SessionCall::RoutedOf(exchanges) => {
                SessionReply::RoutedEnds(self.pumps.routed_ends(shard, exchanges).await?)
            }
            SessionCall::Exchanges => SessionReply::Exchanges(self.exchanges_here(shard).await?),
            SessionCall::Search(search) => {
                SessionReply::Page(self.search_here(shard, *search).await?)
            }
            SessionCall::Describe(exchange, client_id) => {
                let details = self.describe_here(shard, exchange, client_id).await?;
                match details.map(Box::new) {
                    Some(it) if it.limits != SessionLimits::FIXED => {
                        SessionReply::LimitedDetails(it.limits, it)
                    }
                    details => SessionReply::Details(details),
                }
            }
            SessionCall::Delete(exchange, client_id, upto) => {
                let delete = ClientCommand::Delete {
                    exchange,
                    client_id,
                    upto,
                };
                let started = self.start(shard, Command::clients(delete), Bytes::new());
                started.answer().await?;
                SessionReply::Deleted
            }
        })
    }

    /// Commits a batch, and tells the connections whose client ids it has found occupied to close.
    async fn take_batch(
        &self,
        shard: ShardId,
        host: ClientHost,
        number: u64,
        mut changes: Vec<ClientChange>,
        body: Bytes,
    ) -> Result<SessionReply, Refusal> {
        for change in &mut changes {
            if let ClientChange::Disconnect { farewell, .. } = change
                && *farewell == Farewell::Drain
                && self.has_level(AWAITED_LEVEL)
            {
                *farewell = Farewell::Restart;
            }
        }
        let sizes = changes.iter().filter_map(ClientChange::record_bytes);
        check_records(sizes, &body)?;
        let feeds = &self.feeds;
        feeds.hear(shard, host, self.host.now());
        let left = changes.iter();
        let left = left.filter(|it| matches!(it, ClientChange::Disconnect { .. }));
        let left: Vec<u64> = left.filter_map(ClientChange::epoch).collect();
        let question = MarkQuestion::of(self, &changes);
        let (changes, admission) = self.admit_changes(shard, changes).await?;
        let batch = ClientCommand::Batch {
            host,
            number,
            changes,
        };
        // A copy, because a will would keep the memory of the whole request.
        let started = self.start(
            shard,
            Command::clients(batch),
            Bytes::copy_from_slice(&body),
        );
        let Outcome::Clients(mut outcome) = started.answer().await? else {
            return Err(unexpected());
        };
        admission.explain(&mut outcome);
        feeds.forget(shard, host.node, &left);
        // Before the wait for wills: one that is routed as that ends may still be in its lanes.
        let marks = match question {
            Some(it) => Some(it.ask(self, shard).await?),
            None => None,
        };
        let (now, mut silent) = (self.host.now(), BTreeSet::new());
        if let ClientOutcome::Answers(answers) = &outcome {
            for answer in answers {
                if let Ok(ClientAnswer::Occupied { host, epoch }) = *answer
                    && !feeds.ask_to_leave(shard, host, epoch, now)
                {
                    silent.insert(host);
                }
            }
            let mut done = answers.iter().flatten();
            if done.any(|it| matches!(it, ClientAnswer::Connected { .. })) {
                self.pumps.await_wills(shard).await;
            }
        }
        let silent = silent.into_iter().collect();
        Ok(match marks {
            Some(it) => SessionReply::MarkedBatch(outcome, silent, it),
            None => SessionReply::Batch(outcome, silent),
        })
    }

    async fn answer_poll(&self, shard: ShardId, mut poll: FeedPoll) -> Result<FeedAnswer, Refusal> {
        let feeds = &self.feeds;
        // The node counts as heard before the leader confirms that it leads. So no leader ends its
        // connections sooner than `SILENCE_MAX` after it has sent this poll.
        feeds.accept(shard, &mut poll, self.host.now())?;
        let collect = || {
            let (feeds, poll) = (feeds.clone(), poll.clone());
            move |state: &millrace_engine::Shard| feeds.collect(shard, &poll, state.clients())
        };
        let mut collected = match poll.renews {
            true => self.ask_current(shard, collect()).await??,
            false => self.ask(shard, collect()).await??,
        };
        if !poll.opens
            && let PollResult::Nothing(news) = &mut collected
            && let Some(Ok(_)) = self.host.within(POLL_WAIT, news).await
        {
            collected = self.ask(shard, collect()).await??;
        }
        let (mut answer, uses) = match collected {
            PollResult::News(answer, uses) => (*answer, uses),
            PollResult::Nothing(_) => Default::default(),
        };
        let offsets: Vec<Offset> = uses.keys().copied().collect();
        let records = self.read_held_records(shard, &offsets).await?;
        for ((offset, uses), record) in uses.into_iter().zip(records) {
            answer.bodies.extend(record.map(|record| FeedBody {
                offset,
                uses,
                record: WholeBytes(record),
            }));
        }
        answer.shortage = self.check_room_of(shard).err();
        Ok(answer)
    }
}
