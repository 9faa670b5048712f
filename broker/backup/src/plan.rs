//! Decides which chunks of an earlier backup a shard uses again, and what it has to send. Pure.
//!
//! The message at an offset never changes, so an earlier chunk stands for its offsets, whichever of
//! them have died since: a restore drops what the outline does not list. A chunk is sent anew if
//! its pack is unfit or mostly dead, to join it with other small ones, or if a recovery has brought
//! messages back that it may lack.

use std::collections::VecDeque;

use millrace_storage::{LogOutline, LogRange, ShardOutline};

use crate::pack::LENGTH_BYTES;
use crate::pack_list::PackEntry;
use crate::shard_index::{ShardIndex, StoredChunk};

/// A pack is given up when less than one in so many of its bytes is needed.
const PACK_SHARE_MIN: u64 = 3;
/// Small chunks at the end of a log that are worth joining.
const JOINED_CHUNKS_MIN: usize = 8;
/// A joined chunk is at least so many times as large as each of its parts. This bounds how often a
/// message is sent.
const JOINED_GROWTH_MIN: u64 = 4;
/// Bytes that joining may send even if there are no new messages.
const JOINED_BYTES_FREE: u64 = 16 << 10;

/// A shard in the backup that an increment builds on.
#[derive(Debug)]
pub(crate) struct ShardBase {
    pub(crate) index: ShardIndex,
    /// For each pack of the index its entry; `None` if it is lost, damaged or too old.
    pub(crate) packs: Vec<Option<PackEntry>>,
}

/// How a shard gets into a backup.
#[derive(Debug)]
pub(crate) struct ShardPlan {
    /// The earlier packs that stay in use.
    pub(crate) packs: Vec<PackEntry>,
    /// For each log of the outline the chunks that stay in use. They refer to `packs`.
    pub(crate) chunks: Vec<Vec<StoredChunk>>,
    pub(crate) to_send: VecDeque<LogRange>,
    /// An estimate of the size of `to_send`.
    pub(crate) bytes_to_send: u64,
}

impl ShardPlan {
    /// `chunk_bytes` is the size that a chunk should have.
    pub(crate) fn new(outline: &ShardOutline, base: Option<&ShardBase>, chunk_bytes: u64) -> Self {
        let mut chunks = vec![Vec::new(); outline.logs.len()];
        let mut packs = Vec::new();
        if let Some(base) = base {
            for (log, kept) in outline.logs.iter().zip(&mut chunks) {
                let Some((before, earlier)) = base.index.log(log.log) else {
                    continue;
                };
                kept.extend(earlier.iter().filter(|chunk| {
                    base.packs[chunk.pack].is_some()
                        && (1..=chunk.messages).contains(&log.live.count(chunk.offsets()))
                        && log.may_reuse(before, chunk.offsets())
                }));
            }
            join_small(outline, &mut chunks, chunk_bytes);
            packs = keep_dense_packs(outline, &mut chunks, &base.packs);
        }
        let logs = outline.logs.iter().zip(&chunks);
        let to_send =
            logs.flat_map(|(log, kept)| log.uncovered(kept.iter().map(StoredChunk::offsets)));
        Self {
            to_send: to_send.collect(),
            bytes_to_send: bytes_uncovered(outline, &chunks),
            packs,
            chunks,
        }
    }
}

/// Drops runs of small chunks from the ends of logs, so that they are sent as one. Otherwise each
/// backup would add a chunk to each log, and outlines would outgrow the increments. This sends at
/// most about as much as is new, and begins where it saves most.
fn join_small(outline: &ShardOutline, chunks: &mut [Vec<StoredChunk>], chunk_bytes: u64) {
    let mut budget = bytes_uncovered(outline, chunks).max(JOINED_BYTES_FREE);
    let tails = chunks.iter().enumerate();
    let tails = tails.filter_map(|(log, kept)| Some((log, small_tail(kept, chunk_bytes)?)));
    let mut tails: Vec<_> = tails.collect();
    tails.sort_by_key(|(_, tail)| tail.bytes / tail.chunks as u64);
    for (log, tail) in tails {
        if let Some(left) = budget.checked_sub(tail.bytes) {
            budget = left;
            let stay = chunks[log].len() - tail.chunks;
            chunks[log].truncate(stay);
        }
    }
}

/// The last chunks of a log.
#[derive(Clone, Copy)]
struct Tail {
    chunks: usize,
    bytes: u64,
}

/// The longest tail of similar chunks that fits into one.
fn small_tail(kept: &[StoredChunk], chunk_bytes: u64) -> Option<Tail> {
    let (mut bytes, mut largest, mut found) = (0, 0, None);
    for (chunks, chunk) in (1..).zip(kept.iter().rev()) {
        bytes += u64::from(chunk.extent.bytes);
        largest = largest.max(u64::from(chunk.extent.bytes));
        if bytes > chunk_bytes {
            break;
        }
        if chunks >= JOINED_CHUNKS_MIN && bytes >= largest * JOINED_GROWTH_MIN {
            found = Some(Tail { chunks, bytes });
        }
    }
    found
}

/// Drops the chunks in packs that are mostly dead. Returns the other packs, and lets the chunks
/// refer to them.
fn keep_dense_packs(
    outline: &ShardOutline,
    chunks: &mut [Vec<StoredChunk>],
    earlier: &[Option<PackEntry>],
) -> Vec<PackEntry> {
    let mut needed = vec![0; earlier.len()];
    for (log, kept) in outline.logs.iter().zip(&*chunks) {
        for chunk in kept {
            let bytes = u64::from(chunk.extent.bytes) + u64::from(LENGTH_BYTES);
            needed[chunk.pack] += share(bytes, log.live.count(chunk.offsets()), chunk.messages);
        }
    }
    let mut packs = Vec::new();
    let mut places = Vec::with_capacity(earlier.len());
    for (pack, needed) in earlier.iter().zip(needed) {
        let pack = pack.filter(|pack| needed * PACK_SHARE_MIN >= u64::from(pack.bytes));
        places.push(pack.map(|_| packs.len()));
        packs.extend(pack);
    }
    for kept in chunks {
        kept.retain_mut(|chunk| places[chunk.pack].map(|at| chunk.pack = at).is_some());
    }
    packs
}

/// An estimate of the size of the live messages that no chunk has.
fn bytes_uncovered(outline: &ShardOutline, chunks: &[Vec<StoredChunk>]) -> u64 {
    let uncovered = |(log, kept): (&LogOutline, &Vec<StoredChunk>)| {
        let covered: u64 = kept
            .iter()
            .map(|chunk| log.live.count(chunk.offsets()))
            .sum();
        let all = log.live.messages();
        share(log.bytes, all.saturating_sub(covered), all)
    };
    outline.logs.iter().zip(chunks).map(uncovered).sum()
}

/// `bytes` times `part` divided by `whole`.
pub(crate) fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = u128::from(bytes) * u128::from(part) / u128::from(whole.max(1));
    share.try_into().unwrap_or(u64::MAX)
}
