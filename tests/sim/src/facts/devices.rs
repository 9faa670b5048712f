//! Certain facts about the connections and messages of devices, and their consequences for
//! their wills.

use std::collections::BTreeMap;

use millrace_node::Farewell;
use millrace_types::Qos;

use crate::event::{BoundLog, DeviceEvent};
use crate::plan::{Fleet, SessionKind};

/// Time by which a return has to be earlier or later than a will's delay to decide about the will.
const MARGIN_MS: u64 = 700;

/// Everything that devices have asked and were told.
#[derive(Default)]
pub(crate) struct DeviceFacts {
    pub fleet: Fleet,
    pub connections: BTreeMap<u64, ConnectionFacts>,
    pub sessions: BTreeMap<u64, SessionFacts>,
    /// Published messages and wills.
    pub messages: BTreeMap<u64, SentMessage>,
    /// Subject and value of each subscriber to a retained value that still runs.
    pub observers: BTreeMap<u64, (u64, Option<u64>)>,
    pub held: BTreeMap<BoundLog, Vec<u64>>,
    pub is_widened: bool,
}

/// One attempt to connect.
#[derive(Debug)]
pub(crate) struct ConnectionFacts {
    pub device: usize,
    pub session: u64,
    /// Number of events before the attempt.
    pub began: u64,
    /// Number of events before it succeeded.
    pub connected: Option<u64>,
    /// Number of events and time at which a connect that began later succeeded.
    pub replaced: Option<(u64, u64)>,
    pub closed_ms: Option<u64>,
    pub received: Vec<u64>,
    farewell: Farewell,
    /// True if another connect of the device may have ended it before its farewell.
    is_contested: bool,
}

#[derive(Debug, Default)]
pub(crate) struct SessionFacts {
    pub device: usize,
    /// Number of events before its first connect succeeded.
    pub began: Option<u64>,
    /// Number of events before its subscriptions were granted.
    pub subscribed: Option<u64>,
    pub received: Vec<u64>,
}

#[derive(Debug)]
pub(crate) struct SentMessage {
    /// The session that published it; `None` for a will.
    pub session: Option<u64>,
    pub qos: Qos,
    pub retained: Option<u64>,
    /// Number of events before it was first sent.
    pub sent: u64,
    pub is_repeated: bool,
    pub is_acknowledged: bool,
    /// True if the node routes it to bound logs. Other messages get there through code that is not
    /// simulated.
    pub is_routed: bool,
}

/// Whether a will has to be published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WillFate {
    Due,
    Possible,
    Cancelled,
}

impl DeviceFacts {
    /// Adds an event, which follows `events` others.
    pub(crate) fn note(&mut self, event: &DeviceEvent, events: u64, now_ms: u64) {
        match *event {
            DeviceEvent::Connecting {
                connection,
                device,
                session,
                ..
            } => self.connecting(connection, (device, session), events),
            DeviceEvent::Connected { connection, .. } => self.connected(connection, events, now_ms),
            DeviceEvent::Subscribed { connection } => {
                self.session(connection).subscribed.get_or_insert(events);
            }
            DeviceEvent::Leaving {
                connection,
                farewell,
            } => self.connection(connection).farewell = farewell,
            DeviceEvent::Closed { connection, .. } => {
                self.connection(connection).closed_ms = Some(now_ms);
            }
            DeviceEvent::Sent {
                connection,
                message,
                qos,
                retained,
            } => {
                let by = &self.connections[&connection];
                let lasts = self.fleet.devices[by.device].session != SessionKind::Clean;
                let known = self.messages.entry(message);
                let known = known.and_modify(|known| known.is_repeated = true);
                known.or_insert(SentMessage {
                    session: Some(by.session),
                    qos,
                    retained,
                    sent: events,
                    is_repeated: false,
                    is_acknowledged: false,
                    is_routed: lasts && qos == Qos::ExactlyOnce,
                });
            }
            DeviceEvent::Acknowledged { message } => {
                let known = self.messages.entry(message);
                known.and_modify(|known| known.is_acknowledged = true);
            }
            DeviceEvent::Received {
                connection,
                message,
            } => {
                self.connection(connection).received.push(message);
                self.session(connection).received.push(message);
            }
            DeviceEvent::Observed {
                observer,
                subject,
                value,
            } => drop(self.observers.insert(observer, (subject, value))),
            DeviceEvent::ObserverEnded { observer } => drop(self.observers.remove(&observer)),
            DeviceEvent::Held { log, ref messages } => {
                self.held.insert(log, messages.clone());
            }
            DeviceEvent::Widened => self.is_widened = true,
            DeviceEvent::Offered { .. } | DeviceEvent::Settled => {}
        }
    }

    /// What has to become of the will of a connection.
    pub(crate) fn will_fate(&self, connection: u64) -> WillFate {
        let it = &self.connections[&connection];
        let Some(closed_ms) = it.closed_ms else {
            return WillFate::Cancelled;
        };
        // After a fault, the shard may have ended the connection before its farewell arrived.
        let is_certain = self.fleet.is_gentle && !it.is_contested;
        let delay_ms = self.fleet.devices[it.device].will_delay_ms;
        let away_ms = it.replaced.map(|(_, at)| at.saturating_sub(closed_ms));
        match (it.farewell, away_ms) {
            _ if it.connected.is_none() => WillFate::Possible,
            (Farewell::WithWill, _) if delay_ms == 0 => WillFate::Due,
            _ if !is_certain => WillFate::Possible,
            (Farewell::Normal | Farewell::Drain, _) => WillFate::Cancelled,
            (_, Some(away_ms)) if away_ms + MARGIN_MS < delay_ms => WillFate::Cancelled,
            (_, Some(away_ms)) if away_ms > delay_ms + 2 * MARGIN_MS => WillFate::Due,
            _ => WillFate::Possible,
        }
    }

    /// The messages that have to arrive: acknowledged ones, and wills that are due.
    pub(crate) fn promised(&self) -> impl Iterator<Item = (u64, &SentMessage)> {
        let messages = self.messages.iter().map(|(number, it)| (*number, it));
        messages.filter(|(number, it)| match it.session {
            Some(_) => it.is_acknowledged && it.qos > Qos::AtMostOnce,
            None => self.will_fate(*number) == WillFate::Due,
        })
    }

    fn connecting(&mut self, connection: u64, (device, session): (usize, u64), events: u64) {
        let mut is_contested = false;
        let others = self.connections.values_mut();
        for other in others.filter(|it| it.device == device && it.closed_ms.is_none()) {
            other.is_contested = true;
            is_contested |= other.connected.is_none();
        }
        let facts = ConnectionFacts {
            device,
            session,
            began: events,
            connected: None,
            replaced: None,
            closed_ms: None,
            received: Vec::new(),
            farewell: Farewell::WithWill,
            is_contested,
        };
        self.connections.insert(connection, facts);
        self.sessions.entry(session).or_default().device = device;
        let will = SentMessage {
            session: None,
            qos: Qos::ExactlyOnce,
            retained: None,
            sent: events,
            is_repeated: false,
            is_acknowledged: false,
            is_routed: true,
        };
        self.messages.insert(connection, will);
    }

    fn connected(&mut self, connection: u64, events: u64, now_ms: u64) {
        self.session(connection).began.get_or_insert(events);
        let new = self.connection(connection);
        new.connected = Some(events);
        let (device, began) = (new.device, new.began);
        for old in self.connections.values_mut() {
            if old.device == device && old.connected.is_some_and(|at| at < began) {
                old.replaced.get_or_insert((events, now_ms));
            }
        }
    }

    fn connection(&mut self, connection: u64) -> &mut ConnectionFacts {
        let known = self.connections.get_mut(&connection);
        known.expect("the first event of a connection is its attempt")
    }

    fn session(&mut self, connection: u64) -> &mut SessionFacts {
        let session = self.connection(connection).session;
        self.sessions.entry(session).or_default()
    }
}
