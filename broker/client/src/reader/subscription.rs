//! Reads existing and new messages of a topic. After a lost connection, each partition continues
//! where it was.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use millrace_proto::encoded::{SubscribeReply, subscribe_reply::Reply};
use millrace_proto::v1::{
    ConsumeCredit, OffsetRange, Pong, SubscribeFrame, SubscribeOpen, subscribe_frame::Frame,
};
use tokio::time::{Instant, sleep};

use super::{EncodedMessage, PartitionStart, Position, StoredMessage};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::Error;
use crate::routing::{LeaderWatch, Route};
use crate::stream::{Duplex, is_final};

/// Settings of a [`Subscription`].
#[derive(Clone, Debug)]
pub struct SubscribeOptions {
    /// Partitions to read, each with its start position; if empty, all partitions are read,
    /// starting at `from`.
    pub partitions: Vec<PartitionStart>,
    /// Start position of partitions that are not listed in `partitions`.
    pub from: Position,
    /// Upper bound for messages that wait in the subscription's buffer.
    pub prefetch_messages: u32,
    /// Upper bound for the bytes in the buffer. A single message may exceed it.
    pub prefetch_bytes: u64,
    /// How long the subscription tries to reconnect before it ends with an error; `None` means for
    /// ever.
    pub give_up_after: Option<Duration>,
}

impl Default for SubscribeOptions {
    fn default() -> Self {
        Self {
            partitions: Vec::new(),
            from: Position::Latest,
            prefetch_messages: 1024,
            prefetch_bytes: 8 << 20,
            give_up_after: None,
        }
    }
}

/// What a subscription returns.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every event is a message: a box would cost an allocation each"
)]
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The next message of its partition.
    Message(StoredMessage),
    /// Messages were deleted by the topic's retention before the subscription could read them, or
    /// lost when the cluster was restored from a copy.
    Gap {
        /// Partition of the missing messages.
        partition: u32,
        /// Offsets of the missing messages. After a restore, not every one of them had a message.
        missing: OffsetRange,
    },
}

/// What [`Subscription::next_batch`] returns.
#[derive(Clone, Debug, PartialEq)]
pub enum BatchEvent {
    /// The next messages, at least one. Those of a partition are in order.
    Messages(Vec<EncodedMessage>),
    /// As [`Event::Gap`].
    Gap {
        /// Partition of the missing messages.
        partition: u32,
        /// Offsets of the missing messages.
        missing: OffsetRange,
    },
}

type SubscribeStream = Duplex<SubscribeFrame, SubscribeReply>;

/// A reader that follows a topic.
pub struct Subscription {
    client: Client,
    address: String,
    options: SubscribeOptions,
    /// Offset at which each partition continues, as far as it is known.
    next: BTreeMap<u32, u64>,
    /// The topic in which these offsets count.
    topic_id: String,
    stream: Option<SubscribeStream>,
    /// Route of the stream, or of the last attempt to open one.
    route: Option<Route>,
    leader_watch: Option<LeaderWatch>,
    /// Resolves when the stream has to be opened anew, because its token will end.
    renewal: Option<BoxFuture<'static, ()>>,
    /// The rest of the last reply. The next one is read only when these two are empty.
    waiting: VecDeque<EncodedMessage>,
    gap: Option<(u32, OffsetRange)>,
    returned: ConsumeCredit,
    pong_due: bool,
    backoff: Backoff,
    /// When the server was last heard; `None` while the stream is open.
    away_since: Option<Instant>,
    is_over: bool,
}

impl Subscription {
    pub(super) fn new(client: Client, address: String, options: SubscribeOptions) -> Self {
        Self {
            client,
            address,
            options,
            next: BTreeMap::new(),
            topic_id: String::new(),
            stream: None,
            route: None,
            leader_watch: None,
            renewal: None,
            waiting: VecDeque::new(),
            gap: None,
            returned: ConsumeCredit::default(),
            pong_due: false,
            backoff: Backoff::new(),
            away_since: None,
            is_over: false,
        }
    }

    /// Waits for the next message or gap. Returns `None` after an error. An error ends the
    /// subscription: the topic is missing or was deleted, or the server was unreachable for longer
    /// than `give_up_after`. The future can be dropped without losing a message.
    pub async fn next(&mut self) -> Option<Result<Event, Error>> {
        if self.waiting.is_empty()
            && let Err(error) = self.fill().await
        {
            return Some(Err(error));
        }
        let Some(message) = self.waiting.pop_front() else {
            let (partition, missing) = self.gap.take()?;
            return Some(Ok(Event::Gap { partition, missing }));
        };
        self.taken(&message);
        Some(Ok(Event::Message(message.into_stored())))
    }

    /// As `next`, but returns the messages that have arrived together, and leaves them encoded.
    /// That takes less processor time. The two calls can be mixed.
    pub async fn next_batch(&mut self) -> Option<Result<BatchEvent, Error>> {
        if let Err(error) = self.fill().await {
            return Some(Err(error));
        }
        if self.waiting.is_empty() {
            let (partition, missing) = self.gap.take()?;
            return Some(Ok(BatchEvent::Gap { partition, missing }));
        }
        let messages = Vec::from(std::mem::take(&mut self.waiting));
        for message in &messages {
            self.taken(message);
        }
        Some(Ok(BatchEvent::Messages(messages)))
    }

    /// Waits until there are messages or a gap, unless the subscription is over.
    async fn fill(&mut self) -> Result<(), Error> {
        while !self.is_over && self.waiting.is_empty() && self.gap.is_none() {
            let Err(error) = self.step().await else {
                continue;
            };
            self.stream = None;
            let route = self.route.take();
            if let Some(route) = &route {
                self.client.failed(route, &error);
            }
            let away = self.away_since.get_or_insert_with(Instant::now).elapsed();
            let limit = self.options.give_up_after;
            if is_final(&error) || limit.is_some_and(|limit| away >= limit) {
                self.is_over = true;
                return Err(error);
            }
            let delay = self.backoff.delay();
            match route {
                Some(route) => self.client.pause(&route, delay).await,
                None => sleep(delay).await,
            }
        }
        Ok(())
    }

    /// Opens the stream if there is none; otherwise sends a frame that is due, and handles one
    /// reply.
    async fn step(&mut self) -> Result<(), Error> {
        let Some(stream) = &mut self.stream else {
            // The leader of the first partition forwards the partitions that other nodes lead.
            let first = self.options.partitions.first();
            let first = first.map_or(0, |start| start.partition);
            let route = self.client.route_to(&self.address, first).await;
            self.route = Some(route.clone());
            let (first, mut rpc) = (self.opening(), route.subscriber());
            let opened = Duplex::open(Some(first), async |frames| rpc.subscribe(frames).await);
            let stream = self.client.routing().opening(&route, opened).await?;
            self.leader_watch = Some(self.client.leader_watch(&route));
            self.renewal = Some(self.client.renewal().boxed());
            self.returned = ConsumeCredit::default();
            self.pong_due = false;
            self.stream = Some(stream);
            return Ok(());
        };
        let due = due(&self.options, self.returned, self.pong_due);
        let mut is_renewed = false;
        let heard = tokio::select! {
            biased;
            slot = stream.frames.reserve(), if due.is_some() => {
                let slot = slot.map_err(|_| Error::connection_lost())?;
                slot.send(SubscribeFrame { frame: due.clone() });
                None
            }
            reply = stream.replies.message() => Some(reply?.ok_or_else(Error::connection_lost)?),
            () = renewed(&mut self.renewal) => {
                is_renewed = true;
                None
            }
            () = silent(&mut self.leader_watch) => return Err(Error::connection_lost()),
        };
        if is_renewed {
            self.stream = None;
            return Ok(());
        }
        match heard {
            Some(reply) => {
                self.reply(reply)?;
                self.away_since = None;
                self.backoff.reset();
                self.leader_watch.iter_mut().for_each(LeaderWatch::received);
                if let Some(route) = &self.route {
                    self.client.succeeded(route);
                }
            }
            None => match due {
                Some(Frame::Credit(_)) => self.returned = ConsumeCredit::default(),
                _ => self.pong_due = false,
            },
        }
        Ok(())
    }

    fn opening(&self) -> SubscribeFrame {
        let open = SubscribeOpen {
            address: self.address.clone(),
            partitions: self.starts().into_iter().map(wire_start).collect(),
            from: Some(self.options.from.into()),
            credit: Some(ConsumeCredit {
                messages: self.options.prefetch_messages,
                bytes: self.options.prefetch_bytes,
            }),
            all_partitions: self.options.partitions.is_empty(),
            topic_id: self.topic_id.clone(),
            stored_batches: true,
            ..SubscribeOpen::default()
        };
        SubscribeFrame {
            frame: Some(Frame::Open(open)),
        }
    }

    /// Start positions for a new stream: where each partition was, or as requested.
    fn starts(&self) -> Vec<PartitionStart> {
        let mut starts = self.options.partitions.clone();
        for (&partition, &next) in &self.next {
            let from = Position::Offset(next);
            match starts.iter_mut().find(|start| start.partition == partition) {
                Some(start) => start.from = from,
                None => starts.push(PartitionStart { partition, from }),
            }
        }
        starts
    }

    fn reply(&mut self, reply: SubscribeReply) -> Result<(), Error> {
        match reply.reply {
            Some(Reply::Opened(opened)) => {
                self.topic_id = opened.topic_id;
                for partition in opened.partitions {
                    self.next.insert(partition.partition, partition.start);
                }
            }
            Some(Reply::Messages(reply)) => self.add(EncodedMessage::checked(reply.messages)?),
            Some(Reply::StoredBatch(batch)) => self.add(EncodedMessage::of_batch(batch)?),
            Some(Reply::Ping(_)) => self.pong_due = true,
            Some(Reply::Gap(gap)) => {
                let missing = gap.missing.unwrap_or_default();
                self.next.insert(gap.partition, missing.end);
                self.gap = Some((gap.partition, missing));
            }
            // The server ends the stream when it shuts down. Replies of a newer protocol version
            // can be ignored.
            Some(Reply::Drain(_) | Reply::Assigned(_) | Reply::Revoke(_)) | None => {}
        }
        Ok(())
    }

    fn add(&mut self, messages: Vec<EncodedMessage>) {
        let runs = messages.chunk_by(|one, next| one.partition() == next.partition());
        for last in runs.filter_map(<[EncodedMessage]>::last) {
            let next = last.offset().saturating_add(1);
            self.next.insert(last.partition(), next);
        }
        self.waiting = messages.into();
    }

    fn taken(&mut self, message: &EncodedMessage) {
        self.returned.messages += 1;
        self.returned.bytes += message.size();
    }
}

/// Resolves when there is a new leader and the stream stays silent.
async fn silent(leader_watch: &mut Option<LeaderWatch>) {
    match leader_watch {
        Some(leader_watch) => leader_watch.silent().await,
        None => std::future::pending().await,
    }
}

async fn renewed(renewal: &mut Option<BoxFuture<'static, ()>>) {
    match renewal {
        Some(renewal) => renewal.await,
        None => std::future::pending().await,
    }
}

/// The next frame to send, if any. New credit is granted only after half of it was used.
fn due(options: &SubscribeOptions, returned: ConsumeCredit, pong_due: bool) -> Option<Frame> {
    let credit_due = returned.messages >= options.prefetch_messages.div_ceil(2)
        || returned.bytes >= options.prefetch_bytes.div_ceil(2);
    if credit_due {
        return Some(Frame::Credit(returned));
    }
    pong_due.then_some(Frame::Pong(Pong {}))
}

fn wire_start(start: PartitionStart) -> millrace_proto::v1::PartitionStart {
    millrace_proto::v1::PartitionStart {
        partition: start.partition,
        from: Some(start.from.into()),
    }
}
