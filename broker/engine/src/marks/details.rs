//! Facts about a batch that queues use from feature level 4 on: the size of each message, when
//! copies were stored in their topic, and the stream in which the batch was published.

use alloc::boxed::Box;
use alloc::vec::Vec;

use millrace_types::{Count, Wall};
use serde::{Deserialize, Serialize};

use super::{Run, find, fit, push};

/// Identifies batches of one publisher that are under way at the same time. Chosen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamId(pub u64);

/// Facts about the messages of a batch beside their marks. Most batches have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details(Option<Box<DetailColumns>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DetailColumns {
    /// Bytes of each record; empty if the average is good enough.
    sizes: Vec<u32>,
    first_stored: Vec<Run<Wall>>,
    stream: Option<StreamId>,
}

impl Details {
    /// Sets the bytes of each record as it is stored. They add up to the bytes of the batch.
    pub fn set_sizes(&mut self, sizes: Vec<u32>) {
        self.0.get_or_insert_default().sizes = sizes;
    }

    /// Sets when each copy was stored in its topic. This matters only for a message with a time to
    /// live; the others may have `None`.
    pub fn set_first_stored(&mut self, times: impl IntoIterator<Item = Option<Wall>>) {
        let mut runs = Vec::new();
        for (at, time) in (0..).zip(times) {
            push(&mut runs, at, time);
        }
        if !runs.is_empty() {
            self.0.get_or_insert_default().first_stored = runs;
        }
    }

    /// Sets the stream of a publish to a queue that orders messages by key.
    pub fn set_stream(&mut self, stream: StreamId) {
        self.0.get_or_insert_default().stream = Some(stream);
    }

    pub(crate) fn sizes(&self) -> Option<&[u32]> {
        let sizes = self.0.as_ref()?.sizes.as_slice();
        (!sizes.is_empty()).then_some(sizes)
    }

    pub(crate) fn first_stored(&self, at: Count) -> Option<Wall> {
        find(&self.0.as_ref()?.first_stored, at)
    }

    pub(crate) fn stream(&self) -> Option<StreamId> {
        self.0.as_ref()?.stream
    }

    /// Checks details that were decoded from a command against the totals of their batch.
    pub(crate) fn check(&self, count: Count, bytes: u64) -> Result<(), &'static str> {
        let Some(columns) = &self.0 else {
            return Ok(());
        };
        let add_up = self.sizes().is_none_or(|sizes| {
            let sum: u64 = sizes.iter().copied().map(u64::from).sum();
            (sizes.len() as u64, sum) == (count.into(), bytes)
        });
        if !add_up {
            return Err("the sizes of the messages add up to the bytes of their batch");
        }
        if !fit(&columns.first_stored, count) {
            return Err("times of first storing are in order, and belong to messages of the batch");
        }
        Ok(())
    }
}
