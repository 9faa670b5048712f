//! Requests and record batches of Kafka's clients.

use bytes::{BufMut as _, Bytes};
use millrace_proto::v1;
use millrace_records::{BatchWriter, KafkaBatch, Limits};
use millrace_storage::records::split;
use millrace_types::{Offset, Wall};
use prost::Message as _;

const LIMITS: Limits = Limits {
    unpacked_bytes_max: 1 << 20,
    message_bytes_max: 1 << 20,
};
/// Places in a batch.
const LENGTH_AT: usize = 8;
const CHECKSUM_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const RECORDS_AT: usize = 61;

pub(crate) fn requests(bytes: &[u8]) {
    let batches = millrace_kafka::fuzz::batches(Bytes::copy_from_slice(bytes));
    for found in batches.unwrap_or_default() {
        batch(&found);
    }
}

pub(crate) fn batch(bytes: &[u8]) {
    let Some(messages) = convert(bytes.to_vec()) else {
        return;
    };
    for message in &messages {
        let message = v1::Message::decode(message.clone()).expect("it is a message");
        millrace_server::check_message(&message).expect("the cluster takes it");
    }
    assert_eq!(convert(written(&messages)), Some(messages));
}

/// Corrects length and checksum first, so that mutations get past them.
fn convert(mut batch: Vec<u8>) -> Option<Vec<Bytes>> {
    let checksum = crc32c::crc32c(batch.get(ATTRIBUTES_AT..)?);
    let length = u32::try_from(batch.len() - LENGTH_AT - 4).ok()?;
    (&mut batch[LENGTH_AT..]).put_u32(length);
    (&mut batch[CHECKSUM_AT..]).put_u32(checksum);
    let batch = KafkaBatch::parse(batch.into()).ok()?;
    if let Ok(Some(checked)) = batch.check(LIMITS.unpacked_bytes_max) {
        let unpacked = batch.unpack(LIMITS.unpacked_bytes_max);
        let mut messages = batch.messages(unpacked.expect("the check has unpacked it"));
        for index in 0..checked.count {
            messages
                .at(index.into())
                .expect("a checked record converts");
        }
    }
    let parts = batch.convert(LIMITS).ok()?;
    let messages = parts.into_iter().flat_map(|part| split(part.records));
    Some(messages.map(|it| it.expect("it is framed")).collect())
}

fn written(messages: &[Bytes]) -> Vec<u8> {
    let mut writer = BatchWriter::default();
    for (offset, message) in (0..).map(Offset::new).zip(messages) {
        let fits = writer.push(offset, Wall::default(), message.clone(), usize::MAX);
        assert_eq!(fits, Ok(true));
    }
    writer.finish()
}

fn plain() -> Vec<u8> {
    let message = v1::Message {
        payload: "value".into(),
        key: "key".into(),
        subject: "eu.paid".into(),
        ..v1::Message::default()
    };
    written(&[message.encode_to_vec().into(), Bytes::new()])
}

/// One batch with each compression, in the forms that store bytes as they are.
pub(crate) fn batch_seeds() -> Vec<Vec<u8>> {
    let plain = plain();
    let (header, records) = plain.split_at(RECORDS_AT);
    let size = u8::try_from(records.len()).expect("the records are short");
    let gzip = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3, 1, size, 0, !size, 0xff];
    let snappy = [size, 60 << 2, size - 1];
    let framed = [
        b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01\0\0\0",
        &[size + 3][..],
        &snappy,
    ]
    .concat();
    let lz4 = [4, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82, size, 0, 0, 0x80];
    let zstd = [
        0x28,
        0xb5,
        0x2f,
        0xfd,
        0x20,
        size,
        (size << 3) | 1,
        size >> 5,
        0,
    ];
    let heads: [(u8, &[u8]); 6] = [
        (0, &[]),
        (1, &gzip),
        (2, &snappy),
        (2, &framed),
        (3, &lz4),
        (4, &zstd),
    ];
    let seeds = heads.map(|(codec, head)| {
        let mut batch = [header, head, records].concat();
        batch[ATTRIBUTES_AT + 1] = codec;
        // Only gzip needs a checksum behind the records.
        assert!(codec == 1 || convert(batch.clone()).is_some(), "{codec}");
        batch
    });
    seeds.into()
}

pub(crate) fn request_seeds() -> Vec<Vec<u8>> {
    let batch = plain();
    let length = [u8::try_from(batch.len() + 1).expect("the batch is short")];
    // Key and version, then the fields behind the client id. These versions are flexible.
    let requests: [(&[u8], &[&[u8]]); 4] = [
        (
            b"\0\0\0\x09",
            &[
                b"\0\0\xff\xff\0\0\0\x01\x02\x02t\x02\0\0\0\0",
                &length,
                &batch,
                &[0; 3],
            ],
        ),
        (b"\0\x01\0\x0c", &[&[0; 26], b"\x02\x02t\x02", &[0; 34]]),
        (b"\0\x02\0\x06", &[&[0; 6], b"\x02\x02t\x02", &[0; 19]]),
        (b"\0\x03\0\x0c", &[b"\0\x02", &[0; 16], b"\x02t\0\x01\0\0"]),
    ];
    let seeds = requests.map(|(api, body)| [api, b"\0\0\0\x01\0\x01c", &body.concat()].concat());
    for seed in &seeds {
        let read = millrace_kafka::fuzz::batches(seed.clone().into());
        assert!(read.is_some(), "{seed:?} is malformed");
    }
    seeds.into()
}
