//! Puts messages into a delayed exchange, and reads them back when they are due. Any shard can keep
//! them: publishes go to the exchange's own, and a pump uses the one that it runs for.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use millrace_engine::Way;
use millrace_engine::command::{Dedup, DedupId};
use millrace_engine::outbox::{DelayedBatch, OutboxChange};
use millrace_engine::outcome::Outcome;
use millrace_proto::v1;
use millrace_records::encoded_time;
use millrace_storage::records::{self, RECORD_BYTES_MAX, push_record};
use millrace_types::{Address, DEDUP_MS_DEFAULT, ErrorCode, Qos, Refusal, ShardId, Wall};
use prost::Message as _;

use super::live::message::LiveMessage;
use crate::base::reply::Pending;
use crate::shards::core::Core;
use crate::view::routing::asked_delay_ms;

/// Upper bound of a message with its keys. The rest of a record is for its head or its due time.
const MESSAGE_BYTES_MAX: usize = RECORD_BYTES_MAX as usize - 64;

/// The routing keys besides the subject. They follow the message, as a field that it does not have.
#[derive(Clone, PartialEq, prost::Message)]
struct MoreKeys {
    #[prost(string, repeated, tag = "2047")]
    keys: Vec<String>,
}

/// Encodes a message for a delayed exchange, with its length before it.
#[must_use]
pub fn delayed_record(message: &v1::Message, more_keys: &[String]) -> Bytes {
    let keys = more_keys.to_vec();
    let parts = [message.encode_to_vec(), MoreKeys { keys }.encode_to_vec()];
    let mut length = Vec::new();
    prost::encoding::encode_varint((parts[0].len() + parts[1].len()) as u64, &mut length);
    [&length[..], &parts[0], &parts[1]].concat().into()
}

/// Turns a stored message into the one that is routed, and returns its further keys. Its due time
/// keeps it from being delayed again, and is not after `now`, whatever clock has released it.
pub(crate) fn wake(stored: &mut LiveMessage, now: Wall) -> Result<Vec<String>, Refusal> {
    let more = MoreKeys::decode(stored.record.clone()).unwrap_or_default();
    let mut message = stored.message()?;
    message.deliver_at = Some(encoded_time(stored.published_at.min(now)));
    *stored = LiveMessage::new(&message, Qos::AtLeastOnce, false, None, now);
    Ok(more.keys)
}

/// Admits and stores the messages of delayed exchanges.
pub(crate) struct Delays {
    pub(super) core: Arc<Core>,
    /// The limit of memory because of which delayed messages are refused; 0 while they are not.
    pub(crate) refused_at: AtomicU64,
}

impl Delays {
    pub(crate) fn new(core: &Arc<Core>) -> Self {
        Self {
            core: Arc::clone(core),
            refused_at: AtomicU64::new(0),
        }
    }

    /// Proposes records of `delayed_record` to a shard that this node leads. The delays begin now.
    ///
    /// # Errors
    /// `MESSAGE_TOO_LARGE`; `INTERNAL` if the records are damaged.
    pub(crate) fn delay(
        &self,
        shard: ShardId,
        exchange: &Address,
        records: Bytes,
        mut dedup: Option<Dedup>,
        way: Way,
    ) -> Result<Pending<Outcome>, Refusal> {
        let (now, mut body, mut messages) = (self.system_time(), Vec::new(), Vec::new());
        let mut stored =
            LiveMessage::new(&v1::Message::default(), Qos::AtLeastOnce, false, None, now);
        for record in records::split(records) {
            let record = record.ok().filter(|it| it.len() <= MESSAGE_BYTES_MAX);
            stored.record = record.ok_or_else(|| too_large(exchange))?;
            let delay_ms = asked_delay_ms(&stored.message()?).unwrap_or(0);
            // The clock is rounded down, and no message may come early.
            stored.published_at = now.plus_millis(u64::from(delay_ms) + 1);
            let encoded = stored.encode();
            push_record(&mut body, &encoded);
            let bytes = u32::try_from(encoded.len()).expect("the size was checked");
            messages.push((stored.published_at, bytes));
        }
        let view = self.view();
        let mut dedup_ms = None;
        if let Some(dedup) = &mut dedup
            && matches!(dedup.id, DedupId::Message(_))
        {
            dedup.id = id_with_keys(&stored)?;
            dedup_ms = view.topology()?.bound_dedup_ms(exchange);
        }
        let change = OutboxChange::Delay(DelayedBatch {
            exchange: exchange.clone(),
            messages,
            dedup,
            dedup_ms: dedup_ms.unwrap_or(DEDUP_MS_DEFAULT),
            is_moved: way != Way::Publish,
        });
        Ok(self.start(shard, change.into(), body.into_boxed_slice().into()))
    }

    pub(crate) fn check_delay_memory(&self, address: &Address) -> Result<(), Refusal> {
        let limit = self.refused_at.load(Ordering::Relaxed);
        if limit == 0 {
            return Ok(());
        }
        let text = format!(
            "{address} takes no more delayed messages: the broker is close to its {limit} bytes of \
             memory; give it more, or wait until messages are due"
        );
        Err(Refusal::new(ErrorCode::LimitReached, text)
            .with("address", address.to_string())
            .with("limit", limit.to_string()))
    }
}

/// Messages with the same dedup id and other keys may be for other queues, and are no duplicates.
fn id_with_keys(stored: &LiveMessage) -> Result<DedupId, Refusal> {
    let message = stored.message()?;
    let mut parts = MoreKeys::decode(stored.record.clone())
        .unwrap_or_default()
        .keys;
    parts.extend([message.subject, message.dedup_id]);
    Ok(DedupId::of_message(&parts.join("\0")))
}

fn too_large(exchange: &Address) -> Refusal {
    let text = format!("{exchange} delays at most {MESSAGE_BYTES_MAX} bytes of message and keys");
    Refusal::new(ErrorCode::MessageTooLarge, text).with("address", exchange.to_string())
}
