//! The keys for which an ordered queue was full or paused, by the stream that published them. A
//! publisher sends batches without waiting for answers, so later messages with such a key are
//! under way already. They are refused too, or they would overtake the first one.

use millrace_types::{Elapsed, ErrorCode, Refusal};
use serde::{Deserialize, Serialize};

use crate::chunks::Chunks;
use crate::command::BatchHeader;
use crate::limits::{REFUSED_KEY_MS, REFUSED_KEYS_MAX};
use crate::marks::StreamId;

/// A stream, and the hash of a key.
type StreamKey = (StreamId, u32);

/// The keys that were refused recently.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct RefusedKeys {
    causes: Chunks<StreamKey, Cause>,
    /// The same keys with the time of their refusal, the oldest first.
    order: Chunks<u64, (StreamKey, Elapsed)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Cause {
    Full,
    Paused,
}

impl RefusedKeys {
    /// The code with which an earlier batch of this stream with one of these keys was refused.
    pub(super) fn code_for(&self, batch: &BatchHeader) -> Option<ErrorCode> {
        if !self.knows_stream(batch) {
            return None;
        }
        let cause = keys(batch).find_map(|key| self.causes.get(&key))?;
        Some(match cause {
            Cause::Full => ErrorCode::QueueFull,
            Cause::Paused => ErrorCode::Paused,
        })
    }

    /// Whether any key was refused in the stream of a batch.
    pub(super) fn knows_stream(&self, batch: &BatchHeader) -> bool {
        batch.details.stream().is_some_and(|stream| {
            let first = self.causes.from((stream, 0)).next();
            first.is_some_and(|((of, _), _)| *of == stream)
        })
    }

    /// Remembers the keys of a batch, if its publisher may send it again after this refusal.
    pub(super) fn note(&mut self, batch: &BatchHeader, refusal: &Refusal, now: Elapsed) {
        let cause = match refusal.code {
            ErrorCode::QueueFull => Cause::Full,
            ErrorCode::Paused => Cause::Paused,
            _ => return,
        };
        for key in keys(batch) {
            if self.causes.insert(key, cause).is_none() {
                let last = self.order.last_key();
                let number = last.map_or(0, |last| last.saturating_add(1));
                self.order.insert(number, (key, now));
            }
        }
        self.forget(now);
    }

    /// Forgets keys that are too old or too many.
    pub(super) fn forget(&mut self, now: Elapsed) {
        while let Some((&number, &(key, at))) = self.order.first()
            && (self.order.len() > REFUSED_KEYS_MAX || now.millis_since(at) > REFUSED_KEY_MS)
        {
            self.order.remove(&number);
            self.causes.remove(&key);
        }
    }
}

/// The keys of a batch that belongs to a stream.
fn keys(batch: &BatchHeader) -> impl Iterator<Item = StreamKey> {
    let both = batch.details.stream().zip(batch.marks.keys());
    both.into_iter().flat_map(|(stream, keys)| {
        let keyed = keys.iter().filter(|key| **key > 0);
        keyed.map(move |key| (stream, *key))
    })
}
