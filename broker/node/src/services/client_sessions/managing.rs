//! Lists, describes and deletes sessions, from any node. A leader reads its sessions in short
//! steps, so that a long list does not hold up its shard. Rights are the cluster's matter.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::Shard;
use millrace_engine::client_sessions::StoredSession;
use millrace_types::{
    Address, Elapsed, ErrorCode, NodeId, Offset, Refusal, SessionLimits, ShardId,
    SubjectSubscription, Wall,
};
use serde::{Deserialize, Serialize};

use super::calls::{SessionCall, SessionReply, WholeBytes};
use super::connecting::check_client_id;
use super::order::unexpected;
use super::{ClientSessions, NEEDS};
use crate::services::live::message::LiveMessage;

/// Number of sessions that a worker looks at in one step.
const STEP_SESSIONS_MAX: usize = 4_096;

/// Which sessions a list has: those that pass all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSearch {
    /// In ascending order.
    pub exchanges: Vec<Address>,
    /// A part of the client id.
    pub text: String,
    /// The user of the session.
    pub user: Option<String>,
    /// Whether the client is connected.
    pub is_connected: Option<bool>,
    /// True if the inbox must have messages.
    pub has_backlog: bool,
    /// True if the inbox must have dropped messages.
    pub has_dropped: bool,
    /// The exchange and client id after which the page begins. The first page has totals.
    pub after: Option<(Address, String)>,
    /// Upper bound of the sessions in the page.
    pub sessions_max: usize,
}

/// A page of a list of sessions.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ClientPage {
    /// In the order of exchange and client id.
    pub sessions: Vec<ClientSummary>,
    /// True if further sessions follow.
    pub has_more: bool,
    /// Of all sessions that pass the conditions; complete on the first page only.
    pub totals: ClientTotals,
    /// The shards that did not answer.
    pub silent: Vec<ShardId>,
}

/// Sums over sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientTotals {
    /// All sessions.
    pub sessions: u64,
    /// The sessions that have a connection.
    pub connected: u64,
    /// The sessions that have an inbox.
    pub lasting: u64,
    /// Messages that are not acknowledged.
    pub inbox_messages: u64,
    /// The size of those messages, counted for each inbox.
    pub inbox_bytes: u64,
    /// Messages that did not fit into an inbox.
    pub dropped: u64,
}

/// One session in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSummary {
    /// The exchange that the session belongs to.
    pub exchange: Address,
    /// Any text that the client has chosen.
    pub client_id: String,
    /// Empty if rights were not enforced when the client connected.
    pub user: String,
    /// The node that has the connection; `None` while the client is away.
    pub node: Option<NodeId>,
    /// When the client has connected, or left if it is away.
    pub since: Wall,
    /// How long the session outlasts a connection.
    pub expiry_ms: u64,
    /// When the session ends unless the client returns.
    pub expires_at: Option<Wall>,
    /// Number of stored subscriptions, shared ones included.
    pub subscriptions: usize,
    /// Messages that are not acknowledged.
    pub inbox_messages: u64,
    /// The size of those messages.
    pub inbox_bytes: u64,
    /// Messages that did not fit into the inbox.
    pub dropped: u64,
    /// Number of messages that have expired in the inbox.
    pub expired: u64,
    /// True if a will is stored that has not been sent.
    pub has_will: bool,
}

/// All that is stored of one session.
#[derive(Debug, Serialize, Deserialize)]
pub struct ClientDetails {
    /// What a list shows.
    pub summary: ClientSummary,
    /// The shard that stores the session.
    pub shard: ShardId,
    /// Without the shared ones.
    pub subscriptions: Vec<SubjectSubscription>,
    /// Each with the text that the client has written.
    pub shared: Vec<(String, SubjectSubscription)>,
    /// Number of messages with QoS 2 that the client has published and not released.
    pub unreleased: usize,
    /// When the oldest message of the inbox was published.
    pub oldest_at: Option<Wall>,
    /// How long after the loss of the connection the will is sent.
    pub will_delay_ms: Option<u64>,
    /// When the will is sent unless the client returns.
    pub will_at: Option<Wall>,
    /// From the last connect.
    #[serde(skip)]
    pub limits: SessionLimits,
    will: Option<WholeBytes>,
    /// Tells this session from a later one with its client id.
    number: u64,
}

impl ClientDetails {
    /// The message of the will that has not been sent.
    #[must_use]
    pub fn will(&self) -> Option<LiveMessage> {
        LiveMessage::decode(self.will.as_ref()?.0.clone())
    }
}

impl ClientSessions {
    pub(crate) async fn client_exchanges(&self) -> Result<(Vec<Address>, Vec<ShardId>), Refusal> {
        let (mut exchanges, mut silent) = (Vec::new(), Vec::new());
        for (shard, reply) in self.call_homes(&SessionCall::Exchanges).await? {
            match reply {
                Ok(SessionReply::Exchanges(some)) => exchanges.extend(some),
                _ => silent.push(shard),
            }
        }
        exchanges.sort_unstable();
        exchanges.dedup();
        Ok((exchanges, silent))
    }

    pub(crate) async fn search_clients(&self, search: ClientSearch) -> Result<ClientPage, Refusal> {
        let (mut page, sessions_max) = (ClientPage::default(), search.sessions_max);
        let call = SessionCall::Search(Box::new(search));
        for (shard, reply) in self.call_homes(&call).await? {
            let Ok(SessionReply::Page(part)) = reply else {
                page.silent.push(shard);
                continue;
            };
            page.sessions.extend(part.sessions);
            page.has_more |= part.has_more;
            page.totals.add(part.totals);
        }
        (page.sessions)
            .sort_by(|a, b| (&a.exchange, &a.client_id).cmp(&(&b.exchange, &b.client_id)));
        page.has_more |= page.sessions.len() > sessions_max;
        page.sessions.truncate(sessions_max);
        Ok(page)
    }

    pub(crate) async fn describe_client(
        &self,
        exchange: &Address,
        client_id: &str,
    ) -> Result<ClientDetails, Refusal> {
        check_client_id(client_id)?;
        self.await_level(Some(NEEDS)).await?;
        let shard = self.home_shard(exchange, client_id);
        let call = SessionCall::Describe(exchange.clone(), client_id.to_owned());
        match self.call_leader(shard, &call).await? {
            SessionReply::Details(Some(details)) => Ok(ClientDetails {
                limits: SessionLimits::FIXED,
                ..*details
            }),
            SessionReply::LimitedDetails(limits, details) => {
                Ok(ClientDetails { limits, ..*details })
            }
            SessionReply::Details(None) => {
                let text = format!("{exchange} has no session with the client id {client_id:?}");
                let refusal = Refusal::new(ErrorCode::NoSuchSession, text);
                Err(refusal.with("address", exchange.to_string()))
            }
            _ => Err(unexpected()),
        }
    }

    pub(crate) async fn delete_client(
        &self,
        exchange: &Address,
        client_id: &str,
    ) -> Result<ClientSummary, Refusal> {
        let details = self.describe_client(exchange, client_id).await?;
        let call = SessionCall::Delete(exchange.clone(), client_id.to_owned(), details.number);
        self.call_leader(details.shard, &call).await?;
        Ok(details.summary)
    }

    async fn call_leader(
        &self,
        shard: ShardId,
        call: &SessionCall,
    ) -> Result<SessionReply, Refusal> {
        let attempt = || self.call_home(shard, call.clone(), Bytes::new());
        let repeated = self.awaiting_leader(attempt);
        self.in_time(std::time::Duration::ZERO, repeated).await
    }

    async fn call_homes(
        &self,
        call: &SessionCall,
    ) -> Result<Vec<(ShardId, Result<SessionReply, Refusal>)>, Refusal> {
        self.await_level(Some(NEEDS)).await?;
        let each = |shard| async move { (shard, self.call_leader(shard, call).await) };
        Ok(join_all(self.home_shards().map(each)).await)
    }

    pub(super) async fn exchanges_here(&self, shard: ShardId) -> Result<Vec<Address>, Refusal> {
        let exchanges = |state: &Shard| {
            let all = state.clients().exchanges_after(None);
            all.map(|(address, _)| address.clone()).collect()
        };
        self.ask_current(shard, exchanges).await
    }

    pub(super) async fn search_here(
        &self,
        shard: ShardId,
        search: ClientSearch,
    ) -> Result<ClientPage, Refusal> {
        self.ask_current(shard, |_| ()).await?;
        let (search, mut page) = (Arc::new(search), ClientPage::default());
        for exchange in &search.exchanges {
            let mut from = match &search.after {
                Some((last, _)) if exchange < last => None,
                Some((last, id)) if exchange == last => Some(Bound::Excluded(id.clone())),
                _ => Some(Bound::Unbounded),
            };
            while let Some(bound) = from.filter(|_| search.after.is_none() || !page.has_more) {
                let (search, exchange) = (Arc::clone(&search), exchange.clone());
                let step = move |state: &Shard| {
                    let next = search.step(state, &exchange, &bound, &mut page);
                    (page, next.map(Bound::Excluded))
                };
                (page, from) = self.ask(shard, step).await?;
            }
        }
        Ok(page)
    }

    pub(super) async fn describe_here(
        &self,
        shard: ShardId,
        exchange: Address,
        client_id: String,
    ) -> Result<Option<ClientDetails>, Refusal> {
        let look = move |state: &Shard| {
            let session = state.clients().session(&exchange, &client_id)?;
            let details = ClientDetails {
                summary: summary(state, &exchange, session),
                shard,
                subscriptions: session.subscriptions().to_vec(),
                shared: session.shared().clone().into_iter().collect(),
                unreleased: session.packet_ids().len(),
                oldest_at: None,
                will_delay_ms: session.will_delay_ms(),
                will_at: session.will_due().map(|due| wall_at(state, due)),
                limits: state.clients().limits_of(session.number()),
                will: None,
                number: session.number(),
            };
            Some((details, session.will_body(), session.oldest_body()))
        };
        let Some((mut details, will, oldest)) = self.ask_current(shard, look).await? else {
            return Ok(None);
        };
        details.will = self.read_one(shard, will).await?.map(WholeBytes);
        let oldest = self.read_one(shard, oldest).await?;
        details.oldest_at = oldest
            .and_then(LiveMessage::decode)
            .map(|it| it.published_at);
        Ok(Some(details))
    }

    async fn read_one(
        &self,
        shard: ShardId,
        body: Option<Offset>,
    ) -> Result<Option<Bytes>, Refusal> {
        let mut records = self.read_held_records(shard, body.as_slice()).await?;
        Ok(records.pop().flatten())
    }
}

impl ClientSearch {
    /// Adds some sessions of an exchange to a page. Returns the last client id if more may follow.
    fn step(
        &self,
        state: &Shard,
        exchange: &Address,
        from: &Bound<String>,
        page: &mut ClientPage,
    ) -> Option<String> {
        let from = from.as_ref().map(String::as_str);
        for (at, session) in state.clients().sessions_from(exchange, from).enumerate() {
            if self.takes(session) {
                page.totals.add(ClientTotals::of(session));
                if page.sessions.len() < self.sessions_max {
                    page.sessions.push(summary(state, exchange, session));
                } else {
                    page.has_more = true;
                }
            }
            if at + 1 == STEP_SESSIONS_MAX {
                return Some(session.client_id().to_owned());
            }
        }
        None
    }

    fn takes(&self, session: &StoredSession) -> bool {
        (self.is_connected).is_none_or(|wanted| wanted == session.link().is_some())
            && (!self.has_backlog || session.inbox_len() > 0)
            && (!self.has_dropped || session.dropped() > 0)
            && self.user.as_ref().is_none_or(|user| user == session.user())
            && session.client_id().contains(&self.text)
    }
}

impl ClientTotals {
    fn of(session: &StoredSession) -> Self {
        Self {
            sessions: 1,
            connected: session.link().is_some().into(),
            lasting: session.is_lasting().into(),
            inbox_messages: session.inbox_len() as u64,
            inbox_bytes: session.inbox_bytes(),
            dropped: session.dropped(),
        }
    }

    const fn add(&mut self, other: Self) {
        self.sessions += other.sessions;
        self.connected += other.connected;
        self.lasting += other.lasting;
        self.inbox_messages += other.inbox_messages;
        self.inbox_bytes += other.inbox_bytes;
        self.dropped += other.dropped;
    }
}

fn summary(state: &Shard, exchange: &Address, session: &StoredSession) -> ClientSummary {
    ClientSummary {
        exchange: exchange.clone(),
        client_id: session.client_id().to_owned(),
        user: session.user().to_owned(),
        node: session.link().map(|link| link.host.node),
        since: session.since(),
        expiry_ms: session.expiry_ms(),
        expires_at: (session
            .ends()
            .filter(|_| !state.is_on_hold() && !session.is_copy()))
        .map(|ends| wall_at(state, ends)),
        subscriptions: session.subscriptions().len() + session.shared().len(),
        inbox_messages: session.inbox_len() as u64,
        inbox_bytes: session.inbox_bytes(),
        dropped: session.dropped(),
        expired: session.expired(),
        has_will: session.will_body().is_some(),
    }
}

/// The time of day at a shard time, if the shard keeps a leader until then.
fn wall_at(state: &Shard, time: Elapsed) -> Wall {
    state.wall().plus_millis(time.millis_since(state.elapsed()))
}
