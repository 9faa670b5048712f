//! The clients that consume from the queues that this node leads: connected sessions, pollers, and
//! the last consumer that has left. The engine's sessions, not these, decide about messages.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use millrace_proto::v1::ConsumerCount;
use millrace_types::{Address, SessionId, Wall};
use parking_lot::{Mutex, MutexGuard};

use super::connection::Connection;
use crate::model::facts::ConsumerClient;

/// Upper bound of the hosts whose polls are kept for one queue. The longest silent one gives way.
const POLLING_HOSTS_MAX: usize = 256;
/// Upper bound of the kinds of consumers in an [`Audience`].
const KINDS_MAX: usize = 8;

/// A consumer that has left its queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerExit {
    /// Name that the client gave.
    pub name: String,
    /// Its protocol and identity.
    pub client: ConsumerClient,
    /// When its connection ended.
    pub at: Wall,
    /// True unless the client has closed its session.
    pub is_lost: bool,
}

/// A connected consumer at one moment.
#[derive(Clone, Debug)]
pub struct ConsumerProgress {
    /// Stays the same when the client reconnects.
    pub session: SessionId,
    /// Name that the client gave.
    pub name: String,
    /// Messages that were sent to it, and are not settled.
    pub held: u64,
    /// Grows whenever it settles messages, also in a commit.
    pub settlements: u64,
}

/// The consumers and pollers of a queue at one moment.
#[derive(Clone, Debug, Default)]
pub struct Audience {
    /// By principal and protocol, the largest first.
    pub kinds: Vec<ConsumerCount>,
    /// Number of pollers.
    pub pollers: u32,
    /// When the last call of these pollers ended; the present if one is waiting.
    pub last_poll: Option<Wall>,
    /// The last consumer that has left since the previous look.
    pub exit: Option<ConsumerExit>,
    /// All connected consumers.
    pub sessions: Vec<ConsumerProgress>,
}

/// The clients of all queues.
#[derive(Debug, Default)]
pub(crate) struct Attendance(Mutex<BTreeMap<Address, Attendees>>);

/// One connection of a session.
#[derive(Debug)]
pub(crate) struct Attendee {
    queue: Address,
    session: SessionId,
    connection: Arc<Connection>,
    name: String,
    client: ConsumerClient,
    /// In milliseconds; 0 if the client has settled nothing.
    last_settled: AtomicU64,
    is_closed: AtomicBool,
}

#[derive(Debug, Default)]
struct Attendees {
    sessions: BTreeMap<SessionId, Arc<Attendee>>,
    hosts: Vec<PollingHost>,
    exit: Option<ConsumerExit>,
}

/// The pollers of one host, protocol and principal. Their connections come and go, so their number
/// is taken to be the most calls that have run at the same time.
#[derive(Debug)]
struct PollingHost {
    client: ConsumerClient,
    calls: u32,
    /// The most calls at a time, and when there were so many last.
    peak: (u32, Wall),
    last: Wall,
}

impl Attendee {
    pub(crate) fn new(
        queue: Address,
        connection: &Arc<Connection>,
        name: String,
        client: ConsumerClient,
    ) -> Self {
        Self {
            queue,
            session: connection.session,
            connection: Arc::clone(connection),
            name,
            client,
            last_settled: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn settled(&self, now: Wall) {
        self.last_settled.store(now.as_millis(), Ordering::Relaxed);
    }

    pub(crate) fn closed(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    fn progress(&self) -> ConsumerProgress {
        let (held, settlements) = self.connection.progress();
        ConsumerProgress {
            session: self.session,
            name: self.name.clone(),
            held,
            settlements,
        }
    }

    fn client(&self) -> ConsumerClient {
        let millis = self.last_settled.load(Ordering::Relaxed);
        ConsumerClient {
            last_settled: (millis > 0).then_some(Wall::from_millis(millis)),
            ..self.client.clone()
        }
    }
}

impl Attendance {
    pub(crate) fn enter(&self, attendee: &Arc<Attendee>) {
        let mut all = self.lock();
        let sessions = &mut all.entry(attendee.queue.clone()).or_default().sessions;
        sessions.insert(attendee.session, Arc::clone(attendee));
    }

    /// Removes a connection, unless another one has taken its session over.
    pub(crate) fn leave(&self, attendee: &Arc<Attendee>, at: Wall) {
        let mut all = self.lock();
        let Some(attendees) = all.get_mut(&attendee.queue) else {
            return;
        };
        let present = attendees.sessions.get(&attendee.session);
        if present.is_some_and(|present| Arc::ptr_eq(present, attendee)) {
            attendees.sessions.remove(&attendee.session);
            attendees.exit = Some(ConsumerExit {
                name: attendee.name.clone(),
                client: attendee.client(),
                at,
                is_lost: !attendee.is_closed.load(Ordering::Relaxed),
            });
        }
    }

    pub(crate) fn connections(&self, queue: &Address) -> Vec<Arc<Connection>> {
        let all = self.lock();
        let attendees = all
            .get(queue)
            .into_iter()
            .flat_map(|it| it.sessions.values());
        attendees.map(|it| Arc::clone(&it.connection)).collect()
    }

    pub(crate) fn client(&self, queue: &Address, session: SessionId) -> Option<ConsumerClient> {
        Some(self.lock().get(queue)?.sessions.get(&session)?.client())
    }

    pub(crate) fn begin_poll(&self, queue: &Address, client: &ConsumerClient, now: Wall) {
        let mut all = self.lock();
        let hosts = &mut all.entry(queue.clone()).or_default().hosts;
        if let Some(host) = hosts.iter_mut().find(|it| it.client.is_like(client)) {
            (host.calls, host.last) = (host.calls.saturating_add(1), now);
            host.peak = host.peak.max((host.calls, now));
            return;
        }
        if hosts.len() >= POLLING_HOSTS_MAX {
            hosts.sort_unstable_by_key(|it| Reverse((it.calls > 0, it.last)));
            hosts.pop();
        }
        hosts.push(PollingHost {
            client: client.clone(),
            calls: 1,
            peak: (1, now),
            last: now,
        });
    }

    pub(crate) fn end_poll(&self, queue: &Address, client: &ConsumerClient, now: Wall) {
        let mut all = self.lock();
        let mut hosts = all.get_mut(queue).into_iter().flat_map(|it| &mut it.hosts);
        if let Some(host) = hosts.find(|it| it.client.is_like(client)) {
            host.peak = host.peak.max((host.calls, now));
            (host.calls, host.last) = (host.calls.saturating_sub(1), now);
        }
    }

    /// The clients of a queue. Pollers count if they have had a call running since `recent`.
    pub(crate) fn audience(&self, queue: &Address, recent: Wall, now: Wall) -> Audience {
        let mut all = self.lock();
        let Some(attendees) = all.get_mut(queue) else {
            return Audience::default();
        };
        attendees.forget_before(recent);
        let hosts = attendees.hosts.iter();
        let last_polls = hosts.map(|it| if it.calls > 0 { now } else { it.last });
        Audience {
            kinds: attendees.kinds(),
            pollers: attendees.hosts.iter().map(|it| it.peak.0).sum(),
            last_poll: last_polls.max(),
            exit: attendees.exit.take(),
            sessions: Vec::from_iter(attendees.sessions.values().map(|it| it.progress())),
        }
    }

    /// Forgets the pollers and former consumers of all queues from before a time.
    pub(crate) fn forget_before(&self, recent: Wall) {
        self.lock().retain(|_, it| {
            it.forget_before(recent);
            it.exit.take_if(|exit| exit.at < recent);
            !it.sessions.is_empty() || !it.hosts.is_empty() || it.exit.is_some()
        });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Address, Attendees>> {
        self.0.lock()
    }
}

impl Attendees {
    fn forget_before(&mut self, recent: Wall) {
        self.hosts.retain(|it| it.calls > 0 || it.last >= recent);
        for host in self.hosts.iter_mut().filter(|it| it.peak.1 < recent) {
            host.peak = (host.calls.max(1), host.last);
        }
    }

    fn kinds(&self) -> Vec<ConsumerCount> {
        let (sessions, hosts) = (self.sessions.values(), self.hosts.iter());
        let sessions = sessions.map(|it| (&it.client, it.name.as_str(), 1, false));
        let hosts = hosts.map(|it| (&it.client, "", it.peak.0, true));
        let mut kinds = BTreeMap::new();
        for (client, name, count, polling) in sessions.chain(hosts) {
            let kind = kinds.entry((&client.principal, &client.protocol, polling));
            let kind = kind.or_insert_with(|| ConsumerCount {
                principal: client.principal.clone(),
                protocol: client.protocol.clone(),
                name: name.to_owned(),
                count: 0,
                polling,
            });
            kind.count += count;
        }
        let mut kinds: Vec<ConsumerCount> = kinds.into_values().collect();
        kinds.sort_by_key(|it| Reverse(it.count));
        kinds.truncate(KINDS_MAX);
        kinds
    }
}
