//! Begins connections: takes over a client id, and resumes its session or begins a new one.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use millrace_types::mutant;
use millrace_types::{Address, Elapsed, ErrorCode, Offset, Refusal, SessionLimits, Wall};

use super::inbox::Inbox;
use super::limits::{CLIENT_ID_BYTES_MAX, NAMESPACE_CLIENTS_MAX};
use super::session::{Presence, Will};
use super::stored::StoredExchange;
use super::table::namespace_full;
use super::{
    ClientAnswer, ClientConnect, ClientHost, ClientLink, ClientTable, ConnectionEnd, Farewell,
    SessionStart, StoredSession, Takeover, Work,
};
use crate::balance::Fate;
use crate::refusal::invalid;

impl ClientTable {
    /// Applies `ClientChange::Connect`. `body` is the message of its will, if it has one.
    pub(super) fn connect(
        &mut self,
        host: ClientHost,
        connect: &ClientConnect,
        limits: SessionLimits,
        body: Offset,
        work: &mut Work<'_>,
    ) -> Result<ClientAnswer, Refusal> {
        if let Some(number) = self.find(&connect.exchange, &connect.client_id) {
            // An entry ends only so much, and this session may have been left for the next.
            self.catch_up(number, work);
        }
        let found = self.session(&connect.exchange, &connect.client_id);
        self.check_connect(connect, found)?;
        let (found, link) = (found.map(|it| it.number), found.and_then(|it| it.link()));
        if let (Some(number), Some(ClientLink { host, epoch, .. })) = (found, link) {
            if connect.takeover == Takeover::Refuse {
                return Ok(ClientAnswer::Occupied { host, epoch });
            }
            work.counts.takeovers += 1;
            self.cut_off(number, ConnectionEnd::TakenOver, Farewell::WithWill, work);
        }
        let resumed = found.filter(|number| self.keep_or_end(*number, connect.start, work));

        self.stored.epoch += 1;
        let link = ClientLink {
            epoch: self.stored.epoch,
            host,
            receive_max: connect.receive_max,
        };
        let exchange = self.enter_exchange(&connect.exchange, connect.revision);
        let number = resumed.unwrap_or_else(|| self.begin_session(exchange, connect));
        let expiry_ms = connect.expiry_ms.min(limits.expiry_ms);
        if limits != SessionLimits::FIXED && (expiry_ms > 0 || resumed.is_some()) {
            self.limits.insert(number, limits);
        } else {
            self.limits.remove(&number);
        }
        self.edit(number, |session| {
            session.presence = Presence::Connected(link);
            if session.user.is_empty() {
                session.user.clone_from(&connect.user);
            }
            (session.since, session.expiry_ms) = (work.stamp.wall, expiry_ms);
            session.will = connect.will.map(|will| {
                work.held.hold(body);
                Will {
                    body,
                    bytes: will.bytes,
                    delay_ms: will.delay_ms,
                }
            });
            if mutant!(PacketIdForgotten) {
                session.packet_ids.clear();
            }
            if session.inbox.window_len() > 0 {
                work.news.grown.push((host.node, link.epoch));
            }
            session.fill_window(work);
        });
        Ok(ClientAnswer::Connected {
            epoch: link.epoch,
            is_resumed: resumed.is_some(),
            expiry_ms,
        })
    }

    fn check_connect(
        &self,
        connect: &ClientConnect,
        found: Option<&StoredSession>,
    ) -> Result<(), Refusal> {
        if !(1..=CLIENT_ID_BYTES_MAX).contains(&connect.client_id.len()) {
            let text = format!("a client id has 1 to {CLIENT_ID_BYTES_MAX} bytes");
            return Err(invalid(text).with("field", "client_id"));
        }
        let (namespace, limit) = (connect.exchange.namespace(), NAMESPACE_CLIENTS_MAX);
        match found {
            Some(session) if session.refuses(&connect.user) => Err(Refusal::new(
                ErrorCode::Forbidden,
                "the session with this client id belongs to another user",
            )),
            Some(session) => self.check_not_copy(session),
            None if self.index.is_at(namespace, limit, |usage| usage.sessions) => {
                Err(namespace_full(namespace, "client sessions", limit))
            }
            None => Ok(()),
        }
    }

    /// Decides about the session and the will of an absent client that returns; true if the session
    /// goes on.
    fn keep_or_end(&mut self, number: u64, start: SessionStart, work: &mut Work<'_>) -> bool {
        let is_kept = self.get(number).is_some_and(|it| it.expiry_ms > 0);
        let is_kept = is_kept && start == SessionStart::Resume;
        let is_in_grace = |session: &StoredSession| session.is_in_grace(work.stamp.elapsed);
        if is_kept || work.is_on_hold || self.get(number).is_some_and(is_in_grace) {
            self.edit(number, |session| session.cancel_will(work));
        }
        if !is_kept {
            self.end_session(number, Fate::SessionEnded, work);
        }
        is_kept
    }

    /// The key of an exchange, which is added if it has no session yet.
    pub(super) fn enter_exchange(&mut self, address: &Address, revision: u64) -> u64 {
        if let Some(&key) = self.index.addresses.get(address) {
            let exchanges = &mut self.stored.exchanges;
            if exchanges.get(&key).is_some_and(|it| it.revision < revision)
                && let Some(exchange) = exchanges.get_mut(&key)
            {
                Arc::make_mut(exchange).revision = revision;
            }
            return key;
        }
        let exchange = StoredExchange {
            address: address.clone(),
            revision,
            is_removed: false,
            passed: BTreeMap::new(),
        };
        let key = self.stored.epoch;
        self.index.add_exchange(key, &exchange);
        self.stored.exchanges.push(key, Arc::new(exchange));
        key
    }

    /// Adds an empty session for the latest epoch, and returns its number.
    fn begin_session(&mut self, exchange: u64, connect: &ClientConnect) -> u64 {
        let number = self.stored.epoch;
        let session = StoredSession {
            number,
            exchange,
            client_id: connect.client_id.as_str().into(),
            user: connect.user.clone(),
            expiry_ms: 0,
            since: Wall::default(),
            presence: Presence::Absent(Elapsed::default()),
            will: None,
            subscriptions: Vec::new(),
            shared: BTreeMap::new(),
            packet_ids: BTreeSet::new(),
            inbox: Inbox::default(),
            subscription_bytes: 0,
        };
        self.index.add(&session);
        self.stored.sessions.push(number, Arc::new(session));
        number
    }
}
