//! A batch of numbered messages between two nodes, and its delivery to the receiver's watchers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use millrace_types::{Address, ErrorCode, LiveSource, LogId, NodeId, Refusal};

use super::hub::{ExchangeHub, LiveOutcome, LocalReach};
use super::lanes::NumberedBatch;
use super::message::LiveMessage;
use super::{Live, give_way};
use crate::shards::calls::rpc;

/// Deliveries after which a batch lets other tasks run, such as those with Raft's heartbeats.
const DELIVERIES_AT_ONCE: u64 = 4_096;
/// The starts of one node whose numbers are remembered. Calls of older ones have ended long ago.
const INCARNATIONS_MAX: usize = 4;
/// The sources of an exchange at which the dead letters of the oldest queue are forgotten.
const SOURCES_MAX: usize = 16_384;

rpc! {
    /// A batch for the node's watchers, with the number and encoded length of each message. The
    /// messages follow the call. From `LIVE_LEVEL` on.
    22: LiveRpc { source: LiveSource, exchange: Address, messages: Vec<(u64, usize)> }
        -> Vec<LiveOutcome> => |live: Arc<Live>, request| {
        let batch = decode_batch(messages, &request.body)?;
        let hub = ExchangeHub::of(live, &exchange);
        // The entry in the catalogue may be left over from an earlier start of this node.
        hub.review_registration();
        Ok(hub.receive(source, &batch).await)
    };
}

impl ExchangeHub {
    /// Sends a batch to another node once. Returns one answer for each message, or none at all.
    pub(super) async fn call_watchers(
        &self,
        node: NodeId,
        source: LiveSource,
        batch: &[(u64, Arc<LiveMessage>)],
    ) -> Option<Vec<LiveOutcome>> {
        let mut body = Vec::with_capacity(batch.iter().map(|(_, it)| it.size()).sum());
        let mut messages = Vec::with_capacity(batch.len());
        for (number, message) in batch {
            let start = body.len();
            body = message.encode_after(body);
            messages.push((*number, body.len() - start));
        }
        let call = LiveRpc {
            source,
            exchange: self.exchange.clone(),
            messages,
        };
        let answers = self.live.try_call(node, &call, &body).await?;
        (answers.len() == batch.len()).then_some(answers)
    }

    /// Delivers the messages that this node has not passed yet. Returns an answer for each one.
    pub(super) async fn receive(
        &self,
        source: LiveSource,
        batch: &[(u64, Arc<LiveMessage>)],
    ) -> Vec<LiveOutcome> {
        let (mut answers, mut deliveries) = (Vec::with_capacity(batch.len()), 0);
        let mut is_crowded = false;
        for (number, message) in batch {
            let local = self.receive_one(source, *number, message);
            answers.push(local.reach);
            is_crowded |= local.is_crowded;
            deliveries += local.deliveries;
            if deliveries >= DELIVERIES_AT_ONCE {
                deliveries = 0;
                give_way().await;
            }
        }
        if is_crowded {
            give_way().await;
        }
        answers
    }

    fn receive_one(
        &self,
        source: LiveSource,
        number: u64,
        message: &Arc<LiveMessage>,
    ) -> LocalReach {
        // The lock keeps the order if a batch and its repetition are received at the same time.
        let mut passed = self.passed.lock();
        match passed.get_mut(&source) {
            Some(last) if number <= *last => {
                let mut local = LocalReach::default();
                (self.watchers()).each_delivery(message, |_, _| local.reach.is_hit = true);
                return local;
            }
            Some(last) => *last = number,
            None => {
                forget_oldest(&mut passed, source);
                passed.insert(source, number);
            }
        }
        self.deliver(message)
    }
}

/// Makes room for a further queue, or start of a node.
fn forget_oldest(passed: &mut BTreeMap<LiveSource, u64>, new: LiveSource) {
    let mut queues = passed.range(LiveSource::DeadLetters(LogId::new(0))..);
    if let Some((&oldest, _)) = queues.next().filter(|_| passed.len() >= SOURCES_MAX) {
        passed.remove(&oldest);
    }
    let LiveSource::Node { node, .. } = new else {
        return;
    };
    let start = |incarnation| LiveSource::Node { node, incarnation };
    let known: Vec<_> = passed.range(start(0)..=start(u64::MAX)).collect();
    if known.len() >= INCARNATIONS_MAX {
        let oldest = *known[0].0;
        passed.remove(&oldest);
    }
}

fn decode_batch(messages: Vec<(u64, usize)>, body: &[u8]) -> Result<NumberedBatch, Refusal> {
    let (mut batch, mut rest) = (Vec::with_capacity(messages.len()), body);
    for (number, length) in messages {
        let (encoded, later) = rest.split_at_checked(length).ok_or_else(damaged)?;
        // A slice would keep the whole batch in memory while one message waits.
        let message = LiveMessage::decode(Bytes::copy_from_slice(encoded));
        batch.push((number, Arc::new(message.ok_or_else(damaged)?)));
        rest = later;
    }
    Ok(batch)
}

fn damaged() -> Refusal {
    let text = "the messages do not match their batch";
    Refusal::new(ErrorCode::InvalidArgument, text)
}
