//! Offers messages to the inboxes of the sessions that a shard stores. The leader matches them in
//! memory and proposes only those that an inbox wants, so other messages touch no disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::Needs;
use millrace_engine::client_sessions::{ClientCommand, ClientOutcome, OFFERS_MAX, Offer};
use millrace_engine::command::Command;
use millrace_engine::outcome::Outcome;
use millrace_storage::records;
use millrace_types::{Address, ErrorCode, LIVE_LEVEL, LiveSource, Refusal, ShardId};

use super::Live;
use super::message::LiveMessage;
use crate::shards::calls::rpc;
use crate::view::leaders::Led;

/// Nodes below this feature level do not know `OfferRpc`.
const NEEDS: Needs = Needs {
    level: LIVE_LEVEL,
    field: "the inbox of a client session",
};

/// A message with the number that its source has given it.
type Numbered = (u64, Arc<LiveMessage>);

rpc! {
    /// Puts messages into the inboxes that want them, and tells for each whether one does. The
    /// messages follow the call as records, and `numbers` has the number that the source gave each.
    21: OfferRpc { shard: ShardId, source: LiveSource, exchange: Address, numbers: Vec<u64> }
        -> Vec<bool>, needs Some(NEEDS) => |live: Live, request| {
        live.take_offer(shard, source, &exchange, numbers, request.body).await
    };
}

impl Live {
    /// Puts messages into the inboxes of a shard, and returns true for each that an inbox wants.
    /// Their numbers ascend. The caller bounds their size, and repeats the call until it succeeds
    /// before it offers later numbers of this source and exchange; no inbox gets a message twice.
    ///
    /// # Errors
    /// `NOT_LEADER`, `SHARD_UNAVAILABLE`, `OVERLOADED`, `DISK_FULL`. Some messages may have
    /// arrived.
    pub(crate) async fn offer_to_inboxes(
        &self,
        shard: ShardId,
        source: LiveSource,
        exchange: &Address,
        messages: Vec<Numbered>,
    ) -> Result<Vec<bool>, Refusal> {
        let Led::There(node) = self.led(shard) else {
            return self.offer_here(shard, source, exchange, &messages).await;
        };
        let (body, _) = encode(messages.iter().map(|(_, message)| &**message));
        let call = OfferRpc {
            shard,
            source,
            exchange: exchange.clone(),
            numbers: messages.iter().map(|(number, _)| *number).collect(),
        };
        self.call(node, shard, &call, &body).await
    }

    /// Answers `OfferRpc`.
    async fn take_offer(
        &self,
        shard: ShardId,
        source: LiveSource,
        exchange: &Address,
        numbers: Vec<u64>,
        body: Bytes,
    ) -> Result<Vec<bool>, Refusal> {
        let decode = |record| LiveMessage::decode(body.slice_ref(record)).map(Arc::new);
        let decoded: Option<Vec<_>> = records::borrowed(&body).map(decode).collect();
        let Some(decoded) = decoded.filter(|it| it.len() == numbers.len()) else {
            let text = "the messages do not match their numbers";
            return Err(Refusal::new(ErrorCode::InvalidArgument, text));
        };
        let messages: Vec<Numbered> = numbers.into_iter().zip(decoded).collect();
        self.offer_here(shard, source, exchange, &messages).await
    }

    async fn offer_here(
        &self,
        shard: ShardId,
        source: LiveSource,
        exchange: &Address,
        messages: &[Numbered],
    ) -> Result<Vec<bool>, Refusal> {
        self.check_leads(shard)?;
        let mut hits = Vec::with_capacity(messages.len());
        while hits.len() < messages.len() {
            let rest = &messages[hits.len()..];
            let step = self.offer_some(shard, source, exchange, rest);
            hits.append(&mut self.in_time(Duration::ZERO, step).await?);
        }
        Ok(hits)
    }

    /// Offers as many of the messages as one entry takes, and at least the first.
    async fn offer_some(
        &self,
        shard: ShardId,
        source: LiveSource,
        exchange: &Address,
        messages: &[Numbered],
    ) -> Result<Vec<bool>, Refusal> {
        let offers: Vec<Offer> = messages.iter().take(OFFERS_MAX).map(offer).collect();
        let exchange = exchange.clone();
        // A deposed leader would miss the subscriptions that its successor has confirmed.
        let matched = self.ask_current(shard, move |state| {
            let passed = state.clients().passed(&exchange, source);
            (
                state.clients().hits(&exchange, &offers),
                passed,
                exchange,
                offers,
            )
        });
        let (mut hits, passed, exchange, offers) = matched.await?;
        // A pump repeats its messages for as long as another target refuses them.
        let is_wanted = |at: &usize| hits[*at] && passed < Some(messages[*at].0);
        let wanted: Vec<usize> = (0..hits.len()).filter(is_wanted).collect();
        if wanted.is_empty() {
            return Ok(hits);
        }
        self.check_room_of(shard)?;
        let (body, sizes) = encode(wanted.iter().map(|at| &*messages[*at].1));
        let offers = offers
            .into_iter()
            .enumerate()
            .filter(|(at, _)| wanted.binary_search(at).is_ok());
        let offers = offers
            .zip(sizes)
            .map(|((_, offer), bytes)| Offer { bytes, ..offer });
        let command = Command::clients(ClientCommand::Deliver {
            source,
            exchange,
            offers: offers.collect(),
        });
        let taken = match self.start(shard, command, body).answer().await? {
            Outcome::Clients(ClientOutcome::Hits(taken)) if !taken.is_empty() => taken,
            other => {
                let text = format!("an offer to inboxes was answered with {other:?}");
                return Err(Refusal::new(ErrorCode::Internal, text).unknown());
            }
        };
        // Subscriptions may have come since the match, so that the entry has taken fewer.
        if let Some(&first_left) = wanted.get(taken.len()) {
            hits.truncate(first_left);
        }
        for (at, hit) in wanted.into_iter().zip(taken) {
            hits[at] = hit;
        }
        Ok(hits)
    }
}

/// What the engine matches. The size is only known for messages that are encoded.
fn offer((number, message): &Numbered) -> Offer {
    Offer {
        number: *number,
        subject: message.subject.clone(),
        qos: message.qos,
        retain: message.retain,
        sender: message.sender.clone(),
        expires: message.expires_at(),
        bytes: 0,
    }
}

/// Encodes messages as records in memory of their own size, and returns the size of each.
fn encode<'a>(messages: impl Iterator<Item = &'a LiveMessage> + Clone) -> (Bytes, Vec<u32>) {
    let framed = |message: &LiveMessage| records::framed_bytes(message.size());
    let mut body = Vec::with_capacity(messages.clone().map(framed).sum());
    let (mut record, mut sizes) = (Vec::new(), Vec::new());
    for message in messages {
        record.clear();
        record = message.encode_after(record);
        records::push_record(&mut body, &record);
        sizes.push(u32::try_from(record.len()).expect("the size of a message is bounded"));
    }
    (body.into_boxed_slice().into(), sizes)
}
