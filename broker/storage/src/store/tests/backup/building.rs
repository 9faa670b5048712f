//! What the builder refuses, and how a built shard goes on.

use super::exporting::append_large;
use super::*;
use crate::store::segment::{self, FrameHeader, Layout};

/// A backup of the offsets 0 to 30, in three chunks.
fn backup() -> (ShardOutline, Vec<FrameChunk>) {
    let replica = Replica::new();
    for first in [0, 10, 20] {
        append(&replica.store, LOG, first..first + 10);
    }
    let export = replica.export();
    (export.outline().clone(), increment(&export, &[], 1))
}

/// The reason why these chunks are refused. The shard must be without a checkpoint then.
fn refusal(outline: &ShardOutline, chunks: &[FrameChunk]) -> String {
    let dir = open_dir(&MemoryDisk::new());
    let refused = build(&dir, outline, chunks).unwrap_err().to_string();
    assert_eq!(Checkpoint::load(&dir, SHARD).unwrap(), None);
    let checked = ShardCheck::new(outline.clone()).and_then(|mut check| {
        chunks.iter().try_for_each(|chunk| check.add(chunk))?;
        check.finish()
    });
    assert_eq!(checked.unwrap_err().to_string(), refused);
    refused
}

#[test]
fn a_missing_message_is_named() {
    let (outline, chunks) = backup();
    for (lost, offset) in [(0, 0), (1, 10), (2, 20)] {
        let mut chunks = chunks.clone();
        chunks.remove(lost);
        let expected = format!("the message at offset {offset} of log 7 is missing");
        assert_eq!(refusal(&outline, &chunks), expected);
    }
}

#[test]
fn a_chunk_that_is_altered_cut_or_of_another_shard_is_refused() {
    let (mut outline, chunks) = backup();
    let with = |bytes: Vec<u8>| {
        let mut chunks = chunks.clone();
        chunks[1].bytes = bytes.into();
        refusal(&outline, &chunks)
    };
    let expected = "the messages of log 7 from offset 10 on are corrupt";
    for at in (0..chunks[1].bytes.len()).step_by(7).skip(1) {
        let mut altered = chunks[1].bytes.to_vec();
        altered[at] ^= 4;
        assert!(with(altered).starts_with(expected));
        assert!(with(chunks[1].bytes[..at].to_vec()).starts_with(expected));
    }
    outline.shard = ShardId::new(2);
    assert!(refusal(&outline, &chunks).ends_with("the checksum does not match"));
}

#[test]
fn a_frame_with_a_valid_checksum_and_too_few_records_is_refused() {
    let (outline, mut chunks) = backup();
    let (seed, content) = (segment::seed(SHARD, LOG), &b"\x03one"[..]);
    let header = FrameHeader::new(
        Layout::Dense,
        (0..10, 10),
        Wall::default(),
        &[content],
        seed,
    );
    let mut bytes = Vec::new();
    header.encode(seed, &mut bytes);
    chunks[0].bytes = [&bytes, content].concat().into();

    assert!(refusal(&outline, &chunks).ends_with("the content is not valid"));
}

#[test]
fn an_outline_that_contradicts_itself_is_refused() {
    let (outline, chunks) = backup();
    let changes: [fn(&mut Vec<LogOutline>); 3] = [
        |logs| logs.push(logs[0].clone()),
        |logs| logs[0].end = Offset::new(29),
        |logs| logs[0].live = LiveOffsets::default(),
    ];
    for change in changes {
        let mut outline = outline.clone();
        change(&mut outline.logs);
        let expected = "the list of the messages of shard 1 is not valid";
        assert_eq!(refusal(&outline, &chunks), expected);
    }
}

#[test]
fn a_shard_with_data_is_not_built_over() {
    let (outline, chunks) = backup();
    let (mut with_bodies, mut without) = (Replica::new(), Replica::new());
    append(&with_bodies.store, LOG, 0..3);
    for replica in [&mut with_bodies, &mut without] {
        replica.checkpoint();
        let operations = replica.disk.operations();

        let refused = build(&replica.dir, &outline, &chunks);

        assert!(matches!(refused, Err(BuildError::Occupied { .. })));
        assert_eq!(replica.disk.operations(), operations);
    }
}

#[test]
fn a_crash_at_any_point_leaves_the_whole_shard_or_no_checkpoint() {
    let (outline, chunks) = backup();
    for operations in 0.. {
        let disk = MemoryDisk::new();
        let dir = open_dir(&disk);
        disk.crash_after(operations, Crash::DropAll);
        let built = build(&dir, &outline, &chunks);
        drop(dir);
        if built.is_ok() {
            assert!(operations > 4);
            return;
        }
        let found = present(&Replica::on(disk.duplicate()).store, LOG);
        let has_checkpoint = Checkpoint::load(&open_dir(&disk), SHARD).unwrap().is_some();
        assert_eq!(found.len(), if has_checkpoint { 30 } else { 0 });
    }
}

#[test]
fn large_logs_get_segments_of_their_own_though_their_chunks_alternate() {
    let (replica, other) = (Replica::new(), LogId::new(8));
    append_large(&replica.store, LOG, 0, 12);
    append_large(&replica.store, other, 0, 12);
    append(&replica.store, LogId::new(9), 0..3);
    let export = replica.export();
    let mut chunks = increment(&export, &[], 250_000);
    chunks.sort_by_key(|chunk| chunk.first);

    let mut restored = Replica::restored(export.outline(), &chunks);

    assert_eq!(restored.segments().len(), 3);
    restored.scrub();
    restored.store.discard_all(other);
    restored.checkpoint();
    assert_eq!(restored.segments().len(), 2);
    let found = restored.store.read(LOG, Offset::new(0), EVERYTHING);
    assert_eq!(found.unwrap().len(), 12);
}

#[test]
fn a_restored_queue_with_gaps_frees_its_segment_when_its_messages_are_settled() {
    let replica = Replica::new();
    append(&replica.store, LOG, 0..10);
    discard(&replica.store, LOG, 2..4);
    discard(&replica.store, LOG, 8..10);
    let mut restored = restore(&replica.export());

    discard(&restored.store, LOG, 0..2);
    discard(&restored.store, LOG, 4..8);
    restored.checkpoint();

    assert_eq!(
        (restored.segments().len(), restored.store.stats().logs),
        (0, 0)
    );
}
