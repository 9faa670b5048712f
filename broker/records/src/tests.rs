//! Records go through both converters, with each compression.

use std::io::Write as _;

use bytes::{BufMut as _, Bytes};
use millrace_proto::v1;
use millrace_proto::v1::header::Value;
use millrace_types::{BATCH_BYTES_MAX, HEADER_NAME_BYTES_MAX, HEADERS_MAX, Offset, Wall};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{Just, ProptestConfig, Strategy, any};
use proptest::test_runner::RngSeed;
use proptest::{prop_assert, prop_assert_eq, prop_oneof, proptest};
use prost::Message as _;

use crate::batch::{CHECKED_FROM, HEADER_BYTES, UNCOUNTED_BYTES};
use crate::codec::SNAPPY_MAGIC;
use crate::record::{Record, each_header};
use crate::wire::{put_length, put_nullable};
use crate::{BatchError, BatchWriter, KafkaBatch, Limits, ProducerSequence, message};

const LIMITS: Limits = Limits {
    unpacked_bytes_max: 64 << 20,
    message_bytes_max: 16 << 20,
};

/// The number of a compression in the attributes, and its encoder.
type Packing = (u8, fn(&[u8]) -> Vec<u8>);

const PACKINGS: [Packing; 6] = [
    (0, <[u8]>::to_vec),
    (1, |plain| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }),
    (2, snappy),
    (2, |plain| {
        let mut framed = [SNAPPY_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1]].concat();
        for block in plain.chunks(1000).map(snappy) {
            framed.put_u32(block.len().try_into().unwrap());
            framed.extend(block);
        }
        framed
    }),
    (3, |plain| {
        let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }),
    (4, |plain| {
        let level = ruzstd::encoding::CompressionLevel::Fastest;
        let frames = plain.chunks(plain.len().div_ceil(2));
        let frames = frames.map(|half| ruzstd::encoding::compress_to_vec(half, level));
        frames.flatten().collect()
    }),
];

fn snappy(plain: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(plain).unwrap()
}

fn plain(records: &[Record]) -> Vec<u8> {
    let mut writer = BatchWriter::default();
    for (offset, record) in (0..).zip(records) {
        assert!(writer.push_record(Offset::new(offset), record, usize::MAX));
    }
    writer.finish()
}

/// Makes the length and the checksum of a changed batch right again.
fn sealed(mut batch: Vec<u8>) -> Bytes {
    let length = u32::try_from(batch.len() - UNCOUNTED_BYTES).unwrap();
    (&mut batch[8..]).put_u32(length);
    let checksum = crc32c::crc32c(&batch[CHECKED_FROM..]);
    (&mut batch[CHECKED_FROM - 4..]).put_u32(checksum);
    batch.into()
}

fn packed(records: &[Record], (codec, pack): Packing) -> Bytes {
    let mut batch = plain(records);
    let records = batch.split_off(HEADER_BYTES);
    batch[CHECKED_FROM + 1] = codec;
    batch.extend(pack(&records));
    sealed(batch)
}

fn convert(batch: Bytes, limits: Limits) -> Result<Vec<v1::RecordBatch>, BatchError> {
    KafkaBatch::parse(batch)?.convert(limits)
}

fn messages(parts: &[v1::RecordBatch]) -> Vec<v1::Message> {
    let mut messages = Vec::new();
    for part in parts {
        let mut rest = part.records.clone();
        for _ in 0..part.count {
            messages.push(v1::Message::decode_length_delimited(&mut rest).unwrap());
        }
        assert!(rest.is_empty());
    }
    messages
}

fn headers(all: &[(Vec<u8>, Option<Vec<u8>>)]) -> Bytes {
    let mut out = Vec::new();
    put_length(&mut out, all.len());
    for (name, value) in all {
        put_nullable(&mut out, Some(name));
        put_nullable(&mut out, value.as_deref());
    }
    out.into()
}

fn of_value(value: Vec<u8>) -> Record {
    Record {
        timestamp: 1,
        key: None,
        value: Some(value.into()),
        headers: headers(&[]),
    }
}

fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => vec(b'a'..=b'c', 1..3),
        2 => vec(any::<u8>(), 0..4),
        1 => Just(vec![b'x'; 300]),
        1 => Just(b"millrace-subject".to_vec()),
    ]
}

fn any_record() -> impl Strategy<Value = Record> {
    let time = prop_oneof![0..2_000_000_000_000_i64, Just(-1), any::<i64>()];
    let header = || (any_bytes(), option::of(any_bytes()));
    let all = prop_oneof![9 => vec(header(), 0..4), 1 => vec(header(), 60..90)];
    let parts = (time, option::of(any_bytes()), option::of(any_bytes()), all);
    parts.prop_map(|(timestamp, key, value, all)| Record {
        timestamp,
        key: key.map(Bytes::from),
        value: value.map(Bytes::from),
        headers: headers(&all),
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(7),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn records_come_back_unchanged(records in vec(any_record(), 1..6), packing in 0..6_usize) {
        let parts = convert(packed(&records, PACKINGS[packing]), LIMITS).unwrap();
        let mut writer = BatchWriter::default();
        for (offset, message) in (0..).zip(messages(&parts)) {
            prop_assert!(message.headers.len() <= HEADERS_MAX);
            let fits = |it: &v1::Header| (1..=HEADER_NAME_BYTES_MAX).contains(&it.name.len());
            prop_assert!(message.headers.iter().all(fits));
            let (offset, encoded) = (Offset::new(offset), message.encode_to_vec().into());
            prop_assert!(writer.push(offset, Wall::from_millis(5), encoded, usize::MAX).unwrap());
        }
        prop_assert_eq!(writer.finish(), plain(&records));
    }

    #[test]
    fn a_packed_batch_has_the_messages_of_a_converted_one(
        records in vec(any_record(), 1..6),
        packing in 0..6_usize,
        skipped in 0..3_usize,
    ) {
        let sent = packed(&records, PACKINGS[packing]);
        let converted = messages(&convert(sent.clone(), LIMITS).unwrap());
        let checked = KafkaBatch::parse(sent).unwrap().check(1 << 20).unwrap().unwrap();
        let timed = converted.iter().filter(|it| it.produced_at.is_some());
        prop_assert_eq!(checked.timed as usize, timed.count());
        prop_assert_eq!(checked.has_keyless, records.iter().any(|it| it.key.is_none()));
        let stored = KafkaBatch::stored(checked.bytes).unwrap();
        let mut read = stored.messages(stored.unpack(1 << 20).unwrap());
        for (index, message) in (0..).zip(converted).skip(skipped) {
            prop_assert_eq!(read.at(index).unwrap(), message.encode_to_vec());
        }
    }

    #[test]
    fn a_changed_byte_fails_the_checksum_and_never_panics_behind_it(
        records in vec(any_record(), 1..3),
        packing in 0..6_usize,
        (place, bits) in (any::<usize>(), 1..=u8::MAX),
    ) {
        let mut batch = packed(&records, PACKINGS[packing]).to_vec();
        let place = CHECKED_FROM + place % (batch.len() - CHECKED_FROM);
        batch[place] ^= bits;
        let refused = KafkaBatch::parse(batch.clone().into());
        let is_noticed = matches!(refused, Err(BatchError::Checksum { .. }));
        prop_assert!(is_noticed);
        let batch = sealed(batch);
        let checked = KafkaBatch::parse(batch.clone()).and_then(|it| it.check(1 << 20));
        let converted = convert(batch, LIMITS);
        prop_assert!(converted.is_ok() || !matches!(checked, Ok(Some(_))));
    }
}

#[test]
fn no_compression_unpacks_beyond_the_limit() {
    let records = [of_value(vec![0; 300_000])];
    for packing in PACKINGS {
        let within = |unpacked_bytes_max| Limits {
            unpacked_bytes_max,
            ..LIMITS
        };
        let batch = KafkaBatch::parse(packed(&records, packing)).unwrap();
        assert!(batch.convert(within(300_100)).is_ok());
        let limit = 100_000;
        let refused = batch.convert(within(limit));
        assert_eq!(refused, Err(BatchError::UnpackedSize { limit }));
    }
}

#[test]
fn an_lz4_frame_may_end_with_an_empty_block_or_no_end_mark_but_not_within_a_block() {
    let ending_with = |end: &[u8]| {
        let mut batch = packed(&[of_value(vec![1; 10])], PACKINGS[4]).to_vec();
        batch.truncate(batch.len() - 4);
        batch.extend(end);
        convert(sealed(batch), LIMITS)
    };
    let whole = Ok(ending_with(&[0; 4]).unwrap());
    assert_eq!(ending_with(&[0, 0, 0, 0x80, 0, 0, 0, 0]), whole);
    assert_eq!(ending_with(&[]), whole);
    assert!(ending_with(&[9, 0, 0, 0x80, 1]).is_err());
}

#[test]
fn a_large_batch_is_cut_at_the_limits_of_a_native_one() {
    let counts = |records: &[Record]| {
        let parts = convert(plain(records).into(), LIMITS).unwrap();
        let fits = |it: &v1::RecordBatch| it.records.len() <= BATCH_BYTES_MAX as usize;
        assert!(parts.iter().all(fits));
        parts.iter().map(|part| part.count).collect::<Vec<_>>()
    };
    assert_eq!(counts(&vec![of_value(vec![]); 20_001]), [10_000, 10_000, 1]);
    assert_eq!(counts(&vec![of_value(vec![0; 6 << 20]); 3]), [2, 1]);
}

#[test]
fn a_wrong_batch_is_refused_with_its_reason() {
    let good = plain(&[of_value(vec![1; 10]), of_value(vec![2; 11])]);
    let changed = |place: usize, byte: u8| {
        let mut batch = good.clone();
        batch[place] = byte;
        convert(sealed(batch), LIMITS).unwrap_err().to_string()
    };
    for (place, byte, reason) in [
        (16, 1, "format 1"),
        (22, 5, "compression 5"),
        (22, 1, "gzip"),
        (22, 16, "transaction"),
        (22, 32, "control batch"),
        (43, 0, "negative"),
        (60, 0, "no records"),
        (60, 1, "number of records"),
        (57, 0x7f, "no end"),
    ] {
        assert!(changed(place, byte).contains(reason), "{reason}");
    }
    assert!(KafkaBatch::parse(good.repeat(2).into()).is_err());
    let small = Limits {
        message_bytes_max: 10,
        ..LIMITS
    };
    let refused = convert(good.into(), small).unwrap_err().to_string();
    assert_eq!(refused, "record 1 has 11 bytes; its topic takes at most 10");
}

#[test]
fn the_fields_and_typed_headers_of_a_native_message_become_text() {
    let header = |name: &str, value| v1::Header {
        name: name.into(),
        value: Some(value),
    };
    let entries = vec![header("a\"", Value::Text("\n".into()))];
    let native = v1::Message {
        subject: "eu.paid".into(),
        headers: vec![
            header("n", Value::Integer(-7)),
            header("t", Value::Table(v1::HeaderList { entries })),
        ],
        origin: Some(v1::Origin {
            protocol: message::PROTOCOL.into(),
            header: Bytes::from_static(&[2, 99]),
        }),
        ..v1::Message::default()
    };
    let record = message::to_record(native, Wall::from_millis(5));
    assert_eq!((record.timestamp, &record.key), (5, &None));
    let mut found = Vec::new();
    each_header(record.headers.clone(), |name, value| {
        found.push(String::from_utf8([name, "=".into(), value.unwrap()].concat()).unwrap());
    })
    .unwrap();
    let table = r#"t={"a\"":"\u000a"}"#;
    assert_eq!(found, ["n=-7", table, "millrace-subject=eu.paid"]);
    assert_eq!(message::of_record(record).unwrap().subject, "eu.paid");
}

#[test]
fn a_batch_ends_at_its_size_and_before_an_offset_that_is_too_far() {
    let (record, mut writer) = (of_value(vec![0; 100]), BatchWriter::default());
    let mut push = |offset| writer.push_record(Offset::new(offset), &record, 300);
    let pushed = [push(7), push(1 << 40), push(9), push(10)];
    assert_eq!(pushed, [true, false, true, false]);
    assert_eq!(KafkaBatch::parse(writer.finish().into()).unwrap().count, 2);
}

#[test]
fn sequence_numbers_wrap_around() {
    let last = ProducerSequence {
        id: 1,
        epoch: 0,
        sequence: i32::MAX.cast_unsigned(),
    };
    assert_eq!(last.after(3).sequence, 2);
}

#[test]
fn a_batch_with_offsets_or_times_of_its_own_is_not_stored_as_it_is() {
    let good = plain(&[of_value(vec![1]), of_value(vec![2])]);
    let (append_time, last_offset_delta, first_offset_delta) = (22, 26, HEADER_BYTES + 3);
    for (place, byte) in [
        (append_time, 8),
        (last_offset_delta, 7),
        (first_offset_delta, 2),
    ] {
        let mut batch = good.clone();
        batch[place] = byte;
        let batch = KafkaBatch::parse(sealed(batch)).unwrap();
        assert!(batch.check(1000).unwrap().is_none(), "{place}");
        assert!(batch.convert(LIMITS).is_ok());
    }
}

#[test]
fn the_header_for_a_consumer_keeps_the_checksum_right() {
    let batch = KafkaBatch::parse(packed(&[of_value(vec![1])], PACKINGS[4])).unwrap();
    for time in [None, Some(Wall::from_millis(77))] {
        let header = batch.header(Offset::new(9), time);
        assert_eq!(header[..8], 9_u64.to_be_bytes());
        assert_eq!(header[42], if time.is_some() { 77 } else { 1 });
        KafkaBatch::parse([&header[..], &batch.records()].concat().into()).unwrap();
    }
}
