//! Packets of MQTT in each version and from both sides, and the WebSocket that can carry them.

use bytes::BytesMut;
use millrace_mqtt::codec::{self, Malformed};
use millrace_mqtt::packet::{Packet, Version};
pub(crate) use millrace_mqtt::websocket::fuzz::check as websocket;

type Decode = fn(&mut BytesMut, Version, usize) -> Result<Option<Packet>, Malformed>;

/// Properties of a message: format, expiry, response topic, correlation data, a user property.
const MESSAGE: &[u8] = b"\x01\x01\x02\0\0\0\x09\x08\0\x01r\x09\0\x01\xff\x26\0\x01k\0\x01v";

pub(crate) fn packets(bytes: &[u8]) {
    // Most mutations break the length of a packet, so the bytes also count with a right one.
    let mended = bytes
        .get(2..bytes.len().min(129))
        .map(|body| packet(bytes[0], body));
    for stream in [bytes, &mended.unwrap_or_default()] {
        for version in [Version::V31, Version::V311, Version::V5] {
            read(stream, version, codec::decode);
            read(stream, version, codec::decode_from_server);
        }
    }
}

fn read(stream: &[u8], version: Version, decode: Decode) {
    let mut buffer = BytesMut::from(stream);
    while let Ok(Some(packet)) = decode(&mut buffer, version, 4096) {
        let mut again = BytesMut::new();
        codec::encode(&packet, version, &mut again);
        assert_eq!(decode(&mut again, version, 4096), Ok(Some(packet)));
        assert!(again.is_empty());
    }
}

pub(crate) fn packet_seeds() -> Vec<Vec<u8>> {
    let connect = b"\0\x04MQTT\x05\xee\0\x0a\x0c\x11\0\0\0\x3c\x21\0\x14\x15\0\x01m\0\x01c";
    let will = [&counted(MESSAGE)[..], b"\0\x01w\0\x02hi\0\x01u\0\x01p"].concat();
    let publish = [b"\0\x03a/b\0\x01", &counted(MESSAGE)[..], b"payload"].concat();
    let mut seeds = vec![
        packet(0x10, &[connect, &will[..]].concat()),
        packet(
            0x10,
            b"\0\x04MQTT\x04\xc6\0\0\0\x01c\0\x01w\0\0\0\x01u\0\x01p",
        ),
        packet(0x10, b"\0\x06MQIsdp\x03\x02\0\0\0\x01c"),
        packet(0x20, b"\x01\0\x09\x24\x01\x22\0\x10\x12\0\x01c"),
        packet(0x3b, &publish),
        packet(0x30, b"\0\0\x06\x23\0\x01\x0b\x80\x01"),
        packet(0x50, b"\0\x01\x87\x04\x1f\0\x01x"),
        packet(0x62, b"\0\x01"),
        packet(0x82, b"\0\x01\x02\x0b\x05\0\x03a/#\x2d\0\x0a$share/g/+\x01"),
        packet(0x90, b"\0\x01\0\x01\x80"),
        packet(0xa2, b"\0\x01\0\0\x01a"),
        packet(0xe0, b"\x04\x05\x11\0\0\0\x01"),
        packet(0xf0, b"\x19\x07\x15\0\x01m\x16\0\0"),
    ];
    seeds.push([&seeds[0], &seeds[4], &b"\xc0\0\xe0\0"[..]].concat());
    seeds
}

pub(crate) fn websocket_seeds() -> Vec<Vec<u8>> {
    let request = "GET / HTTP/1.1\r\nHost: a:80\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Protocol: mqtt\r\nOrigin: http://a\r\n\r\n";
    let frames = b"\x02\x83mask123\x89\x82maskhi\0\xfe\0\x05mask12345\
                   \x80\xff\0\0\0\0\0\0\0\x01mask1\x88\x80mask";
    vec![request.into(), frames.into()]
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    [&[first], &counted(body)[..]].concat()
}

/// Fewer than 128 bytes, behind their number.
fn counted(bytes: &[u8]) -> Vec<u8> {
    [&[u8::try_from(bytes.len()).unwrap_or(0)], bytes].concat()
}
