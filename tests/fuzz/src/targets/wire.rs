//! Requests of clients, as they arrive from the network.

use bytes::Bytes;
use millrace_engine::{Catalogue, CatalogueCommand, CatalogueEntry};
use millrace_proto::v1;
use millrace_server::fuzz;
use millrace_storage::records;
use millrace_types::{Elapsed, LogIndex, Refusal, Stamp, Wall};
use prost::Message as _;

use crate::input::Input;

/// Upper bound for a message of the addressed queue or topic.
const MESSAGE_BYTES_MAX: u32 = 1024;
/// Upper bound for an encoded error. It is sent in the trailers of a call, and proxies allow about
/// 8 KiB for all trailers.
const REFUSAL_BYTES_MAX: usize = 4096;

/// Kinds of requests, selected by the first byte of an input.
const PUBLISH: u8 = 0;
const BATCH: u8 = 1;
const SETTLE: u8 = 2;
const READ: u8 = 3;
const KINDS: u8 = 4;

pub(crate) fn requests(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let kind = input.byte() % KINDS;
    let rest = Bytes::copy_from_slice(input.rest());
    match kind {
        PUBLISH => publish(rest),
        BATCH => sealed_batch(rest),
        SETTLE => settle(rest),
        _ => read(rest),
    }
}

fn publish(bytes: Bytes) {
    let Ok(request) = v1::PublishRequest::decode(bytes) else {
        return;
    };
    accepted(fuzz::address(&request.address));
    for message in &request.messages {
        accepted(fuzz::message(message, MESSAGE_BYTES_MAX));
    }
    for batch in &request.batches {
        one_batch(batch);
    }
}

/// Checks a batch with any records and a valid checksum. The first byte is the number of records.
fn sealed_batch(mut records: Bytes) {
    let count = records.first().copied().unwrap_or(0);
    records = records.slice(1.min(records.len())..);
    one_batch(&v1::RecordBatch {
        count: count.into(),
        crc32c: crc32c::crc32c(&records),
        records,
        ..v1::RecordBatch::default()
    });
}

fn one_batch(batch: &v1::RecordBatch) {
    let Some(keys) = accepted(fuzz::batch(batch, MESSAGE_BYTES_MAX)) else {
        return;
    };
    records::check(&batch.records, batch.count).expect("a checked batch can be stored");
    let split = records::split(batch.records.clone());
    let messages: Vec<Bytes> = split.collect::<Result<_, _>>().expect("checked");
    assert_eq!(u32::try_from(messages.len()), Ok(batch.count));
    let mut seen = Vec::new();
    for message in messages {
        let message = v1::Message::decode(message).expect("a checked message");
        let key = message.key_bytes().map(<[u8]>::to_vec);
        if key.is_some() && seen.last() != key.as_ref() {
            seen.extend(key);
        }
    }
    assert_eq!(keys, seen);
}

fn settle(bytes: Bytes) {
    let Ok(request) = v1::SettleRequest::decode(bytes) else {
        return;
    };
    let tags: usize = request.settlements.iter().map(|one| one.tags.len()).sum();
    let entries = fuzz::settlements(request.settlements);
    assert_eq!(entries.len(), tags, "every tag has an answer");
    for entry in entries {
        accepted(entry.map_err(|(_, refusal)| refusal));
    }
}

fn read(bytes: Bytes) {
    if let Ok(request) = v1::ReadRequest::decode(bytes.clone()) {
        accepted(fuzz::address(&request.address));
        accepted(fuzz::position(request.from));
    }
    if let Ok(request) = v1::ReceiveRequest::decode(bytes)
        && let Some(lease) = &request.lease
    {
        accepted(fuzz::lease(lease));
    }
}

/// Returns the value of a successful result. For a refusal, checks that it is short.
fn accepted<T>(answer: Result<T, Refusal>) -> Option<T> {
    match answer {
        Ok(value) => Some(value),
        Err(refusal) => {
            let bytes = fuzz::error(refusal.clone()).encoded_len();
            assert!(
                bytes <= REFUSAL_BYTES_MAX,
                "{bytes} bytes of refusal: {refusal:?}"
            );
            None
        }
    }
}

/// Applies a change of the topology to a new catalogue.
pub(crate) fn topology(bytes: &[u8]) {
    let Ok(request) = v1::ApplyTopologyRequest::decode(bytes) else {
        return;
    };
    let objects = request.upserts.clone();
    let Some(delta) = accepted(fuzz::delta(request)) else {
        return;
    };
    assert_eq!(delta.upserts.len(), objects.len());
    for (declared, object) in delta.upserts.iter().zip(&objects) {
        let kept = v1::TopologyObject::decode(declared.wire.clone()).expect("its own encoding");
        assert_eq!(&kept, object, "an object is stored unchanged");
    }
    let mut catalogue = Catalogue::new();
    let commands = [
        CatalogueCommand::Init { data_shards: 2 },
        CatalogueCommand::ApplyTopology {
            base_revision: 0,
            upserts: delta.upserts,
            removals: delta.removals,
        },
    ];
    for (index, command) in (1..).zip(commands) {
        let stamp = Stamp {
            wall: Wall::from_millis(index),
            elapsed: Elapsed::from_millis(index),
        };
        let entry = CatalogueEntry { stamp, command };
        let again = CatalogueEntry::decode(&entry.encode()).expect("its own encoding");
        accepted(catalogue.apply(LogIndex::new(index), &again).outcome);
    }
}

/// A message with fields of all types.
fn message() -> v1::Message {
    v1::Message {
        payload: Bytes::from_static(b"payload"),
        key: "key".to_owned(),
        subject: "orders.eu.created".to_owned(),
        headers: vec![
            v1::Header {
                name: "region".to_owned(),
                value: Some(v1::header::Value::Text("eu".to_owned())),
            },
            v1::Header {
                name: "tried".to_owned(),
                value: Some(v1::header::Value::List(v1::HeaderList {
                    entries: vec![v1::Header::default()],
                })),
            },
        ],
        id: "id".to_owned(),
        priority: Some(4),
        ttl: Some(seconds(60)),
        origin: Some(v1::Origin {
            protocol: "amqp-0-9-1".to_owned(),
            header: Bytes::from_static(b"header"),
        }),
        ..v1::Message::default()
    }
}

pub(crate) fn request_seeds() -> Vec<Vec<u8>> {
    let message = message();
    let record = message.encode_length_delimited_to_vec();
    let records = Bytes::from([record.as_slice(), record.as_slice()].concat());
    let publish = v1::PublishRequest {
        address: "queue/default/orders".to_owned(),
        messages: vec![message],
        batches: vec![v1::RecordBatch {
            count: 2,
            crc32c: crc32c::crc32c(&records),
            records: records.clone(),
            producer: Some(v1::Producer {
                id: Bytes::from_static(b"fuzz"),
                sequence: 3,
                floor: 2,
                order: None,
            }),
            age_ms: 9,
            ..v1::RecordBatch::default()
        }],
        acknowledge: v1::Acknowledge::OnReceipt.into(),
        partition: Some(1),
        ignore_keys: true,
        require_route: true,
    };
    let settle = v1::SettleRequest {
        settlements: vec![v1::Settlement {
            tags: vec![Bytes::from_static(&[1; 37]), Bytes::from_static(&[2; 65])],
            outcome: v1::settlement::Outcome::Retry.into(),
            delay: Some(seconds(3)),
            note: "why".to_owned(),
            lease: None,
        }],
        ..v1::SettleRequest::default()
    };
    let read = v1::ReadRequest {
        address: "topic/default/events".to_owned(),
        from: Some(v1::Position {
            at: Some(v1::position::At::Offset(7)),
        }),
        ..v1::ReadRequest::default()
    };
    let seed = |kind: u8, bytes: &[u8]| [&[kind], bytes].concat();
    vec![
        seed(PUBLISH, &publish.encode_to_vec()),
        seed(BATCH, &[&[2], &*records].concat()),
        seed(SETTLE, &settle.encode_to_vec()),
        seed(READ, &read.encode_to_vec()),
    ]
}

fn seconds(seconds: i64) -> prost_types::Duration {
    prost_types::Duration { seconds, nanos: 0 }
}

/// The seeds of `yaml` as requests to apply a topology.
pub(crate) fn topology_seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for yaml in super::yaml::seeds() {
        let text = String::from_utf8_lossy(&yaml);
        let Ok(mut upserts) = millrace_crds::load(&text) else {
            continue;
        };
        for object in &mut upserts {
            (object.uid, object.generation) = ("uid".to_owned(), 1);
        }
        let removals = vec![v1::Removal {
            address: "queue/default/gone".to_owned(),
            uid: "uid".to_owned(),
        }];
        let request = v1::ApplyTopologyRequest {
            upserts,
            removals,
            ..v1::ApplyTopologyRequest::default()
        };
        seeds.push(request.encode_to_vec());
    }
    seeds
}
