//! Tests of the conversion of messages.

use millrace_cluster::{HeaderEdit, edited};
use millrace_proto::v1;

use super::*;
use crate::message::duration;
use crate::v1::encoded::{LONG, TIMESTAMP, UBYTE, UINT, Writer};

const ROUTE: Route<'_> = Route {
    namespace: "shop",
    user: "billing",
    key: None,
    sender: None,
};

fn parsed(bytes: &[u8]) -> Result<Inbound, Fault> {
    Inbound::parse(Bytes::copy_from_slice(bytes))
}

fn stored(bytes: &[u8]) -> v1::Message {
    parsed(bytes).unwrap().stored(&ROUTE).unwrap()
}

fn delivered(message: v1::Message) -> Inbound {
    let (failures, is_first) = (0, true);
    parsed(&outbound(message, "shop", Attempt { failures, is_first }).concat()).unwrap()
}

#[test]
fn each_kind_of_body_has_its_payload_and_comes_back_byte_for_byte() {
    let two = b"\0\x53\x75\xa0\x01a\0\x53\x75\xa0\x01b";
    let table: [(&[u8], &[u8]); 6] = [
        (b"\0\x53\x75\xa0\x02hi", b"hi"),
        (b"\0\xa3\x11amqp:amqp-value:*\xb1\0\0\0\x02hi", b"hi"),
        (b"\0\x53\x77\x40", b""),
        (b"", b""),
        (b"\0\x53\x77\x50\x07", b"\0\x53\x77\x50\x07"),
        (two, two),
    ];
    for (body, payload) in table {
        let sent = [
            b"\0\x53\x73\xc0\x03\x01\x53\x09",
            body,
            b"\0\x53\x78\xc1\x01\0",
        ]
        .concat();
        let message = stored(&sent);
        assert_eq!((&message.payload[..], &*message.id), (payload, "9"));
        assert!(delivered(message).bytes.ends_with(&sent), "{body:?}");
    }
}

#[test]
fn an_edited_dead_letter_keeps_each_kind_of_body_and_all_other_values() {
    let encoded = |texts: [&str; 3], added: &str, expiry: Option<i64>, body: &[u8]| {
        let ([region, content_type, group], mut out) = (texts, Writer::default());
        out.section(ANNOTATIONS).compound(MAP, |out| {
            out.symbol("x-opt-jms-msg-type").fixed(UBYTE, &[2]);
            out.symbol("x-region").symbol(region);
        });
        out.section(PROPERTIES).compound(LIST, |out| {
            out.fixed(UINT, &[0, 0, 0, 9]);
            (1..CONTENT_TYPE_FIELD).for_each(|_| out.null());
            out.symbol(content_type).null();
            out.optional(TIMESTAMP, expiry.map(i64::to_be_bytes));
            out.null();
            out.string(group).null();
            out.string("replies");
        });
        out.section(APPLICATION_PROPERTIES).compound(MAP, |out| {
            out.string("region").string(region);
            out.string("tries").fixed(UBYTE, &[3]);
            out.string(added).string("1");
        });
        [&out.finish()[..], body, b"\0\x53\x78\xc1\x01\0"].concat()
    };
    let edit = |name: &str, old: &str, new: &str| HeaderEdit {
        name: name.to_owned(),
        old: old.split_whitespace().map(str::to_owned).collect(),
        new: new.split_whitespace().map(str::to_owned).collect(),
    };
    let bodies: [&[u8]; 7] = [
        b"\0\x53\x75\xa0\x02hi",
        b"\0\x53\x77\xa1\x02hi",
        b"\0\x53\x77\x40",
        b"",
        b"\0\x53\x77\xc1\x06\x02\xa1\x01a\x50\x07",
        b"\0\x53\x76\xc0\x03\x01\x50\x07",
        b"\0\x53\x75\xa0\x01a\0\x53\x75\xa0\x01b",
    ];
    for body in bodies {
        let mut before = stored(&encoded(["ue", "a", "k"], "old", Some(5), body));
        let mut after = before.clone();
        before.death = Some(v1::Death::default());
        (after.content_type, after.key) = ("b".to_owned(), "l".to_owned());
        let edits = vec![
            edit("region", "ue", "eu"),
            edit("x-region", "ue", "eu"),
            edit("old", "1", ""),
            edit("new", "", "1"),
        ];
        let after = edited(&before, after, edits, &[crate::edited_origin]);
        let wanted = delivered(stored(&encoded(["eu", "b", "l"], "new", None, body)));
        assert_eq!(delivered(after).bytes, wanted.bytes, "{body:?}");
    }
}

#[test]
fn a_wrong_message_is_refused_with_its_reason() {
    let table: [(&[u8], &str); 5] = [
        (b"\0\x53\x73\x45\0\x53\x70\x45", "out of order"),
        (b"\0\x53\x75\xa0\0\0\x53\x77\x40", "out of order"),
        (b"\0\x53\x74\x45", "another type"),
        (b"\xa1\x02hi", "not a known section"),
        (b"\0\x53\x73\xc0\x08\x02\x40\xa0\x04root", "user-id"),
    ];
    for (bytes, wanted) in table {
        let fault = parsed(bytes).and_then(|it| it.stored(&ROUTE)).unwrap_err();
        assert!(fault.text().contains(wanted), "{fault}; want {wanted}");
    }
}

#[test]
fn a_payload_that_does_not_fit_its_origin_leaves_as_data() {
    for body in [&b"\0\x53\x77\xa1\x01a"[..], b"\0\x53\x77\x40", b""] {
        let mut message = stored(body);
        message.payload = Bytes::from_static(b"\xff");
        assert_eq!(delivered(message).raw_body(), b"\0\x53\x75\xa0\x01\xff");
    }
}

#[test]
fn a_reply_subject_that_is_only_in_the_origin_is_not_delivered() {
    let mut message = stored(b"\0\x53\x73\xc0\x15\x05\x40\x40\x40\x40\xa1\x0e/exchanges/x/k");
    assert_eq!(message.reply_to, "reply/topic/shop/x/k");
    let kept = delivered(message.clone());
    assert_eq!(kept.properties().reply_to.text(), Some("/exchanges/x/k"));

    message.reply_to.clear();
    assert_eq!(delivered(message).properties().reply_to.text(), None);
}

#[test]
fn jms_learns_that_a_requester_of_another_protocol_may_leave() {
    for (address, wanted) in [
        ("queue/shop/replies", Some(2_u8)),
        ("reply/topic/shop/x/k", Some(1)),
        ("queue/other/replies", None),
        ("queue/shop/exchange%2Fkey", None),
        ("", None),
    ] {
        let received = delivered(v1::Message {
            reply_to: address.to_owned(),
            ..v1::Message::default()
        });
        let kind = received.section(ANNOTATIONS).get("x-opt-jms-reply-to");
        assert_eq!(kind.integer::<u8>(), wanted, "{address}");
    }
}

#[test]
fn jms_learns_that_a_dynamic_queue_is_no_topic() {
    for (address, named, wanted) in [
        ("amq.gen-1", None, vec![2_u8]),
        ("amq.gen-1", Some(0_u8), vec![0]),
        ("amq.gen-topic.1", None, vec![]),
        ("replies", None, vec![]),
    ] {
        let mut out = Writer::default();
        out.section(ANNOTATIONS).compound(MAP, |out| {
            if let Some(kind) = named {
                out.symbol(reply_to::JMS_KIND).fixed(UBYTE, &[kind]);
            }
        });
        out.section(PROPERTIES).compound(LIST, |out| {
            (0..4).for_each(|_| out.null());
            out.string(address);
        });
        let received = delivered(stored(&out.finish()));
        let all = received.section(ANNOTATIONS).entries();
        let kinds = all.filter(|(name, _)| name.text() == Some(reply_to::JMS_KIND));
        let kinds: Vec<u8> = kinds.filter_map(|(_, kind)| kind.integer::<u8>()).collect();
        assert_eq!(kinds, wanted, "{address}");
    }
}

#[test]
fn a_user_that_is_only_in_the_origin_is_not_delivered() {
    let sent = b"\0\x53\x73\xc0\x0b\x02\x40\xa0\x07billing";
    let mut message = stored(sent);
    assert!(delivered(message.clone()).bytes.ends_with(sent));

    message.user_id.clear();
    assert_eq!(delivered(message).properties().user.text(), None);
}

#[test]
fn a_delay_is_taken_off_the_time_to_live() {
    let mut out = Writer::default();
    out.section(HEADER).compound(LIST, |out| {
        out.null();
        out.null();
        out.fixed(UINT, &5000_u32.to_be_bytes());
    });
    out.section(ANNOTATIONS).compound(MAP, |out| {
        out.symbol("x-opt-delivery-time")
            .fixed(LONG, &12_000_i64.to_be_bytes());
    });
    let (sent, mut message) = (parsed(&out.finish()).unwrap(), v1::Message::default());
    sent.set_times(&mut message, sent.properties().expires_at, 10_000)
        .unwrap();
    assert_eq!(message.deliver_at, headers::time(12_000));
    assert_eq!(message.ttl, Some(duration(3000)));
}

#[test]
fn a_native_message_keeps_its_fields_through_a_client_that_forwards_it() {
    let header = |name: &str| v1::Header {
        name: name.to_owned(),
        value: Some(v1::header::Value::Integer(-7)),
    };
    let native = v1::Message {
        payload: vec![7; 300].into(),
        key: "customer".to_owned(),
        headers: vec![header("amount"), header("x-hops")],
        correlation_id: "urn:uuid:00112233-4455-6677-8899-aabbccddeeff".to_owned(),
        reply_to: "queue/shop/my replies".to_owned(),
        priority: Some(3),
        produced_at: headers::time(1234),
        ..v1::Message::default()
    };
    let received = delivered(native.clone());
    assert_eq!(received.properties().correlation_id.data.len(), 16);
    let mut again = received.stored(&ROUTE).unwrap();
    again.origin = None;
    assert_eq!(again, native);
}
