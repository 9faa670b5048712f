//! Devices that use sessions as MQTT's clients do. A device keeps what the protocol asks of it: the
//! messages without an answer, and the packet ids of QoS 2 that it has received. It connects again
//! whenever it has lost its connection, and hears only what arrives on its latest one.

mod bound;
mod connection;
mod observing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use futures::channel::mpsc::{UnboundedSender, unbounded};
use millrace_node::{Farewell, LiveMessage};
use millrace_proto::v1::Message;
use millrace_types::{Address, Qos, SubjectFilter, SubjectSubscription};
use prost::Message as _;

use super::{Client, ClientState};
use crate::declared;
use crate::event::{DeviceEvent, Event};
use crate::plan::{DeviceCall, DeviceShape, Plan, SessionKind};
use crate::random::{Random, mix};

/// Time until a device connects again after a refusal, or after its node was drained.
const RETRY_MS: u64 = 300;
/// The same after its node has died. The longest time lets the shard notice that first.
const RETURNS_MS: [u64; 4] = [20, 1_500, 13_000, 13_000];

/// All devices.
pub(super) struct Devices {
    all: Vec<Device>,
    /// The connections that have not ended at their nodes.
    open: BTreeMap<u64, OpenConnection>,
    /// The node of each subscriber to a retained value.
    observers: BTreeMap<u64, usize>,
    /// The last number that was given. The lowest ones are those of resumed sessions.
    number: u64,
    random: Random,
}

struct Device {
    shape: DeviceShape,
    /// The latest connection, and whether its connect was answered.
    current: Option<(u64, bool)>,
    is_subscribed: bool,
    unanswered: Vec<Unanswered>,
    /// Packet ids of the QoS 2 messages that it has received, until they are released.
    received: BTreeSet<u16>,
}

struct OpenConnection {
    node: usize,
    device: usize,
    packets: UnboundedSender<DevicePacket>,
    /// True once its node has begun to stop gracefully.
    is_drained: bool,
}

/// A publish of a device.
#[derive(Clone, Copy)]
struct Unanswered {
    message: u64,
    qos: Qos,
    retained: Option<u64>,
    packet_id: u16,
    /// True if the message was acknowledged, and only its packet id is not free yet.
    is_released: bool,
}

/// What reaches the node's end of a connection.
enum DevicePacket {
    Publish(Unanswered),
    Release(u16),
    Leave(Farewell),
}

impl Devices {
    pub(super) fn new(plan: &Plan) -> Self {
        let device = |shape: &DeviceShape| Device {
            shape: *shape,
            current: None,
            is_subscribed: false,
            unanswered: Vec::new(),
            received: BTreeSet::new(),
        };
        Self {
            all: plan.fleet.devices.iter().map(device).collect(),
            open: BTreeMap::new(),
            observers: BTreeMap::new(),
            number: plan.fleet.devices.len() as u64,
            random: Random::new(mix(plan.schedule)),
        }
    }

    const fn number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// The device of a connection, unless it has abandoned that.
    fn listening(&mut self, connection: u64) -> Option<&mut Device> {
        let mut all = self.all.iter_mut();
        all.find(|it| it.current.is_some_and(|(current, _)| current == connection))
    }

    fn send(&self, connection: u64, packet: DevicePacket) {
        if let Some(open) = self.open.get(&connection) {
            // The node's end may have stopped reading.
            open.packets.unbounded_send(packet).ok();
        }
    }
}

impl ClientState {
    fn devices(&self) -> MutexGuard<'_, Devices> {
        self.devices.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tell_of_device(&self, event: DeviceEvent) {
        self.watch.tell(&Event::Device(event));
    }

    /// Ends the connections of a node that has stopped.
    pub(crate) fn lose_devices(&self, node: usize) {
        let mut devices = self.devices();
        let observers = devices.observers.extract_if(.., |_, at| *at == node);
        for (observer, _) in observers {
            self.tell_of_device(DeviceEvent::ObserverEnded { observer });
        }
        let lost = devices.open.iter().filter(|(_, it)| it.node == node);
        let lost = Vec::from_iter(lost.map(|(connection, _)| *connection));
        drop(devices);
        for connection in lost {
            let away_ms = *self.devices().random.pick(&RETURNS_MS);
            self.closed(connection, "its node has stopped".into(), away_ms);
        }
    }

    /// Asks the connections of a node to end as in a graceful stop. Returns whether it has any.
    pub(crate) fn drain_devices(&self, node: usize) -> bool {
        let mut devices = self.devices();
        let there = devices.open.values_mut().filter(|it| it.node == node);
        let mut has_any = false;
        for open in there {
            (open.is_drained, has_any) = (true, true);
            let leave = DevicePacket::Leave(Farewell::Drain);
            // The node's end may have stopped reading.
            open.packets.unbounded_send(leave).ok();
        }
        has_any
    }

    /// Describes a device that is not connected, or waits for an answer.
    pub(crate) fn busy_device(&self) -> Option<String> {
        let devices = self.devices();
        devices.all.iter().enumerate().find_map(|(device, it)| {
            let (current, open) = (it.current, it.unanswered.len() + it.received.len());
            let is_idle = matches!(current, Some((_, true))) && it.is_subscribed && open == 0;
            (!is_idle).then(|| format!("device {device} has {current:?} and {open} open packets"))
        })
    }

    fn closed(&self, connection: u64, why: String, away_ms: u64) {
        let mut devices = self.devices();
        let Some(open) = devices.open.remove(&connection) else {
            return;
        };
        if open.is_drained && !self.watch.with(|it| it.facts.devices.fleet.is_gentle) {
            // A fault has kept it from its farewell, and the node has ended it as part of its stop.
            self.tell_of_device(DeviceEvent::Leaving {
                connection,
                farewell: Farewell::Drain,
            });
        }
        self.tell_of_device(DeviceEvent::Closed { connection, why });
        if let Some(device) = devices.listening(connection) {
            device.current = None;
            self.return_after(open.device, away_ms);
        }
    }

    fn return_after(&self, device: usize, away_ms: u64) {
        let now_ms = self.watch.with(|state| state.facts.now_ms);
        let connect = move |client: &Client| {
            let is_away = client.state.devices().all[device].current.is_none();
            if is_away {
                client.connect_device(device);
            }
        };
        let at = Duration::from_millis(now_ms + away_ms);
        self.again(at, None, Box::new(connect));
    }

    fn leave(&self, device: usize, farewell: Farewell, away_ms: u64) {
        let mut devices = self.devices();
        if let Some((connection, _)) = devices.all[device].current.take() {
            devices.send(connection, DevicePacket::Leave(farewell));
            self.return_after(device, away_ms);
        }
    }

    fn publish_by(&self, device: usize, qos: Qos, retained: Option<u64>) {
        let mut devices = self.devices();
        let message = devices.number();
        let it = &mut devices.all[device];
        let Some((connection, true)) = it.current else {
            return;
        };
        // The lowest id is used again at once, which shows an id that is remembered too long.
        let is_free = |id: &u16| it.unanswered.iter().all(|open| open.packet_id != *id);
        let publish = Unanswered {
            message,
            qos,
            retained,
            packet_id: (1..).find(is_free).unwrap_or(0),
            is_released: false,
        };
        it.unanswered
            .extend((qos > Qos::AtMostOnce).then_some(publish));
        self.send_publish(&devices, connection, publish);
    }

    fn send_publish(&self, devices: &Devices, connection: u64, publish: Unanswered) {
        if publish.is_released {
            return devices.send(connection, DevicePacket::Release(publish.packet_id));
        }
        self.tell_of_device(DeviceEvent::Sent {
            connection,
            message: publish.message,
            qos: publish.qos,
            retained: publish.retained,
        });
        devices.send(connection, DevicePacket::Publish(publish));
    }
}

impl Client {
    pub(crate) fn call_device(&self, device: usize, call: DeviceCall) {
        let state = &self.state;
        match call {
            DeviceCall::Connect => self.connect_device(device),
            DeviceCall::Lose { away_ms } => state.leave(device, Farewell::WithWill, away_ms),
            DeviceCall::Disconnect { away_ms } => state.leave(device, Farewell::Normal, away_ms),
            DeviceCall::Publish(qos) => state.publish_by(device, qos, None),
            DeviceCall::Retain(subject, qos) => state.publish_by(device, qos, Some(subject)),
            DeviceCall::Observe(subject) => self.observe(subject, observing::GENERATIONS),
        }
    }

    fn connect_device(&self, device: usize) {
        let (node, (packets, arriving)) = (self.place.node, unbounded());
        let mut devices = self.state.devices();
        let connection = devices.number();
        let open = OpenConnection {
            node,
            device,
            packets,
            is_drained: false,
        };
        devices.open.insert(connection, open);
        let it = &mut devices.all[device];
        it.current = Some((connection, false));
        let (shape, mut session) = (it.shape, device as u64);
        if shape.session != SessionKind::Resumed {
            (session, it.is_subscribed) = (connection, false);
            it.unanswered.clear();
            it.received.clear();
        }
        drop(devices);
        self.state.tell_of_device(DeviceEvent::Connecting {
            connection,
            device,
            session,
            node,
        });
        let client = self.clone();
        self.run(async move {
            let why = connection::run(&client, connection, (device, shape), arriving).await;
            client.state.closed(connection, why, RETRY_MS);
        });
    }
}

fn exchange() -> Address {
    Address::Topic {
        namespace: declared::by_client(0).namespace().to_owned(),
        name: "amq.topic".to_owned(),
    }
}

fn subscription(pattern: &str, qos: Qos) -> SubjectSubscription {
    SubjectSubscription {
        filter: SubjectFilter::parse_pattern(pattern).expect("the pattern is valid"),
        qos,
        no_local: false,
        retain_as_published: false,
        id: None,
    }
}

/// The number of an encoded message; 0, which no message has, if it is damaged.
fn number_in(record: &[u8]) -> u64 {
    let payload = Message::decode(record).ok().map(|message| message.payload);
    let number = payload.and_then(|payload| str::from_utf8(&payload).ok()?.parse().ok());
    number.unwrap_or(0)
}

fn number_of(message: &LiveMessage) -> u64 {
    number_in(&message.record)
}
