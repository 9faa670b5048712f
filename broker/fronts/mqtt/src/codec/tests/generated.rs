//! Properties of the codec, over generated packets.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option::of as maybe;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::packet::{Auth, Authentication, Unsubscribe, UserProperties};

const TEXT: &str = "[a-z/+#$é\u{feff}\u{1f600}]{0,70}";
const TOPIC: &str = "[a-z/$é]{1,140}";

fn qos() -> impl Strategy<Value = Qos> {
    (0..3_u8).prop_map(|number| Qos::from_number(number).unwrap())
}

fn binary() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..140).prop_map(Bytes::from)
}

fn pairs() -> impl Strategy<Value = UserProperties> {
    vec((TEXT, TEXT), 0..3)
}

fn reason(numbers: &'static [u8]) -> impl Strategy<Value = ReasonCode> {
    select(numbers).prop_map(|number| ReasonCode::from_number(number).unwrap())
}

prop_compose! {
    fn diagnostics()(reason_string in maybe(TEXT), user_properties in pairs()) -> Diagnostics {
        Diagnostics { reason_string, user_properties }
    }
}

prop_compose! {
    fn authentication()(method in TEXT, data in maybe(binary())) -> Authentication {
        Authentication { method, data }
    }
}

prop_compose! {
    fn message()(
        payload_format in maybe(select(&[PayloadFormat::Unspecified, PayloadFormat::Utf8][..])),
        expiry_s: Option<u32>,
        content_type in maybe(TEXT),
        response_topic in maybe(TOPIC),
        correlation_data in maybe(binary()),
        user_properties in pairs(),
    ) -> MessageProperties {
        MessageProperties {
            payload_format, expiry_s, content_type, response_topic, correlation_data,
            user_properties,
        }
    }
}

prop_compose! {
    fn publish()(
        topic in TOPIC,
        qos in qos(),
        id in 1..=u16::MAX,
        (is_repeat, retain) in any::<(bool, bool)>(),
        topic_alias in maybe(1..=u16::MAX),
        subscription_ids in vec((0..28_u32).prop_map(|bits| 1_u32 << bits), 0..3),
        properties in message(),
        length in prop_oneof![0..200_usize, 16_000..16_400_usize],
    ) -> Publish {
        let has_id = qos != Qos::AtMostOnce;
        Publish {
            topic, qos, retain, topic_alias, subscription_ids, properties,
            packet_id: if has_id { id } else { 0 },
            is_repeat: is_repeat && has_id,
            payload: vec![7; length].into(),
        }
    }
}

prop_compose! {
    fn will()(
        topic in TOPIC, qos in qos(), retain: bool, delay_s: Option<u32>,
        properties in message(), payload in binary(),
    ) -> Will {
        Will { topic, qos, retain, delay_s, properties, payload }
    }
}

prop_compose! {
    fn connect()(
        (client_id, user, password) in (TEXT, maybe(TEXT), maybe(binary())),
        (clean_start, keep_alive_s) in any::<(bool, u16)>(),
        (session_expiry_s, topic_alias_max) in any::<(Option<u32>, Option<u16>)>(),
        [wants_response_information, wants_problem_information] in any::<[Option<bool>; 2]>(),
        (receive_max, packet_bytes_max) in (maybe(1..=u16::MAX), maybe(1..=u32::MAX)),
        will in maybe(will()),
        user_properties in pairs(),
        authentication in maybe(authentication()),
    ) -> Packet {
        Packet::Connect(Box::new(Connect {
            is_bridge: false,
            version: V5, client_id, clean_start, keep_alive_s, will, user, password,
            session_expiry_s, receive_max, packet_bytes_max, topic_alias_max,
            wants_response_information, wants_problem_information, user_properties, authentication,
        }))
    }
}

prop_compose! {
    fn connack()(
        session_present: bool,
        (session_expiry_s, topic_alias_max) in any::<(Option<u32>, Option<u16>)>(),
        (receive_max, packet_bytes_max) in (maybe(1..=u16::MAX), maybe(1..=u32::MAX)),
        [retain_available, wildcards_available, shared_available] in any::<[Option<bool>; 3]>(),
        (subscription_ids_available, server_keep_alive_s) in any::<(Option<bool>, Option<u16>)>(),
        qos_max in maybe(Just(Qos::AtLeastOnce)),
        (assigned_client_id, server_reference) in (maybe(TEXT), maybe(TEXT)),
        response_information in maybe(TEXT),
        authentication in maybe(authentication()),
        diagnostics in diagnostics(),
    ) -> Packet {
        Packet::ConnAck(Box::new(ConnAck {
            reason: ReasonCode::Success, session_present, session_expiry_s, receive_max, qos_max,
            retain_available, packet_bytes_max, assigned_client_id, topic_alias_max,
            wildcards_available, subscription_ids_available, shared_available, server_keep_alive_s,
            response_information, server_reference, authentication, diagnostics,
        }))
    }
}

prop_compose! {
    fn ack(numbers: &'static [u8])(
        packet_id in 1..=u16::MAX, reason in reason(numbers), diagnostics in diagnostics(),
    ) -> Ack {
        Ack { packet_id, reason, diagnostics }
    }
}

prop_compose! {
    fn sub_ack(numbers: &'static [u8])(
        packet_id in 1..=u16::MAX, reasons in vec(reason(numbers), 1..4),
        diagnostics in diagnostics(),
    ) -> SubAck {
        SubAck { packet_id, reasons, diagnostics }
    }
}

prop_compose! {
    fn subscriptions()(
        packet_id in 1..=u16::MAX, subscription_id in maybe(1..1_u32 << 28), qos in qos(),
        user_properties in pairs(), filters in vec(TEXT, 1..4), is_added: bool,
    ) -> Packet {
        if !is_added {
            return Packet::Unsubscribe(Unsubscribe { packet_id, user_properties, filters });
        }
        let filters = filters.iter().map(|it| SubscribeFilter::new(it, qos)).collect();
        Packet::Subscribe(Subscribe { packet_id, subscription_id, user_properties, filters })
    }
}

prop_compose! {
    fn ending()(
        reason in reason(&[0, 4, 0x81]), session_expiry_s: Option<u32>,
        server_reference in maybe(TEXT), diagnostics in diagnostics(),
        authentication in maybe(authentication()),
    ) -> Packet {
        if authentication.is_some() {
            let reason = ReasonCode::ReAuthenticate;
            return Packet::Auth(Box::new(Auth { reason, authentication, diagnostics }));
        }
        Packet::Disconnect(Disconnect { reason, session_expiry_s, server_reference, diagnostics })
    }
}

fn packet() -> impl Strategy<Value = (Sender, Packet)> {
    let of_client = prop_oneof![
        connect().boxed(),
        subscriptions().boxed(),
        ending().boxed(),
        ack(&[0, 0x10, 0x99]).prop_map(Packet::PubAck).boxed(),
        ack(&[0, 0x92]).prop_map(Packet::PubComp).boxed(),
    ];
    let of_server = prop_oneof![
        connack().boxed(),
        publish().prop_map(Packet::Publish).boxed(),
        ack(&[0, 0x87]).prop_map(Packet::PubRec).boxed(),
        ack(&[0, 0x92]).prop_map(Packet::PubRel).boxed(),
        sub_ack(&[0, 1, 2, 0x8f]).prop_map(Packet::SubAck).boxed(),
        sub_ack(&[0, 0x11]).prop_map(Packet::UnsubAck).boxed(),
    ];
    prop_oneof![
        (Just(Sender::Client), of_client),
        (Just(Sender::Server), of_server)
    ]
}

proptest! {
    #[test]
    fn a_packet_returns_unchanged_wherever_its_bytes_are_cut(
        (sender, packet) in packet(),
        cut: prop::sample::Index,
    ) {
        let bytes = written(V5, &packet);
        let (start, rest) = bytes.split_at(cut.index(bytes.len()));
        let mut buffer = BytesMut::from(start);
        prop_assert_eq!(split(&mut buffer, V5, bytes.len(), sender), Ok(None));

        buffer.extend_from_slice(rest);
        buffer.extend_from_slice(b"next");

        prop_assert_eq!(announced_len(&buffer), Some(bytes.len()));
        prop_assert_eq!(split(&mut buffer, V5, bytes.len(), sender), Ok(Some(packet)));
        prop_assert_eq!(&buffer[..], b"next");
    }

    #[test]
    fn older_versions_can_read_what_is_written_for_them((sender, packet) in packet()) {
        for version in [V31, V311].into_iter().filter(|_| !matches!(packet, Packet::Auth(_))) {
            let bytes = written(version, &packet);
            let read = split(&mut bytes[..].into(), version, bytes.len(), sender);
            prop_assert_eq!(&written(version, &read.unwrap().unwrap()), &bytes);
        }
    }

    #[test]
    fn a_shared_body_gives_the_same_bytes_as_a_packet(mut publish in publish(), has_topic: bool) {
        let body = PublishBody::new(&publish.topic, &publish.properties, publish.payload.clone());
        let body = body.unwrap();
        prop_assert_eq!(body.topic(), &publish.topic);
        for version in [V311, V5] {
            if version == V5 && publish.topic_alias.is_some() && !has_topic {
                publish.topic.clear();
            }
            let (header, mut out) = (PublishHeader::of(&publish), BytesMut::new());
            body.encode(&header, version, &mut out);
            prop_assert_eq!(body.packet_len(&header, version), out.len());
            prop_assert_eq!(out, written(version, &Packet::Publish(publish.clone())));
        }
    }
}
