//! Turns messages into one command for the shard of their subjects, and proposes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millrace_engine::command::Command;
use millrace_engine::last_values::{
    ExchangeLife, KeepValues, LastValueChange, NewValue, ValueAmount,
};
use millrace_engine::outcome::Outcome;
use millrace_storage::records::{framed_bytes, push_record};
use millrace_types::{Address, ErrorCode, LiveSource, Refusal, ShardId};
use prost::Message as _;

use super::LastValueStore;
use crate::base::partition::shard_of;
use crate::base::refusals::unanswered;
use crate::services::live::message::LiveMessage;
use crate::shards::core::Core;
use crate::view::leaders::Led;

/// Upper bound of the last values in a namespace. Each shard enforces its equal share.
pub const NAMESPACE_VALUES_MAX: u64 = 1_000_000;
/// Upper bound of their size, enforced in the same way.
pub const NAMESPACE_VALUE_BYTES_MAX: u64 = 1 << 30;
/// Lower bound of a shard's share, so that a few of the largest messages fit.
const SHARE_BYTES_MIN: u64 = 64 << 20;
/// Upper bound of the values in one command.
const VALUES_MAX: usize = 1_024;
/// Upper bound of their size, unless it is a single one.
const BYTES_MAX: usize = 1 << 20;
/// How long one attempt waits for a leader that stays the same.
const ATTEMPT_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval at which an attempt checks whether the shard has another leader.
const LEADER_LOOK: Duration = Duration::from_millis(200);

/// Messages with their numbers, in the order of these.
pub(super) type NumberedMessages = [(u64, Arc<LiveMessage>)];

/// One command with its records, which can be proposed again.
pub(super) struct ValueBatch {
    pub(super) shard: ShardId,
    command: Command,
    pub(super) body: Bytes,
}

/// A `v1::Message` without its other fields.
#[derive(prost::Message)]
struct Payload {
    #[prost(bytes = "bytes", tag = "1")]
    payload: Bytes,
}

impl ValueBatch {
    /// How many of these messages fit into one batch; the first one always does.
    pub(super) fn fitting<'a>(messages: impl Iterator<Item = &'a LiveMessage>) -> usize {
        let mut bytes = 0;
        let fit = messages.take(VALUES_MAX).take_while(|message| {
            bytes += message.size();
            bytes <= BYTES_MAX
        });
        fit.count().max(1)
    }

    /// `messages` belong to one shard of `shards`, and are at least one.
    pub(super) fn new(
        exchange: &Arc<ExchangeLife>,
        source: LiveSource,
        shards: u32,
        messages: &NumberedMessages,
    ) -> Self {
        let (mut new, mut records) = (Vec::with_capacity(messages.len()), Vec::new());
        for (number, message) in messages {
            let decoded = Payload::decode(message.record.clone());
            let is_empty = decoded.is_ok_and(|it| it.payload.is_empty());
            let record = (!is_empty).then(|| message.encode());
            let size = |it: &Bytes| u32::try_from(it.len()).expect("messages are bounded");
            new.push(NewValue {
                number: *number,
                subject: message.subject.clone(),
                size: record.as_ref().map(size),
                expires: message.expires_at(),
                publisher: publisher_hash(message.sender.as_deref().unwrap_or("")),
                epoch: message.epoch,
                published_at: message.published_at,
            });
            records.extend(record);
        }
        let mut body = Vec::with_capacity(records.iter().map(|it| framed_bytes(it.len())).sum());
        records.iter().for_each(|it| push_record(&mut body, it));
        let shard = shard_of(new.first().map_or("", |it| &it.subject), shards);
        let keep = KeepValues {
            exchange: Arc::clone(exchange),
            source,
            limit: ValueAmount {
                count: NAMESPACE_VALUES_MAX / u64::from(shards),
                bytes: SHARE_BYTES_MIN.max(NAMESPACE_VALUE_BYTES_MAX / u64::from(shards)),
            },
            values: new,
        };
        let values = Some(Box::new(LastValueChange::Keep(keep)));
        Self {
            shard,
            command: Command::LastValues { values },
            body: body.into(),
        }
    }

    /// Proposes the batch once, and returns the result of each value.
    pub(super) async fn attempt(&self, core: &Core) -> Result<Vec<Result<(), Refusal>>, Refusal> {
        let leader = core.led(self.shard);
        if leader == Led::Here && !self.body.is_empty() {
            core.check_room_of(self.shard)?;
        }
        let until = core.host.now() + ATTEMPT_WAIT_MAX;
        let silence = async {
            while core.led(self.shard) == leader && core.host.now() < until {
                core.host.sleep(LEADER_LOOK).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = core.order(self.shard, self.command.clone(), self.body.clone()) => outcome?,
            () = silence => return Err(unanswered()),
        };
        match outcome {
            Outcome::Settled(results) => Ok(results),
            other => {
                let text = format!("last values were answered with {other:?}");
                Err(Refusal::new(ErrorCode::Internal, text).unknown())
            }
        }
    }
}

impl LastValueStore {
    /// Stores the retained ones of these messages, whose numbers ascend. Each shard skips the
    /// numbers that it has passed for the source, so any node may repeat the call. A value that
    /// exceeds a limit is not stored.
    ///
    /// # Errors
    /// If a shard has not confirmed its values. The caller repeats them.
    pub(crate) async fn keep_numbered(
        self: &Arc<Self>,
        source: LiveSource,
        exchange: &Address,
        mut messages: Vec<(u64, Arc<LiveMessage>)>,
    ) -> Result<(), Refusal> {
        messages.retain(|(_, message)| message.retain);
        if messages.is_empty() {
            return Ok(());
        }
        // An older view could lack the exchange.
        self.routing_view().await?;
        let Some(life) = &self.exchange_life(exchange)? else {
            return Ok(());
        };
        let shards = self.ordinary_shards()?;
        let mut by_shard: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        for (number, message) in messages {
            let shard = shard_of(&message.subject, shards);
            by_shard.entry(shard).or_default().push((number, message));
        }
        let kept = by_shard.values().map(|messages| async move {
            let mut left = messages.as_slice();
            while !left.is_empty() {
                let count = ValueBatch::fitting(left.iter().map(|(_, message)| &**message));
                let (first, rest) = left.split_at(count);
                let batch = ValueBatch::new(life, source, shards, first);
                let results = batch.attempt(self).await?;
                if let Some(refusal) = results.into_iter().find_map(Result::err) {
                    tracing::warn!(%exchange, %refusal, "a retained message is not stored");
                }
                left = rest;
            }
            Ok(())
        });
        join_all(Vec::from_iter(kept)).await.into_iter().collect()
    }
}

/// FNV-1a of a client id; stored values depend on it. It has 64 bits because two clients with one
/// hash would be taken for two connections of one client.
fn publisher_hash(client_id: &str) -> u64 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    client_id.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}
