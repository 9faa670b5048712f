//! Decides which bodies the receiver of a snapshot keeps, and what is left to send. Pure.
//!
//! Replicas have the same messages at the same offsets, but in different runs. The receiver keeps
//! one of its runs, whole, if all of this holds:
//!
//! - The sender's checkpoint lists all that is discarded there, or a removed message could return.
//!   It does not list the holes of `thin`. The receiver's own holes are committed discards.
//! - The last message of the run's neighbours is the same at the sender. Histories that have parted
//!   stay apart, so this vouches for the earlier messages. If any one differs, nothing is kept.
//! - The sender can leave out whole frames.
//!
//! The work on the disk depends on the number of logs, not on their length.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use millrace_types::{LogId, Wall};
use serde::{Deserialize, Serialize};

use crate::checkpoint::{ListedLog, Manifest};
use crate::envelope::{self, Kind};
use crate::range_set::RangeSet;
use crate::store::run::Run;

pub(super) const DIFFERENCE: Kind = Kind {
    magic: *b"MRDIFFER",
    version: 1,
    // Each run of an offer can add a range and two pieces.
    payload_bytes_max: 64 << 20,
};

/// Runs of a log that follow each other, as the receiver offers them.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OfferedRuns {
    pub(super) log: LogId,
    /// First offset of the first run.
    pub(super) first: u64,
    /// Number of offsets in each run.
    pub(super) lengths: Vec<u32>,
    /// Checksum of the last message of the last run.
    pub(super) checksum: u32,
}

/// Looks into the sender's runs. `None` also stands for data that cannot be read.
pub(super) trait RunReader {
    /// Checksum of the message at `offset`, with that offset and its time.
    fn checksum(&self, log: LogId, run: &Run, offset: u64) -> Option<u32>;

    /// Place in the run and time of the frame that begins at `offset`.
    fn frame_at(&self, log: LogId, run: &Run, offset: u64) -> Option<(u32, Wall)>;

    /// The end of the last frame that begins within `offsets`, and the messages of these frames.
    fn count(&self, log: LogId, run: &Run, offsets: &Range<u64>) -> Option<(u64, u32)>;

    /// True if checkpoints list all that the log has discarded.
    fn lists_holes(&self, log: LogId) -> bool;
}

/// The sender's answer to an offer.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Difference {
    /// Checksum of the offer.
    pub(super) offer_crc: u32,
    /// The offsets that the receiver takes from its own runs.
    pub(super) kept: Vec<(LogId, Range<u64>)>,
    /// What is sent of the runs that are partly kept, by log and offset.
    pieces: Vec<RunPiece>,
}

/// Neighbouring frames of a run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct RunPiece {
    /// Counted from the start of the run.
    at: u32,
    bytes: u32,
    oldest: Wall,
    /// One past the last offset.
    end: u64,
    messages: u32,
}

/// A log of the sender's checkpoint.
struct SentLog<'a> {
    id: LogId,
    runs: &'a [Run],
    /// The offsets that are discarded or in no run.
    dead: RangeSet,
}

impl OfferedRuns {
    fn ranges(&self) -> Vec<Range<u64>> {
        let mut at = self.first;
        let range = |length: &u32| {
            let start = at;
            at = at.saturating_add(u64::from(*length));
            start..at
        };
        self.lengths.iter().map(range).collect()
    }
}

impl Difference {
    /// Answers an encoded offer. One that is not valid gets everything.
    pub(super) fn decide(manifest: &Manifest, offer: &[u8], reader: &impl RunReader) -> Self {
        let offered: Vec<OfferedRuns> = postcard::from_bytes(offer).unwrap_or_default();
        let decided = choose(manifest, &offered, reader).and_then(|kept| {
            let mut pieces = Vec::new();
            remainder(manifest.clone(), &kept, |log, run, offsets| {
                let piece = piece(reader, log, run, offsets)?;
                pieces.push(piece);
                Some(piece)
            })?;
            Some(Self {
                offer_crc: crc32c::crc32c(offer),
                kept,
                pieces,
            })
        });
        decided.unwrap_or_default()
    }

    /// The sender's manifest with only the runs that are sent. `None` if these and the kept offsets
    /// do not make up all of its messages.
    pub(super) fn apply(&self, manifest: Manifest) -> Option<Manifest> {
        let mut pieces = self.pieces.iter().copied();
        let rest = remainder(manifest, &self.kept, |_, _, _| pieces.next())?;
        pieces.next().is_none().then_some(rest)
    }

    pub(super) fn encode(&self) -> Bytes {
        let payload = postcard::to_vec(self).expect("plain data in memory encodes");
        let payload = [Bytes::from(payload)];
        let header = envelope::header(DIFFERENCE, &payload);
        [&header[..], &payload[0][..]].concat().into()
    }

    /// `None` if the bytes are damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let decoded: Self = postcard::from_bytes(bytes.get(envelope::HEADER_BYTES..)?).ok()?;
        (decoded.encode() == *bytes).then_some(decoded)
    }
}

/// The offsets that the receiver keeps; `None` if it has another history.
fn choose(
    manifest: &Manifest,
    offered: &[OfferedRuns],
    reader: &impl RunReader,
) -> Option<Vec<(LogId, Range<u64>)>> {
    let mut kept = Vec::new();
    for of_log in offered.chunk_by(|one, other| one.log == other.log) {
        let place = (manifest.logs).binary_search_by_key(&of_log[0].log, |listed| listed.log);
        let Ok(log) = place.map(|place| SentLog::new(&manifest.logs[place])) else {
            continue;
        };
        let lists_holes = reader.lists_holes(log.id);
        for runs in of_log {
            let ranges = runs.ranges();
            let last = ranges.last().and_then(|last| last.end.checked_sub(1));
            let own = last.and_then(|last| reader.checksum(log.id, log.run_at(last)?, last));
            match own {
                Some(own) if own == runs.checksum => {}
                Some(own) => {
                    tracing::warn!(
                        log = log.id.get(),
                        offset = last,
                        own,
                        theirs = runs.checksum,
                        "the receiver of a snapshot has another message; it keeps nothing"
                    );
                    return None;
                }
                None => continue,
            }
            let groups = ranges.split(|range| !log.may_keep(range, lists_holes));
            let groups = groups.filter_map(|group| log.between_frames(group, reader));
            kept.extend(groups.map(|range| (log.id, range)));
        }
    }
    Some(kept)
}

/// Takes the kept offsets out of a manifest's runs. `piece` finds the frames of what is left.
fn remainder(
    mut manifest: Manifest,
    kept: &[(LogId, Range<u64>)],
    mut piece: impl FnMut(LogId, &Run, &Range<u64>) -> Option<RunPiece>,
) -> Option<Manifest> {
    let mut by_log = BTreeMap::<LogId, RangeSet>::new();
    for (log, range) in kept {
        by_log.entry(*log).or_default().insert(range.clone());
    }
    for listed in &mut manifest.logs {
        let Some(kept) = by_log.remove(&listed.log) else {
            continue;
        };
        let (log, mut runs) = (SentLog::new(listed), Vec::new());
        for run in log.runs {
            if !kept.touches(run.range()) {
                runs.push(*run);
                continue;
            }
            for offsets in kept.gaps(run.range()) {
                if log.dead.covers(offsets.clone()) || millrace_types::mutant!(PartlyKeptNotSent) {
                    continue;
                }
                let found = piece(log.id, run, &offsets)?;
                runs.push(Run {
                    file: run.file,
                    first: offsets.start,
                    end: found.end,
                    oldest: found.oldest,
                    at: run.at.checked_add(found.at)?,
                    bytes: found.bytes,
                    index_bytes: 0,
                    messages: found.messages,
                });
            }
        }
        // The kept runs can have messages where the sender has no run any more.
        let dead = log.dead.within(0..log.runs.last()?.end);
        listed.discarded = dead.into_iter().map(|it| (it.start, it.end)).collect();
        listed.runs = runs;
    }
    by_log.is_empty().then_some(manifest)
}

fn piece(reader: &impl RunReader, log: LogId, run: &Run, offsets: &Range<u64>) -> Option<RunPiece> {
    let (at, oldest) = reader.frame_at(log, run, offsets.start)?;
    let end = match offsets.end == run.end {
        true => run.bytes,
        false => reader.frame_at(log, run, offsets.end)?.0,
    };
    let bytes = end.checked_sub(at)?;
    let (end, messages) = match run.has_holes() {
        true => reader.count(log, run, offsets)?,
        false => (offsets.end, (offsets.end - offsets.start).try_into().ok()?),
    };
    Some(RunPiece {
        at,
        bytes,
        oldest,
        end,
        messages,
    })
}

impl<'a> SentLog<'a> {
    fn new(listed: &'a ListedLog) -> Self {
        let (mut dead, mut at) = (RangeSet::default(), 0);
        for run in &listed.runs {
            dead.insert(at..run.first);
            at = run.end;
        }
        for &(start, end) in &listed.discarded {
            dead.insert(start..end);
        }
        Self {
            id: listed.log,
            runs: &listed.runs,
            dead,
        }
    }

    /// The runs that end after this offset.
    fn runs_from(&self, offset: u64) -> &'a [Run] {
        &self.runs[self.runs.partition_point(|run| run.end <= offset)..]
    }

    fn run_at(&self, offset: u64) -> Option<&'a Run> {
        let next = self.runs_from(offset).first();
        next.filter(|run| run.first <= offset)
    }

    /// True if some of these offsets are alive, and the checkpoint tells exactly which.
    fn may_keep(&self, offsets: &Range<u64>, lists_holes: bool) -> bool {
        let later = self.runs_from(offsets.start).iter();
        let mut overlapping = later.take_while(|run| run.first < offsets.end);
        !self.dead.covers(offsets.clone()) && (lists_holes || !overlapping.any(Run::has_holes))
    }

    /// Drops ranges at both ends until the live messages around them can be sent as whole frames.
    fn between_frames(
        &self,
        mut ranges: &[Range<u64>],
        reader: &impl RunReader,
    ) -> Option<Range<u64>> {
        let splits = |at: u64, outside: fn(&Run, u64) -> Range<u64>| {
            let run = self.run_at(at).filter(|run| run.first < at);
            run.is_some_and(|run| {
                !self.dead.covers(outside(run, at)) && reader.frame_at(self.id, run, at).is_none()
            })
        };
        while splits(ranges.first()?.start, |run, at| run.first..at) {
            ranges = &ranges[1..];
        }
        while splits(ranges.last()?.end, |run, at| at..run.end) {
            ranges = &ranges[..ranges.len() - 1];
        }
        Some(ranges.first()?.start..ranges.last()?.end)
    }
}
