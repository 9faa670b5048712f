//! The messages and settlements that the source of a link sends.

use bytes::Bytes;
use millrace_engine::command::{BatchHeader, Entry};
use millrace_engine::mirror::{
    DelayChange, DelaySource, DelayStep, ExchangeStage, FailedMessage, LinkFence, MirrorAppend,
    MirrorChange, MirrorRun, ProgressPage, QueueProgress, SourceMark,
};
use millrace_engine::outcome::{BodyChange, Outcome};
use millrace_engine::{Catalogue, CatalogueEntry, Shard};
use millrace_node::check_mirrored;
use millrace_records::{BatchWriter, KafkaBatch};
use millrace_storage::records::push_record;
use millrace_types::{Address, LogId, Offset, ShardId, Stamp, Wall};

use super::commands::golden_entries;
use crate::input::{Input, put_chunk};

const QUEUE: LogId = LogId::new(1);
const PARTITION: LogId = LogId::new(3);
const UNPACKED_BYTES_MAX: usize = 1 << 20;

/// A shard with a standby queue and a mirrored partition.
fn receiver() -> Shard {
    let (mut catalogue, mut shard) = (Catalogue::new(), Shard::new(ShardId::new(1)));
    let entries = golden_entries("fields/link", |_| true);
    let mut input = Input::new(&entries[0][1..]);
    while let Ok(entry) = CatalogueEntry::decode(input.chunk()) {
        catalogue.apply(catalogue.applied().next(), &entry);
    }
    for command in catalogue.commands_for(shard.id(), 0) {
        shard.apply(
            shard.applied().next(),
            &Entry::new(Stamp::default(), command),
        );
    }
    shard
}

pub(crate) fn check(bytes: &[u8]) {
    apply(bytes);
}

/// Returns the number of commands that the shard has taken.
fn apply(bytes: &[u8]) -> usize {
    let (mut input, mut shard, mut taken) = (Input::new(bytes), receiver(), 0);
    let mut ends = std::collections::BTreeMap::new();
    while let Ok(entry) = Entry::decode(input.chunk())
        && let Some(mut change) = entry.command.mirror_change().cloned()
    {
        let body = Bytes::copy_from_slice(input.chunk());
        if let MirrorChange::Append(append) = &mut change
            && check_mirrored(append, &body, UNPACKED_BYTES_MAX).is_err()
        {
            continue;
        }
        let applied = shard.apply(
            shard.applied().next(),
            &Entry::new(entry.stamp, change.into()),
        );
        taken += usize::from(applied.outcome == Outcome::Done);
        for change in applied.bodies {
            if let BodyChange::Store { log, offsets } = change {
                assert!(
                    ends.insert(log, offsets.end) <= Some(offsets.start),
                    "stored twice"
                );
            }
        }
        assert!(Shard::restore(&shard.snapshot()).expect("its own snapshot") == shard);
    }
    taken
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (mut plain, mut packed) = (Vec::new(), BatchWriter::default());
    for offset in (0..3).map(Offset::new) {
        let message = Bytes::from_static(b"\x0a\x02hi");
        push_record(&mut plain, &message);
        packed
            .push(offset, Wall::default(), message, usize::MAX)
            .expect("it is a message");
    }
    let packed = packed.finish();

    let page = ProgressPage {
        source: source(QUEUE),
        offsets: at(0)..at(20),
        alive: vec![at(3)..at(4), at(13)..at(15)],
        failed: vec![FailedMessage {
            offset: at(13),
            attempts: 2,
            until: None,
            parked: Some("no".into()),
        }],
        ..ProgressPage::default()
    };
    let progress = MirrorChange::Queue(QueueProgress {
        log: QUEUE,
        epoch: 1,
        round: 1,
        page,
    });
    let stories = [
        [
            append(QUEUE, 0, &plain),
            append(QUEUE, 10, &plain),
            (progress, Vec::new()),
        ],
        [
            append(PARTITION, 0, &plain),
            append(PARTITION, 10, &packed),
            append(PARTITION, 20, &plain),
        ],
        delays().map(|change| (change, Vec::new())),
    ];
    Vec::from(stories.map(|story| {
        let mut input = Vec::new();
        for (change, body) in story {
            put_chunk(
                &mut input,
                &Entry::new(Stamp::default(), change.into()).encode(),
            );
            put_chunk(&mut input, &body);
        }
        assert_eq!(apply(&input), 3, "a seed is valid");
        input
    }))
}

/// Makes an exchange a mirror, copies two delayed messages, and removes one.
fn delays() -> [MirrorChange; 3] {
    let exchange: Address = "topic/test/later".parse().expect("an address");
    let fence = LinkFence {
        revision: 100,
        epochs: [1].into(),
        exchanges: [(exchange.clone(), ExchangeStage::Mirror)].into(),
        ..LinkFence::default()
    };
    let source = DelaySource {
        cluster: "east".into(),
        shard: ShardId::new(1),
        life: 0,
    };
    let key = |body| (Wall::from_millis(body), at(body));
    let append = DelayStep::Append {
        source: source.clone(),
        from: at(0),
        to: at(9),
        messages: vec![(key(2), 10), (key(5), 20)],
    };
    let (first, end) = (Some(key(5)), at(9));
    let change = |step| {
        MirrorChange::Delayed(DelayChange {
            exchange: exchange.clone(),
            epoch: 1,
            step,
        })
    };
    [
        MirrorChange::Fence(fence),
        change(append),
        change(DelayStep::Remove { source, first, end }),
    ]
}

fn source(log: LogId) -> SourceMark {
    SourceMark {
        log,
        first: at(1),
        ..SourceMark::default()
    }
}

fn append(log: LogId, from: u64, body: &[u8]) -> (MirrorChange, Vec<u8>) {
    let is_packed = KafkaBatch::parse(body.to_vec().into()).is_ok();
    let run = MirrorRun {
        first: at(from + 2),
        stored_at: Wall::from_millis(from),
        batch: BatchHeader {
            count: 3,
            bytes: body.len() as u64,
            is_packed,
            ..BatchHeader::default()
        },
        live: Vec::from_iter(is_packed.then(|| at(from + 3)..at(from + 5))),
    };
    let (skips, runs) = (Vec::from_iter(Some(at(from + 6)..at(from + 9))), vec![run]);
    let (source, from, to) = (source(log), at(from), at(from + 10));
    (
        MirrorChange::Append(MirrorAppend {
            log,
            epoch: 1,
            source,
            from,
            to,
            skips,
            runs,
        }),
        body.to_vec(),
    )
}

const fn at(offset: u64) -> Offset {
    Offset::new(offset)
}
