//! Tests what other protocols see of an MQTT message, and the reverse.

use bytes::Bytes;
use millrace_cluster::{HeaderEdit, check_message, edited};
use proptest::prelude::*;

use super::*;
use crate::packet::PayloadFormat;

fn exchange() -> Address {
    "topic/shop/amq.topic".parse().unwrap()
}

fn with(properties: MessageProperties) -> Publish {
    Publish {
        properties,
        ..Publish::new("devices/10.0.0.1/temp", "21")
    }
}

fn pair(name: &str, value: &str) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

#[test]
fn other_protocols_get_the_properties_as_native_fields() {
    let properties = MessageProperties {
        expiry_s: Some(7),
        content_type: Some("text/plain".to_owned()),
        response_topic: Some("replies/7".to_owned()),
        correlation_data: Some(Bytes::from_static(b"\xff\0")),
        user_properties: vec![pair("b", "1"), pair("traceparent", "00-x"), pair("b", "2")],
        ..MessageProperties::default()
    };
    let message = native(with(properties), &exchange());

    assert_eq!(message.subject, "devices.10/0/0/1.temp");
    assert_eq!(message.key, message.subject);
    assert_eq!(message.ttl.unwrap().seconds, 7);
    assert_eq!(message.content_type, "text/plain");
    assert_eq!(message.reply_to, "reply/topic/shop/amq%2Etopic/replies/7");
    assert_eq!(message.correlation_id, "base64:/wA=");
    assert_eq!(message.traceparent, "00-x");
    let names: Vec<_> = message.headers.iter().map(|it| &it.name).collect();
    assert_eq!(names, ["b", "traceparent", "b"]);
}

#[test]
fn an_edited_message_keeps_its_qos_and_other_properties() {
    let message = |region: &str, content_type: &str| {
        let mut publish = with(MessageProperties {
            content_type: Some(content_type.to_owned()),
            correlation_data: Some(Bytes::from_static(b"\xff")),
            user_properties: vec![pair("region", region), pair("", "nameless")],
            ..MessageProperties::default()
        });
        (publish.qos, publish.retain) = (Qos::ExactlyOnce, true);
        native(publish, &exchange())
    };
    let (before, mut after) = (message("ue", "a"), message("ue", "a"));
    after.content_type = "b".to_owned();
    let edit = HeaderEdit {
        name: "region".to_owned(),
        old: vec!["ue".to_owned()],
        new: vec!["eu".to_owned()],
    };
    let after = edited(&before, after, vec![edit], &[edited_origin]);
    assert_eq!(after, message("eu", "b"));
}

#[test]
fn properties_beyond_the_native_limits_still_reach_mqtt_subscribers() {
    let long = "x".repeat(300);
    let mut user_properties = vec![pair("", "empty"), pair(&long, "long")];
    user_properties.extend((0..100).map(|number| pair("n", &number.to_string())));
    let properties = MessageProperties {
        payload_format: Some(PayloadFormat::Utf8),
        expiry_s: None,
        content_type: Some(long.clone()),
        response_topic: None,
        correlation_data: Some(long.into()),
        user_properties,
    };
    let message = native(with(properties.clone()), &exchange());

    check_message(&message).unwrap();
    assert_eq!(
        sent(&message.origin.unwrap()).unwrap().properties,
        properties
    );
}

fn asking_at(topic: &str) -> v1::Message {
    let properties = MessageProperties {
        response_topic: Some(topic.to_owned()),
        ..MessageProperties::default()
    };
    native(with(properties), &exchange())
}

#[test]
fn a_response_topic_that_is_too_long_to_be_checked_is_refused() {
    check_message(&asking_at(&"x".repeat(200))).unwrap();
    let refusal = check_message(&asking_at(&"x".repeat(250))).unwrap_err();
    assert!(refusal.message.contains("reply_to"), "{refusal:?}");
}

#[test]
fn subscribers_get_no_other_response_topic_than_the_checked_one() {
    let body = |message: &v1::Message| Outbound::of(message, &exchange(), None).unwrap().body;
    let (own, mut forged) = (asking_at("own/reply"), asking_at("other/command"));
    assert_ne!(body(&forged), body(&own));

    forged.reply_to.clone_from(&own.reply_to);

    assert_eq!(body(&forged), body(&own));
}

#[test]
fn a_native_request_gets_a_response_topic_that_leads_to_its_inbox() {
    let inbox = format!("reply/{}/{}", "1".repeat(16), "2".repeat(32));
    let header = |name: &str, value| v1::Header {
        name: name.to_owned(),
        value: Some(value),
    };
    let message = v1::Message {
        reply_to: inbox.clone(),
        correlation_id: "5".to_owned(),
        headers: vec![
            header("count", Value::Integer(3)),
            header("raw", Value::Binary(Bytes::from_static(b"\xff"))),
        ],
        ..v1::Message::default()
    };
    let properties = translated(&message, &exchange());

    let topic = properties.response_topic.unwrap();
    assert_eq!(reply_inbox(&topic).unwrap().to_string(), inbox);
    assert_eq!(properties.correlation_data.unwrap(), "5");
    assert_eq!(properties.user_properties, [pair("count", "3")]);
    assert_eq!(replies::topic_of("queue/shop/replies", &exchange()), None);
}

#[test]
fn a_subject_that_is_no_topic_is_not_sent_as_one() {
    for subject in ["", "a.#", "a+b", "a\0"] {
        let message = v1::Message {
            subject: subject.to_owned(),
            ..v1::Message::default()
        };
        assert!(Outbound::of(&message, &exchange(), None).is_none());
        assert!(Outbound::of(&message, &exchange(), Some("$queue/a")).is_some());
    }
}

#[test]
fn subscribers_get_spaces_for_the_characters_that_would_disconnect_them() {
    let properties = |text: &str| MessageProperties {
        content_type: Some(text.to_owned()),
        user_properties: vec![pair(text, text)],
        ..MessageProperties::default()
    };
    let mut publish = Publish::new("é/\u{feff}7\r\n", "a\n");
    publish.properties = properties("é\t\u{85}\u{feff}\u{fdd0}\u{1ffff}.");
    publish.properties.response_topic = Some("replies/7\n".to_owned());
    let own = native(publish, &exchange());
    let mut foreign = own.clone();
    foreign.origin = None;

    let payload = Bytes::from_static(b"a\n");
    let expected = PublishBody::new("é/\u{feff}7  ", &properties("é     ."), payload).unwrap();
    for message in [own, foreign] {
        let outbound = Outbound::of(&message, &exchange(), None).unwrap();
        assert_eq!(outbound.body, expected);
    }
}

proptest! {
    #[test]
    fn correlation_data_returns_unchanged(
        prefix in "(base64:)?",
        bytes in prop::collection::vec(any::<u8>(), 0..6),
    ) {
        let data = [prefix.as_bytes(), &bytes].concat();
        prop_assert_eq!(replies::data_of(&replies::id_of(&data)), Some(data.into()));
    }
}
