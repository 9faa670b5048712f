//! What the receiver of a snapshot has already: the runs of its state in force, and those of
//! earlier transfers that did not end. Both are durable, and have only committed messages. The
//! sender decides which of them are kept (`difference`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::{LogId, Wall};

use super::difference::{Difference, OfferedRuns, RunReader};
use super::finished::FinishedSegment;
use super::layout;
use crate::checkpoint::{ListedSegment, Manifest};
use crate::error::{DiskFailure, OpenError};
use crate::range_set::RangeSet;
use crate::records;
use crate::store::run::Run;
use crate::store::{Store, index};

/// Upper bound of the groups of runs in an offer. Each costs both nodes a few reads, so only the
/// largest are offered.
const GROUPS_MAX: usize = 4096;
/// Upper bound of the runs in an offer, which keeps it below 1 MiB.
const RUNS_MAX: usize = 160_000;
/// The last runs of a longer group are a group of their own.
const TAIL_RUNS: usize = 4;

/// The bodies that a store offers to keep. Their segments stay until the import ends.
pub struct Offer {
    encoded: Bytes,
    /// By log and first offset.
    runs: BTreeMap<(LogId, u64), Run>,
    segments: BTreeMap<u64, ListedSegment>,
}

/// The runs of an offer that become part of the new state.
#[derive(Default)]
pub(super) struct KeptRuns {
    runs: Vec<(LogId, Run)>,
    segments: Vec<ListedSegment>,
}

impl Store {
    /// Lists the bodies that a snapshot need not bring. The shard must have no import and no staged
    /// snapshot. Blocks on the disk.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn offer(self: &Arc<Self>) -> Result<Offer, OpenError> {
        let (own, mut segments) = self.lend_all();
        let mut arrived = Vec::new();
        for number in layout::staged_segments(self)?.into_iter().rev() {
            if let Some(found) = FinishedSegment::read(&self.dir, self.shard, number) {
                segments.insert(number, found.segment);
                arrived.extend(found.runs);
            }
        }
        // This store must not cache the files of an import, whose numbers are used again.
        let apart = self.open_successor(&Manifest::default())?;
        let mut taken = BTreeMap::new();
        let mut groups = Vec::new();
        for (store, runs) in [(&apart, arrived), (self, own)] {
            let of_store = neighbours(runs, &mut taken).into_iter();
            groups.extend(of_store.map(|(log, runs)| (store, log, runs)));
        }
        let bytes = |runs: &[Run]| runs.iter().map(|run| u64::from(run.bytes)).sum::<u64>();
        groups.sort_by_cached_key(|(_, _, runs)| Reverse(bytes(runs)));
        let (mut offered, mut all) = (Vec::new(), BTreeMap::new());
        for (store, log, mut runs) in groups.into_iter().take(GROUPS_MAX) {
            runs.truncate(RUNS_MAX - all.len());
            let last = runs.last();
            if let Some(checksum) = last.and_then(|run| store.checksum(log, run, run.end - 1)) {
                offered.push(OfferedRuns {
                    log,
                    first: runs[0].first,
                    lengths: runs.iter().filter_map(length).collect(),
                    checksum,
                });
                all.extend(runs.into_iter().map(|run| ((log, run.first), run)));
            }
        }
        offered.sort_unstable_by_key(|runs| (runs.log, runs.first));
        let encoded = postcard::to_vec(&offered).expect("plain data in memory encodes");
        Ok(Offer {
            encoded: encoded.into(),
            runs: all,
            segments,
        })
    }

    /// Ends an offer or an import, but leaves what has arrived for the next offer. Blocks on the
    /// disk.
    pub fn suspend_import(&self) {
        self.lend(Vec::new());
    }

    /// Removes all files of imports. No snapshot may be being installed. Blocks on the disk.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn remove_import(&self) -> Result<(), DiskFailure> {
        self.suspend_import();
        layout::remove_segments(self, &[])?;
        layout::clean(&self.dir, self.shard)
    }
}

fn length(run: &Run) -> Option<u32> {
    u32::try_from(run.end - run.first).ok()
}

/// Groups the runs that follow each other. Of runs that overlap, the first counts.
fn neighbours(
    mut runs: Vec<(LogId, Run)>,
    taken: &mut BTreeMap<LogId, RangeSet>,
) -> Vec<(LogId, Vec<Run>)> {
    runs.retain(|(log, run)| {
        let taken = taken.entry(*log).or_default();
        let is_offered = length(run).is_some() && !taken.touches(run.range());
        if is_offered {
            taken.insert(run.range());
        }
        is_offered
    });
    runs.sort_unstable_by_key(|(log, run)| (*log, run.first));
    let groups = runs.chunk_by(|one, next| one.0 == next.0 && one.1.end == next.1.first);
    // The last message is the likeliest to be gone at the sender, so it vouches for few others.
    let groups = groups.flat_map(|group| match group.len() {
        ..=TAIL_RUNS => [group, &[]],
        runs => group.split_at(runs - TAIL_RUNS).into(),
    });
    groups
        .filter(|group| !group.is_empty())
        .map(|group| (group[0].0, group.iter().map(|(_, run)| *run).collect()))
        .collect()
}

impl Offer {
    /// The offer as `Store::export_without` takes it. At most 1 MiB.
    #[must_use]
    pub const fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// The runs that the sender has chosen; `None` if it does not answer this offer.
    pub(super) fn kept(&self, difference: &Difference) -> Option<KeptRuns> {
        let is_answer = difference.offer_crc == crc32c::crc32c(&self.encoded);
        let mut runs = Vec::new();
        for (log, offsets) in &difference.kept {
            let mut at = offsets.start;
            while at != offsets.end {
                let run = self.runs.get(&(*log, at)).filter(|_| is_answer)?;
                runs.push((*log, *run));
                at = run.end;
            }
            if runs.len() > self.runs.len() {
                return None;
            }
        }
        let numbers: BTreeSet<u64> = runs.iter().map(|(_, run)| run.file).collect();
        let segments = numbers.iter().map(|it| self.segments.get(it).copied());
        let segments = segments.collect::<Option<_>>()?;
        Some(KeptRuns { runs, segments })
    }
}

impl KeptRuns {
    /// The numbers of the segments, in ascending order.
    pub(super) fn numbers(&self) -> Vec<u64> {
        self.segments.iter().map(|segment| segment.number).collect()
    }

    /// Adds the runs to the manifest of those that were sent, whose segments have higher numbers.
    pub(super) fn add_to(self, manifest: &mut Manifest) -> Option<()> {
        manifest.segments.splice(..0, self.segments);
        for (log, run) in self.runs {
            let place = manifest.logs.binary_search_by_key(&log, |it| it.log);
            manifest.logs[place.ok()?].runs.push(run);
        }
        for listed in &mut manifest.logs {
            listed.runs.sort_by_key(|run| run.first);
        }
        Some(())
    }
}

impl RunReader for Store {
    fn checksum(&self, log: LogId, run: &Run, offset: u64) -> Option<u32> {
        let block = self.block(log, run, |blocks| index::block_of(blocks, offset));
        let block = block.ok()?;
        let mut frames = block.frames.iter();
        let (frame, place) = frames.find_map(|it| Some((it, it.offsets.place(offset)?)))?;
        let message = match frame.packed {
            Some(_) => frame.records.clone(),
            None => records::split(frame.records.clone()).nth(place)?.ok()?,
        };
        let position = [offset, frame.header.stored_at.as_millis()].map(u64::to_le_bytes);
        let crc = crc32c::crc32c(position.as_flattened());
        Some(crc32c::crc32c_append(crc, &message))
    }

    fn frame_at(&self, log: LogId, run: &Run, offset: u64) -> Option<(u32, Wall)> {
        let block = self.block(log, run, |blocks| index::block_of(blocks, offset));
        let (at, stored_at) = block.ok()?.frame_at(offset)?;
        Some((u32::try_from(at - u64::from(run.at)).ok()?, stored_at))
    }

    fn count(&self, log: LogId, run: &Run, offsets: &Range<u64>) -> Option<(u64, u32)> {
        let (mut at, mut end, mut messages) = (offsets.start, None, 0);
        while at < offsets.end {
            let block = self.block(log, run, |blocks| index::block_of(blocks, at));
            let block = block.ok()?;
            let frames = block.frames.iter();
            for frame in frames.filter(|it| offsets.contains(&it.header.first)) {
                end = Some(frame.header.range().end);
                messages += frame.offsets.iter().count();
            }
            at = block.next;
        }
        Some((end?, u32::try_from(messages).ok()?))
    }

    fn lists_holes(&self, log: LogId) -> bool {
        self.was_thinned(log) == Some(false)
    }
}
