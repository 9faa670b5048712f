//! Tests the handshake and the frames, over pipes that take a few bytes at a time.

use std::future::poll_fn;

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{AsyncWriteExt as _, DuplexStream, duplex};

use super::frames::{End, Unframer, binary_header};
use super::handshake::{Rejection, reply, upgrade};
use super::*;

/// The key is the example of RFC 6455 §1.3.
const REQUEST: &str = "GET /any?path HTTP/1.1\r\nHost: broker:1883\r\nupgrade: WebSocket\r\n\
    Connection: keep-alive, Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqttv3.1, mqtt\r\n";

/// A frame of a client.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [1, 0x80, 3, 0xff];
    let (mut header, length) = binary_header(payload.len());
    (header[0], header[1]) = (first, header[1] | 0x80);
    let masked = payload.iter().zip(mask.iter().cycle()).map(|(a, b)| a ^ b);
    [&header[..length], &mask, &masked.collect::<Vec<_>>()].concat()
}

struct Server(Framing, DuplexStream);

fn pipe(bytes: usize) -> (DuplexStream, Server) {
    let (client, server) = duplex(bytes);
    (client, Server(Framing::default(), server))
}

impl Server {
    async fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = [0; 64];
        let mut buffer = ReadBuf::new(&mut bytes);
        poll_fn(|context| self.0.poll_read(&mut self.1, context, &mut buffer)).await?;
        Ok(buffer.filled().to_vec())
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (one, other) = bytes.split_at(bytes.len() / 2);
        let slices = [one, &[], other].map(IoSlice::new);
        poll_fn(|context| self.0.poll_write(&mut self.1, context, &slices)).await
    }

    async fn write_all(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            bytes = &bytes[self.write(bytes).await.unwrap()..];
        }
    }

    async fn shutdown(&mut self) {
        let closing = poll_fn(|context| self.0.poll_shutdown(&mut self.1, context));
        closing.await.unwrap();
    }
}

async fn all_of(client: &mut DuplexStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    client.read_to_end(&mut bytes).await.unwrap();
    bytes
}

#[test]
fn the_reply_proves_the_key_and_prefers_the_subprotocol_of_the_standard() {
    let accepted = reply(format!("{REQUEST}\r\n").as_bytes(), &[]).unwrap();
    assert!(accepted.contains("Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"));
    assert!(accepted.ends_with("Protocol: mqtt\r\n\r\n"));
    let old = format!("{REQUEST}\r\n").replace(", mqtt", "");
    assert!(reply(old.as_bytes(), &[]).unwrap().contains("mqttv3.1\r\n"));
}

#[test]
fn a_request_that_is_no_handshake_for_mqtt_is_refused() {
    for (right, wrong, rejection) in [
        ("HTTP/1.1", "HTTP/1.0", Rejection::Malformed),
        ("Host:", "Host :", Rejection::Malformed),
        ("ZQ==", "", Rejection::Malformed),
        ("\r\n\r\n", "\r\n\r\n\x10", Rejection::Malformed),
        ("upgrade: WebSocket", "a: b", Rejection::NoUpgrade),
        (", Upgrade", "", Rejection::NoUpgrade),
        (": 13", ": 8", Rejection::NoUpgrade),
        ("mqttv3.1, mqtt", "stomp", Rejection::Subprotocol),
    ] {
        let request = format!("{REQUEST}\r\n").replace(right, wrong);
        assert_eq!(reply(request.as_bytes(), &[]), Err(rejection), "{wrong}");
    }
}

#[test]
fn a_page_needs_an_allowed_origin_and_a_library_does_not() {
    const BROWSER: &str = "User-Agent: Mozilla/5.0\r\n";
    for (origin, agent, listed, is_allowed) in [
        ("https://app.example", BROWSER, "https://App.example", true),
        (
            "https://app.example",
            BROWSER,
            "https://app.example:443",
            true,
        ),
        ("null", BROWSER, "*", true),
        ("http://app.example", BROWSER, "https://app.example", false),
        (
            "https://app.example:8443",
            BROWSER,
            "https://app.example",
            false,
        ),
        (
            "https://app.example.evil",
            BROWSER,
            "https://app.example",
            false,
        ),
        ("null", BROWSER, "https://app.example", false),
        // A page whose DNS name was pointed at the broker.
        ("http://broker:1883", BROWSER, "https://app.example", false),
        ("http://broker:1883", "", "https://app.example", true),
        ("http://broker:3000", "", "https://app.example", false),
    ] {
        let request = format!("{REQUEST}Origin: {origin}\r\n{agent}\r\n");
        let rejection = reply(request.as_bytes(), &[listed.to_owned()]).err();
        let expected = (!is_allowed).then_some(Rejection::Origin);
        assert_eq!(rejection, expected, "{origin} {agent} {listed}");
    }
}

#[tokio::test]
async fn a_request_is_read_in_pieces_and_up_to_its_limit() {
    let cookie = format!("Cookie: {}\r\n", "x".repeat(16 << 10));
    for (field, status) in [("", "101"), ("Origin: null\r\n", "403"), (&cookie, "431")] {
        let (client, mut server) = duplex(3);
        let (mut reader, mut writer) = tokio::io::split(client);
        let (request, mut answer) = (format!("{REQUEST}{field}\r\n"), String::new());
        let (_, read, upgraded) = tokio::join!(
            writer.write_all(&request.as_bytes()[1..]),
            reader.read_to_string(&mut answer),
            async move { upgrade(&mut server, &[]).await },
        );
        read.unwrap();
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")),
            "{answer}"
        );
        assert_eq!(upgraded.is_ok(), status == "101");
    }
}

#[test]
fn lengths_take_the_three_forms_of_the_standard() {
    for (length, expected) in [
        (125, &b"\x82\x7d"[..]),
        (126, b"\x82\x7e\0\x7e"),
        (65_535, b"\x82\x7e\xff\xff"),
        (65_536, b"\x82\x7f\0\0\0\0\0\x01\0\0"),
    ] {
        let (header, bytes) = binary_header(length);
        assert_eq!(&header[..bytes], expected);
    }
}

#[tokio::test]
async fn the_end_comes_after_the_bytes_before_it_and_is_told_with_its_status() {
    for (last, status) in [
        (frame(0x88, b"\x03\xe9bye"), 1000_u16),
        (frame(0x81, b"text"), 1003),
        (b"\x82\x01a".to_vec(), 1002),
        (frame(0xc2, b"compressed"), 1002),
        (frame(0x80, b"no start"), 1002),
        (frame(0x09, b"fragment"), 1002),
        (frame(0x89, &[0; 126]), 1002),
        (frame(0x83, b"reserved"), 1002),
        (b"\x82\xff\x80\0\0\0\0\0\0\0mask".to_vec(), 1002),
    ] {
        let (mut client, mut server) = pipe(256);
        let sent = [frame(0x82, b"first"), last, frame(0x82, b"late")].concat();
        client.write_all(&sent).await.unwrap();

        assert_eq!(server.read().await.unwrap(), b"first");
        assert_eq!(server.read().await.ok(), (status == 1000).then(Vec::new));
        assert!(server.write(b"late").await.is_err());
        server.shutdown().await;
        let expected = [[0x88, 2], status.to_be_bytes()].concat();
        assert_eq!(all_of(&mut client).await, expected);
    }
}

#[tokio::test]
async fn a_ping_is_answered_while_the_server_only_reads() {
    let (mut client, mut server) = pipe(64);
    client.write_all(&frame(0x89, b"hi")).await.unwrap();
    let mut pong = [0; 4];
    tokio::select! {
        read = server.read() => panic!("a ping is no payload: {read:?}"),
        read = client.read_exact(&mut pong) => assert_eq!(read.unwrap(), 4),
    }
    assert_eq!(&pong, b"\x8a\x02hi");
    assert_eq!(server.0.take_overhead(), 8);
}

#[tokio::test]
async fn a_pong_waits_for_the_end_of_a_frame_that_the_socket_takes_in_pieces() {
    let payload: Vec<u8> = (0..200).collect();
    for pipe_bytes in [1, 3, 5, 64] {
        let (client, mut server) = pipe(pipe_bytes);
        let (mut reader, mut writer) = tokio::io::split(client);
        let sent = [frame(0x89, b"1"), frame(0x89, b"2"), frame(0x82, b"!")].concat();
        let serve = async {
            let written = server.write(&payload).await.unwrap();
            assert_eq!(server.read().await.unwrap(), b"!");
            server.write_all(&payload[written..]).await;
            server.write_all(b"next").await;
            server.shutdown().await;
        };
        let mut got = Vec::new();
        let (wrote, read, ()) =
            tokio::join!(writer.write_all(&sent), reader.read_to_end(&mut got), serve);

        wrote.and(read).unwrap();
        let after = b"\x8a\x012\x82\x04next\x88\x02\x03\xe8";
        assert_eq!(got, [b"\x82\x7e\0\xc8", &payload[..], after].concat());
    }
}

proptest! {
    #[test]
    fn the_payload_is_the_same_wherever_frames_and_reads_end(
        parts in vec((vec(any::<u8>(), 0..200), any::<(bool, bool)>()), 1..6),
        read_bytes in 1..300_usize,
    ) {
        let (mut stream, mut expected, mut opcode) = (Vec::new(), Vec::<u8>::new(), 2);
        for (payload, (is_final, has_ping)) in &parts {
            stream.extend(frame(opcode | (u8::from(*is_final) << 7), payload));
            stream.extend(frame(if *has_ping { 0x89 } else { 0x8a }, b"control"));
            expected.extend(payload);
            opcode = if *is_final { 2 } else { 0 };
        }
        stream.extend(frame(0x88, b""));

        let (mut unframer, mut found) = (Unframer::default(), Vec::new());
        for read in stream.chunks_mut(read_bytes) {
            let kept = unframer.unframe(read);
            found.extend_from_slice(&read[..kept]);
        }

        prop_assert_eq!(found, expected);
        prop_assert_eq!(unframer.end, Some(End::Closed));
        let has_ping = parts.iter().any(|(_, (_, has_ping))| *has_ping);
        prop_assert_eq!(unframer.ping, has_ping.then(|| b"control".to_vec()));
    }
}
