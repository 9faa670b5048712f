//! Tests the codec with packets that are written by hand from the standard.

mod generated;

use millrace_types::Qos;

use super::*;
use crate::packet::ReasonCode::{MalformedPacket, ProtocolError};
use crate::packet::Version::{V5, V31, V311};
use crate::packet::{
    Ack, ConnAck, Connect, Diagnostics, Disconnect, MessageProperties, PayloadFormat, Publish,
    RetainHandling, SubAck, Subscribe, SubscribeFilter, Will,
};

/// A packet from its first byte and its body, which is shorter than 128 bytes.
fn framed(first: u8, body: &[u8]) -> Vec<u8> {
    [&[first, u8::try_from(body.len()).unwrap()], body].concat()
}

fn read(version: Version, bytes: &[u8]) -> Result<Option<Packet>, Malformed> {
    decode(&mut bytes.into(), version, PACKET_BYTES_MAX)
}

fn written(version: Version, packet: &Packet) -> Vec<u8> {
    let mut out = BytesMut::new();
    encode(packet, version, &mut out);
    out.into()
}

#[test]
fn a_connect_of_version_5_has_its_fields_in_the_order_of_the_standard() {
    let body = b"\0\x04MQTT\x05\xee\0\x0a\x08\x11\0\0\0\x3c\x21\0\x14\0\x01c\
                 \x07\x18\0\0\0\x05\x01\x01\0\x01w\0\x02hi\0\x01u\0\x01\xff";
    let expected = Packet::Connect(Box::new(Connect {
        version: V5,
        client_id: "c".to_owned(),
        clean_start: true,
        keep_alive_s: 10,
        will: Some(Will {
            topic: "w".to_owned(),
            qos: Qos::AtLeastOnce,
            retain: true,
            delay_s: Some(5),
            properties: MessageProperties {
                payload_format: Some(PayloadFormat::Utf8),
                ..MessageProperties::default()
            },
            payload: "hi".into(),
        }),
        user: Some("u".to_owned()),
        password: Some(vec![0xff].into()),
        session_expiry_s: Some(60),
        receive_max: Some(20),
        ..Connect::default()
    }));

    assert_eq!(written(V311, &expected), framed(0x10, body));
    assert!(!format!("{expected:?}").contains("password"));
    assert_eq!(read(V311, &framed(0x10, body)), Ok(Some(expected)));
}

#[test]
fn subscribe_has_its_options_in_the_bits_of_the_standard() {
    let expected = Subscribe {
        packet_id: 258,
        subscription_id: Some(128),
        user_properties: vec![("k".to_owned(), String::new())],
        filters: vec![
            SubscribeFilter {
                no_local: true,
                retain_handling: RetainHandling::Never,
                ..SubscribeFilter::new("a/#", Qos::AtLeastOnce)
            },
            SubscribeFilter {
                retain_as_published: true,
                ..SubscribeFilter::new("+", Qos::ExactlyOnce)
            },
        ],
    };
    let body = b"\x01\x02\x09\x0b\x80\x01\x26\0\x01k\0\0\0\x03a/#\x25\0\x01+\x0a";
    let expected = Packet::Subscribe(expected);
    assert_eq!(read(V5, &framed(0x82, body)), Ok(Some(expected)));
}

#[test]
fn replies_have_only_the_codes_and_fields_of_their_version() {
    let connack = |reason| {
        Packet::ConnAck(Box::new(ConnAck {
            session_present: true,
            reason,
            qos_max: Some(Qos::ExactlyOnce),
            topic_alias_max: Some(16),
            ..ConnAck::default()
        }))
    };
    let codes = SubAck {
        packet_id: 1,
        reasons: vec![ReasonCode::GrantedQos2, ReasonCode::NotAuthorized],
        ..SubAck::default()
    };
    let ack = |reason| Packet::PubAck(Ack::new(1, reason));
    let taken_over = Packet::Disconnect(Disconnect {
        reason: ReasonCode::SessionTakenOver,
        diagnostics: Diagnostics::text("a\0b"),
        ..Disconnect::default()
    });
    for (version, packet, expected) in [
        (
            V5,
            connack(ReasonCode::Success),
            &b"\x20\x06\x01\0\x03\x22\0\x10"[..],
        ),
        (V311, connack(ReasonCode::Success), b"\x20\x02\x01\0"),
        (V31, connack(ReasonCode::Success), b"\x20\x02\0\0"),
        (V311, connack(ReasonCode::NotAuthorized), b"\x20\x02\0\x05"),
        (V311, connack(ReasonCode::QuotaExceeded), b"\x20\x02\0\x03"),
        (
            V5,
            Packet::SubAck(codes.clone()),
            b"\x90\x05\0\x01\0\x02\x87",
        ),
        (
            V311,
            Packet::SubAck(codes.clone()),
            b"\x90\x04\0\x01\x02\x80",
        ),
        (V311, Packet::UnsubAck(codes), b"\xb0\x02\0\x01"),
        (V5, ack(ReasonCode::Success), b"\x40\x02\0\x01"),
        (
            V5,
            ack(ReasonCode::NoMatchingSubscribers),
            b"\x40\x03\0\x01\x10",
        ),
        (V5, ack(ReasonCode::ServerBusy), b"\x40\x03\0\x01\x80"),
        (
            V311,
            ack(ReasonCode::NoMatchingSubscribers),
            b"\x40\x02\0\x01",
        ),
        (
            V5,
            Packet::PubRel(Ack::new(1, ReasonCode::Success)),
            b"\x62\x02\0\x01",
        ),
        (V5, taken_over, b"\xe0\x07\x8e\x05\x1f\0\x02ab"),
        (V5, Packet::PingResp, b"\xd0\0"),
    ] {
        assert_eq!(written(version, &packet), expected, "{packet:?}");
    }
}

/// Version, first byte, body, and a part of the error's text.
type Case = (Version, u8, &'static [u8], &'static str);

#[rustfmt::skip]
const MALFORMED: &[Case] = &[
    (V5, 0x00, b"", "type is reserved"),
    (V311, 0xf0, b"", "type is reserved"),
    (V5, 0x11, b"\0\x04MQTT\x05\x02\0\0\0\0\0", "reserved flags"),
    (V311, 0x60, b"\0\x01", "reserved flags"),
    (V311, 0x6a, b"\0\x01", "reserved flags"),
    (V311, 0x80, b"\0\x01\0\x01a\0", "reserved flags"),
    (V311, 0xa0, b"\0\x01\0\x01a", "reserved flags"),
    (V5, 0xe1, b"", "reserved flags"),
    (V5, 0xc0, b"\0", "after its last field"),
    (V311, 0xe0, b"\0", "after its last field"),
    (V311, 0x40, b"\0\x01\0", "after its last field"),
    (V5, 0x10, b"\0\x04MQTT\x04\x02\0\0\0\0x", "after its last field"),
    (V5, 0x10, b"\0\x04HTTP\x04\x02\0\0\0\0", "not MQTT"),
    (V5, 0x10, b"\0\x04MQTT\x04\x03\0\0\0\0", "reserved flag"),
    (V5, 0x10, b"\0\x04MQTT\x04\x0a\0\0\0\0", "no will"),
    (V5, 0x10, b"\0\x04MQTT\x05\x22\0\0\0\0\0", "no will"),
    (V5, 0x10, b"\0\x04MQTT\x04\x1e\0\0\0\0\0\x01w\0\0", "QoS of the will"),
    (V5, 0x10, b"\0\x04MQTT\x04\x42\0\0\0\0\0\x01p", "no user name"),
    (V5, 0x10, b"\0\x04MQTT\x04\x82\0\0\0\0", "ends within"),
    (V5, 0x10, b"\0\x04MQTT\x05\x02\0\0\x03\x23\0\x01\0\0", "no such property"),
    (V5, 0x36, b"\0\x01a\0\x01\0", "QoS of PUBLISH"),
    (V311, 0x30, b"\0\x02a", "ends within"),
    (V311, 0x30, b"\0\x01\xff", "not UTF-8"),
    (V311, 0x30, b"\0\x03\xed\xa0\x80", "not UTF-8"),
    (V311, 0x30, b"\0\x02\xc0\x80", "not UTF-8"),
    (V311, 0x30, b"\0\x02a\0", "U+0000"),
    (V5, 0x30, b"\0\x01a", "ends within"),
    (V5, 0x30, b"\0\x01a\x80\0", "more bytes than it needs"),
    (V5, 0x30, b"\0\x01a\x05\x01\x01", "ends within"),
    (V5, 0x30, b"\0\x01a\x02\x02\0\0\0\x01", "ends within"),
    (V5, 0x30, b"\0\x01a\x02\x7f\0", "no such property"),
    (V5, 0x30, b"\0\x01a\x05\x18\0\0\0\x01", "no such property"),
    (V5, 0x30, b"\0\x01a\x06\x26\0\0\0\x01\0", "U+0000"),
    (V311, 0x82, b"\0\x01\0\x01a\x03", "reserved options"),
    (V311, 0x82, b"\0\x01\0\x01a\x04", "reserved options"),
    (V5, 0x82, b"\0\x01\0\0\x01a\x40", "reserved options"),
    (V5, 0x82, b"\0\x01\0\0\x01a", "ends within"),
];

#[rustfmt::skip]
const PROTOCOL_ERRORS: &[Case] = &[
    (V5, 0x20, b"\0\0\0", "other side"),
    (V311, 0xd0, b"", "other side"),
    (V5, 0x10, b"\0\x04MQTT\x05\x02\0\0\x03\x21\0\0\0\0", "not be 0"),
    (V5, 0x10, b"\0\x04MQTT\x05\x02\0\0\x05\x27\0\0\0\0\0\0", "not be 0"),
    (V5, 0x10, b"\0\x04MQTT\x05\x02\0\0\x02\x17\x02\0\0", "0 or 1"),
    (V5, 0x10, b"\0\x04MQTT\x05\x02\0\0\x04\x19\0\x19\0\0\0", "twice"),
    (V5, 0x10, b"\0\x04MQTT\x05\x02\0\0\x03\x16\0\0\0\0", "lacks its method"),
    (V311, 0x38, b"\0\x01a", "DUP"),
    (V311, 0x32, b"\0\x01a\0\0", "identifier is 0"),
    (V311, 0x30, b"\0\0", "neither topic nor alias"),
    (V5, 0x30, b"\0\0\0", "neither topic nor alias"),
    (V5, 0x30, b"\0\x01a\x02\x01\x02", "0 or 1"),
    (V5, 0x30, b"\0\x01a\x04\x08\0\x01#", "response topic"),
    (V5, 0x30, b"\0\x01a\x02\x0b\x01", "subscription identifier"),
    (V5, 0x40, b"\0\x01\x92", "reason code"),
    (V5, 0x62, b"\0\x01\x10", "reason code"),
    (V5, 0xe0, b"\x03", "reason code"),
    (V311, 0x82, b"\0\x01", "no topic filter"),
    (V5, 0xa2, b"\0\x01\0", "no topic filter"),
    (V5, 0x82, b"\0\0\0\0\x01a\0", "identifier is 0"),
    (V5, 0x82, b"\0\x01\x02\x0b\0\0\x01a\0", "not be 0"),
    (V5, 0x82, b"\0\x01\x04\x0b\x01\x0b\x02\0\x01a\0", "twice"),
    (V5, 0x82, b"\0\x01\0\0\x01a\x03", "QoS of a subscription"),
    (V5, 0x82, b"\0\x01\0\0\x01a\x30", "Retain Handling"),
    (V5, 0x82, b"\0\x01\0\0\x0a$share/g/a\x04", "No Local"),
    (V5, 0xf0, b"\x18\0", "lacks its method"),
];

#[test]
fn each_broken_rule_has_its_reason_code() {
    let topics: &[Case] = &[
        (V311, 0x30, b"\0\x02a+", "wildcards"),
        (V5, 0x10, b"\0\x04MQTT\x04\x06\0\0\0\0\0\x01#\0\0", "will"),
    ];
    let versions: &[Case] = &[
        (V5, 0x10, b"\0\x04MQTT\x06\x02\0\0\0\0", "version"),
        (V5, 0x10, b"\0\x04MQTT\x03\x02\0\0\0\0", "version"),
        (V5, 0x10, b"\0\x06MQIsdp\x04\x02\0\0\0\0", "version"),
    ];
    let aliases: &[Case] = &[(V5, 0x30, b"\0\x01a\x03\x23\0\0", "alias")];
    for (reason, cases) in [
        (MalformedPacket, MALFORMED),
        (ProtocolError, PROTOCOL_ERRORS),
        (ReasonCode::TopicNameInvalid, topics),
        (ReasonCode::UnsupportedProtocolVersion, versions),
        (ReasonCode::TopicAliasInvalid, aliases),
    ] {
        for (version, first, body, text) in cases {
            let found = read(*version, &framed(*first, body));
            let is_right = |it: &Malformed| it.reason == reason && it.text.contains(text);
            assert!(found.as_ref().is_err_and(is_right), "{body:x?}: {found:?}");
        }
    }
}

#[test]
fn what_a_version_allows_is_not_refused() {
    #[rustfmt::skip]
    let cases: &[Case] = &[
        (V31, 0x6a, b"\0\x01", "a repeated PUBREL"),
        (V31, 0x8a, b"\0\x01\0\x01a\0", "a repeated SUBSCRIBE"),
        (V5, 0x10, b"\0\x06MQIsdp\x03\xcb\0\0\0\x01c", "flags without their fields"),
        (V5, 0x10, b"\0\x04MQTT\x05\x42\0\0\0\0\0\0\x01p", "a password without a user"),
        (V5, 0x30, b"\0\0\x03\x23\0\x01", "only an alias"),
        (V5, 0x30, b"\0\x03\xef\xbb\xbf\0", "a byte order mark"),
        (V5, 0x40, b"\0\x01\0\0", "the long form of success"),
        (V5, 0xe0, b"\x04", "a reason without properties"),
        (V5, 0xf0, b"", "the short form of AUTH"),
    ];
    for (version, first, body, what) in cases {
        let found = read(*version, &framed(*first, body));
        assert!(matches!(found, Ok(Some(_))), "{what}: {found:?}");
    }
}

#[test]
fn a_bad_connect_says_in_which_version_to_refuse_it() {
    for (body, expected) in [
        (&b"\0\x04MQTT\x05\x01"[..], Some(V5)),
        (b"\0\x04MQTT\x07", Some(V311)),
        (b"\0\x06MQIsdp\x03", Some(V31)),
        (b"\0\x04AMQP\x05", None),
    ] {
        let error = read(V5, &framed(0x10, body)).unwrap_err();
        assert_eq!(error.connect_version, expected);
    }
}

#[test]
fn the_length_is_judged_before_the_body_arrives() {
    let mut start = BytesMut::from(&b"\x30\x80\x01"[..]);
    let capacity = start.capacity();
    assert_eq!(announced_len(&start), Some(131));
    assert_eq!(decode(&mut start, V5, 131), Ok(None));
    assert_eq!(start.capacity(), capacity);
    let error = decode(&mut start, V5, 130).unwrap_err();
    assert_eq!(error.reason, ReasonCode::PacketTooLarge);

    assert_eq!(read(V5, b"\x30\xff\xff\xff\x7f"), Ok(None));
    assert!(read(V311, b"\x30\xff\xff\xff\x80").is_err());
    assert!(read(V5, b"\xc0\x80\0").is_err());
    assert_eq!(read(V311, b"\xc0\x80\0"), Ok(Some(Packet::PingReq)));
}

#[test]
fn lists_in_a_packet_are_bounded() {
    for (extra, reason) in [(0, None), (1, Some(ReasonCode::QuotaExceeded))] {
        let mut publish = Publish::new("a", "");
        publish.properties.user_properties = vec![Default::default(); USER_PROPERTIES_MAX + extra];
        let subscribe = Subscribe {
            packet_id: 1,
            filters: vec![SubscribeFilter::new("a", Qos::AtMostOnce); FILTERS_MAX + extra],
            ..Subscribe::default()
        };
        for packet in [Packet::Publish(publish), Packet::Subscribe(subscribe)] {
            let error = read(V5, &written(V5, &packet)).err();
            assert_eq!(error.map(|it| it.reason), reason);
        }
    }
}

#[test]
fn a_payload_is_not_copied() {
    let mut buffer = BytesMut::from(&b"\x30\x05\0\x01ahi"[..]);
    let place = buffer[5..].as_ptr();
    let Ok(Some(Packet::Publish(publish))) = decode(&mut buffer, V311, 7) else {
        panic!("no PUBLISH");
    };
    assert_eq!(publish.payload.as_ptr(), place);
}

#[test]
fn diagnostics_give_way_to_the_receivers_limit() {
    let packet = Packet::PubAck(Ack {
        diagnostics: Diagnostics::text("no"),
        ..Ack::new(1, ReasonCode::NotAuthorized)
    });
    for (bytes_max, expected) in [(11, 11), (10, 5), (4, 0)] {
        let mut out = BytesMut::from("x");
        assert_eq!(
            encode_within(&packet, V5, bytes_max, &mut out),
            expected > 0
        );
        assert_eq!(out.len(), 1 + expected);
    }
}

#[test]
fn values_of_other_protocols_never_make_a_packet_malformed() {
    let kept = ("a".to_owned(), "b".to_owned());
    let properties = MessageProperties {
        content_type: Some("\0".to_owned()),
        response_topic: Some("a/+".to_owned()),
        correlation_data: Some(vec![0; 1 << 16].into()),
        user_properties: vec![("long".to_owned(), "x".repeat(1 << 16)), kept.clone()],
        ..MessageProperties::default()
    };
    let mut expected = Publish::new("t", "p");
    expected.properties.user_properties.push(kept);

    let (body, mut out) = (
        PublishBody::new("t", &properties, "p".into()),
        BytesMut::new(),
    );
    body.unwrap()
        .encode(&PublishHeader::of(&expected), V5, &mut out);

    assert_eq!(read(V5, &out), Ok(Some(Packet::Publish(expected))));
    for topic in ["", "a#", "\0"] {
        assert_eq!(PublishBody::new(topic, &properties, "".into()), None);
    }
}
