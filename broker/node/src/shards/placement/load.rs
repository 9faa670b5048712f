//! Measures the load of the shards that this node leads.
//!
//! Work is estimated from counts, in microseconds of processor time, and load is work per second.
//! A clock would make the same shard look heavier on a slower or busier node, so that each move
//! would change the figures that have led to it. The weights are rounded from the processor
//! times that `cargo xtask bench` has measured.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millrace_engine::command::Command;
use millrace_types::ShardId;
use parking_lot::Mutex;

use crate::model::placement::balance::ShardLoads;
use crate::shards::core::Core;
use crate::view::leaders::Led;

/// Work for a command or a read, whatever its size: system calls, and waking threads.
const CALL_MICROS: u64 = 100;
/// Work for each batch of a command that carries several.
const PART_MICROS: u64 = 20;
/// Work for each message that is stored, settled or read.
const MESSAGE_MICROS: u64 = 2;
/// Bytes that are stored in a microsecond.
const STORED_BYTES: u64 = 512;
/// Bytes that are read in a microsecond.
const READ_BYTES: u64 = 1_024;

/// The leader's work for a command and its records.
pub(crate) fn work_of_command(command: &Command, body_bytes: usize) -> u64 {
    let (parts, messages) = match command {
        Command::Publish { batch, .. }
        | Command::AcceptDead { batch, .. }
        | Command::Transfer {
            batch: Some(batch), ..
        } => (0, u64::from(batch.count)),
        Command::PublishMany { parts } => {
            let messages = parts.iter().map(|part| u64::from(part.batch.count));
            (parts.len() as u64, messages.sum())
        }
        Command::Settle { settlements, .. } => (0, settlements.len() as u64),
        _ => (0, 0),
    };
    CALL_MICROS + parts * PART_MICROS + messages * MESSAGE_MICROS + body_bytes as u64 / STORED_BYTES
}

/// The work for a client's read of messages or packed batches of these sizes.
pub(crate) fn work_of_read(sizes: impl ExactSizeIterator<Item = usize>) -> u64 {
    let messages = sizes.len() as u64;
    CALL_MICROS + messages * MESSAGE_MICROS + sizes.sum::<usize>() as u64 / READ_BYTES
}

/// Turns the work that shards have done so far into their loads.
#[derive(Debug)]
pub(crate) struct LoadMeter(Mutex<MeterReading>);

#[derive(Debug)]
struct MeterReading {
    at: Instant,
    /// By shard: its work since the start of the node, and its load since the reading before.
    shards: BTreeMap<ShardId, (u64, u64)>,
}

impl LoadMeter {
    pub(crate) const fn new(now: Instant) -> Self {
        Self(Mutex::new(MeterReading {
            at: now,
            shards: BTreeMap::new(),
        }))
    }

    /// The loads since the last reading. Repeats that one if it is younger than `window_min`, so
    /// that a new leader of the catalogue does not take a short lull for an idle cluster.
    fn read(
        &self,
        totals: impl Iterator<Item = (ShardId, u64)>,
        now: Instant,
        window_min: Duration,
    ) -> ShardLoads {
        let mut last = self.0.lock();
        let window = now.saturating_duration_since(last.at);
        let is_due = window >= window_min;
        if is_due {
            last.at = now;
        }
        let millis = u64::try_from(window.as_millis()).unwrap_or(u64::MAX).max(1);
        let loads = totals.map(|(shard, total)| {
            let (before, load) = last.shards.entry(shard).or_default();
            if is_due {
                *load = total.saturating_sub(*before).saturating_mul(1_000) / millis;
                *before = total;
            }
            (shard, *load)
        });
        loads.collect()
    }
}

impl Core {
    /// Counts work that this node has done for a shard.
    pub(crate) fn add_work(&self, shard: ShardId, micros: u64) {
        if let Some(slot) = self.slots.find(shard) {
            slot.work.add(micros);
        }
    }

    /// The loads of the data shards that this node leads.
    pub(crate) fn loads_here(&self) -> ShardLoads {
        let shards = (1..=self.data_shards()).map(ShardId::new);
        let totals = shards.filter_map(|shard| Some((shard, self.slots.find(shard)?.work.get())));
        let window_min = self.options.load_interval / 2;
        let mut loads = self.load_meter.read(totals, self.host.now(), window_min);
        loads.retain(|(shard, _)| self.led(*shard) == Led::Here);
        loads
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_is_work_per_second_and_an_early_question_gets_the_last_answer() {
        let (start, shard) = (Instant::now(), ShardId::new(1));
        let meter = LoadMeter::new(start);
        let load = |total, seconds| {
            let now = start + Duration::from_secs(seconds);
            meter.read([(shard, total)].into_iter(), now, Duration::from_secs(5))[0].1
        };
        assert_eq!(load(3_000, 10), 300);
        assert_eq!(load(3_000, 11), 300);
        assert_eq!(load(4_000, 30), 50);
        assert_eq!(load(4_000, 40), 0);
    }

    #[test]
    fn a_read_costs_by_its_messages_and_bytes() {
        let work = |count, bytes| work_of_read(std::iter::repeat_n(bytes, count));
        assert!(work(1, 100) < work(100, 100));
        assert!(work(100, 100) < work(100, 64 << 10));
        assert!(work(100, 100) < 10 * work(1, 100));
    }
}
