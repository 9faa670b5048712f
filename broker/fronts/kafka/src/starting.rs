//! Sends on clients that name no topic in Metadata, at a cluster whose topics have partly moved.
//!
//! Java's admin client, which Kafka Streams needs, returns to its bootstrap addresses only if its
//! request for the brokers is refused. So it is refused for a while after it names a moved topic.
//!
//! Until it has had a partition, a consumer of librdkafka names its topics in one Metadata request,
//! and waits ten minutes if that fails. So it takes three steps:
//!
//! 1. The request is answered as if nothing had moved, and the consumer is refused when it joins.
//!    Unlike a running consumer, it begins each connection with a request for the brokers alone,
//!    but only until it has reached its coordinator. So the search for the coordinator is delayed
//!    until the consumer has left its bootstrap address and connected to a broker.
//! 2. It connects to its coordinator again and asks for the brokers. That request is refused, so it
//!    takes up its bootstrap addresses.
//! 3. Before version 2.16 it uses these only if no other connection is open. The one on which it
//!    keeps looking for its coordinator is treated in the same way.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kafka_protocol::messages::ApiKey;
use millrace_types::Refusal;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::call::Call;

/// The versions of requests by which librdkafka from 2.10 is known. Its name differs by binding.
const API_VERSIONS: i16 = 3;
const METADATA_FROM: i16 = 12;
const FIND_COORDINATOR: i16 = 2;
/// The consumer's request can be right behind another one for its topics.
const FIRST_REQUESTS: Duration = Duration::from_millis(250);
/// The time between two attempts to reach a coordinator. The requests of one are closer together.
const ATTEMPTS_APART: Range<Duration> = Duration::from_millis(400)..Duration::from_secs(15);
/// The correlation ids that a new connection can use up before it asks for the brokers.
const IDS_APART: Range<i32> = 1..16;
/// Upper bound of the connections that are refused in a row, since a client can be mistaken.
const ROUNDS_MAX: u8 = 12;
/// Upper bound of the remembered clients. One that is forgotten is refused again.
const MEMBERS_MAX: usize = 1_024;
/// How long a connection may take from its first offsets to the end of their transaction.
const FIRST_OFFSETS_WITHIN: Duration = Duration::from_secs(3);
/// The first version of Metadata that can send a client to its bootstrap addresses.
const METADATA_REBOOTSTRAPS: i16 = 13;

/// The clients of librdkafka that a listener has lately refused because their topics have moved.
#[derive(Debug, Default)]
pub(crate) struct RefusedClients {
    members: Mutex<VecDeque<RefusedMember>>,
}

#[derive(Debug)]
struct RefusedMember {
    at: Instant,
    /// Hash of host and client id, which many clients can share.
    client: u64,
    /// librdkafka counts on after a new connection, and a client that starts is below this.
    correlation_id: i32,
    /// The connections that were closed before this one for the same reason.
    rounds: u8,
}

/// What is known about the client of one connection.
#[derive(Debug)]
pub(crate) struct Starting {
    refused: Arc<RefusedClients>,
    is_librdkafka: AtomicBool,
    /// True if it has asked for the brokers alone, and has not fetched since. A running consumer
    /// can get stuck here if it finds its topics again.
    knew_no_topic: AtomicBool,
    /// True if its request for the brokers was refused because of an earlier connection.
    is_sent_on: AtomicBool,
    has_found_none: AtomicBool,
    first_asked: OnceLock<Instant>,
    first_offsets: OnceLock<Instant>,
    has_ended_transaction: AtomicBool,
    /// The latest search for a coordinator, with the hash of its key.
    searched: Mutex<Option<(Instant, u64)>>,
}

impl Starting {
    pub(crate) fn new(refused: Arc<RefusedClients>) -> Self {
        Self {
            refused,
            is_librdkafka: AtomicBool::new(false),
            knew_no_topic: AtomicBool::new(false),
            is_sent_on: AtomicBool::new(false),
            has_found_none: AtomicBool::new(false),
            first_asked: OnceLock::new(),
            first_offsets: OnceLock::new(),
            has_ended_transaction: AtomicBool::new(false),
            searched: Mutex::default(),
        }
    }

    /// Notes a request of any kind.
    pub(crate) fn sees(&self, key: ApiKey, version: i16) {
        match key {
            ApiKey::ApiVersions => {
                (self.is_librdkafka).store(version == API_VERSIONS, Ordering::Relaxed);
            }
            ApiKey::Fetch => self.knew_no_topic.store(false, Ordering::Relaxed),
            ApiKey::AddOffsetsToTxn => _ = self.first_offsets.get_or_init(Instant::now),
            ApiKey::EndTxn if self.first_offsets.get().is_some() => {
                self.has_ended_transaction.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    /// When to close the connection of a producer that may hang after a promotion. librdkafka waits
    /// for the group coordinator of the old side until any of its connections changes its state.
    pub(crate) fn hangs_at(&self) -> Option<Instant> {
        let at = *self.first_offsets.get()? + FIRST_OFFSETS_WITHIN;
        let has_ended = self.has_ended_transaction.load(Ordering::Relaxed);
        (self.is_librdkafka.load(Ordering::Relaxed) && !has_ended).then_some(at)
    }

    /// Notes a Metadata request for the brokers alone, and refuses it after a refused request.
    pub(crate) fn asks_for_brokers(&self, call: &Call) -> Result<(), Refusal> {
        self.knew_no_topic.store(true, Ordering::Relaxed);
        let Some(Some(rounds)) = self.is_librdkafka(call).then(|| self.take_refusal(call)) else {
            return Ok(());
        };
        let checked = call.cluster.check_nothing_has_moved(&call.caller);
        checked.inspect_err(|_| self.refuse(call, rounds + 1))
    }

    /// Refuses a request for the brokers in the form of Java's admin client, if any broker has
    /// just refused that client something else.
    pub(crate) async fn check_admin(&self, call: &Call) -> Result<(), Refusal> {
        if call.version < METADATA_REBOOTSTRAPS
            || self.is_librdkafka(call)
            || !call.cluster.has_handed_over()
            || !call.cluster.was_sent_away(client(call)).await
        {
            return Ok(());
        }
        let checked = call.cluster.check_nothing_has_moved(&call.caller);
        checked.inspect_err(|_| self.is_sent_on.store(true, Ordering::Relaxed))
    }

    /// Notes a request, other than one to join a group, after which a connection is closed.
    pub(crate) fn refuse_admin(&self, call: &Call) {
        if !self.is_librdkafka.load(Ordering::Relaxed) && !self.is_sent_on.load(Ordering::Relaxed) {
            call.cluster.note_sent_away(client(call));
        }
    }

    /// Notes a consumer's request for topics. True if it may be the one that must not fail.
    pub(crate) fn asks_for_topics(&self, call: &Call) -> bool {
        self.is_librdkafka(call)
            && self.knew_no_topic.load(Ordering::Relaxed)
            && self.first_asked.get_or_init(Instant::now).elapsed() < FIRST_REQUESTS
    }

    /// Notes the request after which a connection is closed.
    pub(crate) fn refuse(&self, call: &Call, rounds: u8) {
        if rounds >= ROUNDS_MAX || !self.is_librdkafka.load(Ordering::Relaxed) {
            return;
        }
        let mut refused = self.refused.members.lock();
        if refused.len() >= MEMBERS_MAX {
            refused.pop_front();
        }
        refused.push_back(RefusedMember {
            at: Instant::now(),
            client: client(call),
            correlation_id: call.correlation_id,
            rounds,
        });
    }

    /// Takes the version of a Metadata request into account.
    fn is_librdkafka(&self, metadata: &Call) -> bool {
        let fits = metadata.version >= METADATA_FROM;
        self.is_librdkafka.fetch_and(fits, Ordering::Relaxed) && fits
    }

    /// Removes the refusal that a request follows, and returns its `rounds`.
    fn take_refusal(&self, call: &Call) -> Option<u8> {
        let (mut refused, client) = (self.refused.members.lock(), client(call));
        refused.retain(|it| it.at.elapsed() < ATTEMPTS_APART.end);
        let found = refused.iter().position(|it| {
            let apart = call.correlation_id.wrapping_sub(it.correlation_id);
            it.client == client && IDS_APART.contains(&apart)
        });
        Some(refused.remove(found?)?.rounds)
    }

    fn is_search_of_librdkafka(&self, search: &Call) -> bool {
        search.version == FIND_COORDINATOR && self.is_librdkafka.load(Ordering::Relaxed)
    }

    /// True if librdkafka has asked for nothing but the brokers before it looks for a coordinator.
    pub(crate) fn searches_first(&self, call: &Call) -> bool {
        self.is_search_of_librdkafka(call)
            && self.knew_no_topic.load(Ordering::Relaxed)
            && self.first_asked.get().is_none()
            && self.searched.lock().is_none()
    }

    /// Notes a search for a coordinator. True for every second attempt of librdkafka to reach the
    /// same one. Other clients search before each call, and some fail at the first error.
    pub(crate) fn searches_again(&self, call: &Call, key: &str) -> bool {
        if !self.is_search_of_librdkafka(call) {
            return false;
        }
        let (mut searched, key) = (self.searched.lock(), hash(key));
        let is_again =
            searched.is_some_and(|it| it.1 == key && ATTEMPTS_APART.contains(&it.0.elapsed()));
        *searched = (!is_again).then(|| (Instant::now(), key));
        is_again
    }

    /// True at the first call only. Version 2.17 searches again after each new coordinator, so
    /// every search without a result would cause the next.
    pub(crate) fn may_find_none(&self) -> bool {
        !self.has_found_none.swap(true, Ordering::Relaxed)
    }
}

fn client(call: &Call) -> u64 {
    hash((call.link.address().ip(), call.client_id.as_str()))
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
