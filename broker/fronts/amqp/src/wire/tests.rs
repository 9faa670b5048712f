//! Tests of the codec, with random inputs from a fixed seed.

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::frame::FRAME_OVERHEAD_BYTES;
use super::table::DEPTH_MAX;
use super::*;
use crate::fault::{Code, Fault};
use crate::message;

fn bytes(bytes_max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..=bytes_max).prop_map(Bytes::from)
}

fn name() -> impl Strategy<Value = Bytes> {
    prop_oneof![4 => "[a-z]{0,8}".prop_map(Bytes::from), 1 => bytes(255)]
}

fn value() -> impl Strategy<Value = Value> {
    let integer = prop_oneof![
        any::<i8>().prop_map(Value::I8),
        any::<u8>().prop_map(Value::U8),
        any::<i16>().prop_map(Value::I16),
        any::<u16>().prop_map(Value::U16),
        any::<i32>().prop_map(Value::I32),
        any::<u32>().prop_map(Value::U32),
        any::<i64>().prop_map(Value::I64),
    ];
    let simple = prop_oneof![
        integer,
        Just(Value::Void),
        any::<bool>().prop_map(Value::Bool),
        (-1e9_f32..1e9).prop_map(Value::F32),
        (-1e9_f64..1e9).prop_map(Value::F64),
        any::<(u8, i32)>().prop_map(|(scale, digits)| Value::Decimal { scale, digits }),
        any::<u64>().prop_map(Value::Time),
        name().prop_map(Value::Text),
        bytes(20).prop_map(Value::Binary),
    ];
    simple.prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Value::Array),
            vec((name(), inner), 0..4).prop_map(|entries| Value::Table(Table(entries))),
        ]
    })
}

fn properties() -> impl Strategy<Value = Properties> {
    let headers = option::of(vec((name(), value()), 0..6).prop_map(Table));
    let numbers = any::<(Option<u8>, Option<u8>, Option<u64>)>();
    (vec(option::of(name()), 9), headers, numbers).prop_map(|(texts, headers, numbers)| {
        let text = |n: usize| texts[n].clone();
        Properties {
            content_type: text(0),
            content_encoding: text(1),
            headers,
            delivery_mode: numbers.0,
            priority: numbers.1,
            correlation_id: text(2),
            reply_to: text(3),
            expiration: numbers.0.map(|millis| millis.to_string().into()),
            message_id: text(4),
            timestamp: numbers.2,
            kind: text(5),
            user_id: text(6),
            app_id: text(7),
            cluster_id: text(8),
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        rng_seed: RngSeed::Fixed(91),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn properties_are_read_as_written_and_refused_if_cut(sent in properties(), at: usize) {
        let encoded = sent.encode();
        prop_assert_eq!(Properties::decode(encoded.clone()), Ok(sent));
        prop_assert!(Properties::decode(encoded.slice(..at % encoded.len())).is_err());
    }

    #[test]
    fn any_properties_pass_the_native_limits_and_come_back_unchanged(sent in properties()) {
        let content = Content { properties: sent.encode(), body: "body".into() };
        let stored = message::stored(&content, &sent, "key", "shop").unwrap();
        prop_assert_eq!(millrace_cluster::check_message(&stored), Ok(()));
        prop_assert_eq!(message::Outbound::of(stored, "shop", None).content, content);
    }

    #[test]
    fn content_arrives_whole_however_it_is_cut(body in bytes(200), step in 1_usize..40) {
        let content = Content { properties: Properties::default().encode(), body };
        let mut written = BytesMut::new();
        content.encode(&mut written, 7, 32);
        let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
        for part in written.chunks(step) {
            buffer.extend_from_slice(part);
            while let Some(frame) = Frame::split(&mut buffer, 32 - FRAME_OVERHEAD_BYTES).unwrap() {
                frames.push(frame.payload);
            }
        }
        let header = ContentHeader::decode(frames.remove(0)).unwrap();
        prop_assert_eq!(header.body_bytes, content.body.len() as u64);
        prop_assert!(frames.iter().all(|payload| !payload.is_empty()));
        prop_assert_eq!(frames.concat(), content.body.to_vec());
    }
}

#[test]
fn a_claimed_length_is_refused_before_its_bytes_arrive() {
    let mut buffer = BytesMut::from(&[1, 0, 1, 255, 255, 255, 255][..]);
    let refused = Frame::split(&mut buffer, 4096).unwrap_err();
    assert!(matches!(refused, Malformed::FrameSize { .. }));
    let table = Bytes::from_static(b"\x01aS\xff\xff\xff\xff");
    assert_eq!(Table::decode_entries(table), Err(Malformed::Truncated));
}

#[test]
fn nesting_has_a_bound() {
    let nested = |levels: usize| {
        let value = (0..levels).fold(Value::Void, |inner, _| Value::Array(vec![inner]));
        let mut out = BytesMut::new();
        Table::from([("a", value)]).encode(&mut out);
        Table::decode(&mut Fields(out.freeze())).map(drop)
    };
    assert_eq!(nested(DEPTH_MAX), Ok(()));
    assert_eq!(nested(DEPTH_MAX + 1), Err(Malformed::TooDeep(DEPTH_MAX)));
}

#[test]
fn a_long_reply_text_is_cut_between_characters() {
    let fault = Fault::new(Code::NotFound, "ü".repeat(200)).of(MethodId(50, 10));
    let mut out = BytesMut::new();
    Reply::CloseChannel(&fault).encode(&mut out, 1);
    let mut fields = Fields(Frame::split(&mut out, 4096).unwrap().unwrap().payload);
    assert_eq!(fields.array(), Ok([0, 20, 0, 40, 1, 148]));
    assert_eq!(fields.text().unwrap().len(), 254);
    assert_eq!(fields.array(), Ok([0, 50, 0, 10]));
}

#[test]
fn a_content_header_of_another_class_is_an_unexpected_frame() {
    let header = Bytes::from_static(&[0, 90, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let refused = ContentHeader::decode(header).map(drop).unwrap_err();
    let text = Fault::from(refused).to_string();
    assert!(text.starts_with("UNEXPECTED_FRAME - "), "{text}");
}
