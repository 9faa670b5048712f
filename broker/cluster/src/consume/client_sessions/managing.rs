//! Lists, describes and deletes sessions for people. A caller needs its right on the exchange, and
//! no rule by subject may limit it there: otherwise one device could inspect the others.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use millrace_access::Verb;
use millrace_engine::client_sessions::{CLIENT_ID_BYTES_MAX, while_connected};
use millrace_node::{ClientDetails, ClientSearch, ClientSummary, ClientTotals, List};
use millrace_proto::v1;
use millrace_proto::v1::list_client_sessions_request::State;
use millrace_types::{Address, ErrorCode, Refusal, ShardId, SubjectSubscription};

use crate::base::argument::{self, PAGE_SIZE};
use crate::base::caller::Caller;
use crate::base::wire::{duration, timestamp};
use crate::catalogue::layout::broker_name;
use crate::consume::ConsumeLayer;

/// Upper bound of a user's name in a search.
const USER_BYTES_MAX: usize = 1_024;

impl ConsumeLayer {
    /// A page of the sessions at the exchanges that the caller may `browse`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; if the request names an exchange, the refusals of a missing right.
    #[crate::boxed]
    pub async fn list_client_sessions(
        &self,
        caller: &Caller,
        request: v1::ListClientSessionsRequest,
    ) -> Result<v1::ListClientSessionsResponse, Refusal> {
        let caller = &caller.doing("list sessions");
        let mut search = search_of(&request)?;
        let namespace = Some(request.namespace).filter(|it| !it.is_empty());
        let (mut silent, mut filtered) = (Vec::new(), false);
        if request.exchange.is_empty() {
            (search.exchanges, silent) =
                self.visible_exchanges(caller, namespace.as_deref()).await?;
            let list = List {
                topics: true,
                namespace,
                ..List::default()
            };
            filtered = self.filters_list(caller, &list).await;
        } else {
            let exchange = self.admit_sessions(caller, Verb::Browse, &request.exchange);
            let exchange = Some(exchange.await?);
            let is_inside = |it: &Address| namespace.as_ref().is_none_or(|ns| it.namespace() == ns);
            search.exchanges.extend(exchange.filter(is_inside));
        }
        let is_first = search.after.is_none();
        let page = self.broker().search_clients(search).await?;
        silent.extend(page.silent);
        silent.sort_unstable();
        silent.dedup();
        let last = page.sessions.last().filter(|_| page.has_more);
        Ok(v1::ListClientSessionsResponse {
            next_page_token: last.map(page_token).unwrap_or_default(),
            sessions: (page.sessions.into_iter().map(|it| self.shown_session(it))).collect(),
            totals: is_first.then(|| totals(page.totals)),
            filtered,
            silent_shards: silent.into_iter().map(ShardId::get).collect(),
        })
    }

    /// One session with its subscriptions, inbox and will. Needs the right `browse`.
    ///
    /// # Errors
    /// `NO_SUCH_SESSION`, `INVALID_ARGUMENT`, `FORBIDDEN`; a retryable refusal if the session's
    /// shard has no leader.
    #[crate::boxed]
    pub async fn describe_client_session(
        &self,
        caller: &Caller,
        request: v1::DescribeClientSessionRequest,
    ) -> Result<v1::DescribeClientSessionResponse, Refusal> {
        let caller = &caller.doing("describe session");
        let exchange = self.admit_sessions(caller, Verb::Browse, &request.exchange);
        let exchange = exchange.await?;
        let details = self.broker().describe_client(&exchange, &request.client_id);
        let details = details.await?;
        let own = details.subscriptions.iter();
        let own = own.map(|it| subscription(it.filter.to_mqtt(), it));
        let shared = (details.shared.iter()).map(|(text, it)| shared_subscription(text, it));
        Ok(v1::DescribeClientSessionResponse {
            subscriptions: own.chain(shared).collect(),
            inbox: Some(inbox(&details)),
            will: will(&details),
            shard: details.shard.get(),
            unreleased: u32::try_from(details.unreleased).unwrap_or(u32::MAX),
            session: Some(self.shown_session(details.summary)),
        })
    }

    /// Ends a session and its connection, and sends its will. Needs the right `manage`.
    ///
    /// # Errors
    /// As `describe_client_session`.
    #[crate::boxed]
    pub async fn delete_client_session(
        &self,
        caller: &Caller,
        request: v1::DeleteClientSessionRequest,
    ) -> Result<v1::DeleteClientSessionResponse, Refusal> {
        let caller = &caller.doing("delete_session");
        let exchange = self.admit_sessions(caller, Verb::Manage, &request.exchange);
        let exchange = exchange.await?;
        let deleted = self.broker().delete_client(&exchange, &request.client_id);
        let deleted = deleted.await?;
        tracing::info!(%exchange, client_id = ?deleted.client_id,
            inbox_messages = deleted.inbox_messages, "a client's session was deleted");
        Ok(v1::DeleteClientSessionResponse {
            was_connected: deleted.node.is_some(),
            inbox_messages: deleted.inbox_messages,
        })
    }

    async fn admit_sessions(
        &self,
        caller: &Caller,
        verb: Verb,
        exchange: &str,
    ) -> Result<Address, Refusal> {
        let exchange = argument::address(exchange)?;
        if exchange.is_queue() {
            let text = format!("{exchange} is a queue; sessions belong to a topic exchange");
            return Err(Refusal::new(ErrorCode::WrongKind, text));
        }
        let caller = self.admit(caller, verb, &exchange).await?;
        self.admit_all_subjects(&caller, &exchange).await?;
        Ok(exchange)
    }

    /// The exchanges with sessions that a caller may see, and the shards that did not answer.
    async fn visible_exchanges(
        &self,
        caller: &Caller,
        namespace: Option<&str>,
    ) -> Result<(Vec<Address>, Vec<ShardId>), Refusal> {
        let caller = self.admit_known(caller).await?;
        let (all, silent) = self.broker().client_exchanges().await?;
        let mut visible = Vec::new();
        for exchange in all {
            if namespace.is_some_and(|namespace| exchange.namespace() != namespace)
                || !self.try_grant(&caller, Verb::Browse, &exchange).await?
            {
                continue;
            }
            match self.admit_all_subjects(&caller, &exchange).await {
                Ok(()) => visible.push(exchange),
                Err(refusal) if refusal.code == ErrorCode::Forbidden => {}
                Err(refusal) => return Err(refusal),
            }
        }
        Ok((visible, silent))
    }

    fn shown_session(&self, session: ClientSummary) -> v1::ClientSessionSummary {
        let view = self.broker().catalogue().borrow().clone();
        let node = session.node.map(|node| {
            let name = view.roster().node(node).map(|it| broker_name(&it.facts));
            let name = name.filter(|it| !it.is_empty());
            name.unwrap_or_else(|| node.to_string())
        });
        v1::ClientSessionSummary {
            exchange: session.exchange.to_string(),
            client_id: session.client_id,
            user: session.user,
            connected: node.is_some(),
            node: node.unwrap_or_default(),
            since: Some(timestamp(session.since)),
            expiry: Some(duration(Duration::from_millis(session.expiry_ms))),
            expires_at: session.expires_at.map(timestamp),
            subscriptions: u32::try_from(session.subscriptions).unwrap_or(u32::MAX),
            inbox_messages: session.inbox_messages,
            inbox_bytes: session.inbox_bytes,
            dropped: session.dropped,
            has_will: session.has_will,
        }
    }
}

/// Checks the conditions of a request. The result has no exchanges yet.
fn search_of(request: &v1::ListClientSessionsRequest) -> Result<ClientSearch, Refusal> {
    argument::length("search", &request.search, CLIENT_ID_BYTES_MAX)?;
    argument::length("user", &request.user, USER_BYTES_MAX)?;
    let state = State::try_from(request.state);
    let token = Some(&request.page_token).filter(|it| !it.is_empty());
    let unknown = || argument::invalid("page_token", "is not from an earlier page");
    Ok(ClientSearch {
        exchanges: Vec::new(),
        text: request.search.clone(),
        user: Some(request.user.clone()).filter(|it| !it.is_empty()),
        is_connected: match state.map_err(|_| argument::invalid("state", "is unknown"))? {
            State::Unspecified => None,
            State::Connected => Some(true),
            State::Absent => Some(false),
        },
        has_backlog: request.with_backlog,
        has_dropped: request.with_dropped,
        after: (token.map(|it| page_start(it).ok_or_else(unknown))).transpose()?,
        sessions_max: PAGE_SIZE.check(request.page_size)? as usize,
    })
}

fn page_token(last: &ClientSummary) -> String {
    let parts = [&last.exchange.to_string(), &last.client_id];
    parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
}

fn page_start(token: &str) -> Option<(Address, String)> {
    let text = |part| String::from_utf8(URL_SAFE_NO_PAD.decode(part).ok()?).ok();
    let (exchange, client_id) = token.split_once('.')?;
    let client_id = text(client_id).filter(|it| it.len() <= CLIENT_ID_BYTES_MAX)?;
    Some((text(exchange)?.parse().ok()?, client_id))
}

const fn totals(totals: ClientTotals) -> v1::ClientSessionTotals {
    v1::ClientSessionTotals {
        sessions: totals.sessions,
        connected: totals.connected,
        lasting: totals.lasting,
        inbox_messages: totals.inbox_messages,
        inbox_bytes: totals.inbox_bytes,
        dropped: totals.dropped,
    }
}

fn subscription(filter: String, stored: &SubjectSubscription) -> v1::ClientSubscription {
    v1::ClientSubscription {
        pattern: stored.filter.to_string(),
        filter,
        qos: stored.qos.number().into(),
        no_local: stored.no_local,
        retain_as_published: stored.retain_as_published,
        id: stored.id.unwrap_or_default(),
        shared: false,
    }
}

fn shared_subscription(text: &str, stored: &SubjectSubscription) -> v1::ClientSubscription {
    let mut shown = subscription(text.to_owned(), stored);
    shown.shared = true;
    if text.starts_with("$queue/") {
        shown.pattern.clear();
    }
    shown
}

fn inbox(details: &ClientDetails) -> v1::ClientInbox {
    let session = &details.summary;
    let limits = match session.node {
        Some(_) => while_connected(details.limits),
        None => details.limits,
    };
    v1::ClientInbox {
        messages: session.inbox_messages,
        bytes: session.inbox_bytes,
        messages_max: limits.inbox_messages.into(),
        bytes_max: limits.inbox_bytes,
        oldest_at: details.oldest_at.map(timestamp),
        dropped_full: session.dropped,
        dropped_expired: session.expired,
    }
}

fn will(details: &ClientDetails) -> Option<v1::ClientSessionWill> {
    let will = details.will()?;
    Some(v1::ClientSessionWill {
        qos: will.qos.number().into(),
        retain: will.retain,
        payload_bytes: will.message().map_or(0, |it| it.payload.len() as u64),
        subject: will.subject,
        delay: (details.will_delay_ms.map(Duration::from_millis)).map(duration),
        due_at: details.will_at.map(timestamp),
    })
}
