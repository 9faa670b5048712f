//! What MQTT 5 demands of the sessions in a server, without limits. The numbers are its sections.

use millrace_engine::client_sessions::DRAIN_GRACE_MS;

use super::*;

#[derive(Default)]
pub(super) struct Rules {
    pub(super) now: u64,
    pub(super) sessions: BTreeMap<String, Session>,
    /// The wills and the messages with QoS 2 that the server has published.
    pub(super) published: Vec<u32>,
}

#[derive(Default)]
pub(super) struct Session {
    pub(super) user: String,
    pub(super) expiry_ms: u64,
    /// True if it stores subscriptions; otherwise its node has them.
    pub(super) is_lasting: bool,
    pub(super) host: Option<ClientHost>,
    /// The time from which delay and expiry count.
    left: u64,
    will: Option<NewWill>,
    pub(super) subscriptions: BTreeMap<SubjectFilter, SubjectSubscription>,
    pub(super) pending: Vec<Pending>,
    pub(super) packet_ids: BTreeSet<u16>,
}

#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) bytes: u32,
    pub(super) qos: Qos,
    pub(super) retain: bool,
    pub(super) subscription_ids: BTreeSet<u32>,
    expires: Option<Wall>,
    /// The id with which the client got it.
    pub(super) packet_id: Option<u16>,
    pub(super) is_repeat: bool,
    pub(super) is_received: bool,
}

/// What the server knows of the messages that a lost connection has sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Sent {
    Known,
    Unknown,
}

impl Rules {
    /// 3.1.2.4, 3.1.4: true if the session is present; `None` if it is another user's.
    pub(super) fn connect(&mut self, host: ClientHost, connect: &ClientConnect) -> Option<bool> {
        let (id, now) = (&connect.client_id, self.now);
        if self
            .sessions
            .get(id)
            .is_some_and(|it| it.user != connect.user)
        {
            return None;
        }
        self.close(id, Farewell::WithWill, Sent::Unknown);
        if let Some(session) = self.sessions.get_mut(id) {
            if now < session.left {
                session.will = None;
            }
            if connect.start == SessionStart::Clean || session.expiry_ms == 0 {
                self.end(id);
            }
        }
        let is_present = self.sessions.contains_key(id);
        let session = self.sessions.entry(id.clone()).or_default();
        session.user.clone_from(&connect.user);
        session.is_lasting = is_present || connect.expiry_ms > 0;
        // 3.1.3.2.2: a will that still waits is not sent.
        (session.will, session.expiry_ms) = (connect.will, connect.expiry_ms);
        session.host = Some(host);
        // 3.3.2.3.3: an expired message is deleted unless its delivery has begun.
        let wall = Wall::from_millis(EPOCH + now);
        (session.pending).retain(|it| it.is_repeat || it.expires.is_none_or(|end| end >= wall));
        Some(is_present)
    }

    /// 3.1.2.5, 4.4: ends the connection of a client, if it has one.
    pub(super) fn close(&mut self, id: &str, farewell: Farewell, sent: Sent) {
        let Some(session) = self.sessions.get_mut(id).filter(|it| it.host.is_some()) else {
            return;
        };
        session.host = None;
        session.will.take_if(|_| farewell == Farewell::Normal);
        let is_held = farewell == Farewell::Drain && session.will.is_some();
        session.left = self.now + u64::from(is_held) * DRAIN_GRACE_MS;
        for pending in &mut session.pending {
            pending.is_repeat |= pending.packet_id.is_some() || sent == Sent::Unknown;
        }
        self.pass(0);
    }

    /// 3.1.2.5: the end of a session publishes its will.
    pub(super) fn end(&mut self, id: &str) {
        let will = self.sessions.remove(id).and_then(|session| session.will);
        self.published.extend(will.map(|will| will.bytes));
    }

    /// 3.1.2.11.2, 3.1.3.2.2
    pub(super) fn pass(&mut self, millis: u64) {
        self.now += millis;
        let mut ended = Vec::new();
        for (id, session) in self.sessions.iter_mut().filter(|(_, it)| it.host.is_none()) {
            let has_passed = |millis: u64| session.left + millis <= self.now;
            ended.extend(has_passed(session.expiry_ms).then(|| id.clone()));
            if let Some(will) = session.will.filter(|will| has_passed(will.delay_ms)) {
                self.published.push(will.bytes);
                session.will = None;
            }
        }
        ended.iter().for_each(|id| self.end(id));
    }

    /// 3.3.4, 3.8.3.1: true if a session stores the message.
    pub(super) fn deliver(&mut self, offer: &Offer) -> bool {
        let mut is_stored = false;
        for (id, session) in &mut self.sessions {
            let all = session.subscriptions.values();
            let matching: Vec<_> = all
                .filter(|it| it.filter.matches(&offer.subject))
                .filter(|it| !(it.no_local && offer.sender.as_ref() == Some(id)))
                .collect();
            let qos = matching.iter().map(|it| it.qos.min(offer.qos)).max();
            let Some(qos) = qos.filter(|qos| *qos > Qos::AtMostOnce) else {
                continue;
            };
            is_stored = true;
            session.pending.push(Pending {
                bytes: offer.bytes,
                qos,
                retain: offer.retain && matching.iter().any(|it| it.retain_as_published),
                subscription_ids: matching.iter().filter_map(|it| it.id).collect(),
                expires: offer.expires,
                packet_id: None,
                is_repeat: false,
                is_received: false,
            });
        }
        is_stored
    }
}
