//! Offers messages to the inboxes of the sessions that a shard stores. The leader matches them in
//! memory and proposes only those that an inbox wants, so other messages touch no disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_engine::Needs;
use millrace_engine::catalogue::ExchangeListener;
use millrace_engine::client_sessions::{ClientCommand, ClientOutcome, OFFERS_MAX, Offer};
use millrace_engine::command::Command;
use millrace_engine::outcome::Outcome;
use millrace_storage::records;
use millrace_types::{Address, ErrorCode, LIVE_LEVEL, LiveSource, Refusal, ShardId};

use crate::broker::Broker;
use crate::live::message::LiveMessage;
use crate::node::Node;
use crate::peers::calls::Question;
use crate::peers::leaders::Led;

/// Nodes below this feature level do not know `Question::Offer`.
pub(crate) const NEEDS: Needs = Needs {
    level: LIVE_LEVEL,
    field: "the inbox of a client session",
};

/// A message with the number that its source has given it.
type Numbered = (u64, Arc<LiveMessage>);

/// The client sessions of a shard. The counts of events are replicated, and begin with the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientFigures {
    /// Id of the shard.
    pub shard: ShardId,
    /// Sessions whose client is connected.
    pub connected: u64,
    /// Sessions that wait for their client.
    pub absent: u64,
    /// Subscriptions of lasting sessions.
    pub subscriptions: u64,
    /// Messages in inboxes, each counted once for each inbox.
    pub inbox_messages: u64,
    /// Bytes of these messages.
    pub inbox_bytes: u64,
    /// Messages that wait in delayed exchanges.
    pub delayed_messages: u64,
    /// Messages of the outbox, which are on their way to subscribers and queues.
    pub outbox_messages: u64,
    /// Messages that inboxes have dropped for lack of room.
    pub dropped_full: u64,
    /// Messages that have expired in an inbox.
    pub dropped_expired: u64,
    /// Lasting sessions whose client did not return in time.
    pub sessions_expired: u64,
    /// Connections that were ended by another one with their client id.
    pub takeovers: u64,
    /// Wills that were sent.
    pub wills: u64,
    /// Wills that a bound queue did not get, because it and the outbox were full.
    pub wills_dropped: u64,
}

impl Broker {
    /// Refuses a message for exchanges with lasting sessions while this node's disk is full. Once
    /// watchers have the message, it cannot be sent again for the inboxes alone.
    ///
    /// # Errors
    /// `DISK_FULL`.
    pub fn check_inboxes(&self, exchanges: &[&Address]) -> Result<(), Refusal> {
        let view = self.node.catalogue.view.borrow().clone();
        let topology = view.topology()?;
        let mut listeners = exchanges.iter().flat_map(|it| topology.listeners(it));
        match listeners.any(|it| it == ExchangeListener::Sessions) && self.node.is_disk_short() {
            true => self.node.check_room_of(ShardId::METADATA),
            false => Ok(()),
        }
    }

    /// Figures of the shards that this node leads. One that does not answer is missing.
    pub async fn client_figures(&self) -> Vec<ClientFigures> {
        let node = &self.node;
        let led = node.home_shards().filter(|it| node.led(*it) == Led::Here);
        let asked = led.map(|shard| node.ask(shard, figures));
        let answers = futures::future::join_all(asked).await;
        answers.into_iter().flatten().collect()
    }
}

impl Node {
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
        let question = Question::Offer {
            shard,
            source,
            exchange: exchange.clone(),
            numbers: messages.iter().map(|(number, _)| *number).collect(),
        };
        self.ask_of(node, shard, &question, &body).await
    }

    /// Answers `Question::Offer`.
    pub(crate) async fn take_offer(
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
            (state.clients().hits(&exchange, &offers), exchange, offers)
        });
        let (mut hits, exchange, offers) = matched.await?;
        let wanted: Vec<usize> = (0..hits.len()).filter(|at| hits[*at]).collect();
        if wanted.is_empty() {
            return Ok(hits);
        }
        self.check_room_of(shard)?;
        let (body, sizes) = encode(wanted.iter().map(|at| &*messages[*at].1));
        let offers = offers.into_iter().zip(&hits).filter(|(_, hit)| **hit);
        let offers = offers
            .zip(sizes)
            .map(|((offer, _), bytes)| Offer { bytes, ..offer });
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

fn figures(state: &millrace_engine::Shard) -> ClientFigures {
    let (usage, counts) = (state.clients().usage(), state.clients().counts());
    ClientFigures {
        shard: state.id(),
        connected: usage.connected,
        absent: usage.sessions - usage.connected,
        subscriptions: usage.subscriptions,
        inbox_messages: usage.inbox_messages,
        inbox_bytes: usage.inbox_bytes,
        delayed_messages: state.delays().messages(),
        outbox_messages: state.outbox().messages(),
        dropped_full: counts.dropped_full,
        dropped_expired: counts.dropped_expired,
        sessions_expired: counts.sessions_expired,
        takeovers: counts.takeovers,
        wills: counts.wills,
        wills_dropped: state.outbox().wills_dropped(),
    }
}
