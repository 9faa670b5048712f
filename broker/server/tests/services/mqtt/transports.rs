//! One port serves MQTT and WebSocket, each with and without TLS.

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::node;
use crate::client_certificates::open;
use crate::encryption::{authority, certify};
use crate::support::within;

/// A CONNECT of version 3.1.1 without a client id, and a PINGREQ.
const SENT: &[u8] = b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0\xc0\0";
/// CONNACK and PINGRESP.
const EXPECTED: &[u8] = b"\x20\x02\0\0\xd0\0";
const UPGRADE: &str = "GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt\r\n";

async fn speak(mut socket: impl AsyncRead + AsyncWrite + Unpin) {
    socket.write_all(SENT).await.unwrap();
    let mut replies = [0; EXPECTED.len()];
    socket.read_exact(&mut replies).await.unwrap();
    assert_eq!(replies, EXPECTED);
}

/// Returns the head of the reply.
async fn upgrade(socket: &mut (impl AsyncRead + AsyncWrite + Unpin), field: &str) -> String {
    let request = format!("{UPGRADE}{field}\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut reply = String::new();
    while !reply.ends_with("\r\n\r\n") {
        reply.push(socket.read_u8().await.unwrap().into());
    }
    reply
}

async fn speak_in_frames(mut socket: impl AsyncRead + AsyncWrite + Unpin) {
    assert!(upgrade(&mut socket, "").await.starts_with("HTTP/1.1 101 "));
    // Frames end in the middle of both packets.
    for part in SENT.chunks(5) {
        let header = [0x82, 0x80 | u8::try_from(part.len()).unwrap(), 0, 0, 0, 0];
        socket.write_all(&[&header, part].concat()).await.unwrap();
    }
    let mut replies = Vec::new();
    while replies.len() < EXPECTED.len() {
        assert_eq!(socket.read_u8().await.unwrap(), 0x82);
        for _ in 0..socket.read_u8().await.unwrap() {
            replies.push(socket.read_u8().await.unwrap());
        }
    }
    assert_eq!(replies, EXPECTED);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_all_four_transports_and_refuses_a_foreign_page() {
    let (node, address) = node().await;
    let trusted = authority();
    certify(&node, &trusted, &[&trusted]).await;
    let plain = async || TcpStream::connect(address).await.unwrap();

    within(speak(plain().await)).await;
    within(speak_in_frames(plain().await)).await;
    within(speak(open(address, &trusted, (None, b"mqtt")).await)).await;
    let browser = open(address, &trusted, (None, b"http/1.1")).await;
    within(speak_in_frames(browser)).await;

    let origin = "Origin: https://other.example\r\n";
    let refused = within(upgrade(&mut plain().await, origin)).await;
    assert!(refused.starts_with("HTTP/1.1 403 "), "{refused}");
}
