//! Trims a partition on request. Unlike retention, this never removes a message that a bound queue
//! has yet to look at.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::command::Command;
use millrace_types::{Address, ErrorCode, LogId, Offset, Refusal, ShardId};

use super::Broker;
use super::seek::gone;
use crate::base::options::RETRY_AFTER_MS;
use crate::base::refusals::not_yet;

/// How long a trim waits for bound queues: enough for those that keep up with their topic.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);

/// The shards with queues that are bound to a topic, as of a topology revision.
struct BoundShards {
    shards: BTreeSet<ShardId>,
    revision: u64,
}

impl Broker {
    /// Removes the messages of a partition below an offset, or with `None` all of them. Returns the
    /// offset with which the partition begins afterwards.
    ///
    /// # Errors
    /// As `find_partition`; `OFFSET_OUT_OF_RANGE`; `IN_USE` if a bound queue is behind; `ORPHANED`;
    /// `NOT_LEADER` or `SHARD_UNAVAILABLE` while a shard cannot be asked.
    #[crate::boxed]
    pub async fn trim(
        &self,
        address: &Address,
        partition: u32,
        before: Option<Offset>,
    ) -> Result<Offset, Refusal> {
        self.find_partition(address, partition).await?;
        let (shard, log) = self.partition(address, partition)?;
        let view = self.core.view();
        if let Some(role) = view.topology()?.role(address) {
            role.check_writable(address)?;
        }
        let facts = self.core.log_facts(shard, vec![log]).await?;
        let facts = facts.first().and_then(|(_, facts)| facts.partition());
        let facts = facts.ok_or_else(gone)?;
        let held = facts.offsets;
        let first = before.unwrap_or(held.end);
        let refusal = |code, why: String, limit: Offset| {
            let text = format!("partition {partition} of {address} {why}");
            Refusal::new(code, text)
                .with("address", address.to_string())
                .with("limit", limit.to_string())
                .with("actual", first.to_string())
        };
        if first > held.end && first <= held.end.plus(facts.unstable) {
            let why = format!("has an open transaction from offset {} on", held.end);
            return Err(refusal(ErrorCode::InUse, why, held.end));
        }
        if first > held.end {
            let why = format!("ends at {}, offset {first} is beyond", held.end);
            return Err(refusal(ErrorCode::OffsetOutOfRange, why, held.end));
        }
        if first <= held.start {
            return Ok(held.start);
        }
        // A binding that is made after this point was not declared when the messages were stored.
        let bound = self.bound_shards(address).await?;
        if let Some(cursor) = self.lagging_cursor(&bound, log, first).await? {
            let cursor = cursor.max(held.start);
            let why = format!(
                "cannot be trimmed to {first}: a bound queue has only come to {cursor}; let it \
                 catch up, or purge it with its copies"
            );
            return Err(refusal(ErrorCode::InUse, why, cursor));
        }
        let command = Command::Trim {
            partition: log,
            first,
        };
        let trimmed = self.core.order(shard, command, Bytes::new()).await;
        trimmed.map_err(|refusal| self.unconfigured(address, refusal))?;
        Ok(first)
    }

    async fn bound_shards(&self, topic: &Address) -> Result<BoundShards, Refusal> {
        let view = self.core.current_view().await?;
        let bound = view.topology()?.bound().filter(|(_, to)| *to == topic);
        Ok(BoundShards {
            shards: bound.map(|(shard, _)| shard).collect(),
            revision: view.revision(),
        })
    }

    /// The lowest cursor in a partition, if it is still below `wanted` after a short wait.
    async fn lagging_cursor(
        &self,
        bound: &BoundShards,
        partition: LogId,
        wanted: Offset,
    ) -> Result<Option<Offset>, Refusal> {
        let host = &self.core.host;
        let until = host.now() + CATCH_UP_WAIT;
        loop {
            let lowest = self.lowest_cursor(bound, partition).await;
            let lagging = lowest.map(|lowest| lowest.filter(|cursor| *cursor < wanted));
            if matches!(lagging, Ok(None)) || host.now() >= until {
                return lagging;
            }
            host.sleep(Duration::from_millis(RETRY_AFTER_MS)).await;
        }
    }

    /// The lowest cursor of all bound queues. A replica that is behind has a lower one, if any.
    async fn lowest_cursor(
        &self,
        bound: &BoundShards,
        partition: LogId,
    ) -> Result<Option<Offset>, Refusal> {
        let (logs, mut lowest) = (&self.core.catalogue.logs, None);
        for &shard in &bound.shards {
            let (revision, cursor) = if self.core.hosts(shard) {
                let revision = logs.configured(shard);
                (revision, logs.lowest_cursor_of(partition, shard))
            } else {
                let there = self.core.cursors_there(shard, vec![partition]).await?;
                (there.revision, there.lowest.first().copied().flatten())
            };
            if revision < bound.revision {
                let text = format!("shard {shard} may not know all of its bindings yet");
                return Err(not_yet(text));
            }
            lowest = lowest.into_iter().chain(cursor).min();
        }
        Ok(lowest)
    }
}
