//! A client that writes frames by hand, so that it can do what no library does.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::within;

/// The numbers of a method's class, and of the method in it.
pub(super) type Id = (u16, u16);

pub(super) const CLOSE: Id = (10, 50);
pub(super) const DELIVER: Id = (60, 60);
pub(super) const NO_TABLE: &[u8] = &[0; 4];

pub(crate) struct Wire(pub(super) TcpStream);

pub(super) fn short(text: &str) -> Vec<u8> {
    [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat()
}

pub(super) fn long(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

pub(super) fn frame(kind: u8, channel: u8, payload: &[u8]) -> Vec<u8> {
    [&[kind, 0, channel][..], &long(payload), &[0xce]].concat()
}

/// A method, on channel 1 unless it is one of the connection.
pub(super) fn method(id: Id, fields: &[&[u8]]) -> Vec<u8> {
    let payload = [
        &id.0.to_be_bytes()[..],
        &id.1.to_be_bytes(),
        &fields.concat(),
    ];
    frame(1, u8::from(id.0 != 10), &payload.concat())
}

pub(super) fn header(body_bytes: u64) -> Vec<u8> {
    let payload = [&[0, 60, 0, 0][..], &body_bytes.to_be_bytes(), &[0, 0]];
    frame(2, 1, &payload.concat())
}

/// `basic.publish` to the default exchange, without its content.
pub(super) fn publish_method(queue: &str) -> Vec<u8> {
    method((60, 40), &[&[0, 0, 0], &short(queue), &[0]])
}

pub(crate) fn publish(queue: &str, body: &[u8]) -> Vec<u8> {
    publish_to("", queue, body)
}

pub(crate) fn publish_to(exchange: &str, key: &str, body: &[u8]) -> Vec<u8> {
    let method = method((60, 40), &[&[0, 0], &short(exchange), &short(key), &[0]]);
    [method, header(body.len() as u64), frame(3, 1, body)].concat()
}

pub(super) fn ack(tag: u64) -> Vec<u8> {
    method((60, 80), &[&tag.to_be_bytes(), &[0]])
}

impl Wire {
    /// Sends the protocol header and a login.
    pub(crate) async fn login(address: SocketAddr, mechanism: &str, response: &[u8]) -> Self {
        let mut wire = Self(TcpStream::connect(address).await.unwrap());
        wire.send(b"AMQP\0\0\x09\x01").await;
        wire.expect((10, 10)).await;
        let capabilities = b"\x12connection.blockedt\x01\x1cauthentication_failure_closet\x01";
        let properties = long(&[&b"\x0ccapabilitiesF"[..], &long(capabilities)].concat());
        let (mechanism, response) = (short(mechanism), long(response));
        let start_ok = method((10, 11), &[&properties, &mechanism, &response, &[0]]);
        wire.send(&start_ok).await;
        wire
    }

    /// Follows a login: opens the virtual host `test` and channel 1.
    pub(crate) async fn open(self, heartbeat_seconds: u8) -> Self {
        self.open_host("test", heartbeat_seconds).await
    }

    pub(super) async fn open_host(mut self, host: &str, heartbeat_seconds: u8) -> Self {
        self.expect((10, 30)).await;
        let tune_ok = method((10, 31), &[&[0; 7], &[heartbeat_seconds]]);
        self.send(&tune_ok).await;
        self.call((10, 40), &[&short(host), &[0, 0]]).await;
        self.call((20, 10), &[&[0]]).await;
        self
    }

    pub(super) async fn consume(&mut self, queue: &str) {
        let fields: [&[u8]; 4] = [&[0, 0], &short(queue), &[0, 0], NO_TABLE];
        self.call((60, 20), &fields).await;
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        within(self.0.write_all(bytes)).await.unwrap();
    }

    /// Sends a method and waits for its `-ok`.
    pub(crate) async fn call(&mut self, id: Id, fields: &[&[u8]]) {
        self.send(&method(id, fields)).await;
        self.expect((id.0, id.1 + 1)).await;
    }

    /// Type and payload of the next frame; `None` at the end of the connection.
    pub(super) async fn frame(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut head = [0; 3];
        within(self.0.read_exact(&mut head)).await.ok()?;
        let mut payload = vec![0; self.0.read_u32().await.unwrap() as usize + 1];
        within(self.0.read_exact(&mut payload)).await.unwrap();
        assert_eq!(payload.pop(), Some(0xce));
        Some((head[0], payload))
    }

    /// The fields of the next method, which has to be this one.
    pub(crate) async fn expect(&mut self, id: Id) -> Vec<u8> {
        loop {
            if let (1, payload) = self.frame().await.expect("the connection has ended") {
                let (own, text) = (&payload[..4], String::from_utf8_lossy(&payload));
                assert_eq!(
                    own,
                    [id.0.to_be_bytes(), id.1.to_be_bytes()].concat(),
                    "{text}"
                );
                return payload[4..].to_vec();
            }
        }
    }

    /// The code of the next method, which has to be this close.
    pub(super) async fn code(&mut self, close: Id) -> u16 {
        let fields = self.expect(close).await;
        u16::from_be_bytes([fields[0], fields[1]])
    }
}
