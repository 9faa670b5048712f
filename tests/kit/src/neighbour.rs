//! The clients of a neighbour in the namespace `default`. They write fixed bytes and never read,
//! which no client library would do.

use std::net::SocketAddr;

use anyhow::Result;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// The neighbour's namespace.
pub const NAMESPACE: &str = "default";
const BODY_BYTES: usize = 60_000;

/// What one connection sends: its opening, and then one piece several times.
#[derive(Debug)]
pub struct ClientScript {
    opening: Vec<u8>,
    piece: Vec<u8>,
    times: usize,
}

impl ClientScript {
    /// Keeps the connection open until this is dropped. The broker may close it before.
    pub async fn play(self, address: SocketAddr) -> Result<()> {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(&self.opening).await?;
        for _ in 0..self.times {
            if socket.write_all(&self.piece).await.is_err() {
                break;
            }
        }
        std::future::pending().await
    }
}

/// Unread deliveries, an open transaction, and publishes without confirms and without an end.
#[must_use]
pub fn of_amqp() -> [ClientScript; 3] {
    let opening = [
        b"AMQP\0\0\x09\x01".to_vec(),
        method([10, 11], b"\0\0\0\0\x05PLAIN\0\0\0\x04\0a\0a\0"),
        method([10, 31], &[0; 8]),
        method([10, 40], b"\x01/\0\0"),
        method([20, 10], &[0]),
        method([50, 10], b"\0\0\x01q\x02\0\0\0\0"),
    ];
    let header = [
        &[0, 60, 0, 0][..],
        &(BODY_BYTES as u64).to_be_bytes(),
        &[0, 0],
    ];
    let publish = [
        method([60, 40], b"\0\0\0\x01q\0"),
        frame([2, 0, 1], &header.concat()),
        frame([3, 0, 1], &vec![0; BODY_BYTES]),
    ];
    let (consume, select) = (
        method([60, 20], b"\0\0\x01q\0\0\0\0\0\0"),
        method([90, 10], &[]),
    );
    [(consume, 0), (select, 4), (Vec::new(), usize::MAX)].map(|(first, times)| ClientScript {
        opening: [opening.concat(), first].concat(),
        piece: publish.concat(),
        times,
    })
}

/// Deep subscriptions, and a half-sent publish. Both clients have a large will. Without a token
/// they are in the namespace of the listener.
#[must_use]
pub fn of_mqtt(number: u64, token: Option<&str>) -> [ClientScript; 2] {
    let (flags, login) = match token {
        Some(token) => (0b1100_0110, [text("device"), text(token)].concat()),
        None => (0b110, Vec::new()),
    };
    let mut filters = vec![0, 1];
    for filter in 0..100 {
        filters.extend(text(&format!("{number}-{filter}{}", "/x".repeat(120))));
        filters.push(1);
    }
    let mut half = packet(0x30, &[text("half"), vec![0; 1_000_000]].concat());
    half.truncate(900_000);
    [("deep", packet(0x82, &filters)), ("half", half)].map(|(name, piece)| {
        let (id, will) = (
            text(&format!("{name}{number}")),
            text(&"x".repeat(BODY_BYTES)),
        );
        let connect = [text("MQTT"), vec![4, flags, 0, 0], id, text("gone"), will];
        ClientScript {
            opening: packet(0x10, &[connect.concat(), login.clone()].concat()),
            piece,
            times: 1,
        }
    })
}

/// An AMQP method, on channel 1 unless it is one of the connection.
fn method([class, id]: [u8; 2], fields: &[u8]) -> Vec<u8> {
    frame(
        [1, 0, u8::from(class != 10)],
        &[&[0, class, 0, id], fields].concat(),
    )
}

fn frame(head: [u8; 3], payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u64).to_be_bytes();
    [&head[..], &length[4..], payload, &[0xce]].concat()
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u64).to_be_bytes()[6..], text.as_bytes()].concat()
}

fn packet(kind: u8, body: &[u8]) -> Vec<u8> {
    let (mut head, mut left) = (vec![kind], body.len());
    while left > 0 {
        head.push(left.to_le_bytes()[0] & 0x7f | u8::from(left > 0x7f) << 7);
        left >>= 7;
    }
    [&head, body].concat()
}
