//! Chooses what a checkpoint writes of a log's bodies in memory, and which of it is linked.

use std::ops::Range;
use std::sync::Arc;

use super::log::{BodyBatch, Log};
use super::packed::Packing;
use super::segment_writer::{BatchPart, Framing, Origin};
use crate::links::Linkable;

/// A batch with the offsets that are not discarded.
struct LiveBatch {
    batch: Arc<BodyBatch>,
    live: Vec<Range<u64>>,
    origin: Option<Origin>,
}

/// The live records of a log that were appended up to this epoch. Only whole batches are linked,
/// and only if the log has enough of them.
pub(super) fn live_parts(log: &Log, epoch: u64, linkable: Option<&Linkable>) -> Vec<BatchPart> {
    let batches: Vec<LiveBatch> = {
        let state = log.lock();
        let all = state.batches.values();
        all.filter(|resident| resident.batch.epoch <= epoch)
            .map(|resident| LiveBatch {
                batch: Arc::clone(&resident.batch),
                live: state.discarded.gaps(resident.batch.range()),
                origin: (resident.place.as_deref())
                    .filter(|place| linkable.is_some_and(|linkable| linkable.has(place)))
                    .map(|place| Origin {
                        file: place.file,
                        at: place.at,
                    }),
            })
            .collect()
    };
    let mut parts = Vec::new();
    for batch in batches {
        batch.split(&mut parts);
    }
    if let Some(linkable) = linkable {
        let linked = parts.iter().filter(|part| part.origin.is_some());
        if linked.map(BatchPart::frame_bytes).sum::<u64>() < linkable.log_bytes_min {
            for part in &mut parts {
                part.origin = None;
            }
        }
    }
    parts
}

impl LiveBatch {
    fn split(self, parts: &mut Vec<BatchPart>) {
        let Self {
            batch,
            live,
            origin,
        } = self;
        if batch.is_packed {
            let all = batch.range();
            let part = Packing { all, live }.part(batch.stored_at, batch.records.clone());
            parts.extend(part.map(|part| BatchPart { origin, ..part }));
            return;
        }
        for range in live {
            // A batch that cannot be split is kept whole, so that nothing is lost. This should not
            // happen, as the caller of `append` has checked the framing.
            let (range, records) = match batch.slice(range.clone()) {
                Ok(records) => (range, records),
                Err(_) => (batch.range(), batch.records.clone()),
            };
            let whole = range == batch.range();
            parts.push(BatchPart {
                range,
                stored_at: batch.stored_at,
                records,
                // Cutting a part out of a batch checks the framing of all records.
                framing: match whole {
                    true => Framing::Unchecked,
                    false => Framing::Checked,
                },
                origin: origin.filter(|_| whole),
            });
            if whole {
                break;
            }
        }
    }
}
