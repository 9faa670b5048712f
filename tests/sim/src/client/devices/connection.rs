//! One connection of a device: it calls the session as the MQTT front does, and hands the answers
//! to the device. Any refusal ends it.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::channel::mpsc::UnboundedReceiver;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use millrace_node::{
    ClientEvent, ClientSession, ClientWill, ConnectClient, Farewell, LiveMessage, SessionStart,
    StoredDelivery, Want,
};
use millrace_proto::v1::Message;
use millrace_types::{Qos, Refusal};

use super::{DevicePacket, Unanswered, exchange, number_of, subscription};
use crate::client::Client;
use crate::event::DeviceEvent;
use crate::plan::{DeviceShape, SessionKind};

/// Expiry of the sessions that last: longer than any run.
const EXPIRY: Duration = Duration::from_hours(24);
/// Times that a device takes to answer a message.
const ANSWERS_MS: [u64; 4] = [0, 0, 2, 150];

struct DeviceConnection<'a> {
    client: &'a Client,
    number: u64,
    device: usize,
    shape: DeviceShape,
    session: ClientSession,
    /// The packets that are on their way, in order.
    replies: FuturesOrdered<BoxFuture<'static, Result<DeviceReply, Refusal>>>,
}

/// A packet that answers another one, by its name in MQTT.
enum DeviceReply {
    /// `PUBACK` or `PUBREC` for the device.
    Accepted(Unanswered),
    /// `PUBCOMP` for the device.
    Completed(u16),
    /// `PUBREL` for the device.
    Released(u16),
    /// `PUBREC` of the device.
    Received(u16),
    /// `PUBACK` or `PUBCOMP` of the device.
    Acknowledged(u16),
}

enum Happening {
    Packet(Option<DevicePacket>),
    Reply(Result<DeviceReply, Refusal>),
    Event(ClientEvent),
}

/// Connects, and serves until the connection ends. Returns why it has.
pub(super) async fn run(
    client: &Client,
    number: u64,
    (device, shape): (usize, DeviceShape),
    mut packets: UnboundedReceiver<DevicePacket>,
) -> String {
    let will = ClientWill {
        message: message(client, (device, number), "will", Qos::ExactlyOnce, None),
        delay: Duration::from_millis(shape.will_delay_ms),
    };
    let (start, expiry) = match shape.session {
        SessionKind::Clean => (SessionStart::Clean, Duration::ZERO),
        SessionKind::Discarded => (SessionStart::Clean, EXPIRY),
        SessionKind::Resumed => (SessionStart::Resume, EXPIRY),
    };
    let connect = ConnectClient {
        exchange: exchange(),
        client_id: client_id(device),
        start,
        expiry,
        will: Some(will),
        receive_max: shape.receive_max,
        limits: Default::default(),
    };
    let session = match client.broker.connect_client("sim", connect).await {
        Ok(session) => session,
        Err(refusal) => return refusal.to_string(),
    };
    let mut connection = DeviceConnection {
        client,
        number,
        device,
        shape,
        session,
        replies: FuturesOrdered::new(),
    };
    match connection.serve(&mut packets).await {
        Ok(farewell) => {
            client.state.tell_of_device(DeviceEvent::Leaving {
                connection: number,
                farewell,
            });
            connection.session.disconnect(farewell, None).await;
            format!("{farewell:?}")
        }
        Err(why) => why,
    }
}

impl DeviceConnection<'_> {
    async fn serve(
        &mut self,
        packets: &mut UnboundedReceiver<DevicePacket>,
    ) -> Result<Farewell, String> {
        self.begin().await.map_err(|it| it.to_string())?;
        loop {
            let done = match self.next(packets).await {
                Happening::Packet(None) => return Ok(Farewell::WithWill),
                Happening::Packet(Some(DevicePacket::Leave(farewell))) => return Ok(farewell),
                Happening::Packet(Some(DevicePacket::Publish(it))) => self.publish(it).await,
                Happening::Packet(Some(DevicePacket::Release(id))) => {
                    self.release(id);
                    Ok(())
                }
                Happening::Reply(reply) => reply.map(|reply| self.reply(reply)),
                Happening::Event(event) => {
                    self.hear(event)?;
                    Ok(())
                }
            };
            done.map_err(|refusal| refusal.to_string())?;
        }
    }

    /// Sends again what has no answer, and subscribes unless the session has done that.
    async fn begin(&mut self) -> Result<(), Refusal> {
        let (state, connection) = (&self.client.state, self.number);
        state.tell_of_device(DeviceEvent::Connected {
            connection,
            is_resumed: self.session.is_resumed(),
        });
        let is_subscribed = {
            let mut devices = state.devices();
            let Some(device) = devices.listening(connection) else {
                return Ok(());
            };
            device.current = Some((connection, true));
            let (unanswered, is_subscribed) = (device.unanswered.clone(), device.is_subscribed);
            for publish in unanswered {
                state.send_publish(&devices, connection, publish);
            }
            is_subscribed
        };
        if is_subscribed {
            return Ok(());
        }
        let wanted = ["up.*", "will.*"].map(|pattern| subscription(pattern, self.shape.qos));
        for granted in self.session.subscribe(wanted.into()).await {
            granted?;
        }
        if let Some(device) = state.devices().listening(connection) {
            device.is_subscribed = true;
            state.tell_of_device(DeviceEvent::Subscribed { connection });
        }
        Ok(())
    }

    async fn next(&mut self, packets: &mut UnboundedReceiver<DevicePacket>) -> Happening {
        let (replies, session) = (&mut self.replies, &mut self.session);
        let mut event = pin!(session.next_event(Want::Messages));
        poll_fn(|cx| {
            if let Poll::Ready(packet) = packets.poll_next_unpin(cx) {
                return Poll::Ready(Happening::Packet(packet));
            }
            if let Poll::Ready(Some(reply)) = replies.poll_next_unpin(cx) {
                return Poll::Ready(Happening::Reply(reply));
            }
            event.as_mut().poll(cx).map(Happening::Event)
        })
        .await
    }

    async fn publish(&mut self, publish: Unanswered) -> Result<(), Refusal> {
        let (broker, own) = (&self.client.broker, (self.device, publish.message));
        let message = message(self.client, own, "up", publish.qos, publish.retained);
        let accepted = move |_| DeviceReply::Accepted(publish);
        if publish.qos == Qos::ExactlyOnce && self.session.is_lasting() {
            let confirm = self.session.publish_once(publish.packet_id, message).await;
            self.replies.push_back(confirm.map_ok(accepted).boxed());
            return Ok(());
        }
        let (exchange, message) = (exchange(), Arc::new(message));
        if message.retain {
            let kept = broker.keep_last_value(&exchange, Arc::clone(&message));
            kept.await.await?;
        }
        let mut confirm = broker.publish_live(&exchange, message).await;
        if publish.qos == Qos::AtMostOnce {
            return Ok(());
        }
        // No later publish may pass one that is refused at once.
        match (&mut confirm).now_or_never() {
            Some(decided) => self.after(0, decided.map(accepted)?),
            None => self.replies.push_back(confirm.map_ok(accepted).boxed()),
        }
        Ok(())
    }

    fn release(&mut self, packet_id: u16) {
        let completed = DeviceReply::Completed(packet_id);
        if !self.session.is_lasting() {
            return self.after(0, completed);
        }
        let confirm = self.session.release(packet_id);
        self.replies
            .push_back(confirm.map_ok(|_| completed).boxed());
    }

    fn reply(&mut self, reply: DeviceReply) {
        let state = &self.client.state;
        let mut devices = state.devices();
        match (reply, devices.listening(self.number)) {
            (DeviceReply::Acknowledged(id), _) => drop(self.session.acknowledge(id)),
            (DeviceReply::Received(id), _) => {
                let released = move |_| DeviceReply::Released(id);
                let confirm = self.session.mark_received(id);
                self.replies.push_back(confirm.map_ok(released).boxed());
            }
            (_, None) => {}
            (DeviceReply::Accepted(publish), Some(device)) => {
                let message = publish.message;
                state.tell_of_device(DeviceEvent::Acknowledged { message });
                device.unanswered.retain_mut(|it| {
                    it.is_released |= it.message == message;
                    it.qos == Qos::ExactlyOnce || !it.is_released
                });
                if publish.qos == Qos::ExactlyOnce {
                    devices.send(self.number, DevicePacket::Release(publish.packet_id));
                }
            }
            (DeviceReply::Completed(id), Some(device)) => {
                device.unanswered.retain(|it| it.packet_id != id);
            }
            (DeviceReply::Released(id), Some(device)) => {
                device.received.remove(&id);
                let millis = *devices.random.pick(&ANSWERS_MS);
                self.after(millis, DeviceReply::Acknowledged(id));
            }
        }
    }

    fn hear(&mut self, event: ClientEvent) -> Result<(), String> {
        let (state, connection) = (&self.client.state, self.number);
        match event {
            ClientEvent::Live(delivery) => {
                if state.devices().listening(connection).is_some() {
                    let message = number_of(&delivery.message);
                    state.tell_of_device(DeviceEvent::Received {
                        connection,
                        message,
                    });
                }
            }
            ClientEvent::Stored(stored) => self.receive(&stored),
            ClientEvent::Released { packet_id } => self.reply(DeviceReply::Released(packet_id)),
            ClientEvent::Ended(end) => return Err(format!("{end:?}")),
        }
        Ok(())
    }

    fn receive(&mut self, stored: &StoredDelivery) {
        let (state, connection) = (&self.client.state, self.number);
        let (id, message) = (stored.packet_id, number_of(&stored.delivery.message));
        state.tell_of_device(DeviceEvent::Offered {
            connection,
            message,
        });
        let mut devices = state.devices();
        let Some(device) = devices.listening(connection) else {
            return;
        };
        let (is_new, answer) = match stored.delivery.qos {
            Qos::ExactlyOnce => (device.received.insert(id), DeviceReply::Received(id)),
            Qos::AtLeastOnce | Qos::AtMostOnce => (true, DeviceReply::Acknowledged(id)),
        };
        if is_new {
            state.tell_of_device(DeviceEvent::Received {
                connection,
                message,
            });
        }
        let millis = *devices.random.pick(&ANSWERS_MS);
        self.after(millis, answer);
    }

    fn after(&mut self, millis: u64, reply: DeviceReply) {
        let later = self.client.sleep(millis).map(|()| Ok(reply));
        self.replies.push_back(later.boxed());
    }
}

fn client_id(device: usize) -> String {
    format!("device-{device}")
}

/// A message whose payload is its number.
fn message(
    client: &Client,
    (device, number): (usize, u64),
    first_word: &str,
    qos: Qos,
    retained: Option<u64>,
) -> LiveMessage {
    let subject = match retained {
        Some(subject) => format!("state.{subject}"),
        None => format!("{first_word}.{device}"),
    };
    let message = Message {
        subject,
        payload: number.to_string().into(),
        ..Message::default()
    };
    let (sender, now) = (Some(client_id(device)), client.broker.live_time());
    LiveMessage::new(&message, qos, retained.is_some(), sender, now)
}
