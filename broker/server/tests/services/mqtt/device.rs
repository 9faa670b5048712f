//! A client that sends exactly the packets that a test names.

use std::net::SocketAddr;

use bytes::BytesMut;
use millrace_mqtt::codec;
use millrace_mqtt::packet::{
    Ack, ConnAck, Connect, Disconnect, MessageProperties, Packet, Publish, ReasonCode, Subscribe,
    SubscribeFilter, Unsubscribe, Version, Will,
};
use millrace_types::Qos;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::within;

pub(super) struct Device {
    socket: TcpStream,
    input: BytesMut,
    version: Version,
    pub(super) connack: ConnAck,
}

pub(super) fn clean(client_id: &str) -> Connect {
    Connect {
        version: Version::V5,
        client_id: client_id.to_owned(),
        clean_start: true,
        ..Connect::default()
    }
}

pub(super) fn lasting(client_id: &str) -> Connect {
    Connect {
        clean_start: false,
        session_expiry_s: Some(3_600),
        ..clean(client_id)
    }
}

pub(super) fn older(connect: Connect) -> Connect {
    Connect {
        version: Version::V311,
        ..connect
    }
}

/// The payload of the will is the client id.
pub(super) fn with_will(mut connect: Connect, topic: &str) -> Connect {
    connect.will = Some(Will {
        topic: topic.to_owned(),
        qos: Qos::AtLeastOnce,
        retain: false,
        delay_s: None,
        properties: MessageProperties::default(),
        payload: connect.client_id.clone().into(),
    });
    connect
}

pub(super) fn message_at(topic: &str, payload: &str, qos: Qos) -> Publish {
    Publish {
        qos,
        packet_id: u16::from(qos != Qos::AtMostOnce),
        ..Publish::new(topic, payload.to_owned())
    }
}

pub(super) fn ack(packet_id: u16) -> Ack {
    Ack::new(packet_id, ReasonCode::Success)
}

impl Device {
    /// Sends CONNECT, and reads CONNACK whatever it says.
    pub(super) async fn open(address: SocketAddr, connect: Connect) -> Self {
        let mut device = Self {
            socket: TcpStream::connect(address).await.unwrap(),
            input: BytesMut::new(),
            version: connect.version,
            connack: ConnAck::default(),
        };
        device.socket.set_nodelay(true).unwrap();
        device.send([Packet::Connect(Box::new(connect))]).await;
        match device.next().await {
            Some(Packet::ConnAck(connack)) => device.connack = *connack,
            other => panic!("no CONNACK: {other:?}"),
        }
        device
    }

    pub(super) async fn connect(address: SocketAddr, connect: Connect) -> Self {
        let device = Self::open(address, connect).await;
        assert_eq!(
            device.connack.reason,
            ReasonCode::Success,
            "{:?}",
            device.connack
        );
        device
    }

    /// Sends the packets in one write.
    pub(super) async fn send(&mut self, packets: impl IntoIterator<Item = Packet>) {
        let mut bytes = BytesMut::new();
        for packet in packets {
            codec::encode(&packet, self.version, &mut bytes);
        }
        within(self.socket.write_all(&bytes)).await.unwrap();
    }

    /// `None` if the broker has closed the connection.
    pub(super) async fn next(&mut self) -> Option<Packet> {
        loop {
            let decoded = codec::decode_from_server(&mut self.input, self.version, usize::MAX);
            if let Some(packet) = decoded.unwrap() {
                return Some(packet);
            }
            let read = within(self.socket.read_buf(&mut self.input)).await;
            read.ok().filter(|bytes| *bytes > 0)?;
        }
    }

    pub(super) async fn expect(&mut self, packet: Packet) {
        assert_eq!(self.next().await, Some(packet));
    }

    /// Asserts that the broker has sent nothing so far.
    pub(super) async fn ping(&mut self) {
        self.send([Packet::PingReq]).await;
        self.expect(Packet::PingResp).await;
    }

    pub(super) async fn subscribe(&mut self, filter: &str, qos: Qos) {
        let reasons = self
            .subscribe_to(vec![SubscribeFilter::new(filter, qos)], None)
            .await;
        assert_eq!(reasons, [ReasonCode::granted(qos)]);
    }

    pub(super) async fn subscribe_to(
        &mut self,
        filters: Vec<SubscribeFilter>,
        subscription_id: Option<u32>,
    ) -> Vec<ReasonCode> {
        let subscribe = Subscribe {
            packet_id: 9,
            subscription_id,
            filters,
            ..Subscribe::default()
        };
        self.send([Packet::Subscribe(subscribe)]).await;
        match self.next().await {
            Some(Packet::SubAck(reply)) => reply.reasons,
            other => panic!("no SUBACK: {other:?}"),
        }
    }

    pub(super) async fn unsubscribe(&mut self, filters: &[&str]) -> Vec<ReasonCode> {
        let unsubscribe = Unsubscribe {
            packet_id: 9,
            filters: filters.iter().map(|it| (*it).to_owned()).collect(),
            ..Unsubscribe::default()
        };
        self.send([Packet::Unsubscribe(unsubscribe)]).await;
        match self.next().await {
            Some(Packet::UnsubAck(reply)) => reply.reasons,
            other => panic!("no UNSUBACK: {other:?}"),
        }
    }

    /// Takes a publish through all of its steps, and returns the reason of the first reply.
    pub(super) async fn publish(&mut self, publish: Publish) -> ReasonCode {
        let qos = publish.qos;
        self.send([Packet::Publish(publish)]).await;
        if qos == Qos::AtMostOnce {
            return ReasonCode::Success;
        }
        match self.next().await {
            Some(Packet::PubAck(reply)) if qos == Qos::AtLeastOnce => reply.reason,
            Some(Packet::PubRec(reply)) if qos == Qos::ExactlyOnce => {
                self.send([Packet::PubRel(ack(reply.packet_id))]).await;
                self.expect(Packet::PubComp(ack(reply.packet_id))).await;
                reply.reason
            }
            other => panic!("no acknowledgement: {other:?}"),
        }
    }

    /// The next message, which is left unacknowledged.
    pub(super) async fn message(&mut self) -> Publish {
        match self.next().await {
            Some(Packet::Publish(publish)) => publish,
            other => panic!("no PUBLISH: {other:?}"),
        }
    }

    /// The next message, after all of its acknowledgements.
    pub(super) async fn receive(&mut self) -> Publish {
        let publish = self.message().await;
        let id = publish.packet_id;
        match publish.qos {
            Qos::AtMostOnce => {}
            Qos::AtLeastOnce => self.send([Packet::PubAck(ack(id))]).await,
            Qos::ExactlyOnce => {
                self.send([Packet::PubRec(ack(id))]).await;
                self.expect(Packet::PubRel(ack(id))).await;
                self.send([Packet::PubComp(ack(id))]).await;
            }
        }
        publish
    }

    /// Sends DISCONNECT, and waits until the broker closes the connection.
    pub(super) async fn leave(mut self, reason: ReasonCode) {
        let disconnect = Disconnect {
            reason,
            ..Disconnect::default()
        };
        self.send([Packet::Disconnect(disconnect)]).await;
        while self.next().await.is_some() {}
    }

    /// The reason of the broker's DISCONNECT, which has to be its next and last packet.
    pub(super) async fn disconnected(mut self) -> ReasonCode {
        match (self.next().await, self.next().await) {
            (Some(Packet::Disconnect(disconnect)), None) => disconnect.reason,
            other => panic!("no DISCONNECT: {other:?}"),
        }
    }
}
